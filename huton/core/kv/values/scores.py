"""The scores of sorted sets: their text, their stored form, and the ranges that select members."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable
from math import inf
from struct import Struct
from typing import Final

from huton.core.kv.redis.arguments import index_range, parse_integer
from huton.core.kv.redis.refusals import argument_error
from huton.core.kv.redis.replies import command_error
from huton.core.kv.trees.pages import SCORE_BYTES
from huton.core.kv.trees.scored import ScoredTree

Span = Callable[[ScoredTree], tuple[int, int]]
"""A parsed range. It returns the ranks ``start <= rank < stop`` that the range selects in a sorted set."""

SCORE_TEXT_BYTES_MAX: Final = 5_000
"""Longer text is not a valid score. This bounds the time for parsing."""

_DOUBLE: Final = Struct(">d")
_SIGN: Final = 1 << 63
_ALL_BITS: Final = (1 << 64) - 1

_DECIMAL: Final = re.compile(rb"[+-]?(?:(\d+(?:\.\d*)?|\.\d+)(?:e[+-]?\d+)?|inf|infinity)", re.IGNORECASE)
_HEXADECIMAL: Final = re.compile(rb"[+-]?0x([\da-f]+(?:\.[\da-f]*)?|\.[\da-f]+)(?:p[+-]?\d+)?", re.IGNORECASE)


def pack_score(score: float) -> bytes:
    """Return bytes that sort like *score*, which is not NaN. Negative zero becomes zero."""
    bits = int.from_bytes(_DOUBLE.pack(score + 0.0), "big")
    return (bits ^ (_ALL_BITS if bits & _SIGN else _SIGN)).to_bytes(SCORE_BYTES, "big")


def unpack_score(packed: bytes) -> float:
    """Return the score at the start of *packed*."""
    bits = int.from_bytes(packed[:SCORE_BYTES], "big")
    score: float = _DOUBLE.unpack((bits ^ (_SIGN if bits & _SIGN else _ALL_BITS)).to_bytes(SCORE_BYTES, "big"))[0]
    return score


def split_entry(key: bytes) -> tuple[bytes, float]:
    """Return the member and the score in a *key* of a ``ScoredTree``."""
    return key[SCORE_BYTES:], unpack_score(key)


def _parse_double(text: bytes) -> tuple[float, bool] | None:
    """Parse *text* as C's ``strtod`` does. Return the number and whether it is in range, or None if there is none."""
    if len(text) > SCORE_TEXT_BYTES_MAX:
        return None
    if match := _DECIMAL.fullmatch(text):
        number = float(text)
    elif match := _HEXADECIMAL.fullmatch(text):
        try:
            number = float.fromhex(text.decode())
        except OverflowError:
            number = -inf if text.startswith(b"-") else inf
    else:
        return None
    return number, 0 < abs(number) < inf or not (match[1] or b"").strip(b"0.")


def parse_score(text: bytes, message: str = "value is not a valid float") -> float:
    """Parse a score, or raise ``CommandFailed`` with *message*."""
    parsed = _parse_double(text)
    if parsed is None or not parsed[1]:
        raise argument_error(message, redis_accepts=len(text) > SCORE_TEXT_BYTES_MAX)
    return parsed[0]


def parse_rank_span(first: bytes, last: bytes, *, reverse: bool = False) -> Span:
    """Parse a range of inclusive ranks, which count from the highest score if *reverse*."""
    first_rank, last_rank = parse_integer(first), parse_integer(last)

    def span(members: ScoredTree) -> tuple[int, int]:
        start, stop = index_range(first_rank, last_rank, len(members))
        return (len(members) - stop, len(members) - start) if reverse else (start, stop)

    return span


def parse_score_span(low: bytes, high: bytes) -> Span:
    """Parse a range of scores. A bound that starts with ``(`` is exclusive."""

    def bound(text: bytes, *, is_high: bool) -> bytes:
        number = text.removeprefix(b"(")
        parsed = _parse_double(number.lstrip() if number else b"0")
        if parsed is None:
            raise argument_error("min or max is not a float", redis_accepts=len(number) > SCORE_TEXT_BYTES_MAX)
        is_after = is_high != text.startswith(b"(")
        return (int.from_bytes(pack_score(parsed[0]), "big") + is_after).to_bytes(SCORE_BYTES, "big")

    start, stop = bound(low, is_high=False), bound(high, is_high=True)
    return lambda members: (members.rank(start), members.rank(max(start, stop)))


def parse_lex_span(low: bytes, high: bytes) -> Span:
    """Parse a range of members: ``-``, ``+``, ``[member`` or ``(member``.

    As in Redis, the result is meaningful only if the members are in byte order, as they are if all scores are equal.
    """
    if not all(text in (b"-", b"+") or text[:1] in (b"(", b"[") for text in (low, high)):
        raise command_error("min or max not valid string range item")

    def rank(members: ScoredTree, text: bytes, *, is_high: bool) -> int:
        if text == b"-" or not members:
            return 0
        if text == b"+":
            return len(members)
        is_after = is_high != text.startswith(b"(")
        bound = text[1:] + b"\0" * is_after
        return bisect_left(range(len(members)), bound, key=lambda index: members.at(index)[0][SCORE_BYTES:])

    def span(members: ScoredTree) -> tuple[int, int]:
        start = rank(members, low, is_high=False)
        return start, max(start, rank(members, high, is_high=True))

    return span
