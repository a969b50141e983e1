"""The local node and backends that ``huton._api`` needs, implemented on a simulated member."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import Final, NoReturn

import attrs
import trio

from huton._runtime.backend.leases.lock_lease import LockLease
from huton._runtime.backend.local import InProcessBackend
from huton._runtime.eventloop.thread_guard import Closed, ThreadGuard
from huton._runtime.eventloop.wakeup import TaskWaiter
from huton._runtime.node.read_snapshots import ReadSnapshot, ReadSnapshots
from huton._util.declined import DECLINED, Declined
from huton._util.text import quote_bytes
from huton.config import Config
from huton.core.kv.commands import Acquire
from huton.core.raft.types import Member, NodeId
from huton.core.replica import CommandSource, Overtaken, Replica
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.watchers import Watcher, Watchers
from huton.core.statemachine import StateReader
from huton.core.storage.interface import LiveState
from huton.sim.model.member import SimMember
from huton.testing.calls import current_call
from huton.testing.requests import SimulatedRequests
from huton.testing.runtime.cooperative_thread import CooperativeThread, NotSimulated
from huton.testing.runtime.stdlib_patches import START_UNIX_TIME_S

UNSUPPORTED_MESSAGE: Final = "a simulated node has no metrics, reports or membership changes: use a real node for them"


@attrs.frozen
class VirtualClock:
    """The clock of a ``SimulatedEnv``, which reads virtual time."""

    thread: CooperativeThread

    def now(self) -> int:
        return self.thread.now

    def utc(self) -> int:
        return START_UNIX_TIME_S * 10**9 + self.thread.now + self.thread.skew_ns

    async def sleep_until(self, deadline_ns: int) -> None:
        await trio.lowlevel.checkpoint()
        while (remaining := deadline_ns - self.thread.now) > 0:  # noqa: ASYNC110  # the sleep may end 1 ns early
            await trio.sleep(remaining / 1e9)


@attrs.frozen
class SimulatedEnv:
    """The part of the node's environment that a simulated node needs: a clock and a random number generator."""

    clock: VirtualClock
    random: Random


class SimulatedLocalNode:
    """Replaces ``LocalNode`` in a simulated process. Create it in the node's event loop.

    Args:
        config: the program's configuration; its name is replaced with the member's.
        member: the running member that this process belongs to.
        thread: the thread that runs the node's event loop.
    """

    def __init__(
        self, config: Config, member: SimMember, thread: CooperativeThread, requests: SimulatedRequests, random: Random
    ) -> None:
        assert member.replica is not None, "the member must be running"
        world = member.world
        self.config: Final = attrs.evolve(config, name=member.name)
        self.member: Final = member
        self.replica: Final[Replica] = member.replica
        self.thread: Final = thread
        self.requests: Final = requests
        self.guard: Final = ThreadGuard()
        self.env: Final = SimulatedEnv(VirtualClock(thread), random)
        self.me: Final = Member(world.ids[member.name], f"{member.name}:7420")
        self.bootstrapped: Final = trio.Event()
        self.bootstrapped.set()
        cluster_info = member.storage.cluster_info
        self.cluster_id: Final = None if cluster_info is None else cluster_info.cluster_id
        self.version_hold: Final = None
        self.peers: Final = SimulatedPeers(member)
        self._read_snapshots = ReadSnapshots(self.env.clock, round(config.view_age_max * 1e9), self.guard)
        self._nursery: trio.Nursery | None = None

    async def run(self, listeners: object, *, task_status: trio.TaskStatus[None]) -> None:
        """Run the node's background tasks until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                nursery.start_soon(self._read_snapshots.run)
                task_status.started()
        finally:
            self.guard.close()

    async def transfer_before_shutdown(self) -> None:
        """Do nothing: the member belongs to the simulation and keeps running."""

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: object) -> None:
        if self._nursery is not None and self.guard.is_open:
            self._nursery.start_soon(work, *args)

    # ------------------------------------------------------------------ requests

    @property
    def driver(self) -> SimulatedLocalNode:
        return self

    async def wait_for_driver(self) -> SimulatedLocalNode:
        self.guard.check_task()
        return self

    def report_not_ready(self) -> str:
        return "a leader to answer"

    def state(self) -> LiveState:
        self._check_open()
        return self.replica.state

    single_key_reader = state

    def open_read_snapshot(self) -> ReadSnapshot:
        return self._read_snapshots.open(self.state(), self.replica.revision, self.replica.cluster_time)

    def _check_open(self) -> None:
        if self.thread.terminating:
            raise Closed("this node is closed")
        self.guard.check_usable()

    async def submit(self, command: CommandSource) -> bytes:
        while True:
            await trio.lowlevel.checkpoint_if_cancelled()
            self._check_open()
            task = TaskWaiter()
            self.requests.write(self.member, command, self.thread, task)
            try:
                return await task.wait()
            except Overtaken:
                continue

    async def confirm_read(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._check_open()
        task = TaskWaiter()
        self.requests.read(self.member, self.thread, task)
        await task.wait()


@attrs.frozen
class SimulatedPeers:
    """The other members, as *member* sees them."""

    member: SimMember

    def address(self, node: NodeId) -> str:
        return ""

    def is_reachable(self, node: NodeId) -> bool:
        world = self.member.world
        other = world.members[world.names[node]]
        return other.replica is not None and world.network.is_connected(self.member.name, other.name)


class BaseSimulatedBackend(InProcessBackend):
    """Refuses the calls that only a real node supports."""

    async def metrics(self) -> NoReturn:
        raise NotSimulated(UNSUPPORTED_MESSAGE)

    async def report(self) -> NoReturn:
        raise NotSimulated(UNSUPPORTED_MESSAGE)

    async def membership(self) -> NoReturn:
        raise NotSimulated(UNSUPPORTED_MESSAGE)


class SimulatedBackend(BaseSimulatedBackend):
    """The backend (see ``huton._runtime.backend.interface``) of a simulated node."""

    def __init__(self, local_node: SimulatedLocalNode) -> None:
        super().__init__(local_node, _MemberReplica(local_node))
        self._simulated_node = local_node

    def try_get_recent(self, bucket: bytes, key: bytes, staleness_ns: int) -> bytes | Declined | None:
        # A simulated node has no direct reads, but a program's tests must meet stale hits.
        self._simulated_node._check_open()
        revision = self._recent_revision(staleness_ns)
        return DECLINED if revision is None or self.replica.revision < revision else self.get_local(bucket, key)

    def was_delayed_since(self, time: int) -> bool:
        # The member has a clock of its own.
        return super().was_delayed_since(time - self.clock.now() + self._simulated_node.member.now())

    def new_lease(self, command: Acquire, on_lost: Callable[[], object]) -> LockLease:
        local_node, call = self._simulated_node, current_call.get()
        if call is not None and call.on_lease is not None:
            call.on_lease(command.ttl / 1e9)

        def record_loss() -> None:
            if call is not None and lease.fence and not local_node.thread.terminating:
                text = f"loses lock({quote_bytes(command.name)}): {lease.loss_reason}"
                local_node.requests.event_log.record(local_node.thread.now, "note", call.actor, text)
            on_lost()

        lease = super().new_lease(command, record_loss)
        return lease


class _MemberReplica:
    """Gives a simulated program read and write access to the replica of the member on which the program runs."""

    def __init__(self, local_node: SimulatedLocalNode) -> None:
        self.value_bytes_max: Final = local_node.config.max_value_bytes
        self.state: Final[Callable[[], StateReader]] = local_node.state
        self.single_key_reader: Final[Callable[[], StateReader]] = local_node.state
        self.submit: Final = local_node.submit
        self.confirm_read: Final = local_node.confirm_read
        self._local_node = local_node

    @property
    def data_version(self) -> int:
        return self._local_node.replica.revisions.version

    @property
    def cluster_time(self) -> int:
        return self._local_node.replica.cluster_time

    @property
    def revision(self) -> int:
        return self._local_node.replica.revision

    @property
    def watchers(self) -> Watchers:
        self._local_node._check_open()
        return self._local_node.replica.watchers

    @property
    def change_history(self) -> ChangeHistory:
        return self._local_node.replica.history

    async def checkpoint(self) -> None:
        await trio.lowlevel.checkpoint()

    async def wait_for_cluster(self) -> None:
        """Return immediately: a simulated member always belongs to a cluster."""

    async def request_version(self, version: int) -> None:
        """Do nothing: a simulated cluster has the newest data version."""

    async def wait_for_wakeup(self, watcher: Watcher) -> None:
        await trio.lowlevel.checkpoint()
        await wait_for_watcher(watcher, self._local_node.thread)
        self._local_node._check_open()


async def wait_for_watcher(watcher: Watcher, thread: CooperativeThread) -> None:
    """Wait in the event loop of *thread* until *watcher* is woken."""
    woken = trio.Event()
    # The member wakes the watcher from outside this event loop, so pass the call to the loop's thread.
    watcher.wait(lambda: thread.send(woken.set))
    try:
        await woken.wait()
    finally:
        watcher.cancel_wait()
