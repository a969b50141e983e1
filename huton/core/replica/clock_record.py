"""The stored relation between cluster time and a member's clocks, from which a restart tells how long it was down.

The record holds offsets, which stay the same while time passes. It is therefore rarely written, and still exact after a
crash that follows a long idle period. A driver stores a changed record before it stores further log entries.
"""

from __future__ import annotations

from huton.core.raft import Raft
from huton.core.raft.cluster_clock import TOLERANCE_NS
from huton.core.storage.interface import ClockRecord


def changed_record(raft: Raft, stored: ClockRecord | None, now: int, utc: int, boot_id: bytes) -> ClockRecord | None:
    """Return the record that must replace *stored*, or None if *stored* is still accurate."""
    clock = raft.clock
    term, offset = clock.term, clock.offset
    if not term or offset is None:
        return None
    wall_offset = now + offset - utc
    if (
        stored is not None
        and stored.term == term
        and stored.steady_since == clock.steady_since
        and abs(stored.offset - offset) <= TOLERANCE_NS
        and abs(stored.wall_offset - wall_offset) <= TOLERANCE_NS
    ):
        return None
    return ClockRecord(term, clock.steady_since, offset, wall_offset, boot_id) if raft.counts_downtime else None


def restore_clock(raft: Raft, record: ClockRecord, utc: int, now: int, boot_id: bytes) -> None:
    """Give a new *raft* its estimate of cluster time, from the *record* of the member's previous process."""
    if record.term < raft.log.last_term:
        return  # The member ran without updating the record, and cluster time may have stood still since.
    offset = utc + record.wall_offset - now
    if boot_id and boot_id == record.boot_id:
        # Lease holders can outlive the node's process. Setting the wall clock must not end their leases.
        offset = min(offset, record.offset)
    if raft.other_voters:
        offset -= TOLERANCE_NS  # A paused leader may have lost this much time without changing the record.
    raft.clock.offset, raft.clock.steady_since = offset, record.steady_since
