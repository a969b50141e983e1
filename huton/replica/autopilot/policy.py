"""The autopilot policy: pure functions of what the leader knows about the members.

A learner and the voter that it replaces swap their roles in one change, so no decision lowers the number of voters.
"""

from __future__ import annotations

from typing import Final

import attrs

from huton.raft.types import Decision, DecisionKind, NodeId
from huton.wire.bootstrap import MEMBERS_MAX

__all__ = ["FAILED_TIMEOUTS", "ClusterView", "MemberView", "decide", "is_ready", "may_stop"]

FAILED_TIMEOUTS: Final = 5
"""A member counts as failed after this many election timeouts of silence."""

MEMBERS_KEPT_MAX: Final = MEMBERS_MAX - 16
"""Above this number of members, failed learners are removed early, so that new nodes can join."""


@attrs.frozen(kw_only=True)
class MemberView:
    """The leader's knowledge of one member.

    Attributes:
        silent_ns: the time since its last reply, or since the leader's election.
        is_connected: whether the leader has a connection to it.
        is_up: whether it is connected, and has replied within the last election timeout.
        is_caught_up: whether it is up and keeps pace with the log.
        is_stopping: whether it has announced a graceful stop.
        may_vote: whether it has autopilot and disk space; None while a new leader still waits for its report.
    """

    id: NodeId
    silent_ns: int = 0
    is_connected: bool = True
    is_up: bool = True
    is_caught_up: bool = True
    is_stopping: bool = False
    may_vote: bool | None = True


@attrs.frozen(kw_only=True)
class ClusterView:
    """The leader's knowledge of the cluster while no membership change is in progress.

    Attributes:
        now: the cluster time.
        expect: the number of voters to keep.
        failed_ns, remove_ns: the silence after which a voter is replaced, and a learner is removed.
    """

    now: int
    expect: int
    failed_ns: int
    remove_ns: int
    leader: NodeId
    voters: tuple[MemberView, ...]
    learners: tuple[MemberView, ...]


def decide(view: ClusterView) -> Decision | None:
    """Return the next membership change, or None if none is due."""
    return _change_voters(view) or _remove_learner(view)


def is_ready(view: ClusterView, member: MemberView, waited_ns: int) -> bool:
    """Return whether a deployment may stop the next member, now that *member* has been waiting for *waited_ns*.

    A voter may have been killed just before *member* started. So each voter must have replied since then, or have been
    replaced. Without a successor there is nothing to wait for, and a degraded cluster must keep serving.
    """
    if not member.is_caught_up or _change_voters(view) is not None:
        return False
    return not _successors(view) or all(voter.is_up and voter.silent_ns <= waited_ns for voter in view.voters)


def may_stop(view: ClusterView, member: MemberView) -> bool:
    """Return whether the stopping *member* has no vote, or has no learner to hand it to."""
    if member not in view.voters:
        return True
    return not any(_is_willing(learner) or _is_awaited(view, learner) for learner in view.learners)


def _is_awaited(view: ClusterView, learner: MemberView) -> bool:
    """Return whether *learner* may soon be able to take a vote. A slow disk can delay its replies to a new leader."""
    has_declined = learner.may_vote is False or learner.is_stopping
    return learner.is_connected and learner.silent_ns < view.failed_ns and not has_declined


def _is_willing(learner: MemberView) -> bool:
    return learner.is_up and learner.may_vote is True and not learner.is_stopping


def _successors(view: ClusterView) -> list[NodeId]:
    return [learner.id for learner in view.learners if _is_willing(learner) and learner.is_caught_up]


def _departing_voters(view: ClusterView) -> list[MemberView]:
    """Return the voters that need a successor. The leader comes last, because its departure takes an election."""
    departing = [voter for voter in view.voters if voter.is_stopping or voter.silent_ns >= view.failed_ns]
    return sorted(departing, key=lambda voter: voter.id == view.leader)


def _change_voters(view: ClusterView) -> Decision | None:
    voters, departing, successors = view.voters, _departing_voters(view), _successors(view)
    if not successors:
        return None
    if departing:
        kind = DecisionKind.REPLACE_STOPPING if departing[0].is_stopping else DecisionKind.REPLACE_SILENT
        return Decision(kind, view.now, successors[0], departing[0].id)
    # Two voters stop if either fails, so a sole voter waits until it can go on to three.
    if len(voters) < view.expect and len(voters) + len(successors) >= min(view.expect, 3):
        return Decision(DecisionKind.PROMOTE, view.now, successors[0])
    return None


def _remove_learner(view: ClusterView) -> Decision | None:
    if not view.learners:
        return None
    learner = max(view.learners, key=lambda each: each.silent_ns)
    if learner.silent_ns < view.failed_ns:
        return None
    if learner.silent_ns >= view.remove_ns:
        return Decision(DecisionKind.REMOVE_SILENT, view.now, learner.id)
    if len(view.voters) + len(view.learners) > MEMBERS_KEPT_MAX:
        return Decision(DecisionKind.REMOVE_FOR_SPACE, view.now, learner.id)
    return None
