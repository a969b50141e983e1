"""Choose the seeds for an example of Hypothesis's ``@given``.

The seeds depend only on the example's arguments, so Hypothesis can replay a failure, also in another process.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Final
from zlib import crc32

from huton._util.pytest_session import running_items

SEEDS_DEFAULT: Final = 100

SEEDS_PER_DRAW_DEFAULT: Final = 3
"""The default if Hypothesis draws a ``seed``. Other inputs may have so few values that each needs a full search."""

RANGE_COUNT: Final = 1_000_003
"""The number of ranges of seeds. It is a prime, because Hypothesis favours powers of two."""

DEPTH_MAX: Final = 4


def seeds_of_example(arguments: Mapping[str, object], count: int | None) -> range | None:
    """Return *count* consecutive seeds for the example with these *arguments*, or None outside Hypothesis."""
    hypothesis = sys.modules.get("hypothesis")
    if hypothesis is None or not hypothesis.currently_in_test_context():
        return None
    # A fixture's value can change between an example and its replay.
    fixtures = getattr(running_items[-1], "fixturenames", ()) if running_items else ()
    drawn = {name: value for name, value in arguments.items() if name not in fixtures}
    if isinstance(seed := drawn.get("seed"), int):
        number, count = seed, count or SEEDS_PER_DRAW_DEFAULT
    else:
        number, count = sum(_checksum(value, DEPTH_MAX) for value in drawn.values()), count or SEEDS_DEFAULT
    first = 1 + count * (number % RANGE_COUNT)
    return range(first, first + count)


def _checksum(value: object, depth: int) -> int:
    """Return a checksum of the plain data in *value*. The ``repr`` of other objects may hold an address or a time."""
    if isinstance(value, int):
        return value % RANGE_COUNT  # Small inputs get the first seeds, which try each fault once.
    parts: list[object] = []
    if isinstance(value, float | str | bytes):
        parts = [value]
    elif depth and isinstance(value, list | tuple):
        parts = [_checksum(each, depth - 1) for each in value]
    elif depth and isinstance(value, set | frozenset):
        parts = [sum(_checksum(each, depth - 1) for each in value)]
    elif depth and isinstance(value, dict):
        parts = [sum(_checksum(item, depth) for item in value.items())]
    return crc32(ascii(parts).encode())
