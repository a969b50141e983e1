"""Follower commit: a follower that forms a majority with the leader commits its forwarded writes itself.

    follower ── the write ──► leader ── AppendEntries ──► follower     both write it to their disks
                              leader ── Stored ─────────► follower     once it is durable on the leader

The follower then needs one round trip to the leader, whereas waiting for the leader's commit index takes two. This is
safe because an entry of the leader's term is committed once it is durable on a majority (§5.4.2), whichever node counts
the copies.

A follower may therefore know of a commit before the leader does. Later reads must see that write. So the leader delays
reads until it has itself committed the highest index that it has sent in a ``Stored`` message
(``announced_durable_index``; see ``huton.core.raft.reads``). A member that restarts from an old copy of its disk relies
on such a read to recover the writes that it has committed (``huton.core.raft.copies``).

Source: Paxos learners, which count acceptors themselves (Lamport, "Paxos Made Simple", §2.3).
"""

from __future__ import annotations

from huton.core.raft.apply import commit
from huton.core.raft.events import Receive
from huton.core.raft.messages import Message, Stored
from huton.core.raft.quorum import acknowledged_by_majority
from huton.core.raft.state import RaftState
from huton.core.raft.types import NodeId


def announce_durable_index(state: RaftState) -> None:
    """Leader: send ``Stored`` to the followers that asked to be told when the leader has synced their forwarded writes.

    The message is only sent for entries that are not committed yet.
    """
    for peer, index in tuple(state.durable_subscribers.items()):
        if index > state.durability.index:
            continue
        del state.durable_subscribers[peer]
        progress = state.progress.get(peer)
        if (
            index > state.commit_index
            and progress is not None
            and not progress.disk_full
            and _is_quorum_with(state, peer)
        ):
            state.announced_durable_index = max(state.announced_durable_index, index)
            state.send(peer, Stored(term=state.current_term, index=index))


def handle_leader_durable(state: RaftState, now: int, event: Receive[Message]) -> None:
    """Follower: record the index up to which the leader's log is durable.

    Ignore the announcement if this follower has not yet received the entries up to that index.
    """
    message = event.message
    assert isinstance(message, Stored)
    if event.sender == state.leader and message.index <= state.matched:
        if message.index > state.leader_durable_index:
            state.leader_durable_index = message.index
        commit_with_leader(state)


def commit_with_leader(state: RaftState) -> None:
    """Follower: commit the entries that are durable both on this node and on the leader.

    This requires that the last of those entries is from the current term, and that the two nodes form a majority.
    """
    index = min(state.leader_durable_index, state.durability.index)
    if (
        state.leader is not None
        and state.log.term_at(index) == state.current_term
        and _is_quorum_with(state, state.leader)
    ):
        commit(state, index)


def _is_quorum_with(state: RaftState, other: NodeId) -> bool:
    """Return whether this member and *other* form a majority, and all membership changes are committed."""
    if state.log.configurations.newest_index > state.commit_index:
        return False
    return state.log.configurations.are_majority(state.config.id, other)


def is_commit_blocked_by_full_disks(state: RaftState) -> bool:
    """Leader: return whether full disks keep the leader from committing an entry that reads are waiting for.

    A new election resolves this: the entry then belongs to an earlier term, and a follower accepts such entries even
    when its disk is full.
    """
    if state.announced_durable_index <= state.commit_index:
        return False
    writable = {peer: int(progress.active and not progress.disk_full) for peer, progress in state.progress.items()}
    writable[state.id] = 1
    return not acknowledged_by_majority(state.quorums, writable, 0)
