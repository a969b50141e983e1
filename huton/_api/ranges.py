"""Scan a page of a range of keys, and count or delete the keys with a prefix."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from msgspec.structs import replace

from huton._api.codecs import Coder
from huton._api.iteration import page_query, read_page
from huton._api.paging import SCAN_TAG, Page, encode_cursor
from huton._runtime.backend.fencing import FencingToken, fencing_condition, lock_lost_error
from huton._runtime.backend.interface import Backend, Reader
from huton._runtime.backend.submit import submit_transaction
from huton._runtime.backend.transactions.read_set import PageScan
from huton.core.kv.commands import Delete, TransactionCommand
from huton.core.kv.conditions import AtRevision, Condition, RangeUnchanged
from huton.core.kv.entry import KeyValue
from huton.core.kv.keyspace import prefix_end
from huton.core.kv.limits import INTEGER_MAX, KEYS_MAX
from huton.core.kv.queries import CountQuery, PageQuery, RangeCountQuery, ScanQuery, TransactionQuery
from huton.errors import Conflict, InvalidRequest

CLEAR_ATTEMPTS_MAX: Final = 50
"""How often ``clear`` lists the keys with a prefix, if other writers keep adding or deleting some."""


async def scan(backend: Backend, query: ScanQuery, min_revision: int | None) -> Page[KeyValue]:
    """Return the page for *query*. One further entry shows whether it is the last, unless the reply gets too large."""
    if query.limit:
        with suppress(InvalidRequest):
            return as_page(query, await backend.query(_extended(query), min_revision), is_extended=True)
    return as_page(query, await backend.query(query, min_revision))


def scan_local(reader: Reader, query: ScanQuery) -> Page[KeyValue]:
    """Like ``scan``, without await."""
    if query.limit:
        with suppress(InvalidRequest):
            return as_page(query, reader.query_local(_extended(query)), is_extended=True)
    return as_page(query, reader.query_local(query))


def _extended(query: ScanQuery) -> ScanQuery:
    return replace(query, limit=min((query.limit or 0) + 1, INTEGER_MAX))


def as_page(query: ScanQuery, entries: list[KeyValue], *, is_extended: bool = False) -> Page[KeyValue]:
    """Return the page for *query*. Without an extended limit, any full page may have a successor."""
    if not query.limit or len(entries) < query.limit + is_extended:
        return Page(entries)
    return Page(entries[: query.limit], encode_cursor(SCAN_TAG, entries[query.limit - 1].key))


def count_query(bucket: bytes, coder: Coder[Any, Any], prefix: object) -> CountQuery | RangeCountQuery:
    """Validate the argument of ``Bucket.count``, and return its query."""
    if type(prefix) is bytes and not prefix:
        return CountQuery(bucket)
    keys = page_query(bucket, coder, prefix, start=None, stop=None, reverse=False, keys_only=True)
    return RangeCountQuery(bucket, keys.prefix, keys.stop) if keys.prefix else CountQuery(bucket)


async def count(backend: Backend, query: CountQuery | RangeCountQuery, min_revision: int | None) -> int:
    """Evaluate *query*. A transaction and a node of release 0.8 refuse a ``RangeCountQuery``, so they get a scan."""
    if isinstance(query, CountQuery):
        return await backend.query(query, min_revision)
    with suppress(InvalidRequest):
        return await backend.query(query, min_revision)
    return len(await backend.query(as_scan(query), min_revision))


def count_local(reader: Reader, query: CountQuery | RangeCountQuery) -> int:
    """Like ``count``, without await."""
    if isinstance(query, CountQuery):
        return reader.query_local(query)
    with suppress(InvalidRequest):
        return reader.query_local(query)
    return len(reader.query_local(as_scan(query)))


def as_scan(query: RangeCountQuery | PageQuery) -> ScanQuery:
    """Return the scan of all keys in the range of *query*."""
    return PageScan(query.bucket, query.prefix, None, query.stop, None, reverse=False)


def clear_query(bucket: bytes, coder: Coder[Any, Any], prefix: object) -> PageQuery:
    """Validate the argument of ``Bucket.clear``, and return the query for the first keys to delete."""
    query = page_query(bucket, coder, prefix, start=None, stop=None, reverse=False, keys_only=True)
    if not query.prefix:
        raise InvalidRequest("the prefix is empty: to delete all keys of the bucket, call clear() without it")
    return query


async def clear(backend: Backend, query: PageQuery, holding: FencingToken | None) -> int:
    """Delete the keys in the range of *query* with one command, and return their number."""
    bucket, fences = query.bucket, () if holding is None else (fencing_condition(holding),)
    stop = query.stop or (prefix_end(query.prefix) if query.prefix.strip(b"\xff") else None)
    for attempt in range(CLEAR_ATTEMPTS_MAX):
        (revision, _), _, _ = await backend.query(TransactionQuery())
        keys = await _list_keys(backend, query)
        conditions: list[Condition] = [RangeUnchanged(bucket, query.prefix, stop, len(keys), revision)]
        if attempt and len(keys) + len(fences) < KEYS_MAX:
            # A larger command, which lets the values change: if these keys exist, their number rules out any other.
            conditions = [RangeUnchanged(bucket, query.prefix, stop, len(keys), INTEGER_MAX)]
            conditions += [AtRevision(bucket, key, (0,), negate=True) for key in keys]
        deletions = (Delete(bucket, keys),) if keys else ()
        unmet = (await submit_transaction(backend, TransactionCommand((*fences, *conditions), deletions))).unmet
        if unmet is None:
            return len(keys)
        if unmet < len(fences):
            raise lock_lost_error(fences[unmet])
    raise Conflict(
        f"other clients kept adding or deleting keys with this prefix (tried {CLEAR_ATTEMPTS_MAX} times); "
        "nothing was deleted"
    )


async def _list_keys(backend: Backend, query: PageQuery) -> tuple[bytes, ...]:
    keys: list[bytes] = []
    while True:
        items, has_more = await read_page(backend, query)
        keys += [key for key, _ in items]
        if len(keys) > KEYS_MAX:
            raise InvalidRequest(
                f"more than {KEYS_MAX:,} keys have this prefix, so one write cannot delete them: iterate over keys(), "
                "and delete them in batches"
            )
        if not has_more:
            return tuple(keys)
        query = replace(query, start=keys[-1] + b"\0")
