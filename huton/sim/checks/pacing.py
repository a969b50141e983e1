"""Check that a member acts neither earlier nor later than it should.

Acting at the wrong time is safe, so no other check notices it. It costs elections, latency and needless messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.raft.events import PeerRestarted, PeerUnreachable, Persisted, Timeout
from huton.raft.messages import AppendEntries, AppendEntriesReply, PreVote, PreVoteReply, Stored, TimeoutNow
from huton.raft.progress import Progress, ProgressState
from huton.raft.replication import proposal_capacity_bytes
from huton.raft.state import RaftState
from huton.raft.types import COMMAND, LEADER, NodeId, RecoveredState, Role
from huton.replica import Event, PeerReachable, Replica, Send
from huton.sim.base_check import Check
from huton.sim.checks.contact_rules import ContactRules, WakeupRules
from huton.sim.checks.leader_decisions import check_decisions, was_busy
from huton.sim.checks.request_rules import RequestRules
from huton.sim.checks.upkeep_rules import UpkeepRules
from huton.sim.observation.raft_copies import FollowerCopy, RaftCopy, RaftStep, RaftSteps
from huton.sim.options import Options
from huton.sim.reference_quorum import is_quorum
from huton.sim.run_state import RunState
from huton.sim.violation import BrokenStepRule, require
from huton.wire import ForwardReads, ReadAnswers

if TYPE_CHECKING:
    from collections.abc import Sequence

    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["PacingRules"]


class _Process:
    """The rules that follow one process of *member*."""

    def __init__(self, member: SimMember, replica: Replica, run_state: RunState) -> None:
        options = member.world.options
        self.replica = replica
        self.reachable: dict[NodeId, None] = {}
        self.requests = RequestRules(replica, options, member.incarnation, self.reachable)
        self.upkeep = UpkeepRules(replica, run_state)
        self.contact = ContactRules(replica)
        self.wakeups = WakeupRules(replica) if options.workload.watchers else None

    def check(self, step: RaftStep) -> None:
        if type(step.input) is PeerReachable:
            self.reachable[step.input.peer] = None
        elif type(step.input) is PeerUnreachable:
            self.reachable.pop(step.input.peer, None)
        self.requests.check(step)
        self.upkeep.check(step)
        self.contact.check(step)
        if self.wakeups is not None:
            self.wakeups.check(step.now)


class PacingRules(Check):
    """Each timer acts exactly when it is due. A leader sends at once what it may send, and nothing without a reason."""

    name = "pacing"
    source = "Raft thesis §3.10 and §10.2.2"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.thorough

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._steps = run_state.shared(RaftSteps)
        self._processes: dict[str, _Process] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        assert member.replica is not None
        self._processes[member.name] = _Process(member, member.replica, self.run_state)

    def on_step(self, member: SimMember, state: RaftState, event: Event) -> None:
        step, process = (
            self._steps.current(self.run_state, member.name, state, member.now()),
            self._processes[member.name],
        )
        if state.halted:
            return
        try:
            process.check(step)
            if step.is_first or step.was_suspended:
                return
            if type(event) is Timeout:
                _check_wakeup(process.replica, state)
                self._check_timeout(step.old, step.new, step.now)
            if step.keeps_leading:
                _check_replication(step)
                if type(step.cause) is ForwardReads:
                    _check_forwarded_reads(step, step.cause)
                check_decisions(step, has_autopilot=self.world.options.deployments > 0)
            if step.old.role is LEADER:
                _check_notices(step)
            else:
                _check_follower(step)
                _check_replies(step)
        except BrokenStepRule as rule:
            raise self.violation(f"{step.describe(member.name)}: {rule}") from None

    def _check_timeout(self, old: RaftCopy, new: RaftCopy, now: int) -> None:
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


def _check_follower(step: RaftStep) -> None:
    state, old, new, cause, config = step.state, step.old, step.new, step.cause, step.state.config
    if isinstance(cause, (PeerUnreachable, PeerRestarted)):
        require(new.election_deadline <= old.election_deadline, "a disconnect must not delay an election")
        if cause.peer == old.leader and not state.disk_full:
            wait_ns = new.election_deadline - step.now - config.election_timeout_ns // 8
            is_soon = wait_ns <= 2 * config.heartbeat_interval_ns and wait_ns <= 0.4 * config.silence_ns + 1
            require(is_soon, "a follower must campaign soon after it has lost its leader")
    elif type(cause) is PreVote:
        is_granted = any(type(reply) is PreVoteReply and reply.granted for reply in _messages(step))
        is_better = (cause.last_log_index, cause.last_log_term) != old.last_entry or step.sender < state.id
        yields = old.role is Role.PRE_CANDIDATE and is_granted and is_better and step.sender in state.voters
        is_kept = (old.allegiance, old.election_deadline) == (new.allegiance, new.election_deadline)
        require(is_kept != yields, "exactly the worse of two pre-candidates must give way")
    elif type(cause) is TimeoutNow and old.role is Role.FOLLOWER and cause.term == old.term and new.term > old.term:
        require(state.id in state.voters and old.leader in (None, step.sender), "only its leader can appoint a voter")
    if type(cause) is Stored and step.sender == state.leader and cause.index <= state.matched:
        require(new.leader_durable_index >= cause.index, "a follower must note what its leader has stored")
    index = min(new.leader_durable_index, new.durable_index)
    if index > max(new.commit_index, min(old.leader_durable_index, old.durable_index)) and state.leader is not None:
        is_settled = new.configuration_index <= old.commit_index and state.log.term_at(index) == new.term
        require(not (is_settled and is_quorum(new.configuration, (state.id, state.leader))), "two of three must commit")
    if new.applied < min(new.commit_index, new.durable_index) and new.restoring is None:
        is_applying = state.applying_index > new.applied or state.apply_reading_from is not None
        require(is_applying or not state.durability.hard_state_durable, "a committed entry must be applied at once")


def _check_replies(step: RaftStep) -> None:
    state, old, new, cause = step.state, step.old, step.new, step.cause
    if not (old.has_durable_vote and old.allegiance == new.allegiance):
        return  # Replies wait for the term to be on disk.
    replies = [message for message in _messages(step) if type(message) is AppendEntriesReply]
    if type(cause) is AppendEntries:
        last = cause.prev_log_index + len(cause.entries)
        require(state.cluster_time >= cause.stamp, "a follower must adopt its leader's time")
        if not state.disk_full and not any(not reply.success for reply in replies):
            must_sync = bool(cause.entries) and last > max(new.durable_index, old.commit_index)
            require(len(replies) == (not must_sync), "a follower must reply at once, unless it has to sync the entries")
        elif state.disk_full and (cause.prev_log_index, cause.prev_log_term) == old.last_entry:
            _check_full_follower(step, cause)
    elif type(cause) is Persisted and state.leader is not None and old.restoring is None:
        has_news = old.durable_index < min(old.matched, new.durable_index)
        require(bool(replies) or not has_news, "a follower must acknowledge entries as soon as they are synced")


def _check_full_follower(step: RaftStep, message: AppendEntries) -> None:
    """A full follower stops at the first ordinary command beyond its allowance, unless that blocks the leader."""
    state, used = step.state, 0
    recent_since = message.stamp - state.config.election_timeout_ns
    for index, entry in enumerate(message.entries, message.prev_log_index + 1):
        is_ordinary = entry.kind is COMMAND and entry.term == message.term and not state.frees_space(entry.data)
        if is_ordinary and (index <= message.leader_commit or entry.stamp > recent_since):
            if used >= step.old.reserve_bytes:
                require(state.log.last_index < index, "a full follower must keep its reserve")
                return
            used += len(entry.data)
        require(state.log.last_index >= index, "a full follower must accept what the cluster needs")


def _check_forwarded_reads(step: RaftStep, message: ForwardReads) -> None:
    state, old = step.state, step.old
    is_idle = old.commit_index == old.last_entry[0] and message.term == old.term
    if is_idle and is_quorum(old.configuration, (state.id, step.sender)):
        require(ReadAnswers in [type(each) for each in _messages(step)], "a read that proves a quorum needs no round")


def _messages(step: RaftStep) -> list[object]:
    return [effect.message for effect in step.effects if type(effect) is Send]


def _check_notices(step: RaftStep) -> None:
    state = step.state
    for effect in step.effects:
        if type(effect) is not Send:
            continue
        if type(effect.message) is TimeoutNow and type(step.cause) is not Timeout:
            require(not step.old.has_handed_over, "a leader must appoint one successor, once")
        elif type(effect.message) is Stored and effect.to in state.progress:
            is_useful = effect.message.index > step.old.commit_index and not state.progress[effect.to].disk_full
            is_majority = is_quorum(step.old.configuration, (state.id, effect.to)) or was_busy(step)
            require(is_useful and is_majority, "only a follower that can commit an entry needs to hear of its sync")
    if step.new.durable_index > step.old.durable_index:
        is_told = all(index > step.new.durable_index for index in state.durable_subscribers.values())
        require(is_told, "a follower must hear of a sync at once")


def _check_probes(
    sent: Sequence[AppendEntries], before: FollowerCopy, progress: Progress, *, is_heartbeat: bool
) -> None:
    with_entries = len([message for message in sent if message.entries])
    require(with_entries <= 1, "a probe must wait for the reply to the last one")
    if before.state is progress.state is ProgressState.SNAPSHOT and before.next_index == progress.next_index:
        is_needed = is_heartbeat or sent[-1].round > before.round_sent
        require(is_needed and not with_entries, "a follower that waits for a snapshot needs only heartbeats")


def _check_replication(step: RaftStep) -> None:
    state, old, new = step.state, step.old, step.new
    appends: dict[NodeId, list[AppendEntries]] = {}
    for effect in step.effects:
        if type(effect) is Send and type(effect.message) is AppendEntries:
            appends.setdefault(effect.to, []).append(effect.message)
            sizes = [len(entry.data) for entry in effect.message.entries]
            require(len(sizes) < 2 or sum(sizes) <= state.config.append_bytes_max, "a message must keep its size limit")
    for peer, progress in state.progress.items():
        before, round_sent, commit_sent = old.followers.get(peer), progress.round_sent, progress.commit_sent
        if progress.state is not ProgressState.REPLICATE:
            has_matched = type(step.cause) is AppendEntriesReply and step.cause.success
            if peer in appends and before is not None and not (before.is_replicating or has_matched):
                _check_probes(
                    appends[peer], before, progress, is_heartbeat=old.heartbeat_deadline != new.heartbeat_deadline
                )
            continue
        require(round_sent == state.round, "a new round must be sent at once")
        require(
            bool(progress.inflights) or commit_sent == state.commit_index, "an idle follower must learn of a commit"
        )
        is_blocked = progress.inflights.full or progress.reading_from is not None
        require(is_blocked or progress.next_index > state.log.last_index, "entries must be sent as early as possible")
        if peer in appends and before and before.is_replicating and old.heartbeat_deadline == new.heartbeat_deadline:
            first, round_before, commit_before = appends[peer][0], before.round_sent, before.commit_sent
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
