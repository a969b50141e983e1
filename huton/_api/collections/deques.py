"""``StoredDeque``: the methods of a list."""

# ruff: noqa: ASYNC109  # the timeout of a pop raises IndexError, and does not cancel the call

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import Any, cast

from huton._api.arguments import Seconds
from huton._api.codecs import Coder
from huton._api.collections.access import AsyncAccess
from huton._api.collections.arguments import element_words, index_word, range_words
from huton._api.collections.handle import Handle
from huton._api.collections.pages import ListPager
from huton._api.collections.pops import Pop
from huton._runtime.backend.fencing import FencingToken
from huton._runtime.eventloop.interrupts import protected_methods
from huton._util.public import public
from huton.core.kv.limits import check_integer
from huton.core.kv.redis.replies import INVALID_ARGUMENT
from huton.errors import CommandFailed


@public("huton")
@protected_methods
class StoredDeque[V](Handle[V, Any]):
    """A double-ended queue that is stored in one key: a Redis list. Returned by ``Bucket.as_deque``.

    Elements use the bucket's codec. Indexes count from the left, or from the right if they are negative, and access by
    index takes logarithmic time. ``contains``, ``index`` and ``remove`` take linear time, and compare encoded values.
    See ``StoredDict`` for atomicity and errors.

    The order of a dict's keys therefore matters in a search. With ``type=``, an element keeps only what ``==``
    compares: a ``ZoneInfo`` becomes its offset, and all stored fields of a model count as set.
    """

    def __init__(self, access: AsyncAccess, coder: Coder[V, Any]) -> None:
        super().__init__(access.target, coder)
        self._access: AsyncAccess = access

    @property
    def maxlen(self) -> int | None:
        """The length to which this handle trims the deque when it adds elements, or None."""
        return self._target.maxlen

    async def count(self) -> int:
        """Return the number of elements."""
        return int(await self._access.read((b"LLEN",)))

    async def get(self, index: int) -> V:
        """Return the element at *index*.

        Raises:
            IndexError: *index* is out of range.
        """
        data = await self._access.read((b"LINDEX", index_word(index)))
        if data is None:
            raise IndexError("deque index out of range")
        return self._decode(data)

    async def slice(self, start: int | None = None, stop: int | None = None) -> list[V]:
        """Return the elements that ``[start:stop]`` would select in a Python list.

        Raises:
            CommandFailed: the result would have more than 2,000,000 elements or 128 MiB.
        """
        return list(map(self._decode, await self._access.read((b"LRANGE", *range_words(start, stop)))))

    async def contains(self, value: V) -> bool:
        """Return whether *value* is in the deque."""
        position = None
        for data in self._element_encodings(value):
            if (position := await self._access.read((b"LPOS", data))) is not None:
                break
        return position is not None

    async def index(self, value: V) -> int:
        """Return the index of the first occurrence of *value*.

        Raises:
            ValueError: *value* is not in the deque.
        """
        for data in self._element_encodings(value):
            if (position := await self._access.read((b"LPOS", data))) is not None:
                return int(position)
        raise ValueError("the value is not in the deque")

    def values(self) -> AsyncIterator[V]:
        """Return a lazy iterator over the elements, from left to right.

        The iterator reads one page at a time, and is not a snapshot. It raises ``RuntimeError`` if it finds that the
        elements have shifted between two pages, for example because of ``popleft``.
        """
        return self._access.iterate(ListPager(), self._decode)

    def __aiter__(self) -> AsyncIterator[V]:
        return self.values()

    async def append(self, value: V, *, holding: FencingToken | None = None) -> None:
        """Add *value* on the right. Elements beyond ``maxlen`` are removed from the left."""
        await self._access.send(*self._target.push([self._encode_element(value)], left=False), holding=holding)

    async def appendleft(self, value: V, *, holding: FencingToken | None = None) -> None:
        """Add *value* on the left. Elements beyond ``maxlen`` are removed from the right."""
        await self._access.send(*self._target.push([self._encode_element(value)], left=True), holding=holding)

    async def extend(self, values: Iterable[V], *, holding: FencingToken | None = None) -> None:
        """Add up to 250,000 *values* on the right, like ``append``."""
        await self._access.send(
            *self._target.push(element_words(values, self._encode_element), left=False), holding=holding
        )

    async def extendleft(self, values: Iterable[V], *, holding: FencingToken | None = None) -> None:
        """Add up to 250,000 *values* on the left, like ``appendleft``. The last value becomes the leftmost."""
        await self._access.send(
            *self._target.push(element_words(values, self._encode_element), left=True), holding=holding
        )

    async def pop(self, *, timeout: Seconds | None = 0, holding: FencingToken | None = None) -> V:
        """Remove and return the rightmost element; see ``popleft``."""
        if not (popped := await self._access.pop(Pop(b"RPOP", self._coder), timeout=timeout, holding=holding)):
            raise IndexError("pop from an empty deque")
        return cast("V", popped[0])

    async def popleft(self, *, timeout: Seconds | None = 0, holding: FencingToken | None = None) -> V:
        """Remove and return the leftmost element.

        If a pop with a *timeout* is cancelled, huton puts its element back. Once the call has ended, later such pops
        through this node wait for that. If the node is closed first, in an outage or while the store is full, that
        element is lost. The elements of concurrent pops can return in another order. Any other pop is an ordinary
        write: if it is cancelled or raises ``OutcomeUnknown``, it may have removed an element. Each node serves its
        waiting callers in order of arrival.

        An element that the codec cannot decode stays, and the error names the call that removes it. A pop with a
        *timeout* raises that error after a pause of up to a second, so that a consumer's loop does not spin. If the
        element arrives during the call, huton pops it and puts it back. Its key then gets the *ttl* of this handle, or
        no TTL if the pop has emptied it.

        Args:
            timeout: how many seconds to wait for an element if the deque is empty. None waits indefinitely.
            holding: as for other writes, but only with a *timeout* of 0.

        Raises:
            IndexError: the deque is still empty after *timeout*.
            InvalidRequest: the codec cannot decode the element.
        """
        if not (popped := await self._access.pop(Pop(b"LPOP", self._coder), timeout=timeout, holding=holding)):
            raise IndexError("pop from an empty deque")
        return cast("V", popped[0])

    async def set(self, index: int, value: V, *, holding: FencingToken | None = None) -> None:
        """Replace the element at *index*.

        Raises:
            IndexError: *index* is out of range.
        """
        try:
            await self._access.write((b"LSET", index_word(index), self._encode_element(value)), holding=holding)
        except CommandFailed as error:
            if error.code != INVALID_ARGUMENT:
                raise
            raise IndexError("deque index out of range") from None

    async def remove(self, value: V, *, holding: FencingToken | None = None) -> None:
        """Remove the first occurrence of *value*.

        Raises:
            ValueError: *value* is not in the deque.
        """
        for data in (encodings := self._element_encodings(value)):
            # A write reaches the log, and the encoding of another codec may hold hidden fields.
            if len(encodings) > 1 and await self._access.read((b"LPOS", data)) is None:
                continue
            if (await self._access.write((b"LREM", b"1", data), holding=holding))[0]:
                return
        raise ValueError("the value is not in the deque")

    async def rotate(self, n: int = 1, *, holding: FencingToken | None = None) -> None:
        """Move up to 1,000 elements from the right end to the left end, or the other way if *n* is negative."""
        steps = check_integer("n", n, -1_000, 1_000)
        ends = (b"RIGHT", b"LEFT") if steps > 0 else (b"LEFT", b"RIGHT")
        await self._access.send(*[(b"LMOVE", self.key, *ends)] * abs(steps), holding=holding)

    async def clear(self, *, holding: FencingToken | None = None) -> None:
        """Remove all elements, however many there are."""
        await self._access.send((b"LLEN",), (b"DEL",), holding=holding)  # The first command checks the key's type.
