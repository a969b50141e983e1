"""Check the counters in which a member tracks its queue sizes.

A counter that drifts away from the real size would eventually make its queue look full forever.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING

from huton.core.raft.types import Index
from huton.core.replica.applier import ENTRY_BYTES
from huton.core.storage.overlay import ENTRY_OVERHEAD_BYTES, Overlay
from huton.sim.base_check import Check
from huton.sim.run_state import UNLIMITED_BYTES

if TYPE_CHECKING:
    from huton.core.replica import Replica
    from huton.sim.model.member import SimMember


class CounterAccuracy(Check):
    """Each counter of a queue's size equals the actual size of that queue."""

    name = "bounds"
    source = "CONTRIBUTING.md"

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            if member.replica is not None:
                for label, tracked, actual in chain(
                    _queue_counters(member.replica), _replay_counter(member, member.replica)
                ):
                    if tracked != actual:
                        raise self.violation(
                            f"{member.name} counts {tracked} {label}, but the actual value is {actual}"
                        )


def _queue_counters(replica: Replica) -> Iterator[tuple[str, int, int]]:
    """Yield (label, counter value, actual value) for each queue of *replica*."""
    state, log = replica.raft.state, replica.raft.state.log
    yield "uncommitted bytes", state.uncommitted_bytes, sum(proposal.size for proposal in state.proposals)
    for progress in state.progress.values():
        yield "bytes in flight to one follower", progress.inflights._bytes, sum(progress.inflights.sizes())
    yield "bytes of entries in memory", log._window_bytes, sum(len(entry.data) for entry in log._window)
    writes = replica.writes._writes.values()
    sent_sizes = [len(write.encode()) for write in writes if write.sent_to is not None]
    yield "writes sent to the leader", replica.writes.queue.inflight, len(sent_sizes)
    yield "bytes of writes sent to the leader", replica.writes.queue.inflight_bytes, sum(sent_sizes)
    forwarded = replica._requests.forwarded
    yield (
        "bytes of queued forwarded requests",
        sum(forwarded._queued_bytes.values()),
        sum(waiting.size for waiting in forwarded.queue),
    )
    attempts = replica.writes._attempts.values()
    yield "write attempts", sum(attempt.pending for attempt in attempts), sum(len(write.attempts) for write in writes)
    session = replica.writes.session.current
    if session is not None:
        open = [write.sequence for write in writes if write.session is session]
        yield "pending writes in its session", len(session.pending), len(open)
        yield (
            "as its session's first unacknowledged sequence number",
            session.acked_below,
            min(open, default=session.last_sequence + 1),
        )
    open_here = sum(id < 0 for id in replica._committed.values()) + sum(p.id < 0 for p in state.proposals)
    reads = [*state.reads_waiting, *(id for pending in state.read_rounds for id in pending.requests)]
    held = [id for id, _ in state.transfer.held] if state.transfer is not None else []
    held += [id for id, _ in replica.admission.held]
    others = open_here + len(forwarded.queue) + sum(id < 0 for id in (*reads, *held))
    yield "forwarded requests", len(forwarded._requests), others
    overlay = replica.state
    assert isinstance(overlay, Overlay)
    changes = overlay._active.changes
    size = sum(len(key) + ENTRY_OVERHEAD_BYTES + len(value or b"") for key, value in changes.items())
    yield "bytes in its overlay", overlay.bytes_active, size


def _replay_counter(member: SimMember, replica: Replica) -> Iterator[tuple[str, int, int]]:
    """Yield (label, counter value, actual value) for the size of the log entries that a restart would replay.

    These are the entries that *member* has applied since its latest checkpoint started.
    """
    state, in_progress = replica.raft.state, replica._applied.checkpointing
    held = state.checkpoint_index if in_progress is None else in_progress.index
    if state.applied > held and state.restoring is None and not member.storage.is_damaged:
        entries = member.storage.read_log(Index(held + 1), state.applied, UNLIMITED_BYTES)
        yield (
            "bytes to replay after a restart",
            replica._applied.replay.size,
            sum(len(entry.data) + ENTRY_BYTES for entry in entries),
        )
