"""Validate the arguments of the methods of collections, and convert them to the words of Redis commands."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from math import isnan
from typing import Any, Final, Literal, SupportsFloat

from huton._api.arguments import Seconds
from huton.core.kv.limits import INTEGER_MAX, INTEGER_MIN, KEYS_MAX, check_integer, describe_value, to_builtin
from huton.errors import InvalidRequest

Command = tuple[bytes, ...]
"""The name of a Redis command, and the arguments that follow its key."""

ScoreCondition = Literal["absent", "present", "higher", "lower"]

SCORE_OPTIONS: Final = {"absent": b"NX", "present": b"XX", "higher": b"GT", "lower": b"LT"}


def batch(name: bytes, words: Iterable[bytes]) -> list[Command]:
    """Return the command *name* with the arguments *words*, or no command if there are no words."""
    command = (name, *words)
    return [command] if len(command) > 1 else []


def element_words[T](elements: Iterable[T], encode: Callable[[T], bytes]) -> list[bytes]:
    """Encode each of *elements*.

    Raises:
        InvalidRequest: *elements* is a string or not iterable, it has too many items, or an item is invalid.
    """
    return [encode(element) for element in _limited_list(elements, "a list or another iterable")]


def pair_list(items: Mapping[Any, Any] | Iterable[tuple[Any, Any]]) -> list[tuple[Any, Any]]:
    """Return the pairs in *items*, which is a mapping or an iterable of pairs. Raises as ``element_words`` does."""
    pairs = _limited_list(items.items() if isinstance(items, Mapping) else items, "a dict or a list of pairs")
    for pair in pairs:
        if not isinstance(pair, (tuple, list)) or len(pair) != 2:
            raise InvalidRequest(f"expected a dict or a list of pairs, but an item is {describe_value(pair)}")
    return pairs


def _limited_list[T](items: Iterable[T], expected: str) -> list[T]:
    if isinstance(items, (str, bytes)) or not isinstance(items, Iterable):
        raise InvalidRequest(f"expected {expected}, got {describe_value(to_builtin(items))}")
    found = list(islice(items, KEYS_MAX + 1))  # An iterator may be infinite.
    if len(found) > KEYS_MAX:
        raise InvalidRequest(f"expected at most {KEYS_MAX} elements in one call, got more")
    return found


def index_word(index: int) -> bytes:
    """Validate and encode an *index*."""
    return b"%d" % check_integer("index", index, INTEGER_MIN, INTEGER_MAX)


def range_words(start: int | None, stop: int | None) -> tuple[bytes, bytes]:
    """Return the first and the last index of the Python slice ``[start:stop]``, as LRANGE and ZRANGE take them."""
    first = 0 if start is None else check_integer("start", start, INTEGER_MIN, INTEGER_MAX)
    end = INTEGER_MAX if stop is None else check_integer("stop", stop, INTEGER_MIN + 1, INTEGER_MAX)
    return (b"%d" % first, b"%d" % (end - 1)) if end else (b"1", b"0")


def score_word(score: float, name: str = "score") -> bytes:
    """Encode *score*, the argument called *name*. Infinities are valid.

    Raises:
        InvalidRequest: *score* is NaN, or cannot be converted to a float.
    """
    argument: object = to_builtin(score)
    try:
        # The check of a protocol is slow, so the usual types come first.
        if isinstance(argument, bool) or not isinstance(argument, (float, int, SupportsFloat)):
            raise TypeError
        number = float(argument)
    except Exception:
        raise InvalidRequest(f"{name} is {describe_value(argument)}: expected a number that fits a float") from None
    if isnan(number):
        raise InvalidRequest(f"{name} is NaN, which has no place in the order of scores")
    return repr(number).encode()


def score_options(only_if: ScoreCondition | None) -> tuple[bytes, ...]:
    """Return the options of ZADD for the condition *only_if*, or raise ``InvalidRequest``."""
    argument: object = to_builtin(only_if)
    if argument is None:
        return ()
    if type(argument) is not str or argument not in SCORE_OPTIONS:
        expected = ", ".join(map(repr, SCORE_OPTIONS))
        raise InvalidRequest(f"only_if is {describe_value(argument)}: expected {expected} or None")
    return (SCORE_OPTIONS[argument],)


def check_timeout_is_no_field(timeout: Seconds | None, items: object, fields: Mapping[str, object]) -> None:
    """Refuse a blocking ``update`` whose *timeout* may be meant as a field, because that field would be lost."""
    if timeout is not None and (fields or items is None):
        raise InvalidRequest(
            "timeout= is ambiguous in this call of update: pass the fields as a dict, as in update({'timeout': 5}) "
            "or update({'name': 'ada'}, timeout=5)"
        )
