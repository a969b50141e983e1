"""``StoredRanking``: the methods of a sorted set."""

# ruff: noqa: ASYNC109  # the timeout of a pop raises IndexError, and does not cancel the call

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from math import inf
from typing import Any

from huton._api.arguments import Seconds, check_flag
from huton._api.codecs import Coder
from huton._api.collections.access import AsyncAccess
from huton._api.collections.arguments import ScoreCondition, batch, pair_list, range_words, score_options, score_word
from huton._api.collections.handle import Handle
from huton._api.collections.pages import score_pager
from huton._api.collections.pops import Pop
from huton._runtime.backend.fencing import FencingToken
from huton._runtime.eventloop.interrupts import protected_methods
from huton._util.public import public
from huton.core.kv.limits import INTEGER_MAX, check_integer, check_limit


@public("huton")
@protected_methods
class StoredRanking[V](Handle[V, Any]):
    """Members that are ordered by score and stored in one key: a Redis sorted set. Returned by ``Bucket.as_ranking``.

    Members are encoded and compared as in ``StoredSet``. Members with equal scores are in the byte order of their
    encodings. A score is a float, so integers above 2**53 are rounded. Infinities are valid, and NaN raises
    ``InvalidRequest``. Ranges of scores include both bounds. See ``StoredDict`` for atomicity and errors.
    """

    def __init__(self, access: AsyncAccess, coder: Coder[V, Any]) -> None:
        super().__init__(access.target, coder)
        self._access: AsyncAccess = access

    async def score(self, member: V) -> float | None:
        """Return the score of *member*, or None if there is no such member."""
        score: float | None = await self._access.read((b"ZSCORE", self._encode_member(member)))
        return score

    async def rank(self, member: V, *, reverse: bool = False) -> int | None:
        """Return the number of members before *member*, or None if there is no such member.

        The member with the lowest score has the rank 0, or the one with the highest score if *reverse* is true.
        """
        name = b"ZREVRANK" if check_flag("reverse", reverse) else b"ZRANK"
        rank: int | None = await self._access.read((name, self._encode_member(member)))
        return rank

    async def contains(self, member: V) -> bool:
        """Return whether *member* is in the ranking."""
        return await self.score(member) is not None

    async def count(self, low: float = -inf, high: float = inf) -> int:
        """Return the number of members with scores from *low* to *high*; by default, of all members."""
        return int(await self._access.read((b"ZCOUNT", score_word(low, "low"), score_word(high, "high"))))

    async def top(self, n: int) -> list[tuple[V, float]]:
        """Return the *n* members with the highest scores as ``(member, score)``, highest first; see ``slice``."""
        return await self.slice(0, check_integer("n", n, 0, INTEGER_MAX), reverse=True)

    async def slice(
        self, start: int | None = None, stop: int | None = None, *, reverse: bool = False
    ) -> list[tuple[V, float]]:
        """Return ``(member, score)`` for the ranks ``[start:stop]``. *reverse* is as for ``rank``.

        Raises:
            CommandFailed: the result would have more than 2,000,000 members or 128 MiB. Use ``items`` instead.
        """
        name = b"ZREVRANGE" if check_flag("reverse", reverse) else b"ZRANGE"
        reply = await self._access.read((name, *range_words(start, stop), b"WITHSCORES"))
        return list(map(self._decode_scored, reply.value))

    async def between(
        self, low: float = -inf, high: float = inf, *, limit: int | None = None, reverse: bool = False
    ) -> list[tuple[V, float]]:
        """Return ``(member, score)`` for the first *limit* members with scores from *low* to *high*; see ``slice``.

        The lowest score comes first, or the highest if *reverse* is true.
        """
        size = check_limit(limit)
        reply = await self._access.read(score_pager(low, high, reverse=reverse).command(-1 if size is None else size))
        return list(map(self._decode_scored, reply.value))

    def items(self, low: float = -inf, high: float = inf, *, reverse: bool = False) -> AsyncIterator[tuple[V, float]]:
        """Return a lazy iterator over ``(member, score)``. The arguments are those of ``between``.

        The iterator reads one page at a time, and is not a snapshot. A member that keeps its score throughout appears
        exactly once. A member whose score changes meanwhile may be missed or repeated.
        """
        return self._access.iterate(score_pager(low, high, reverse=reverse), self._decode_scored)

    def members(self, low: float = -inf, high: float = inf, *, reverse: bool = False) -> AsyncIterator[V]:
        """Return a lazy iterator over the members; see ``items``."""
        return self._access.iterate(score_pager(low, high, reverse=reverse), lambda entry: self._decode(entry[0]))

    def __aiter__(self) -> AsyncIterator[V]:
        return self.members()

    async def set(
        self, member: V, score: float, *, only_if: ScoreCondition | None = None, holding: FencingToken | None = None
    ) -> bool:
        """Give *member* the *score*, and return whether that added the member or changed its score.

        Args:
            only_if: write only if the member is "absent" or "present", or only if *score* is "higher" or "lower" than
                its current score. The last two also add a missing member.
        """
        command = (b"ZADD", b"CH", *score_options(only_if), score_word(score), self._encode_new_member(member))
        return bool(await self._access.send(command, holding=holding))

    async def update(
        self, scores: Mapping[V, float] | Iterable[tuple[V, float]], *, holding: FencingToken | None = None
    ) -> int:
        """Set up to 250,000 *scores*, given as a mapping or as pairs, and return how many members are new."""
        pairs = pair_list(scores)
        words = [word for member, score in pairs for word in (score_word(score), self._encode_new_member(member))]
        return int(await self._access.send(*batch(b"ZADD", words), holding=holding))

    async def increment(self, member: V, amount: float = 1, *, holding: FencingToken | None = None) -> float:
        """Add *amount* to the score of *member*, and return the result. A missing member starts at 0.

        Raises:
            CommandFailed: the result would be NaN, because the score and *amount* are opposite infinities.
        """
        command = (b"ZINCRBY", score_word(amount, "amount"), self._encode_new_member(member))
        return float((await self._access.write(command, holding=holding))[0])

    async def discard(self, member: V, *, holding: FencingToken | None = None) -> bool:
        """Remove *member* if it is in the ranking, and return whether it was."""
        return bool(await self._access.send((b"ZREM", self._encode_member(member)), holding=holding))

    async def remove(self, member: V, *, holding: FencingToken | None = None) -> None:
        """Remove *member*.

        Raises:
            KeyError: *member* is not in the ranking.
        """
        if not (await self._access.write((b"ZREM", self._encode_member(member)), holding=holding))[0]:
            raise KeyError(member)

    async def remove_between(self, low: float, high: float, *, holding: FencingToken | None = None) -> int:
        """Remove all members with scores from *low* to *high*, and return their number."""
        command = (b"ZREMRANGEBYSCORE", score_word(low, "low"), score_word(high, "high"))
        return int(await self._access.send(command, holding=holding))

    async def pop_min(self, *, timeout: Seconds | None = 0, holding: FencingToken | None = None) -> tuple[V, float]:
        """Remove the member with the lowest score, and return ``(member, score)``; see ``StoredDeque.popleft``.

        Raises:
            IndexError: the ranking is still empty after *timeout* seconds.
        """
        if not (popped := await self._access.pop(Pop(b"ZPOPMIN", self._coder), timeout=timeout, holding=holding)):
            raise IndexError("pop from an empty ranking")
        return popped[0], popped[1]

    async def pop_max(self, *, timeout: Seconds | None = 0, holding: FencingToken | None = None) -> tuple[V, float]:
        """Remove the member with the highest score, and return ``(member, score)``; see ``pop_min``."""
        if not (popped := await self._access.pop(Pop(b"ZPOPMAX", self._coder), timeout=timeout, holding=holding)):
            raise IndexError("pop from an empty ranking")
        return popped[0], popped[1]

    async def clear(self, *, holding: FencingToken | None = None) -> None:
        """Remove all members, however many there are."""
        await self._access.send((b"ZCARD",), (b"DEL",), holding=holding)  # The first command checks the key's type.
