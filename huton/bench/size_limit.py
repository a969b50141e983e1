"""Benchmark of a bucket with a size limit: its write rate, disk use and memory use while it is overfilled."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from statistics import median
from time import perf_counter, process_time
from typing import Any, Final

import trio

import huton
from huton.bench.soak import memory_mib
from huton.core.kv.size_limit import KEY_OVERHEAD_BYTES

CASES: Final = {"set": (1, None), "set with a TTL": (1, 3600), "set_many of 128": (128, None)}
"""The keys per call and their TTL, by the name of the case."""

FILLS: Final = 10
"""Each measurement writes this many times the limit."""

SAMPLED_FILLS: Final = (4, 7, 10)
"""The report shows the disk and memory use after these multiples of the limit."""

TASKS: Final = 64
KEY_BYTES: Final = 16
VALUE: Final = b"v" * 100


def measure_size_limit(directory: Path, rounds: int, limit: int) -> dict[str, dict[str, list[dict[str, Any]]]]:
    """Measure all ``CASES`` with a size *limit* and without one, in *rounds* alternating rounds.

    Each measurement runs in a new process, so that it starts with the same memory use.
    """
    results: dict[str, dict[str, list[dict[str, Any]]]] = {case: {"limited": [], "unlimited": []} for case in CASES}
    with ProcessPoolExecutor(1, get_context("spawn"), max_tasks_per_child=1) as pool:
        for number in range(rounds):
            for case in CASES:
                for kind in ("unlimited", "limited") if number % 2 else ("limited", "unlimited"):
                    run = pool.submit(_measure, directory / "data", case, limit, kind == "limited")
                    results[case][kind].append(run.result())
                    shutil.rmtree(directory / "data")
    return results


def _measure(directory: Path, case: str, limit: int, is_limited: bool) -> dict[str, Any]:
    return trio.run(_overfill, directory, case, limit, is_limited)


async def _overfill(directory: Path, case: str, limit: int, is_limited: bool) -> dict[str, Any]:
    """Write ``FILLS`` times *limit* in new keys. The rates leave out the first fill, which evicts nothing."""
    batch, ttl = CASES[case]
    calls = -(-limit // (KEY_BYTES + len(VALUE) + KEY_OVERHEAD_BYTES) // batch)
    disk_mib, used_mib = [], []
    # The log has its own limit. Lower it, so that the log reaches its final size during the first fills.
    async with huton.open(directory, shared=False, log_bytes_kept=limit) as node:
        bucket = node.bucket("cache")
        await bucket.set_size_limit(limit if is_limited else None)

        async def write(numbers: Iterator[int]) -> None:
            for number in numbers:
                if batch == 1:
                    await bucket.set(_make_key(number), VALUE, ttl=ttl)
                else:
                    await bucket.set_many({_make_key(number * batch + offset): VALUE for offset in range(batch)})

        started_at = cpu_before = 0.0
        for fill in range(FILLS):
            if fill == 1:
                started_at, cpu_before = perf_counter(), process_time()
            numbers = iter(range(fill * calls, (fill + 1) * calls))
            async with trio.open_nursery() as nursery:
                for _ in range(TASKS):
                    nursery.start_soon(write, numbers)
            disk_mib.append(_disk_mib(directory))
            used_mib.append(round(memory_mib(os.getpid()), 1))
        keys = (FILLS - 1) * calls * batch
        return {
            "keys_per_second": round(keys / (perf_counter() - started_at)),
            "keys_per_cpu_second": round(keys / (process_time() - cpu_before)),
            "disk_mib": disk_mib,
            "memory_mib": used_mib,
        }


def _make_key(number: int) -> bytes:
    """Return a distinct key for each *number*. The keys are scattered, as the hashed keys of a cache are."""
    return b"%016x" % (number * 0x9E3779B97F4A7C15 % (1 << 64))


def _disk_mib(directory: Path) -> float:
    return round(sum(path.stat().st_blocks * 512 for path in directory.rglob("*.mdb")) / (1 << 20), 1)


def format_size_limit(results: dict[str, dict[str, list[dict[str, Any]]]]) -> Iterator[str]:
    """Yield the report's lines, with the medians of all rounds."""
    fills = ", ".join(f"{fill}x" for fill in SAMPLED_FILLS)
    for case, kinds in results.items():
        rate, cpu_rate = (
            {kind: median(run[name] for run in runs) for kind, runs in kinds.items()}
            for name in ("keys_per_second", "keys_per_cpu_second")
        )
        yield (
            f"{case}: {rate['limited'] / rate['unlimited']:.2f} of the write rate without a limit "
            f"({cpu_rate['limited'] / cpu_rate['unlimited']:.2f} by CPU time)"
        )
        for kind, runs in kinds.items():
            disk, memory = (
                " ".join(f"{median(run[name][fill - 1] for run in runs):4.0f}" for fill in SAMPLED_FILLS)
                for name in ("disk_mib", "memory_mib")
            )
            yield f"  {kind:9} {rate[kind]:9,.0f} keys/s   MiB after {fills} the limit: disk {disk}, memory {memory}"
