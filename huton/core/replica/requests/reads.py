"""The pending linearizable reads of this node's callers.

Any member accepts any read. The member asks the leader for a read index and waits until that index is applied locally.
The read ends in exactly one ``LocalReadReady``, or in an error at its deadline.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable
from typing import Final

import attr

from huton.core.raft.types import Index, RequestId
from huton.core.raft.validation import COUNT_BITS
from huton.core.replica.driver_interface import Answer, LocalReadReady, ReplicaConfig
from huton.core.replica.requests.writes import Leadership
from huton.errors import NoLeader, Overloaded

CATCH_UP_ID_BASE: Final = 1 << (COUNT_BITS - 1)
"""Ids above this value identify the internal reads that serve the Raft core's ``CatchUp`` effect.

Callers' reads have lower ids.
"""


@attr.s(auto_attribs=True)
class PendingRead:
    """A linearizable read that has not been served yet.

    Attributes:
        sent_to: the leader that was asked for the read index, or None.
        sent_at: when the leader was asked.
        index: the read index, which must be applied before the read is served; None until the leader replies.
    """

    deadline: int
    sent_to: Leadership | None = None
    sent_at: int = 0
    index: Index | None = None


class PendingReads:
    """The pending reads, keyed by id.

    Invariants:
        ``_reads`` is ordered by deadline;
        an unsent read is sent as soon as a leader is known; a rejected read is queued again when the leader changes,
        or after an election timeout.

    Attributes:
        unsent: the reads that have not been sent to a leader yet.
        awaiting_apply: a heap of the reads that wait for their read index to be applied.
        results: the finished reads, for the driver.
        caught_up: whether the core's ``CatchUp`` read finished in time; None until it finishes.
    """

    def __init__(self, config: ReplicaConfig) -> None:
        self._config = config
        self._reads: dict[RequestId, PendingRead] = {}
        self.unsent: list[RequestId] = []
        self._retry_checked_at = 0
        self.awaiting_apply: list[tuple[Index, RequestId]] = []
        self.results: list[Answer | LocalReadReady] = []
        self.caught_up: bool | None = None
        self._last_catch_up_id = CATCH_UP_ID_BASE

    def __len__(self) -> int:
        return len(self._reads)

    def deadline(self) -> int | None:
        """Return when to call ``expire`` next, or None if there is no need."""
        if not self._reads:
            return None
        retry_at = self._retry_checked_at + self._config.raft.election_timeout_ns
        return min(next(iter(self._reads.values())).deadline, retry_at)

    def add(self, now: int, requests: Iterable[RequestId]) -> None:
        """Register new reads, and reject those that exceed ``requests_max``."""
        for id in requests:
            if len(self._reads) >= self._config.requests_max:
                self._finish(
                    Answer(
                        id,
                        Overloaded("too many reads are pending on this node; retry later"),
                    )
                )
                continue
            self._reads[id] = PendingRead(now + self._config.request_timeout_ns)
            self.unsent.append(id)

    def catch_up(self, now: int) -> None:
        """Register an internal linearizable read for the Raft core's ``CatchUp`` effect.

        When that read completes, this node has applied all entries that were committed before the read started.
        """
        self._last_catch_up_id += 1
        self.add(now, (RequestId(self._last_catch_up_id),))

    def pop_unsent(self, now: int, leader: Leadership) -> tuple[RequestId, ...]:
        """Return all unsent reads, and mark them as sent to *leader*."""
        if not self.unsent:
            return ()
        requests = tuple(id for id in self.unsent if id in self._reads)
        self.unsent.clear()
        for id in requests:
            read = self._reads[id]
            read.sent_to, read.sent_at = leader, now
        return requests

    def set_read_index(self, id: RequestId, index: Index | None) -> None:
        """Record the read index that the leader returned for the read *id*.

        If *index* is None, the presumed leader rejected the read, and the read waits for the next leader. The rejecting
        node is not asked again immediately. It may have lost leadership in a restart that its followers have not
        noticed yet.
        """
        read = self._reads.get(id)
        if read is None or read.index is not None:
            return
        if index is None:
            read.sent_to = None
        else:
            read.index = index
            heapq.heappush(self.awaiting_apply, (index, id))

    def on_applied(self, index: Index) -> None:
        """Complete the reads that were waiting for entries up to *index* to be applied."""
        while self.awaiting_apply and self.awaiting_apply[0][0] <= index:
            _, id = heapq.heappop(self.awaiting_apply)
            del self._reads[id]
            self._finish(LocalReadReady(id, index))

    def requeue_lost(self, leader: Leadership | None) -> None:
        """Requeue the reads that were sent to a previous leader, meaning any remote node other than *leader*.

        *leader* may be None.
        """
        for read in self._reads.values():
            if read.sent_to not in (None, leader) and not self._is_local(read.sent_to):
                read.sent_to = None
        self.unsent = [id for id, read in self._reads.items() if read.index is None and read.sent_to is None]

    def postpone(self, now: int, duration_ns: int) -> None:
        """Do not count the last *duration_ns* towards the timeout of any read."""
        for read in self._reads.values():
            read.deadline = min(read.deadline + duration_ns, now + self._config.request_timeout_ns)

    def expire(self, now: int, *, disk_full: bool = False) -> None:
        """Fail the reads that have timed out, and requeue those whose request may have been lost."""
        for id, read in list(self._reads.items()):
            if read.deadline > now:
                break
            self._abort(id, read, disk_full=disk_full)
        self._prune_awaiting_apply()
        if now - self._retry_checked_at >= self._config.raft.election_timeout_ns:
            self._retry_checked_at = now
            self.unsent = [id for id, read in self._reads.items() if self._needs_sending(now, read)]

    def _needs_sending(self, now: int, read: PendingRead) -> bool:
        """Return whether the read index has not been requested yet, or the request may have been lost."""
        if read.index is not None or self._is_local(read.sent_to):
            return False
        return read.sent_to is None or now - read.sent_at >= self._config.raft.election_timeout_ns

    def abort_all(self) -> None:
        """Fail all pending reads, because the node is stopping."""
        for id, read in list(self._reads.items()):
            self._abort(id, read)
        self._prune_awaiting_apply()

    def _is_local(self, leader: Leadership | None) -> bool:
        return leader is not None and leader[0] == self._config.raft.id

    def _abort(self, id: RequestId, read: PendingRead, *, disk_full: bool = False) -> None:
        del self._reads[id]
        if read.index is None:
            error = NoLeader("no leader is reachable, or the leader cannot reach a quorum")
        elif disk_full:
            error = NoLeader(f"this node cannot apply entry {read.index} because its disk or quota is full")
        else:
            error = NoLeader(f"timed out waiting for this node to apply entry {read.index}")
        self._finish(Answer(id, error))

    def _finish(self, result: Answer | LocalReadReady) -> None:
        if result.id > CATCH_UP_ID_BASE:
            self.caught_up = isinstance(result, LocalReadReady)
        else:
            self.results.append(result)

    def _prune_awaiting_apply(self) -> None:
        """Remove aborted reads from ``awaiting_apply``."""
        self.awaiting_apply = [(index, id) for index, id in self.awaiting_apply if id in self._reads]
        heapq.heapify(self.awaiting_apply)
