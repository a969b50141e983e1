"""Membership changes: adding, promoting, demoting and removing members, with joint consensus.

A configuration takes effect as soon as it is in a log (see ``configurations``), and the leader appends one at a time.
A change of more than one voter goes through a joint configuration, which needs majorities of both the old and the new
voters. Any leader that sees the joint configuration committed appends the final one.

If a change of voters cannot be committed, the cluster becomes unavailable. So the leader first sends a new round of
heartbeats, and appends the change only after majorities of the old and the new voters have replied. A member can still
fail later.

Source: Raft paper §6; thesis chapter 4; no change before the leader's own no-op is committed: "bug in single-server
membership changes", raft-dev, 2015.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import attrs

from huton.core.raft.configurations import AUTOPILOT_SINCE, BANNED_MAX, DECISIONS_MAX, encode_configuration
from huton.core.raft.effects import ChangeFinished, FailureReason, Removed
from huton.core.raft.events import CaughtUp, ChangeMembers, Receive
from huton.core.raft.leader_transfer import step_down_as_non_voter
from huton.core.raft.messages import Message, PreVoteReply
from huton.core.raft.progress import Inflights, Progress, ProgressState
from huton.core.raft.quorum import vote_result
from huton.core.raft.reads import confirm_read_rounds
from huton.core.raft.state import PendingChange, RaftState
from huton.core.raft.types import Configuration, Entry, EntryKind, Index, Member, MemberRole, NodeId, RequestId

MEMBERSHIP_CHANGES_SINCE: Final = 3
"""The first data version (format of log and state) that supports membership changes."""

CONFIRM_NS_MAX: Final = 750_000_000
"""Before a change of voters, the leader sends heartbeats and waits at most this long for the voters' replies.

If the election timeout is shorter, the leader waits only that long. Without enough replies, it refuses the change. The
refusal must arrive within 1 s, because a member that forwarded the request repeats it after that time.
"""

NON_MEMBERS_MAX: int = 64
"""The maximum number of removed nodes that can be waiting for this node to tell them that they were removed.

Further nodes have to ask again.
"""

CATCH_UP_FRACTION: Final = 0.75
"""A round of catching up lasts at most this fraction of an election timeout. It must outlast a learner's round trip."""

ROLE_AFTER_JOINT: Final = {
    MemberRole.VOTER: MemberRole.VOTER,
    MemberRole.ENTERING: MemberRole.VOTER,
    MemberRole.RETIRING: MemberRole.LEARNER,
    MemberRole.LEARNER: MemberRole.LEARNER,
    MemberRole.JOINING: MemberRole.JOINING,
}
"""Maps each role in a joint configuration to the role after it. Members with an unlisted role are removed."""


def is_change_in_progress(state: RaftState) -> bool:
    """Leader: return whether a new membership change has to wait.

    A new change has to wait in these cases:

    - The previous change has not finished.
    - Entries of earlier terms are not committed yet.
    - A leadership transfer is in progress. Its target must have the whole log and remain a voter.
    """
    return (
        state.transfer is not None
        or state.log.configurations.newest_index > state.commit_index
        # A pending promotion does not block other changes. They replace it, and a later heartbeat starts the promotion
        # again.
        or (state.pending_change is not None and state.pending_change.id is not None)
        or state.configuration.is_joint
        or state.log.term_at(state.commit_index) != state.current_term
    )


def handle_change_members(state: RaftState, now: int, event: ChangeMembers) -> None:
    """Leader: append a configuration with these members added, updated and removed, or reject the change."""
    configuration = state.configuration
    target = {member.id: member for member in configuration.members}
    unknown = [id for id in event.remove if target.pop(id, None) is None]
    # A repeated join request must not demote a member that is already a voter.
    target |= {
        member.id: member
        for member in event.put
        if not (member.part is MemberRole.JOINING and _is_voter(state, member))
    }
    new = attrs.evolve(configuration, members=tuple(sorted(target.values(), key=lambda member: member.id)))
    if new == configuration and not unknown and not is_change_in_progress(state):
        state.effects.append(ChangeFinished(event.id))
        return
    reason = _rejection_reason(state, new)
    if unknown and not is_change_in_progress(state):
        # During a change a missing member may come back, because its removal is not committed yet.
        reason = FailureReason.UNKNOWN_MEMBER
    if reason is not None:
        state.effects.append(ChangeFinished(event.id, reason))
        return
    if event.ban and new.version >= AUTOPILOT_SINCE:
        new = attrs.evolve(new, banned=(new.banned + event.remove)[-BANNED_MAX:])
    if event.decision is not None:
        new = attrs.evolve(new, decisions=(*new.decisions, event.decision)[-DECISIONS_MAX:])
    if new.quorums[0] == configuration.quorums[0]:
        _append_change(state, event.id, new)
    else:
        _start_confirmation(state, now, event.id, new)


def _append_change(state: RaftState, id: RequestId | None, new: Configuration) -> None:
    append_configuration(state, _joint_configuration(state.configuration, new))
    state.change_request = id


def _start_confirmation(state: RaftState, now: int, id: RequestId | None, new: Configuration) -> None:
    """Start a round of heartbeats to check that enough voters are reachable for the change to *new*.

    Refuse the change at once if too many voters are already known to be down.
    """
    timeout = min(state.config.election_timeout_ns, CONFIRM_NS_MAX)
    state.pending_change = PendingChange(id, new, state.round + 1, now + timeout)
    responsive = _responsive_members(state)
    if _has_both_quorums(state, new, responsive):
        state.round += 1  # The heartbeats leave at the end of this step.
    else:
        state.drop_pending_change(FailureReason.QUORUM_LOST, _unresponsive_voters(state, new, responsive))


def confirm_change(state: RaftState, pending: PendingChange) -> None:
    """Leader: append the *pending* membership change to the log once enough voters have proved reachable.

    Majorities of both the old and the new voters must have answered the heartbeats that were sent for this change.
    """
    if not _has_both_quorums(state, pending.new, _responsive_members(state, pending.round)):
        return
    state.pending_change = None
    # A leadership transfer may have begun since the request.
    reason = _rejection_reason(state, pending.new)
    if reason is None:
        _append_change(state, pending.id, pending.new)
    elif pending.id is not None:
        state.effects.append(ChangeFinished(pending.id, reason))


def expire_change(state: RaftState, now: int) -> None:
    """Leader: refuse the pending change of voters if too few voters have replied to the leader's heartbeats in time."""
    pending = state.pending_change
    if pending is not None and now >= pending.deadline:
        state.drop_pending_change(
            FailureReason.QUORUM_LOST,
            _unresponsive_voters(state, pending.new, _responsive_members(state, pending.round)),
        )


def _has_both_quorums(state: RaftState, new: Configuration, responsive: dict[NodeId, bool]) -> bool:
    return vote_result((state.quorums[0], new.quorums[0]), responsive) is True


def _unresponsive_voters(state: RaftState, new: Configuration, responsive: dict[NodeId, bool]) -> tuple[NodeId, ...]:
    return tuple(sorted({id for id in (*state.quorums[0], *new.quorums[0]) if id not in responsive}))


def _is_voter(state: RaftState, member: Member) -> bool:
    return member.id in state.log.configurations.quorums[0]


def reject_change(state: RaftState, now: int, event: ChangeMembers) -> None:
    """Reject a membership change, because this node is not the leader."""
    state.effects.append(ChangeFinished(event.id, FailureReason.NOT_LEADER))


def _rejection_reason(state: RaftState, new: Configuration) -> FailureReason | None:
    """Return why the cluster cannot change to the configuration *new* now, or None if it can."""
    if new.version < MEMBERSHIP_CHANGES_SINCE:
        return FailureReason.DATA_VERSION_TOO_OLD
    if is_change_in_progress(state):
        return FailureReason.CHANGE_PENDING
    old, voters = state.log.configurations.quorums[0], new.quorums[0]
    if any(not _has_caught_up(state, id) for id in voters if id not in old):
        return FailureReason.NOT_CAUGHT_UP
    return None if voters else FailureReason.QUORUM_LOST


def _responsive_members(state: RaftState, round: int = 0) -> dict[NodeId, bool]:
    """Return the members that have replied within the last election timeout.

    The leader numbers its rounds of heartbeats. Only replies to round *round* or a later one count.
    """
    timeout_ns = state.config.election_timeout_ns
    responsive = {
        peer: True
        for peer, progress in state.progress.items()
        if progress.data_version
        and state.cluster_time - progress.last_contact_at < timeout_ns
        and progress.round_acknowledged >= round
    }
    responsive[state.id] = True
    return responsive


def is_quorum_full(state: RaftState) -> bool:
    """Leader: return whether a voter is full, and the responsive voters that have disk space are no quorum.

    A command could not be committed then. It would block all later entries, including the change that replaces the full
    voter.
    """
    for peer, progress in state.progress.items():
        if progress.disk_full and peer in state.voters:
            writable = {id: id == state.id or not state.progress[id].disk_full for id in _responsive_members(state)}
            return vote_result(state.quorums, writable) is not True
    return False


def is_quorum_log_full(state: RaftState) -> bool:
    """Leader: return whether a command could only be committed in the space that is kept for membership changes."""
    full = [peer for peer, progress in state.progress.items() if progress.log_full and peer in state.voters]
    writable = {id: id not in full for id in _responsive_members(state)}
    return bool(full) and vote_result(state.quorums, writable) is not True


def _joint_configuration(old: Configuration, new: Configuration) -> Configuration:
    """Return the joint configuration between *old* and *new*, or *new* itself if at most one voter differs.

    A change of one voter needs no joint configuration, because every old majority overlaps every new majority
    (thesis §4.1).
    """
    before, after = set(old.quorums[0]), set(new.quorums[0])
    if len(before ^ after) <= 1:
        return new
    members = [attrs.evolve(member, part=_joint_role(member, before)) for member in new.members]
    remaining = {member.id for member in new.members}
    members += [
        attrs.evolve(member, part=MemberRole.LEAVING)
        for member in old.members
        if member.id in before and member.id not in remaining
    ]
    return attrs.evolve(new, members=tuple(sorted(members, key=lambda member: member.id)))


def _joint_role(member: Member, before: Collection[NodeId]) -> MemberRole:
    """Return the role of *member* during a joint configuration.

    *member* is given as it appears in the new configuration. *before* holds the voters of the old configuration.
    """
    if member.part is MemberRole.VOTER:
        return MemberRole.VOTER if member.id in before else MemberRole.ENTERING
    return MemberRole.RETIRING if member.id in before else member.part


def append_configuration(state: RaftState, configuration: Configuration) -> None:
    """Leader: append *configuration*, and replicate to its members from now on."""
    entry = Entry(state.current_term, EntryKind.CONFIGURATION, state.cluster_time, encode_configuration(configuration))
    state.append([entry])
    state.configuration_finalized = False
    state.pending_change = None
    state.progress = {
        peer: state.progress.get(peer) or new_progress(state, state.log.last_index) for peer in state.peers
    }
    for voter in state.other_voters:
        state.progress[voter].catch_up_index = Index(0)  # It would be outdated if the voter became a learner again.


def new_progress(state: RaftState, next_index: Index) -> Progress:
    """Return the initial progress of a follower whose log is assumed to end just before *next_index*."""
    config = state.config
    inflights = Inflights(config.inflight_messages_max, config.inflight_bytes_max)
    return Progress(inflights=inflights, next_index=next_index, last_contact_at=state.cluster_time)


def settle(state: RaftState) -> None:
    """Leader: complete the latest configuration change once it is committed.

    If the configuration is joint, append the final one. Otherwise report success, and step down if this node is no
    longer a voter.
    """
    configuration = state.configuration
    if state.log.configurations.newest_index > state.commit_index:
        return
    state.configuration_finalized = True
    # A read round may have been waiting for a member that is no longer a voter.
    confirm_read_rounds(state)
    if configuration.is_joint:
        roles = [(member, ROLE_AFTER_JOINT.get(member.part)) for member in configuration.members]
        members = tuple([attrs.evolve(member, part=role) for member, role in roles if role is not None])
        append_configuration(state, attrs.evolve(configuration, members=members))
        return
    state.finish_change()
    if state.id not in state.log.configurations.quorums[0]:
        step_down_as_non_voter(state)


def maybe_promote_learner(state: RaftState, now: int) -> None:
    """Leader: promote a joining member to voter if it has caught up. Called on every heartbeat.

    A member has caught up if it has stored everything that was committed when its current round began (thesis §4.2.1: a
    catch-up round must be shorter than an election). A new leader promotes no member until it has committed an entry of
    its own term, because it does not know the commit index before then.
    """
    learners = [member for member in state.configuration.members if member.part >= MemberRole.LEARNER]
    if not learners or state.log.term_at(state.commit_index) != state.current_term:
        return
    responsive = _responsive_members(state)
    joining = [member for member in learners if member.part is MemberRole.JOINING and member.id in responsive]
    ready = [member for member in joining if _has_caught_up(state, member.id)]
    round_ns = int(CATCH_UP_FRACTION * state.config.election_timeout_ns) - state.config.heartbeat_interval_ns
    for member in learners:
        progress = state.progress.get(member.id)
        if progress is not None and (
            not progress.catch_up_index or state.cluster_time > progress.catch_up_at + round_ns
        ):
            progress.catch_up_index, progress.catch_up_at = state.commit_index, state.cluster_time
    if ready and state.pending_change is None and not is_change_in_progress(state):
        voter = attrs.evolve(ready[0], part=MemberRole.VOTER)
        members = tuple([voter if member is ready[0] else member for member in state.configuration.members])
        _start_confirmation(state, now, None, attrs.evolve(state.configuration, members=members))


def has_caught_up(state: RaftState, peer: NodeId) -> bool:
    """Leader: return whether *peer* is a learner that could be promoted, or a voter that is replicating."""
    if peer in state.quorums[0]:
        return state.progress[peer].state is ProgressState.REPLICATE
    return _has_caught_up(state, peer)


def _has_caught_up(state: RaftState, id: NodeId) -> bool:
    progress = state.progress.get(id)
    return (
        progress is not None
        and progress.state is ProgressState.REPLICATE
        and 0 < progress.catch_up_index <= progress.match_index
    )


# ---------------------------------------------------------------------- removed members


def track_non_member(state: RaftState, peer: NodeId) -> None:
    """Handle a pre-vote from *peer*: if *peer* is not a member, queue a notice to tell it that it was removed.

    Without the notice, a removed node would campaign forever, because it gets no more entries. Any member may send the
    notice, because the removed node may be unable to reach the leader.

    Before this node sends the notice, it applies all committed entries. A lagging follower or a deposed leader could
    otherwise mistake a recently added *peer* for a removed one.
    """
    if peer not in state.non_members and len(state.non_members) < NON_MEMBERS_MAX and _is_non_member(state, peer):
        state.non_members[peer] = False
        _request_catch_up(state)


def notify_non_members(state: RaftState, now: int, event: CaughtUp) -> None:
    """Tell removed nodes that they are no longer members, now that this node has caught up with the cluster.

    A non-member that sends a pre-vote makes this node catch up, that is, apply all committed entries. Each node whose
    pre-vote arrived before this catch-up began is now notified, if it is still not a member.
    """
    for peer in [peer for peer, waits in state.non_members.items() if waits]:
        del state.non_members[peer]
        if event.in_time and _is_non_member(state, peer):
            reply = PreVoteReply(term=state.current_term, granted=False, removed_at=state.commit_index)
            if state.configuration.decisions and peer not in state.configuration.banned:
                reply = attrs.evolve(reply, may_rejoin=True)
            state.send_when_durable(peer, reply)
    _request_catch_up(state)


def _is_non_member(state: RaftState, peer: NodeId) -> bool:
    """Return whether *peer* is absent from the committed configuration and from all later ones."""
    since = state.log.configurations.since(state.commit_index)
    return not any(member.id == peer for configuration in since for member in configuration.members)


def _request_catch_up(state: RaftState) -> None:
    """Ask the driver to bring this node up to date (``CatchUp``), so that it can send its queued removal notices.

    Do nothing if a catch-up is already in progress.
    """
    if state.non_members and not state.is_catching_up:
        state.non_members = dict.fromkeys(state.non_members, True)
        state.request_catch_up()


def handle_removal_notice(state: RaftState, now: int, event: Receive[Message]) -> None:
    """Emit ``Removed`` if a pre-vote reply says that this node was removed from the cluster.

    Ignore the notice if this node knows of a later configuration change, or is in contact with a leader and so still a
    member. A node that waits to be added ignores it too, even if it has received the entries before its addition.
    The sender need not be a known member, because all members may have been replaced.
    """
    reply = event.message
    assert isinstance(reply, PreVoteReply)
    if not reply.removed_at or state.has_recent_leader(now):
        return
    # A configuration that precedes the log dates from ``base_index`` or earlier.
    changed_at = state.log.configurations.newest_index or state.log.base_index
    if reply.removed_at >= changed_at and (state.config.was_admitted or state.log.configurations.has_member(state.id)):
        state.effects.append(Removed(reply.removed_at, reply.may_rejoin and not _predates_bans(state)))


def _predates_bans(state: RaftState) -> bool:
    """Return whether this node last knew itself as a member before clusters recorded whom operators removed."""
    return state.configuration.version < AUTOPILOT_SINCE and state.log.configurations.has_member(state.id)
