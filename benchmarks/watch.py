"""Benchmark of the effect of watchers on write latency, on one node under a steady load."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from resource import RUSAGE_SELF, getrusage
from statistics import median
from time import perf_counter, process_time
from typing import Any, Final

import trio

import huton
from benchmarks.clusters import BenchError
from huton.config import Config

KEYS: Final = 1_000
"""Number of keys. Each key is written once a second and has its own watcher."""

BUCKET_WATCHERS: Final = 10
"""Number of watchers that follow the whole bucket."""

WRITERS: Final = 16
"""Number of writer tasks, so that one slow write does not delay the next."""

CATCH_UP_TIMEOUT_S: Final = 30.0
"""Seconds that the watchers may take to receive the last write."""


def measure_watches(directory: Path, rounds: int, seconds: float) -> dict[str, Any]:
    """Measure write latency (in ms) and CPU use, both with and without watchers.

    Return those figures and the peak memory use.

    Raises:
        BenchError: a change was missing, duplicated or out of order, or was evicted before a watcher read it.
    """
    return trio.run(_measure, directory, rounds, seconds)


async def _measure(directory: Path, rounds: int, seconds: float) -> dict[str, Any]:
    config = Config(name="alone", data_dir=directory / "watched", bind="127.0.0.1:0", expect=1)
    latencies: dict[str, list[list[float]]] = {"alone": [], "watched": []}
    cpu_percent: dict[str, list[float]] = {"alone": [], "watched": []}
    async with huton.open_node(config) as node:
        await node.wait_ready()
        load = _Load(node.bucket("watched"))
        await load.write(1.0)
        for number in range(rounds):
            for variant in list(latencies)[:: -1 if number % 2 else 1]:
                async with trio.open_nursery() as nursery:
                    watchers = [_Watcher(load, prefix) for prefix in load.prefixes()] if variant == "watched" else []
                    for watcher in watchers:
                        await nursery.start(watcher.run)
                    started_at = process_time()
                    latencies[variant].append(await load.write(seconds))
                    cpu_percent[variant].append(100 * (process_time() - started_at) / seconds)
                    with trio.fail_after(CATCH_UP_TIMEOUT_S):
                        for watcher in watchers:
                            await watcher.wait_caught_up()
                    nursery.cancel_scope.cancel()
    variants = {
        variant: {**_summarize(times), "core_percent": median(cpu_percent[variant])}
        for variant, times in latencies.items()
    }
    ratio = median(_mean(watched) / _mean(baseline) for baseline, watched in zip(*latencies.values(), strict=True))
    return {"ways": variants, "ratio": ratio, "memory_mib": getrusage(RUSAGE_SELF).ru_maxrss / 1024}


def _summarize(rounds: list[list[float]]) -> dict[str, float]:
    """Compute the mean, p50 and p99 latency of each round, and return the median of each figure over the rounds."""
    sorted_ = [sorted(times) for times in rounds]
    quantiles = {"p50": 0.5, "p99": 0.99}
    percentiles = {
        name: median(times[int(quantile * len(times))] for times in sorted_) for name, quantile in quantiles.items()
    }
    return {"mean": median(map(_mean, rounds)), **percentiles}


def _mean(times: list[float]) -> float:
    return sum(times) / len(times)


class _Load:
    """The benchmark's write load, which writes each key once a second.

    Attributes:
        bucket: the bucket to write to.
        written: the number of writes to each key.
    """

    def __init__(self, bucket: huton.Bucket) -> None:
        self.bucket: Final = bucket
        self.written = dict.fromkeys([b"%04d" % number for number in range(KEYS)], 0)

    def prefixes(self) -> Iterator[bytes]:
        """Yield a key prefix for each watcher to follow: every single key, then b"" for watchers of all keys."""
        yield from self.written
        yield from [b""] * BUCKET_WATCHERS

    async def write(self, seconds: float) -> list[float]:
        """Write for *seconds* and return the latency of each write in ms."""
        times: list[float] = []
        started_at = perf_counter()
        async with trio.open_nursery() as nursery:
            for number in range(WRITERS):
                nursery.start_soon(self._run_writer, number, started_at, int(seconds * KEYS), times)
        return times

    async def _run_writer(self, number: int, started_at: float, count: int, times: list[float]) -> None:
        keys = list(self.written)
        for sequence in range(number, count, WRITERS):
            due = started_at + sequence / KEYS
            await trio.sleep(max(due - perf_counter(), 0))
            key = keys[sequence % KEYS]
            self.written[key] += 1
            await self.bucket.set(key, b"%100d" % self.written[key])
            # Measure from the scheduled time, to include the delay caused by a busy event loop.
            times.append(1000 * (perf_counter() - due))


class _Watcher:
    """A watcher that detects missed or repeated changes.

    Each key holds a counter, which must increase by exactly 1 with every change.
    """

    def __init__(self, load: _Load, prefix: bytes) -> None:
        self._load = load
        self._prefix = prefix
        self._seen_counts: dict[bytes, int] = {}

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        async with self._load.bucket.watch(self._prefix) as changes:
            async for batch in changes:
                if batch.reset and self._seen_counts:
                    raise BenchError(f"the watcher of {self._prefix!r} fell behind and was reset")
                for change in batch.changes:
                    count, before = int(change.value or 0), self._seen_counts.get(change.key, 0)
                    if count != before + 1 and before:
                        raise BenchError(f"{change.key!r}: expected {before + 1}, got {count}")
                    self._seen_counts[change.key] = count
                if batch.reset:
                    task_status.started()

    async def wait_caught_up(self) -> None:
        """Wait until this watcher has seen every write."""
        written = {key: count for key, count in self._load.written.items() if key.startswith(self._prefix)}
        while self._seen_counts != written:  # noqa: ASYNC110  # an event per batch would distort the measurement
            await trio.sleep(0.01)
