"""Measure how long an embedded node delays the asyncio event loop of its host program.

The node runs in its own thread, and shares the GIL with the host. A task in the host sleeps for 1 ms at a time and
records how late it wakes up, while other tasks of the host write new keys.
"""

from __future__ import annotations

import asyncio
import gc
import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import count, islice
from pathlib import Path
from time import perf_counter
from typing import Final

import huton
from benchmarks.embedded_stores import VALUE, key_name

TICK_S: Final = 0.001

LOADS: Final = (
    ("no writes", 0, 0, False),
    ("`set`, 64 tasks, without `gc.freeze()`", 64, 1, False),
    ("`set`, 64 tasks", 64, 1, True),
    ("`set_many` of 128 keys, 16 tasks", 16, 128, True),
    ("`set_many` of 10,000 keys, 1 task", 1, 10_000, True),
)
"""The write loads, as (name, tasks, keys per call, whether the host freezes its heap first).

A full garbage collection stops all threads for a time that depends on the size of the host's heap. Freezing that heap
separates the delays that the node causes from those that the host's own objects cause.
"""

Tick = tuple[float, bool]
"""How late the timer fired, in seconds, and whether a checkpoint was being written."""


class _CheckpointObserver(logging.Handler):
    """Follows the node's debug messages to find out when the node writes a checkpoint."""

    writing = False

    def emit(self, record: logging.LogRecord) -> None:
        if "a checkpoint at" in record.msg:
            self.writing = record.msg.startswith("writing")


@contextmanager
def _observe_checkpoints() -> Iterator[_CheckpointObserver]:
    observer, log = _CheckpointObserver(), logging.getLogger("huton.disk")
    level = log.level
    log.setLevel(logging.DEBUG)
    log.addHandler(observer)
    try:
        yield observer
    finally:
        log.removeHandler(observer)
        log.setLevel(level)


def measure_stalls(directory: Path, seconds: float) -> dict[str, dict[str, float]]:
    """Run each of ``LOADS`` for *seconds* on a new node, and return the percentiles of the timer's delay in ms."""
    results = {}
    for number, (name, tasks, keys, freezes) in enumerate(LOADS):
        config = huton.Config(name="a", data_dir=directory / f"stalls-{number}", bind="127.0.0.1:0", expect=1)
        gc.collect()
        if freezes:
            gc.freeze()
        try:
            with _observe_checkpoints() as observer:
                ticks = asyncio.run(_run_load(config, observer, tasks, keys, seconds))
        finally:
            gc.unfreeze()
        results[name] = delay_percentiles([late for late, _ in ticks])
        if freezes and (during := [late for late, writing in ticks if writing]):
            results[f"{name}: during checkpoints"] = delay_percentiles(during)
    return results


async def _run_load(
    config: huton.Config, observer: _CheckpointObserver, tasks: int, keys: int, seconds: float
) -> list[Tick]:
    # Multiplying by a prime scatters the keys over the key space.
    names = (key_name(number * 7_919_993 % 10**8) for number in count())
    ticks: list[Tick] = []

    async def write() -> None:
        while perf_counter() < ends_at:
            if keys == 1:
                await bucket.set(next(names), VALUE)
            else:
                await bucket.set_many(dict.fromkeys(islice(names, keys), VALUE))

    async with huton.aio.open_node(config) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        ends_at = perf_counter() + seconds
        writers = asyncio.gather(*[write() for _ in range(tasks)])
        while (slept_at := perf_counter()) < ends_at:
            was_writing = observer.writing
            await asyncio.sleep(TICK_S)
            ticks.append((max(0.0, perf_counter() - slept_at - TICK_S), was_writing or observer.writing))
        await writers
    return ticks


def delay_percentiles(delays_s: Sequence[float]) -> dict[str, float]:
    """Return the p50, p99 and maximum delay in ms of a timer that is due once in every ``TICK_S``.

    The benchmark has only one timer, so a 50 ms stall of the event loop appears only once in *delays_s*. But 50 timers
    would have been due during that stall, so this function counts a delay for each of them.
    """
    samples = sorted(late - missed * TICK_S for late in delays_s for missed in range(int(late / TICK_S) + 1))
    return {
        name: round(1000 * samples[min(len(samples) - 1, int(share * len(samples)))], 1)
        for name, share in (("p50", 0.5), ("p99", 0.99), ("max", 1))
    }
