"""The interface between a replica and its driver: settings, events and effects.

The driver owns the storage and executes the effects under the rules D1 to D6 of ``docs/internals/disk.md``: it starts
them in list order and does not wait for any of them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import attrs
import msgspec

from huton.core.raft import effects as core_effects
from huton.core.raft import events as core_events
from huton.core.raft.effects import Send
from huton.core.raft.events import Receive
from huton.core.raft.fast_struct import fast_struct
from huton.core.raft.types import Index, LogSummary, NodeId, RaftConfig, RequestId, Snapshot
from huton.core.replica.sessions.client import ClientSession
from huton.core.replica.write_types import CommandSource
from huton.core.statemachine import ApplyContext, StateReader
from huton.core.storage.checkpoint_batch import CheckpointBatch
from huton.core.storage.interface import LiveState
from huton.core.wire.forwarding import PeerMessage
from huton.errors import RequestError

__all__ = [
    "Answer",
    "ApplySlice",
    "AutopilotConfig",
    "Checkpoint",
    "CheckpointDeferred",
    "CheckpointPersisted",
    "ClientWrite",
    "DisputeChanged",
    "Effect",
    "Event",
    "Forecast",
    "Growth",
    "LocalReadReady",
    "LongRequest",
    "PeerReachable",
    "PrepareStop",
    "Receive",
    "ReplicaConfig",
    "Send",
    "SnapshotPersisted",
    "StatesDiffer",
    "Submit",
    "SubmitReads",
    "Trial",
    "WriteSource",
]


@attrs.frozen(kw_only=True)
class AutopilotConfig:
    """Settings of autopilot; see ``huton.core.replica.autopilot``.

    Attributes:
        expect: the number of voters to keep.
        remove_after_ns: the silence after which a learner is removed.
    """

    expect: int
    remove_after_ns: int


@attrs.frozen(kw_only=True)
class ReplicaConfig:
    """Settings of one replica.

    Attributes:
        raft: settings of the Raft core.
        request_timeout_ns: a request fails after this long.
        overlay_bytes_max: how many bytes of applied changes are held in memory before a checkpoint starts. To keep
            restarts fast, a checkpoint also starts once the applied commands total 4 times this size, or after many
            small commands. It starts earlier if disk space is low. If the changes in memory reach 4 times this size,
            new writes and the applying of entries wait until the checkpoint completes.
        requests_max: maximum writes in flight to the leader; further writes wait. Also the maximum of pending reads;
            further reads are rejected as overloaded.
        requests_bytes_max: bytes of commands in flight to the leader; the last command may exceed it. It is less than
            a peer's send buffer, and the leader can queue this much for each member.
        session_idle_ns: idle time, in cluster time, after which a session expires. Must be equal on all members.
        sessions_max: maximum number of sessions; a new one evicts the least recently used. Must be equal on all
            members.
        clients_idle_ns, clients_max: the same limits for the sessions of remote clients, which never evict a member's
            session.
        history_bytes_max: memory limit of the change history that is kept for watchers.
        progress_notify_interval_ns: how often watchers without changes are notified of the current revision.
        results_bytes_max: the maximum bytes of results in one reply to forwarded writes, from data version 5 on. The
            leader omits further results, and the forwarding node looks them up in its own state.
        follower_commit: whether a follower asks to commit its callers' writes itself; see
            ``huton.core.raft.follower_commit``.
        autopilot: None disables autopilot.
        compare_interval_ns: how often members compare their states; see ``huton.core.replica.comparison``. Must be
            equal on all members. With 0, hashes are neither sent nor stored.
        scan_interval_ns: how often members compare their whole states, if they compare states at all.
        serves_clients: whether the driver submits the commands that open and close the sessions of remote clients.
            They begin with the byte 4 or 5. Otherwise, a member that supports data version 5 refuses such a command,
            because the state machine would never receive it.
    """

    raft: RaftConfig
    request_timeout_ns: int = 5_000_000_000
    overlay_bytes_max: int = 8 << 20
    requests_max: int = 65_536
    requests_bytes_max: int = 8 << 20
    session_idle_ns: int = 3_600_000_000_000
    sessions_max: int = 4_096
    clients_idle_ns: int = 600_000_000_000
    clients_max: int = 16_384
    results_bytes_max: int = 1 << 20
    history_bytes_max: int = 32 << 20
    progress_notify_interval_ns: int = 5_000_000_000
    follower_commit: bool = False
    autopilot: AutopilotConfig | None = None
    compare_interval_ns: int = 0
    scan_interval_ns: int = 86_400_000_000_000
    serves_clients: bool = False


class Forecast(Protocol):
    """Predicts results of a state machine. It receives every command that waits to be applied, in log order."""

    def predict(self, command: bytes, cluster_time: int, *, will_run: bool) -> bytes | None:
        """Return the result of *command* if it is certain. Unless *will_run*, the command may or may not be applied."""
        ...


class Growth(Protocol):
    """Tells how much space the commands of a state machine need; see ``huton.core.replica.admission``."""

    def is_plain(self, commands: Sequence[bytes]) -> bool:
        """Return True only if *commands* store nothing but the data that they contain. This must be fast."""
        ...

    def bound(self, commands: Sequence[bytes], size: int, stored: int) -> int:
        """Return the most space that an entry of *size* bytes with *commands* needs, in a state of *stored* bytes."""
        ...

    def cancel(self, command: bytes) -> bytes:
        """Return the command that gives up the work of the maintenance *command*, and frees its space."""
        ...

    def start_trial(self, state: StateReader, page: int, has_memory: Callable[[int], bool]) -> Trial:
        """Return a trial on *state*, whose storage has the page size *page*.

        *has_memory* returns whether the members can run a command that allocates up to the given number of bytes.
        """
        ...


class Trial(Protocol):
    """Runs commands one after another, and keeps their changes to itself.

    Attributes:
        size: the space that the kept changes need.
    """

    size: int

    def run(self, context: ApplyContext, command: bytes, size_max: int, fits: Callable[[int, int], bool]) -> bool:
        """Run *command*. Undo it and return False if it does not fit, or if the process runs short of memory.

        Args:
            size_max: the command may be stopped early once it has written more bytes than this.
            fits: takes the total size and number of the changed records. It is not asked about deletes.
        """
        ...


# ---------------------------------------------------------------------- events


@fast_struct
class ClientWrite:
    """A remote client's write.

    The client chooses the write's session and sequence number, and every retry of the write uses the same ones.

    Attributes:
        session: the same object for all writes of one session while the client stays connected.
        sequence: the write's sequence number in the session.
        command: the command to apply.
    """

    session: ClientSession
    sequence: int
    command: bytes


WriteSource = CommandSource | ClientWrite


@fast_struct
class Submit:
    """Submits callers' writes as (id, command) pairs. The replica emits exactly one ``Answer`` for each id.

    Ids are positive, ascending and unique within a process. ``SubmitReads`` draws its ids from the same sequence.
    """

    requests: tuple[tuple[RequestId, WriteSource], ...]


@fast_struct
class SubmitReads:
    """Submits callers' linearizable reads, each identified by an id.

    For each id the replica emits exactly one effect: ``LocalReadReady``, or an ``Answer`` with an error.
    """

    requests: tuple[RequestId, ...]


@attrs.frozen
class CheckpointPersisted:
    """The ``Checkpoint`` for this snapshot is written and synced.

    Attributes:
        snapshot: the checkpoint's metadata.
        changes_max, bytes_max: the limits for the next checkpoints, based on the free disk space: the number of
            changes, and their size in bytes.
    """

    snapshot: Snapshot
    changes_max: int = 1 << 62
    bytes_max: int = 1 << 62


@attrs.frozen
class CheckpointDeferred:
    """An attempt to write the ``Checkpoint`` for this ``snapshot`` has found too little space, and will be repeated.

    The replica then applies deletes beyond its memory limit, and may return a ``Checkpoint`` that replaces this one.
    """

    snapshot: Snapshot


@attrs.frozen
class SnapshotPersisted:
    """Reports that a ``PersistSnapshot`` is written and synced, as ``Persisted`` does for a log write.

    Attributes:
        seq: the sequence number of the ``PersistSnapshot``.
        base: live reader of the restored state.
    """

    seq: int
    base: LiveState


@attrs.frozen
class PeerReachable:
    """A connection to ``peer`` is up. Before this event, and after ``PeerUnreachable``, messages to it are dropped."""

    peer: NodeId


@attrs.frozen
class ApplySlice:
    """Continue a long entry or trial. The driver sends this between other events while ``Replica.needs_slice``."""


@attrs.frozen
class LongRequest:
    """The node is working on a large request outside the log, such as a read."""


@attrs.frozen
class PrepareStop:
    """The process is about to stop. The driver keeps it running while ``Replica.autopilot.delays_stop``."""


Event = (
    Submit
    | PrepareStop
    | LongRequest
    | ApplySlice
    | SubmitReads
    | Receive[PeerMessage]
    | CheckpointDeferred
    | CheckpointPersisted
    | SnapshotPersisted
    | core_events.Timeout
    | core_events.Checkpointed
    | core_events.Persisted
    | core_events.PersistFailed
    | core_events.PersistDeferred
    | core_events.DiskSpaceChanged
    | core_events.LogRead
    | core_events.SnapshotReceived
    | core_events.SnapshotSent
    | core_events.PeerUnreachable
    | core_events.PeerRestarted
    | core_events.ChangeMembers
    | core_events.TransferLeadership
    | PeerReachable
)

# ---------------------------------------------------------------------- effects


class Answer(msgspec.Struct, frozen=True):
    """The result of a request: the state machine's reply, or an error for the caller.

    Every write creates one, so this is a msgspec struct, the cheapest type to create.
    """

    id: RequestId
    result: bytes | RequestError


@fast_struct
class LocalReadReady:
    """The local state has applied at least ``index``, so the read may be served from ``replica.state``."""

    id: RequestId
    index: Index


@attrs.frozen
class Checkpoint:
    """Write these changes with ``storage.checkpoint``, then report ``CheckpointPersisted``.

    The write waits while the disk has no space for it. Only one checkpoint is written at a time, and never during a
    ``PersistSnapshot``: the later of the two waits. A checkpoint that is older than a restored snapshot is skipped.

    Attributes:
        changes: the records to write.
        snapshot: metadata of the resulting state.
        log_summary: also passed to ``storage.checkpoint``, so that startup need not reread that part of the log.
    """

    changes: CheckpointBatch
    snapshot: Snapshot
    log_summary: LogSummary | None = None


@attrs.frozen
class StatesDiffer:
    """The states of ``members`` differ from this member's as of the entry ``index``. Alert the operator.

    Attributes:
        is_outvoted: whether they include an agreeing majority of the voters. The driver must then stop the replica at
            once, and start a new one only after it has replaced the state with another member's.
    """

    members: tuple[NodeId, ...]
    index: int
    is_outvoted: bool


@attrs.frozen
class DisputeChanged:
    """Store the ``rivals`` of this member's state for ``Comparison.resume_dispute``. Without any, it is undisputed."""

    rivals: tuple[NodeId, ...]


Effect = (
    core_effects.Persist
    | core_effects.PersistSnapshot
    | core_effects.DropSnapshot
    | core_effects.SendSnapshot
    | core_effects.ReadLog
    | core_effects.RoleChanged
    | core_effects.ChangeFinished
    | core_effects.Removed
    | core_effects.ConfigurationChanged
    | core_effects.MessageRefused
    | Send[PeerMessage]
    | Answer
    | LocalReadReady
    | Checkpoint
    | StatesDiffer
    | DisputeChanged
)
