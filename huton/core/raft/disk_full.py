"""Disk-full handling: reject commands unless they free space. Elections and reads continue.

The driver reports the disk as full (``DiskSpaceChanged``) while some space, the *reserve*, is still left. If a write
does not fit, the driver refuses it before it touches the disk (``PersistDeferred``). The reserve is kept for these
essential writes:

- terms and votes;
- a new leader's no-op, and the uncommitted entries before it;
- membership changes, which can replace the members that are full, and the uncommitted entries before them;
- log compaction, which frees space.

Source: rule D6 in docs/internals/disk.md. Raft thesis §6.2 explains how a leader that cannot commit blocks the cluster.
"""

from __future__ import annotations

from huton.core.raft.events import DiskSpaceChanged, PersistDeferred
from huton.core.raft.leader_transfer import transfer_if_disk_full
from huton.core.raft.state import RaftState
from huton.core.raft.types import Index, Role


def handle_disk_space_changed(state: RaftState, now: int, event: DiskSpaceChanged) -> None:
    """Record whether the disk is full. A leader with a full disk transfers leadership to a member with space."""
    state.reserve_bytes = event.reserve_bytes
    state.log_full = event.log_full
    if event.has_space == (not state.disk_full):
        return
    state.set_disk_full(now, full=not event.has_space)
    if state.role is Role.LEADER:
        transfer_if_disk_full(state, now)


def defer(state: RaftState, now: int, event: PersistDeferred) -> None:
    """Handle a log write that did not fit on the disk: discard it and all later writes.

    ``event.seq`` is the sequence number of that write. The node continues from what is on disk, as after a restart.

    This is safe because the discarded entries were never acknowledged (rule R3 in docs/internals/disk.md). The disk may
    still hold older entries at the same indexes, which the next write truncates. A later leader has replaced those
    older entries, so they can never be committed.
    """
    assert state.restoring is None, "restoring a snapshot frees space, so it is never deferred"
    state.set_disk_full(now, full=True)
    state.reserve_bytes = 0
    if state.role is not Role.FOLLOWER:
        state.become_follower(now, state.current_term, None)
        if state.quorums == ((state.id,),):
            state.election_deadline = now  # This node is the only voter.
    durable = state.durability.index
    if state.log.last_index > durable:
        state.log.truncate(Index(durable + 1))
    state.durability.discard_pending()
    state.commit_index = min(state.commit_index, durable)
    state.matched = min(state.matched, durable)
    state.ack_pending = False
