"""The profile ``rollback``: all disks return to earlier copies while remote clients keep running.

In each round, one client performs random steps after the disks were copied. The cluster then restarts, with or without
the copies. After a rollback, a client performs the same steps again, so that revisions, fencing tokens and job ids
repeat. The first client is often cut off until then.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final

import trio

from huton._api.locks import Lock
from huton._api.node import Node
from huton._api.queues.job import Job
from huton._runtime.backend.fencing import FencingToken
from huton._runtime.backend.remote.open import run_backend
from huton._runtime.node.system import system_clock
from huton._runtime.rpc.client_protocol import PendingCalls
from huton._runtime.rpc.endpoints import ClientConfig, make_clients
from huton.core.replica.sessions.client import ClientSession
from huton.errors import LeaseLost, LockLost, MessagesLost, NoLeader, OutcomeUnknown
from huton.sim.options import MS, SECOND
from huton.sim.violation import Violation
from huton.testing.real_nodes.host import Host
from huton.testing.real_nodes.network import ProcessNetwork
from huton.testing.real_nodes.scheduler import Process, Scheduler, run_trio

LEASE_S: Final = 1_000
"""No lease expires or is renewed during a run, so only the rollback itself can end one."""

STEPS: Final = ("set", "lock", "job", "publish")


class RollbackClients:
    """The process of the clients, which also directs the *rounds* on the machines *hosts*.

    Attributes:
        finished_rounds: how many rounds have passed their checks.
    """

    def __init__(self, scheduler: Scheduler, hosts: list[Host], rounds: int) -> None:
        self.finished_rounds = 0
        self._scheduler = scheduler
        self._random = scheduler.random
        self._hosts = hosts
        self._sessions: dict[int, ClientSession] = {}
        self._process = Process(scheduler, "clients")
        self._thread = self._process.start_thread(partial(run_trio, partial(self._run, rounds)))

    async def _run(self, rounds: int) -> None:
        for _ in range(rounds):
            async with AsyncExitStack() as stack:
                await self._run_round(stack)
            self.finished_rounds += 1

    async def _connect(self, stack: AsyncExitStack) -> _Client:
        network = ProcessNetwork(self._process, self._thread, "127.0.0.9", self._hosts[0].listening)
        config = ClientConfig(tuple([host.config.bind for host in self._hosts]), None, None, 10)
        backend = await stack.enter_async_context(run_backend(*make_clients(config, network, system_clock()), None))
        nursery = await stack.enter_async_context(trio.open_nursery())
        stack.callback(nursery.cancel_scope.cancel)
        on_write = partial(self._check_session, backend.connection.client.calls)
        client = _Client(Node(backend), network, f"round-{self.finished_rounds}", on_write)
        await client.node.wait_ready()
        await nursery.start(client.watch)
        await nursery.start(client.subscribe)
        return client

    def _check_session(self, calls: PendingCalls) -> None:
        """Check that no id is used twice. Clients of older releases depend on that, because they notice no rollback."""
        if (session := calls.session) is not None and self._sessions.setdefault(session.id, session) is not session:
            raise Violation("rollback", f"the session id {session.id} was issued twice")

    async def _run_round(self, stack: AsyncExitStack) -> None:
        random, scheduler = self._random, self._scheduler
        clients = first, second, _ = [await self._connect(stack) for _ in range(3)]
        steps, rolls_back = random.choices(STEPS, k=random.randint(1, 4)), random.random() < 0.75
        if random.random() < 0.5:  # The sessions are then older than the copies.
            for client in (first, second):
                await client.perform(["set"])
        copies = [host.copy_disk() for host in self._hosts]
        old = await first.perform(steps)
        await trio.sleep(random.choice((0, 0.5)))
        scheduler.record(f"fault: {'rollback' if rolls_back else 'blackout'} after {steps}")
        for host, copy in zip(self._hosts, copies, strict=True):
            crash = partial(host.crash, scheduler.draw_duration(500 * MS), loses_power=True)
            scheduler.call_at(0, partial(crash, copy=copy if rolls_back else None))
        await trio.sleep(0.001)
        repeater = random.choice((first, second, second))
        for client in clients:
            if client is not repeater and random.random() < 0.7:
                client.network.isolated_until = scheduler.now + 3 * SECOND
        repeater.published.clear()
        await repeater.node.wait_ready()
        new = await repeater.perform(steps if rolls_back else ["set", "publish"])
        if random.random() < 0.5:  # Otherwise the next call may wait for the new connection.
            await first.perform(["set"])
        for grant in old:
            await first.use(grant, is_valid=not rolls_back)
        await trio.sleep(0.3)  # A worker repeats a failed acknowledgement in the background.
        for grant in new:
            await repeater.use(grant, is_valid=True)
        for client in clients:
            await client.perform(["set"])
        for client in clients:
            await client.check_streams(repeater.published)


class _Client:
    """A remote client whose bucket, channel, locks and queue start with *name*."""

    def __init__(self, node: Node, network: ProcessNetwork, name: str, on_write: Callable[[], None]) -> None:
        self.node: Final = node
        self.network: Final = network
        self.published: Final[list[bytes]] = []
        self._name = name
        self._on_write = on_write
        self._bucket = node.bucket(name)
        self._mirror: dict[bytes, bytes | None] = {}
        self._received: list[bytes] | None = []

    async def watch(self, task_status: trio.TaskStatus[None]) -> None:
        async with self._bucket.watch() as watch:
            task_status.started()
            async for batch in watch:
                if batch.reset:
                    self._mirror.clear()
                self._mirror.update({change.key: change.value for change in batch.changes})

    async def subscribe(self, task_status: trio.TaskStatus[None]) -> None:
        assert self._received is not None
        with suppress(MessagesLost):
            async with self.node.subscribe(self._name) as messages:
                task_status.started()
                async for message in messages:
                    self._received.append(message.data)
        self._received = None

    async def perform(self, steps: list[str]) -> list[Lock | Job[bytes]]:
        """Perform the *steps*, and return the locks and jobs that they have acquired."""
        grants: list[Lock | Job[bytes]] = []
        for number, step in enumerate(steps):
            value = b"%d" % self.network.process.scheduler.timestamp()
            if step == "set":
                await _retry(partial(self._bucket.set, value, value))
                if await _retry(partial(self._bucket.get, value)) != value:
                    raise Violation("rollback", f"the acknowledged write {value!r} was never stored")
            elif step == "lock":
                grants.append(lock := self.node.lock(f"{self._name}-{number}", ttl=LEASE_S))
                await _retry(lock.acquire)
            elif step == "job":
                queue = self.node.queue(self._name, lease=LEASE_S)
                await _retry(partial(queue.put, value))
                job = await _retry(queue.take)
                assert job is not None, "the call has no timeout"
                grants.append(job)
            else:
                await _retry(partial(self.node.publish, self._name, value))
                self.published.append(value)
            self._on_write()
        return grants

    async def use(self, grant: Lock | Job[bytes], *, is_valid: bool) -> None:
        """Check that a fenced write, the local check and an acknowledgement succeed exactly if *grant* is valid."""

        async def check() -> None:
            grant.check()

        token: FencingToken = grant if isinstance(grant, Lock) else grant.token
        uses: dict[str, Callable[[], Awaitable[object]]] = {
            "a fenced write": partial(self._bucket.set, "fenced", b"", holding=token),
            "the local check": check,
        }
        if isinstance(grant, Job):
            skips_write = self.network.process.scheduler.random.random() < 0.5
            uses = {**({} if skips_write else uses), "the acknowledgement": grant.ack}
        for what, use in uses.items():
            try:
                await _retry(use)
            except (LockLost, LeaseLost) as error:
                if is_valid:
                    raise Violation("rollback", f"{what} failed for the valid {grant!r}: {error}") from error
            else:
                if not is_valid:
                    raise Violation("rollback", f"{what} succeeded for {grant!r}, which the rollback has undone")

    async def check_streams(self, published: list[bytes]) -> None:
        """Check that the watch arrives at the stored keys, and that the subscription misses no message silently."""
        stored = {entry.key: entry.value for entry in await _retry(self._bucket.scan)}
        missed = published
        for _ in range(50):
            missed = [each for each in published if self._received is not None and each not in self._received]
            if self._mirror == stored and not missed:
                return
            await trio.sleep(0.1)
        raise Violation("rollback", f"a client missed the messages {missed}, and watched {self._mirror} for {stored}")


async def _retry[T](call: Callable[[], Awaitable[T]]) -> T:
    while True:
        with suppress(NoLeader, OutcomeUnknown):
            return await call()
        await trio.sleep(0.1)
