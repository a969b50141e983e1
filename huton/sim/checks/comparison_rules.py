"""Check each member's part in the comparison of states against the reports that it has sent and received."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

import attrs

from huton.raft.cluster_clock import NEVER
from huton.raft.effects import Persist
from huton.raft.events import PeerUnreachable, Timeout
from huton.raft.state import RaftState
from huton.raft.types import NodeId, RecoveredState
from huton.replica import Event, PeerReachable, Replica, Send, StatesDiffer
from huton.replica.comparison.controller import EXPIRY_INTERVALS, REPEAT_INTERVALS, SLICE_INTERVAL_NS
from huton.replica.comparison.scan import SCAN_ENTRY
from huton.sim.base_check import Check
from huton.sim.observation.raft_copies import RaftStep, RaftSteps
from huton.sim.options import Options
from huton.sim.reference_quorum import is_quorum
from huton.sim.run_state import RunState
from huton.sim.violation import BrokenStepRule, require
from huton.wire.comparison import COMPARISON_SINCE, StateReport

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["ComparisonRules"]

_SCAN: Final = -1


class ComparisonRules(Check):
    """A member reports and scans exactly when that is due, and its verdict follows from the reports that it has."""

    name = "divergence"
    source = "huton/replica/comparison/controller.py"

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.data_version >= COMPARISON_SINCE and (options.thorough or options.deployments > 0)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._steps = run_state.shared(RaftSteps)
        self._processes: dict[str, _Process] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        assert member.replica is not None
        if self.world.compares_states:
            self._processes[member.name] = _Process(member.replica, self.run_state)
        elif member.replica.comparison.is_copy_in_doubt:
            raise self.violation(f"{member.name} doubts its state, although no comparison can confirm it")

    def note_request(self, member: SimMember) -> None:
        """Record that an operator has asked *member* for a scan."""
        self._processes[member.name].wants_scan = self._processes[member.name].has_news = True

    def on_step(self, member: SimMember, state: RaftState, event: Event) -> None:
        process = self._processes.get(member.name)
        if process is not None and not state.halted:
            step = self._steps.current(self.run_state, member.name, state, member.now())
            try:
                process.check(step)
            except BrokenStepRule as rule:
                raise self.violation(f"{step.describe(member.name)}: {rule}") from None


class _Process:
    """What one process has told and heard.

    Attributes:
        wants_scan: whether it has a request for a scan that has not started yet.
        has_news: whether it has a reason to report before its interval has passed.
    """

    def __init__(self, replica: Replica, run_state: RunState) -> None:
        self.wants_scan = self.has_news = False
        self._replica = replica
        self._run_state = run_state
        self._interval_ns = replica.config.compare_interval_ns
        self._reachable: dict[NodeId, None] = {}
        self._heard_at: dict[NodeId, int] = {}
        self._reports: dict[NodeId, StateReport] = {}
        # The peers that have been away since their last report. The member may or may not have dropped that report.
        self._uncertain: dict[NodeId, None] = {}
        self._sent: StateReport | None = None
        self._sent_at = self._scanned_at = self._agreed_index = self._scan_period = self._proposed_index = 0
        self._report_due_at = NEVER
        self._differing: tuple[NodeId, ...] = ()
        self._was_outvoted = False

    def check(self, step: RaftStep) -> None:
        comparison, state = self._replica.comparison, step.state
        self._follow_input(step)
        sends = [each for each in step.effects if type(each) is Send and type(each.message) is StateReport]
        alerts = [each for each in step.effects if type(each) is StatesDiffer]
        recipients = [peer for peer in state.peers if peer in self._reachable]
        if not self._was_outvoted:
            is_new = comparison.is_outvoted or any(peer not in self._differing for peer in comparison.differing)
            require(len(alerts) == is_new, "each difference must be reported once")
        require(comparison.agreed_index >= self._agreed_index, "agreement must not go back")
        can_judge = not self._was_outvoted and state.restoring is None
        if type(step.input) is StateReport and can_judge and step.sender in state.peers:
            rolling, scan = self._replica.rolling_hash, comparison.scans.get(state.id)
            own = attrs.evolve(step.input, since=rolling.since, hashes=rolling.samples(), scan=scan)
            differs = any(len(sides) > 1 for sides in _sides({state.id: own, step.sender: step.input}).values())
            require(differs == (step.sender in comparison.differing), "a report must be compared at once")
        if sends and isinstance(report := sends[0].message, StateReport):
            require([each.to for each in sends] == recipients, "one report must go to each connected member")
            if self._sent is None or report.scan != self._sent.scan:
                self._scanned_at = step.now
            if type(step.input) is Timeout:
                self._check_report(step, report, can_judge)
                self.has_news, self._sent_at = False, step.now
            self._sent, self.wants_scan = report, report.wants_scan
            self._report_due_at = step.now + (REPEAT_INTERVALS + 1) * self._interval_ns
        elif not recipients or self._replica.revisions.version < COMPARISON_SINCE:
            self._sent, self._report_due_at = None, NEVER
        elif type(step.input) is Timeout:
            require(
                step.now < self._report_due_at + SLICE_INTERVAL_NS,
                "a report must be sent when it changes, and be repeated",
            )
        self._check_proposal(step)
        self._differing, self._agreed_index = comparison.differing, comparison.agreed_index
        self._was_outvoted = comparison.is_outvoted

    def _follow_input(self, step: RaftStep) -> None:
        event, now, old = step.input, step.now, step.old
        if type(event) is PeerReachable:
            self._reachable[event.peer], self._heard_at[event.peer], self.has_news = None, now, True
            self._report_due_at = now
            if event.peer in self._reports:
                self._uncertain[event.peer] = None
        elif type(event) is PeerUnreachable:
            self._reachable.pop(event.peer, None)
        elif type(event) is StateReport:
            is_known = step.sender in self._reports and step.sender in self._present(now)
            self.has_news |= not is_known or step.sender in self._uncertain or (event.wants_scan and step.keeps_leading)
            self._reports[step.sender], self._heard_at[step.sender] = event, now
            self._uncertain.pop(step.sender, None)
        if step.new.applied == old.applied:
            return
        self._report_due_at = min(self._report_due_at, now + self._interval_ns)
        self.has_news |= old.restoring is not None
        first, skipped = old.restoring.index if old.restoring else old.applied, bool(self._run_state.initial_state)
        for entry in self._run_state.applied_entries[first - skipped : step.new.applied - skipped]:
            if entry.data == SCAN_ENTRY:
                self.wants_scan, self.has_news = False, True
                if old.leader is not None and step.new.leader is not None:
                    self._scan_period = (
                        min(entry.stamp, step.state.cluster_time) // self._replica.config.scan_interval_ns
                    )

    def _present(self, now: int) -> list[NodeId]:
        return [peer for peer in self._reachable if self._heard_at[peer] >= now - EXPIRY_INTERVALS * self._interval_ns]

    def _check_report(self, step: RaftStep, own: StateReport, can_judge: bool) -> None:
        state, sent, present = step.state, self._sent, self._present(step.now)
        if sent is not None and not self.has_news and (sent.scan, sent.is_copy) == (own.scan, own.is_copy):
            intervals = REPEAT_INTERVALS if own == sent else 1
            require(step.now >= self._sent_at + intervals * self._interval_ns, "a report must wait for its interval")
        require(own.wants_scan or not self.wants_scan, "a request for a scan must last until the scan starts")
        if any(peer in self._uncertain for peer in present):
            return
        others = {peer: self._reports[peer] for peer in present if peer in self._reports and peer in state.peers}
        if sent is not None and not self.wants_scan:
            can_ask = state.leader is not None and not own.is_scanning
            lacks_witness = own.is_copy and (
                not own.scan or any(_has_missed(each, own.scan.index) for each in others.values())
            )
            is_scheduled = state.cluster_time // self._replica.config.scan_interval_ns > self._scan_period
            require(own.wants_scan or not (can_ask and lacks_witness), "a copy must ask for a scan")
            require(not own.wants_scan or (can_ask and (lacks_witness or is_scheduled)), "a scan must have a reason")
        if can_judge:
            self._check_verdict(step, {**others, state.id: own})

    def _check_verdict(self, step: RaftStep, reports: dict[NodeId, StateReport]) -> None:
        comparison, state, own = self._replica.comparison, step.state, reports[step.state.id]

        def wins(side: Collection[NodeId]) -> bool:
            originals = [id for id in side if id in reports and not reports[id].is_copy]
            return len(originals) >= 2 and is_quorum(state.configuration, originals)

        # For each opponent: whether a majority takes this member's side in any of their differences.
        is_refuted: dict[NodeId, bool] = {}
        is_outvoted, agreed = False, [self._agreed_index]
        for (_, index), sides in _sides(reports).items():
            for allies in [side for side in sides.values() if state.id in side]:
                agreed += [index] if index > self._agreed_index and wins(allies) else []
                for opponents in [side for side in sides.values() if side is not allies]:
                    is_outvoted |= wins(opponents)
                    is_refuted.update({id: is_refuted.get(id) or wins(allies) for id in opponents})
        require(comparison.agreed_index == max(agreed), "agreement is at the last index that a majority confirms")
        require(list(comparison.differing) == sorted(is_refuted), "exactly the members with another hash differ")
        require(comparison.is_outvoted == is_outvoted, "exactly a majority of originals outvotes a member")
        require(comparison.is_disputed == (is_outvoted or not all(is_refuted.values())), "a majority ends a dispute")
        if not own.is_copy:
            return
        equal = [peer for peer in state.peers if own.scan and comparison.scans.get(peer) == own.scan]
        is_confirmed = (wins(equal) or equal == list(state.peers)) and not is_outvoted
        require(comparison.is_copy != is_confirmed, "exactly a majority or all members confirm a copy")
        if not is_confirmed and (own.scan is None or own.is_scanning or is_refuted):
            require(comparison.is_copy_in_doubt, "a copy is in doubt until its scan has been compared")
        elif own.scan is not None and not is_confirmed:
            self._check_doubt(step, reports, own.scan.index)

    def _check_doubt(self, step: RaftStep, reports: dict[NodeId, StateReport], index: int) -> None:
        comparison = self._replica.comparison
        done = [id for id, scan in comparison.scans.items() if scan.index >= index]
        done += [
            id
            for id, report in reports.items()
            if report.applied >= index and not (report.is_scanning or report.wants_scan)
        ]
        awaited = [id for id in self._present(step.now) if id not in done]
        for peer in step.state.peers:
            require(comparison.may_finish_scan(peer, index) == (peer in awaited), "a scan waits for those on their way")
        voters = [id for id in awaited if id in step.state.voters]
        if any(reports[id].is_scanning for id in voters if id in reports):
            require(comparison.is_copy_in_doubt, "a copy must wait for a voter that is scanning")
        elif not voters or step.now >= self._scanned_at + EXPIRY_INTERVALS * self._interval_ns:
            require(not comparison.is_copy_in_doubt, "a copy must not wait for a voter that is absent or far behind")
        elif self._sent is not None and self._sent.scan != reports[step.state.id].scan:
            require(comparison.is_copy_in_doubt, "a copy must give the voters time to reach its scan")

    def _check_proposal(self, step: RaftStep) -> None:
        if not step.keeps_leading:
            self._proposed_index = 0
            return
        writes = [each for each in step.effects if type(each) is Persist]
        for index in [
            at for each in writes for at, e in enumerate(each.entries, each.first_index) if e.data == SCAN_ENTRY
        ]:
            if step.old.transfer is None and self._sent is not None:
                heard = [peer for peer in self._present(step.now) if peer in self._reports]
                certain = [self._sent, *[self._reports[peer] for peer in heard if peer not in self._uncertain]]
                asking = [
                    each.applied for each in (self._sent, *[self._reports[id] for id in heard]) if each.wants_scan
                ]
                require(max(asking, default=-1) >= self._proposed_index, "a scan must serve a new request")
                require(not any(each.is_scanning for each in certain), "a scan must not interrupt another")
                self._proposed_index = index


def _has_missed(report: StateReport, index: int) -> bool:
    """Return whether the sender has passed the scan at *index*, and will have no result for it."""
    last_scan = report.scan.index if report.scan else 0
    return index in range(last_scan + 1, report.applied + 1) and not report.is_scanning


def _sides(reports: dict[NodeId, StateReport]) -> dict[tuple[int, int], dict[object, list[NodeId]]]:
    """Group the members by their hash, for each range of entries and each scan."""
    sides: dict[tuple[int, int], dict[object, list[NodeId]]] = {}
    for id, report in reports.items():
        for index, value in dict(report.hashes).items():
            sides.setdefault((report.since, index), {}).setdefault(value, []).append(id)
        if report.scan is not None:
            sides.setdefault((_SCAN, report.scan.index), {}).setdefault(report.scan.digest, []).append(id)
    return sides
