"""The rules for a leader's decisions: it has a reason for each refusal, transfer and promotion, and omits none.

``PacingRules`` applies them. Callers retry a refused request, so a needless refusal breaks no other rule.
"""

from __future__ import annotations

from collections.abc import Collection

from huton.raft.effects import ChangeFinished, FailureReason
from huton.raft.events import ChangeMembers, PeerUnreachable, Timeout, TransferLeadership
from huton.raft.leader_transfer import LEADER_TRANSFER_SINCE, SLOW_DISK_DIVISOR, TARGET_SPEEDUP_MIN
from huton.raft.membership import CATCH_UP_FRACTION, CONFIRM_NS_MAX, MEMBERSHIP_CHANGES_SINCE
from huton.raft.messages import AppendEntriesReply
from huton.raft.progress import ProgressState
from huton.raft.state import RaftState
from huton.raft.types import MemberRole, NodeId, RequestId
from huton.sim.observation.raft_copies import RaftCopy, RaftStep
from huton.sim.reference_quorum import voter_sets
from huton.sim.violation import require

__all__ = ["caught_up_learners", "check_decisions", "have_quorums", "responsive_followers", "was_busy"]


def check_decisions(step: RaftStep, *, has_autopilot: bool) -> None:
    """Check a step in which the member keeps leading. Raises ``BrokenStepRule``."""
    state, old, new, cause = step.state, step.old, step.new, step.cause
    if type(cause) is AppendEntriesReply:
        if step.sender in old.followers and step.sender in new.followers:
            _check_reply(step, cause)
    elif type(cause) is ChangeMembers:
        _check_change(step, cause)
    elif type(cause) is TransferLeadership and cause.to != state.id:
        _check_requested_transfer(step, cause)
    elif type(cause) is PeerUnreachable:
        require(cause.peer not in responsive_followers(state), "a disconnected follower must count as silent")
    elif type(cause) is Timeout and not has_autopilot:
        if old.quorum_deadline != new.quorum_deadline:
            _check_own_transfer(step)
        is_undisturbed = old.transfer is new.transfer and old.pending_change in (None, new.pending_change)
        if old.heartbeat_deadline != new.heartbeat_deadline and is_undisturbed:
            _check_promotion(step)
            _check_upgrade(step)
    if new.configuration is not old.configuration:
        voters, old_voters = voter_sets(new.configuration)
        changed = [id for id in (*voters, *old_voters) if (id in voters) != (id in old_voters)]
        require(len(changed) != 1, "a change of one voter needs no joint configuration")
    if new.pending_change is not None and new.pending_change is not old.pending_change:
        for limit_ns in (CONFIRM_NS_MAX, state.config.election_timeout_ns):
            require(new.pending_change.deadline <= step.now + limit_ns, "a change must not wait long for its quorums")


def responsive_followers(state: RaftState) -> list[NodeId]:
    """Return the followers that have replied within the last election timeout, on a connection that still exists."""
    since = state.cluster_time - state.config.election_timeout_ns
    return [peer for peer, each in state.progress.items() if each.data_version and each.last_contact_at > since]


def was_busy(step: RaftStep) -> bool:
    """Return whether an election, a transfer or a requested change was unfinished before the step."""
    old = step.old
    is_settled = old.configuration_index <= old.commit_index and step.state.log.term_at(old.commit_index) == old.term
    return not is_settled or bool(old.transfer or (old.pending_change and old.pending_change.id is not None))


def _refusal(step: RaftStep, id: RequestId) -> FailureReason | None:
    reasons = [each.reason for each in step.effects if type(each) is ChangeFinished and each.id == id]
    return reasons[0] if reasons else None


def have_quorums(step: RaftStep, voters: Collection[NodeId]) -> bool:
    """Return whether majorities of the old voters and of *voters* are responsive."""
    present = [step.state.id, *responsive_followers(step.state)]
    groups = list(voters), list(step.old.configuration.voters)
    return all(2 * len([id for id in group if id in present]) > len(group) for group in groups)


def caught_up_learners(old: RaftCopy) -> list[NodeId]:
    """Return the followers that have reached the goal of their round of catching up."""
    replicating = [id for id, each in old.followers.items() if each.is_replicating]
    return [id for id in replicating if old.followers[id].catch_up_index in range(1, old.peers[id][0] + 1)]


def _check_change(step: RaftStep, request: ChangeMembers) -> None:
    before, reason = step.old.configuration, _refusal(step, request.id)
    members = {each.id: each for each in before.members if each.id not in request.remove}
    for each in request.put:
        if each.part is not MemberRole.JOINING or each.id not in before.voters:
            members[each.id] = each
    voters = [id for id, each in members.items() if each.part is MemberRole.VOTER]
    is_same = members == {each.id: each for each in before.members}
    removed = [each for each in before.members if each.id in request.remove]
    holds = {
        FailureReason.DATA_VERSION_TOO_OLD: before.version < MEMBERSHIP_CHANGES_SINCE
        and (not is_same or was_busy(step)),
        FailureReason.CHANGE_PENDING: was_busy(step),
        FailureReason.UNKNOWN_MEMBER: len(removed) < len(request.remove) and not was_busy(step),
        FailureReason.NOT_CAUGHT_UP: any(
            id not in before.voters and id not in caught_up_learners(step.old) for id in voters
        ),
        FailureReason.QUORUM_LOST: sorted(voters) != sorted(before.voters) and not have_quorums(step, voters),
    }
    reasons = [each for each in holds if holds[each]]
    require(reason in reasons if reasons else reason is None, f"a change ends with {reason}, but not {reasons}")
    if reason is None:
        pending = step.new.pending_change
        target = pending.new if pending is not None and pending.id == request.id else step.new.configuration
        require(members == {each.id: each for each in target.members}, "a change must have the requested effect")
        require(not is_same or target is before, "a change without an effect must not be appended")
        require(request.ban or target.banned == before.banned, "only a request may ban a member")


def _successors(step: RaftStep) -> list[NodeId]:
    """Return the followers that could take over now."""
    state, old = step.state, step.old
    if old.transfer is not None or old.configuration.is_joint:
        return []
    voters = [id for id in responsive_followers(state) if id in old.configuration.voters]
    healthy = [id for id in voters if old.followers[id].is_replicating and not state.progress[id].disk_full]
    return [id for id in healthy if state.progress[id].data_version >= LEADER_TRANSFER_SINCE]


def _check_target(step: RaftStep, ranks: dict[NodeId, int]) -> None:
    """Check that a transfer starts exactly if *ranks* has a follower, and that none ranks above its target."""
    transfer = step.new.transfer
    if transfer is None or transfer is step.old.transfer:
        require(not ranks, "a leader must hand over if it has a reason and a healthy voter")
    else:
        require(transfer.to in ranks, "a transfer needs a reason and a healthy voter")
        require(ranks[transfer.to] == max(ranks.values()), "the best follower must take over")


def _check_requested_transfer(step: RaftStep, request: TransferLeadership) -> None:
    _check_target(step, {id: step.old.peers[id][0] for id in _successors(step) if request.to in (None, id)})


def _check_own_transfer(step: RaftStep) -> None:
    state, latency_ns = step.state, step.state.durability.write_latency_ns
    is_slow = latency_ns > state.config.election_timeout_ns // SLOW_DISK_DIVISOR and step.now >= state.next_transfer_at
    ranks: dict[NodeId, int] = {}
    for id in _successors(step):
        if state.disk_full:
            ranks[id] = state.progress[id].match_index
        elif is_slow and state.progress[id].latency_ns in range(1, latency_ns // TARGET_SPEEDUP_MIN + 1):
            ranks[id] = -state.progress[id].latency_ns
    _check_target(step, ranks)


def _check_promotion(step: RaftStep) -> None:
    state, old, new = step.state, step.old, step.new
    learners = [each for each in old.configuration.members if each.part in (MemberRole.JOINING, MemberRole.LEARNER)]
    if not learners or new.configuration is not old.configuration:
        return
    ready = [id for id in caught_up_learners(step.old) if id in responsive_followers(state)]
    is_due = any(
        each.part is MemberRole.JOINING and each.id in ready and have_quorums(step, [*state.voters, each.id])
        for each in learners
    )
    is_due = is_due and old.pending_change is None and not was_busy(step)
    require(is_due == (new.pending_change is not old.pending_change), "exactly a member that has caught up is promoted")
    for id in [each.id for each in learners if each.id != state.id]:
        before, after = old.followers[id], new.followers[id]
        if state.log.term_at(state.commit_index) != state.current_term:
            require(not after.catch_up_index, "a round of catching up needs the current commit index")
            continue
        ends_at = before.catch_up_at + int(CATCH_UP_FRACTION * state.config.election_timeout_ns)
        lasts = before.catch_up_index and state.cluster_time + state.config.heartbeat_interval_ns <= ends_at
        expected = before.catch_up_at if lasts else state.cluster_time
        require(after.catch_up_at == expected, "a round of catching up must end at its last heartbeat")


def _check_upgrade(step: RaftStep) -> None:
    state, version = step.state, step.old.configuration.version
    if step.new.configuration is not step.old.configuration:
        require(state.configuration.version > version, "a heartbeat may only raise the data version")
        require(not (state.disk_full or was_busy(step)), "an upgrade must wait for disk space and for other changes")


def _check_reply(step: RaftStep, reply: AppendEntriesReply) -> None:
    state, peer = step.state, step.sender
    before, after, progress = step.old.followers[peer], step.new.followers[peer], state.progress[peer]
    if reply.round < progress.restart_round or min(before.next_index, after.next_index) <= state.log.base_index:
        return
    if reply.success:
        needs_snapshot = before.state is ProgressState.SNAPSHOT and reply.index + 1 < before.next_index
        require(after.is_replicating != needs_snapshot, "a match must end probing, unless it precedes the snapshot")
        require(after.next_index >= before.next_index, "an acknowledgement must not make the leader repeat entries")
        index, sent_at = before.latency_sample
        low = high = before.latency_ns
        if step.old.peers[peer][0] < index <= reply.index:
            sample_ns = step.now - sent_at or 1
            low, high = sorted([before.latency_ns or sample_ns, sample_ns])
        require(low <= after.latency_ns <= high, "a follower's latency must move towards each measurement")
        return
    is_overtaken = (
        progress.match_index > min(reply.index - 1, reply.hint_index) or reply.round < progress.snapshot_round
    )
    if is_overtaken or before.state is ProgressState.SNAPSHOT or reply.index > step.old.last_entry[0]:
        is_ignored = after.state is before.state and after.next_index >= before.next_index
        require(is_ignored, "an outdated rejection must be ignored")
    elif (before.is_replicating or reply.index + 1 == before.next_index) and after.state is not ProgressState.SNAPSHOT:
        require(not after.is_replicating, "a rejection must stop the pipeline")
        require(
            after.next_index <= max(reply.hint_index, state.log.base_index) + 1,
            "the next probe must follow the follower's hint",
        )
