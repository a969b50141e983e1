"""Requests that followers forward to the leader, and the replies. ``huton.core.wire.messages`` encodes them."""

from __future__ import annotations

import enum
from typing import Final

import attrs
import msgspec

from huton.core.raft.fast_struct import fast_struct
from huton.core.raft.messages import (
    Message,
)
from huton.core.raft.types import Index, RequestId, Term
from huton.core.wire.autopilot import PhaseApproved, PhaseReport
from huton.core.wire.comparison import StateReport
from huton.core.wire.shipping import ShippedNotice
from huton.core.wire.subscriber_count import CensusQuery, CensusReply


class OutcomeStatus(enum.IntEnum):
    """The status of a forwarded write. The numbers are part of the wire format: never reuse one."""

    DONE = 0
    FAILED = 1
    UNKNOWN = 2
    NOT_LEADER = 3
    OVERLOADED = 4
    SESSION_EXPIRED = 5
    OVERTAKEN = 6
    STORAGE_FULL = 7
    APPLIED = 8


class WriteOutcome(msgspec.Struct, frozen=True, gc=False):
    """The outcome of one write. It is a msgspec struct for speed, because every member creates one per write.

    Attributes:
        status: one of the following.
            DONE: the write was applied; ``data`` is the state machine's result.
            FAILED: the write was applied and failed; ``code`` and ``message`` give the reason.
            UNKNOWN: the write may or may not have been applied.
            NOT_LEADER, OVERLOADED, STORAGE_FULL: this attempt was not appended to the log and never will be.
            SESSION_EXPIRED: the write was applied without effect.
            OVERTAKEN: later writes of the session were applied first, so no attempt of this write ever takes effect.
            APPLIED: like DONE or FAILED, but the result is too large to send. The forwarding node reads the result from
                the client's session in its own replica. Used only if all members can read data version 5.
    """

    status: OutcomeStatus
    data: bytes = b""
    code: str = ""
    message: str = ""


@fast_struct(kw_only=True)
class ForwardWrites:
    """Writes that a follower forwards to the leader of ``term``.

    Attributes:
        term: the intended leader's term. A leader accepts writes only for its own term.
        epoch: a random id of the sender's process, chosen at startup. Attempt ids are unique within an epoch.
        requests: (attempt id, command) pairs in ascending order. Each attempt of a write has its own id. The leader
            accepts a sender's attempt ids only in ascending order, so it ignores duplicated or late messages.
        shortcut: whether the sender wants a ``Stored`` message once the writes are on the leader's disk. Older versions
            neither request nor send that message.
    """

    term: Term
    epoch: int
    requests: tuple[tuple[RequestId, bytes], ...]
    shortcut: bool = False


@fast_struct(kw_only=True)
class WriteAnswers:
    """The leader's replies to forwarded writes.

    Attributes:
        epoch: the random id of the forwarding process, copied from its ``ForwardWrites`` message.
        answers: (attempt id, outcome) pairs. Each attempt to forward a write has its own id.
        applied: the index and term of a log entry that the leader has applied. A follower that has applied this entry
            has also applied all the writes that ``answers`` reports as applied. None if ``answers`` reports no such
            write, or if the leader runs an older version.
    """

    epoch: int
    answers: tuple[tuple[RequestId, WriteOutcome], ...]
    applied: tuple[Index, Term] | None = None


@fast_struct(kw_only=True)
class ForwardReads:
    """A follower's request for the read indexes that make its reads linearizable (thesis §6.4).

    Attributes:
        epoch: a random id of the sender's process.
        requests: one id per read.
        term: the sender's term, which confirms that the sender still follows this leader. Older versions omit this
            field.
    """

    epoch: int
    requests: tuple[RequestId, ...]
    term: Term = Term(0)


@fast_struct(kw_only=True)
class ReadAnswers:
    """The reply to ``ForwardReads``.

    For each read, the reply holds the log index that the follower must apply before it serves the read. The index is
    None if the replying node is not the leader.
    """

    epoch: int
    answers: tuple[tuple[RequestId, Index | None], ...]


LONG_WORK_SINCE: Final = 10
"""The first data version at which all members accept ``LongWork``."""


@attrs.frozen
class LongWork:
    """Announces that the sender is working on a large request, so that its next messages may be late."""


PeerMessage = (
    Message
    | LongWork
    | ForwardWrites
    | WriteAnswers
    | ForwardReads
    | ReadAnswers
    | CensusQuery
    | CensusReply
    | PhaseReport
    | PhaseApproved
    | StateReport
    | ShippedNotice
)
