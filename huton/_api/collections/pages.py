"""Lazy iteration over the elements of a collection, which are read one page at a time.

A pager is an immutable position. It names the command that reads the next page, and derives the next position from the
reply. As in ``huton._api.iteration``, an iterator needs no cleanup, and can continue after an error or a cancellation.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Final, Protocol

import attrs

from huton._api.arguments import check_flag
from huton._api.collections.arguments import Command, score_word
from huton._runtime.eventloop.interrupts import protected_methods
from huton.core.kv.work import TOO_MUCH_WORK
from huton.errors import CommandFailed

PAGE_ELEMENTS: int = 1_000
"""The most elements in a page. If they do not fit in one reply, the iterator continues with shorter pages."""

PAGE_ELEMENTS_MIN: Final = 2
"""A page of a list or a sorted set repeats the previous element, so it needs room for one more."""


class Pager(Protocol):
    """A position in a collection."""

    def command(self, size: int) -> Command:
        """Return the command that reads up to *size* elements from this position."""
        ...

    def advance(self, reply: Any, size: int) -> tuple[list[Any], Pager | None]:
        """Return the new elements in the *reply* to that command, and the next position, if there is one."""
        ...


@attrs.frozen
class ScanPager:
    """A position in a hash or a set, for the command *name*: HSCAN or SSCAN. A hash yields (field, value)."""

    name: bytes
    cursor: bytes = b"0"

    def command(self, size: int) -> Command:
        return self.name, self.cursor, b"COUNT", b"%d" % size

    def advance(self, reply: Any, size: int) -> tuple[list[Any], Pager | None]:
        cursor, parts = reply
        elements = list(zip(parts[::2], parts[1::2], strict=True)) if self.name == b"HSCAN" else parts
        return elements, None if cursor == b"0" else ScanPager(self.name, cursor)


@attrs.frozen
class ListPager:
    """A position in a list: the last element so far and its index. The next page must begin with that element."""

    index: int = 0
    last: bytes | None = None

    def command(self, size: int) -> Command:
        return b"LRANGE", b"%d" % self.index, b"%d" % (self.index + size - 1)

    def advance(self, reply: Any, size: int) -> tuple[list[Any], Pager | None]:
        if self.last is not None and reply[:1] != [self.last]:
            raise RuntimeError("deque mutated during iteration: use slice(), or iterate in a view")
        following = ListPager(self.index + size - 1, reply[-1]) if len(reply) == size else None
        return reply[self.last is not None :], following


@attrs.frozen
class ScorePager:
    """A position in a sorted set, which yields (member, score) from the score *start* to the score *end*.

    Attributes:
        last: the score and the member of the last element so far. Only elements beyond it are yielded.
        offset: how many members with the score *start* came before that element when it was read.
    """

    start: bytes
    end: bytes
    reverse: bool
    last: tuple[float, bytes] | None = None
    offset: int = 0

    def command(self, size: int) -> Command:
        options = b"BYSCORE", *[b"REV"] * self.reverse, b"WITHSCORES"
        return b"ZRANGE", self.start, self.end, *options, b"LIMIT", b"%d" % self.offset, b"%d" % size

    def advance(self, reply: Any, size: int) -> tuple[list[Any], Pager | None]:
        page = [(score, member) for member, score in reply.value]
        if self.offset and (not page or self._is_new(page[0])):
            # Earlier members with the same score were removed, so the offset may have skipped some.
            return [], attrs.evolve(self, offset=max(0, self.offset - size))
        found = [entry for entry in page if self._is_new(entry)]
        elements = [(member, score) for score, member in found]
        if len(page) < size:
            return elements, None
        start, is_same_score = score_word(page[-1][0]), page[-1][0] == float(self.start)
        offset = sum([score == page[-1][0] for score, _ in page]) - 1 + (self.offset if is_same_score else 0)
        return elements, ScorePager(start, self.end, self.reverse, found[-1] if found else self.last, offset)

    def _is_new(self, entry: tuple[float, bytes]) -> bool:
        return self.last is None or (entry < self.last if self.reverse else entry > self.last)


def score_pager(low: float, high: float, *, reverse: bool) -> ScorePager:
    """Validate the arguments of ``StoredRanking.items``, and return the position at the start of their range."""
    bounds, reverse = (score_word(low, "low"), score_word(high, "high")), check_flag("reverse", reverse)
    return ScorePager(bounds[reverse], bounds[not reverse], reverse)


class _Position[T]:
    """The rest of the current page, and the pager for the next page, if there is one."""

    def __init__(self, pager: Pager, decode: Callable[[Any], T]) -> None:
        self._pager: Pager | None = pager
        self._decode = decode
        self._size = PAGE_ELEMENTS
        self._elements: deque[Any] = deque()

    def _add_page(self, pager: Pager, reply: Any, size: int) -> None:
        if pager is self._pager:  # Otherwise another task has read this page in the meantime.
            elements, following = pager.advance(reply, size)
            self._pager, self._elements = following, deque(elements)

    def _shorten_pages(self, error: CommandFailed, size: int) -> None:
        """Choose a smaller page size if *error* says that a page of *size* was too long. Otherwise, raise *error*."""
        if error.code != TOO_MUCH_WORK or size == PAGE_ELEMENTS_MIN:
            raise error
        self._size = max(PAGE_ELEMENTS_MIN, size // 8)


class ElementIterator[T](_Position[T], Iterator[T]):
    """Yields ``decode(element)`` for each element from the position *pager* onward. *read* runs a command."""

    def __init__(self, read: Callable[[Command], Any], pager: Pager, decode: Callable[[Any], T]) -> None:
        super().__init__(pager, decode)
        self._read = read

    def __next__(self) -> T:
        while not self._elements:
            pager, size = self._pager, self._size
            if pager is None:
                raise StopIteration
            try:
                self._add_page(pager, self._read(pager.command(size)), size)
            except CommandFailed as error:
                self._shorten_pages(error, size)
        return self._decode(self._elements.popleft())


@protected_methods
class AsyncElementIterator[T](_Position[T], AsyncIterator[T]):
    """Like ``ElementIterator``, but asynchronous. It yields to other tasks once per page."""

    def __init__(self, read: Callable[[Command], Awaitable[Any]], pager: Pager, decode: Callable[[Any], T]) -> None:
        super().__init__(pager, decode)
        self._read = read

    async def __anext__(self) -> T:
        while not self._elements:
            pager, size = self._pager, self._size
            if pager is None:
                raise StopAsyncIteration
            try:
                self._add_page(pager, await self._read(pager.command(size)), size)
            except CommandFailed as error:
                self._shorten_pages(error, size)
        return self._decode(self._elements.popleft())
