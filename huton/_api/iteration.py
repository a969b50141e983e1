"""Lazy iteration over a range of keys, which is read one page at a time.

The iterators are classes, not generators. So an abandoned iterator needs no cleanup, and an iterator stays usable after
an error, a timeout or a cancellation.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Any, Final, Generic, TypeVar

from msgspec.structs import replace

from huton._api.arguments import check_flag
from huton._api.codecs import NO_CODEC, Coder
from huton._api.paging import SCAN_TAG, decode_cursor
from huton._runtime.backend.interface import Backend, Reader
from huton._runtime.backend.transactions.read_set import PageScan
from huton._runtime.eventloop.interrupts import protected_methods
from huton._util.signatures import K
from huton.core.kv.entry import KeyValue
from huton.core.kv.limits import KEY_BYTES_MAX, check_limit, check_range
from huton.core.kv.queries import PAGE_KEYS, Page, PageQuery, ScanQuery
from huton.errors import InvalidRequest, WrongType

__all__ = [
    "AsyncPageIterator",
    "Item",
    "PageIterator",
    "item_of",
    "key_of",
    "page_query",
    "read_page",
    "read_page_local",
    "scan_query",
    "value_of",
]

T = TypeVar("T")

Item = tuple[bytes, bytes | None]
"""A stored key and its value, which is None for a collection."""

FIRST_PAGE_KEYS: Final = 16
PAGE_GROWTH: Final = 8
"""Many iterators are dropped after a few keys, so the first page is short. Each further one grows by this factor."""

SCAN_LIMITS: Final = (100, 10)
"""A transaction refuses a ``PageQuery``, so its pages are read with a scan of this many keys.

A remote node also refuses a scan whose result is too large. The next limit is then tried, and finally a single key.
"""


def scan_query(
    bucket: bytes,
    coder: Coder[Any, Any],
    prefix: object,
    *,
    start: object,
    stop: object,
    limit: int | None,
    reverse: bool,
    after: str | None = None,
) -> ScanQuery:
    """Validate the arguments of ``Bucket.scan``, and return the query for that scan.

    Raises:
        InvalidRequest: an argument has the wrong type or is out of range.
    """
    (encoded, high), low = coder.encode_prefix(prefix), None if start is None else coder.encode_bound(start)
    if stop is not None:
        high = _lower(high, coder.encode_bound(stop))
    check_range(encoded, low, high, None)
    reverse = check_flag("reverse", reverse)
    if after is not None:  # A cursor can only narrow the range.
        last = decode_cursor(SCAN_TAG, after, "scan", KEY_BYTES_MAX)
        low, high = (low, _lower(high, last)) if reverse else (max(low or b"", last + b"\0"), high)
    return ScanQuery(bucket, encoded, low, high, check_limit(limit), reverse)


def _lower(first: bytes | None, second: bytes) -> bytes:
    return second if first is None else min(first, second)


def page_query(
    bucket: bytes,
    coder: Coder[Any, Any],
    prefix: object,
    *,
    start: object,
    stop: object,
    reverse: bool,
    keys_only: bool,
) -> PageQuery:
    """Validate the arguments of ``Bucket.keys``, and return the query for the first page.

    Raises:
        InvalidRequest: an argument has the wrong type or is out of range.
    """
    scan = scan_query(bucket, coder, prefix, start=start, stop=stop, limit=None, reverse=reverse)
    return PageQuery(bucket, scan.prefix, scan.start, scan.stop, scan.reverse, keys_only, FIRST_PAGE_KEYS)


async def read_page(backend: Backend, query: PageQuery) -> Page:
    """Read one page of keys linearizably.

    A node of version 0.8 refuses a *query* with a limit, and is then asked for a whole page. A transaction refuses that
    too. The page is then read with an ordinary scan, whose size comes from ``SCAN_LIMITS``.
    """
    for attempt in _attempts(query):
        with suppress(InvalidRequest):
            return await backend.query(attempt)
    for limit in SCAN_LIMITS:
        with suppress(InvalidRequest):
            return _as_page(query, await backend.query(_as_scan(query, limit)), limit)
    return _as_page(query, await backend.query(_as_scan(query, 1)), 1)


def read_page_local(reader: Reader, query: PageQuery) -> Page:
    """Like ``read_page``, for a view or a transaction."""
    for attempt in _attempts(query):
        with suppress(InvalidRequest):
            return reader.query_local(attempt)
    for limit in SCAN_LIMITS:
        with suppress(InvalidRequest):
            return _as_page(query, reader.query_local(_as_scan(query, limit)), limit)
    return _as_page(query, reader.query_local(_as_scan(query, 1)), 1)


def _attempts(query: PageQuery) -> tuple[PageQuery, ...]:
    return (query,) if query.limit is None else (query, replace(query, limit=None))


def _as_scan(query: PageQuery, limit: int) -> ScanQuery:
    return PageScan(query.bucket, query.prefix, query.start, query.stop, limit, query.reverse)


def _as_page(query: PageQuery, entries: list[KeyValue], limit: int) -> Page:
    placeholder = b"" if query.keys_only else None
    items = [(entry.key, entry.value if entry.length is None else placeholder) for entry in entries]
    return items, len(entries) == limit


def key_of(coder: Coder[Any, K], item: Item) -> K:
    """Return the key of the ``(key, value)`` pair *item*."""
    return coder.decode_key(item[0])


def value_of(coder: Coder[T, Any], item: Item) -> T:
    """Return the value of the ``(key, value)`` pair *item*, or raise ``WrongType`` if the key holds a collection."""
    if item[1] is None:
        raise _collection_error(coder, item[0])
    return coder.decode(item[0], item[1])


def item_of(coder: Coder[T, K], item: Item) -> tuple[K, T]:
    """Like ``value_of``, but return the key too."""
    key, value = item
    if value is None:
        raise _collection_error(coder, key)
    if coder is NO_CODEC:
        return item  # type: ignore[return-value]  # both types are bytes
    return coder.decode_key(key), coder.decode(key, value)


def _collection_error(coder: Coder[Any, Any], key: bytes) -> WrongType:
    return WrongType(
        f"the key {coder.describe_key(key)} holds a collection, not a string: pass a prefix that leaves it "
        "out, or use keys() or scan()"
    )


class _Position(Generic[T]):
    """The position of an iterator: the rest of the current page, and the query for the next page, if there is one."""

    def __init__(self, query: PageQuery, select: Callable[[Item], T]) -> None:
        self._query: PageQuery | None = query
        self._select = select
        self._items: deque[Item] = deque()

    def _add_page(self, query: PageQuery, page: Page) -> None:
        if query is not self._query:  # Another task has read this page in the meantime.
            return
        items, more = page
        following = None
        if more:
            last, limit = items[-1][0], PAGE_GROWTH * max(query.limit or PAGE_KEYS, len(items))
            following = replace(query, stop=last) if query.reverse else replace(query, start=last + b"\0")
            following = replace(following, limit=limit if limit < PAGE_KEYS else None)
        self._query, self._items = following, deque(items)


class PageIterator(_Position[T], Iterator[T]):
    """Iterates over the key range of *query*, and yields ``select(item)`` for each key-value pair.

    It fetches one page of pairs at a time, by calling *read* with that page's query.
    """

    def __init__(self, read: Callable[[PageQuery], Page], query: PageQuery, select: Callable[[Item], T]) -> None:
        super().__init__(query, select)
        self._read = read

    def __next__(self) -> T:
        while not self._items:
            query = self._query
            if query is None:
                raise StopIteration
            self._add_page(query, self._read(query))
        return self._select(self._items.popleft())


@protected_methods
class _AsyncPosition(_Position[T]):
    """The part of an ``AsyncPageIterator`` that Ctrl-C must not interrupt. The rest calls the program's codec."""

    def __init__(
        self, read: Callable[[PageQuery], Awaitable[Page]], query: PageQuery, select: Callable[[Item], T]
    ) -> None:
        super().__init__(query, select)
        self._read = read

    async def _fetch(self, query: PageQuery) -> None:
        self._add_page(query, await self._read(query))


class AsyncPageIterator(_AsyncPosition[T], AsyncIterator[T]):
    """Like ``PageIterator``, but asynchronous. It yields to other tasks once per page."""

    async def __anext__(self) -> T:
        while not self._items:
            query = self._query
            if query is None:
                raise StopAsyncIteration
            await self._fetch(query)
        return self._select(self._items.popleft())
