"""The contents of an archive's objects. docs/internals/formats.md, "Archives", specifies them."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from struct import Struct
from typing import BinaryIO, Final

import msgspec

from huton._util.version import Upgrade
from huton.core.raft.types import DATA_VERSION, Entry, EntryKind, Term
from huton.errors import CorruptRecord, FormatTooNew

FIRST_LINE: Final = b"huton-archive 1\n"

HEADER_PREFIX: Final = Struct(">II")
"""The length and the checksum of a header."""

HEADER_BYTES_MAX: Final = 1 << 20

BLOCK_BYTES: Final = 1 << 20
"""A snapshot is compressed in blocks of this size."""

SAMPLE_BYTES: Final = 1 << 13
COMPRESSED_SHARE_MAX: Final = 0.7
"""Data is compressed only if a sample shrinks to this share of its size."""

_Entries = list[tuple[Term, EntryKind, int, bytes]]


class _Header(msgspec.Struct, frozen=True):
    """What both kinds of objects begin with.

    Attributes:
        data_version: the data version after the last entry.
        last: the index of that entry.
    """

    cluster_id: bytes
    data_version: int
    last: int


class BaseHeader(_Header, frozen=True, tag="base"):
    """Precedes a Raft snapshot. Unlike a backup, that has the sessions, locks and scripts which later entries need.

    Attributes:
        snapshot: the snapshot's metadata, as ``encode_snapshot`` stores it with the salt 0 and an empty key.
        size, digest: those of the snapshot.
        session_limits: the fields of ``ReplicaConfig`` that affect the results of commands.
        is_compressed: whether the snapshot follows as results of ``compress_block``.
        upgrade: as in ``SegmentHeader``.
    """

    snapshot: bytes
    size: int
    digest: bytes
    session_limits: tuple[int, int, int, int]
    is_compressed: bool = False
    upgrade: Upgrade | None = None


class SegmentHeader(_Header, frozen=True, tag="segment"):
    """Precedes compressed entries.

    Attributes:
        previous_stamp: the cluster time of the entry before *first*.
        revision: the revision after the last entry, if the writer knew it.
        wall_offset: the wall clock minus the cluster time, in nanoseconds.
        upgrade: when the writer's release first ran on the data. Releases before 0.7 omit it.
    """

    first: int
    previous_stamp: int
    revision: int | None
    wall_offset: int
    upgrade: Upgrade | None = None


def wall_time_ms(stamp: int, wall_offset: int) -> int:
    """Return the wall-clock time of an entry. It is rounded up, so a restore never includes a later write."""
    return max(0, -(-(stamp + wall_offset) // 10**6))


def encode_header(header: BaseHeader | SegmentHeader) -> bytes:
    encoded = msgspec.msgpack.encode(header)
    return FIRST_LINE + HEADER_PREFIX.pack(len(encoded), zlib.crc32(encoded)) + encoded


def read_header[H: (BaseHeader, SegmentHeader)](file: BinaryIO, kind: type[H]) -> H:
    """Read the header of an object.

    Raises:
        CorruptRecord, FormatTooNew: this version of huton cannot use the object.
    """
    line = file.readline(40)
    if line != FIRST_LINE and line.removeprefix(b"huton-archive ").removesuffix(b"\n").isdigit():
        raise FormatTooNew("the archive's format requires a newer version of huton")
    prefix = file.read(HEADER_PREFIX.size)
    size, checksum = HEADER_PREFIX.unpack(prefix) if len(prefix) == HEADER_PREFIX.size else (0, 1)
    encoded = file.read(min(size, HEADER_BYTES_MAX))
    if line != FIRST_LINE or zlib.crc32(encoded) != checksum:
        raise CorruptRecord("its header is damaged")
    try:
        header = msgspec.msgpack.decode(encoded, type=kind)
    except msgspec.DecodeError:
        raise CorruptRecord("its header is malformed") from None
    if header.data_version > DATA_VERSION:
        raise FormatTooNew(f"the archive's data version {header.data_version} requires a newer version of huton")
    return header


def encode_entries(entries: Iterable[Entry]) -> bytes:
    """Return one part of a segment, for ``compress_entries``."""
    return msgspec.msgpack.encode([(entry.term, entry.kind, entry.stamp, entry.data) for entry in entries])


def compress_entries(parts: Sequence[bytes]) -> bytes:
    """Return the rest of a segment after its header. zlib adds a checksum."""
    data = msgspec.msgpack.encode([msgspec.Raw(part) for part in parts])
    return zlib.compress(data, compression_level(data))


def compression_level(data: bytes) -> int:
    """Return zlib's level for *data*. What is already compressed or encrypted takes the longest, and gains nothing."""
    sample = data[-SAMPLE_BYTES:]
    return int(len(zlib.compress(sample, 1)) < COMPRESSED_SHARE_MAX * len(sample))


def compress_block(data: bytes) -> bytes:
    compressed = zlib.compress(data, compression_level(data))
    return len(compressed).to_bytes(4, "big") + compressed


def read_block(file: BinaryIO, header: BaseHeader) -> bytes:
    """Return the next block of a base's snapshot, or b"" at its end. Raises ``CorruptRecord``."""
    if not header.is_compressed:
        return file.read(BLOCK_BYTES)
    size = file.read(4)
    try:
        return size and zlib.decompress(file.read(min(int.from_bytes(size, "big"), 2 * BLOCK_BYTES)))
    except zlib.error:
        raise CorruptRecord("its state is truncated or damaged") from None


def read_entries(file: BinaryIO) -> list[Entry]:
    """Read the rest of a segment after its header.

    Raises:
        CorruptRecord: the entries are truncated or damaged.
    """
    try:
        parts = msgspec.msgpack.decode(zlib.decompress(file.read()), type=list[_Entries])
    except zlib.error, msgspec.DecodeError:
        raise CorruptRecord("its entries are truncated or damaged") from None
    return [Entry(*fields) for part in parts for fields in part]
