"""Check that autopilot does not wait once the documented conditions hold. ``AutopilotRules`` checks the converse."""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.raft.configurations import AUTOPILOT_SINCE
from huton.raft.effects import RoleChanged
from huton.raft.events import PeerRestarted, PeerUnreachable, Timeout
from huton.raft.state import RaftState
from huton.raft.types import NodeId, RecoveredState
from huton.replica import Event, PeerReachable, PrepareStop, Replica, Send
from huton.sim.base_check import Check
from huton.sim.checks.autopilot import REPLACE_AFTER_TIMEOUTS
from huton.sim.checks.leader_decisions import caught_up_learners, have_quorums, responsive_followers, was_busy
from huton.sim.observation.raft_copies import RaftStep, RaftSteps
from huton.sim.reference_quorum import is_quorum
from huton.sim.run_state import RunState
from huton.sim.violation import BrokenStepRule, require
from huton.wire.autopilot import Phase, PhaseApproved, PhaseReport

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["AutopilotTiming"]


class AutopilotTiming(Check):
    """Autopilot reports, answers, replaces and removes members at its first opportunity."""

    name = "autopilot"
    source = "docs/operate/cluster.md"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._steps = run_state.shared(RaftSteps)
        self._processes: dict[str, _Process] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        assert member.replica is not None
        self._processes[member.name] = _Process(member, member.replica)

    def on_step(self, member: SimMember, state: RaftState, event: Event) -> None:
        if self.world.options.data_version < AUTOPILOT_SINCE:
            return
        step = self._steps.current(self.run_state, member.name, state, member.now())
        try:
            self._processes[member.name].check(step)
        except BrokenStepRule as rule:
            raise self.violation(f"{step.describe(member.name)}: {rule}") from None


def _may_have_core_change(step: RaftStep) -> bool:
    """Return whether the Raft core may have begun a transfer or a promotion by itself. Autopilot then waits."""
    old, new = step.old, step.new
    if new.transfer is not None and old.quorum_deadline != new.quorum_deadline:
        return True
    return any(each is not None and each.id is None for each in (old.pending_change, new.pending_change))


class _Process:
    """What one process has heard from the others."""

    def __init__(self, member: SimMember, replica: Replica) -> None:
        self._autopilot = replica.autopilot
        self._expect = member.expect
        self._epoch = member.incarnation
        self._options = member.world.options
        self._is_stopping = False
        self._due_at = 0
        self._reachable: dict[NodeId, None] = {}
        # Each member's phase, with the cluster time and the last index when the leader first heard of it.
        self._reports: dict[NodeId, PhaseReport] = {}
        self._reported_at: dict[NodeId, tuple[int, int]] = {}

    def check(self, step: RaftStep) -> None:
        event, state, due_at = step.input, step.state, self._due_at
        self._due_at = self._autopilot.due_at or 0
        if RoleChanged in [type(effect) for effect in step.effects]:
            self._reports.clear()
        elif type(event) is Timeout and not step.is_first:
            require(
                (self._due_at == due_at) == (step.now < due_at) or self._due_at == step.now, "a tick must be on time"
            )
            if step.now >= due_at and step.keeps_leading:
                self._reports = {id: each for id, each in self._reports.items() if id in step.old.followers}
                if not (was_busy(step) or _may_have_core_change(step)):
                    self._check_tick(step)
        if type(event) is PhaseReport and step.sender in state.progress:
            known = self._reports.get(step.sender)
            is_news = known is None or known.epoch != event.epoch or event.phase > known.phase
            require(self._due_at == (step.now if is_news else due_at), "exactly a new phase must wake the leader")
            if is_news:
                self._reports[step.sender] = event
                self._reported_at[step.sender] = state.cluster_time, step.old.last_entry[0]
        elif type(event) is PeerRestarted:
            self._reports.pop(event.peer, None)
        elif type(event) is PeerReachable:
            self._reachable[event.peer] = None
        elif type(event) is PeerUnreachable:
            self._reachable.pop(event.peer, None)
        elif type(event) is PhaseApproved and event.phase is Phase.STOPPED and self._is_stopping:
            require(event.epoch != self._epoch or not self._autopilot.delays_stop, "an approved stop must not wait")
        elif type(event) is PrepareStop and not self._is_stopping:
            self._is_stopping = True
            can_hand_over = bool(state.peers) and is_quorum(state.configuration, [state.id, *self._reachable])
            require(self._autopilot.delays_stop == can_hand_over, "a stop waits exactly while a quorum can approve it")
        require(
            bool(self._autopilot.obstacle) == self._autopilot.delays_readiness, "a starting member says why it waits"
        )

    def _check_tick(self, step: RaftStep) -> None:
        state, old, new, timeout_ns = step.state, step.old, step.new, self._options.election_timeout_ns
        voters, up = old.configuration.voters, responsive_followers(state)
        silences = {id: state.cluster_time - each.last_contact_at for id, each in old.followers.items()}
        stopping = [id for id, each in self._reports.items() if each.phase >= Phase.STOPPING]
        stopping += [state.id] if self._is_stopping else []
        failed = [id for id in silences if silences[id] >= REPLACE_AFTER_TIMEOUTS * timeout_ns]
        current = [id for id in up if id in self._reports and self._is_current(step, id)]
        successors = [id for id in current if id not in voters and id not in stopping]
        self._check_answers(step, current, stopping, failed)
        if new.transfer is not None:
            require(
                new.transfer.to in current and new.transfer.to not in stopping, "the next leader must be fit to stay"
            )
        if new.pending_change is not None and new.pending_change is not old.pending_change:
            for id in [id for id in new.pending_change.new.voters if id not in voters]:
                require(id in successors, "only a learner that has caught up and stays may get a vote")
        elif new.configuration is not old.configuration:
            for id in [id for id in old.followers if id not in new.followers]:
                require(silences[id] >= timeout_ns, "a learner must get time to reply to this leader")
        elif new.transfer is None and not any(silences[id] >= timeout_ns and id not in failed for id in silences):
            leaving = [id for id in voters if id in failed + stopping]
            if not leaving and all(id == state.id or id in up for id in voters):
                gone = [id for id in failed if silences[id] >= self._options.remove_after_ns]
                require(not gone, "a learner must be removed once it has been silent for remove_after")
            elif len(leaving) == 1 and successors and have_quorums(step, [id for id in voters if id not in leaving]):
                raise BrokenStepRule("a voter that has failed or stops must be replaced at once")

    def _is_current(self, step: RaftStep, id: NodeId) -> bool:
        """Return whether the member *id* keeps pace, and has the entries from before its start."""
        progress = step.state.progress[id]
        if self._reports[id].phase is Phase.STARTING and progress.match_index < self._reported_at[id][1]:
            return False
        return step.new.followers[id].is_replicating if id in step.state.voters else id in caught_up_learners(step.new)

    def _check_answers(
        self, step: RaftStep, current: list[NodeId], stopping: list[NodeId], failed: list[NodeId]
    ) -> None:
        state, voters = step.state, step.old.configuration.voters
        answers = {
            each.to: each.message for each in step.effects if type(each) is Send and type(each.message) is PhaseApproved
        }
        staying = [id for id in step.old.followers if id not in stopping + failed]
        has_spare = any(id not in voters for id in staying)
        settings = [
            self._reports[id].expect for id in staying if id in self._reports and id in responsive_followers(state)
        ]
        settings += [] if self._is_stopping else [self._expect]
        is_settled = not has_spare and max(settings, default=0) >= len(voters)
        full = [id for id in voters if (state.disk_full if id == state.id else state.progress[id].disk_full)]
        for id, report in self._reports.items():
            answer = answers.get(id)
            if id not in self._reachable or id not in state.progress:
                continue
            if report.phase is Phase.STOPPING and (id not in voters or is_settled):
                require(answer is not None and answer.phase is Phase.STOPPED, "a stop must wait only for a successor")
            elif report.phase is Phase.STARTING:
                is_ready = answer is not None and answer.phase is Phase.RUNNING
                require(not is_ready or id in current, "a member must catch up before it is ready")
                if id in current and is_settled and not state.progress[id].disk_full:
                    require(is_ready, "a voter that has caught up must be ready if no change can follow")
            if answer is not None:
                require(
                    answer.phase is not Phase.STOPPED or report.phase is Phase.STOPPING, "an approval needs a request"
                )
                require(
                    answer.needs_space == is_quorum(state.configuration, [each for each in voters if each not in full]),
                    "only a cluster that cannot write needs full members",
                )
                for peer, each in state.progress.items():
                    is_silent = each.last_contact_at <= state.cluster_time - self._options.election_timeout_ns
                    require(not is_silent or peer in dict(answer.silences), "all members must hear who is silent")
