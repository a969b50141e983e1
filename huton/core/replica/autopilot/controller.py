"""Run the autopilot policy in a replica: report this process's phase, and act on all reports while leading."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import attrs

from huton.core.raft import Raft
from huton.core.raft.configurations import AUTOPILOT_SINCE
from huton.core.raft.events import ChangeMembers, TransferLeadership
from huton.core.raft.quorum import vote_result
from huton.core.raft.types import INTERNAL_REQUEST_ID, LEADER, Decision, DecisionKind, Index, MemberRole, NodeId
from huton.core.replica.autopilot.policy import (
    FAILED_TIMEOUTS,
    ClusterView,
    MemberView,
    decide,
    find_obstacle,
    is_cluster_full,
    may_stop,
)
from huton.core.replica.comparison.controller import Comparison
from huton.core.replica.driver_interface import AutopilotConfig, Effect, Send
from huton.core.wire.autopilot import Phase, PhaseApproved, PhaseReport

NEXT_PHASE: Final = {Phase.STARTING: Phase.RUNNING, Phase.STOPPING: Phase.STOPPED}
"""The transitions that need the leader's approval."""


@attrs.frozen
class _Received:
    """A member's latest report, with the leader's cluster time and last log index when it first arrived."""

    report: PhaseReport
    at: int
    index: Index


class Autopilot:
    """One member's part in autopilot.

    Args:
        config: the settings, or None if autopilot is disabled on this member.
        raft: the member's Raft core; only read.
        comparison: knows whether a state that the member has copied is still in doubt; only read.
        reachable: the connected peers.
        epoch: a random id of this process.

    Attributes:
        due_at: when ``tick`` is due; None if autopilot is disabled.
    """

    def __init__(
        self,
        config: AutopilotConfig | None,
        raft: Raft,
        comparison: Comparison,
        reachable: Collection[NodeId],
        epoch: int,
    ) -> None:
        self.due_at: int | None = None if config is None else 0
        self._config = config
        self._raft = raft
        self._comparison = comparison
        self._reachable = reachable
        self._epoch = epoch
        self._phase = Phase.STARTING
        self._reports: dict[NodeId, _Received] = {}
        self._elected_at = self._inform_at = 0
        self._obstacle = ""
        # How long members have been silent: as of the last leader's message, and as of this member's election.
        self._silences: dict[NodeId, int] = {}
        self._earlier_silences: dict[NodeId, int] = {}

    @property
    def _is_active(self) -> bool:
        return self._config is not None and self._raft.log.configurations.newest.version >= AUTOPILOT_SINCE

    @property
    def delays_readiness(self) -> bool:
        """Whether a deployment must still wait for this process. A later failure of a member does not change that."""
        return self._is_active and self._phase is Phase.STARTING

    @property
    def obstacle(self) -> str | None:
        """What this process is waiting for while it ``delays_readiness``, otherwise None."""
        if not self.delays_readiness:
            return None
        if not self._comparison.is_copy_in_doubt:
            return self._obstacle or "the leader's approval"
        if self._comparison.differing:
            return "the members' states to agree: run huton verify"
        return "a comparison of this node's state with those of the voters"

    @property
    def delays_stop(self) -> bool:
        """Whether this process should keep running after ``PrepareStop``. The driver limits the wait."""
        raft = self._raft
        if not self._is_active or self._phase is Phase.STOPPED or not raft.peers:
            return False
        return vote_result(raft.quorums, dict.fromkeys([raft.config.id, *self._reachable], True)) is True

    def wake(self, now: int) -> None:
        """Make the next tick due at once."""
        if self._config is not None:
            self.due_at = now

    def prepare_stop(self, now: int) -> None:
        """Ask the leader to pass on this member's vote, and to give it no new one."""
        self._advance(Phase.STOPPING)
        self.wake(now)

    def on_role_changed(self, now: int) -> None:
        """Forget the reports to an earlier leader, and report to the new one."""
        self._reports.clear()
        self._elected_at = self._inform_at = self._raft.cluster_time
        self._earlier_silences, self._obstacle = dict(self._silences), ""
        self.wake(now)

    def on_peer_restarted(self, peer: NodeId) -> None:
        """Forget the report of the previous process, whose settings may have been different."""
        self._reports.pop(peer, None)
        self._earlier_silences.pop(peer, None)

    def on_report(self, now: int, sender: NodeId, report: PhaseReport, out: list[Effect]) -> None:
        """Leader: handle a member's report. Without autopilot, a leader has no reason to delay the member."""
        if sender not in self._raft.progress:
            return
        if self._config is None:
            if report.phase in NEXT_PHASE:
                self._tell(sender, PhaseApproved(epoch=report.epoch, phase=NEXT_PHASE[report.phase]), out)
        elif self._record(sender, report):
            self.wake(now)

    def on_approved(self, sender: NodeId, message: PhaseApproved) -> None:
        """Advance to the approved phase, unless the approval is for an earlier process, or this one is unfit."""
        if message.epoch != self._epoch:
            return
        if sender == self._raft.leader:
            self._obstacle, self._silences = message.obstacle, dict(message.silences)
        is_unfit = self._comparison.is_copy_in_doubt or (message.needs_space and self._raft.disk_full)
        if message.phase is not Phase.RUNNING or not is_unfit:
            self._advance(message.phase)

    def tick(self, now: int, out: list[Effect]) -> ChangeMembers | TransferLeadership | None:
        """Add the messages that are due to *out*, and return the request for the Raft core, if there is one."""
        config, raft = self._config, self._raft
        if config is None or self.due_at is None or now < self.due_at:
            return None
        self.due_at = now + raft.config.heartbeat_interval_ns
        if not self._is_active or raft.leader is None:
            return None
        report = PhaseReport(epoch=self._epoch, phase=self._phase, expect=config.expect)
        if raft.role is not LEADER:
            out.append(Send(raft.leader, report))
            return None
        self._reports = {id: known for id, known in self._reports.items() if id in raft.progress or id == raft.leader}
        self._record(raft.config.id, report)
        return None if raft.is_changing_members else self._lead(self._view(config), out)

    def _advance(self, phase: Phase) -> None:
        if phase > self._phase:
            self._phase = phase

    def _record(self, sender: NodeId, report: PhaseReport) -> bool:
        """Store *report* and return True, unless it is repeated or delayed."""
        known = self._reports.get(sender)
        if known is not None and known.report.epoch == report.epoch and known.report.phase >= report.phase:
            return False
        self._reports[sender] = _Received(report, self._raft.cluster_time, self._raft.log.last_index)
        return True

    def _tell(self, member: NodeId, message: PhaseApproved, out: list[Effect]) -> None:
        if member == self._raft.config.id:
            self.on_approved(member, message)
        elif member in self._reachable:
            out.append(Send(member, message))

    def _answer_reports(self, view: ClusterView, out: list[Effect]) -> None:
        """Answer the members that start or stop. Once per election timeout, tell all members who is silent."""
        members, timeout_ns = (*view.voters, *view.learners), self._raft.config.election_timeout_ns
        silences = [(each.id, each.total_silent_ns) for each in members if each.total_silent_ns >= timeout_ns]
        informs_all = view.now >= self._inform_at
        if informs_all:
            self._inform_at = view.now + timeout_ns
        for member in members:
            known = self._reports.get(member.id)
            if known is None:
                continue
            phase, obstacle = Phase.STARTING, ""
            if known.report.phase is Phase.STARTING:
                obstacle = find_obstacle(view, member, view.now - known.at)
                phase = Phase.STARTING if obstacle else Phase.RUNNING
            elif known.report.phase is Phase.STOPPING and may_stop(view, member):
                phase = Phase.STOPPED
            elif not informs_all:
                continue
            message = PhaseApproved(
                epoch=known.report.epoch,
                phase=phase,
                needs_space=not is_cluster_full(view),
                obstacle=obstacle,
                silences=tuple(silences),
            )
            self._tell(member.id, message, out)

    def _lead(self, view: ClusterView, out: list[Effect]) -> ChangeMembers | TransferLeadership | None:
        self._answer_reports(view, out)
        decision = decide(view)
        if decision is None:
            return None
        if decision.replaces == view.leader:
            # The next leader replaces this one. Unlike stepping down, a transfer first brings the target up to date.
            for voter in view.voters:
                if (
                    voter.id != view.leader
                    and voter.is_caught_up
                    and voter.may_vote
                    and not (voter.is_stopping or voter.is_full)
                ):
                    return TransferLeadership(INTERNAL_REQUEST_ID, voter.id)
        return self._change(decision)

    def _change(self, decision: Decision) -> ChangeMembers:
        if decision.kind in (DecisionKind.REMOVE_SILENT, DecisionKind.REMOVE_FOR_SPACE):
            return ChangeMembers(INTERNAL_REQUEST_ID, remove=(decision.member,), decision=decision)
        roles = {decision.member: MemberRole.VOTER, decision.replaces: MemberRole.LEARNER}
        members = self._raft.log.configurations.newest.members
        put = [attrs.evolve(member, part=roles[member.id]) for member in members if member.id in roles]
        return ChangeMembers(INTERNAL_REQUEST_ID, tuple(put), decision=decision)

    def _view(self, config: AutopilotConfig) -> ClusterView:
        raft = self._raft
        configuration = raft.log.configurations.newest
        voters = configuration.voters
        return ClusterView(
            now=raft.cluster_time,
            expect=config.expect,
            timeout_ns=raft.config.election_timeout_ns,
            failed_ns=FAILED_TIMEOUTS * raft.config.election_timeout_ns,
            remove_ns=config.remove_after_ns,
            leader=raft.config.id,
            voters=tuple([self._member_view(id) for id in voters]),
            learners=tuple([self._member_view(each.id) for each in configuration.members if each.id not in voters]),
        )

    def _member_view(self, id: NodeId) -> MemberView:
        raft, known = self._raft, self._reports.get(id)
        is_stopping = known is not None and known.report.phase >= Phase.STOPPING
        expect = 0 if known is None else known.report.expect
        progress = raft.progress.get(id)
        if progress is None:
            return MemberView(id=id, is_stopping=is_stopping, is_full=raft.disk_full, expect=expect)
        timeout_ns, silent_ns = raft.config.election_timeout_ns, raft.cluster_time - progress.last_contact_at
        is_up = progress.data_version > 0 and silent_ns < timeout_ns
        may_vote: bool | None = known is not None
        if known is None and raft.cluster_time - self._elected_at < FAILED_TIMEOUTS * timeout_ns:
            may_vote = None
        lags = known is not None and known.report.phase is Phase.STARTING and progress.match_index < known.index
        return MemberView(
            id=id,
            silent_ns=silent_ns,
            earlier_silent_ns=0 if progress.data_version else self._earlier_silences.get(id, 0),
            reported_ns=0 if known is None else raft.cluster_time - known.at,
            is_connected=id in self._reachable,
            is_up=is_up,
            is_caught_up=is_up and not lags and raft.has_caught_up(id),
            is_stopping=is_stopping,
            is_full=progress.disk_full,
            may_vote=may_vote,
            expect=expect,
        )
