"""Samples of a node's metrics from the last 15 minutes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NoReturn

import attrs

from huton._runtime.backend.monitoring.metrics import Metrics
from huton._runtime.eventloop.env import Clock

SAMPLE_INTERVAL_NS: Final = 10_000_000_000
"""The interval between samples."""

SAMPLES_MAX: Final = 91
"""The number of samples kept, which covers 15 minutes."""


@attrs.frozen
class MetricsSample:
    """A node's metrics at one moment, with the Unix time and the monotonic time in nanoseconds."""

    utc_ns: int
    monotonic_ns: int
    metrics: Metrics


class MetricsHistory:
    """A bounded series of metrics samples, oldest first.

    Args:
        clock: the time source.
        collect: returns the current metrics without accessing the disk.
    """

    def __init__(self, clock: Clock, collect: Callable[[], Metrics]) -> None:
        self._clock = clock
        self._collect = collect
        self._samples: deque[MetricsSample] = deque([self._take_sample()], maxlen=SAMPLES_MAX)

    def _take_sample(self) -> MetricsSample:
        return MetricsSample(self._clock.utc(), self._clock.now(), self._collect())

    async def run(self) -> NoReturn:
        """Take a sample every ``SAMPLE_INTERVAL_NS``."""
        while True:
            await self._clock.sleep_until(self._samples[-1].monotonic_ns + SAMPLE_INTERVAL_NS)
            self._samples.append(self._take_sample())

    def samples(self) -> list[MetricsSample]:
        """Return the stored samples plus a fresh sample. The last stored sample is left out if it is very recent."""
        samples, newest = list(self._samples), self._take_sample()
        if len(samples) > 1 and newest.monotonic_ns - samples[-1].monotonic_ns < SAMPLE_INTERVAL_NS // 2:
            samples.pop()
        return [*samples, newest]
