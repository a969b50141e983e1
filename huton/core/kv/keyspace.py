"""The layout of buckets and keys in the state, and the functions that read them.

    state key                                       state value
    "b" bucket                                      key count u64, then the prefix of the bucket's keys
    "i"                                             number u64: the last bucket number assigned
    "k" 0 u8 number u64 key                         a header (see ``pack_header``), then the value
    "d"                                             a lower bound for the first "e" key, without the "e"
    "e" expiry u64, then a key's state key          the key's bucket (the expiry index)
    "f"                                             empty; present while there are "g" records
    "g" prefix                                      the first unswept record with this prefix (see ``discard_prefix``)

The header names the value's type. The value of a collection is a ``SUMMARY``, then its root: see
``huton.core.kv.trees``.

Data version 1 has no bucket numbers. Its bucket records contain only the count, and its keys are stored as

    "k" length-of-bucket u8 bucket key              create_revision u64, mod_revision u64, version u64, value

Existing buckets and keys keep their format until they are rewritten. Integers are big-endian. A bucket's keys are
contiguous and in byte order. The "b" records list the buckets in byte order with their key counts, which are never 0: a
bucket exists only while it has a key. These state keys add at most 1 + 8 + 2 + 64 = 75 bytes to a key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, islice, starmap
from math import inf
from struct import Struct
from typing import Final

from huton._util.pacing import paced
from huton.core.kv.entry import CollectionEntry, KeyValue
from huton.core.kv.limits import BUCKET_NAME_BYTES_MAX, check_range
from huton.core.kv.ttl import unpack_time
from huton.core.statemachine import StateReader, StateWriter
from huton.errors import WrongType

BUCKET_COUNT: Final = Struct(">Q")
"""The key count at the start of a bucket's record."""

LAST_BUCKET_NUMBER_KEY: Final = b"i"

REVISIONS: Final = Struct(">QQQ")
"""A value's create_revision, mod_revision and version.

In data version 1, these fields are the value's whole header, and the header's first byte is always 0.
"""

HEADER: Final = Struct(">BBQQQ")
"""The header of a value without a TTL: the header length, the value kind, and the ``REVISIONS`` fields."""

EXPIRING_HEADER: Final = Struct(">BBQQQQ")
"""The header of a value with a TTL: the ``HEADER`` fields, then the key's expiry time on the replicated clock."""

NEXT_EXPIRY_KEY: Final = b"d"

HAS_CLEARED_KEY: Final = b"f"

STRING_KIND: Final = 0
"""The type tag in a value's header that marks the value as a byte string."""

TYPE_NAMES: Final = ("string", "hash", "list", "set", "zset", "stream", "queue")
"""The name of each type of value, as Redis' TYPE reports it. A name's index is the type's tag, so only append."""

SUMMARY: Final = Struct(">QQ")
"""The start of a collection's value: the number of elements, and the size that counts towards a size limit."""

ELEMENT_OVERHEAD_BYTES: Final = 16
"""What each element adds to the size of its collection, beyond its own bytes."""

NO_TTL_PREFIX: Final = bytes((HEADER.size, STRING_KIND))
"""The first bytes of the record of a string without a TTL."""

REMAINING_NS_MIN: Final = 1_000_000
"""The smallest remaining TTL reported for an existing key: 1 ms, because Redis reports TTLs in milliseconds."""

_COUNT_SIZE: Final = BUCKET_COUNT.size
_HEADER_SIZE: Final = HEADER.size
_EXPIRING_SIZE: Final = EXPIRING_HEADER.size
_REVISIONS_SIZE: Final = REVISIONS.size
_unpack_version: Final = Struct(">18xQ").unpack_from
_pack_next_header: Final = Struct(">10sQQ").pack
_V1_PREFIXES: Final = tuple(b"k" + bytes((length,)) for length in range(BUCKET_NAME_BYTES_MAX + 1))


def get_value(reader: StateReader, bucket: bytes, key: bytes) -> bytes | None:
    """Return the value of *key*, or None if there is no such key.

    The functions in this module expect the caller to have validated the bucket name and the key.

    Raises:
        WrongType: the key holds a collection.
    """
    bucket_record = reader.get_cached(b"b" + bucket)
    if bucket_record is None:
        return None
    record = reader.get((bucket_record[_COUNT_SIZE:] or _V1_PREFIXES[len(bucket)] + bucket) + key)
    if record is None or (record[0] == _EXPIRING_SIZE and is_expired(record, reader.cluster_time)):
        return None
    if record[1] and record[0]:
        raise wrong_type(record[1], STRING_KIND)
    return record[record[0] or _REVISIONS_SIZE :]


def get_entry(reader: StateReader, bucket: bytes, key: bytes, now: int = 0) -> KeyValue | None:
    """Return *key* with its value and metadata, or None if there is no such key.

    Args:
        now: the current time on the cluster's replicated clock, used to compute the remaining TTL. Pass it if it is
            known to be later than the timestamp of the last applied log entry.
    """
    bucket_record = reader.get_cached(b"b" + bucket)
    if bucket_record is None:
        return None
    record = reader.get(bucket_prefix(bucket_record, bucket) + key)
    if record is None or (record[0] == _EXPIRING_SIZE and is_expired(record, reader.cluster_time)):
        return None
    return to_key_value(key, record, max(now, reader.cluster_time))


def get_record(reader: StateReader, bucket: bytes, key: bytes) -> bytes | None:
    """Return the record of *key*, or None if there is no such key."""
    bucket_record = reader.get_cached(b"b" + bucket)
    record = None if bucket_record is None else reader.get(bucket_prefix(bucket_record, bucket) + key)
    return None if record is None or is_expired(record, reader.cluster_time) else record


def get_expiry(reader: StateReader, bucket: bytes, key: bytes) -> int | None:
    """Return when *key* expires (see ``record_expiry``), 0 if it has no TTL, or None if there is no such key."""
    record = get_record(reader, bucket, key)
    return None if record is None else record_expiry(record)


def scan(
    reader: StateReader,
    bucket: bytes,
    prefix: bytes = b"",
    *,
    start: bytes | None = None,
    stop: bytes | None = None,
    limit: int | None = None,
    reverse: bool = False,
    now: int = 0,
    strings_only: bool = False,
) -> list[KeyValue]:
    """Return the keys that begin with *prefix* and satisfy ``start <= key < stop``, in byte order.

    Args:
        limit: return at most this many keys: the first ones, or the last ones if *reverse*.
        reverse: use descending order.
        now: see ``get_entry``.
        strings_only: skip the keys that hold collections.

    Raises:
        InvalidRequest: a bound is too long, or the limit is negative.
    """
    check_range(prefix, start, stop, limit)
    now = max(now, reader.cluster_time)
    if limit == 0:
        return []
    skip, stored = _stored_range(reader, bucket, prefix, start, stop, reverse=reverse)
    entries: list[KeyValue] = []
    for key, record in paced(filter(_holds_string, stored) if strings_only else stored):
        if record[0] != _EXPIRING_SIZE or not is_expired(record, reader.cluster_time):
            entries.append(to_key_value(key[skip:], record, now))
            if len(entries) == limit:
                break
    return entries


def _holds_string(item: tuple[bytes, bytes]) -> bool:
    return not record_kind(item[1])


def _lazily[T](open_scan: Callable[..., Iterator[T]], *arguments: object) -> Iterator[T]:
    """Call *open_scan* only when its first item is needed, like a generator, which a compiled module cannot have."""
    return chain.from_iterable(starmap(open_scan, [arguments]))


def _without_prefix(length: int, item: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
    return item[0][length:], item[1]


def _is_live(cluster_time: int, item: tuple[bytes, bytes]) -> bool:
    return not is_expired(item[1], cluster_time)


def _live_record(cluster_time: int, item: tuple[bytes, bytes]) -> bytes | None:
    return None if is_expired(item[1], cluster_time) else item[1]


def scan_range(
    reader: StateReader, bucket: bytes, prefix: bytes, start: bytes | None, stop: bytes | None, *, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Yield ``(key, record)`` for the keys that ``scan`` returns. Each record is read only when it is needed."""
    return _lazily(partial(_open_range, reverse=reverse), reader, bucket, prefix, start, stop)


def _open_range(
    reader: StateReader, bucket: bytes, prefix: bytes, start: bytes | None, stop: bytes | None, *, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    skip, stored = _stored_range(reader, bucket, prefix, start, stop, reverse=reverse)
    return map(partial(_without_prefix, skip), filter(partial(_is_live, reader.cluster_time), stored))


def _stored_range(
    reader: StateReader, bucket: bytes, prefix: bytes, start: bytes | None, stop: bytes | None, *, reverse: bool
) -> tuple[int, Iterator[tuple[bytes, bytes]]]:
    """Return the length of the bucket's prefix, and the state keys and records of a range, including expired ones."""
    bucket_record = reader.get_cached(b"b" + bucket)
    if bucket_record is None:
        return 0, iter(())
    base = bucket_prefix(bucket_record, bucket)
    low = base + (prefix if start is None else max(prefix, start))
    high = prefix_end(base + prefix)
    if stop is not None:
        high = min(high, base + stop)
    return len(base), reader.scan(low, high, reverse=reverse) if low < high else iter(())


def scan_page(
    reader: StateReader,
    bucket: bytes,
    prefix: bytes,
    start: bytes | None,
    stop: bytes | None,
    *,
    reverse: bool,
    keys_only: bool,
    keys_max: int,
    bytes_max: int,
) -> tuple[list[tuple[bytes, bytes | None]], bool]:
    """Return the first keys of a range with their values, and whether more follow; see ``PageQuery``."""
    skip, stored = _stored_range(reader, bucket, prefix, start, stop, reverse=reverse)
    items: list[tuple[bytes, bytes | None]] = []
    for state_key, record in stored:
        header_size = record[0]
        if header_size == _EXPIRING_SIZE and is_expired(record, reader.cluster_time):
            continue
        key = state_key[skip:]
        bytes_max -= len(key) + len(record)
        if (bytes_max < 0 or len(items) >= keys_max) and items:
            return items, True
        if keys_only:
            items.append((key, b""))
        else:  # This inlines ``record_kind`` and ``record_payload``.
            items.append((key, None if header_size and record[1] else record[header_size or _REVISIONS_SIZE :]))
    return items, False


def scan_records(reader: StateReader, bucket: bytes, start: bytes, stop: bytes | None) -> Iterator[bytes | None]:
    """Yield the records of the keys in ``start <= key < stop`` in byte order. Yield None for an expired key."""
    return _lazily(_open_records, reader, bucket, start, stop)


def _open_records(reader: StateReader, bucket: bytes, start: bytes, stop: bytes | None) -> Iterator[bytes | None]:
    bucket_record = reader.get_cached(b"b" + bucket)
    if bucket_record is None:
        return iter(())
    base = bucket_prefix(bucket_record, bucket)
    low, high = base + start, prefix_end(base) if stop is None else base + stop
    return map(partial(_live_record, reader.cluster_time), reader.scan(low, high)) if low < high else iter(())


def scan_with_expired(
    reader: StateReader, bucket: bytes, prefix: bytes, start: bytes = b""
) -> Iterator[tuple[bytes, bytes]]:
    """Yield (key, record) for the keys that begin with *prefix*, from *start* onward, in byte order.

    This includes expired keys that are still stored. Watchers have not been notified of their expiry yet.
    """
    return _lazily(_open_with_expired, reader, bucket, prefix, start)


def _open_with_expired(
    reader: StateReader, bucket: bytes, prefix: bytes, start: bytes
) -> Iterator[tuple[bytes, bytes]]:
    bucket_record = reader.get_cached(bucket_key(bucket))
    if bucket_record is None:
        return iter(())
    base = bucket_prefix(bucket_record, bucket)
    return map(partial(_without_prefix, len(base)), reader.scan(base + max(prefix, start), prefix_end(base + prefix)))


def get_with_expired(reader: StateReader, bucket: bytes, key: bytes) -> bytes | None:
    """Return the stored record of *key*, even if the key has expired, or None if there is no record.

    An expired key's record stays stored until a ``Sweep`` command deletes it.
    """
    bucket_record = reader.get_cached(bucket_key(bucket))
    return None if bucket_record is None else reader.get(bucket_prefix(bucket_record, bucket) + key)


def count_keys(reader: StateReader, bucket: bytes) -> int:
    """Return the number of keys in *bucket*, or 0 if it does not exist. This costs a single lookup.

    Expired keys are counted until a ``Sweep`` command deletes them.
    """
    record = reader.get_cached(bucket_key(bucket))
    if record is None:
        return 0
    number: int = BUCKET_COUNT.unpack_from(record)[0]
    return number


def list_buckets(reader: StateReader) -> list[bytes]:
    """Return the names of all buckets, in byte order."""
    return [state_key[1:] for state_key, _ in reader.scan(b"b", b"c")]


def bucket_counts(reader: StateReader, limit: int) -> list[tuple[bytes, int]]:
    """Return the names and key counts of the first *limit* buckets."""
    return [
        (state_key[1:], BUCKET_COUNT.unpack_from(record)[0])
        for state_key, record in islice(reader.scan(b"b", b"c"), limit)
    ]


# ---------------------------------------------------------------------- records


def bucket_key(bucket: bytes) -> bytes:
    """Return the storage key of the metadata record of *bucket*, which holds its key count and key prefix."""
    return b"b" + bucket


def bucket_prefix(record: bytes | None, bucket: bytes) -> bytes:
    """Return the prefix under which all keys of *bucket* are stored.

    *record* is the bucket's metadata record (see ``bucket_key``). If it is None, return the prefix that data format
    version 1 uses.
    """
    return (record and record[_COUNT_SIZE:]) or _V1_PREFIXES[len(bucket)] + bucket


def numbered_prefix(number: int) -> bytes:
    """Return the prefix under which a bucket's keys are stored, given the bucket's internal *number*."""
    return b"k\0" + number.to_bytes(8, "big")


def key_prefix_length(state_key: bytes) -> int:
    """Return the length of the bucket's prefix in the *state_key* of a key, in any data version."""
    return 2 + (state_key[1] or 8)


def pack_header(
    create_revision: int, mod_revision: int, version: int, data_version: int, expiry: int = 0, *, kind: int = 0
) -> bytes:
    """Return the metadata header that is stored before a key's value, in the format of *data_version*.

    An *expiry* of 0 means that the key never expires. *kind* is the tag of the value's type.
    """
    if expiry:
        return EXPIRING_HEADER.pack(_EXPIRING_SIZE, kind, create_revision, mod_revision, version, expiry)
    if data_version == 1:
        return REVISIONS.pack(create_revision, mod_revision, version)
    return HEADER.pack(_HEADER_SIZE, kind, create_revision, mod_revision, version)


def next_header(record: bytes, revision: int) -> bytes:
    """Return the new metadata header for a key whose stored *record* is overwritten at *revision*.

    This is twice as fast as ``pack_header``, but keeps the header's length and kind, and omits any expiry. It
    suffices for a string without a TTL, whose record starts with ``NO_TTL_PREFIX``.
    """
    version: int = _unpack_version(record)[0]
    return _pack_next_header(record, revision, version + 1)


def record_expiry(record: bytes) -> int:
    """Return the expiry time in a key's *record*, packed as in ``huton.core.kv.ttl``, or 0 if the key has no TTL."""
    return int.from_bytes(record[_HEADER_SIZE:_EXPIRING_SIZE], "big") if record[0] == _EXPIRING_SIZE else 0


def remaining_ns(expiry: int, now: int) -> int:
    """Return the nanoseconds from *now* until *expiry*, or 0 if *expiry* is 0 (no TTL).

    Both times are on the cluster's replicated clock.
    """
    # The key still exists, so report a positive TTL even if *now* is past its expiry.
    return max(unpack_time(expiry) - now, REMAINING_NS_MIN) if expiry else 0


def is_expired(record: bytes, cluster_time: int) -> bool:
    """Return whether the key with this *record* has expired when the replicated clock reads *cluster_time*."""
    return record[0] == _EXPIRING_SIZE and int.from_bytes(record[_HEADER_SIZE:_EXPIRING_SIZE], "big") <= cluster_time


def record_revisions(record: bytes) -> tuple[int, int, int]:
    """Return create_revision, mod_revision and version of the key with this *record*."""
    found: tuple[int, int, int] = REVISIONS.unpack_from(record, 2 if record[0] else 0)
    return found


def record_value(record: bytes) -> bytes:
    """Return the string in a key's *record*.

    Raises:
        WrongType: the key holds a collection.
    """
    if record[1] and record[0]:
        raise wrong_type(record[1], STRING_KIND)
    return record[record[0] or _REVISIONS_SIZE :]


def record_payload(record: bytes) -> bytes:
    """Return what follows the header in a key's *record*, whatever its type."""
    return record[record[0] or _REVISIONS_SIZE :]


def record_kind(record: bytes) -> int:
    """Return the tag of the type of the value in a key's *record*: an index into ``TYPE_NAMES``, 0 for a string."""
    return record[1] if record[0] else STRING_KIND


def record_length(record: bytes) -> int:
    """Return the number of elements of the collection in a key's *record*."""
    length: int = SUMMARY.unpack_from(record, record[0])[0]
    return length


def without_root(record: bytes) -> bytes:
    """Return only the header and the summary of a collection's *record*. A string's record is returned whole."""
    return record[: record[0] + SUMMARY.size] if record_kind(record) else record


def wrong_type(found: int, expected: int) -> WrongType:
    """Return the exception for a key that has the type tag *found* where a command needs *expected*."""
    return WrongType(f"the key holds a {TYPE_NAMES[found]}, not a {TYPE_NAMES[expected]}")


def value_size(record: bytes) -> int:
    """Return the size of the value in a key's *record*, as it counts towards the size limit of the key's bucket."""
    if record_kind(record):
        size: int = SUMMARY.unpack_from(record, record[0])[1]
        return size
    return len(record) - (record[0] or _REVISIONS_SIZE)


def mod_revision_bytes(record: bytes) -> bytes:
    """Return the mod_revision in a key's *record* as 8 bytes, which sort like the number."""
    return record[10:18] if record[0] else record[8:16]


def expiry_bytes(record: bytes) -> bytes:
    """Return the expiry time in a key's *record* as 8 bytes, which sort like the time. They are empty without a TTL."""
    return record[_HEADER_SIZE:_EXPIRING_SIZE] if record[0] == _EXPIRING_SIZE else b""


def to_key_value(key: bytes, record: bytes, now: int) -> KeyValue:
    """Convert *key* and its *record* to a ``KeyValue``.

    The remaining TTL is measured from *now*, a time on the cluster's replicated clock.
    """
    if record[0] == _HEADER_SIZE and not record[1]:  # The usual case: a string without a TTL.
        created, modified, version = REVISIONS.unpack_from(record, 2)
        return KeyValue(key, record[_HEADER_SIZE:], created, modified, version)
    expiry = record_expiry(record)
    if record_kind(record):
        ttl = remaining_ns(expiry, now) / 1e9 or inf
        name, length = TYPE_NAMES[record[1]], record_length(record)
        return CollectionEntry(key, *record_revisions(record), ttl, type=name, length=length)
    if not expiry:
        return KeyValue(key, record_value(record), *record_revisions(record))
    return KeyValue(key, record_value(record), *record_revisions(record), remaining_ns(expiry, now) / 1e9)


def string_value(entry: KeyValue | None) -> bytes | None:
    """Return the value of *entry*, or None if there is no entry.

    Raises:
        WrongType: the key holds a collection.
    """
    if isinstance(entry, CollectionEntry):
        raise wrong_type(TYPE_NAMES.index(entry.type), STRING_KIND)
    return None if entry is None else entry.value


def expiry_key(expiry: int, state_key: bytes) -> bytes:
    """Return the storage key of the index entry which records that the key *state_key* expires at *expiry*."""
    return b"e" + expiry.to_bytes(8, "big") + state_key


def scan_expiries(reader: StateReader, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the entries of the index that orders keys by expiry time, from *start* onward.

    Each entry is a pair. The first item is the 8-byte expiry time followed by the storage key of the expiring key. The
    second is the name of that key's bucket.
    """
    return map(partial(_without_prefix, 1), _lazily(reader.scan, b"e" + start, b"f"))


def cleared_prefix_key(prefix: bytes) -> bytes:
    """Return the storage key of the record that marks the keys with *prefix* as belonging to a cleared bucket."""
    return b"g" + prefix


def discard_prefix(state: StateWriter, prefix: bytes) -> None:
    """Have later ``Sweep`` commands delete all records that begin with *prefix*, which must never be used again."""
    state.put(cleared_prefix_key(prefix), prefix)
    state.put(HAS_CLEARED_KEY, b"")


def scan_cleared_prefixes(reader: StateReader) -> Iterator[tuple[bytes, bytes]]:
    """Yield a pair for each cleared bucket whose keys are still stored.

    The pair holds the bucket's key prefix and the first of its keys that has not been deleted yet.
    """
    return map(partial(_without_prefix, 1), _lazily(reader.scan, b"g", b"h"))


def prefix_end(prefix: bytes) -> bytes:
    """Return the exclusive upper bound of all keys that begin with *prefix*, which must not be all 0xff bytes."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,))
