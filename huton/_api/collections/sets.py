"""``StoredSet``: the methods of a set."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import Any, cast

from huton._api.codecs import Coder
from huton._api.collections.access import AsyncAccess
from huton._api.collections.arguments import batch, element_words
from huton._api.collections.handle import Handle
from huton._api.collections.pages import ScanPager
from huton._api.collections.pops import Pop
from huton._runtime.backend.fencing import FencingToken
from huton._util.public import public


@public("huton")
class StoredSet[V](Handle[V, Any]):
    """A set that is stored in one key: a Redis set. Returned by ``Bucket.as_set``.

    Members use the bucket's codec, and are equal if their encodings are. So ``1`` and ``1.0`` are two members in JSON,
    but the order of a dict's keys does not matter. With "pickle", a member must be None, a bool, an int, a float, a
    str, bytes or a tuple of these. See ``StoredDict`` for atomicity and errors.

    With ``type=``, dicts and sets are sorted, and each number is converted to its declared type. A member that would
    not be read back equal, such as a date under ``Any``, raises ``InvalidRequest``. A custom codec must return equal
    bytes for equal values.
    """

    def __init__(self, access: AsyncAccess, coder: Coder[V, Any]) -> None:
        super().__init__(access.target, coder)
        self._access: AsyncAccess = access

    async def contains(self, member: V) -> bool:
        """Return whether *member* is in the set."""
        return bool(await self._access.read((b"SISMEMBER", self._encode_member(member))))

    async def count(self) -> int:
        """Return the number of members."""
        return int(await self._access.read((b"SCARD",)))

    def members(self) -> AsyncIterator[V]:
        """Return a lazy iterator over the members, in the byte order of their encodings; see ``StoredDict.keys``."""
        return self._access.iterate(ScanPager(b"SSCAN"), self._decode)

    def __aiter__(self) -> AsyncIterator[V]:
        return self.members()

    async def add(self, member: V, *, holding: FencingToken | None = None) -> bool:
        """Add *member*, and return whether it is new."""
        return bool(await self._access.send((b"SADD", self._encode_new_member(member)), holding=holding))

    async def update(self, members: Iterable[V], *, holding: FencingToken | None = None) -> int:
        """Add up to 250,000 *members*, and return how many are new."""
        commands = batch(b"SADD", element_words(members, self._encode_new_member))
        return int(await self._access.send(*commands, holding=holding))

    async def discard(self, member: V, *, holding: FencingToken | None = None) -> bool:
        """Remove *member* if it is in the set, and return whether it was."""
        return bool(await self._access.send((b"SREM", self._encode_member(member)), holding=holding))

    async def difference_update(self, members: Iterable[V], *, holding: FencingToken | None = None) -> int:
        """Remove up to 250,000 *members*, and return how many were in the set."""
        commands = batch(b"SREM", element_words(members, self._encode_member))
        return int(await self._access.send(*commands, holding=holding))

    async def remove(self, member: V, *, holding: FencingToken | None = None) -> None:
        """Remove *member*.

        Raises:
            KeyError: *member* is not in the set.
        """
        if not (await self._access.write((b"SREM", self._encode_member(member)), holding=holding))[0]:
            raise KeyError(member)

    async def pop(self, *, holding: FencingToken | None = None) -> V:
        """Remove and return a random member.

        Raises:
            KeyError: the set is empty.
            InvalidRequest: the codec cannot decode the member, which stays; see ``StoredDeque.popleft``.
        """
        if not (popped := await self._access.take(Pop(b"SPOP", self._coder), holding=holding)):
            raise KeyError("pop from an empty set")
        return cast("V", popped[0])

    async def clear(self, *, holding: FencingToken | None = None) -> None:
        """Remove all members, however many there are."""
        await self._access.send((b"SCARD",), (b"DEL",), holding=holding)  # The first command checks the key's type.
