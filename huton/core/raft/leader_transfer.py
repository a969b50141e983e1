"""Transfer leadership to another voter without waiting for an election timeout.

A leader does this in three cases: a caller requests it, the leader is removed from the cluster, or the leader's disk is
full or slow. The leader first replicates its whole log to the target. New commands are held meanwhile, and then go to
the node that leads afterwards. Membership cannot change during a transfer, and a transfer cannot start in a joint
configuration.

Source: Raft thesis §3.10.
"""

from __future__ import annotations

from typing import Final

from huton.core.raft.effects import ChangeFinished, FailureReason
from huton.core.raft.events import TransferLeadership
from huton.core.raft.messages import TimeoutNow
from huton.core.raft.progress import Progress, ProgressState
from huton.core.raft.state import LeaderTransfer, RaftState
from huton.core.raft.types import NodeId, RequestId

LEADER_TRANSFER_SINCE: Final = 3
"""The data version (format of log and state) that implies support for leadership transfer.

Members that can read this version also support the ``TimeoutNow`` message.
"""

SLOW_DISK_DIVISOR: Final = 20
"""A disk is slow if a write takes longer than 1/20 of an election timeout."""

TARGET_SPEEDUP_MIN: Final = 4
"""A leader with a slow disk only transfers leadership to a follower that stores entries this many times as fast as the
leader does. The follower's time includes the network delay. The margin keeps leadership from moving back.
"""


RETRY_ELECTION_TIMEOUTS: Final = 60
"""After a failed transfer, a leader with a slow disk waits this many election timeouts before it retries."""


def handle_transfer_leadership(state: RaftState, now: int, event: TransferLeadership) -> None:
    """Leader: start a transfer to ``event.to``, or by default to the most up-to-date voter."""
    if event.to == state.id:
        state.effects.append(ChangeFinished(event.id))
        return
    target = event.to if event.to is not None else _pick_transfer_target(state)
    if state.transfer is not None or state.configuration.is_joint:
        reason = FailureReason.CHANGE_PENDING
    elif target is None or not _can_transfer_to(state, target):
        reason = FailureReason.UNKNOWN_MEMBER
    else:
        _start_transfer(state, now, target, event)
        return
    state.effects.append(ChangeFinished(event.id, reason))


def reject_transfer(state: RaftState, now: int, event: TransferLeadership) -> None:
    """Reject a leadership transfer, because this node is not the leader."""
    state.effects.append(ChangeFinished(event.id, FailureReason.NOT_LEADER))


def _can_transfer_to(state: RaftState, peer: NodeId) -> bool:
    """Return whether *peer* is a healthy voter that runs a version that supports leadership transfer."""
    return _is_healthy_voter(state, peer) and state.progress[peer].data_version >= LEADER_TRANSFER_SINCE


def _is_healthy_voter(state: RaftState, peer: NodeId) -> bool:
    """Return whether *peer* is a voter that has disk space, is replicating, and has replied recently."""
    progress = state.progress.get(peer)
    return (
        progress is not None
        and peer in state.log.configurations.quorums[0]
        and not progress.disk_full
        and progress.state is ProgressState.REPLICATE
        and state.cluster_time - progress.last_contact_at < state.config.election_timeout_ns
    )


def _pick_transfer_target(state: RaftState) -> NodeId | None:
    """Return the eligible voter with the highest match index; the lowest id breaks a tie."""
    candidates = [
        (-progress.match_index, peer) for peer, progress in state.progress.items() if _can_transfer_to(state, peer)
    ]
    return min(candidates)[1] if candidates else None


def abort_transfer(state: RaftState, now: int) -> list[tuple[RequestId, bytes]]:
    """Leader: abort a leadership transfer that has timed out.

    Return the commands that arrived during the transfer, which the leader held back instead of appending them.
    """
    transfer, state.transfer = state.transfer, None
    assert transfer is not None
    if transfer.id is not None:
        state.effects.append(ChangeFinished(transfer.id, FailureReason.TIMED_OUT))
    state.next_transfer_at = now + RETRY_ELECTION_TIMEOUTS * state.config.election_timeout_ns
    return transfer.held


def _start_transfer(state: RaftState, now: int, target: NodeId, event: TransferLeadership | None) -> None:
    deadline = now + state.config.election_timeout_ns
    state.transfer = LeaderTransfer(target, deadline, None if event is None else event.id)
    send_timeout_now_if_ready(state, target, state.progress[target])


def send_timeout_now_if_ready(state: RaftState, peer: NodeId, progress: Progress) -> None:
    """Leader: send ``TimeoutNow`` to *peer* if it is the transfer target and has the whole log."""
    transfer = state.transfer
    if (
        transfer is None
        or transfer.timeout_now_sent
        or transfer.to != peer
        or progress.match_index < state.log.last_index
    ):
        return
    transfer.timeout_now_sent = True
    state.send_when_durable(peer, TimeoutNow(term=state.current_term))


def step_down_as_non_voter(state: RaftState) -> None:
    """Leader: step down because this node is no longer a voter, and ask a voter to campaign."""
    # Two simultaneous campaigns would split the vote.
    target = _pick_transfer_target(state) if state.transfer is None or not state.transfer.timeout_now_sent else None
    if target is not None:
        state.send_when_durable(target, TimeoutNow(term=state.current_term))
    assert state.stepped_at is not None
    state.become_follower(state.stepped_at, state.current_term, None)
    if all(member.id != state.id for member in state.configuration.members):
        # Campaign soon: this node only learns of its removal by requesting votes, and its callers wait until then.
        state.election_deadline = state.stepped_at + state.config.heartbeat_interval_ns


def transfer_if_disk_full(state: RaftState, now: int) -> None:
    """Leader: if the local disk is full, transfer leadership to a member that has space.

    Called when the disk fills up and once per election timeout. If no member has space, the leader keeps serving reads
    and rejects commands.
    """
    if not state.disk_full or state.transfer is not None or state.configuration.is_joint:
        return
    target = _pick_transfer_target(state)
    if target is not None:
        _start_transfer(state, now, target, None)
    elif any(_is_healthy_voter(state, peer) for peer in state.progress):
        # The voters with disk space are too old to support TimeoutNow, so just step down. They will campaign first,
        # because a member with a full disk has a longer election timeout.
        state.become_follower(now, state.current_term, None)


def transfer_if_disk_slow(state: RaftState, now: int) -> None:
    """Leader: transfer leadership if the local disk is slow and a follower is much faster.

    Called once per election timeout. A slow disk delays every write, because the leader applies an entry and replies
    only after the entry is locally durable (rule R7 in docs/internals/disk.md).
    """
    local_latency_ns = state.durability.write_latency_ns
    if local_latency_ns * SLOW_DISK_DIVISOR <= state.config.election_timeout_ns or now < state.next_transfer_at:
        return
    if state.transfer is not None or state.configuration.is_joint:
        return
    faster = [
        (progress.latency_ns, peer)
        for peer, progress in state.progress.items()
        if 0 < progress.latency_ns * TARGET_SPEEDUP_MIN <= local_latency_ns and _can_transfer_to(state, peer)
    ]
    if faster:
        _start_transfer(state, now, min(faster)[1], None)
