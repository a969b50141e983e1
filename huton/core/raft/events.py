"""Events: the inputs of the Raft core. A driver passes them to ``Raft.step`` one at a time."""

from __future__ import annotations

from typing import Generic

import attrs

from huton.core.raft.fast_struct import fast_struct
from huton.core.raft.messages import Message
from huton.core.raft.types import Decision, Entry, Index, Member, Message_co, NodeId, RequestId, Snapshot, Term

__all__ = [
    "Applied",
    "CaughtUp",
    "ChangeMembers",
    "Checkpointed",
    "CommitLearned",
    "DiskSpaceChanged",
    "Event",
    "LogRead",
    "PeerRestarted",
    "PeerUnreachable",
    "PersistDeferred",
    "PersistFailed",
    "Persisted",
    "Propose",
    "ReadIndex",
    "Receive",
    "SnapshotReceived",
    "SnapshotSent",
    "Timeout",
    "TransferLeadership",
]


@attrs.frozen
class Timeout:
    """The time returned by ``Raft.deadline()`` has passed. It is harmless to send this event early or late.

    Attributes:
        extension_ns: for at least this long, silence of the leader, the followers or the disk is not a failure.
    """

    extension_ns: int = attrs.field(default=0, repr=False)


@fast_struct
class Receive(Generic[Message_co]):
    """A message has arrived. The driver has verified that it is from ``sender`` and addressed to this node."""

    sender: NodeId
    message: Message_co


@fast_struct
class Propose:
    """Append these commands if this node is the leader.

    Each request ends in exactly one ``Committed``, ``RequestRejected`` or ``ProposalUndecided``.

    Attributes:
        requesters: the followers that forwarded some of the commands, and that want to be told (with a ``Stored``
            message) once those commands are on the leader's disk.
    """

    requests: tuple[tuple[RequestId, bytes], ...]
    requesters: tuple[NodeId, ...] = ()


@fast_struct
class ReadIndex:
    """Confirm leadership for these reads (thesis §6.4).

    Each request ends in exactly one ``ReadReady`` or ``RequestRejected``.

    Attributes:
        requester: the member that forwarded the reads. None for local reads, or if the requester's term is unknown.
        term: the requester's term when it sent the request, which was after all these reads had started.
    """

    requests: tuple[RequestId, ...]
    requester: NodeId | None = None
    term: Term = Term(0)


@attrs.frozen
class ChangeMembers:
    """Remove, then add or update members in one atomic change, if this node is the leader (paper §6).

    The request ends in exactly one ``ChangeFinished``.

    Attributes:
        put: the members to add or update, each with the role VOTER, LEARNER or JOINING. A new member or a lagging
            learner cannot be a VOTER yet.
        ban: whether an operator removes the members, so that they must not rejoin by themselves.
        decision: autopilot's reason for the change, to record in the configuration.
        data_version: if not 0, raise the data version to this one, and change no member.
    """

    id: RequestId
    put: tuple[Member, ...] = ()
    remove: tuple[NodeId, ...] = ()
    ban: bool = attrs.field(default=False, repr=False)
    decision: Decision | None = attrs.field(default=None, repr=False)
    data_version: int = attrs.field(default=0, repr=False)


@attrs.frozen
class TransferLeadership:
    """Transfer leadership to ``to``, or by default to the most up-to-date voter (thesis §3.10).

    The request ends in exactly one ``ChangeFinished``.
    """

    id: RequestId
    to: NodeId | None = None


@fast_struct
class Persisted:
    """The ``Persist`` or ``PersistSnapshot`` with this ``seq``, and every earlier one, is on disk and synced.

    Source: rule D3 in docs/internals/disk.md.
    """

    seq: int


@attrs.frozen
class PersistFailed:
    """A sync failed: the writes from ``seq`` on must never count as durable (rule D6 in docs/internals/disk.md).

    The core fails all pending requests and halts; the driver ends the process.
    """

    seq: int
    error: str


@attrs.frozen
class PersistDeferred:
    """The disk has no space for the log write (``Persist``) with this ``seq``.

    The driver has discarded that write and all later ones. All earlier writes have completed. The Raft core considers
    the disk full until the next ``DiskSpaceChanged``.

    Only writes that contain commands are deferred. Other writes can use the disk space that is reserved for essential
    writes.

    Source: rule D6 in docs/internals/disk.md.
    """

    seq: int


@attrs.frozen
class DiskSpaceChanged:
    """The disk has become full, or has space for commands again.

    Attributes:
        has_space: whether there is space for commands.
        reserve_bytes: the bytes of commands that this node still accepts from the leader although its disk is full. The
            last accepted command may exceed this limit.
        log_full: whether half of the reserve is gone. The rest is kept for membership changes.
    """

    has_space: bool
    reserve_bytes: int = 0
    log_full: bool = False


@fast_struct
class Applied:
    """The state machine has applied all entries up to ``index``."""

    index: Index


@fast_struct
class CommitLearned:
    """Reports that the entry with this ``index`` and ``term`` is committed, because a leader has applied it."""

    index: Index
    term: Term


@attrs.frozen
class CaughtUp:
    """The driver has finished bringing this node up to date, as a ``CatchUp`` effect requested, or has timed out.

    If ``in_time`` is true, this node has applied all entries that were committed before the catch-up started.
    """

    in_time: bool


@attrs.frozen
class Checkpointed:
    """A synced checkpoint covers the log up to ``index``, which may be dropped (rule R11 in docs/internals/disk.md).

    With ``trims_log``, the entries beyond the retention limits are dropped at once, instead of with later appends.
    With ``send_to``, a leader sends the checkpoint to that follower, if it is full and lacks entries up to ``index``.
    """

    index: Index
    trims_log: bool = attrs.field(default=False, repr=False)
    send_to: NodeId | None = attrs.field(default=None, repr=False)


@attrs.frozen
class SnapshotReceived:
    """A complete, intact snapshot has arrived: all chunks of the paper's InstallSnapshot RPC (Figure 13).

    The core responds with exactly one ``PersistSnapshot`` or ``DropSnapshot``. The leader gets an AppendEntriesReply.

    Attributes:
        sender: the leader of ``term``.
        snapshot: the metadata of the received state.
        source: the driver's id for the received data; unique within a process.
    """

    sender: NodeId
    term: Term
    snapshot: Snapshot
    source: int


@attrs.frozen
class SnapshotSent:
    """The transfer that ``SendSnapshot`` requested has ended.

    Attributes:
        term: the term of the ``SendSnapshot``.
        accepted: whether the peer stored the snapshot or did not need it. False if the transfer was interrupted.
    """

    peer: NodeId
    term: Term
    accepted: bool


@attrs.frozen
class LogRead:
    """The result of a ``ReadLog``: one or more entries, starting at ``first_index``."""

    first_index: Index
    entries: tuple[Entry, ...]


@attrs.frozen
class PeerUnreachable:
    """The connection to ``peer`` broke; messages in flight to it are probably lost."""

    peer: NodeId


@attrs.frozen
class PeerRestarted:
    """``peer`` has restarted; no more messages will arrive from its previous process.

    A restarted member still has every entry that it acknowledged, unless an operator allowed it to rejoin with an
    outdated copy of its data directory.
    """

    peer: NodeId


Event = (
    Timeout
    | Receive[Message]
    | Propose
    | ReadIndex
    | ChangeMembers
    | TransferLeadership
    | Persisted
    | PersistFailed
    | PersistDeferred
    | DiskSpaceChanged
    | Applied
    | CommitLearned
    | CaughtUp
    | Checkpointed
    | SnapshotReceived
    | SnapshotSent
    | LogRead
    | PeerUnreachable
    | PeerRestarted
)
