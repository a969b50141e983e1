"""Log compaction and snapshots: a checkpoint replaces the entries it covers, and is sent to lagging followers.

Every member compacts its own log, at most up to its durable checkpoint, and retains some entries for lagging
followers. Compaction drops a few entries at a time, as part of writes that are needed anyway.

Source: Raft paper §7, Figure 13; thesis chapter 5; rules R8 and R11 in docs/internals/disk.md.
"""

from __future__ import annotations

from typing import Final

from huton.core.raft.apply import apply_committed, commit
from huton.core.raft.copies import check_snapshot
from huton.core.raft.effects import DropSnapshot, SendSnapshot, SnapshotRestored
from huton.core.raft.events import Checkpointed, SnapshotReceived, SnapshotSent
from huton.core.raft.follower import acknowledge, follow_leader
from huton.core.raft.progress import Progress
from huton.core.raft.state import RaftState
from huton.core.raft.types import Index, NodeId, Snapshot

LAGGING_RETENTION_FACTOR: Final = 4
"""The leader multiplies its log retention limits by this factor while a follower lags or waits for a snapshot."""

LARGE_LOG_DIVISOR: Final = 4
"""Compaction normally waits until it can drop ``compact_entries`` log entries.

It runs earlier if the size of the droppable entries exceeds 1/4 of ``log_bytes_kept``.
"""


# ------------------------------------------------------------------- compaction


def handle_checkpointed(state: RaftState, now: int, event: Checkpointed) -> None:
    """Record a durable checkpoint. A checkpoint that is older than a restored snapshot has no effect."""
    state.checkpoint_index = max(state.checkpoint_index, event.index)
    if event.trims_log and state.restoring is None and (upto := _compaction_target(state)) > state.log.base_index:
        _drop_entries(state, upto)
    if event.send_to is None or (progress := state.progress.get(event.send_to)) is None:
        return
    if progress.disk_full and not progress.is_snapshotting and progress.match_index < event.index:
        send_snapshot(state, event.send_to, progress)


def compact(state: RaftState) -> None:
    """Drop the oldest log entries, at least as fast as the log grows.

    The compaction becomes part of the disk write for the event that the Raft core is processing. Normally the log is
    only compacted when an event appends entries. On a full disk nothing is appended, so every event drops entries
    instead, until the log is compacted up to the last checkpoint.
    """
    appended = len(state.durability.appended)
    if not (appended or state.disk_full) or state.restoring is not None:
        return
    base, step = state.log.base_index, state.config.compact_entries
    # Fast path without a search: usually the log is short or was just compacted.
    if state.log.last_index - base < state.config.log_entries_kept + step and not (
        state.disk_full or _is_log_large(state)
    ):
        return
    if not (state.disk_full or _is_worth_compacting(state, _retention_limit(state))):
        return
    upto = min(_compaction_target(state), Index(base + max(step, 2 * appended)))
    if not _is_worth_compacting(state, upto):
        return
    _drop_entries(state, upto)


def _drop_entries(state: RaftState, upto: Index) -> None:
    state.log.compact(upto)
    term = state.log.term_at(upto)
    assert term is not None, "the log must know the term of its base index"
    configuration = state.log.configurations.at(upto)
    state.durability.compact(Snapshot(upto, term, state.log.last_cluster_time, configuration))
    for progress in state.progress.values():
        if progress.next_index <= upto:
            # The entries being read for this follower were compacted; see ``replicate``.
            progress.reading_from = None


def _bytes_kept(state: RaftState) -> int:
    alone = state.config.log_bytes_kept_alone
    return state.config.log_bytes_kept if alone is None or len(state.configuration.members) > 1 else alone


def _is_log_large(state: RaftState) -> bool:
    return state.log.size >= _bytes_kept(state) // LARGE_LOG_DIVISOR


def _is_worth_compacting(state: RaftState, upto: Index) -> bool:
    """Return whether the entries up to *upto* are numerous or large enough to justify a compaction."""
    entries, config = upto - state.log.base_index, state.config
    if entries >= config.compact_entries or entries <= 0:
        return entries > 0
    return state.disk_full or state.log.size_up_to(upto) > _bytes_kept(state) // LARGE_LOG_DIVISOR


def _retention_limit(state: RaftState) -> Index:
    return state.log.compaction_limit(state.config.log_entries_kept, _bytes_kept(state))


def _compaction_target(state: RaftState) -> Index:
    if state.disk_full:
        return state.checkpoint_index
    entries, size = state.config.log_entries_kept, _bytes_kept(state)
    upto = _retention_limit(state)
    if upto <= state.log.base_index:
        return upto
    matched = min((progress.match_index for progress in state.progress.values()), default=upto)
    lagging_limit = max(
        matched, state.log.compaction_limit(LAGGING_RETENTION_FACTOR * entries, LAGGING_RETENTION_FACTOR * size)
    )
    return min(state.checkpoint_index, upto, lagging_limit)


# ------------------------------------------------------------------- the leader


def send_snapshot(state: RaftState, peer: NodeId, progress: Progress) -> None:
    """Start sending a snapshot to a follower that needs compacted entries. Heartbeats continue meanwhile.

    A transfer in progress is allowed to finish even if the log has been compacted past it. Otherwise a transfer that
    outlasts the log's retention would restart forever.
    """
    if peer in state.snapshot_targets:
        progress.become_snapshot(Index(progress.next_index - 1))
        return
    progress.become_snapshot(state.checkpoint_index)
    state.snapshot_targets.add(peer)
    state.effects.append(SendSnapshot(peer, state.current_term))


def handle_snapshot_sent(state: RaftState, now: int, event: SnapshotSent) -> None:
    """Leader: probe the follower after a snapshot transfer has ended.

    After a failed transfer the leader waits for the next heartbeat, whose reply shows that the follower is reachable.
    """
    if event.term != state.current_term:
        return
    state.snapshot_targets.discard(event.peer)
    progress = state.progress.get(event.peer)
    if progress is None or not progress.is_snapshotting:
        return
    progress.become_probe(progress.next_index, is_guess=True)
    progress.probe_sent = not event.accepted
    if event.accepted:
        state.round += 1
        progress.snapshot_round = state.round


# ----------------------------------------------------------------- the follower


def handle_snapshot(state: RaftState, now: int, event: SnapshotReceived) -> None:
    """Replace the log and the state with a received snapshot, unless the log has all the entries that it covers.

    Source: Raft paper, Figure 13; rule R8 in docs/internals/disk.md.
    """
    snapshot = event.snapshot
    follow_leader(state, now, event.sender)
    if snapshot.index <= state.commit_index or state.log.term_at(snapshot.index) == snapshot.term:
        # The leader applied the snapshot's entries, so they are committed. A log that has the last of these entries has
        # them all (Log Matching).
        state.effects.append(DropSnapshot(event.source, redundant=True))
        state.matched = max(state.matched, snapshot.index)
        commit(state, snapshot.index)
        acknowledge(state, event.sender, snapshot.index)
    elif state.restoring is not None:
        state.effects.append(DropSnapshot(event.source, redundant=False))
    else:
        check_snapshot(state, snapshot)
        _restore(state, snapshot, event.source)


def _restore(state: RaftState, snapshot: Snapshot, source: int) -> None:
    state.log.restore(snapshot)
    state.durability.restore(snapshot, source, state.applying_index)
    state.restoring = snapshot
    state.commit_index = state.matched = snapshot.index
    state.apply_reading_from = None
    state.ack_pending = True


def finish_restoring(state: RaftState) -> None:
    """Once a restored snapshot is durable, resume applying the log entries that follow it."""
    snapshot = state.restoring
    if snapshot is None or not state.durability.snapshot_durable:
        return
    state.restoring = None
    state.applied = state.applying_index = state.checkpoint_index = snapshot.index
    state.effects.append(SnapshotRestored(snapshot))
    apply_committed(state)
