"""The follower's side of log replication: accept and acknowledge entries.

Source: Raft paper §5.3, Figure 2 "AppendEntries RPC"; thesis §3.5.
"""

from __future__ import annotations

from huton.core.raft.apply import commit
from huton.core.raft.copies import check_entries
from huton.core.raft.events import CommitLearned, Receive, SnapshotReceived
from huton.core.raft.messages import AppendEntries, AppendEntriesReply, Message
from huton.core.raft.state import RaftState
from huton.core.raft.types import ZERO_INDEX, ZERO_TERM, Entry, EntryKind, Index, NodeId
from huton.errors import SafetyViolation


def handle_append_entries(state: RaftState, now: int, event: Receive[Message]) -> None:
    """Follow the sender, and append its entries if the logs match (Figure 2, steps 2 to 5)."""
    message = event.message
    assert isinstance(message, AppendEntries)
    follow_leader(state, now, event.sender)
    if message.round > state.round_seen:
        state.round_seen = message.round
    if message.stamp > state.cluster_time or message.term > state.cluster_time_term:
        state.cluster_time, state.cluster_time_term = message.stamp, message.term
        state.clock.observe(now, message.term, message.stamp)
    if state.is_unconfirmed:
        state.request_catch_up()  # See ``huton.core.raft.copies``.
    prev, entries = message.prev_log_index, message.entries
    if entries and state.disk_full:
        # Treat the remaining entries as lost. The leader retries at most once per heartbeat.
        entries = _entries_accepted_when_full(state, message)
        if not entries:
            return
    if prev < state.commit_index or prev < state.commit_mark[0]:
        check_entries(state, message)
    if prev < state.commit_index:
        entries = entries[state.commit_index - prev :]
        prev = state.commit_index
    elif state.log.term_at(prev) != message.prev_log_term:
        _reject(state, event.sender, message)
        return
    appended = _append_new(state, prev, entries)
    # Use the last index that this message matched, not the log's last index: later entries may be from another leader.
    matched = Index(prev + len(entries))
    if matched > state.matched:
        state.matched = matched
    if message.leader_commit > state.commit_index:
        commit(state, min(message.leader_commit, matched))
    if appended or (entries and matched > state.durability.index):
        state.ack_pending = True
    else:
        # Acknowledge the unsynced entries once they are durable, so that the leader does not resend them.
        state.ack_pending = state.ack_pending or matched > state.durability.index
        acknowledge(state, event.sender, matched)


def handle_commit_learned(state: RaftState, now: int, event: CommitLearned) -> None:
    """Commit up to ``event.index`` if the local entry at that index has the same term.

    Equal index and term imply that the entry and all entries before it are identical (Log Matching).
    """
    if state.log.term_at(event.index) == event.term:
        commit(state, event.index)


def _entries_accepted_when_full(state: RaftState, message: AppendEntries) -> tuple[Entry, ...]:
    """Return the prefix of the message's entries that a follower with a full disk accepts.

    The follower accepts:

    - A new leader's no-op and the entries of earlier terms before it, because the leader can only serve reads once its
      no-op is committed. These entries are few, because a leader with a full disk only accepts commands that free
      space.
    - Commands that free space.
    - Commands that the leader has failed to commit for an election timeout. It appended them before it knew that its
      quorum was full, and they block all later entries, including membership changes.
    - Other commands, up to a small allowance (``state.reserve_bytes``), because the leader's disk may fill up slightly
      later than the follower's.
    """
    reserve_bytes, count = state.reserve_bytes, 0
    for entry in message.entries:
        count += 1
        if entry.kind is not EntryKind.COMMAND or entry.term != message.term or state.frees_space(entry.data):
            continue
        index = Index(message.prev_log_index + count)
        is_blocking = index > message.leader_commit and message.stamp - entry.stamp >= state.config.election_timeout_ns
        if state.log.term_at(index) != entry.term and not is_blocking:
            if reserve_bytes <= 0:
                count -= 1
                break
            reserve_bytes -= len(entry.data)
    if state.log.term_at(message.prev_log_index) == message.prev_log_term:
        state.reserve_bytes = reserve_bytes
    return message.entries[:count]


def follow_leader(state: RaftState, now: int, leader: NodeId) -> None:
    """Accept *leader* as the leader of the current term, and restart the heartbeat timer.

    Raises:
        SafetyViolation: this term already has another leader.
    """
    if state.leader is None:
        state.become_follower(now, state.current_term, leader)
    elif state.leader != leader:
        raise SafetyViolation(f"{leader} and {state.leader} both lead term {state.current_term}")
    state.leader_contact_at = now
    state.reset_heartbeat_timer(now)


def _append_new(state: RaftState, prev: Index, entries: tuple[Entry, ...]) -> bool:
    """Append the entries that are not in the log yet, truncating the log only at a conflict.

    Source: Figure 2, AppendEntries receiver steps 3 and 4. Matching entries are kept, because the message may be
    delayed and the log already longer.
    """
    for position, entry in enumerate(entries):
        index = Index(prev + 1 + position)
        term = state.log.term_at(index)
        if term == entry.term:
            continue
        if term is not None:
            state.log.truncate(index)
            state.durability.truncate(index)
        state.append(list(entries[position:]))
        return True
    return False


def _reject(state: RaftState, leader: NodeId, message: AppendEntries) -> None:
    """Reject an AppendEntries, and tell the leader the last index at which the two logs may still match.

    This hint lets the leader skip whole terms of conflicting entries (Raft paper §5.3).
    """
    hint = state.log.find_conflict_by_term(message.prev_log_index, message.prev_log_term)
    hint_term = state.log.term_at(hint)
    assert hint_term is not None, "the hint must be within the log"
    reply = AppendEntriesReply(
        term=state.current_term,
        round=state.round_seen,
        success=False,
        index=message.prev_log_index,
        hint_index=hint,
        hint_term=hint_term,
        data_version=state.config.data_version,
        full=state.disk_full,
        log_full=state.log_full,
    )
    state.send_when_durable(leader, reply)


def acknowledge(state: RaftState, leader: NodeId, matched: Index) -> None:
    """Acknowledge entries up to *matched*, but only those that are durable (rule R3 in docs/internals/disk.md)."""
    reply = AppendEntriesReply(
        term=state.current_term,
        round=state.round_seen,
        success=True,
        index=min(matched, state.durability.index),
        hint_index=ZERO_INDEX,
        hint_term=ZERO_TERM,
        data_version=state.config.data_version,
        full=state.disk_full,
        log_full=state.log_full,
    )
    state.send_when_durable(leader, reply)


def acknowledge_durable(state: RaftState) -> None:
    """Follower: acknowledge the entries that have become durable since the leader sent them.

    Source: rule R3 in docs/internals/disk.md.
    """
    if not state.ack_pending or state.leader is None:
        return
    state.ack_pending = state.matched > state.durability.index
    acknowledge(state, state.leader, state.matched)


def reject_stale_leader(state: RaftState, leader: NodeId, message: AppendEntries) -> None:
    """Reject an AppendEntries from an earlier term, so that its sender learns the current term.

    Without this reply, a member whose term rose in a failed campaign could never rejoin. It cannot follow the leader,
    whose term is lower, and the other members ignore its vote requests while they have a leader. The reply shows the
    leader the higher term, which makes the leader step down.

    Source: etcd ``TestFreeStuckCandidate``.
    """
    _reject(state, leader, message)


def fail_duplicate_leader(state: RaftState, now: int, event: Receive[Message] | SnapshotReceived) -> None:
    """Raise ``SafetyViolation``: a second leader in this leader's term breaks Election Safety (Figure 3)."""
    raise SafetyViolation(f"{event.sender} and {state.id} both lead term {state.current_term}")
