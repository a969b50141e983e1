"""One run of the profiles with real nodes: the nodes, their clients and faults, drawn from a seed."""

from __future__ import annotations

import gc
import logging
import tempfile
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from importlib import import_module
from pathlib import Path
from traceback import format_exception
from typing import Any, Final

import attrs

from huton._runtime.rpc.mapped_reader import MappedReader
from huton.config import Config
from huton.sim.interrupts import raise_if_interrupted
from huton.sim.options import MS, SECOND
from huton.sim.report import RunReport, describe_failure
from huton.sim.schedule import Schedule
from huton.sim.trace import Trace
from huton.sim.violation import Violation
from huton.testing.real_nodes.clients import KEYS, History, ThreadClient, WorkerClient
from huton.testing.real_nodes.damage import damage_journal, damage_values
from huton.testing.real_nodes.direct_links import LinkClient
from huton.testing.real_nodes.disk import FREE_BYTES, Disk
from huton.testing.real_nodes.host import Host, NodeProcess, patch_system
from huton.testing.real_nodes.inspector import Inspector
from huton.testing.real_nodes.network import PORT, ProcessNetwork
from huton.testing.real_nodes.old_copies import OldCopies
from huton.testing.real_nodes.rollback import RollbackClients
from huton.testing.real_nodes.scheduler import SHARED_MODULES, Process, Scheduler
from huton.testing.runtime.cooperative_thread import CooperativeThread
from huton.testing.runtime.loops import trio_scheduler_rng
from huton.testing.runtime.stdlib_patches import patch_stdlib, rng
from huton.testing.runtime.threads import SimulatedLock

CRASHES: Final = ("kill", "power failure", "power failure", "blackout")
"""A blackout is a power failure on all machines at once."""

LOCAL_FAULTS: Final = (*CRASHES, "close", "disk error", "disk error", "stalled disk", "full disk", "suspend")
NETWORK_FAULTS: Final = (*["isolate"] * 5, "break links")

OLD_COPY_CHANCE: Final = 0.1
"""Before each other fault, the probability that a member returns to an old copy, in a cluster of three or more.

A cluster of two changes its voters, and a copy from before such a change is not safe.
"""

MOMENTS: Final = (
    *("journal sync", "journal sync", "partial write", "acknowledgement", "preemption"),
    *("log commit", "after log commit", "state commit", "after state commit"),
)
"""Each fault waits for one of these points in a node's work."""

CRASH_CHANCES: Final = {
    "journal sync": 0.02,
    "snapshot commit": 0.2,
    "snapshot installed": 0.6,
    "recovery": 0.2,
    "directory sync": 0.03,
    "file sync": 0.02,
}
"""The probability of an extra crash at each of these points, which the machines share."""

RECOVERY_NS: Final = 30 * SECOND
"""The time within which every member must serve once the faults have ended."""

WAIT_EVENTS_MAX: Final = 20_000
"""A wait fails after this many events, in case threads keep waking each other while no time passes."""

_run_lock: Final = threading.Lock()
"""A run patches the whole process."""


def simulate(schedule: Schedule, trace: Trace | None) -> RunReport:
    """Run *schedule*, of which only the seed, the number of nodes and the duration matter."""
    for module in SHARED_MODULES:
        import_module(module)  # A thread must not be preempted during an import.
    scheduler = Scheduler(schedule.seed, trace)
    with _run_lock, ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="huton-sim-"))
        if gc.isenabled():  # Finalizers would run at times that depend on earlier runs.
            stack.callback(gc.enable)
            gc.disable()
        stack.callback(logging.disable, logging.root.manager.disable)
        logging.disable()
        stack.enter_context(patch_stdlib())
        stack.enter_context(patch_system())
        rng.seed(schedule.seed)
        trio_scheduler_rng().seed(schedule.seed)
        cluster = _Cluster(scheduler, Path(directory), schedule.options.nodes)
        failure, check, evidence = None, None, ""
        try:
            with closing(cluster):
                runs = {"rollback": cluster.run_rollbacks, "direct-links": cluster.run_direct_links}
                runs.get(schedule.profile, cluster.run)(schedule.options.duration_ns)
        except Exception as error:
            if trace is not None:
                trace.write_line(scheduler.now, "".join(format_exception(error)))
            cause = error
            while isinstance(cause, ExceptionGroup):
                cause = cause.exceptions[0]
            failure, check, evidence = describe_failure(cause)
        replies = Counter(operation.returned is not None for operation in cluster.history.operations)
        return RunReport(
            seed=schedule.seed,
            failure=failure,
            check=check,
            evidence=evidence.replace(directory, ""),
            at=scheduler.now,
            digest=scheduler.digest.hexdigest(),
            events=scheduler.events,
            simulated_ns=scheduler.now,
            operations=replies[True],
            unknown=replies[False],
            happened={},
            mixtures="0",
            exemptions=dict(cluster.history.exemptions),
        )


class _Cluster:
    """The machines of a run. With two *nodes*, the first starts as the sole voter, and the second joins it later."""

    def __init__(self, scheduler: Scheduler, directory: Path, nodes: int) -> None:
        self.history: Final = History(nodes)
        self._scheduler = scheduler
        self._random = scheduler.random
        listening: dict[str, ProcessNetwork] = {}
        self._hosts = [
            Host(scheduler, config, Disk(scheduler, config.data_dir), listening, self._on_open, self._on_moment)
            for config in self._draw_configs(directory, nodes)
        ]
        self._clients: list[CooperativeThread] = []
        self._readers: dict[Host, list[CooperativeThread]] = {host: [] for host in self._hosts}
        self._mapped_readers: list[MappedReader] = []
        self._inspectors = [Inspector(self.history, host) for host in self._hosts]
        self._old_copies = OldCopies(scheduler, self._hosts, self.history)
        self._awaited_moment = ""
        self._verified: list[NodeProcess] = []

    def _draw_configs(self, directory: Path, nodes: int) -> list[Config]:
        random, addresses = self._random, [f"127.0.0.{number + 1}:{PORT}" for number in range(nodes)]
        roles: list[dict[str, Any]] = [{"expect": nodes, "peers": addresses}] * nodes
        if nodes <= 2:
            roles = [{"expect": 1}, {"join": addresses[0], "learner": random.random() < 0.5}]
        # A short log causes snapshots, and a long one fills the journal.
        checkpoint_bytes, entries_kept = random.choice([(1_000, 1)] * nodes + [(30_000, 3), (200_000, 1_000)])
        return [
            Config(
                name=f"n{number + 1}",
                data_dir=directory / f"n{number + 1}",
                bind=address,
                election_timeout=0.3,
                heartbeat_interval=0.1,
                request_timeout=1.5,
                map_size_bytes=64 << 20,
                checkpoint_bytes=checkpoint_bytes,
                log_entries_kept=entries_kept,
                log_bytes_kept=entries_kept * 1_000,
                **roles[number],
            )
            for number, address in enumerate(addresses)
        ]

    def run(self, duration_ns: int) -> None:
        """Start the cluster, inject faults for *duration_ns*, and check what survives a final blackout."""
        scheduler, history = self._scheduler, self.history
        for host in self._hosts:
            scheduler.call_at(scheduler.now + (duration_ns // 3 if host.config.join else 0), host.start)
            worker, reader = Process(scheduler, f"{host.config.name}_worker"), MappedReader(host.disk.path)
            vars(reader)["_lock"] = SimulatedLock()  # Only simulated threads create such locks by themselves.
            self._mapped_readers.append(reader)
            for name in "ab":
                client = WorkerClient(history, worker, name, reader)
                self._readers[host].append(client.repeat(client.read_some, 400 * MS))
        self._require(lambda: history.latest is not None, "the first write")
        end = scheduler.now + duration_ns
        while scheduler.now < end:
            if len(self._hosts) > 2 and self._random.random() < OLD_COPY_CHANCE:
                self._old_copies.inject(self._random.choice(self._hosts), scheduler.draw_duration(SECOND))
            self._run_until(lambda: False, scheduler.draw_duration(1_200 * MS))
            self._awaited_moment = self._random.choice(MOMENTS)
        history.is_closing = True
        for host in self._hosts:
            host.disk.failing = ""
            if host.process is not None and host.process.inbox is not None:
                self._on_open(host.process)
        self._require(lambda: all(thread.done for thread in self._clients), "the last replies")
        self._require(self._is_verified, "every member to serve")
        self._require(self._old_copies.are_confirmed, "every copy to be confirmed")
        self._inject("blackout", self._hosts[0])
        self._require(self._is_verified, "every member to serve after a blackout")
        self._damage_first_host()
        history.check()

    def _start_without_clients(self) -> None:
        self._inspectors.clear()
        for host in self._hosts:
            # Members recognize a rollback only within their log.
            host.config = attrs.evolve(host.config, log_entries_kept=1_000, log_bytes_kept=1 << 20)
            host.on_open, host.on_moment = lambda _: None, lambda *_: None
            host.start()
        self._require(lambda: all(host.process and host.process.is_at_rest for host in self._hosts), "the start")

    def run_direct_links(self, duration_ns: int) -> None:
        """Run the profile ``direct-links``, with one fault for each second of *duration_ns*."""
        self._start_without_clients()
        client = LinkClient(self._scheduler, self._hosts, max(1, duration_ns // SECOND))
        while (progress := client.progress) < client.goal:
            self._require(lambda: client.progress > progress, "the client's writes")

    def run_rollbacks(self, duration_ns: int) -> None:
        """Run the profile ``rollback``, with one round for each second of *duration_ns*."""
        self._start_without_clients()
        rounds = max(1, duration_ns // SECOND)
        clients = RollbackClients(self._scheduler, self._hosts, rounds)
        while (finished := clients.finished_rounds) < rounds:
            self._require(lambda: clients.finished_rounds > finished, "the clients to finish a round")

    def _damage_first_host(self) -> None:
        host = self._hosts[0]
        assert host.process is not None
        if not (self._random.random() < 0.7 and damage_journal(host.process)):
            worker = WorkerClient(self.history, Process(self._scheduler, "n1_worker"), "c", self._mapped_readers[0])
            damage_values(host.process, worker, ThreadClient(self.history, host.process, "c"))
        host.disk.has_failed = True
        self._run_until(lambda: host.process is None, 300 * MS)

    def close(self) -> None:
        for process in tuple(self._scheduler.processes):
            process.kill()
        for host in self._hosts:
            host.disk.close()
        for reader in self._mapped_readers:
            reader.close()
        for inspector in self._inspectors:
            inspector.close()

    def _run_until(self, is_done: Callable[[], bool], limit_ns: int) -> None:
        deadline = self._scheduler.now + limit_ns
        events_max = self._scheduler.events + WAIT_EVENTS_MAX
        while self._scheduler.now < deadline and not is_done():
            raise_if_interrupted()  # No node's thread is running here.
            if self._scheduler.events > events_max:
                raise Violation("node-progress", f"the nodes are still busy after {WAIT_EVENTS_MAX:,} events")
            self._scheduler.step(deadline)
            for host in self._hosts:
                if host.process is not None:
                    host.process.check()
            self._old_copies.check()
            for inspector in self._inspectors:
                inspector.poll()

    def _require(self, is_done: Callable[[], bool], what: str) -> None:
        self._run_until(is_done, RECOVERY_NS)
        if not is_done():
            raise Violation("node-progress", f"waited {RECOVERY_NS // SECOND} s for {what}")

    def _is_verified(self) -> bool:
        """Return whether each member has served, in a process whose disk has not failed: such a process must stop."""
        return all(host.process in self._verified and not host.disk.has_failed for host in self._hosts)

    # ------------------------------------------------------------------ clients

    def _on_open(self, process: NodeProcess) -> None:
        if self.history.is_closing:
            process.start_thread(partial(self._verify, process))
            return
        for name in "ab":
            client = ThreadClient(self.history, process, name)
            self._clients.append(client.repeat(client.act, MS // 10, 20 * MS, 150 * MS * len(self._hosts)))
        reader = ThreadClient(self.history, process, "reader", is_direct=True)
        self._readers[process.host][2:] = [reader.repeat(reader.read_some, 200 * MS)] * 2

    def _verify(self, process: NodeProcess) -> None:
        client = ThreadClient(self.history, process, "final")
        for action in (client.read_all, partial(client.set, KEYS[:1])):
            while not process.is_dead and not client.attempt(action):
                process.pause("retry", 200 * MS)
        self._verified.append(process)

    # ------------------------------------------------------------------ faults

    def _on_moment(self, host: Host, moment: str) -> None:
        random = self._random
        if self.history.is_closing:
            return
        # Direct reads are most at risk while the node is in the middle of something.
        if moment in ("preemption", "partial write") or random.random() < 0.4:
            random.choice(self._readers[host]).send()
        if moment == self._awaited_moment:
            self._awaited_moment = ""
            fault = random.choice(LOCAL_FAULTS + NETWORK_FAULTS if len(self._hosts) > 1 else LOCAL_FAULTS)
        elif random.random() < CRASH_CHANCES.get(moment, 0) / len(self._hosts):
            fault = random.choice(CRASHES[:3])
        else:
            return
        self._scheduler.call_at(0, partial(self._inject, fault, host))

    def _inject(self, fault: str, host: Host) -> None:
        scheduler, process, disk = self._scheduler, host.process, host.disk
        if process is None:
            return
        limit_ns = SECOND if len(self._hosts) > 2 else 200 * MS
        until = scheduler.now + self._random.randint(limit_ns // 4, limit_ns * 3 // 2)
        scheduler.record(f"fault: {fault} {process.name}")
        match fault:
            case "kill" | "power failure":
                host.crash(scheduler.draw_duration(10 * MS, limit_ns), loses_power=fault != "kill")
            case "blackout":
                for each in self._hosts:
                    each.crash(scheduler.draw_duration(100 * MS), loses_power=True)
            case "close":
                process.stop()
            case "disk error":
                disk.failing = self._random.choice(
                    ("journal sync", "journal sync", "log commit", "state commit", "publication", "publication")
                )
            case "stalled disk":
                disk.stalled_until = until
            case "full disk":
                disk.free_bytes = self._random.choice((1 << 20, 6 << 20))
                scheduler.call_at(until, partial(setattr, disk, "free_bytes", FREE_BYTES))
            case "suspend":
                process.is_suspended = True
                scheduler.call_at(until, partial(setattr, process, "is_suspended", False))
            case "isolate":
                process.network.isolated_until = until
                if self._random.random() < 0.7:  # The data that was sent meanwhile is lost.
                    scheduler.call_at(until, process.network.break_links)
            case "break links":
                process.network.break_links()
