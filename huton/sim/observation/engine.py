"""Dispatch the events of a run to the checks that subscribe to them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from huton._runtime.backend.changes import Batch
from huton.core.raft.effects import MessageRefused, Persist
from huton.core.raft.events import PersistDeferred
from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER, HardState, Index, RecoveredState, Role, Snapshot, Term
from huton.core.replica import Effect, Event, Receive, Send
from huton.core.statemachine import ApplyContext, StateReader
from huton.sim.consistency.history import Operation
from huton.sim.model.interfaces import Environment
from huton.sim.observation.hooks import CheckHooks
from huton.sim.observation.scans import ScanObservation
from huton.sim.observation.watch_model import WatchModel
from huton.sim.run_state import ObservedRaftState, RunState
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


class CheckEngine:
    """Calls the hooks of all checks in one run.

    Args:
        checks: the checks, in the order in which they are called.
        run_state: the state that the checks share.
    """

    def __init__(self, world: Environment[SimMember], checks: Sequence[CheckHooks], run_state: RunState) -> None:
        self.run_state: Final = run_state
        self.checks: Final = list(checks)
        self._world = world
        self._previous: dict[str, ObservedRaftState] = {}
        self._full_check_every = world.options.survey_every
        self._deferred_violation: Violation | None = None
        self._start_hooks = self._collect_hooks("on_start")
        self._crash_hooks = self._collect_hooks("on_crash")
        self._disk_rollback_hooks = self._collect_hooks("on_disk_rollback")
        self._step_hooks = self._collect_hooks("on_step")
        self._truncate_hooks = self._collect_hooks("on_truncate")
        self._append_hooks = self._collect_hooks("on_append")
        self._state_change_hooks = self._collect_hooks("on_state_change")
        self._elected_hooks = self._collect_hooks("on_elected")
        self._commit_hooks = self._collect_hooks("on_commit")
        self._snapshot_overlap_hooks = self._collect_hooks("on_snapshot_overlap")
        self._snapshot_send_hooks = self._collect_hooks("on_snapshot_send")
        self._removed_hooks = self._collect_hooks("on_removed")
        self._invalid_message_hooks = self._collect_hooks("on_invalid_message")
        self._apply_hooks = self._collect_hooks("on_apply")
        self._snapshot_restore_hooks = self._collect_hooks("on_snapshot_restore")
        self._write_acknowledged_hooks = self._collect_hooks("on_write_acknowledged")
        self._write_rejected_hooks = self._collect_hooks("on_write_rejected")
        self._read_served_hooks = self._collect_hooks("on_read_served")
        self._scan_hooks = self._collect_hooks("on_scan")
        self._watch_batch_hooks = self._collect_hooks("on_watch_batch")
        self._full_check_hooks = self._collect_hooks("on_full_check")
        self._pending_work_hooks = self._collect_hooks("pending_work")
        self._run_end_hooks = self._collect_hooks("on_run_end")
        self._send_hooks: dict[type, list[Callable[..., None]]] = {}
        self._receive_hooks: dict[type, list[Callable[..., None]]] = {}
        self._event_hooks: dict[type, list[Callable[..., None]]] = {}
        for check in self.checks:
            for message in check.sent_types:
                self._send_hooks.setdefault(message, []).append(check.on_send)
            for message in check.received_types:
                self._receive_hooks.setdefault(message, []).append(check.on_receive)
            for kind in check.event_types:
                self._event_hooks.setdefault(kind, []).append(check.on_event)

    def _collect_hooks(self, name: str) -> list[Callable[..., Any]]:
        """Return the hook method called *name* from every check that overrides it."""
        return [
            getattr(check, name) for check in self.checks if getattr(type(check), name) is not getattr(CheckHooks, name)
        ]

    def get(self, kind: type[Any]) -> Any:
        """Return the check of type *kind*, which must be part of the run."""
        return next(check for check in self.checks if type(check) is kind)

    def find[T](self, kind: type[T]) -> T | None:
        """Return the check of type *kind*, or None if it is not part of the run."""
        return next((check for check in self.checks if isinstance(check, kind)), None)

    # ------------------------------------------------------------------ process lifecycle

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        """Notify the checks that *member* has started with the *recovered* state."""
        for hook in self._start_hooks:
            hook(member, recovered)
        hard_state = recovered.hard_state
        self._previous[member.name] = ObservedRaftState(
            hard_state.term, hard_state.voted_for, Role.FOLLOWER, recovered.applied, recovered.applied
        )

    def on_crash(self, member: SimMember) -> None:
        """Notify the checks that the process of *member* has ended."""
        self._previous.pop(member.name, None)
        for hook in self._crash_hooks:
            hook(member)

    def on_disk_rollback(self, member: SimMember, hard_state: HardState) -> None:
        """Notify the checks that *member* is about to restart from an old copy of its disk."""
        for hook in self._disk_rollback_hooks:
            hook(member, hard_state)

    # ------------------------------------------------------------------ one step

    def on_step(self, member: SimMember, state: RaftState, event: Event, effects: Sequence[Effect]) -> None:
        """Run the checks for one step, in which *member* handled *event* and reached *state*.

        The step's *effects*, such as sending messages and writing to disk, have not been executed yet.
        """
        if self._deferred_violation is not None:
            raise self._deferred_violation
        run_state, previous = self.run_state, self._previous[member.name]
        run_state.previous, run_state.event, run_state.effects = previous, event, effects
        run_state.step_count += 1
        refused = False
        for effect in effects:
            kind = type(effect)
            if kind is Send:
                for hook in self._send_hooks.get(type(effect.message), ()):  # type: ignore[union-attr]  # a Send
                    hook(member, effect)
            elif kind is Persist:
                if effect.truncate_from is not None:  # type: ignore[union-attr]  # a Persist
                    for hook in self._truncate_hooks:
                        hook(member, state, previous, effect)
                if effect.entries and state.role is LEADER:  # type: ignore[union-attr]  # a Persist
                    for hook in self._append_hooks:
                        hook(member, state, effect)
            elif kind is MessageRefused:
                refused = True
                for hook in self._invalid_message_hooks:
                    hook(member, effect)
        if refused:
            pass  # The member ignored the invalid message.
        elif type(event) is Receive:
            for hook in self._receive_hooks.get(type(event.message), ()):
                hook(member, state, event)
        else:
            for hook in self._event_hooks.get(type(event), ()):
                hook(member, state, event)
        if (
            state.commit_index != previous.commit_index
            or state.applied != previous.applied
            or state.current_term != previous.term
            or state.role is not previous.role
            or state.voted_for != previous.voted_for
        ):
            self._dispatch_state_change(member, state, previous, event)
        for hook in self._step_hooks:
            hook(member, state, event)
        previous.suspended_after = state.clock.suspended_after
        if run_state.step_count % self._full_check_every == 0:
            self.run_full_check()

    def _dispatch_state_change(
        self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event
    ) -> None:
        if isinstance(event, PersistDeferred):
            # The member must learn its commit index again, as it does after a restart (rule R9).
            previous.commit_index = min(previous.commit_index, state.commit_index)
        for hook in self._state_change_hooks:
            hook(member, state, previous, event)
        is_leader = state.role is LEADER
        if is_leader and (previous.role is not LEADER or previous.term != state.current_term):
            for hook in self._elected_hooks:
                hook(member, state)
        if state.commit_index > previous.commit_index:
            for hook in self._commit_hooks:
                hook(member, state, previous.commit_index)
            if is_leader:
                self._world.record_event("committed", member)
        previous.term, previous.voted_for, previous.role = state.current_term, state.voted_for, state.role
        previous.commit_index, previous.applied = state.commit_index, state.applied

    def on_snapshot_overlap(self, member: SimMember, peer: str, term: Term, previous_term: Term) -> None:
        """Notify the checks that a leader sends *peer* a second snapshot while the first is still in flight."""
        for hook in self._snapshot_overlap_hooks:
            hook(member, peer, term, previous_term)

    def on_snapshot_send(self, member: SimMember, peer: SimMember, term: Term) -> None:
        """Notify the checks that *member*, the leader of *term*, starts sending a snapshot to *peer*."""
        for hook in self._snapshot_send_hooks:
            hook(member, peer, term)

    def on_removed(self, member: SimMember, index: Index) -> None:
        """Notify the checks that *member* stops because it was removed from the cluster as of entry *index*."""
        for hook in self._removed_hooks:
            hook(member, index)

    # ------------------------------------------------------------------ the state machine and its clients

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        """Notify the checks that *member* has applied *command*.

        This method is called inside the state machine, which would catch an exception and treat it as the command's
        result. If a check fails, its ``Violation`` is therefore saved, and raised once the member has finished handling
        the current event.
        """
        try:
            for hook in self._apply_hooks:
                hook(member, context, command, result)
        except Violation as violation:
            self.defer(violation)

    def defer(self, violation: Violation) -> None:
        """Raise *violation* once the member has finished handling the current event."""
        self._deferred_violation = self._deferred_violation or violation

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        """Notify the checks that *member* has replaced its state with *state* from a snapshot."""
        for hook in self._snapshot_restore_hooks:
            hook(member, snapshot, state)

    def on_write_acknowledged(self, member: SimMember, command: bytes) -> None:
        """Notify the checks that *member* reports *command* to its client as applied."""
        for hook in self._write_acknowledged_hooks:
            hook(member, command)
        self.run_state.acknowledged_index = max(
            self.run_state.acknowledged_index, self.run_state.index_of.get(command, 0)
        )

    def on_write_rejected(self, member: SimMember, command: bytes) -> None:
        """Notify the checks that *member* reports *command* to its client as definitely not applied."""
        for hook in self._write_rejected_hooks:
            hook(member, command)

    def on_read_served(self, member: SimMember, index: Index, acknowledged_index: int) -> None:
        """Notify the checks that *member* serves a linearizable read at *index*."""
        for hook in self._read_served_hooks:
            hook(member, index, acknowledged_index)

    def on_scan(self, member: SimMember, index: Index, view: ScanObservation) -> None:
        """Notify the checks that a client has scanned the keys on *member*, as of log entry *index*."""
        for hook in self._scan_hooks:
            hook(member, index, view)

    def on_watch_batch(
        self, watcher: WatchModel, member: SimMember, batch: Batch[bytes], previous_revision: int
    ) -> None:
        """Notify the checks that *watcher* has received *batch*."""
        for hook in self._watch_batch_hooks:
            hook(watcher, member, batch, previous_revision)

    # ------------------------------------------------------------------ periodic and final checks

    def run_full_check(self) -> None:
        """Run the expensive periodic checks on all members that are not lost."""
        if self._deferred_violation is not None:
            raise self._deferred_violation
        members = [member for member in self._world.members.values() if not member.lost_reason]
        for hook in self._full_check_hooks:
            hook(members)

    def pending_work(self) -> str:
        """Describe the work that the checks still wait for after fault injection ends. Return "" if there is none."""
        return "; ".join([what for hook in self._pending_work_hooks if (what := hook())])

    def on_run_end(self, history: Sequence[Operation]) -> None:
        """Run the final checks on the members and on the client *history*."""
        self.run_full_check()
        for hook in self._run_end_hooks:
            hook(history)
