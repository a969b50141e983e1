"""``Replica``: one cluster member, without I/O.

Raft orders the commands, and the state machine applies them. The changes stay in memory, layered on top of the last
checkpoint, and callers get the results. Only the Raft core decides when a message is safe to send.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, cast

from huton._util.pacing import Pacer
from huton.core.raft import Raft
from huton.core.raft import effects as core
from huton.core.raft import events as core_events
from huton.core.raft.effects import Apply, Committed, Persist
from huton.core.raft.events import Applied, Persisted
from huton.core.raft.messages import AppendEntries, PreVote
from huton.core.raft.types import (
    COMMAND,
    CONFIGURATION,
    INTERNAL_REQUEST_ID,
    LEADER,
    Entry,
    Index,
    NodeId,
    RaftStatus,
    RecoveredState,
    RequestId,
    Role,
    Snapshot,
)
from huton.core.replica.admission import Admission
from huton.core.replica.applier import AppliedState
from huton.core.replica.autopilot.controller import Autopilot
from huton.core.replica.comparison.controller import Comparison
from huton.core.replica.comparison.scan import SCAN_ENTRY
from huton.core.replica.contact import ContactTracker
from huton.core.replica.driver_interface import (
    ApplySlice,
    Checkpoint,
    CheckpointDeferred,
    CheckpointPersisted,
    Effect,
    Event,
    Forecast,
    LongRequest,
    PeerReachable,
    PrepareStop,
    Receive,
    ReplicaConfig,
    Send,
    SnapshotPersisted,
    Submit,
    SubmitReads,
)
from huton.core.replica.long_entries import LongEntries
from huton.core.replica.maintenance import LeaderMaintenance
from huton.core.replica.requests.router import FORWARDING_MESSAGES, RequestRouter
from huton.core.replica.sessions.encoding import all_commands_match, is_client_session_command
from huton.core.replica.sessions.table import CLIENT_SESSIONS_SINCE
from huton.core.replica.sole_member import SoleMember, Unanswered
from huton.core.replica.subscriber_count import SubscriberCounter
from huton.core.replica.watchers import Watchers
from huton.core.statemachine import StateMachine, StateReader
from huton.core.storage.interface import LiveState
from huton.core.wire.autopilot import PhaseApproved, PhaseReport
from huton.core.wire.comparison import StateReport
from huton.core.wire.forwarding import LongWork, OutcomeStatus, PeerMessage, WriteOutcome
from huton.core.wire.shipping import SHIPPED_NOTICE_SINCE, ShippedNotice
from huton.core.wire.subscriber_count import CensusQuery, CensusReply
from huton.errors import InvalidRequest

__all__ = ["Replica"]

REJECTION_STATUS = {
    core.FailureReason.OVERLOADED: OutcomeStatus.OVERLOADED,
    core.FailureReason.STORAGE_FULL: OutcomeStatus.STORAGE_FULL,
    core.FailureReason.LEADERSHIP_TRANSFERRED: OutcomeStatus.NOT_LEADER,
}
"""Maps the core's reasons for rejecting a proposal to write outcomes."""

AUXILIARY_MESSAGES: Final = frozenset(
    (CensusQuery, CensusReply, LongWork, PhaseReport, PhaseApproved, ShippedNotice, StateReport)
)
"""The messages that belong neither to Raft nor to forwarded requests."""

RESEAL_INTERVAL_NS: Final = 100_000_000
"""The shortest time between two replacements of a checkpoint that does not fit."""


class Replica:
    """One cluster member: its Raft core, its state machine, and its callers' pending requests.

    A replica does no I/O. Its *driver*, a node or the simulator, passes events to ``step`` and executes the effects
    that ``step`` returns.

    Args:
        config: the replica's settings.
        boot: the state recovered from storage.
        base: reads the state on disk, always as of the last completed checkpoint.
        machine: the state machine.
        timeouts: returns random election timeouts; see ``Raft``.
        epoch: a random number that distinguishes this process from other runs of the node.
        frees_space: returns whether a state machine command frees disk space. Such commands are accepted even when the
            disk is full. By default, no command is considered to free space.

    Attributes:
        config: the replica's settings.
        contact: tracks whether this member has recently heard from its cluster.
        watchers: the subscriptions to state changes. The driver calls ``watchers.dispatch`` after it has passed a batch
            of events to ``step``.
        history: the recent state changes, which watchers read.
        raft: the Raft core. It and the following attributes are public for the simulator's invariant checks.
        overlay: the same object as ``state``, for the driver's direct reads.
        sessions: the session table, which deduplicates retried writes.
        revisions: the revision counter.
        admission: checks that the leader can save the effects of commands, once the driver enables it.
        sole_member: a shorter path for writes, which a driver may take instead of ``Submit``.
        writes, reads: the pending requests of this node's callers.
        long_entries: knows whether a long entry delays those requests.
        autopilot: knows whether this process may report readiness, and whether it may stop.
        rolling_hash, comparison: know whether this member's state differs from those of the others.
        shipped: the sender and the name in the last ``ShippedNotice`` that arrived.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        boot: RecoveredState,
        base: LiveState,
        machine: StateMachine,
        timeouts: Callable[[], int],
        epoch: int,
        frees_space: Callable[[bytes], bool] = lambda _: False,
    ) -> None:
        self.config: Final = config
        self.epoch: Final = epoch
        may_be_full = partial(_is_allowed_when_full, frees_space)
        applied = self._applied = AppliedState(config, boot, base, machine)
        self.revisions: Final = applied.revisions
        self.sessions: Final = applied.sessions
        self.history: Final = applied.history
        self.overlay: Final = applied.overlay
        self._frees_space: Final[Callable[[bytes], bool]] = partial(all_commands_match, predicate=may_be_full)
        self.raft: Final = Raft(config.raft, boot, timeouts, self._frees_space)
        self.contact: Final = ContactTracker(self.raft)
        self._maintenance = LeaderMaintenance(config, machine, self.raft, applied)
        self.revisions.restore(base, boot.applied, self._version_at(boot.applied))
        self.rolling_hash: Final = applied.rolling_hash
        self.rolling_hash.restore(base, boot.applied, self.raft.log.configurations.at(boot.applied))
        applied.history.restore(self.revision)
        self.watchers = Watchers(
            applied.history, lambda: self.revision, config.progress_notify_interval_ns, self.contact
        )
        self._base = base
        # Whether ``close`` has left a part of an entry in the state, which no checkpoint may then save.
        self.has_partial_entry = False
        # Entries to apply once the overlay has space, or of which the first is partly applied.
        self._deferred_apply: Apply | None = None
        self._halted = False
        self._reseal_at = 0
        self.admission: Final = Admission(self.raft, applied, self.request_checkpoint)
        self._requests = RequestRouter(
            config,
            epoch=epoch,
            raft=self.raft,
            applied=applied,
            admission=self.admission,
            allowed_when_full=may_be_full,
            step_raft=self._step_raft,
        )
        self.writes: Final = self._requests.writes
        self.reads: Final = self._requests.reads
        self.sole_member: Final = SoleMember(
            config, self.raft, applied, self.writes, admission=self.admission, has_effects=lambda: bool(self._effects)
        )
        if not config.serves_clients and config.raft.data_version >= CLIENT_SESSIONS_SINCE:
            self.writes.queue.admit = _refuse_session_command
            self.sole_member.may_refuse = lambda commands, _: any(map(is_client_session_command, commands))
        self.long_entries: Final = LongEntries(config, self.raft, applied, self._requests, self.contact)
        self._subscriber_counter = SubscriberCounter(
            self.raft, self.contact, self.watchers.channels, self._requests.reachable, epoch
        )
        self.watchers.subscriber_counter = self._subscriber_counter
        self.comparison: Final = Comparison(config, self.raft, applied, self._requests.reachable)
        self.comparison.add_room = self.admission.add_room
        self.autopilot: Final = Autopilot(config.autopilot, self.raft, self.comparison, self._requests.reachable, epoch)
        self.shipped: tuple[NodeId, str] | None = None
        # This node's proposals that are committed but not yet applied: local attempts and forwarded requests.
        self._committed: dict[Index, RequestId] = {}
        self._effects: list[Effect] = []

    @property
    def state(self) -> LiveState:
        """The locally applied state, which may lag behind the leader's."""
        return self._applied.overlay

    @property
    def revision(self) -> int:
        """The revision of the locally applied state. No change in that state has a higher revision."""
        if self._applied.paused is not None and self.revisions.is_counted:
            return self.sessions.running_revision - 1
        return self.revisions.last if self.revisions.is_counted else self._applied.index

    @property
    def position(self) -> tuple[int, int] | None:
        """See ``AppliedState.position``."""
        return self._applied.position

    @property
    def is_applying(self) -> bool:
        """Whether an entry is partly applied."""
        return self._applied.paused is not None

    @property
    def needs_slice(self) -> bool:
        """Whether a long entry or trial is in progress, so that the driver must send ``ApplySlice``."""
        return self._applied.paused is not None or self.admission.trial is not None

    def apply_in_slices(self, pacer: Pacer, new_forecast: Callable[[StateReader], Forecast] | None = None) -> None:
        """Let *pacer* pause long entries from now on; see ``huton.core.replica.long_entries``."""
        self._applied.pacer, self.long_entries.new_forecast = pacer, new_forecast

    def close(self) -> None:
        """Abandon a partly applied entry and close the watchers, because the member is stopping."""
        self.has_partial_entry = self.has_partial_entry or self.is_applying
        self._applied.abandon_entry()
        self.admission.pop_held()
        self.comparison.close()
        if not self.watchers.is_suspended:
            self.watchers.close()

    @property
    def lags_acknowledged_writes(self) -> bool:
        """Whether a caller has received the result of a write that is not yet in ``state``."""
        return self._requests.lags_acknowledged_writes

    @property
    def cluster_time(self) -> int:
        """The latest value of the cluster time (the replicated clock) that this node knows.

        ``state`` may reflect an earlier time.
        """
        return max(self.raft.cluster_time, self._applied.overlay.cluster_time)

    def has_checkpoint_headroom(self) -> bool:
        """Return whether the checkpoint in progress is keeping up, so that writes will not have to wait for it soon.

        This method is thread-safe.
        """
        return self._applied.has_headroom

    def status(self) -> RaftStatus:
        """Return an immutable view of the Raft core's current state."""
        return self.raft.status()

    def knows_member(self, node: NodeId) -> bool:
        """Return whether *node* is a member in any configuration in the log, or in the one that the log starts from."""
        return self.raft.log.configurations.has_member(node)

    def deadline(self) -> int | None:
        """Return when the driver must send ``Timeout`` next, or None for never (the disk failed)."""
        deadline = self.raft.deadline()
        return None if deadline is None else self._earliest_deadline(deadline)

    def is_idle_until(self, time: int) -> bool:
        """Return whether this is the only member, and nothing but its heartbeats is due before *time*."""
        return self.raft.is_idle_sole_member and self._earliest_deadline(time) == time

    def _earliest_deadline(self, deadline: int) -> int:
        """Return the earliest of *deadline* and the deadlines outside the Raft core."""
        requests = self._requests.deadline()
        if requests is not None and requests < deadline:
            deadline = requests
        count_due_at = self._subscriber_counter.deadline()
        if count_due_at is not None and count_due_at < deadline:
            deadline = count_due_at
        long_entry = self.long_entries.due_at
        if long_entry is not None and long_entry < deadline:
            deadline = long_entry
        autopilot = self.autopilot.due_at
        if autopilot is not None and autopilot < deadline:
            deadline = autopilot
        comparison = self.comparison.due_at
        if comparison is not None and comparison < deadline:
            deadline = comparison
        if self._requests.is_leader:
            maintenance = self._maintenance.deadline()
            if maintenance is not None and maintenance < deadline:
                deadline = maintenance
        return deadline

    def step(self, now: int, event: Event, *, more: bool = False) -> list[Effect]:
        """Process *event* at *now* (monotonic nanoseconds) and return the effects for the driver to execute.

        Args:
            more: whether another step follows immediately. Requests are then held and routed together in the last step.

        Raises:
            SafetyViolation: a Raft safety property is violated; the node must stop.
            MemoryError, OSError: from the state machine or its reads; the node must stop.
            RuntimeError: the replica has halted after a disk failure.
        """
        if self._halted:
            raise RuntimeError("the node has halted after a disk failure; restart it")
        if now > self.raft.clock.suspended_after and self.raft.role is LEADER:
            self._step_raft(now, core_events.Timeout())  # The leader may step down, so route no request before this.
        if now >= self._subscriber_counter.due_at:
            self._subscriber_counter.advance(now, self._effects)
        # Every write causes these three events, and ``match`` is several times slower.
        if type(event) is Receive:
            if type(event.message) in FORWARDING_MESSAGES:
                self._requests.handle_message(now, event.sender, event.message)
            elif type(event.message) in AUXILIARY_MESSAGES:
                self._handle_auxiliary_message(now, event.sender, event.message)
            else:
                self._handle_effects(now, self.raft.step(now, event))  # type: ignore[arg-type]  # a Raft message
                if type(event.message) is AppendEntries:
                    self.contact.on_append_entries(now, event.message)
        elif type(event) is Persisted:
            self._handle_effects(now, self.raft.step(now, event))
        elif type(event) is Submit:
            self.writes.add(now, event.requests)
            if self.sole_member.unanswered is not None:
                self._adopt(now, self.sole_member.unanswered)
        else:
            self._handle_event(now, event)
        out = self._effects
        self._requests.finish_step(now, out, route=not more)
        self._effects = []
        return out

    def _adopt(self, now: int, committed: Unanswered) -> None:
        """Continue the writes that ``SoleMember.commit`` has left unanswered, as if they had been proposed."""
        self.sole_member.unanswered = None
        index, entry = committed.index, committed.entry
        id = self.writes.adopt(now, (self.config.raft.id, entry.term), entry.data)
        if committed.outcomes is None:
            self._committed[index], self._deferred_apply = id, Apply(index, (entry,))
            self.long_entries.on_started(now, index, entry)
            self.admission.on_unknown_entries()
        else:
            self.writes.finish_writes(id, committed.outcomes)
            self._checkpoint_if_due()

    def due_checkpoint(self) -> Checkpoint | None:
        """Start and return a checkpoint if one is due. Call this when ``SoleMember.commit`` has returned results."""
        applied = self._applied
        return applied.start_checkpoint(self.raft.log) if applied.is_checkpoint_due(disk_full=False) else None

    def is_maintenance_due(self) -> bool:
        """Return whether cleared, expired or evicted keys have yet to be swept."""
        return self._maintenance.is_due_within(0)

    def is_maintenance_near(self) -> bool:
        """Return whether maintenance may be due before the next heartbeat.

        Otherwise ``SoleMember.commit`` has not moved ``deadline`` before that heartbeat.
        """
        return self._maintenance.is_due_within(self.config.raft.heartbeat_interval_ns)

    def announce_shipped(self, name: str) -> None:
        """Make the next step tell the reachable members that this one has stored the object *name* in the archive."""
        configuration = self.raft.log.configurations.newest
        if configuration.version >= SHIPPED_NOTICE_SINCE:
            for member in configuration.members:
                if member.id in self._requests.reachable:
                    self._effects.append(Send(member.id, ShippedNotice(name)))

    def _handle_auxiliary_message(self, now: int, sender: NodeId, message: PeerMessage) -> None:
        if type(message) is CensusQuery:
            self._effects.append(Send(sender, self._subscriber_counter.answer(now, message)))
        elif type(message) is LongWork:
            self._requests.timeout_extension.on_notice(now)
        elif type(message) is CensusReply:
            self._subscriber_counter.on_reply(now, sender, message, self._effects)
        elif type(message) is PhaseReport:
            self.autopilot.on_report(now, sender, message, self._effects)
        elif type(message) is PhaseApproved:
            self.autopilot.on_approved(sender, message)
        elif type(message) is StateReport:
            self.comparison.on_report(now, sender, message, self._effects)
            self.admission.on_report(sender, message)
            if message.state_bytes_max is not None and self._requests.is_leader and message.applied < self.raft.applied:
                self._relieve(now, sender, message.state_bytes_max)
        elif type(message) is ShippedNotice:
            self.shipped = (sender, message.name)

    def _relieve(self, now: int, follower: NodeId, state_bytes_max: int) -> None:
        """Send a full *follower* a snapshot that it has room for. It cannot reach the deletes behind other writes."""
        if self.admission.stores_less_than(state_bytes_max) and self.comparison.may_give_state(None):
            self._step_raft(now, core_events.Checkpointed(self.raft.checkpoint_index, send_to=follower))
        self.request_checkpoint()

    def _handle_event(self, now: int, event: Event) -> None:
        """Process an *event* that ``step`` has no fast path for."""
        match event:
            case SubmitReads():
                self.reads.add(now, event.requests)
            case LongRequest():
                self._requests.timeout_extension.announce(now, self._effects)
            case ApplySlice():
                self._apply_slice(now)
                self.admission.run_slice()
            case CheckpointPersisted():
                self._on_checkpointed(now, event)
            case CheckpointDeferred():
                self._on_checkpoint_deferred(now, event)
            case SnapshotPersisted():
                self._base = event.base
                self._step_raft(now, Persisted(event.seq))
            case core_events.Timeout():
                self.contact.record()
                self._step_raft(now, core_events.Timeout(self._requests.timeout_extension.duration_ns(now)))
                self._broadcast_pre_vote()
                self.long_entries.on_timeout(now, self._effects)
                self._requests.expire(now)
                self._run_maintenance(now)
                self._run_autopilot(now)
                self._run_comparison(now)
            case PrepareStop():
                self.autopilot.prepare_stop(now)
            case PeerReachable():
                self._requests.on_peer_reachable(event.peer)
                self.comparison.on_peer_reachable(now, event.peer)
            case core_events.PeerUnreachable():
                self._subscriber_counter.on_peer_unreachable(now, event.peer)
                self.contact.record()
                self._step_raft(now, event)
                self._requests.on_peer_unreachable(event.peer)
            case core_events.PeerRestarted():
                self.autopilot.on_peer_restarted(event.peer)
                self.contact.record()
                self._step_raft(now, event)
            case core_events.DiskSpaceChanged() | core_events.PersistDeferred():
                self._step_raft(now, event)
                self._checkpoint_if_due()
            case core_events.PersistFailed():
                self._step_raft(now, event)
                self._requests.abort_all()
                self._halted = True
            case _:
                self._step_raft(now, cast("core_events.Event", event))

    # ------------------------------------------------------------------- the core

    def _step_raft(self, now: int, event: core_events.Event) -> None:
        """Step the Raft core and handle its effects."""
        self._handle_effects(now, self.raft.step(now, event))

    def _handle_effects(self, now: int, effects: list[core.Effect]) -> None:
        """Handle the Raft core's *effects*: execute those that need no I/O, and pass the rest on to the driver.

        The list may grow while it is being processed.
        """
        for effect in effects:
            if type(effect) is Send or type(effect) is Persist:
                self._effects.append(effect)
            elif type(effect) is Committed:
                self._committed[effect.index] = effect.id
            elif type(effect) is not Apply:
                self._handle_rare_effect(now, effect)
            elif self._applied.is_blocked_on_checkpoint and not self._may_exceed_limits(effect.entries[0]):
                assert self._deferred_apply is None, "the core must emit only one Apply at a time"
                self._deferred_apply = effect
            else:
                self._apply(now, effect)
                effects.extend(self.raft.step(now, Applied(self._applied.index)))

    def _handle_rare_effect(self, now: int, effect: core.Effect) -> None:
        match effect:
            case core.ReadReady():
                self._requests.finish_read(effect.id, effect.index)
            case core.CatchUp():
                self.reads.catch_up(now)
            case core.RequestRejected():
                self._on_rejected(effect)
            case core.ProposalUndecided():
                self._requests.finish_write(effect.id, WriteOutcome(OutcomeStatus.UNKNOWN))
            case core.RoleChanged():
                self._requests.on_role_changed(effect)
                self.autopilot.on_role_changed(now)
                if effect.role is Role.LEADER:
                    self._maintenance.on_elected()
                    self.contact.record()
                    self._subscriber_counter.on_elected(now)
                self._effects.append(effect)
            case core.ChangeFinished() if effect.id == INTERNAL_REQUEST_ID:
                if effect.reason is None:
                    self.autopilot.wake(now)
            case core.SnapshotRestored():
                self._on_restored(now, effect.snapshot)
            case _:
                self._effects.append(cast("Effect", effect))

    def _broadcast_pre_vote(self) -> None:
        """If the core has just sent a PreVote to the voters, also send it to all other reachable peers.

        This lets a removed node learn of its removal from the replies, even if all the voters that it knows have been
        replaced too.
        """
        for effect in self._effects:
            if isinstance(effect, Send) and isinstance(effect.message, PreVote):
                voters = self.raft.other_voters
                self._effects += [Send(peer, effect.message) for peer in self._requests.reachable if peer not in voters]
                return

    def _run_maintenance(self, now: int) -> None:
        """Leader: propose a maintenance entry if one is due."""
        entry = self._maintenance.pop_due_entry(now, self.admission) if self._requests.is_leader else None
        if entry is not None:
            self._step_raft(now, core_events.Propose(((INTERNAL_REQUEST_ID, entry),)))
            self._maintenance.on_proposed()
            self.admission.on_maintenance_proposed()

    def _run_autopilot(self, now: int) -> None:
        request = self.autopilot.tick(now, self._effects)
        if request is not None:
            self._step_raft(now, request)

    def _run_comparison(self, now: int) -> None:
        if self.comparison.tick(now, self._effects):
            self._step_raft(now, core_events.Propose(((INTERNAL_REQUEST_ID, SCAN_ENTRY),)))
            self.comparison.on_proposed()
        if self.comparison.needs_checkpoint:
            self.comparison.needs_checkpoint = False
            self.request_checkpoint()

    def _on_rejected(self, effect: core.RequestRejected) -> None:
        """Handle a proposal or a read that the Raft core has rejected.

        If the reason is that this node is not the leader, the request must be a read. Writes never get that rejection,
        because ``RequestRouter`` only proposes them while this node leads, and it learns of every role change at once.
        """
        if effect.reason in REJECTION_STATUS:
            self._requests.finish_write(effect.id, WriteOutcome(REJECTION_STATUS[effect.reason]))
        else:
            self._requests.finish_read(effect.id, None)

    # ------------------------------------------------------------------- the state

    def _apply_slice(self, now: int) -> None:
        """Continue the partly applied entry, unless a snapshot is about to replace the state."""
        effect = self._deferred_apply
        if effect is not None and self.is_applying and not self.raft.is_restoring:
            self._deferred_apply = None
            self._apply(now, effect)
            self._step_raft(now, Applied(self._applied.index))

    def _apply(self, now: int, effect: Apply) -> None:
        """Apply committed entries in order.

        Keep the remaining entries for later if one is paused, or if the changes that are not yet in a checkpoint reach
        their limit.
        """
        index = effect.first_index
        for position, entry in enumerate(effect.entries):
            if position and self._applied.is_full and not self._may_exceed_limits(entry):
                self._deferred_apply = Apply(index, effect.entries[position:])
                break
            was_paused = self._applied.paused is not None
            outcomes = self._applied.apply(index, entry)
            if outcomes is None:
                if not was_paused:
                    self.long_entries.on_started(now, index, entry)
                rest = effect.entries[position:]
                self._deferred_apply = Apply(index, rest)
                break
            if was_paused:
                self.long_entries.on_finished(now)
                self._checkpoint_if_due()  # The next entry may be paused too.
            if not outcomes and entry.data == SCAN_ENTRY:
                self.comparison.start_scan(now)
            id = self._committed.pop(index, None)
            if entry.kind is CONFIGURATION:
                self.revisions.change_version(index, self._version_at(index))
                self.rolling_hash.configure(index, self.raft.log.configurations.at(index))
            elif id is None:
                pass  # Proposed by another leader, or by an earlier process of this node.
            elif id == INTERNAL_REQUEST_ID:
                self._maintenance.on_applied(len(outcomes), self._applied.entry_changes)
            else:
                self._requests.finish_applied(id, index, entry, outcomes)
            index = Index(index + 1)
        self._checkpoint_if_due()

    def _may_exceed_limits(self, entry: Entry) -> bool:
        """Return whether to apply *entry* although the unsaved changes are at their limit."""
        if not self._applied.is_stalled:
            return False
        if entry.kind is not COMMAND or self._frees_space(entry.data):
            return True
        return self._applied.may_grow_while_stalled and self.admission.has_memory_for(entry.data)

    def _version_at(self, index: Index) -> int:
        """Return the data version (format of log and state) that is in effect at the log entry *index*."""
        return self.raft.log.configurations.at(index).version

    def _on_restored(self, now: int, snapshot: Snapshot) -> None:
        """Switch to the state of a restored *snapshot*.

        Pending writes whose entries the snapshot covers are retried. They are not applied twice, because the snapshot's
        session table has their results.
        """
        self.comparison.on_restored(now)
        self._applied.restore(self._base, snapshot)
        self._deferred_apply = None
        committed, self._committed = self._committed, {}
        for id in committed.values():
            self._requests.finish_write(id, WriteOutcome(OutcomeStatus.UNKNOWN))
        self._applied.history.restore(self.revision)

    def request_checkpoint(self) -> None:
        """Save the applied changes early. The current step returns the effect, or else the next one."""
        checkpoint = self.start_early_checkpoint()
        if checkpoint is not None:
            self._effects.append(checkpoint)

    def start_checkpoint_for_scans(self) -> Checkpoint | None:
        """Return a checkpoint for the caller to write, if scans keep passing deleted keys. Call this regularly.

        The simulator's driver does not, so that the scans of its checks cannot change a run.
        """
        return self.start_early_checkpoint() if self._applied.slows_scans else None

    def offer_repair(self, index: Index, member: NodeId | None = None) -> bool:
        """Return whether the last checkpoint can repair a *member* that needs a state at *index* or later.

        If it is too old, request a new one for that member's next attempt. An idle cluster would never write one.
        """
        if not self.comparison.may_give_state(member):
            return False
        if self.raft.checkpoint_index < index <= self.raft.applied:
            self.request_checkpoint()
        return self.raft.checkpoint_index >= index

    def start_early_checkpoint(self) -> Checkpoint | None:
        """Return a checkpoint for the caller to write, unless nothing has changed or none can start now."""
        if self._applied.is_checkpoint_due(disk_full=True) and not self.raft.is_restoring:
            return self._applied.start_checkpoint(self.raft.log)
        return None

    def _checkpoint_if_due(self) -> None:
        """Start a checkpoint if one is due, unless a snapshot is about to replace the state.

        Such a snapshot has already replaced the log, which then lacks the configuration and the terms that a checkpoint
        of the old state needs.
        """
        applied = self._applied
        if applied.is_checkpoint_due(disk_full=self.raft.disk_full) and not self.raft.is_restoring:
            self._effects.append(applied.start_checkpoint(self.raft.log))

    def _on_checkpointed(self, now: int, event: CheckpointPersisted) -> None:
        """Handle a completed checkpoint. Ignore it if a snapshot has replaced the state since."""
        if event.snapshot != self._applied.checkpointing:
            return
        self._applied.finish_checkpoint(event.changes_max, event.bytes_max)
        self._step_raft(now, core_events.Checkpointed(event.snapshot.index))
        self._checkpoint_if_due()
        self._apply_deferred(now)

    def _on_checkpoint_deferred(self, now: int, event: CheckpointDeferred) -> None:
        """Go on applying, and replace the checkpoint with one that includes the latest changes, such as deletes."""
        applied = self._applied
        if event.snapshot != applied.checkpointing:
            return
        applied.is_stalled = True
        self._apply_deferred(now)
        if now >= self._reseal_at and applied.replay.size and not (self.raft.is_restoring or self.is_applying):
            self._reseal_at = now + RESEAL_INTERVAL_NS
            self._effects.append(applied.start_checkpoint(self.raft.log))

    def _apply_deferred(self, now: int) -> None:
        if self.raft.is_restoring:
            return  # The snapshot covers the deferred entries, and the log no longer knows their data versions.
        if self.is_applying:
            return
        deferred, self._deferred_apply = self._deferred_apply, None
        if deferred is not None:
            self._handle_effects(now, [deferred])


def _refuse_session_command(command: bytes, _bytes_ahead: int) -> None:
    if is_client_session_command(command):
        raise InvalidRequest(
            f"a command must not begin with the byte {command[0]}, which huton reserves for sessions: "
            "put another byte before each command"
        )


def _is_allowed_when_full(frees_space: Callable[[bytes], bool], command: bytes) -> bool:
    return is_client_session_command(command) or frees_space(command)
