"""Size accounting for buckets with a size limit, and the choice of the keys to evict.

    state key                                       state value
    "m" bucket                                      the fields of a ``SizeAccount``, as a MessagePack array
    "n"                                             empty; present while there are "o" records
    "o" bucket                                      empty; ``Sweep`` must measure the bucket, or evict keys from it
    "p" key prefix, generation u64, "e" time key    empty; the bucket's keys that have a TTL, by expiry time (u64)
    "p" key prefix, generation u64, "w" rev key     empty; all keys of the bucket, by mod_revision (u64)

Buckets without a limit have none of these records. The "p" records of a bucket are its *index*. The generation is the
revision that gave the bucket a limit, so a new index never shares records with an old one that is still being swept.

``BucketWriter`` calls ``SizeAccount.replace`` for each record that it changes, and deletes the keys that
``SizeAccount.victims`` yields. This module never deletes a key itself, and learns a value's size from ``entry_size``.

Each index has a stored lower bound for its first entry. A scan from the beginning would have to skip every entry that
was deleted since the last checkpoint.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

import msgspec

from huton._util.text import quote_bytes
from huton.core.kv.indexes.state import indexes_size
from huton.core.kv.keyspace import (
    bucket_key,
    bucket_prefix,
    discard_prefix,
    expiry_bytes,
    is_expired,
    key_prefix_length,
    mod_revision_bytes,
    prefix_end,
    scan_cleared_prefixes,
    value_size,
)
from huton.core.statemachine import StateReader, StateWriter
from huton.errors import ValueTooLarge

SIZE_LIMITS_SINCE: Final = 9
"""The data version that introduced size limits."""

KEY_OVERHEAD_BYTES: Final = 128
"""What each key adds to its bucket's size, beyond the bytes of the key and its value."""

EVICTED_KEYS_MAX: Final = 10_000
"""The maximum number of keys that one write evicts. ``Sweep`` commands and later writes evict the rest."""

BATCH_KEYS: int = 64
BATCH_SHARE: Final = 64
"""A write that must evict makes room for later writes too, so that several writes share the cost of one scan.

It evicts up to ``BATCH_KEYS`` keys, as long as at most ``1 / BATCH_SHARE`` of the limit becomes free.
"""

STEP_KEYS_MAX: int = 256
STEP_BYTES_MAX: int = 1 << 20
"""One step of background work ends once it has measured or evicted this many keys, or this many bytes."""

HAS_BACKLOG_KEY: Final = b"n"

_NO_ENTRY: Final = b"\xff"
"""The lower bound of an empty index. It sorts after every entry."""

_REPAIRED_GENERATION: Final = 1 << 62
"""The generation of the indexes that replace those of a salvaged state. No revision is that high."""

_Fields = tuple[int, int, int, int, int, bytes, bytes, bytes | None]

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_Fields).decode

LimitedBucket = tuple[bytes, int, int | None, int]
"""A bucket's name, its size limit, its size (None until it is measured), and the number of keys evicted from it."""


def entry_size(key: bytes, record: bytes) -> int:
    """Return how much *key*, which is stored with this *record*, adds to the size of its bucket."""
    return len(key) + value_size(record) + KEY_OVERHEAD_BYTES


class SizeAccount:
    """The size and the index of a bucket with a size limit, as one command changes them. Call ``save`` afterwards.

    Args:
        state: the state to change.
        name: the bucket's name.
        key_prefix: the prefix under which the bucket's keys are stored.
        record: the bucket's "m" record.

    Attributes:
        limit: the size limit in bytes.
        size: the total ``entry_size`` of the keys in the index, plus the size of the bucket's secondary indexes.
    """

    def __init__(self, state: StateWriter, name: bytes, key_prefix: bytes, record: bytes) -> None:
        fields: _Fields = _decode(record)
        self.limit, self.size = fields[0], fields[1]
        # The size above which a write must evict. It exceeds the limit while ``Sweep`` shrinks the bucket to a new
        # limit, so that a write only makes room for itself.
        self._ceiling = fields[2]
        # The number of unexpired keys that were evicted.
        self._evicted = fields[3]
        self._generation = fields[4]
        # Lower bounds for the first entry of each index.
        self._first_expiring, self._first_written = fields[5], fields[6]
        # Keys from this one onward may be missing from the index. None means that the bucket is completely measured.
        self._unmeasured = fields[7]
        # The part of the size that the secondary indexes store in their own records.
        self._indexed = 0
        self._state, self._name, self._key_prefix, self._record = state, name, key_prefix, record
        self._index = b"p" + key_prefix + self._generation.to_bytes(8, "big")
        self._by_expiry, self._by_write = self._index + b"e", self._index + b"w"

    @property
    def must_evict(self) -> bool:
        """Whether the current write must evict keys. No key is evicted until the bucket is completely measured."""
        return self.size > self._ceiling and self._unmeasured is None

    def check_fits(self, key: bytes, value_bytes: int, entries_bytes: int = 0) -> None:
        """Check that the bucket can hold *key* with a value and with entries of secondary indexes of these sizes.

        Raises:
            ValueTooLarge: the key alone would exceed the limit.
        """
        size = len(key) + value_bytes + entries_bytes + KEY_OVERHEAD_BYTES
        if size > self.limit:
            subject = "the key, its value and its index entries" if entries_bytes else "the key and its value"
            raise ValueTooLarge(f"{subject} need {size} bytes, but the bucket's size limit is {self.limit} bytes")

    def add_indexed(self, size: int) -> None:
        """Note that the bucket's secondary indexes add *size* more bytes."""
        self.size += size
        self._indexed += size

    def replace(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Note that the stored record of *key* changed from *old* to *new*. None means that there is no record."""
        state = self._state
        if old is not None and (self._unmeasured is None or self._is_indexed(key, old)):
            self.size -= entry_size(key, old)
            state.delete(self._by_write + mod_revision_bytes(old) + key)
            expiry = expiry_bytes(old)
            if expiry:
                state.delete(self._by_expiry + expiry + key)
        if new is not None:
            self.size += entry_size(key, new)
            entry = mod_revision_bytes(new) + key
            state.put(self._by_write + entry, b"")
            if entry < self._first_written:
                self._first_written = entry
            expiry = expiry_bytes(new)
            if expiry:
                entry = expiry + key
                state.put(self._by_expiry + entry, b"")
                if entry < self._first_expiring:
                    self._first_expiring = entry

    def victims(self, revision: int, cluster_time: int, keys_max: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield (key, record) for up to *keys_max* keys that the write at *revision* must evict.

        The caller must delete each key before it takes the next one.
        """
        floor, own_revision = self.limit - self.limit // BATCH_SHARE, revision.to_bytes(8, "big")
        if self._indexed:  # Each evicted value must be read.
            floor = max(floor, self.limit - STEP_BYTES_MAX)
        for count, (key, record) in enumerate(islice(self._eviction_order(cluster_time), keys_max)):
            if self.size <= self._ceiling and (
                count >= BATCH_KEYS
                or self.size - entry_size(key, record) < floor
                or mod_revision_bytes(record) == own_revision
            ):
                break
            self._evicted += not is_expired(record, cluster_time)
            yield key, record
        self._ceiling = max(self.limit, min(self._ceiling, self.size))
        if self.size > self.limit:
            self._request_sweep()

    def background_victims(self, cluster_time: int) -> Iterator[tuple[bytes, bytes]]:
        """Do one step of background work: measure some keys, or yield some keys to evict, as ``victims`` does."""
        if self._unmeasured is not None:
            self._measure(self._unmeasured)
            self._ceiling = self.size
        if self._unmeasured is None and self.size > self.limit:
            goal = max(self.limit, self.size - STEP_BYTES_MAX)
            for key, record in islice(self._eviction_order(cluster_time), STEP_KEYS_MAX):
                if self.size <= goal:
                    break
                self._evicted += not is_expired(record, cluster_time)
                yield key, record
        self._ceiling = max(self.limit, min(self._ceiling, self.size))
        if self._unmeasured is None and self.size <= self.limit:
            self._state.delete(b"o" + self._name)
        else:
            self._request_sweep()

    def change_limit(self, limit: int) -> None:
        """Set a new *limit*. The caller must then do one step of background work, which schedules any further steps."""
        self.limit, self._ceiling = limit, self.size

    def clear(self) -> None:
        """Note that the bucket was cleared. The bucket keeps its limit, and ``Sweep`` deletes the old index."""
        discard_prefix(self._state, self._index)
        self.size, self._ceiling, self._unmeasured = 0, self.limit, None
        self._first_expiring = self._first_written = _NO_ENTRY

    def remove_limit(self) -> None:
        """Delete this account. ``Sweep`` deletes the index. Do not call ``save`` afterwards."""
        if self.size:
            discard_prefix(self._state, self._index)
        self._state.delete(account_key(self._name))
        self._state.delete(b"o" + self._name)

    def save(self) -> None:
        """Store the account if it has changed."""
        bounds = self._first_expiring, self._first_written, self._unmeasured
        size = self.size - self._indexed
        record = _encode((self.limit, size, self._ceiling, self._evicted, self._generation, *bounds))
        if record != self._record:
            self._state.put(account_key(self._name), record)

    def _is_indexed(self, key: bytes, record: bytes) -> bool:
        return self._state.get(self._by_write + mod_revision_bytes(record) + key) is not None

    def _measure(self, start: bytes) -> None:
        """Add the next keys from *start* onward to the index, except those that a write has added already."""
        prefix, size = self._key_prefix, 0
        for count, (state_key, record) in enumerate(self._state.scan(prefix + start, prefix_end(prefix))):
            key = state_key[len(prefix) :]
            if count == STEP_KEYS_MAX or size >= STEP_BYTES_MAX:
                self._unmeasured = key
                return
            size += len(record)
            if not self._is_indexed(key, record):
                self.replace(key, None, record)
        self._unmeasured = None

    def _eviction_order(self, cluster_time: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield (key, record) for the expired keys, and then for all other keys, least recently written first."""
        skip, unexpired = len(self._by_write), (cluster_time + 1).to_bytes(8, "big")
        if self._first_expiring < unexpired:
            for state_key, _ in self._state.scan(self._by_expiry + self._first_expiring, self._by_expiry + _NO_ENTRY):
                self._first_expiring = state_key[skip:]
                if self._first_expiring >= unexpired:
                    break
                yield self._lookup(self._first_expiring)
            else:
                self._first_expiring = _NO_ENTRY
        for state_key, _ in self._state.scan(self._by_write + self._first_written, self._by_write + _NO_ENTRY):
            self._first_written = state_key[skip:]
            yield self._lookup(self._first_written)

    def _lookup(self, entry: bytes) -> tuple[bytes, bytes]:
        """Return the key that the index *entry* refers to, and that key's record."""
        key = entry[8:]
        record = self._state.get(self._key_prefix + key)
        assert record is not None, "every index entry belongs to a stored key"
        return key, record

    def _request_sweep(self) -> None:
        self._state.put(b"o" + self._name, b"")
        self._state.put(HAS_BACKLOG_KEY, b"")


def account_key(bucket: bytes) -> bytes:
    """Return the storage key of the record that holds the size limit and the size of *bucket*."""
    return b"m" + bucket


def new_account(limit: int, generation: int) -> bytes:
    """Return the record for a bucket that gets a size *limit* at the revision *generation*, and is not measured yet."""
    return _encode((limit, 0, limit, 0, generation, _NO_ENTRY, _NO_ENTRY, b""))


def restored_account(bucket: bytes, limit: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records that give *bucket* a size *limit* in a restored state, except for ``HAS_BACKLOG_KEY``."""
    yield account_key(bucket), new_account(limit, 0)
    yield b"o" + bucket, b""


def read_account(reader: StateReader, bucket: bytes) -> LimitedBucket | None:
    """Return the limit and the size of *bucket*, or None if it has no size limit."""
    record = reader.get(account_key(bucket))
    return None if record is None else _summarize(reader, bucket, record)


def all_fit(reader: StateReader, bucket: bytes, items: Sequence[tuple[bytes, bytes]]) -> bool:
    """Return whether no key in *items*, with its value, exceeds the size limit of *bucket*."""
    record = reader.get_cached(account_key(bucket))
    if record is None:
        return True
    limit: int = _decode(record)[0]
    return max([len(key) + len(value) for key, value in items]) + KEY_OVERHEAD_BYTES <= limit


def limited_buckets(reader: StateReader) -> Iterator[LimitedBucket]:
    """Yield all buckets that have a size limit, including empty ones, in byte order."""
    for state_key, record in reader.scan(b"m", b"n"):
        yield _summarize(reader, state_key[1:], record)


def has_backlog(reader: StateReader) -> bool:
    """Return whether a bucket may need background work, so that a ``Sweep`` command is due."""
    return reader.get_cached(HAS_BACKLOG_KEY) is not None


def scan_backlog(reader: StateReader) -> Iterator[bytes]:
    """Yield the names of the buckets that need background work."""
    for state_key, _ in reader.scan(b"o", b"p"):
        yield state_key[1:]


def repair_size_limits(state: StateWriter) -> list[str]:
    """Discard all indexes of a salvaged *state*, and have ``Sweep`` commands measure the buckets again."""
    indexes: dict[bytes, None] = {}
    start = b"p"
    while (item := next(state.scan(start, b"q"), None)) is not None:
        index = _index_prefix(item[0])
        indexes[index], start = None, prefix_end(index)
    for prefix, _ in scan_cleared_prefixes(state):
        indexes.pop(prefix, None)
    for index in indexes:
        discard_prefix(state, index)
    for bucket in scan_backlog(state):
        state.delete(b"o" + bucket)
    for bucket, limit, _, _ in limited_buckets(state):
        state.put(account_key(bucket), new_account(limit, _REPAIRED_GENERATION))
        state.put(b"o" + bucket, b"")
        state.put(HAS_BACKLOG_KEY, b"")
    indexed = {index[1:-8]: None for index in indexes}
    return [
        f"the size limit of the bucket {quote_bytes(state_key[1:])} may be lost"
        for state_key, record in state.scan(b"b", b"c")
        if bucket_prefix(record, state_key[1:]) in indexed and state.get(account_key(state_key[1:])) is None
    ]


def audit_size_limits(reader: StateReader) -> Iterator[str]:
    """Check that each account matches its index, and that the index matches the bucket's keys."""
    unclaimed = dict(reader.scan(b"p", b"q"))
    for state_key, stored in reader.scan(b"m", b"n"):
        fields: _Fields = _decode(stored)
        bucket, size, is_measured = state_key[1:], 0, fields[7] is None
        bucket_record = reader.get(bucket_key(bucket))
        prefix = bucket_prefix(bucket_record, bucket)
        index = b"p" + prefix + fields[4].to_bytes(8, "big")
        for full_key, record in reader.scan(prefix, prefix if bucket_record is None else prefix_end(prefix)):
            key, expiry = full_key[len(prefix) :], expiry_bytes(record)
            by_write = unclaimed.pop(index + b"w" + mod_revision_bytes(record) + key, None)
            by_expiry = unclaimed.pop(index + b"e" + expiry + key, None) if expiry else by_write
            if by_write != by_expiry or (by_write is None and is_measured):
                yield f"the index of the size limit of {bucket!r} lacks {key!r}"
            size += 0 if by_write is None else entry_size(key, record)
        if size != fields[1]:
            yield f"the bucket {bucket!r} has the size {size}, but its account says {fields[1]}"
        if not is_measured and (reader.get(b"o" + bucket) is None or reader.get(HAS_BACKLOG_KEY) is None):
            yield f"no sweep is scheduled to measure the bucket {bucket!r}"
    discarded = dict(scan_cleared_prefixes(reader))
    for state_key in unclaimed:
        if _index_prefix(state_key) not in discarded:
            yield f"the record {state_key!r} is leaked"


def _index_prefix(state_key: bytes) -> bytes:
    """Return the start of the key of a "p" record, up to and including the generation."""
    return state_key[: 1 + key_prefix_length(state_key[1:]) + 8]


def _summarize(reader: StateReader, bucket: bytes, record: bytes) -> LimitedBucket:
    fields: _Fields = _decode(record)
    return bucket, fields[0], fields[1] + indexes_size(reader, bucket) if fields[7] is None else None, fields[3]
