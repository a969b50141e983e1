"""The leader's queue of reads and writes forwarded by other members.

Writes are queued while the leader has no capacity. Each member limits the bytes that it has in flight. Early huton
versions have no such limit, so the leader rejects their excess writes.

When the leader rejects a write, it promises that the write was not appended and never will be. That promise must hold
even if the network loses, duplicates or reorders messages. Sessions are not enough for this: they only prevent a write
from being applied twice. So these rules apply:

- A forwarded write names the term of its intended leader, and that leader accepts it only during that term. A node
  never leads a term again after stepping down (rule R10 in docs/internals/disk.md).
- Each attempt to send a write has an id, and the leader accepts each sender's ids only in ascending order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from huton.core.raft.types import Index, NodeId, RequestId, Term
from huton.core.replica.driver_interface import ReplicaConfig, Send
from huton.core.wire.forwarding import (
    ForwardReads,
    ForwardWrites,
    OutcomeStatus,
    PeerMessage,
    ReadAnswers,
    WriteAnswers,
    WriteOutcome,
)

SENDERS_MAX: Final = 4096
"""The maximum number of processes whose forwarded writes a leader tracks in one term.

A write forwarded by any further process gets the status ``UNKNOWN``.
"""

QUEUE_BYTES_FACTOR: Final = 4
"""The leader queues up to this multiple of ``requests_bytes_max`` for one member. The margin is needed because sessions
add overhead to each command, and because the member resends all its pending writes after a reconnect.
"""

_APPLIED: Final = WriteOutcome(OutcomeStatus.APPLIED)

Sender = tuple[NodeId, int]
"""Identifies the sender of a request as (node id, epoch). The epoch is a random number chosen by each process."""


def is_forwarded(id: RequestId) -> bool:
    """Return whether the core's request *id* belongs to a request that another member forwarded."""
    return id < 0


class ForwardedRequest:
    """The sender of a forwarded request, and the id that the sender gave it."""

    # Handwritten: the ``__init__`` that attrs generates is several times slower under mypyc.
    def __init__(self, sender: Sender, id: RequestId) -> None:
        self.sender: Final = sender
        self.id: Final = id


class QueuedWrite:
    """A forwarded write that is waiting for the leader to have capacity.

    Attributes:
        id: its proposal id in the Raft core.
        size: the bytes that it counts towards the sender's queue limit.
        deadline: the time by which the write's caller has certainly timed out.
    """

    def __init__(self, id: RequestId, command: bytes, size: int, deadline: int) -> None:
        self.id: Final = id
        self.command: Final = command
        self.size: Final = size
        self.deadline: Final = deadline


class ForwardedRequests:
    """The pending forwarded requests, keyed by the negative ids that they have in the Raft core.

    Invariants:
        ``_last_accepted`` holds each sender's highest accepted id in ``_term``, the last term that this node led;
        ``_queued_bytes`` holds each sender's bytes in ``queue``.

    Args:
        config: the request timeout and the queue limit per member.

    Attributes:
        has_replies: whether ``pop_replies`` would return any.
    """

    def __init__(self, config: ReplicaConfig) -> None:
        self._config = config
        self._requests: dict[RequestId, ForwardedRequest] = {}
        self.queue: deque[QueuedWrite] = deque()
        self._queued_bytes: dict[Sender, int] = {}
        self._requesters: dict[NodeId, None] = {}
        self._last_id = RequestId(0)
        self._term: Term | None = None
        self._last_accepted: dict[Sender, RequestId] = {}
        self._write_replies: dict[Sender, list[tuple[RequestId, WriteOutcome]]] = {}
        # The size of the results in each sender's pending replies.
        self._results_bytes: dict[Sender, int] = {}
        # The index and term of the last applied entry in each sender's pending replies.
        self._applied: dict[Sender, tuple[Index, Term]] = {}
        self._read_replies: dict[Sender, list[tuple[RequestId, Index | None]]] = {}
        self.has_replies = False

    def on_elected(self, term: Term) -> None:
        """Note that this node became the leader of *term*."""
        if term != self._term:
            self._term = term
            self._last_accepted.clear()

    def accept_writes(
        self,
        now: int,
        sender: NodeId,
        message: ForwardWrites,
        *,
        is_leader: bool,
        needs_new_session: Callable[[bytes], bool],
    ) -> None:
        """Queue the acceptable writes for proposal. Reject the others, except for duplicates, which are ignored.

        Args:
            now: the current time.
            sender: the node that forwarded the writes.
            message: the writes.
            is_leader: whether this node is the leader.
            needs_new_session: returns whether a write has to be retried in a new session.
        """
        origin = (sender, message.epoch)
        for id, command in message.requests:
            request = ForwardedRequest(origin, id)
            if message.term != self._term:
                # An earlier process of this node may have led that term and accepted the write.
                self._reply_status(request, OutcomeStatus.UNKNOWN)
            elif id <= self._last_accepted.get(origin, 0):
                # Duplicated or reordered. If the write was accepted, it gets its reply separately.
                continue
            elif not is_leader:
                self._reply_status(request, OutcomeStatus.NOT_LEADER)
            elif origin not in self._last_accepted and len(self._last_accepted) >= SENDERS_MAX:
                self._reply_status(request, OutcomeStatus.UNKNOWN)
            else:
                # Record rejected ids too, so that a duplicate is not accepted later.
                self._last_accepted[origin] = id
                if needs_new_session(command):
                    self._reply_status(request, OutcomeStatus.SESSION_EXPIRED)
                    continue
                queued_bytes = self._queued_bytes.get(origin, 0)
                if queued_bytes and queued_bytes >= QUEUE_BYTES_FACTOR * self._config.requests_bytes_max:
                    self._reply_status(request, OutcomeStatus.OVERLOADED)
                    continue
                size = len(command) or 1
                self._queued_bytes[origin] = queued_bytes + size
                if message.shortcut:
                    self._requesters[sender] = None
                self.queue.append(
                    QueuedWrite(self._register(request), command, size, now + self._config.request_timeout_ns)
                )

    def pop_writes(self, now: int, capacity: int) -> list[tuple[RequestId, bytes]]:
        """Dequeue and return writes up to *capacity* bytes; the last one may exceed it.

        Writes that have been queued for a whole request timeout are rejected, because their callers have given up.
        """
        requests: list[tuple[RequestId, bytes]] = []
        while self.queue and capacity > 0:
            queued = self._dequeue()
            if queued.deadline <= now:
                self.reply_write(queued.id, WriteOutcome(OutcomeStatus.OVERLOADED))
                continue
            requests.append((queued.id, queued.command))
            capacity -= queued.size
        return requests

    def pop_requesters(self) -> tuple[NodeId, ...]:
        """Return the followers that have asked, since the last call, to be told once their writes are synced here.

        Such a follower can then commit its forwarded writes itself; see ``huton.core.raft.follower_commit``.
        """
        requesters = tuple(self._requesters)
        self._requesters.clear()
        return requesters

    def _dequeue(self) -> QueuedWrite:
        queued = self.queue.popleft()
        sender = self._requests[queued.id].sender
        self._queued_bytes[sender] -= queued.size
        if not self._queued_bytes[sender]:
            del self._queued_bytes[sender]
        return queued

    def reject_queued(self) -> None:
        """Reject all queued writes, because this node is no longer the leader. None of them was appended."""
        while self.queue:
            self.reply_write(self._dequeue().id, WriteOutcome(OutcomeStatus.NOT_LEADER))

    def accept_reads(self, sender: NodeId, message: ForwardReads, *, is_leader: bool) -> tuple[RequestId, ...]:
        """Register forwarded reads and return their ids for the core. Reject them if this node is not the leader."""
        origin = (sender, message.epoch)
        if not is_leader:
            self._read_replies.setdefault(origin, []).extend((id, None) for id in message.requests)
            self.has_replies = True
            return ()
        return tuple(self._register(ForwardedRequest(origin, id)) for id in message.requests)

    def _register(self, request: ForwardedRequest) -> RequestId:
        self._last_id = RequestId(self._last_id - 1)
        self._requests[self._last_id] = request
        return self._last_id

    def reply_write(self, id: RequestId, outcome: WriteOutcome) -> None:
        """Queue the reply to the forwarded write *id*, which was rejected or whose outcome is unknown."""
        self._add_write_reply(self._requests.pop(id), outcome)

    def reply_applied(
        self, id: RequestId, outcome: WriteOutcome, applied: tuple[Index, Term], *, send_all: bool
    ) -> None:
        """Queue the reply to the forwarded write *id*, whose log entry this node has just applied.

        *applied* is the index and term of that entry. If the write's result would make the reply message too large, the
        result is omitted, unless *send_all* is true.
        """
        request = self._requests.pop(id)
        sender = request.sender
        if not send_all:
            size = self._results_bytes.get(sender, 0) + len(outcome.data)
            if size > self._config.results_bytes_max:
                outcome = _APPLIED
            else:
                self._results_bytes[sender] = size
        self._add_write_reply(request, outcome)
        self._applied[sender] = applied

    def reply_read(self, id: RequestId, index: Index | None) -> None:
        """Queue the reply for the read *id*: its read *index*, or None if this node cannot provide one."""
        request = self._requests.pop(id)
        self._read_replies.setdefault(request.sender, []).append((request.id, index))
        self.has_replies = True

    def _reply_status(self, request: ForwardedRequest, status: OutcomeStatus) -> None:
        self._add_write_reply(request, WriteOutcome(status))

    def _add_write_reply(self, request: ForwardedRequest, outcome: WriteOutcome) -> None:
        self._write_replies.setdefault(request.sender, []).append((request.id, outcome))
        self.has_replies = True

    def pop_replies(self) -> list[Send[PeerMessage]]:
        """Return the replies queued since the last call, as one message per sender and kind."""
        sends: list[Send[PeerMessage]] = [
            Send(node, WriteAnswers(epoch=epoch, answers=tuple(replies), applied=self._applied.get((node, epoch))))
            for (node, epoch), replies in self._write_replies.items()
        ]
        sends.extend(
            Send(node, ReadAnswers(epoch=epoch, answers=tuple(replies)))
            for (node, epoch), replies in self._read_replies.items()
        )
        self._write_replies.clear()
        self._results_bytes.clear()
        self._applied.clear()
        self._read_replies.clear()
        self.has_replies = False
        return sends
