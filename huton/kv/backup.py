"""The backup file format: a point-in-time copy of all buckets.

The format is independent of the on-disk state layout, so that all later versions can read it. docs/formats.md,
"Backups", specifies it; tests/repository/test_formats_page.py checks the code against it.

Version 1 of the format holds only keys. Version 2 adds *records*, each with a tag that says what kind of record it is.
To back up something new, declare a ``TaggedRecord``, yield it from ``_iter_tagged_records``, and convert it in
``restored_records``. A state without such records is written as version 1, so that older releases can read its backup.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import islice
from struct import Struct
from typing import BinaryIO, Final, TypeVar
from zlib import crc32

import msgspec

from huton.errors import CorruptRecord, FormatTooNew
from huton.kv.field_types import BucketName, SizeLimit
from huton.kv.keyspace import (
    BUCKET_COUNT,
    LAST_BUCKET_NUMBER_KEY,
    NEXT_EXPIRY_KEY,
    bucket_key,
    bucket_prefix,
    expiry_key,
    is_expired,
    numbered_prefix,
    pack_header,
    prefix_end,
    record_expiry,
    record_revisions,
    record_value,
    remaining_ns,
)
from huton.kv.size_limit import HAS_BACKLOG_KEY, limited_buckets, restored_account
from huton.kv.ttl import pack_time
from huton.statemachine import StateReader

__all__ = [
    "BackupKey",
    "BackupReader",
    "BackupRecord",
    "BucketChunk",
    "SizeLimitRecord",
    "backup_blocks",
    "iter_backup_records",
    "restored_records",
]

FIRST_LINE: Final = b"huton-backup %d\n"

FORMAT_VERSION: Final = 2
"""The newest version of the backup format."""

BLOCK_PREFIX: Final = Struct(">II")
"""A backup block's header: its payload size and checksum. The checksum is seeded with the previous block's."""

T = TypeVar("T")

HEADER_BLOCK: Final = 1
KEYS_BLOCK: Final = 2
END_BLOCK: Final = 3
RECORDS_BLOCK: Final = 4

BLOCK_BYTES: int = 1 << 16
"""A backup block is complete once this many bytes of state were read for it.

Reading that much pauses the event loop for about 1 ms.
"""

BLOCK_RECORDS: Final = 256
"""The maximum number of tagged records in one backup block."""

BLOCK_BYTES_MAX: Final = 1 << 26
"""The maximum size of a backup block: more than ``BLOCK_BYTES`` plus the largest value."""

RECORD_OVERHEAD_BYTES: Final = 32
"""The bytes added to each record's key and value size when a block's size is compared with ``BLOCK_BYTES``."""

BackupKey = tuple[bytes, bytes, int, int, int, int]
"""One key in a backup: the key, its value, create_revision, mod_revision, version and remaining TTL.

The TTL is packed as in ``huton.kv.ttl``; 0 means no expiry.
"""

BucketChunk = tuple[bytes, list[BackupKey]]
"""A bucket name and a batch of that bucket's keys."""


class SizeLimitRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=1):
    """The size limit of a bucket, which need not have any keys."""

    bucket: BucketName
    limit: SizeLimit


TaggedRecord = SizeLimitRecord
"""The kinds of records that a backup holds besides keys. Never reuse a tag, or change a released record's fields."""

BackupRecord = BucketChunk | TaggedRecord

_ENCODER: Final = msgspec.msgpack.Encoder()
_HEADER_DECODER: Final = msgspec.msgpack.Decoder(tuple[int, bytes, int])
_KEYS_DECODER: Final = msgspec.msgpack.Decoder(list[BucketChunk])
_RECORDS_DECODER: Final = msgspec.msgpack.Decoder(list[TaggedRecord])
_END_DECODER: Final = msgspec.msgpack.Decoder(tuple[int])


def backup_blocks(
    state: StateReader, *, revision: int, cluster_time: int, cluster_id: bytes, written_ns: int
) -> Iterator[bytes]:
    """Yield a backup of *state* as non-empty chunks of bytes, generated lazily.

    Args:
        state: the state to back up. It must not change during the iteration.
        revision: the revision of the last write in *state*.
        cluster_time: the time of the backup on the cluster's replicated clock.
        cluster_id: the id of the cluster.
        written_ns: the wall-clock time of the backup, in nanoseconds since 1970.
    """
    tagged = _iter_tagged_records(state)
    records = list(islice(tagged, BLOCK_RECORDS))
    first_line = FIRST_LINE % (FORMAT_VERSION if records else 1)
    checksum, count = crc32(first_line), 0
    block, checksum = _encode_block(checksum, HEADER_BLOCK, (revision, cluster_id, written_ns))
    yield first_line + block
    while records:
        block, checksum = _encode_block(checksum, RECORDS_BLOCK, records)
        yield block
        records = list(islice(tagged, BLOCK_RECORDS))
    chunks: list[BucketChunk] = []
    size = 0
    for chunk, bytes_read in _iter_live_keys(state, cluster_time):
        if chunk[1]:
            chunks.append(chunk)
            count += len(chunk[1])
        # The size includes the expired keys that were skipped: reading a million of them in a row also takes time.
        size += bytes_read
        if size >= BLOCK_BYTES:
            block, checksum = _encode_block(checksum, KEYS_BLOCK, chunks)
            yield block
            chunks, size = [], 0
    if chunks:
        block, checksum = _encode_block(checksum, KEYS_BLOCK, chunks)
        yield block
    yield _encode_block(checksum, END_BLOCK, (count,))[0]


def iter_backup_records(state: StateReader) -> Iterator[BackupRecord]:
    """Yield what ``BackupReader.records`` would read from a backup of *state*."""
    yield from _iter_tagged_records(state)
    for chunk, _ in _iter_live_keys(state, state.cluster_time):
        yield chunk


def _iter_tagged_records(state: StateReader) -> Iterator[TaggedRecord]:
    for bucket, limit, _, _ in limited_buckets(state):
        yield SizeLimitRecord(bucket, limit)


def _iter_live_keys(state: StateReader, cluster_time: int) -> Iterator[tuple[BucketChunk, int]]:
    """Yield the unexpired keys of *state* in batches. All keys in a batch belong to the same bucket.

    Each batch comes with the number of bytes that were read to produce it.

    Args:
        state: the state to read. It must not change during the iteration.
        cluster_time: the current time on the cluster's replicated clock, used to compute the remaining TTLs.
    """
    for record_key, bucket_record in state.scan(b"b", b"c"):
        bucket = record_key[1:]
        prefix = bucket_prefix(bucket_record, bucket)
        skip = len(prefix)
        keys: list[BackupKey] = []
        size = 0
        for key, record in state.scan(prefix, prefix_end(prefix)):
            if not is_expired(record, state.cluster_time):
                ttl = pack_time(remaining_ns(record_expiry(record), cluster_time))
                keys.append((key[skip:], record_value(record), *record_revisions(record), ttl))
            size += len(key) + len(record) + RECORD_OVERHEAD_BYTES
            if size >= BLOCK_BYTES:
                yield (bucket, keys), size
                keys, size = [], 0
        if size:
            yield (bucket, keys), size


def _encode_block(previous_checksum: int, kind: int, content: object) -> tuple[bytes, int]:
    """Return an encoded backup block and its checksum, which is seeded with *previous_checksum*."""
    payload = b"%c%b" % (kind, _ENCODER.encode(content))
    size = len(payload)
    checksum = crc32(payload, crc32(size.to_bytes(4, "big"), previous_checksum))
    return BLOCK_PREFIX.pack(size, checksum) + payload, checksum


def _truncated_error(size: int) -> CorruptRecord:
    return CorruptRecord(f"the backup is truncated at byte {size}: it was not written or copied completely")


class BackupReader:
    """Reads a backup sequentially, in a single pass.

    Args:
        file: a binary file whose reads are short only at the end of the file.

    Raises (any method):
        CorruptRecord: the file is not a backup, or is truncated or corrupt. The message gives the offset.
        FormatTooNew: a newer version of huton wrote the backup.
        OSError: the file cannot be read.

    Attributes:
        revision: the revision of the last write in the backup.
        cluster_id: the id of the cluster that was backed up.
        written_ns: the time of the backup, in nanoseconds since 1970.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        line = file.readline(40)
        match = re.fullmatch(rb"huton-backup ([1-9][0-9]{0,8})\n", line)
        if match is None:
            if any((FIRST_LINE % version).startswith(line) for version in range(1, FORMAT_VERSION + 1)):
                raise _truncated_error(len(line))
            raise CorruptRecord("not a huton backup: the file does not start with 'huton-backup'")
        self._version = int(match[1])
        if self._version > FORMAT_VERSION:
            raise FormatTooNew(f"backup format version {self._version} requires a newer version of huton")
        # The offsets of the last block that was read and of the next block.
        self._block_offset, self._next_offset = 0, len(line)
        self._checksum = crc32(line)
        kind, content = self._read_block()
        if kind != HEADER_BLOCK:
            raise self._malformed_error()
        self.revision, self.cluster_id, self.written_ns = self._decode(_HEADER_DECODER, content)

    def chunks(self) -> Iterator[BucketChunk]:
        """Yield all keys in batches, as ``records`` does, and skip the other records."""
        return (record for record in self.records() if isinstance(record, tuple))

    def records(self) -> Iterator[BackupRecord]:
        """Yield the tagged records, and all keys in batches. Each item is verified before it is yielded.

        The keys are ordered by bucket and key.
        """
        count, last, last_limited = 0, (b"", b""), b""
        for kind, content in self._read_data_blocks():
            if kind == RECORDS_BLOCK:
                for record in self._decode(_RECORDS_DECODER, content):
                    if record.bucket <= last_limited:
                        raise self._malformed_error()
                    last_limited = record.bucket
                    yield record
                continue
            for bucket, keys in self._decode(_KEYS_DECODER, content):
                for item in keys:
                    position = bucket, item[0]
                    if position <= last or not (bucket and item[0]):
                        raise self._malformed_error()
                    last = position
                count += len(keys)
                yield bucket, keys
        if count != self._count:
            raise self._malformed_error()

    def check(self) -> int:
        """Verify the rest of the backup and return its number of keys."""
        for _ in self._read_data_blocks():
            pass
        return self._count

    def _read_data_blocks(self) -> Iterator[tuple[int, bytes]]:
        """Yield the kind and content of each block of keys or records, then read the block that ends the backup."""
        while True:
            kind, content = self._read_block()
            if kind == END_BLOCK:
                break
            if kind != KEYS_BLOCK and (kind != RECORDS_BLOCK or self._version == 1):
                raise self._malformed_error()
            yield kind, content
        (self._count,) = self._decode(_END_DECODER, content)
        if self._file.read(1):
            raise CorruptRecord(f"unexpected data after the end of the backup, at byte {self._next_offset}")

    def _read_block(self) -> tuple[int, bytes]:
        """Return the kind and the content of the next block."""
        self._block_offset = self._next_offset
        head = self._file.read(BLOCK_PREFIX.size)
        size, expected = BLOCK_PREFIX.unpack(head) if len(head) == BLOCK_PREFIX.size else (1, 0)
        if not 0 < size <= BLOCK_BYTES_MAX:
            raise self._corrupt_error()
        payload = self._file.read(size)
        self._next_offset += len(head) + len(payload)
        if len(payload) < size:
            raise _truncated_error(self._next_offset)
        self._checksum = crc32(payload, crc32(head[:4], self._checksum))
        if self._checksum != expected:
            raise self._corrupt_error()
        return payload[0], payload[1:]

    def _decode(self, decoder: msgspec.msgpack.Decoder[T], content: bytes) -> T:
        try:
            return decoder.decode(content)
        except msgspec.DecodeError:
            raise self._malformed_error() from None

    def _corrupt_error(self) -> CorruptRecord:
        return CorruptRecord(f"the backup is damaged in the block at byte {self._block_offset}")

    def _malformed_error(self) -> CorruptRecord:
        return CorruptRecord(
            f"the backup block at byte {self._block_offset} has a valid checksum but malformed content"
        )


# Convert a backup to the initial state of a restored cluster, in the layout of ``huton.kv.keyspace``.


def restored_records(records: Iterable[BackupRecord], data_version: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the state records that store the backed-up *records*, for a new cluster whose clock starts at 0.

    The state records are unique but unordered. Keys keep their revisions and remaining TTLs. The new cluster measures
    the buckets with a size limit in the background.

    Args:
        records: the contents of a backup. All chunks of one bucket must be consecutive.
        data_version: the data version to write; at least 2.
    """
    number, count = 0, 0
    name = prefix = earliest_expiry = b""
    has_limits = False
    for record in records:
        if isinstance(record, SizeLimitRecord):
            has_limits = True
            yield from restored_account(record.bucket, record.limit)
            continue
        bucket, keys = record
        if bucket != name:
            if count:
                yield bucket_key(name), BUCKET_COUNT.pack(count) + prefix
            name, number, count = bucket, number + 1, 0
            prefix = numbered_prefix(number)
        for key, value, create_revision, mod_revision, version, ttl in keys:
            state_key = prefix + key
            yield state_key, pack_header(create_revision, mod_revision, version, data_version, ttl) + value
            if ttl:
                expiry = expiry_key(ttl, state_key)
                yield expiry, name
                if not earliest_expiry or expiry[1:] < earliest_expiry:
                    earliest_expiry = expiry[1:]
        count += len(keys)
    if count:
        yield bucket_key(name), BUCKET_COUNT.pack(count) + prefix
    if number:
        yield LAST_BUCKET_NUMBER_KEY, number.to_bytes(8, "big")
    if earliest_expiry:
        yield NEXT_EXPIRY_KEY, earliest_expiry
    if has_limits:
        yield HAS_BACKLOG_KEY, b""
