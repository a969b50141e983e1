"""Convert a caller's TTL, in seconds or as a ``timedelta``, to the nanoseconds that commands contain."""

from __future__ import annotations

from datetime import timedelta  # noqa: TID251  # a duration type, not a clock
from typing import SupportsFloat

from huton.core.kv.limits import (
    TTL_NS_MAX,
    describe_value,
    to_builtin,
)
from huton.errors import InvalidRequest


def ttl_ns(ttl: object, *, allow_zero: bool = False, name: str = "ttl") -> int:
    """Return *ttl* in nanoseconds.

    Args:
        ttl: seconds, or a ``timedelta``.
        allow_zero: whether 0 is valid.
        name: the argument's name, for the error message.

    Raises:
        InvalidRequest: *ttl* is not a positive duration of at most 146 years.
    """
    ttl = to_builtin(ttl)
    try:
        if isinstance(ttl, bool) or not isinstance(ttl, (int, float, timedelta, SupportsFloat)):
            raise TypeError
        seconds = float(ttl.total_seconds() if isinstance(ttl, timedelta) else ttl)
    except OverflowError:
        raise InvalidRequest(f"{name} is out of range: expected at most {TTL_NS_MAX // 10**9} seconds") from None
    except Exception:
        raise InvalidRequest(f"{name} is {describe_value(ttl)}: expected seconds or a timedelta") from None
    if allow_zero and seconds == 0:
        return 0
    if not 0 < seconds <= TTL_NS_MAX / 1e9:
        lowest = "at least 0" if allow_zero else "more than 0"
        raise InvalidRequest(f"{name} is {seconds:g}: expected {lowest} and at most {TTL_NS_MAX // 10**9} seconds")
    return max(1, min(round(seconds * 1e9), TTL_NS_MAX))
