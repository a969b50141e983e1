"""Measure what deleted data leaves behind in a shared directory: disk space, and slower scans."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from time import perf_counter, sleep
from typing import Final

import huton.sync
from huton.bench.facades import stop_shared_node

FILLS: Final = 6
VALUES_PER_FILL: Final = 64
DELETED_KEYS: Final = 10_000

SETTLE_S: Final = 2.0
"""How long the node gets for its background work: sweeping cleared keys, or the checkpoint that scans make due."""


def measure_ageing(directory: Path, rounds: int, seconds: float, limit: int) -> dict[str, float]:
    """Return the ratio of each case. The cache has the size *limit*; scans take *rounds* rounds of *seconds* each."""
    full, cleared = _measure_space(directory / "cache", limit)
    return {
        "disk of a full cache / its size limit": full / limit,
        "the same, cleared and closed": cleared / limit,
        f"oldest key after {DELETED_KEYS:,} deletes / with start=": _measure_scans(directory / "log", rounds, seconds),
    }


def _measure_space(path: Path, limit: int) -> tuple[int, int]:
    with huton.sync.open(path) as node:
        cache, value = node.bucket("cache"), os.urandom(limit // VALUES_PER_FILL)
        cache.set_size_limit(limit)
        for number in range(FILLS * VALUES_PER_FILL):
            cache.set(str(number), value)
        full = _disk_bytes(path)
        cache.clear()
        sleep(SETTLE_S)
    stop_shared_node(path)
    return full, _disk_bytes(path)


def _disk_bytes(path: Path) -> int:
    return sum(file.lstat().st_blocks * 512 for file in path.rglob("*"))


def _measure_scans(path: Path, rounds: int, seconds: float) -> float:
    keys = [b"%06d" % number for number in range(2 * DELETED_KEYS)]
    with huton.sync.open(path) as node:
        bucket = node.bucket("log")
        bucket.set_many(dict.fromkeys(keys, bytes(100)))
        bucket.delete(*keys[:DELETED_KEYS])
        oldest, with_start = partial(bucket.scan, limit=1), partial(bucket.scan, start=keys[DELETED_KEYS], limit=1)
        _time_per_call(oldest, SETTLE_S)
        ratio = median(_time_per_call(oldest, seconds) / _time_per_call(with_start, seconds) for _ in range(rounds))
    stop_shared_node(path)
    return ratio


def _time_per_call(call: Callable[[], object], seconds: float) -> float:
    started, calls, elapsed = perf_counter(), 0, 0.0
    while elapsed < seconds:
        call()
        calls, elapsed = calls + 1, perf_counter() - started
    return elapsed / calls


def format_ageing(ratios: dict[str, float]) -> Iterator[str]:
    """Yield the report's lines."""
    for case, ratio in ratios.items():
        yield f"{case:48}{ratio:6.2f}"
