"""Effects: the actions that the Raft core asks its driver to perform.

The driver may start every effect immediately, in list order, without waiting (rule D1 in docs/internals/disk.md). The
core itself holds back anything that must wait for the disk until ``Persisted`` arrives.
"""

from __future__ import annotations

import enum
from typing import Generic

import attrs

from huton.core.raft.fast_struct import fast_struct
from huton.core.raft.messages import Message
from huton.core.raft.types import (
    Configuration,
    Entry,
    HardState,
    Index,
    Message_co,
    NodeId,
    RequestId,
    Role,
    Snapshot,
    Term,
)

__all__ = [
    "Apply",
    "CatchUp",
    "ChangeFinished",
    "Committed",
    "ConfigurationChanged",
    "DropSnapshot",
    "Effect",
    "FailureReason",
    "MessageRefused",
    "Persist",
    "PersistSnapshot",
    "ProposalUndecided",
    "ReadLog",
    "ReadReady",
    "Removed",
    "RequestRejected",
    "RoleChanged",
    "Send",
    "SendSnapshot",
    "SnapshotRestored",
]


@fast_struct(kw_only=True)
class Persist:
    """Write to the log atomically, sync, then report ``Persisted(seq)`` (rules D2, D3 in docs/internals/disk.md).

    The driver performs these steps in order: store the term and vote (``hard_state``) if given, drop the entries from
    ``truncate_from`` on if given, append ``entries`` at ``first_index``, and drop the entries that ``compact_to``
    replaces.

    Attributes:
        seq: sequence number, consecutive from 1 in each process.
        hard_state: the new term and vote, or None for no change.
        truncate_from: first index to drop, or None.
        first_index: the index of ``entries[0]``; meaningless without entries.
        entries: the entries to append.
        compact_to: the point up to which old entries are dropped, or None to keep them. A durable checkpoint of the
            state already covers those entries (rule R11 in docs/internals/disk.md).
    """

    seq: int
    hard_state: HardState | None
    truncate_from: Index | None
    first_index: Index
    entries: tuple[Entry, ...]
    compact_to: Snapshot | None = None


@attrs.frozen
class PersistSnapshot:
    """Replace the state with a received snapshot, empty the log, sync, then report ``Persisted(seq)``.

    The write is atomic and ordered with ``Persist`` (rules D2 and R8 in docs/internals/disk.md): after a crash the disk
    holds either the old log and state, or ``snapshot`` and an empty log.

    Attributes:
        seq: sequence number, shared with ``Persist``.
        snapshot: the metadata of the received state.
        source: the driver's id for the received data, as in ``SnapshotReceived``.
    """

    seq: int
    snapshot: Snapshot
    source: int


@attrs.frozen
class DropSnapshot:
    """Discard the snapshot that arrived with ``SnapshotReceived``.

    Attributes:
        source: the driver's id for the received data, as in ``SnapshotReceived``.
        redundant: whether this member already has all the entries that the snapshot covers. If not, the sender may
            retry.
    """

    source: int
    redundant: bool


@fast_struct
class Send(Generic[Message_co]):
    """Send ``message``; it may be lost, delayed, duplicated or reordered (rule D5 in docs/internals/disk.md)."""

    to: NodeId
    message: Message_co


@attrs.frozen
class SendSnapshot:
    """Asks the driver to send the latest durable checkpoint to the member ``to``, and then to report ``SnapshotSent``.

    ``term`` is the term in which this node is the leader.
    """

    to: NodeId
    term: Term


@fast_struct
class Apply:
    """Apply these committed, locally durable entries in order and once, then report ``Applied``.

    Source: rule R7 in docs/internals/disk.md.
    """

    first_index: Index
    entries: tuple[Entry, ...]


@attrs.frozen
class SnapshotRestored:
    """Tells the driver that ``snapshot`` is durable and has replaced the state machine's state.

    Unlike ``Apply``, this effect needs no ``Applied`` event in response.
    """

    snapshot: Snapshot


@attrs.frozen
class ReadLog:
    """Read entries ``first_index..last_index`` from storage, and report ``LogRead``.

    The result may hold fewer entries, to stay near ``bytes_max``, but must include the first.
    """

    first_index: Index
    last_index: Index
    bytes_max: int


@fast_struct
class ReadReady:
    """Reports that leadership was confirmed, so the read may be served once the log entry ``index`` is applied."""

    id: RequestId
    index: Index


@fast_struct
class Committed:
    """The proposal is committed at ``index``. Its ``Apply`` effect comes in the same step or a later one."""

    id: RequestId
    index: Index


class FailureReason(enum.Enum):
    """Why a request failed. It had no effect, except with ``UNDECIDED``, where the outcome is unknown."""

    # The values are sent to peers as codes: never change one.
    NOT_LEADER = "not leader"
    OVERLOADED = "overloaded"
    STORAGE_FULL = "storage full"
    LEADERSHIP_TRANSFERRED = "leadership is handed over"
    CHANGE_PENDING = "another change is not committed yet"
    TIMED_OUT = "nobody has taken over in time"
    UNKNOWN_MEMBER = "no such member, or none that can lead"
    NOT_CAUGHT_UP = "a new voter lacks entries"
    QUORUM_LOST = "no majority of the new voters is there"
    DATA_VERSION_TOO_OLD = "some members are too old for it"
    UNDECIDED = "leadership was lost before it was committed"


@attrs.frozen
class RequestRejected:
    """The request had no effect, and never will.

    Attributes:
        leader: the current leader, if this node knows it.
    """

    id: RequestId
    reason: FailureReason
    leader: NodeId | None


@attrs.frozen
class ProposalUndecided:
    """Reports that the leader appended a proposal and then lost leadership. The proposal may or may not commit."""

    id: RequestId


@attrs.frozen
class ChangeFinished:
    """A membership change or leadership transfer has completed, or has failed for ``reason``.

    Attributes:
        unresponsive: for ``QUORUM_LOST``, the old and new voters that did not reply.
    """

    id: RequestId
    reason: FailureReason | None = None
    unresponsive: tuple[NodeId, ...] = ()


@attrs.frozen
class CatchUp:
    """Asks the driver to bring this node up to date, and then to report ``CaughtUp``.

    As for a linearizable read, the node must apply every entry that the cluster has committed so far. The core requests
    only one catch-up at a time.
    """


@attrs.frozen
class Removed:
    """The committed entry ``index`` shows that this node was removed from the cluster. The driver stops the node.

    Attributes:
        may_rejoin: whether a node with autopilot may join again under a new id, because no operator removed it.
    """

    index: Index
    may_rejoin: bool = attrs.field(default=False, repr=False)


@attrs.frozen
class ConfigurationChanged:
    """The member list has changed. The new configuration may not be committed yet."""

    configuration: Configuration


@attrs.frozen
class MessageRefused:
    """A message was dropped because it holds a value that no correctly working member could have sent.

    An operator should check the member ``sender``.

    Attributes:
        reason: describes the invalid value; the text is constant for each kind of error.
        number: the invalid value.
    """

    sender: NodeId
    reason: str
    number: int


@attrs.frozen
class RoleChanged:
    """This node's role, term or known leader has changed."""

    role: Role
    term: Term
    leader: NodeId | None


Effect = (
    Persist
    | PersistSnapshot
    | DropSnapshot
    | Send[Message]
    | SendSnapshot
    | Apply
    | SnapshotRestored
    | ReadLog
    | ReadReady
    | Committed
    | RequestRejected
    | ProposalUndecided
    | ChangeFinished
    | CatchUp
    | Removed
    | ConfigurationChanged
    | MessageRefused
    | RoleChanged
)
