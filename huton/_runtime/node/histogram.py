"""A latency histogram with fixed buckets, cheap enough to update for every request."""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

FIRST_BOUND_NS: Final = 100_000
"""The upper bound of the first histogram bucket. The bound doubles with each further bucket."""

BOUND_COUNT: Final = 17
"""The number of buckets, without the overflow bucket."""

BOUNDS_NS: Final = tuple([FIRST_BOUND_NS << number for number in range(BOUND_COUNT)])
"""The upper bounds of the histogram buckets. The last bound is 6.6 s, and every request finishes within that time."""


class LatencyHistogram:
    """A histogram of the durations recorded since startup.

    Attributes:
        counts: the number of samples in each bucket of ``BOUNDS_NS`` (not cumulative), plus one overflow bucket.
        total_ns: the sum of all samples.
    """

    def __init__(self) -> None:
        self.counts: Final[list[int]] = [0] * (BOUND_COUNT + 1)
        self.total_ns = 0

    def add(self, duration_ns: int, count: int = 1) -> None:
        """Record *count* samples of *duration_ns*."""
        self.counts[bisect_left(BOUNDS_NS, duration_ns)] += count
        self.total_ns += duration_ns * count
