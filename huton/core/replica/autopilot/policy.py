"""The autopilot policy: pure functions of what the leader knows about the members.

A learner and the voter that it replaces swap their roles in one change. The number of voters falls only if all running
members expect fewer.
"""

from __future__ import annotations

from typing import Final

import attrs

from huton.core.raft.types import Decision, DecisionKind, NodeId
from huton.core.wire.bootstrap import MEMBERS_MAX

FAILED_TIMEOUTS: Final = 5
"""A member counts as failed after this many election timeouts of silence."""

MEMBERS_KEPT_MAX: Final = MEMBERS_MAX - 16
"""Above this number of members, failed learners are removed early, so that new nodes can join."""


@attrs.frozen(kw_only=True)
class MemberView:
    """The leader's knowledge of one member.

    Attributes:
        silent_ns: the time since its last reply, or since the leader's election.
        earlier_silent_ns: if it has not replied to this leader, for how long it had been silent under earlier ones.
        reported_ns: the time since the leader first heard of its current phase.
        is_connected: whether the leader has a connection to it.
        is_up: whether it is connected, and has replied within the last election timeout.
        is_caught_up: whether it is up and keeps pace with the log.
        is_stopping: whether it has announced a graceful stop.
        is_full: whether it is out of disk space.
        may_vote: whether it has autopilot; None while a new leader still waits for its report.
        expect: the number of voters that it is configured to keep; 0 if unknown.
    """

    id: NodeId
    silent_ns: int = 0
    earlier_silent_ns: int = 0
    reported_ns: int = 0
    is_connected: bool = True
    is_up: bool = True
    is_caught_up: bool = True
    is_stopping: bool = False
    is_full: bool = False
    may_vote: bool | None = True
    expect: int = 0

    @property
    def total_silent_ns(self) -> int:
        return self.silent_ns + self.earlier_silent_ns


@attrs.frozen(kw_only=True)
class ClusterView:
    """The leader's knowledge of the cluster while no membership change is in progress.

    Attributes:
        now: the cluster time.
        expect: the leader's setting, which applies if no member keeps running.
        timeout_ns: the election timeout.
        failed_ns, remove_ns: the silence after which a voter is replaced, and a learner is removed.
    """

    now: int
    expect: int
    timeout_ns: int
    failed_ns: int
    remove_ns: int
    leader: NodeId
    voters: tuple[MemberView, ...]
    learners: tuple[MemberView, ...]


def decide(view: ClusterView) -> Decision | None:
    """Return the next membership change, or None if none is due."""
    return _change_voters(view) or _remove_learner(view)


def find_obstacle(view: ClusterView, member: MemberView, waited_ns: int) -> str:
    """Return what the starting *member* must still wait for after *waited_ns*, or "" if the next member may stop.

    A voter may have been killed just before *member* started. So each voter must have replied since then, or have lost
    its vote. If that is impossible, there is nothing to wait for, and a degraded cluster must keep serving.

    The text names no member, because the readiness probe needs no credentials.
    """
    if member.is_full and not is_cluster_full(view):
        return "disk space, because this node's disk or quota is too full for a voter"
    if not member.is_caught_up:
        return "this node to catch up with the leader"
    if _change_voters(view) is not None:
        return "a change of voters"
    can_change = _successors(view) or len(view.voters) > _expected_voters(view)
    if can_change and not _have_voters_replied(view, waited_ns):
        return "a voter to reply or to be replaced"
    return ""


def is_cluster_full(view: ClusterView) -> bool:
    """Return whether full disks have stopped writes. A full member must then become ready, to serve deletes."""
    return 2 * sum([voter.is_full for voter in view.voters]) >= len(view.voters)


def may_stop(view: ClusterView, member: MemberView) -> bool:
    """Return whether the stopping *member* has no vote, or cannot give it up."""
    if member not in view.voters:
        return True
    has_successor = any(_is_willing(learner) or _is_awaited(view, learner) for learner in view.learners)
    return not (has_successor or _has_surplus(view))


def _is_awaited(view: ClusterView, learner: MemberView) -> bool:
    """Return whether *learner* may soon be able to take a vote. A slow disk can delay its replies to a new leader."""
    has_declined = learner.may_vote is False or learner.is_stopping
    return learner.is_connected and learner.silent_ns < view.failed_ns and not has_declined


def _is_willing(learner: MemberView) -> bool:
    return learner.is_up and learner.may_vote is True and not learner.is_stopping


def _successors(view: ClusterView) -> list[MemberView]:
    """Return the learners that can take a vote, those with disk space first."""
    successors = [learner for learner in view.learners if _is_willing(learner) and learner.is_caught_up]
    return sorted(successors, key=lambda learner: learner.is_full)


def _have_voters_replied(view: ClusterView, within_ns: int) -> bool:
    return all(voter.is_up and voter.silent_ns <= within_ns for voter in view.voters)


def _has_failed(view: ClusterView, member: MemberView) -> bool:
    """What earlier leaders have observed may be outdated, so *member* first gets the time to reply to this one."""
    return member.silent_ns >= view.timeout_ns and member.total_silent_ns >= view.failed_ns


def _is_departing(view: ClusterView, member: MemberView) -> bool:
    return member.is_stopping or _has_failed(view, member)


def _settings(view: ClusterView) -> list[int]:
    return [member.expect for member in (*view.voters, *view.learners) if not _is_departing(view, member)]


def _expected_voters(view: ClusterView) -> int:
    """Return the highest setting, so that a change of leader does not change the result."""
    return max(_settings(view), default=0) or view.expect


def _has_surplus(view: ClusterView) -> bool:
    settings = _settings(view)
    return min(settings, default=0) > 0 and max(settings) < len(view.voters)


def _change_voters(view: ClusterView) -> Decision | None:
    # The leader comes last, because its departure takes an election.
    voters = [voter for voter in view.voters if voter.id != view.leader]
    voters += [voter for voter in view.voters if voter.id == view.leader]
    if _has_surplus(view):
        weakest = max(voters, key=lambda each: (not each.is_up, each.is_stopping, each.is_full, not each.is_caught_up))
        return Decision(DecisionKind.REPLACE_SILENT, view.now, NodeId(""), weakest.id)
    successors = _successors(view)
    departing = [voter for voter in voters if _is_departing(view, voter)]
    if successors and departing:
        # Even a full successor keeps the quorum for elections, reads and deletes.
        kind = DecisionKind.REPLACE_STOPPING if departing[0].is_stopping else DecisionKind.REPLACE_SILENT
        return Decision(kind, view.now, successors[0].id, departing[0].id)
    if not is_cluster_full(view):
        successors = [learner for learner in successors if not learner.is_full]
    # A voter may have been killed just before the successor started. The successor must then take that vote.
    if not successors or not _have_voters_replied(view, successors[0].reported_ns):
        return None
    # Two voters stop if either fails, so a sole voter waits until it can go on to three.
    expect = _expected_voters(view)
    if len(voters) < expect and len(voters) + len(successors) >= min(expect, 3):
        return Decision(DecisionKind.PROMOTE, view.now, successors[0].id)
    full = [voter for voter in voters if voter.is_full]
    if full and not successors[0].is_full:
        return Decision(DecisionKind.PROMOTE, view.now, successors[0].id, full[0].id)
    return None


def _remove_learner(view: ClusterView) -> Decision | None:
    failed = [learner for learner in view.learners if _has_failed(view, learner)]
    if not failed:
        return None
    learner = max(failed, key=lambda each: each.total_silent_ns)
    if learner.total_silent_ns >= view.remove_ns:
        return Decision(DecisionKind.REMOVE_SILENT, view.now, learner.id)
    if len(view.voters) + len(view.learners) > MEMBERS_KEPT_MAX:
        return Decision(DecisionKind.REMOVE_FOR_SPACE, view.now, learner.id)
    return None
