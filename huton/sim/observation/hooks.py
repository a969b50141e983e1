"""The hooks through which a check observes a run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from huton._runtime.backend.changes import Batch
from huton.core.raft.effects import MessageRefused, Persist
from huton.core.raft.state import RaftState
from huton.core.raft.types import HardState, Index, RecoveredState, Snapshot, Term
from huton.core.replica import Event, Receive, Send
from huton.core.statemachine import ApplyContext, StateReader
from huton.core.wire.forwarding import PeerMessage
from huton.sim.consistency.history import Operation
from huton.sim.observation.scans import ScanObservation
from huton.sim.observation.watch_model import WatchModel
from huton.sim.run_state import ObservedRaftState
from huton.sim.violation import CheckInfo

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


class CheckHooks(CheckInfo):
    """The hooks that the check engine calls. Each does nothing unless a check overrides it.

    Attributes:
        sent_types: the message types for which ``on_send`` is called.
        received_types: the message types for which ``on_receive`` is called.
        event_types: the other event types for which ``on_event`` is called.
    """

    sent_types: ClassVar[tuple[type, ...]] = ()
    received_types: ClassVar[tuple[type, ...]] = ()
    event_types: ClassVar[tuple[type, ...]] = ()

    # ---- process lifecycle

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        """Called when *member* starts with the state that it has *recovered* from disk."""

    def on_crash(self, member: SimMember) -> None:
        """Called when the process of *member* has ended."""

    def on_disk_rollback(self, member: SimMember, hard_state: HardState) -> None:
        """Called before *member* restarts from an old copy of its disk.

        *hard_state* holds the term and the vote that are stored in that copy. The member loses its newer log entries,
        but all other members still have those entries.
        """

    # ---- one step, before its effects execute

    def on_step(self, member: SimMember, state: RaftState, event: Event) -> None:
        """Called for every step, after the other hooks. Prefer those, which cost less."""

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        """Called before *member* sends a message whose type is in ``sent_types``."""

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        """Called after *member* has handled a message whose type is in ``received_types``."""

    def on_event(self, member: SimMember, state: RaftState, event: Any) -> None:
        """Called after *member* has handled an event whose type is in ``event_types``."""

    def on_truncate(self, member: SimMember, state: RaftState, previous: ObservedRaftState, persist: Persist) -> None:
        """Called before *member* truncates the end of its log on disk."""

    def on_append(self, member: SimMember, state: RaftState, persist: Persist) -> None:
        """Called when a leader has appended entries to its log."""

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        """Called when the term, vote, role, commit index or applied index of *member* has changed."""

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        """Called when *member* has become the leader."""

    def on_commit(self, member: SimMember, state: RaftState, previous_commit: Index) -> None:
        """Called when the commit index of *member* has advanced."""

    def on_snapshot_overlap(self, member: SimMember, peer: str, term: Term, previous_term: Term) -> None:
        """Called when the leader of *term* sends *peer* a snapshot while an earlier snapshot is still in flight.

        *previous_term* is the term in which the earlier snapshot was sent.
        """

    def on_snapshot_send(self, member: SimMember, peer: SimMember, term: Term) -> None:
        """Called when the leader of *term* starts sending a snapshot to *peer*."""

    def on_removed(self, member: SimMember, index: Index) -> None:
        """Called when *member* stops because it was removed from the cluster as of entry *index*."""

    def on_invalid_message(self, member: SimMember, refusal: MessageRefused) -> None:
        """Called when *member* has rejected a peer's message as invalid."""

    # ---- the state machine and its clients

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        """Called when *member* has applied a command.

        A ``Violation`` raised here is reported only once the member has finished handling the current event.
        """

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        """Called when *member* has replaced its state with *state* from a snapshot."""

    def on_write_acknowledged(self, member: SimMember, command: bytes) -> None:
        """Called when *member* reports a write to its client as applied."""

    def on_write_rejected(self, member: SimMember, command: bytes) -> None:
        """Called when *member* reports a write to its client as definitely not applied."""

    def on_read_served(self, member: SimMember, index: Index, acknowledged_index: int) -> None:
        """Called when *member* serves a linearizable read at *index*.

        *acknowledged_index* is the highest log index that was committed or acknowledged before the read started.
        """

    def on_scan(self, member: SimMember, index: Index, view: ScanObservation) -> None:
        """Called when a client has scanned the keys as of entry *index*."""

    def on_watch_batch(
        self, watcher: WatchModel, member: SimMember, batch: Batch[bytes], previous_revision: int
    ) -> None:
        """Called when *watcher* has received a *batch* of changes from *member*.

        *previous_revision* is the revision that the watcher had reached before this batch.
        """

    # ---- periodic and final checks

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        """Run expensive checks. Called every 1,000 steps by default, and at the end of a run."""

    def pending_work(self) -> str:
        """Describe the work that this check still waits for after fault injection ends. Return "" if there is none."""
        return ""

    def on_run_end(self, history: Sequence[Operation]) -> None:
        """Called at the end of a run, with the *history* of all client operations."""
