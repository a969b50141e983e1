"""The leader's side of log replication: send entries and advance the commit index.

Source: Raft paper §5.3, §5.4.2, Figure 2 "AppendEntries RPC"; thesis §3.5, §3.6.2, §10.2.1.
"""

from __future__ import annotations

from typing import Final

from huton.core.raft.apply import apply_committed, apply_loaded_entries
from huton.core.raft.cluster_clock import GAP_NS_MAX
from huton.core.raft.effects import Committed, FailureReason, ReadLog, RequestRejected
from huton.core.raft.events import LogRead, PeerRestarted, PeerUnreachable, Propose, Receive
from huton.core.raft.leader_transfer import send_timeout_now_if_ready
from huton.core.raft.membership import confirm_change, is_quorum_full, is_quorum_log_full, new_progress, settle
from huton.core.raft.messages import AppendEntries, AppendEntriesReply, Message
from huton.core.raft.progress import Progress, ProgressState
from huton.core.raft.quorum import acknowledged_by_majority
from huton.core.raft.reads import confirm_read_rounds, start_read_round
from huton.core.raft.snapshots import send_snapshot
from huton.core.raft.state import LeaderTransfer, Proposal, RaftState
from huton.core.raft.types import COMMAND, INTERNAL_REQUEST_ID, Entry, EntryKind, Index, NodeId, RequestId

EMPTY_COMMAND_BYTES_MAX: Final = 4
"""An internal command of at most this size changes no data. It starts a scan, tests the disk or advances the time."""


def init_leader(state: RaftState, now: int) -> None:
    """Initialize a new leader's state, and append a no-op.

    A leader only learns the commit index by committing an entry of its own term (§5.4.2, §8).
    """
    config = state.config
    state.cluster_time, state.cluster_time_term = (
        max(state.cluster_time, state.log.last_cluster_time),
        state.current_term,
    )
    if state.counts_downtime:
        last_entry = state.log.last_term, state.log.last_cluster_time
        agreed = state.clock.agreed_time(now, state.id, state.quorums, last_entry)
        state.cluster_time += min(max(agreed - state.cluster_time, 0), GAP_NS_MAX)
    state.clock.observe(now, state.current_term, state.cluster_time)
    state.progress = {peer: new_progress(state, Index(state.log.last_index + 1)) for peer in state.peers}
    state.snapshot_targets = set()
    state.round = 0
    state.configuration_finalized = False
    state.heartbeat_deadline = now + config.heartbeat_interval_ns
    state.quorum_deadline = now + config.election_timeout_ns
    state.append([Entry(state.current_term, EntryKind.NOOP, state.cluster_time, b"")])
    state.mark_gap()


def handle_propose(state: RaftState, now: int, event: Propose) -> None:
    """Leader: append the commands, or reject them if disks are full or too many bytes are uncommitted.

    During a leadership transfer the commands are held instead.
    """
    if state.transfer is not None:
        _hold_during_transfer(state, state.transfer, event)
        return
    entries = []
    is_full = state.disk_full or is_quorum_full(state)
    for id, command in event.requests:
        size = len(command)
        if is_full and not _may_use_reserve(state, id, command):
            state.effects.append(RequestRejected(id, FailureReason.STORAGE_FULL, state.leader))
            continue
        # Maintenance entries bypass the limit. Otherwise waiting callers would use up all free capacity and starve
        # them.
        if id != INTERNAL_REQUEST_ID and proposal_capacity_bytes(state) <= 0:
            state.effects.append(RequestRejected(id, FailureReason.OVERLOADED, state.leader))
            continue
        entries.append(Entry(state.current_term, COMMAND, state.cluster_time, command))
        state.proposals.append(Proposal(Index(state.log.last_index + len(entries)), id, size))
        state.uncommitted_bytes += size
    if entries:
        state.append(entries)
        for peer in event.requesters:
            state.durable_subscribers[peer] = state.log.last_index


def _may_use_reserve(state: RaftState, id: RequestId, command: bytes) -> bool:
    """Return whether full disks accept *command*. The second half of their reserve is kept for membership changes."""
    if state.log_full or is_quorum_log_full(state):
        return id == INTERNAL_REQUEST_ID and len(command) <= EMPTY_COMMAND_BYTES_MAX
    return state.frees_space(command)


def proposal_capacity_bytes(state: RaftState) -> int:
    """Leader: return the remaining capacity for new commands, in bytes. The last accepted command may exceed it."""
    used = state.uncommitted_bytes if state.transfer is None else state.uncommitted_bytes + state.transfer.held_bytes
    return max(state.config.uncommitted_bytes_max, 1) - used


def _hold_during_transfer(state: RaftState, transfer: LeaderTransfer, event: Propose) -> None:
    for id, command in event.requests:
        if proposal_capacity_bytes(state) <= 0:
            state.effects.append(RequestRejected(id, FailureReason.OVERLOADED, state.leader))
        else:
            transfer.held.append((id, command))
            transfer.held_bytes += len(command)


def reject_proposals(state: RaftState, now: int, event: Propose) -> None:
    """Reject the proposals, because this node is not the leader."""
    state.effects.extend(RequestRejected(id, FailureReason.NOT_LEADER, state.leader) for id, _ in event.requests)


def replicate(state: RaftState, *, heartbeat: bool = False) -> None:
    """Leader: send each follower the messages that are due. Called at the end of every step.

    The leader sends entries before it has synced them itself (rule R5 in docs/internals/disk.md; thesis §10.2.1). It
    sends an AppendEntries without entries in three cases: as a heartbeat, even to a follower that may be down; to
    confirm its leadership in a new round; and to pass a new commit index to a follower with no messages in flight.
    """
    log, commit_index = state.log, state.commit_index
    for peer, progress in state.progress.items():
        if progress.next_index <= log.last_index:
            if progress.next_index <= log.base_index and not progress.probe_sent:
                if progress.next_index_is_guess:
                    # The follower may already have the compacted entries: probe before sending a snapshot.
                    progress.become_probe(progress.next_index, is_guess=True)
                    _send_append(state, peer, progress, ())
                    continue
                send_snapshot(state, peer, progress)
            if _send_entries(state, peer, progress):
                continue
        if heartbeat or progress.round_sent < state.round or (progress.commit_sent < commit_index and progress.is_idle):
            _send_append(state, peer, progress, ())


def _send_entries(state: RaftState, peer: NodeId, progress: Progress) -> bool:
    """Send entries as far as flow control allows; return whether anything was sent."""
    sent = False
    while progress.next_index <= state.log.last_index and progress.reading_from is None:
        if progress.probe_sent or progress.inflights.full or progress.is_snapshotting:
            break
        entries = state.log.cached_entries(progress.next_index, state.log.last_index, state.config.append_bytes_max)
        if entries is None:
            _request_log_read(state, progress)
            break
        _send_append(state, peer, progress, entries)
        sent = True
    return sent


def _request_log_read(state: RaftState, progress: Progress) -> None:
    """Request a ``ReadLog`` for entries that the follower needs and that were evicted from memory."""
    progress.reading_from, progress.reading_since = progress.next_index, state.stepped_at or 0
    last = min(state.log.last_index, Index(state.log.window_first - 1))
    state.effects.append(ReadLog(progress.next_index, last, state.config.append_bytes_max))


def _send_append(state: RaftState, peer: NodeId, progress: Progress, entries: tuple[Entry, ...]) -> None:
    """Send one AppendEntries that starts at the follower's next index.

    If the entry at that index was compacted, send a heartbeat that starts at the beginning of the log instead.
    """
    prev_log_index = max(Index(progress.next_index - 1), state.log.base_index)
    prev_log_term = state.log.term_at(prev_log_index)
    assert prev_log_term is not None, "the log must contain the entry before next_index"
    message = AppendEntries(
        term=state.current_term,
        prev_log_index=prev_log_index,
        prev_log_term=prev_log_term,
        leader_commit=state.commit_index,
        round=state.round,
        entries=entries,
        stamp=state.cluster_time,
    )
    progress.round_sent = state.round
    progress.commit_sent = state.commit_index
    if progress.state is ProgressState.PROBE:
        progress.probe_sent = True
        if prev_log_index >= progress.next_index and not progress.probed_base_index:
            progress.probed_base_index = prev_log_index
    elif entries:
        progress.next_index = Index(progress.next_index + len(entries))
        size = 0
        for entry in entries:
            size += len(entry.data)
        progress.inflights.add(Index(progress.next_index - 1), size)
        if not progress.latency_sample_index:
            assert state.stepped_at is not None
            progress.latency_sample_index, progress.latency_sample_at = Index(progress.next_index - 1), state.stepped_at
    state.send_when_durable(peer, message)


def handle_append_reply(state: RaftState, now: int, event: Receive[Message]) -> None:
    """Leader: update a follower's progress from its AppendEntriesReply."""
    reply = event.message
    assert isinstance(reply, AppendEntriesReply)
    progress = state.progress.get(event.sender)
    if progress is None or reply.round < progress.restart_round:
        return
    progress.active = True
    progress.last_contact_at, progress.data_version, progress.disk_full, progress.log_full = (
        state.cluster_time,
        reply.data_version,
        reply.full,
        reply.log_full,
    )
    progress.round_acknowledged = max(progress.round_acknowledged, reply.round)
    if not reply.success:
        handle_rejection(state, progress, reply)
    else:
        if progress.next_index_is_guess:
            # The follower matched one of the probes, and no probe starts before the log's base index.
            progress.next_index = max(progress.next_index, Index(state.log.base_index + 1))
        if progress.acknowledge(reply.index):
            progress.record_latency(now)
            send_timeout_now_if_ready(state, event.sender, progress)
            if reply.index > state.commit_index:
                maybe_commit(state)
    confirm_read_rounds(state)
    if state.pending_change is not None:
        confirm_change(state, state.pending_change)


def handle_rejection(state: RaftState, progress: Progress, reply: AppendEntriesReply) -> None:
    """Leader: handle a rejected AppendEntries by moving the follower's next index back, as the *reply* suggests.

    A reordered or duplicated rejection is ignored, because the follower may have received more entries in the meantime.
    While the leader is probing for the point where the two logs match, it normally also ignores all rejections except
    that of its latest probe.

    The exception is a follower that needs compacted entries. Probes to that follower start at the beginning of the
    leader's log, which compaction keeps moving forward, so the probe may change before its rejection arrives. The
    leader therefore accepts a rejection of any probe that it has sent since probing began.
    """
    if progress.is_snapshotting or reply.round < progress.snapshot_round:
        return
    if reply.index > state.log.last_index:
        return  # The follower has rejected a delayed message that this node sent in an earlier term.
    if reply.index <= progress.match_index or reply.hint_index < progress.match_index:
        return  # The follower has acknowledged more entries since it sent this rejection.
    matches_probe = reply.index == progress.next_index - 1 or 0 < progress.probed_base_index <= reply.index
    if progress.state is ProgressState.PROBE and not matches_probe:
        return
    progress.inflights.reset_window()
    hint = state.log.find_conflict_by_term(reply.hint_index, reply.hint_term)
    # Messages in flight may still deliver the missing entries.
    progress.become_probe(Index(min(hint + 1, reply.index)), is_guess=bool(progress.inflights))


def maybe_commit(state: RaftState) -> None:
    """Commit the highest entry that is durable on a majority, if it is from the current term.

    Entries of earlier terms are only committed together with an entry of this term (§5.4.2). The leader counts its own
    log only as far as it is synced (rule R6 in docs/internals/disk.md).
    """
    match = {peer: progress.match_index for peer, progress in state.progress.items()}
    match[state.id] = state.durability.index
    index = acknowledged_by_majority(state.quorums, match, Index(0))
    if index <= state.commit_index or state.log.term_at(index) != state.current_term:
        return
    state.commit_index = index
    while state.proposals and state.proposals[0].index <= index:
        proposal = state.proposals.popleft()
        state.uncommitted_bytes -= proposal.size
        state.effects.append(Committed(proposal.id, proposal.index))
    start_read_round(state)
    apply_committed(state)
    if not state.configuration_finalized:
        settle(state)


def handle_peer_unreachable(state: RaftState, now: int, event: PeerUnreachable) -> None:
    """Leader: return to probing a disconnected follower, because the messages in flight are probably lost.

    A follower in PROBE is probed again with the next heartbeat anyway. A snapshot uses its own connection, and the
    driver reports its end separately.
    """
    progress = state.progress.get(event.peer)
    if progress is None:
        return
    # The follower counts as unresponsive until its next reply.
    progress.last_contact_at = min(progress.last_contact_at, state.cluster_time - state.config.election_timeout_ns)
    if progress.state is ProgressState.REPLICATE:
        progress.become_probe(Index(progress.match_index + 1), is_guess=True)


def handle_peer_restarted(state: RaftState, now: int, event: PeerRestarted) -> None:
    """Leader: reset a restarted follower's progress, so that only acknowledgements from the new process count.

    Committed entries stay committed. Replies from the previous process may still arrive, relayed by another member. To
    recognize them, the leader starts a new heartbeat round here and ignores replies that carry an earlier round number.
    """
    previous = state.progress.get(event.peer)
    if previous is not None:
        progress = state.progress[event.peer] = new_progress(state, Index(previous.match_index + 1))
        progress.active = previous.active
        up_to_date = [other for other in state.progress.values() if other.round_sent == state.round]
        state.round += 1
        progress.restart_round = state.round
        for other in up_to_date:
            if other is not progress:
                other.round_sent = state.round  # This follower need not confirm the new round.


def handle_log_read(state: RaftState, now: int, event: LogRead) -> None:
    """Pass entries read from storage to the state machine and the followers that still wait for them.

    The log may have been truncated and extended since the read began, so only entries whose terms still match are used.
    """
    first = event.first_index
    entries = _matching_prefix(state, first, event.entries)
    apply_loaded_entries(state, first, entries)
    for peer, progress in state.progress.items():
        if progress.reading_from != first:
            continue
        progress.reading_from = None
        if entries and progress.next_index == first and not progress.probe_sent and not progress.inflights.full:
            _send_append(state, peer, progress, entries)


def _matching_prefix(state: RaftState, first: Index, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Return the prefix of *entries* whose terms match the log. Index and term identify an entry."""
    for position, entry in enumerate(entries):
        if state.log.term_at(Index(first + position)) != entry.term:
            return entries[:position]
    return entries
