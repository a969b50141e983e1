"""Pack times into 64 bits, including times that are too long to store as nanoseconds.

Redis accepts TTLs of 1,000 years, but a signed 64-bit count of nanoseconds ends at 292 years. A packed time below
``LONG_TIME_BASE`` is in nanoseconds. A larger one is ``LONG_TIME_BASE`` plus milliseconds. Packing preserves order, and
times that fit in nanoseconds keep the encoding that older versions use.
"""

from __future__ import annotations

from typing import Final

LONG_TIME_BASE: Final = 1 << 63

LONG_TTL_NS_MAX: Final = (1 << 62) * 1_000_000
"""The maximum TTL, in nanoseconds: 146 million years."""

LONG_TTL_SINCE: Final = 7
"""The first data version that allows TTLs above ``huton.core.kv.limits.TTL_NS_MAX``."""


def pack_time(ns: int) -> int:
    """Pack *ns* nanoseconds into 64 bits. Times above 292 years are rounded down to milliseconds."""
    return ns if ns < LONG_TIME_BASE else LONG_TIME_BASE + ns // 1_000_000


def unpack_time(packed: int) -> int:
    """Convert a time from the 64-bit encoding of ``pack_time`` back to nanoseconds."""
    return packed if packed < LONG_TIME_BASE else (packed - LONG_TIME_BASE) * 1_000_000
