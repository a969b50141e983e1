"""The backup file format: a point-in-time copy of all buckets and work queues.

The format is independent of the on-disk state layout, so that all later versions can read it. docs/formats.md,
"Backups", specifies it; tests/repository/test_formats_page.py checks the code against it.

Version 1 of the format holds only strings. Version 2 adds *records*, each with a tag that says what kind of record it
is. To back up something new, declare a ``TaggedRecord``, yield it from ``_iter_tagged_records``, and convert it in
``restored_records``. A new ``CollectionType`` needs none of this. A state that has no such records, and has never held
a collection or a job, is written as version 1, so that older releases can read its backup.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from struct import Struct
from typing import Annotated, BinaryIO, Final, TypeVar
from zlib import crc32

import msgspec

import huton.kv.values  # noqa: F401  # registers the types of collections
from huton.errors import CorruptRecord, FormatTooNew
from huton.kv.field_types import BucketName, Key, Revision, SizeLimit
from huton.kv.keyspace import (
    BUCKET_COUNT,
    LAST_BUCKET_NUMBER_KEY,
    NEXT_EXPIRY_KEY,
    STRING_KIND,
    TYPE_NAMES,
    bucket_key,
    bucket_prefix,
    expiry_key,
    is_expired,
    numbered_prefix,
    pack_header,
    prefix_end,
    record_expiry,
    record_kind,
    record_revisions,
    record_value,
    remaining_ns,
)
from huton.kv.queues.backup import QueueBackupRecord, QueueRecordCheck, QueueRestore, iter_queue_records
from huton.kv.queues.due_index import NEXT_DUE_KEY
from huton.kv.queues.state import LAST_JOB_ID_KEY
from huton.kv.receipts import RECEIPT_ID_BYTES, RECEIPT_PREFIX, encode_receipt, scan_receipts
from huton.kv.scratch import ScratchState
from huton.kv.size_limit import HAS_BACKLOG_KEY, limited_buckets, restored_account
from huton.kv.trees.bulk import CollectionBuilder, Element, iter_elements, open_collection
from huton.kv.trees.collection import COLLECTION_TYPES
from huton.kv.trees.pages import LAST_NUMBER_KEY
from huton.kv.ttl import pack_time
from huton.kv.values.pops import Popped
from huton.statemachine import StateReader

__all__ = [
    "BackupKey",
    "BackupReader",
    "BackupRecord",
    "BucketChunk",
    "CollectionRecord",
    "ElementsRecord",
    "ReceiptRecord",
    "SizeLimitRecord",
    "backup_blocks",
    "count_keys_in",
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
"""One string in a backup: the key, its value, create_revision, mod_revision, version and remaining TTL.

The TTL is packed as in ``huton.kv.ttl``; 0 means no expiry.
"""

BucketChunk = tuple[bytes, list[BackupKey]]
"""A bucket name and a batch of that bucket's keys."""


class SizeLimitRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=1):
    """The size limit of a bucket, which need not have any keys."""

    bucket: BucketName
    limit: SizeLimit


class CollectionRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=2):
    """A key that holds a collection. The ``ElementsRecord`` objects that follow contain all its elements.

    Attributes:
        type_name: a name in ``huton.kv.keyspace.TYPE_NAMES``.
        ttl: as in a ``BackupKey``.
        lengths: the number of elements in each of the collection's trees.
    """

    bucket: BucketName
    key: Key
    type_name: str
    create_revision: Revision
    mod_revision: Revision
    version: Revision
    ttl: Annotated[int, msgspec.Meta(ge=0)]
    metadata: bytes
    lengths: list[Revision]


class ElementsRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=3):
    """The next elements of the collection that the last ``CollectionRecord`` describes."""

    elements: list[Element]


class ReceiptRecord(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag=4):
    """Popped elements whose delivery was not confirmed. A restored cluster puts them back as soon as it starts."""

    bucket: BucketName
    popped: Popped


TaggedRecord = SizeLimitRecord | CollectionRecord | ElementsRecord | ReceiptRecord | QueueBackupRecord
"""The kinds of records that a backup holds besides strings. Never reuse a tag, or change a released record's fields."""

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
    needs_records = records or any(state.get(key) is not None for key in (LAST_NUMBER_KEY, LAST_JOB_ID_KEY))
    first_line = FIRST_LINE % (FORMAT_VERSION if needs_records else 1)
    checksum, count = crc32(first_line), 0
    block, checksum = _encode_block(checksum, HEADER_BLOCK, (revision, cluster_id, written_ns))
    yield first_line + block
    while records:
        block, checksum = _encode_block(checksum, RECORDS_BLOCK, records)
        yield block
        records = list(islice(tagged, BLOCK_RECORDS))
    pending: list[BackupRecord] = []
    size = 0
    for record, bytes_read in _iter_live_keys(state, cluster_time):
        if not isinstance(record, tuple) or record[1]:
            pending.append(record)
            count += count_keys_in(record)
        # The size includes the expired keys that were skipped: reading a million of them in a row also takes time.
        size += bytes_read
        if size >= BLOCK_BYTES:
            block, checksum = _encode_blocks(checksum, pending)
            yield block
            pending, size = [], 0
    if pending:
        block, checksum = _encode_blocks(checksum, pending)
        yield block
    yield _encode_block(checksum, END_BLOCK, (count,))[0]


def count_keys_in(record: BackupRecord) -> int:
    """Return the number of keys in *record*. A collection counts as one key."""
    return len(record[1]) if isinstance(record, tuple) else int(isinstance(record, CollectionRecord))


def iter_backup_records(state: StateReader) -> Iterator[BackupRecord]:
    """Yield what ``BackupReader.records`` would read from a backup of *state*."""
    yield from _iter_tagged_records(state)
    for record, _ in _iter_live_keys(state, state.cluster_time):
        yield record


def _iter_tagged_records(state: StateReader) -> Iterator[TaggedRecord]:
    for bucket, limit, _, _ in limited_buckets(state):
        yield SizeLimitRecord(bucket, limit)


def _iter_live_keys(state: StateReader, cluster_time: int) -> Iterator[tuple[BackupRecord, int]]:
    """Yield the unexpired keys of *state* in order: strings in batches from one bucket, and collections as records.

    The receipts and the work queues follow the keys. Each item comes with the number of bytes read to produce it.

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
                if record_kind(record):
                    if keys:
                        yield (bucket, keys), size
                        keys, size = [], 0
                    yield from _iter_collection(state, bucket, key[skip:], record, cluster_time)
                    continue
                ttl = pack_time(remaining_ns(record_expiry(record), cluster_time))
                keys.append((key[skip:], record_value(record), *record_revisions(record), ttl))
            size += len(key) + len(record) + RECORD_OVERHEAD_BYTES
            if size >= BLOCK_BYTES:
                yield (bucket, keys), size
                keys, size = [], 0
        if size:
            yield (bucket, keys), size
    for bucket, popped in scan_receipts(state):
        yield ReceiptRecord(bucket, popped), sum([len(element) + RECORD_OVERHEAD_BYTES for element in popped.elements])
    yield from iter_queue_records(state, cluster_time, BLOCK_BYTES)


def _iter_collection(
    state: StateReader, bucket: bytes, key: bytes, record: bytes, cluster_time: int
) -> Iterator[tuple[BackupRecord, int]]:
    """Yield the backup records of the collection in *record*, each with the number of bytes read to produce it."""
    collection = open_collection(state, record)
    name, lengths = collection.type.name, [len(tree) for tree in collection.trees]
    metadata = collection.type.backup_metadata(collection.metadata, cluster_time)
    ttl = pack_time(remaining_ns(record_expiry(record), cluster_time))
    head = CollectionRecord(bucket, key, name, *record_revisions(record), ttl, metadata, lengths)
    yield head, len(key) + len(record) + RECORD_OVERHEAD_BYTES
    start = 0
    while start < sum(lengths):
        if start:
            collection = open_collection(state, record)  # This frees the pages of the previous batch.
        elements: list[Element] = []
        size = 0
        for element in iter_elements(collection, start):
            elements.append(element)
            size += len(element[0]) + len(element[1]) + RECORD_OVERHEAD_BYTES
            if size >= BLOCK_BYTES:
                break
        start += len(elements)
        yield ElementsRecord(elements), size


def _encode_blocks(checksum: int, records: list[BackupRecord]) -> tuple[bytes, int]:
    """Like ``_encode_block``, for *records* of any kinds. The result has at least one block."""
    if not records:
        return _encode_block(checksum, KEYS_BLOCK, records)
    blocks = []
    for is_chunk, group in groupby(records, lambda record: isinstance(record, tuple)):
        block, checksum = _encode_block(checksum, KEYS_BLOCK if is_chunk else RECORDS_BLOCK, list(group))
        blocks.append(block)
    return b"".join(blocks), checksum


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
        """Yield all strings in batches, as ``records`` does, and skip collections and the other records."""
        return (record for record in self.records() if isinstance(record, tuple))

    def records(self) -> Iterator[BackupRecord]:
        """Yield the tagged records, and all strings in batches. Each item is verified before it is yielded.

        The strings and collections are ordered by bucket and key.
        """
        count, last, last_limited = 0, (b"", b""), b""
        elements, queues = _ElementCheck([]), QueueRecordCheck()
        for record in self._decode_records():
            keys: list[tuple[bytes, bytes]] = []
            if isinstance(record, ElementsRecord):
                is_valid = elements.accepts(record.elements)
            elif elements.missing:
                is_valid = False
            elif isinstance(record, SizeLimitRecord):
                is_valid, last_limited = record.bucket > last_limited, record.bucket
            elif isinstance(record, ReceiptRecord):
                is_valid = True
            elif isinstance(record, QueueBackupRecord):
                is_valid = queues.accepts(record)
            elif isinstance(record, CollectionRecord):
                is_valid, elements = _is_valid_collection(record), _ElementCheck(record.lengths)
                keys = [(record.bucket, record.key)]
            else:
                is_valid, keys = True, [(record[0], item[0]) for item in record[1]]
            for position in keys:
                is_valid, last = is_valid and position > last and all(position), position
            if not is_valid:
                raise self._malformed_error()
            count += len(keys)
            yield record
        if count != self._count or elements.missing:
            raise self._malformed_error()

    def _decode_records(self) -> Iterator[BackupRecord]:
        for kind, content in self._read_data_blocks():
            if kind == RECORDS_BLOCK:
                yield from self._decode(_RECORDS_DECODER, content)
            else:
                yield from self._decode(_KEYS_DECODER, content)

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


def _is_valid_collection(record: CollectionRecord) -> bool:
    """Return whether *record* fits its type.

    Raises:
        FormatTooNew: the type is unknown.
    """
    type = COLLECTION_TYPES.get(TYPE_NAMES.index(record.type_name)) if record.type_name in TYPE_NAMES else None
    if type is None:
        raise FormatTooNew(f"a collection of the type {record.type_name[:40]!r} requires a newer version of huton")
    return len(record.lengths) == len(type.tree_classes) and (type.keeps_empty or any(record.lengths))


class _ElementCheck:
    """Checks the number and the order of a collection's elements, given the *lengths* of its trees."""

    def __init__(self, lengths: list[int]) -> None:
        # The number of elements that each unfinished tree still needs.
        self.missing = [length for length in lengths if length]
        self._last_key: bytes | None = None

    def accepts(self, elements: list[Element]) -> bool:
        """Return whether *elements* can be the collection's next elements."""
        missing = self.missing
        for key, _ in elements:
            last = self._last_key
            # In a tree that is ordered by position, all keys are empty.
            if not missing or (last is not None and key <= last and last):
                return False
            missing[0] -= 1
            self._last_key = key
            if not missing[0]:
                del missing[0]
                self._last_key = None
        return True


# Convert a backup to the initial state of a restored cluster, in the layout of ``huton.kv.keyspace``.


def restored_records(records: Iterable[BackupRecord], data_version: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the state records that store the backed-up *records*, for a new cluster whose clock starts at 0.

    The state records are unique but unordered. Keys keep their revisions and remaining TTLs. The new cluster measures
    the buckets with a size limit in the background.

    Args:
        records: the contents of a backup. All chunks of one bucket must be consecutive.
        data_version: the data version to write; at least 2.
    """
    state = _RestoredState(data_version)
    for record in records:
        state.add(record)
        yield from state.take_records()
    state.finish()
    yield from state.take_records()


class _EmptyState:
    """A ``StateReader`` without records."""

    cluster_time = 0

    def get(self, key: bytes) -> bytes | None:
        return None

    def get_cached(self, key: bytes) -> bytes | None:
        return None

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return iter(())


class _RestoredState:
    """Converts backup records to state records."""

    def __init__(self, data_version: int) -> None:
        self._data_version = data_version
        self._records: list[tuple[bytes, bytes]] = []
        # The records that change during the restore, and are therefore written at its end.
        self._final: dict[bytes, bytes] = {}
        self._pages = ScratchState(_EmptyState())
        self._queues = QueueRestore(_EmptyState())
        self._bucket = self._prefix = b""
        self._bucket_number = self._key_count = self._receipt_count = 0
        self._collection: tuple[CollectionRecord, CollectionBuilder] | None = None

    def add(self, record: BackupRecord) -> None:
        if isinstance(record, SizeLimitRecord):
            self._final[HAS_BACKLOG_KEY] = b""
            self._records += restored_account(record.bucket, record.limit)
        elif isinstance(record, CollectionRecord):
            self._select_bucket(record.bucket)
            self._final.setdefault(LAST_NUMBER_KEY, bytes(8))
            tag = TYPE_NAMES.index(record.type_name)
            self._collection = record, CollectionBuilder(self._pages, tag, record.lengths, record.metadata)
            self._add_elements([])
        elif isinstance(record, ElementsRecord):
            self._add_elements(record.elements)
        elif isinstance(record, ReceiptRecord):
            self._receipt_count += 1
            state_key = RECEIPT_PREFIX + self._receipt_count.to_bytes(RECEIPT_ID_BYTES, "big")
            self._records.append((state_key, encode_receipt(1, record.bucket, record.popped)))
            self._add_expiry(1, state_key, b"")
        elif isinstance(record, QueueBackupRecord):
            self._queues.add(record)
        else:
            self._select_bucket(record[0])
            for item in record[1]:
                self._add_key(item, STRING_KIND)

    def take_records(self) -> list[tuple[bytes, bytes]]:
        """Return the state records that were completed since the last call."""
        records, self._records, pages = self._records, [], self._pages.changes
        number = pages.pop(LAST_NUMBER_KEY, None)
        records += [(key, value) for key, value in pages.items() if value is not None]
        pages.clear()
        if number is not None:
            self._final[LAST_NUMBER_KEY] = pages[LAST_NUMBER_KEY] = number
        return records + self._queues.take_records()

    def finish(self) -> None:
        self._finish_bucket()
        self._queues.finish()
        if self._queues.next_due is not None:
            self._final[NEXT_DUE_KEY] = self._queues.next_due
        self._records += self._final.items()

    def _select_bucket(self, bucket: bytes) -> None:
        if bucket != self._bucket:
            self._finish_bucket()
            self._bucket, self._bucket_number, self._key_count = bucket, self._bucket_number + 1, 0
            self._prefix = numbered_prefix(self._bucket_number)
            self._final[LAST_BUCKET_NUMBER_KEY] = self._bucket_number.to_bytes(8, "big")

    def _finish_bucket(self) -> None:
        if self._key_count:
            self._records.append((bucket_key(self._bucket), BUCKET_COUNT.pack(self._key_count) + self._prefix))

    def _add_elements(self, elements: list[Element]) -> None:
        if self._collection is None:
            return  # The collection is complete, so the reader has verified that there are no elements.
        head, builder = self._collection
        for key, value in elements:
            builder.add(key, value)
        if not builder.missing:
            self._collection = None
            item = head.key, builder.finish(), head.create_revision, head.mod_revision, head.version, head.ttl
            self._add_key(item, TYPE_NAMES.index(head.type_name))

    def _add_key(self, item: BackupKey, kind: int) -> None:
        key, payload, create_revision, mod_revision, version, ttl = item
        state_key = self._prefix + key
        header = pack_header(create_revision, mod_revision, version, self._data_version, ttl, kind=kind)
        self._records.append((state_key, header + payload))
        self._key_count += 1
        if ttl:
            self._add_expiry(ttl, state_key, self._bucket)

    def _add_expiry(self, time: int, state_key: bytes, bucket: bytes) -> None:
        expiry = expiry_key(time, state_key)
        self._records.append((expiry, bucket))
        self._final[NEXT_EXPIRY_KEY] = min(self._final.get(NEXT_EXPIRY_KEY, expiry[1:]), expiry[1:])
