"""The local node and backends that ``huton._api`` needs, implemented on a simulated member."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import Any, Final, NoReturn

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
from huton.core.replica import ClientWrite, CommandSource, Overtaken, Replica, WriteSource
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.sessions.client import ClientSession, decode_session_id
from huton.core.replica.sessions.encoding import OPEN_CLIENT_SESSION
from huton.core.replica.watchers import Watcher, Watchers
from huton.core.statemachine import StateReader
from huton.core.storage.interface import LiveState
from huton.errors import NoLeader, OutcomeUnknown, Overloaded, SessionExpired, StorageFull
from huton.sim.model.member import SimMember
from huton.testing.calls import current_call
from huton.testing.requests import SimulatedRequests
from huton.testing.runtime.cooperative_thread import CooperativeThread, NotSimulated
from huton.testing.runtime.stdlib_patches import START_UNIX_TIME_S

RETRY_DELAY_S: Final = 0.1
"""Virtual seconds before retrying a request that the test function made itself, outside any simulated program."""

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
        self.peers: Final = _SimulatedPeers(member)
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
class _SimulatedPeers:
    member: SimMember

    def address(self, node: NodeId) -> str:
        return ""

    def is_reachable(self, node: NodeId) -> bool:
        world = self.member.world
        other = world.members[world.names[node]]
        return other.replica is not None and world.network.is_connected(self.member.name, other.name)


class SimulatedBackend(InProcessBackend):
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

    async def metrics(self) -> NoReturn:
        raise NotSimulated(UNSUPPORTED_MESSAGE)

    async def report(self) -> NoReturn:
        raise NotSimulated(UNSUPPORTED_MESSAGE)

    async def membership(self) -> NoReturn:
        raise NotSimulated(UNSUPPORTED_MESSAGE)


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
        woken, thread = trio.Event(), self._local_node.thread
        # The member wakes the watcher from outside this event loop, so pass the call to the loop's thread.
        watcher.wait(lambda: thread.send(woken.set))
        try:
            await woken.wait()
        finally:
            watcher.cancel_wait()
        self._local_node._check_open()


class LeaderReplica:
    """Serves the buckets that a test gets from ``cluster.bucket``, by sending their requests to the current leader.

    It implements ``LocalReplica``, and retries each request until there is a reply.

    Args:
        members: all members of the cluster.
        thread: the thread whose event loop waits for the replies.
    """

    value_bytes_max: Final[int] = attrs.fields(Config).max_value_bytes.default or 0

    def __init__(self, members: tuple[SimMember, ...], thread: CooperativeThread, requests: SimulatedRequests) -> None:
        self._members = members
        self._thread = thread
        self._requests = requests

    def _most_recent_replica(self) -> Replica:
        """Return the replica with the highest revision, which has applied every acknowledged write."""
        replicas = [member.replica for member in self._members if member.replica is not None]
        if not replicas:
            raise NoLeader("no member is running")
        return max(replicas, key=lambda replica: replica.revision)

    @property
    def data_version(self) -> int:
        if not any(member.replica for member in self._members):
            return self._members[0].world.options.data_version  # The request then waits for a restart.
        return self._most_recent_replica().revisions.version

    @property
    def cluster_time(self) -> int:
        return self._most_recent_replica().cluster_time

    @property
    def revision(self) -> int:
        return self._most_recent_replica().revision

    @property
    def change_history(self) -> ChangeHistory:
        return self._most_recent_replica().history

    def state(self) -> StateReader:
        return self._most_recent_replica().state

    single_key_reader = state

    async def checkpoint(self) -> None:
        await trio.lowlevel.checkpoint()

    async def wait_for_cluster(self) -> None:
        """Return immediately: the simulated cluster is already bootstrapped."""

    async def request_version(self, version: int) -> None:
        """Do nothing: a simulated cluster has the newest data version."""

    async def submit(self, command: CommandSource) -> bytes:
        """Apply *command* exactly once. Retries reuse its session and sequence number, even at a new leader."""
        data = command() if callable(command) else command
        while True:
            session = await self._acquire_session()
            sequence = session.acked_below = session.start_write()
            try:
                result = await self._write(ClientWrite(session, sequence, data))
            except Overtaken:
                await trio.sleep(RETRY_DELAY_S)
                continue
            self._requests.idle_sessions.append(session)
            return result

    async def _acquire_session(self) -> ClientSession:
        """Return a client session that no other write is using.

        Concurrent writes must not share a session: if the later write arrived first, the cluster would reject the
        earlier write.
        """
        now, idle_ns = self._thread.now, self._members[0].world.options.session_idle_ns
        while self._requests.idle_sessions:
            session = self._requests.idle_sessions.pop()
            if not session.may_have_expired(now, idle_ns):
                session.used_at = now
                return session
        while True:
            try:
                return ClientSession(decode_session_id(await self._write(OPEN_CLIENT_SESSION)), now, remote=True)
            except (Overtaken, SessionExpired):
                await trio.sleep(RETRY_DELAY_S)

    async def _write(self, proposal: WriteSource) -> bytes:
        return await self._request_from_leader(
            lambda leader, task: self._requests.write(leader, proposal, self._thread, task)
        )

    async def confirm_read(self) -> None:
        await self._request_from_leader(lambda leader, task: self._requests.read(leader, self._thread, task))

    async def _request_from_leader(self, send: Callable[[SimMember, TaskWaiter], None]) -> bytes:
        """Send a request to the current leader and return its reply. Retry until there is one."""
        while True:
            leader = self._members[0].world.leader()
            if leader is not None:
                task = TaskWaiter()
                send(leader, task)
                try:
                    return await task.wait()
                except (Overtaken, SessionExpired):
                    raise  # A retry with the same sequence number would get the same error.
                except (NoLeader, Overloaded, StorageFull, OutcomeUnknown):
                    pass
            if self._thread.terminating:
                raise Closed("the simulation has ended")
            await trio.sleep(RETRY_DELAY_S)

    @property
    def watchers(self) -> Any:
        raise NotSimulated("the test itself cannot watch: use cluster.start to watch from a program")

    async def wait_for_wakeup(self, watcher: Watcher) -> None:
        """Do nothing: the buckets that a test gets from ``cluster.bucket`` do not support watches."""
