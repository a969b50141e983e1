"""Linearizable reads without a log entry: ReadIndex, batched by round.

To serve reads, the leader records its commit index and starts a numbered *round* of heartbeats. Followers echo the
round number in their replies. Leadership is confirmed once a majority has echoed this round or a later one. The number
comes from the leader's own counter, never from a caller's id, so an older reply cannot confirm a new round.

A member that forwards a read counts as having echoed the round, because its message is sent after the read began and
includes the member's term. If the leader and that member form a majority, as in a cluster of three, the read needs no
round.

A follower may have committed more than the leader knows of (``huton.core.raft.follower_commit``). Reads wait until the
leader has committed those entries too.

Source: Raft thesis §6.4.
"""

from __future__ import annotations

from huton.core.raft.effects import FailureReason, ReadReady, RequestRejected
from huton.core.raft.events import ReadIndex
from huton.core.raft.quorum import acknowledged_by_majority
from huton.core.raft.state import RaftState, ReadRound
from huton.core.raft.types import LEADER

READS_MAX: int = 65_536
"""Maximum number of reads waiting for the heartbeats that confirm leadership.

Further reads are rejected. Only a leader that cannot commit entries reaches this limit.
"""


def read_index(state: RaftState, now: int, event: ReadIndex) -> None:
    """Leader: queue the reads for the next round of heartbeats, which confirms that this node is still the leader.

    Answer forwarded reads at once if the leader and the member that forwarded them form a majority.
    """
    if _is_confirmed(state, event):
        state.effects.extend(ReadReady(id, state.commit_index) for id in event.requests)
        return
    capacity = max(0, READS_MAX - len(state.reads_waiting))
    state.reads_waiting.extend(event.requests[:capacity])
    # Reject the excess as a non-leader would: the requester waits and retries.
    state.effects.extend(
        RequestRejected(id, FailureReason.NOT_LEADER, state.leader) for id in event.requests[capacity:]
    )
    start_read_round(state)


def _is_confirmed(state: RaftState, event: ReadIndex) -> bool:
    """Return whether a forwarded read request by itself proves that this node is still the leader.

    It does if the requester sent it in the current term, and forms a majority with this node.
    """
    if event.requester is None or event.term != state.current_term or not _has_committed_in_term(state):
        return False
    if state.clock.gap_index > state.commit_index:
        return False
    if state.announced_durable_index > state.commit_index:
        return False
    return bool(acknowledged_by_majority(state.quorums, {state.id: 1, event.requester: 1}, 0))


def _has_committed_in_term(state: RaftState) -> bool:
    """Whether the leader has committed an entry of its own term (thesis §6.4, step 1)."""
    return state.log.term_at(state.commit_index) == state.current_term


def reject_reads(state: RaftState, now: int, event: ReadIndex) -> None:
    """Reject the reads, because only the leader knows the current commit index."""
    state.effects.extend(RequestRejected(id, FailureReason.NOT_LEADER, state.leader) for id in event.requests)


def start_read_round(state: RaftState) -> None:
    """Start a round of heartbeats to confirm leadership for all waiting reads, unless a round is in progress.

    A new leader first has to commit an entry of its own term. The heartbeats are sent at the end of the step.
    """
    if not state.reads_waiting or state.read_rounds:
        return
    if not _has_committed_in_term(state):
        return
    state.round += 1
    index = max(state.commit_index, state.announced_durable_index)
    index = max(index, state.clock.gap_index)
    state.read_rounds.append(ReadRound(state.round, index, tuple(state.reads_waiting)))
    state.reads_waiting.clear()
    confirm_read_rounds(state)


def confirm_read_rounds(state: RaftState) -> None:
    """Answer the reads for which a majority has confirmed this node's leadership by acknowledging its heartbeats.

    Then start the next round of heartbeats for the reads that are still waiting.
    """
    if not state.read_rounds or state.role is not LEADER:
        return
    if state.read_rounds[0].round > _confirmed_round(state):
        return
    if state.read_rounds[0].index > state.commit_index:
        return  # The requester would have to wait for this commit anyway, and would learn of it later.
    done = state.read_rounds.popleft()
    state.effects.extend(ReadReady(id, done.index) for id in done.requests)
    start_read_round(state)


def _confirmed_round(state: RaftState) -> int:
    """Leader: return the latest heartbeat round that a majority has acknowledged.

    The acknowledgements prove that this node was still the leader when that round started.
    """
    echoed = {peer: progress.round_acknowledged for peer, progress in state.progress.items()}
    echoed[state.id] = state.round
    return acknowledged_by_majority(state.quorums, echoed, 0)
