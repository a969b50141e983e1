"""The profile ``direct-links``: threads of a remote client keep writing, and so use their direct link.

Each thread increments its own counters, and checks that a call takes effect at most once, and exactly once if it
returns. See ``huton._runtime.rpc.thread_writes``.
"""

from __future__ import annotations

from functools import partial
from itertools import count
from typing import Any, Final, cast

import trio

from huton import sync
from huton._api.node import Node
from huton._runtime.backend.remote.open import run_backend
from huton._runtime.node.system import system_clock
from huton._runtime.rpc.endpoints import ClientConfig, make_clients
from huton.errors import NoLeader, OutcomeUnknown, Overloaded
from huton.sim.options import MS, SECOND
from huton.sim.violation import Violation
from huton.testing.real_nodes.blocking_socket import BlockingStream
from huton.testing.real_nodes.host import Host
from huton.testing.real_nodes.network import ProcessNetwork
from huton.testing.real_nodes.scheduler import Process, Scheduler, run_trio
from huton.testing.simulated_bridge import SimulatedLoop

REQUEST_TIMEOUT_S: Final = 4

FAULTS: Final = ("kill", "suspend", "isolate", "break links", *["break direct link", "drop direct link"] * 2)
"""A firewall that *drops* a connection discards its data, and tells neither end."""

WRITES_BETWEEN_FAULTS: Final = (5, 20, 40)
"""A link opens after 16 writes, so most faults find one."""


class LinkClient(Process):
    """A process whose threads write to the *hosts*, and that injects a number of *faults*.

    Attributes:
        progress: counts the faults, and then the threads that have passed their last check.
        goal: the final value of ``progress``.
    """

    def __init__(self, scheduler: Scheduler, hosts: list[Host], faults: int) -> None:
        super().__init__(scheduler, "client")
        self._names: Final = "abcd"[: scheduler.random.choice((1, 1, 2, 4))]
        self.progress, self.goal = 0, faults + len(self._names)
        self._hosts, self._random, self._faults = hosts, scheduler.random, faults
        self._writes_left = WRITES_BETWEEN_FAULTS[-1]
        self.main: Final = self.start_thread(partial(run_trio, self._run))
        self.network: Final = ProcessNetwork(self, self.main, "127.0.0.9", hosts[0].listening)

    async def _run(self) -> None:
        loop = SimulatedLoop(self.main, self.main, None)
        config = ClientConfig(tuple([host.config.bind for host in self._hosts]), None, None, REQUEST_TIMEOUT_S)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(loop.serve)
            async with run_backend(*make_clients(config, self.network, system_clock()), None) as backend:
                await (node := Node(backend)).wait_ready()
                bucket = sync.Node(node, cast("Any", loop)).bucket("counters")
                for name in self._names:
                    self.start_thread(partial(self._count, bucket, name))
                await trio.sleep_forever()

    def _count(self, bucket: sync.Bucket, name: str) -> None:
        """Increment counters until the faults have ended."""
        for number in count():
            key = f"{name}{number}"
            if self._count_until_undecided(bucket, key):
                self.progress += 1
                return

    def _count_until_undecided(self, bucket: sync.Bucket, key: str) -> bool:
        """Return False at the first reply after an unknown outcome, which could hide a later duplicate of a write."""
        known = undecided = 0
        while True:
            is_last = self.progress >= self._faults
            self._before_write()
            try:
                total = bucket.increment(key, timeout=self._random.choice((*[None] * 50, 0.002, 0.5)))
            except OutcomeUnknown, TimeoutError:
                undecided += 1
                continue
            except NoLeader, Overloaded:  # These errors promise that nothing was written.
                continue
            self.scheduler.record(f"{key} = {total}")
            if not known < total <= known + 1 + undecided:
                problem = f"was {known}, and is {total} after one increment and {undecided} with an unknown outcome"
                raise Violation("linearizability", f"the counter {key} {problem}")
            if is_last or undecided:
                return is_last
            known = total

    def _before_write(self) -> None:
        """Pause, and sometimes schedule a fault that strikes during the write."""
        self.pause("thinking", self.scheduler.draw_duration(MS, 20 * MS * (len(self._names) - 1) + 1))
        self._writes_left -= 1
        if not self._writes_left and self.progress < self._faults:
            self._writes_left = self._random.choice(WRITES_BETWEEN_FAULTS)
            self.scheduler.call_at(self.scheduler.now + self.scheduler.draw_duration(2 * MS, 15 * MS), self._inject)

    def _inject(self) -> None:
        scheduler, fault, host = self.scheduler, self._random.choice(FAULTS), self._random.choice(self._hosts)
        if self.progress >= self._faults:
            return
        self.progress += 1
        duration_ns = scheduler.draw_duration(300 * MS, 3 * SECOND)
        links = [stream for stream in self.network.streams if isinstance(stream, BlockingStream)]
        scheduler.record(f"fault: {fault} {host.config.name}, with {len(links)} direct links")
        match fault:
            case "kill":
                host.crash(duration_ns, loses_power=True)
            case "suspend" if (process := host.process) is not None:
                process.is_suspended = True
                scheduler.call_at(scheduler.now + duration_ns, partial(setattr, process, "is_suspended", False))
            case "isolate":
                self.network.isolated_until = scheduler.now + duration_ns
            case "break links":
                self.network.break_links()
            case "break direct link":
                for link in links:
                    self.network.disconnect(link)
            case "drop direct link":
                for link in links:
                    link.is_dropped = True
