"""Measure the overhead of huton's other APIs compared with the trio API.

    TMPDIR=/dev/shm python -m huton.bench.facades --rounds 9 --calls 300

The other APIs are asyncio, blocking calls from a thread, and a node that is shared between processes. Each API opens
its own single-node cluster and makes sequential calls, in interleaved rounds. Reads never touch the disk. With the data
in /dev/shm, writes avoid the disk too, so the differences come from the APIs alone.
"""

from __future__ import annotations

import asyncio
import os
import signal
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from statistics import median
from time import perf_counter_ns, sleep
from typing import Final

import attrs
import click
import trio

import huton
from huton._runtime.shared.directory import OWNER_FILE
from huton.config import Config

DurationsNs = list[int]
"""The duration of each call, in nanoseconds."""

KEY: Final = b"key"
VALUE: Final = b"v" * 100


async def _time_async(call: Callable[[], Awaitable[object]], calls: int) -> DurationsNs:
    times = []
    for _ in range(calls):
        started_at = perf_counter_ns()
        await call()
        times.append(perf_counter_ns() - started_at)
    return times


async def _measure_trio(config: Config, calls: int) -> tuple[DurationsNs, ...]:
    async with huton.open_node(config) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        return await _time_all(bucket, calls)


async def _measure_asyncio(config: Config, calls: int) -> tuple[DurationsNs, ...]:
    async with huton.aio.open_node(config) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        return await _time_all(bucket, calls)


async def _time_all(bucket: huton.Bucket | huton.aio.Bucket, calls: int) -> tuple[DurationsNs, ...]:
    writes = await _time_async(lambda: bucket.set(KEY, VALUE), calls)
    return writes, await _time_async(lambda: bucket.get(KEY), calls), _time_sync(lambda: bucket.get_local(KEY), calls)


def _time_sync(call: Callable[[], object], calls: int) -> DurationsNs:
    times = []
    for _ in range(calls):
        started_at = perf_counter_ns()
        call()
        times.append(perf_counter_ns() - started_at)
    return times


def _measure_sync(config: Config, calls: int) -> tuple[DurationsNs, ...]:
    with huton.sync.open_node(config) as node:
        node.wait_ready()
        bucket = node.bucket("b")
        operations = (lambda: bucket.set(KEY, VALUE), lambda: bucket.get(KEY), lambda: bucket.get_local(KEY))
        return tuple([_time_sync(call, calls) for call in operations])


def _measure_shared(config: Config, calls: int) -> tuple[DurationsNs, ...]:
    try:
        return _measure_sync(attrs.evolve(config, shared=True), calls)
    finally:
        stop_shared_node(config.data_dir)


def stop_shared_node(data_dir: Path) -> None:
    """Stop the background process that ``shared=True`` started for *data_dir*, if there is one.

    The process would otherwise keep running for a while and disturb other measurements.
    """
    with suppress(FileNotFoundError, ProcessLookupError):
        pid = int((data_dir / OWNER_FILE).read_text())
        os.kill(pid, signal.SIGTERM)
        while is_alive(pid):
            sleep(0.01)


def is_alive(pid: int) -> bool:
    """Return whether there is a process with this id."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


FACADES: Final[dict[str, Callable[[Config, int], tuple[DurationsNs, ...]]]] = {
    "trio": lambda config, calls: trio.run(_measure_trio, config, calls),
    "asyncio": lambda config, calls: asyncio.run(_measure_asyncio(config, calls)),
    "threads": _measure_sync,
    "shared": _measure_shared,
}

OPERATIONS: Final = ("write", "read", "local read")


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--rounds", type=click.IntRange(1), default=9, show_default=True, help="Number of rounds per API.")
@click.option("--calls", type=click.IntRange(1), default=300, show_default=True, help="Calls per operation and round.")
def main(rounds: int, calls: int) -> None:
    """Measure write and read latency through trio, asyncio, threads and a shared node."""
    medians: dict[str, tuple[DurationsNs, ...]] = {facade: ([], [], []) for facade in FACADES}
    for _ in range(rounds):
        for facade, measure in FACADES.items():
            with tempfile.TemporaryDirectory(prefix="huton-bench-") as directory:
                config = Config(name="alone", data_dir=Path(directory), bind="127.0.0.1:0", expect=1)
                for round_medians, times in zip(medians[facade], measure(config, calls), strict=True):
                    round_medians.append(round(median(times)))
    click.echo(f"{'':8}" + "".join([f"  {kind:>10}  {'overhead':>8}" for kind in OPERATIONS]) + "   medians in ms")
    for facade in FACADES:
        cells = ""
        for measured, baseline in zip(medians[facade], medians["trio"], strict=True):
            # Compare within each round, because the machine's background load varies.
            overhead = median([value - base for value, base in zip(measured, baseline, strict=True)])
            cells += f"  {median(measured) / 1e6:10.3f}  {overhead / 1e6:8.3f}"
        click.echo(f"{facade:8}{cells}")


if __name__ == "__main__":
    main()
