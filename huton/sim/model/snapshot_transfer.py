"""Snapshot transfer between simulated members, in chunks over a stream that may break."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol, Self

from huton.core.raft.types import Term
from huton.core.storage.interface import SnapshotReader, SnapshotWriter
from huton.errors import CorruptRecord
from huton.sim.model.interfaces import Environment, MemberProtocol
from huton.sim.violation import Violation

CHUNK_COUNT: Final = 4
"""The number of chunks into which a snapshot is split."""


class Endpoint(MemberProtocol, Protocol):
    """A member that sends or receives a snapshot. ``SimMember`` implements it."""

    @property
    def restoring(self) -> bool: ...

    def is_compatible_with(self, other: Self, /) -> bool: ...

    def receive_snapshot(
        self, sender: str, term: Term, received: SnapshotWriter, on_done: Callable[[bool], None], /
    ) -> None: ...

    def on_snapshot_sent(self, transfer: SimSnapshotTransfer[Self], peer: str, /, *, accepted: bool) -> None: ...


class SimSnapshotTransfer[EndpointT: Endpoint]:
    """One snapshot transfer. The sender always learns the result, unless the sender crashes first.

    Args:
        sender: the member that considers itself leader of *term*.
        peer: the receiver.
        number: the transfer's sequence number on the sender.
    """

    def __init__(
        self, world: Environment[EndpointT], sender: EndpointT, peer: EndpointT, term: Term, number: int
    ) -> None:
        self._world: Environment[EndpointT] = world
        self._sender = sender
        self._peer = peer
        self.term: Final = term
        self._incarnations = (sender.incarnation, peer.incarnation)
        self._key = (sender.name, peer.name, sender.incarnation, number)
        self._cancelled = False
        self._reported = False
        self._damaged = False
        self._reader: SnapshotReader
        self._writer: SnapshotWriter
        self._call_later(self._start, "begin")

    def _call_later(self, action: Callable[[], None], *key: str | int) -> None:
        options = self._world.options
        # After healing, a chunk has the same latency as any other message.
        longest = options.network.delay_ns if self._world.healed else options.chunk_ns
        delay = self._world.rng.between(100_000, longest, "transfer", *self._key, *key)
        self._world.call_later(delay, action)

    def _start(self) -> None:
        """Check that the peer can accept a snapshot. If so, read the sender's snapshot and send the first chunk."""
        if self._is_broken() or self._peer.restoring or not self._peer_follows_sender() or not self._may_send():
            self._finish(False)
            return
        self._reader = self._sender.storage.read_snapshot()
        self._writer = self._peer.storage.write_snapshot(self._reader.snapshot, self._reader.size, self._reader.digest)
        self._send_chunk(0)

    def _send_chunk(self, offset: int) -> None:
        if self._is_broken():
            self._finish(False)
            return
        self._world.record_event("snapshot_chunk", self._sender, self._peer.name)
        data = self._reader.read(offset, self._reader.size // CHUNK_COUNT + 1)
        network, key = self._world.network, ("chunk", *self._key, offset)
        if data and network.should_corrupt(*key):
            data = network.flip_bit(data, *key)
            self._damaged = True
        self._writer.write(data)
        offset += len(data)
        if offset < self._reader.size:
            self._call_later(lambda: self._send_chunk(offset), "chunk", offset)
            return
        try:
            self._writer.finish()
        except CorruptRecord:
            self._world.record_event("damage_found", self._peer)
            self._finish(False)
            return
        if self._damaged:
            raise Violation("damage-unseen", f"a corrupt snapshot from {self._sender.name} was accepted")
        world = self._world
        if not world.healed and world.rng.chance(world.options.network.stale, "late snapshot", *self._key):
            # The stream breaks after its last byte, while the peer still verifies the snapshot.
            self._report_result(accepted=False)
            delay_ns = world.rng.between(0, 4 * world.options.election_timeout_ns, "verification", *self._key)
            world.call_later(delay_ns, self._deliver_late)
            return
        self._peer.receive_snapshot(self._sender.name, self.term, self._writer, self._finish)

    def _deliver_late(self) -> None:
        if self._peer.replica is not None and self._peer.incarnation == self._incarnations[1]:
            self._peer.receive_snapshot(self._sender.name, self.term, self._writer, lambda accepted: None)

    def abort(self) -> None:
        """Break the connection of this transfer, so that the transfer fails at its next step."""
        self._cancelled = True

    def cancel(self) -> None:
        """Cancel this transfer because a transfer in a later term replaces it, and notify the sender immediately."""
        self._cancelled = True
        self._world.call_later(0, lambda: self._report_result(accepted=False))

    def _is_broken(self) -> bool:
        """Return whether the stream between the sender and the peer is broken."""
        if self._cancelled:
            return True
        ends = (self._sender, self._peer)
        if (self._sender.incarnation, self._peer.incarnation) != self._incarnations or any(
            end.replica is None for end in ends
        ):
            return True
        return not (
            self._sender.is_compatible_with(self._peer)
            and self._world.network.is_connected(self._sender.name, self._peer.name)
        )

    def _may_send(self) -> bool:
        assert self._sender.replica is not None, "a stream from a crashed sender must be broken"
        return self._sender.replica.raft.may_send_snapshot(self.term)

    def _peer_follows_sender(self) -> bool:
        """Return whether the peer follows the sender in this term. A peer accepts snapshots only from its leader."""
        assert self._peer.replica is not None, "a stream to a crashed peer must be broken"
        status = self._peer.replica.status()
        return (status.leader, status.term) == (self._world.ids[self._sender.name], self.term)

    def _finish(self, accepted: bool) -> None:
        """Schedule the report of the result to the sender. A failure is reported only after an election timeout."""
        if not accepted:
            self._world.record_event("snapshot_broken", self._sender, self._peer.name)
        if accepted:
            self._call_later(lambda: self._report_result(accepted=not self._is_broken()), "end")
        else:
            self._world.call_later(self._world.options.election_timeout_ns, lambda: self._report_result(accepted=False))

    def _report_result(self, *, accepted: bool) -> None:
        if not self._reported and self._sender.incarnation == self._incarnations[0]:
            self._reported = True
            self._sender.on_snapshot_sent(self, self._peer.name, accepted=accepted)
