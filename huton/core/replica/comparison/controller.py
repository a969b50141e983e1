"""Exchange hashes with the other members, and decide whether this member's state is wrong.

Each member judges only itself, and the leader has no special weight. A member is *outvoted* if a majority of the voters
agree on another hash for the same index. It is *disputed* if a member differs from it, and no majority takes its side.
That member is then its *rival*, even across restarts, until a majority confirms this member's state, a later scan shows
that the two are equal, or the rival leaves the cluster.

A state that came from a snapshot is a *copy*. It repeats any fault of its source, so it does not count towards these
majorities until a scan of the whole state has confirmed it. A sole voter needs a learner on its side.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from huton.core.raft import Raft
from huton.core.raft.quorum import vote_result
from huton.core.raft.types import LEADER, NodeId
from huton.core.replica.applier import AppliedState
from huton.core.replica.comparison.scan import StateScan
from huton.core.replica.driver_interface import DisputeChanged, Effect, ReplicaConfig, Send, StatesDiffer
from huton.core.wire.comparison import COMPARISON_SINCE, ScanResult, StateReport

REPEAT_INTERVALS: Final = 5
"""An unchanged report is sent again after this many intervals."""

EXPIRY_INTERVALS: Final = 15
"""A member that sends no report for this many intervals has no say, and no scan waits for it."""

SLICE_INTERVAL_NS: Final = 5_000_000
"""The time from the start of one slice of a scan to the start of the next."""

_WHOLE_STATE: Final = -1

_Hashes = dict[tuple[int, int], object]
"""Hashes by what they cover: (``StateReport.since``, index), or (``_WHOLE_STATE``, index) for a scan."""


class Comparison:
    """Compares the state of one replica with those of the *reachable* members, at the intervals in *config*.

    Attributes:
        due_at: when to call ``tick``; None if there is nothing to do.
        agreed_index: the latest index at which a majority of the voters had the same hash as this member.
        differing: the connected members whose states differ from this member's.
        is_outvoted: once set, the driver must stop the replica and replace its state.
        is_disputed: whether the state may be wrong, and must not spread; see ``may_give_state``.
        rivals: the members with which a dispute is open, whether or not they are connected.
        is_copy_in_doubt: whether the state is a copy that the connected voters may still refute, or that differs.
        needs_checkpoint: set when a scan has judged a copy. The replica clears it, and stores the outcome.
        scans: the last finished scan of each member, including this one.
        add_room: returns a report with this member's room.
    """

    def __init__(self, config: ReplicaConfig, raft: Raft, applied: AppliedState, reachable: dict[NodeId, None]) -> None:
        self.is_copy_in_doubt = applied.is_copy and config.compare_interval_ns > 0
        self.needs_checkpoint = False
        self.due_at: int | None = 0 if self.is_copy_in_doubt else None
        self.agreed_index = 0
        self.differing: tuple[NodeId, ...] = ()
        self.is_outvoted = self.is_disputed = False
        self.rivals: tuple[NodeId, ...] = ()
        self.scans: dict[NodeId, ScanResult] = {}
        self.add_room: Callable[[StateReport], StateReport] | None = None
        # The rivals in the last ``DisputeChanged``, or None if the disk may say something else.
        self._stored_rivals: tuple[NodeId, ...] | None = ()
        # Whether the current report of a rival shows the difference.
        self._is_contested = False
        # A scan before this entry may predate the difference, so it settles nothing.
        self._disputed_at = 0
        self._interval_ns = config.compare_interval_ns
        self._scan_interval_ns = config.scan_interval_ns
        self._me = raft.config.id
        self._raft = raft
        self._applied = applied
        self._reachable = reachable
        self._reports: dict[NodeId, StateReport] = {}
        self._heard_at: dict[NodeId, int] = {}
        self._sent: StateReport | None = None
        self._report_at = self._repeat_at = 0
        self._scan: StateScan | None = None
        self._wants_scan = False
        self._scanned_at = 0
        # The cluster time of the next scheduled scan; 0 until this member knows the cluster time.
        self._next_scan_at = 0
        # The term in which this member last proposed a scan, and the index of that entry.
        self._proposed = (0, 0)

    @property
    def is_copy(self) -> bool:
        """Whether this member's state is a copy that no scan has confirmed yet."""
        return self._applied.is_copy

    def tick(self, now: int, out: list[Effect]) -> bool:
        """Do the work that is due, and return whether the replica must propose ``SCAN_ENTRY``."""
        if self.due_at is None or now < self.due_at:
            return False
        if self._scan is not None and (result := self._scan.advance()) is not None:
            self.close()
            self.scans[self._me] = result
            self._report_at = self._scanned_at = now
        is_report_due = now >= self._report_at
        if is_report_due:
            self._report_at = now + self._interval_ns
            self._forget_silent_members(now)
            self._wants_scan = self._wants_scan or self._is_scan_needed()
            self._send_report(now, out)
            self._judge(now, out)
        if self._scan is not None:
            self.due_at = now + SLICE_INTERVAL_NS
        else:
            self.due_at = self._report_at if self._reachable or self._wants_scan or self.is_disputed else None
        return is_report_due and self._claim_scan()

    def _wake(self, now: int) -> None:
        if self._interval_ns:
            self.due_at = self._report_at = now

    # ------------------------------------------------------------------ reports

    def on_peer_reachable(self, now: int, peer: NodeId) -> None:
        """Send *peer* a report soon."""
        self._heard_at[peer], self._sent = now, None
        self._wake(now)

    def on_report(self, now: int, sender: NodeId, report: StateReport, out: list[Effect]) -> None:
        """Compare this member's hashes with those of *sender*."""
        if sender not in self._reports:
            self._sent = None  # The sender may have started after the last report.
        self._reports[sender], self._heard_at[sender] = report, now
        if report.scan is not None:
            self.scans[sender] = report.scan
        is_open = self.is_disputed or self.is_copy
        if is_open or self.differing or _differences(_hashes(self._own_report()), _hashes(report)):
            self._judge(now, out)
        if report.wants_scan and self._raft.role is LEADER:
            self._wake(now)

    def _forget_silent_members(self, now: int) -> None:
        for peer, heard_at in list(self._heard_at.items()):
            if peer not in self._reachable or now - heard_at > EXPIRY_INTERVALS * self._interval_ns:
                del self._heard_at[peer]
                self._reports.pop(peer, None)
        self.scans = {node: scan for node, scan in self.scans.items() if node == self._me or node in self._raft.peers}

    def _own_report(self) -> StateReport:
        applied = self._applied
        return StateReport(
            applied=applied.index,
            since=applied.rolling_hash.since,
            hashes=applied.rolling_hash.samples(),
            scan=self.scans.get(self._me),
            is_scanning=self._scan is not None,
            wants_scan=self._wants_scan,
            is_copy=applied.is_copy,
        )

    def _send_report(self, now: int, out: list[Effect]) -> None:
        report = self.add_room(self._own_report()) if self.add_room and self._raft.peers else self._own_report()
        if self._applied.revisions.version >= COMPARISON_SINCE and (report != self._sent or now >= self._repeat_at):
            self._sent, self._repeat_at = report, now + REPEAT_INTERVALS * self._interval_ns
            out.extend([Send(peer, report) for peer in self._raft.peers if peer in self._reachable])

    # ------------------------------------------------------------------ the verdict

    def is_majority(self, members: Iterable[NodeId]) -> bool:
        """Return whether *members*, without copies, are at least two and include a majority of each set of voters."""
        witnesses = {member: True for member in members if not self._is_copy(member)}
        return len(witnesses) > 1 and vote_result(self._raft.quorums, witnesses) is True

    def _is_copy(self, member: NodeId) -> bool:
        if member == self._me:
            return self.is_copy
        return member not in self._reports or self._reports[member].is_copy

    def _judge(self, now: int, out: list[Effect]) -> None:
        if self.is_outvoted or self._raft.is_restoring:
            return
        own = _hashes(self._own_report())
        everyone = {peer: _hashes(report) for peer, report in self._reports.items() if peer in self._raft.peers}
        everyone[self._me] = own
        for covered in reversed(own):
            if covered[1] > self.agreed_index and self._has_majority(everyone, self._me, covered):
                self.agreed_index = covered[1]
        first_differences: dict[NodeId, int] = {}
        contesting: list[NodeId] = []
        for peer, hashes in everyone.items():
            differences = _differences(own, hashes)
            if not differences:
                continue
            first_differences[peer] = differences[0][1]
            if any(self._has_majority(everyone, peer, covered) for covered in differences):
                self.is_outvoted = self.is_disputed = True
            elif not any(self._has_majority(everyone, self._me, covered) for covered in differences):
                contesting.append(peer)
                self._disputed_at = max(self._disputed_at, *[index for _, index in differences])
        known, self.differing = self.differing, tuple(sorted(first_differences))
        if self.is_outvoted or any(peer not in known for peer in self.differing):
            self._send_report(now, out)  # The others must learn of it too.
            out.append(StatesDiffer(self.differing, min(first_differences.values()), self.is_outvoted))
            self.needs_checkpoint = self.is_copy
        if not self.is_outvoted:
            self._update_dispute(contesting, everyone, out)
        if self.is_copy:
            self._judge_copy(now)

    def _judge_copy(self, now: int) -> None:
        """Confirm this member's copy if a majority has the same whole state, or if no member has another one."""
        scan, peers = self.scans.get(self._me), self._raft.peers
        equal = [self._me, *[peer for peer in peers if scan is not None and self.scans.get(peer) == scan]]
        if not self.is_outvoted and (len(equal) > len(peers) or self.is_majority(equal)):
            self._applied.is_copy, self.is_copy_in_doubt, self.needs_checkpoint = False, False, True
            self._wake(now)
        elif scan is None or self.differing or self._scan is not None:
            self.is_copy_in_doubt = True
        else:
            # A voter that is far behind may never reach the entry.
            is_recent = now < self._scanned_at + EXPIRY_INTERVALS * self._interval_ns
            self.is_copy_in_doubt = any(
                self.may_finish_scan(voter, scan.index)
                and (is_recent or (voter in self._reports and self._reports[voter].is_scanning))
                for voter in self._raft.other_voters
            )

    def _has_majority(self, everyone: dict[NodeId, _Hashes], member: NodeId, covered: tuple[int, int]) -> bool:
        value = everyone[member][covered]
        return self.is_majority([node for node, hashes in everyone.items() if hashes.get(covered) == value])

    # ------------------------------------------------------------------ disputes

    def resume_dispute(self, rivals: tuple[NodeId, ...] | None) -> None:
        """Continue the dispute that an earlier process has stored, if any. Empty *rivals* stand for all members."""
        if rivals is not None and self._interval_ns:
            self.is_disputed, self.rivals, self._stored_rivals = True, rivals or tuple(self._raft.peers), None
            self._disputed_at = self._raft.log.last_index + 1
            self._wake(0)

    def may_give_state(self, repairs: NodeId | None) -> bool:
        """Return whether the driver may send a snapshot. *repairs* is its receiver, if that has asked for a repair.

        An operator settles a dispute by quarantining the rivals, so they are served once none of them objects.
        """
        return not self.is_disputed or (repairs in self.rivals and not self._is_contested and not self.is_outvoted)

    def _update_dispute(self, contesting: list[NodeId], everyone: dict[NodeId, _Hashes], out: list[Effect]) -> None:
        """Keep the rivals that are *contesting* this member's state now, and the others unless they are settled."""
        # A new leader may have truncated the log with which this process started.
        self._disputed_at = min(self._disputed_at, self._raft.log.last_index + 1)
        unseen = [peer for peer in self.rivals if peer not in self.differing and not self._is_settled(peer, everyone)]
        self.rivals = tuple(sorted(contesting + unseen))
        self.is_disputed, self._is_contested = bool(self.rivals), bool(contesting)
        if self.rivals != self._stored_rivals:
            self._stored_rivals = self.rivals
            out.append(DisputeChanged(self.rivals))

    def _is_settled(self, rival: NodeId, everyone: dict[NodeId, _Hashes]) -> bool:
        raft, scan = self._raft, self.scans.get(self._me)
        committed = [member.id for member in raft.log.configurations.at(raft.commit_index).members]
        if rival not in raft.peers and rival not in committed:
            return True
        if scan is None or scan.index < self._disputed_at:
            return False
        return self.scans.get(rival) == scan or self._has_majority(everyone, self._me, (_WHOLE_STATE, scan.index))

    # ------------------------------------------------------------------ scans

    def request_scan(self, now: int) -> None:
        """Have all members scan their states at an entry that this member has yet to apply."""
        self._wants_scan = True
        self._wake(now)

    def _is_scan_needed(self) -> bool:
        """Return whether a scan is due by the schedule, to confirm this member's copy, or to settle a dispute."""
        raft, scan = self._raft, self.scans.get(self._me)
        if not raft.peers or raft.leader is None or self._scan is not None:
            return False
        if not self._next_scan_at:
            self._schedule_scan()
        if raft.cluster_time >= self._next_scan_at:
            return True
        if not self.is_copy and not self.is_disputed:
            return False
        if self.is_disputed and not self._is_contested and scan is not None and scan.index < self._disputed_at:
            return True
        # A member that has missed the last scan, because it was away or has restarted since, may tip the balance.
        return scan is None or any(
            report.applied >= scan.index
            and not report.is_scanning
            and (report.scan is None or report.scan.index < scan.index)
            for peer, report in self._reports.items()
            if peer in raft.peers
        )

    def _schedule_scan(self) -> None:
        """All members choose the same multiple of the interval, so the schedule outlives each of them."""
        if self._raft.leader is not None:
            self._next_scan_at = (self._raft.cluster_time // self._scan_interval_ns + 1) * self._scan_interval_ns

    def _claim_scan(self) -> bool:
        """Leader: return whether a member wants a scan that is not in the log yet, and the last one has ended."""
        raft = self._raft
        if raft.role is not LEADER or self._applied.revisions.version < COMPARISON_SINCE:
            return False
        reports = [self._own_report(), *self._reports.values()]
        # The end of the reserve is kept for membership changes. A new member gets no snapshot from a disputed leader,
        # and is not ready without its own scan.
        has_room = self.is_disputed or not raft.is_reserve_exhausted
        askers = [each for each in reports if each.wants_scan and (each.is_copy or has_room)]
        is_wanted = any((raft.current_term, each.applied) >= self._proposed for each in askers)
        if not is_wanted or any(each.is_scanning for each in reports):
            return False
        self._proposed = (raft.current_term, raft.log.last_index + 1)
        return True

    def on_proposed(self) -> None:
        """Try again later if the Raft core has rejected the entry that ``tick`` asked for."""
        if self._raft.log.last_index < self._proposed[1]:
            self._proposed = (0, 0)

    def start_scan(self, now: int) -> None:
        """Scan the state, whose last applied entry is a ``SCAN_ENTRY``."""
        if self._interval_ns:
            self.close()
            self._scan, self._wants_scan = StateScan(self._applied), False
            self._schedule_scan()
            self._wake(now)

    def may_finish_scan(self, peer: NodeId, index: int) -> bool:
        """Return whether the result of *peer* for the scan at *index* is still to be expected."""
        scan, report = self.scans.get(peer), self._reports.get(peer)
        if peer not in self._heard_at or (scan is not None and scan.index >= index):
            return False
        return report is None or report.applied < index or report.is_scanning or report.wants_scan

    def on_restored(self, now: int) -> None:
        """Forget the scans and the dispute of the replaced state, and ask for a scan of the copy."""
        self.close()
        self.scans.pop(self._me, None)
        if self.is_disputed:
            self.is_disputed, self.rivals, self._stored_rivals = self.is_outvoted, (), None
        self.is_copy_in_doubt = self._interval_ns > 0
        self._wake(now)

    def close(self) -> None:
        """End the scan in progress, if any."""
        if self._scan is not None:
            self._scan.close()
            self._scan = None


def _hashes(report: StateReport) -> _Hashes:
    hashes: _Hashes = {(report.since, index): value for index, value in report.hashes}
    if report.scan is not None:
        hashes[_WHOLE_STATE, report.scan.index] = report.scan.digest
    return hashes


def _differences(own: _Hashes, other: _Hashes) -> list[tuple[int, int]]:
    return [covered for covered, value in own.items() if other.get(covered, value) != value]
