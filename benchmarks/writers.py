"""Compare a shared huton directory with SQLite when several processes write, as those of a web application do."""

from __future__ import annotations

import multiprocessing
import os
import shutil
import sqlite3
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median, quantiles
from time import perf_counter

import huton.sync
from benchmarks.clusters import BenchError, stop_shared_node

SYSTEMS = ("huton", "SQLite")
ROUND_S = 0.5
KEYS = 3_000

SLOW_SYNC = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int sync_slowly(long call, int fd) {
    struct timespec end;
    clock_gettime(CLOCK_MONOTONIC, &end);
    end.tv_sec += (end.tv_nsec + SYNC_NS) / 1000000000;
    end.tv_nsec = (end.tv_nsec + SYNC_NS) % 1000000000;
    int result = syscall(call, fd);
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, 0);
    return result;
}

int fsync(int fd) { return sync_slowly(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_slowly(SYS_fdatasync, fd); }
"""


@contextmanager
def open_writer(system: str, directory: Path) -> Iterator[Callable[[bytes, bytes], object]]:
    """Yield a function that stores a key and syncs it."""
    if system == "huton":
        with huton.sync.open(directory / "huton") as node:
            yield node.bucket("b").set
        return
    with closing(sqlite3.connect(directory / "sqlite.db", timeout=60, isolation_level=None)) as database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("PRAGMA synchronous=FULL")
        database.execute("CREATE TABLE IF NOT EXISTS items (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")
        yield lambda key, value: database.execute("INSERT OR REPLACE INTO items VALUES (?, ?)", (key, value))


def run_writer(directory: Path, pipe: Connection) -> None:
    """Write to each system that *pipe* names for one round, and reply with the duration of each call."""
    with ExitStack() as stack:
        writers = {system: stack.enter_context(open_writer(system, directory)) for system in SYSTEMS}
        pipe.send([])
        while system := pipe.recv():
            durations, end = [], perf_counter() + ROUND_S
            while (start := perf_counter()) < end:
                value = os.urandom(100)
                writers[system](b"%d" % (int.from_bytes(value[:4]) % KEYS), value)
                durations.append(perf_counter() - start)
            pipe.send(durations)


def measure(directory: Path, processes: int, rounds: int) -> str:
    """Return one row of the table."""
    context, pipes, children = multiprocessing.get_context("spawn"), [], []
    for _ in range(processes):
        near, far = context.Pipe()
        children.append(context.Process(target=run_writer, args=(directory, far)))
        children[-1].start()
        far.close()
        near.recv()
        pipes.append(near)
    results: dict[str, list[tuple[float, list[float]]]] = {system: [] for system in SYSTEMS}
    for system in SYSTEMS * (rounds + 1):
        start = perf_counter()
        for pipe in pipes:
            pipe.send(system)
        durations = [duration for pipe in pipes for duration in pipe.recv()]
        results[system].append((len(durations) / (perf_counter() - start), durations))
    for pipe, child in zip(pipes, children, strict=True):
        pipe.send("")
        child.join()
    cells = [str(processes)]
    for _warm_up, *counted in results.values():
        durations = [1000 * duration for _, each in counted for duration in each]
        cuts = quantiles(durations, n=100)
        cells += [
            f"{median(rate for rate, _ in counted):,.0f}",
            f"{cuts[49]:.1f} / {cuts[98]:.1f} / {max(durations):.0f}",
        ]
    return f"| {' | '.join(cells)} |"


def slow_down_syncs(directory: Path, sync_ms: float) -> None:
    """Make each sync take at least *sync_ms* in the processes that start from now on, with a preloaded library.

    Raises:
        BenchError: there is no C compiler.
    """
    compiler = shutil.which("cc")
    if compiler is None:
        raise BenchError("--sync-ms needs a C compiler: apt-get install gcc")
    library = str(directory.absolute() / "slow_sync.so")
    command = [compiler, "-shared", "-fPIC", f"-DSYNC_NS={round(sync_ms * 1e6)}", "-xc", "-", "-o", library]
    subprocess.run(command, input=SLOW_SYNC, text=True, check=True)
    os.environ["LD_PRELOAD"] = library


def measure_writers(directory: Path, processes: Sequence[int], rounds: int) -> Iterator[str]:
    """Yield the lines of a Markdown table, with a row for each number of *processes*."""
    yield "| processes |" + "".join(f" {system}, per second | p50 / p99 / longest, ms |" for system in SYSTEMS)
    yield "|---" * 5 + "|"
    try:
        for count in processes:
            yield measure(directory, count, rounds)
    finally:
        stop_shared_node(directory / "huton")
