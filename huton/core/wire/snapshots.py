"""The control messages of a snapshot transfer. See docs/internals/formats.md, "Snapshots"."""

from __future__ import annotations

from typing import Annotated, Final

import attrs
import msgspec

from huton.core.raft.configurations import is_valid_configuration
from huton.core.raft.types import Index, Snapshot, Term
from huton.core.raft.validation import COUNT_BITS, NUMBER_BITS
from huton.core.wire.codec import Codec
from huton.core.wire.handshake import is_valid_member

SNAPSHOT_FORMAT: Final = 2
"""The snapshot format that this node uses, which stores blocks of records."""


_Format = Annotated[int, msgspec.Meta(ge=1, le=65_535)]

_INT64_MAX: Final = (1 << 63) - 1

_Size = Annotated[int, msgspec.Meta(ge=0, le=_INT64_MAX)]
_Digest = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


@attrs.frozen
class SnapshotOffer:
    """Sent by the leader of ``term`` to offer a snapshot to a follower that needs compacted log entries."""

    term: Annotated[Term, msgspec.Meta(ge=0, le=_INT64_MAX)]
    format: _Format = 1


@attrs.frozen
class SnapshotHeader:
    """Describes the snapshot data that follows.

    Attributes:
        snapshot: the snapshot's metadata.
        size: the total size in bytes.
        digest: the 32-byte BLAKE2b digest of the data.
        begin: the offset at which this transfer starts. The follower has the earlier bytes from a previous connection.
    """

    snapshot: Snapshot
    size: _Size
    digest: _Digest
    begin: _Size = 0


@attrs.frozen
class SnapshotReply:
    """The follower's reply in a snapshot transfer.

    Attributes:
        digest: the digest of a snapshot that the follower received partially before a connection broke, or None.
        received: the number of bytes of that snapshot that the follower already has.
    """

    accepted: bool
    format: _Format = 1
    digest: _Digest | None = None
    received: _Size = 0


@attrs.frozen
class SnapshotRequest:
    """Asks a peer for a snapshot to replace the sender's corrupt state.

    Attributes:
        index: the last entry that was compacted from the sender's log. The snapshot must include it.
    """

    index: Annotated[Index, msgspec.Meta(ge=0, lt=1 << COUNT_BITS)]
    format: _Format


SnapshotMessage = SnapshotOffer | SnapshotHeader | SnapshotReply | SnapshotRequest


def _is_valid_header(header: SnapshotHeader) -> bool:
    snapshot = header.snapshot
    if snapshot.index >> COUNT_BITS or (snapshot.term | snapshot.stamp) >> NUMBER_BITS:
        return False
    if any(decision.stamp >> NUMBER_BITS for decision in snapshot.configuration.decisions):
        return False
    return is_valid_configuration(snapshot.configuration) and all(map(is_valid_member, snapshot.configuration.members))


_CODEC: Final = Codec[SnapshotMessage](
    "snapshot message",
    {1: SnapshotOffer, 2: SnapshotHeader, 3: SnapshotReply, 4: SnapshotRequest},
    {SnapshotHeader: _is_valid_header},
)


def encode_snapshot_message(message: SnapshotMessage) -> bytes:
    """Encode *message* as the payload of a SNAPSHOT frame."""
    return _CODEC.encode(message)


def decode_snapshot_message(payload: bytes) -> SnapshotMessage:
    """Decode the payload of a SNAPSHOT frame.

    Raises:
        FrameError: the payload is malformed.
    """
    return _CODEC.decode(payload)
