"""Choose the seeds for a search, or for an example of Hypothesis's ``@given``.

An example's seeds depend only on its arguments, so Hypothesis can replay a failure in any process.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Final
from zlib import crc32

from huton._util.pytest_session import running_items

SEEDS_MIN: Final = 100
"""A search without ``seeds`` uses at least this many."""

SEEDS_PER_DRAW_DEFAULT: Final = 3
"""The default if Hypothesis draws a ``seed``. Other inputs may have so few values that each needs a full search."""

RANGE_COUNT: Final = 1_000_003
"""The number of ranges of seeds. It is a prime, because Hypothesis favours powers of two."""

DEPTH_MAX: Final = 4


def drawn_arguments(arguments: Mapping[str, object]) -> dict[str, object]:
    """Return those of a test's *arguments* that select its seeds. There are none outside Hypothesis."""
    hypothesis = sys.modules.get("hypothesis")
    if hypothesis is None or not hypothesis.currently_in_test_context():
        return {}
    # A fixture's value can change between an example and its replay.
    fixtures = getattr(running_items[-1], "fixturenames", ()) if running_items else ()
    return {name: value for name, value in arguments.items() if name not in fixtures}


def choose_seeds(drawn: Mapping[str, object], count: int | None, aimed_count: int) -> Sequence[int]:
    """Return the seeds for the ``drawn_arguments`` *drawn*.

    Args:
        count: the number of seeds, if the test has set one.
        aimed_count: how many seeds, from 1 on, aim each kind of fault at each line.
    """
    if isinstance(seed := drawn.get("seed"), int):
        return _range(seed, count or SEEDS_PER_DRAW_DEFAULT)
    number = sum(_checksum(value, DEPTH_MAX) for value in drawn.values())
    if count is not None:
        return _range(number, count)
    further = [aimed_count + seed for seed in _range(number, max(0, SEEDS_MIN - aimed_count))]
    return [*range(1, aimed_count + 1), *further]


def _range(number: int, count: int) -> range:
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
