"""The test's own access to the replicas, which moves to another member whenever a fault requires that."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import attrs
import trio

from huton._runtime.backend.changes import Batch
from huton._runtime.backend.waiting.message_cursor import MessageCursor
from huton._runtime.backend.waiting.watch_cursor import WatchCursor
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.eventloop.wakeup import TaskWaiter
from huton.config import Config
from huton.core.replica import ClientWrite, CommandSource, Overtaken, Replica, WriteSource
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.channels import Publication
from huton.core.replica.sessions.client import ClientSession, decode_session_id
from huton.core.replica.sessions.encoding import OPEN_CLIENT_SESSION
from huton.core.replica.watchers import Watcher, Watchers
from huton.core.statemachine import StateReader
from huton.errors import NoLeader, OutcomeUnknown, Overloaded, SessionExpired, StorageFull
from huton.sim.model.member import SimMember
from huton.testing.requests import SimulatedRequests
from huton.testing.runtime.cooperative_thread import CooperativeThread
from huton.testing.simulated_node import wait_for_watcher

RETRY_DELAY_S: Final = 0.1
"""Virtual seconds before retrying a request."""

WAKEUP_INTERVAL_S: Final = 0.5
"""A waiting call looks at the data this often, because the member that should wake it may be down or cut off."""


class LeaderReplica:
    """A ``LocalReplica`` that sends each request to the current leader, and retries it until there is a reply.

    Args:
        members: all members of the cluster.
        thread: the thread whose event loop waits for the replies.
    """

    value_bytes_max: Final[int] = attrs.fields(Config).max_value_bytes.default or 0

    def __init__(self, members: tuple[SimMember, ...], thread: CooperativeThread, requests: SimulatedRequests) -> None:
        self._members = members
        self._thread = thread
        self._requests = requests
        self._latest: Replica | None = None
        self._note_latest()

    @property
    def member(self) -> SimMember:
        """The running member with the highest revision. Among equals, it is the one with the longest history."""
        ranks = {
            member: (replica.revision, -replica.history.compacted_revision)
            for member in self._members
            if (replica := member.replica) is not None
        }
        if not ranks:
            raise NoLeader("no member is running")
        return max(ranks, key=ranks.__getitem__)

    @property
    def replica(self) -> Replica:
        """The replica of ``member``, or a crashed one that is ahead of it, so that local reads never go back."""
        self._note_latest()
        if self._latest is None:
            raise NoLeader("no member is running")
        return self._latest

    def _note_latest(self) -> None:
        replica = self.member.replica if self.is_any_running else None
        if replica is not None and (self._latest is None or replica.revision >= self._latest.revision):
            self._latest = replica

    @property
    def is_any_running(self) -> bool:
        return any(member.replica for member in self._members)

    def pinned(self) -> PinnedReplica:
        """Return a new ``PinnedReplica`` for the same cluster and thread."""
        return PinnedReplica(self._members, self._thread, self._requests)

    @property
    def data_version(self) -> int:
        if not self.is_any_running:
            return self._members[0].world.options.data_version  # The request then waits for a restart.
        return self.replica.revisions.version

    @property
    def cluster_time(self) -> int:
        return self.replica.cluster_time

    @property
    def revision(self) -> int:
        return self.replica.revision

    @property
    def change_history(self) -> ChangeHistory:
        return self.replica.history

    def state(self) -> StateReader:
        return self.replica.state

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
            except Overtaken, SessionExpired:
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
                    reply = await task.wait()
                except Overtaken, SessionExpired:
                    raise  # A retry with the same sequence number would get the same error.
                except NoLeader, Overloaded, StorageFull, OutcomeUnknown:
                    pass
                else:
                    self._note_latest()
                    return reply
            await self._wait_before_retry()

    @property
    def watchers(self) -> Watchers:
        return self.replica.watchers

    async def wait_for_wakeup(self, watcher: Watcher) -> None:
        with trio.move_on_after(WAKEUP_INTERVAL_S):
            await wait_for_watcher(watcher, self._thread)
        while not self.is_any_running:
            await self._wait_before_retry()

    async def _wait_before_retry(self) -> None:
        if self._thread.terminating:
            raise Closed("the simulation has ended")
        await trio.sleep(RETRY_DELAY_S)


class PinnedReplica(LeaderReplica):
    """Reads from one replica: the one that was the most recent after the last ``confirm_read``."""

    _replica: Replica | None = None

    @property
    def replica(self) -> Replica:
        return self._replica or super().replica

    @property
    def has_crashed(self) -> bool:
        return not any(member.replica is self._replica for member in self._members)

    @property
    def is_outdated(self) -> bool:
        """Whether the replica has crashed, or another one is ahead of it."""
        return self.has_crashed or self.revision < super().replica.revision

    async def confirm_read(self) -> None:
        await super().confirm_read()
        self._replica = super().replica


class FollowingWatchCursor:
    """A ``Cursor`` that resumes on another member if its own falls behind. *cursor* must read from *replica*."""

    def __init__(self, cursor: WatchCursor, replica: PinnedReplica) -> None:
        self.cluster_id = cursor.cluster_id
        self._cursor = cursor
        self._replica = replica
        self._is_open = False

    @property
    def in_contact(self) -> bool:
        return self._cursor.in_contact

    @property
    def has_more(self) -> bool:
        return self._cursor.has_more

    async def open(self) -> None:
        await self._cursor.open()
        self.cluster_id, self._is_open = self._cursor.cluster_id, True

    def next_batch(self) -> Batch[bytes] | None:
        return None if self._replica.has_crashed else self._cursor.next_batch()

    async def wait(self) -> None:
        await self._cursor.wait()
        if self._is_open and self._replica.is_outdated:
            watchers, watcher = self._replica.watchers, self._cursor.watcher
            await self._cursor.open()
            watchers.remove(watcher)

    def close(self) -> None:
        self._is_open = False
        self._cursor.close()


class FollowingMessageCursor(MessageCursor):
    """Like ``FollowingWatchCursor``, for a subscription."""

    def __init__(self, replica: PinnedReplica, channels: Sequence[bytes], patterns: Sequence[bytes]) -> None:
        super().__init__(replica, channels, patterns)
        self._replica = replica

    async def fetch(self) -> Sequence[Publication]:
        messages = () if self._replica.has_crashed else await super().fetch()
        if not messages and self._subscriber is not None and self._replica.is_outdated:
            await self.open(self.position)
        return messages
