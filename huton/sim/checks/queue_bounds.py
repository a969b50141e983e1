"""Check that every queue stays within its limit, and that requests are not retried in a tight loop."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from huton.core.raft.events import PeerUnreachable
from huton.core.raft.reads import READS_MAX
from huton.core.raft.state import RaftState
from huton.core.raft.types import INTERNAL_REQUEST_ID, RequestId
from huton.core.replica import Send, Submit, SubmitReads
from huton.core.replica.requests.forwarded import QUEUE_BYTES_FACTOR
from huton.core.storage.overlay import Overlay
from huton.core.wire.forwarding import ForwardReads, PeerMessage
from huton.sim.base_check import Check
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


OVERLAY_FACTOR: Final = 4
"""Hard limit on the size of a replica's overlay, as a multiple of ``overlay_bytes_max``.

The overlay holds, in memory, the changes that are not yet in a checkpoint. At this limit, the replica stops applying
entries (see ``huton/core/replica/replica.py``). The last batch that it applies may take the overlay beyond the limit.
"""

BATCH_SLACK_BYTES: Final = 1 << 14
"""Extra bytes that applying a batch of entries may add to the in-memory changes, on top of the entries' own size."""

UNLIMITED_BYTES: Final = 1 << 62
"""A byte limit that is never reached."""

READ_RETRIES_MAX: Final = 100
"""Maximum number of retries of one read per election timeout. Leader changes and disconnects cause valid retries."""


class BoundedReadRetries(Check):
    """A member whose ReadIndex request was rejected waits for a state change instead of retrying in a loop."""

    name = "asks-again"
    source = "huton/core/replica/requests/reads.py, PendingReads.set_read_index"
    sent_types = (ForwardReads,)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per read, the start of the current counting window and the number of requests in it.
        self._retries: dict[tuple[str, int, RequestId], tuple[int, int]] = {}

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        assert isinstance(send.message, ForwardReads)
        now = self.world.now
        for id in send.message.requests:
            since, count = self._retries.get((member.name, member.incarnation, id), (now, 0))
            if now - since >= self.world.options.election_timeout_ns:
                since, count = now, 0
            self._retries[member.name, member.incarnation, id] = since, count + 1
            if count >= READ_RETRIES_MAX:
                raise self.violation(
                    f"{member.name} has sent read {id} {count} times within one election timeout, which is the limit, "
                    "and sends it again"
                )


class WritesRequeuedOnDisconnect(Check):
    """A member that loses its connection to the leader queues the writes that it had forwarded, to send them again.

    The member must not keep waiting for the leader's replies, because they were lost with the connection.
    """

    name = "asks-again"
    source = "huton/core/replica/requests/router.py, on_peer_unreachable"
    event_types = (PeerUnreachable,)

    def on_event(self, member: SimMember, state: RaftState, event: PeerUnreachable) -> None:
        assert member.replica is not None
        writes = member.replica.writes._writes.values()
        waits = sum(write.sent_to is not None and write.sent_to[0] == event.peer for write in writes)
        if waits:
            name = self.world.names[event.peer]
            raise self.violation(
                f"{member.name} has lost the connection to {name}, but still waits for {waits} replies from it"
            )


class QueueBounds(Check):
    """Every queue of a member stays within its limit."""

    name = "bounds"
    source = "CONTRIBUTING.md"
    event_types = (Submit, SubmitReads)

    def on_event(self, member: SimMember, state: RaftState, event: Submit | SubmitReads) -> None:
        self._compare(member, _transient_queue_sizes(member))

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            self._compare(member, _queue_sizes(member))

    def _compare(self, member: SimMember, queues: Iterator[tuple[str, int, int]]) -> None:
        for label, size, bound in queues:
            if size > bound:
                raise self.violation(f"{member.name} has {size} {label}, but the limit is {bound}")


def _transient_queue_sizes(member: SimMember) -> Iterator[tuple[str, int, int]]:
    """Yield (label, size, limit) for the queues that are checked right after each client request.

    These queues peak only briefly, so a periodic check would miss an overflow.
    """
    options, replica = member.world.options, member.replica
    assert replica is not None, "a member that accepts a request is running"
    yield "client writes sent to the leader", replica.writes.queue.inflight, options.requests_max
    yield "pending client reads", len(replica.reads), options.requests_max
    sent_sizes = [len(write.encode()) for write in replica.writes._writes.values() if write.sent_to is not None]
    yield "bytes of client writes sent to the leader", _sum_without_largest(sent_sizes), options.requests_bytes_max
    for progress in replica.raft.state.progress.values():
        sizes = progress.inflights.sizes()
        yield "messages in flight to one follower", len(sizes), options.inflight_messages_max
        # The last message may exceed the limit, because it was sent while there was still capacity.
        yield "bytes in flight to one follower", sum(sizes[:-1]), options.inflight_bytes_max


def _queue_sizes(member: SimMember) -> Iterator[tuple[str, int, int]]:
    """Yield (label, size, limit) for the queues that are checked periodically."""
    if member.replica is None:
        return
    state, overlay = member.replica.raft.state, member.replica.state
    config = state.config
    # An entry that the leader appends for its own purposes is exempt from the limit.
    callers = [proposal.size for proposal in state.proposals if proposal.id != INTERNAL_REQUEST_ID]
    yield "uncommitted bytes", _sum_without_largest(callers), config.uncommitted_bytes_max
    yield "waiting reads", len(state.reads_waiting), READS_MAX
    if state.applied >= state.log.window_first:
        kept = state.log.cached_entries(state.log.window_first, state.applied, UNLIMITED_BYTES) or ()
        yield "bytes of applied entries", sum(len(entry.data) for entry in kept), config.window_bytes_max
    options = member.world.options
    queues: dict[object, list[int]] = {}
    for waiting in member.replica._requests.forwarded.queue:
        queues.setdefault(member.replica._requests.forwarded._requests[waiting.id].sender, []).append(waiting.size)
    for sizes in queues.values():
        yield (
            "bytes queued for one member",
            _sum_without_largest(sizes),
            QUEUE_BYTES_FACTOR * options.requests_bytes_max,
        )
    yield "sessions", len(member.replica.sessions.member_sessions), options.sessions_max
    yield "client sessions", len(member.replica.sessions.client_sessions), options.sessions_max
    assert isinstance(overlay, Overlay)
    bound = OVERLAY_FACTOR * options.disk.overlay_bytes_max + config.append_bytes_max + BATCH_SLACK_BYTES
    # One command can create any amount of data, and a member that cannot save its state goes on applying.
    if not (options.workload.bitmap_writers or member.disk.has_stalled):
        yield "bytes in its overlay", overlay.bytes_total, bound


def _sum_without_largest(sizes: Sequence[int]) -> int:
    """Sum *sizes* without the largest item.

    A queue that is below its limit accepts one more item of any size, so it may exceed the limit by one item.
    """
    return sum(sizes) - max(sizes, default=0)
