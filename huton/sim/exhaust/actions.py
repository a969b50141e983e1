"""Actions: everything that can happen to one member in one step of the search."""

from __future__ import annotations

import enum

import attrs

from huton.core.raft.messages import Message
from huton.core.raft.types import Entry, Index, Member, NodeId, RequestId, Snapshot, Term


class Timer(enum.Enum):
    """An action in the exhaustive search: one of the Raft core's timers expires.

    The search does not model time, so any timer can expire at any moment.
    """

    ELECTION = "election timeout"
    HEARTBEAT = "heartbeat"
    QUORUM = "loss of contact with the quorum"
    TRANSFER = "timeout of a leadership transfer"


@attrs.frozen
class Write:
    """The leader receives a write, from its own client or from the follower ``forwarded_by``."""

    forwarded_by: str | None = None


@attrs.frozen
class Read:
    """A client starts a linearizable read. A follower forwards the read to its leader.

    ``id`` identifies the read. A ``Scope``, which lists the actions that a search may take, must not allow two reads
    with the same ``id``.
    """

    id: int


@attrs.frozen
class Change:
    """The leader receives a request to change the members; see ``ChangeMembers``."""

    put: tuple[Member, ...] = ()
    remove: tuple[str, ...] = ()


@attrs.frozen
class Transfer:
    """The leader receives a request to transfer leadership."""

    to: str


@attrs.frozen
class Disconnect:
    """The leader learns that its connection to ``peer`` broke, or that ``peer`` has restarted."""

    peer: str
    restarted: bool = False


@attrs.frozen
class Crash:
    """The process loses its memory and its unsynced writes, and restarts from its disk."""


@attrs.frozen
class Sync:
    """The oldest ``count`` pending disk writes become durable."""

    count: int = 1


@attrs.frozen
class Checkpoint:
    """The member syncs a checkpoint of all applied entries."""


@attrs.frozen
class EndSnapshot:
    """The oldest snapshot transfer that the member is sending ends.

    ``accepted`` is the result that the sender is told. It may differ from what the recipient actually did.
    """

    accepted: bool


@attrs.frozen
class SnapshotData:
    """A message with a complete snapshot from the leader of ``term``.

    The search has no real key-value data. It represents the snapshot's data by ``entries``, the applied log entries.
    """

    term: Term
    snapshot: Snapshot
    entries: tuple[Entry, ...]


@attrs.frozen
class ForwardedRead:
    """A follower's request for a read index, with the follower's term."""

    term: Term
    id: RequestId


@attrs.frozen
class WriteResult:
    """The leader's answer to a forwarded write: the entry with this term and index is committed."""

    term: Term
    index: Index


Payload = Message | SnapshotData | ForwardedRead | WriteResult


@attrs.frozen
class Packet:
    """A message in the network. When a packet is used as an action of the search, it means "deliver this message"."""

    sender: NodeId
    to: NodeId
    payload: Payload


Action = Timer | Write | Read | Change | Transfer | Disconnect | Crash | Sync | Checkpoint | EndSnapshot | Packet
