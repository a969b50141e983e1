"""Stores a cached value that is too large for one write, for ``memoize`` and Django's cache.

The value is one hash, so deletion, expiry, eviction and overwriting each apply to all of its parts at once:

    field               value
    ``PARTS_FIELD``     the id of the write, the value's size and the size of a part, separated by spaces
    id ":" offset       the part that begins at this offset

The writer fills a temporary key that has a short TTL, and then renames it. Each write has a random id, so a reader
never combines the parts of two values.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from io import BytesIO
from typing import Final

import attrs
import trio

from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.submit import require_version, submit, submit_transaction
from huton.core.kv.buckets import BucketUsage
from huton.core.kv.commands import Delete, DeleteResult, Expire, Operation, TransactionCommand
from huton.core.kv.conditions import AtRevision, Condition
from huton.core.kv.keyspace import ELEMENT_OVERHEAD_BYTES
from huton.core.kv.queries import CallQuery, UsageQuery, ValueQuery
from huton.core.kv.redis.calls import Call
from huton.errors import InvalidRequest, NotUpgraded, OversizedValue, RequestError, ValueTooLarge, WrongType

PARTS_FIELD: Final = b"huton:parts"
"""The field that marks a hash as a value in parts."""

PARTS_SINCE: Final = 10
"""The first data version with values in parts."""

CACHED_BYTES_MAX: Final = 512 << 20

PART_BYTES: Final = 60 << 10
"""The size of a part. It is small because one ``Sweep`` command reads hundreds of deleted parts."""

REQUEST_PARTS: Final = 16
"""How many parts one request reads or writes. Other clients get their turns between the requests."""

UNFINISHED_TTL_NS: Final = 60 * 10**9
"""How long after its last request the parts of a crashed writer expire."""

RESERVED_BYTES: Final = 1 << 10
"""The room that a value needs under a size limit for its header, its temporary key and the marker of ``memoize``."""

READ_TRIES: Final = 3
"""How many times a reader starts on a value that others keep replacing, before it reports a miss."""


@attrs.frozen
class _Header:
    write_id: int
    size: int
    part_bytes: int

    def encode(self) -> bytes:
        return b"%d %d %d" % (self.write_id, self.size, self.part_bytes)

    def field(self, offset: int) -> bytes:
        return b"%x:%d" % (self.write_id, offset)

    def requests(self) -> Iterator[range]:
        """Yield the offsets of the parts in each request."""
        offsets = range(0, self.size, self.part_bytes)
        for start in range(0, len(offsets), REQUEST_PARTS):
            yield offsets[start : start + REQUEST_PARTS]

    def stored_bytes(self) -> int:
        """Return an upper bound for what the parts add to the size of a bucket."""
        count = self.size // self.part_bytes + 1
        return self.size + count * (len(self.field(self.size)) + ELEMENT_OVERHEAD_BYTES)


async def read_value(backend: NodeBackend, bucket: bytes, key: bytes) -> bytes | None:
    """Return the value of *key*, whether or not it is stored in parts. Return None if it or a part is missing."""
    for _ in range(READ_TRIES):
        with suppress(WrongType):
            return await backend.query(ValueQuery(bucket, key))
        with suppress(WrongType):
            if (data := await _read_parts(backend, bucket, key)) is not None:
                return data
    return None


async def _read_parts(backend: NodeBackend, bucket: bytes, key: bytes) -> bytes | None:
    encoded = await backend.query(CallQuery(bucket, (b"HGET", key, PARTS_FIELD)))
    if encoded is None:
        return None
    header, data = _Header(*map(int, encoded.split())), BytesIO()
    for offsets in header.requests():
        parts = await backend.query(CallQuery(bucket, (b"HMGET", key, *map(header.field, offsets))))
        if None in parts:
            return None
        data.writelines(parts)
    return data.getvalue()


async def write_parts(
    backend: NodeBackend,
    bucket: bytes,
    key: bytes,
    data: bytes,
    ttl_ns: int | None,
    *,
    conditions: tuple[Condition, ...] = (),
    operations: tuple[Operation, ...] = (),
) -> bool:
    """Store *data* at *key* if the *conditions* hold throughout, and return whether they did.

    The *operations* run atomically with the write that makes the value visible. If the call fails, the key's old value
    may have been evicted.

    Raises:
        InvalidRequest: *data* exceeds ``CACHED_BYTES_MAX``, or a member runs an older version.
        ValueTooLarge: *data* exceeds the bucket's size limit, or its first parts were removed during the call.
        RequestError: see ``submit``.
    """
    await _check_supported(backend, len(data))
    header = _Header(backend.random.getrandbits(128), len(data), max(1, min(PART_BYTES, backend.value_bytes_max)))
    needed = header.stored_bytes() + len(key) + RESERVED_BYTES
    usage = await check_fits(backend, bucket, needed)  # Before the first parts evict anything.
    # Keeping the old value readable during the write is not worth evicting much of the cache.
    if not conditions and (limit := usage.size_limit) and needed > max(limit - (usage.size or 0), limit // 4):
        await submit(backend, Delete(bucket, (key,)), DeleteResult)
    temporary = b"%b:%x" % (PARTS_FIELD, header.write_id)

    async def run(*steps: Operation, is_first: bool = False) -> bool:
        is_intact = AtRevision(bucket, temporary, (0,), negate=not is_first)
        unmet = (await submit_transaction(backend, TransactionCommand((*conditions, is_intact), steps))).unmet
        if unmet == len(conditions):
            raise ValueTooLarge(f"a value of {len(data):,} bytes was evicted, cleared or expired while it was written")
        return unmet is None

    is_stored = False
    try:
        for offsets in header.requests():
            words = [b"HSET", temporary, PARTS_FIELD, header.encode()]
            for offset in offsets:
                words += (header.field(offset), data[offset : offset + header.part_bytes])
            add_parts = Call(bucket, tuple(words), bytes_max=backend.value_bytes_max)
            if not await run(add_parts, Expire(bucket, temporary, UNFINISHED_TTL_NS), is_first=offsets[0] == 0):
                return False
        rename = Call(bucket, (b"RENAME", temporary, key), bytes_max=backend.value_bytes_max)
        is_stored = await run(*operations, rename, Expire(bucket, key, ttl_ns))
        return is_stored
    finally:
        if not is_stored:
            backend.start_soon(_discard, backend, bucket, temporary)


async def _check_supported(backend: NodeBackend, size: int) -> None:
    if size > CACHED_BYTES_MAX:
        raise OversizedValue(f"expected a cached value of at most {CACHED_BYTES_MAX:,} bytes, got {size:,}")
    try:
        await require_version(backend, PARTS_SINCE)
    except NotUpgraded:
        raise InvalidRequest(f"a cached value of {size:,} bytes is too large until all members are upgraded") from None


async def check_fits(backend: NodeBackend, bucket: bytes, needed: int) -> BucketUsage:
    """Return the usage of *bucket*. Raises ``ValueTooLarge`` if *needed* bytes exceed its size limit."""
    usage = await backend.query(UsageQuery(bucket))
    if (limit := usage.size_limit) is not None and needed > limit:
        raise ValueTooLarge(f"the key and its value need {needed} bytes, but the bucket's size limit is {limit} bytes")
    return usage


async def _discard(backend: NodeBackend, bucket: bytes, temporary: bytes) -> None:
    with suppress(RequestError, trio.ClosedResourceError):  # The key then expires.
        await submit(backend, Delete(bucket, (temporary,)), DeleteResult)
