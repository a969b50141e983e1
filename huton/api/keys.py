"""Keys and times as users write them: bytes or text, which stands for its UTF-8; seconds or a ``timedelta``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta  # noqa: TID251  # a length of time, and no clock
from typing import Literal, SupportsFloat, TypeVar

from huton.errors import InvalidRequest
from huton.kv.commands import TTL_NS_MAX

__all__ = ["Items", "Key", "Seconds", "Ttl", "bound_bytes", "item_bytes", "key_bytes", "keys_bytes", "ttl_ns"]

V = TypeVar("V")

Key = str | bytes
"""A key, or the beginning of one."""

Items = Mapping[str, V] | Mapping[bytes, V] | Mapping[Key, V]
"""Values by key. Three kinds, because a mapping of texts is no mapping of texts and bytes."""

Seconds = float | timedelta

Ttl = Seconds | Literal["keep"]
"""How long a key is to live; "keep" is as long as it would have anyway."""


def ttl_ns(ttl: Seconds, *, or_none: bool = False) -> int:
    """Return *ttl* in nanoseconds.

    Args:
        ttl: seconds, or a ``timedelta``.
        or_none: whether it may be 0.

    Raises:
        InvalidRequest: it is no time, or not above 0, or more than 146 years.
    """
    if isinstance(ttl, bool) or not isinstance(ttl, timedelta | SupportsFloat):
        raise InvalidRequest(f"ttl is {ttl!r}: it must be seconds or a timedelta")
    try:
        seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else float(ttl)
    except OverflowError:
        raise InvalidRequest(f"ttl is no time: it must be at most {TTL_NS_MAX // 10**9} seconds") from None
    if or_none and seconds == 0:
        return 0
    if not 0 < seconds <= TTL_NS_MAX / 1e9:
        raise InvalidRequest(f"ttl is {ttl}: it must be above 0, and at most {TTL_NS_MAX // 10**9} seconds")
    return max(1, min(round(seconds * 1e9), TTL_NS_MAX))


def key_bytes(key: Key) -> bytes:
    """Return *key* as bytes; its length is for others to check.

    Raises:
        InvalidRequest: it is neither bytes nor a text that has UTF-8.
    """
    if isinstance(key, bytes):
        return key
    if not isinstance(key, str):
        raise InvalidRequest(f"a key of type {type(key).__name__}: it must be bytes or text")
    try:
        return key.encode()
    except UnicodeEncodeError as error:
        raise InvalidRequest(f"a key that is no Unicode text: {error}") from None


def bound_bytes(bound: Key | None) -> bytes | None:
    """Return a bound of a scan as bytes, as ``key_bytes`` does."""
    return None if bound is None else key_bytes(bound)


def keys_bytes(keys: Sequence[Key]) -> list[bytes]:
    """Return *keys* as bytes, as ``key_bytes`` does.

    Raises:
        InvalidRequest: also if it is one key instead of many.
    """
    if isinstance(keys, (str, bytes)) or not isinstance(keys, Iterable):
        raise InvalidRequest(f"{keys!r} is one key: give a list of keys")
    return [key_bytes(key) for key in keys]


def item_bytes(items: Items[V]) -> dict[bytes, V]:
    """Return *items* with their keys as bytes, as ``key_bytes`` does.

    Raises:
        InvalidRequest: also if a text and bytes are the same key, or if these are no keys with values.
    """
    if not isinstance(items, (dict, Mapping)):
        raise InvalidRequest(f"items of type {type(items).__name__}: give a dict of values by key")
    found = {key if type(key) is bytes else key_bytes(key): value for key, value in items.items()}
    if len(found) != len(items):
        raise InvalidRequest("a key is there twice, as text and as bytes")
    return found


def check_timeout(timeout: float | None) -> float | None:
    """Return for how many seconds to wait, None for as long as it takes.

    Raises:
        InvalidRequest: that is no time.
    """
    given: object = timeout
    if given is not None and not (isinstance(given, (int, float)) and given >= 0):
        raise InvalidRequest(f"timeout is {timeout!r}: a number of seconds from 0 up, or None")
    return timeout
