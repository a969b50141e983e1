"""``StoredDict``: the methods of a hash."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import Generic, TypeVar, cast, overload

from huton._api.arguments import Items, Key
from huton._api.codecs import Coder
from huton._api.collections.access import AsyncAccess
from huton._api.collections.arguments import batch, element_words, pair_list
from huton._api.collections.handle import Handle
from huton._api.collections.pages import ScanPager
from huton._api.collections.pops import Pop
from huton._runtime.backend.fencing import FencingToken
from huton._util.public import public
from huton._util.signatures import MISSING, K
from huton.core.kv.limits import check_amount

V = TypeVar("V")
D = TypeVar("D")


@public("huton")
class StoredDict(Handle[V, K], Generic[V, K]):
    """A mapping of fields to values that is stored in one key: a Redis hash. Returned by ``Bucket.as_dict``.

    Fields are str or bytes of any length, and are returned as str if the bucket has another ``key_type`` than
    bytes. Values use the bucket's codec.

    Each method is atomic, and raises the errors of a read or a write of ``Bucket``. It raises ``WrongType`` if the key
    holds another type of value. A missing key is an empty collection, and removing the last element deletes the key.
    """

    def __init__(self, access: AsyncAccess, coder: Coder[V, K]) -> None:
        super().__init__(access.target, coder)
        self._access: AsyncAccess = access

    @overload
    async def get(self, field: Key) -> V | None: ...

    @overload
    async def get(self, field: Key, default: D) -> V | D: ...

    async def get(self, field: Key, default: D | None = None) -> V | D | None:
        """Return the value of *field*, or *default* if there is no such field."""
        encoded = self._coder.encode_key(field)
        data = await self._access.read((b"HGET", encoded))
        return default if data is None else self._coder.decode(encoded, data)

    async def get_many(self, fields: Iterable[Key]) -> dict[K, V]:
        """Return those of up to 250,000 *fields* that exist, with their values."""
        encoded = element_words(fields, self._coder.encode_key)
        found = await self._access.read((b"HMGET", *encoded)) if encoded else []
        return dict([self._coder.decode_item(item) for item in zip(encoded, found, strict=True) if item[1] is not None])

    async def contains(self, field: Key) -> bool:
        """Return whether *field* exists."""
        return bool(await self._access.read((b"HEXISTS", self._coder.encode_key(field))))

    async def count(self) -> int:
        """Return the number of fields."""
        return int(await self._access.read((b"HLEN",)))

    async def copy(self) -> dict[K, V]:
        """Return all fields and values as a ``dict``.

        Raises:
            CommandFailed: there are more than 2,000,000 fields or 128 MiB. Use ``items`` instead.
        """
        return dict(map(self._coder.decode_item, (await self._access.read((b"HGETALL",))).items()))

    def keys(self) -> AsyncIterator[K]:
        """Return a lazy iterator over the fields, in byte order.

        The iterator reads one page at a time, and is not a snapshot. A field that exists throughout appears exactly
        once, and a field that is added or deleted meanwhile may or may not appear.
        """
        return self._access.iterate(ScanPager(b"HSCAN"), lambda item: self._coder.decode_key(item[0]))

    def values(self) -> AsyncIterator[V]:
        """Return a lazy iterator over the values; see ``keys``."""
        return self._access.iterate(ScanPager(b"HSCAN"), self._coder.decode_value)

    def items(self) -> AsyncIterator[tuple[K, V]]:
        """Return a lazy iterator over the ``(field, value)`` pairs; see ``keys``."""
        return self._access.iterate(ScanPager(b"HSCAN"), self._coder.decode_item)

    def __aiter__(self) -> AsyncIterator[K]:
        return self.keys()

    async def set(self, field: Key, value: V, *, holding: FencingToken | None = None) -> bool:
        """Set *field* to *value*, and return whether the field is new."""
        command = (b"HSET", self._coder.encode_key(field), self._encode(value))
        return bool(await self._access.send(command, holding=holding))

    async def update(
        self,
        items: Items[V] | Iterable[tuple[Key, V]] | None = None,
        /,
        *,
        holding: FencingToken | None = None,
        **fields: V,
    ) -> None:
        """Set up to 250,000 fields, which are given as a mapping, as pairs or as keyword arguments.

        A field called "holding" or "timeout" must be in *items*, because these names are options.
        """
        pairs = pair_list([*pair_list(() if items is None else items), *fields.items()])
        words = [word for field, value in pairs for word in (self._coder.encode_key(field), self._encode(value))]
        await self._access.send(*batch(b"HSET", words), holding=holding)

    async def setdefault(self, field: Key, default: V, *, holding: FencingToken | None = None) -> V:
        """Set *field* to *default* unless it exists, and return the field's value."""
        encoded = self._coder.encode_key(field)
        commands = (b"HSETNX", encoded, self._encode(default)), (b"HGET", encoded)
        return self._coder.decode(encoded, (await self._access.write(*commands, holding=holding))[1])

    async def increment(self, field: Key, amount: int = 1, *, holding: FencingToken | None = None) -> int:
        """Add *amount* to the decimal integer in *field*, and return the result. A missing field counts as 0.

        To read the field back, the codec must encode integers in decimal, as JSON does.

        Raises:
            NotAnInteger: the value is not a 64-bit integer, or the result would overflow.
        """
        command = (b"HINCRBY", self._coder.encode_key(field), b"%d" % check_amount(amount))
        return int((await self._access.write(command, holding=holding))[0])

    @overload
    async def pop(self, field: Key, *, holding: FencingToken | None = None) -> V: ...

    @overload
    async def pop(self, field: Key, default: D, *, holding: FencingToken | None = None) -> V | D: ...

    async def pop(self, field: Key, default: D = MISSING, *, holding: FencingToken | None = None) -> V | D:
        """Delete *field* and return its value, or return *default* if there is no such field.

        Raises:
            KeyError: there is no such field, and no *default* is given.
            InvalidRequest: the codec cannot decode the value, which stays; see ``StoredDeque.popleft``.
        """
        popped = await self._access.take(Pop(b"HDEL", self._coder, (self._coder.encode_key(field),)), holding=holding)
        if not popped and default is MISSING:
            raise KeyError(field)
        return cast("V", popped[0]) if popped else default

    async def delete(self, *fields: Key, holding: FencingToken | None = None) -> int:
        """Delete up to 250,000 *fields*, and return how many of them existed."""
        commands = batch(b"HDEL", element_words(fields, self._coder.encode_key))
        return int(await self._access.send(*commands, holding=holding))

    async def clear(self, *, holding: FencingToken | None = None) -> None:
        """Delete all fields, however many there are."""
        await self._access.send((b"HLEN",), (b"DEL",), holding=holding)  # The first command checks the key's type.
