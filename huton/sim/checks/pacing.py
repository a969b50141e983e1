"""Check that a member acts neither earlier nor later than it should.

Acting at the wrong time is safe, so no other check notices it. It costs elections, latency and needless messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.errors import NoLeader
from huton.raft.events import Timeout
from huton.raft.messages import AppendEntries
from huton.raft.progress import ProgressState
from huton.raft.replication import proposal_capacity_bytes
from huton.raft.state import RaftState
from huton.raft.types import LEADER, NodeId, RecoveredState, RequestId
from huton.replica import Answer, Effect, Event, LocalReadReady, Replica, Send, SubmitReads
from huton.sim.base_check import Check
from huton.sim.options import Options
from huton.sim.run_state import RunState
from huton.sim.violation import BrokenStepRule, require

if TYPE_CHECKING:
    from collections.abc import Sequence

    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["PacingRules"]


UNREACHED_LOG_BYTES: Final = 16 << 20
"""A size that the log of no run reaches."""


class _Copy:
    """The fields of a Raft state that the rules compare. ``sent`` has the last round and commit index by follower."""

    def __init__(self, state: RaftState) -> None:
        self.term = state.current_term
        self.role = state.role
        self.election_deadline = state.election_deadline
        self.heartbeat_deadline = state.heartbeat_deadline
        self.quorum_deadline = state.quorum_deadline
        self.suspended_after = state.clock.suspended_after
        self.base_index = state.log.base_index
        self.keeps_log = not state.disk_full and state.restoring is None
        self.transfer = state.transfer
        self.pending_change = state.pending_change
        self.sent = {
            peer: (progress.round_sent, progress.commit_sent)
            for peer, progress in state.progress.items()
            if progress.state is ProgressState.REPLICATE
        }


class PacingRules(Check):
    """Each timer acts exactly when it is due. A leader sends at once what it may send, and nothing without a reason."""

    name = "pacing"
    source = "Raft thesis §3.10 and §10.2.2"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.thorough

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._copies: dict[str, _Copy] = {}
        # Per member, when each pending read started.
        self._reads: dict[str, dict[RequestId, int]] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._copies.pop(member.name, None)
        self._reads[member.name] = {}

    def on_step(self, member: SimMember, state: RaftState, event: Event) -> None:
        now, replica = member.now(), member.replica
        try:
            self._check_reads(self._reads[member.name], event, now)
            if replica is None or state.stepped_at is None or state.halted:
                return
            old, new = self._copies.get(member.name), _Copy(state)
            self._copies[member.name] = new
            if old is None or now > old.suspended_after:
                return
            if type(event) is Timeout:
                _check_wakeup(replica, state)
                self._check_timeout(old, new, now)
            if new.base_index > old.base_index and old.keeps_log and new.keeps_log:
                _check_compaction(state)
            if old.role is LEADER and new.role is LEADER and old.term == new.term:
                _check_replication(state, old, new, self.run_state.effects)
        except BrokenStepRule as rule:
            raise self.violation(
                f"{member.name} handles {type(event).__name__} in term {state.current_term}: {rule}"
            ) from None

    def _check_reads(self, reads: dict[RequestId, int], event: Event, now: int) -> None:
        if type(event) is SubmitReads:
            for id in event.requests:
                reads[id] = now
        if not reads:
            return
        options = self.world.options
        for effect in self.run_state.effects:
            if isinstance(effect, Answer | LocalReadReady) and effect.id in reads:
                is_due = now - reads.pop(effect.id) >= options.request_timeout_ns
                if isinstance(effect, Answer) and isinstance(effect.result, NoLeader) and type(event) is Timeout:
                    require(is_due, "a read must not fail before its timeout")
        if type(event) is Timeout and not options.long_commands:
            require(now - min(reads.values(), default=now) < options.request_timeout_ns, "a read must time out")

    def _check_timeout(self, old: _Copy, new: _Copy, now: int) -> None:
        if old.role is not LEADER:
            is_kept = (old.role, old.term, old.election_deadline) == (new.role, new.term, new.election_deadline)
            require(is_kept == (now < old.election_deadline), "the election timer must act exactly when it is due")
            return
        if new.role is not LEADER:
            return
        is_kept = old.heartbeat_deadline == new.heartbeat_deadline
        require(is_kept == (now < old.heartbeat_deadline), "heartbeats must be sent exactly when they are due")
        is_kept = old.quorum_deadline == new.quorum_deadline
        require(is_kept == (now < old.quorum_deadline), "the quorum must be checked exactly when that is due")
        if old.transfer is not None:
            is_kept = old.transfer is new.transfer
            require(is_kept == (now < old.transfer.deadline), "a transfer must be given up exactly at its deadline")
        # Autopilot can replace a pending change whenever it is woken.
        if old.pending_change is not None and not self.world.options.deployments:
            is_kept = old.pending_change is new.pending_change
            require(is_kept == (now < old.pending_change.deadline), "a change must be given up exactly at its deadline")


def _check_wakeup(replica: Replica, state: RaftState) -> None:
    timers = [replica.writes.deadline(), replica.reads.deadline(), replica.long_entries.due_at]
    timers += [replica.autopilot.due_at, replica.comparison.due_at]
    if state.role is LEADER:
        timers += [state.heartbeat_deadline, state.quorum_deadline]
        timers += [each.deadline for each in (state.transfer, state.pending_change) if each is not None]
    else:
        timers.append(state.election_deadline)
    wakeup, first = replica.deadline(), min([timer for timer in timers if timer is not None])
    require(wakeup is not None and wakeup <= first, "a member must wake up for its first timer")


def _check_compaction(state: RaftState) -> None:
    """A log that is compacted too early makes followers need snapshots."""
    if state.config.log_bytes_kept >= UNREACHED_LOG_BYTES:
        kept = state.log.last_index - state.log.base_index
        require(kept >= state.config.log_entries_kept, "a compaction must keep the newest entries")


def _check_replication(state: RaftState, old: _Copy, new: _Copy, effects: Sequence[Effect]) -> None:
    appends: dict[NodeId, list[AppendEntries]] = {}
    for effect in effects:
        if type(effect) is Send and type(effect.message) is AppendEntries:
            appends.setdefault(effect.to, []).append(effect.message)
    for peer, (round_sent, commit_sent) in new.sent.items():
        progress = state.progress[peer]
        require(round_sent == state.round, "a new round must be sent at once")
        require(
            bool(progress.inflights) or commit_sent == state.commit_index, "an idle follower must learn of a commit"
        )
        is_blocked = progress.inflights.full or progress.reading_from is not None
        require(is_blocked or progress.next_index > state.log.last_index, "entries must be sent as early as possible")
        if peer in appends and peer in old.sent and old.heartbeat_deadline == new.heartbeat_deadline:
            first, (round_before, commit_before) = appends[peer][0], old.sent[peer]
            if not first.entries and first.round == round_before:
                require(
                    first.leader_commit > commit_before, "an empty message must have news, unless it is a heartbeat"
                )
                require(len(progress.inflights) < len(appends[peer]), "only an idle follower needs a commit update")
    transfer = state.transfer
    if transfer is None and state.uncommitted_bytes < state.config.uncommitted_bytes_max:
        require(proposal_capacity_bytes(state) > 0, "a leader must accept commands until it reaches its limit")
    if transfer is not None and transfer.to in state.progress and not transfer.timeout_now_sent:
        require(state.progress[transfer.to].match_index < state.log.last_index, "a ready target must take over at once")
