"""Compare the embedded API with diskcache, SQLite, bare LMDB and redis-py.

All stores are open at the same time, and are measured one after another in short rounds. To compare two stores, the
benchmark divides their times within each round, and reports the median of those ratios. A change in the machine's speed
therefore affects both stores alike.
"""

from __future__ import annotations

import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any, Final

import attrs

import huton
from benchmarks import embedded_stores as stores
from benchmarks.clusters import BenchError, embedded_member_cluster, redis_server, stop_shared_node
from benchmarks.embedded_stalls import measure_stalls

KEYS: Final = 10_000

STALL_ROUNDS: Final = 100
"""Each load of the stall measurement lasts as long as this many rounds of one operation."""

THREADS: Final = "huton, thread"
SHARED: Final = "huton, thread, `shared=True`"
CHECKPOINTED: Final = "huton, thread, after a checkpoint"
ASYNCIO: Final = "huton, asyncio"
TRIO: Final = "huton, trio"
THREE_NODES: Final = "huton, thread, leader of 3 nodes"
DISKCACHE: Final = "diskcache"
SQLITE: Final = "SQLite"
LMDB: Final = "bare LMDB"
REDIS: Final = "redis-py"
PYTHON: Final = "a new interpreter"

OPERATIONS: Final = ("get_local", "get", "set")


@attrs.frozen
class Case:
    """A benchmark case: one operation, measured on one of the key-value stores that are compared.

    Attributes:
        processes: the number of processes that call the store at the same time.
        large: whether the store has the large data set instead of ``KEYS`` keys.
    """

    store: str
    operation: str
    processes: int = 1
    large: bool = False


@attrs.frozen
class Target:
    """A performance goal: a limit on the time that an operation takes, relative to a baseline such as SQLite.

    Attributes:
        cases: the benchmark cases that the goal applies to. If there are several, their times per call are multiplied.
        peers: the baseline cases, whose times are multiplied likewise. The ratio is the first product divided by the
            second.
        at_least: whether *limit* is the minimum of the ratio instead of its maximum.
    """

    name: str
    cases: tuple[Case, ...]
    peers: tuple[Case, ...]
    limit: float
    at_least: bool = False

    def ratios(self, times: Mapping[Case, Sequence[float]]) -> list[float]:
        """Return the time of this target's cases divided by the time of its baseline cases, for each round."""
        ratios = [1.0] * len(times[self.cases[0]])
        for case, peer in zip(self.cases, self.peers, strict=True):
            ratios = [
                ratio * ours / theirs for ratio, ours, theirs in zip(ratios, times[case], times[peer], strict=True)
            ]
        return ratios


def _target(name: str, case: Case, peer: Case, limit: float) -> Target:
    return Target(name, (case,), (peer,), limit)


def _scaling_targets(store: str, operation: str, name: str) -> Iterator[Target]:
    case = Case(store, operation)
    if store == SHARED:
        yield Target(
            f"{name}: rate of 2 processes / rate of 1", (case,), (Case(store, operation, 2),), 1.6, at_least=True
        )
    yield Target(
        f"{name}: slowdown with the large data set / bare LMDB's slowdown",
        (Case(store, operation, large=True), Case(LMDB, "get")),
        (case, Case(LMDB, "get", large=True)),
        1.5,
    )


TARGETS: Final = (
    _target("`get_local` / a bare LMDB read", Case(THREADS, "get_local"), Case(LMDB, "get"), 2),
    _target("the same after a checkpoint", Case(CHECKPOINTED, "get_local"), Case(LMDB, "get"), 2),
    _target("shared `get_local` / diskcache's `get`", Case(SHARED, "get_local"), Case(DISKCACHE, "get"), 0.7),
    _target("`get` / diskcache's `get`", Case(THREADS, "get"), Case(DISKCACHE, "get"), 0.7),
    _target("shared `get` / diskcache's `get`", Case(SHARED, "get"), Case(DISKCACHE, "get"), 1),
    _target("`set` / a SQLite commit", Case(THREADS, "set"), Case(SQLITE, "set"), 1.5),
    _target("`import huton.sync` / `import trio`", Case(PYTHON, "import huton.sync"), Case(PYTHON, "import trio"), 1.7),
    *_scaling_targets(THREADS, "get_local", "`get_local`"),
    *_scaling_targets(THREADS, "get", "`get`"),
    *_scaling_targets(SHARED, "get_local", "shared `get_local`"),
    *_scaling_targets(SHARED, "get", "shared `get`"),
)


def _table_cases() -> Iterator[Case]:
    """Yield the benchmark cases of the full results table.

    The cases cover one process, two processes and a large data set, but not two processes on a large data set.
    """
    peers = (DISKCACHE, SQLITE, LMDB, REDIS)
    operations = {CHECKPOINTED: OPERATIONS[:2], **dict.fromkeys(peers, OPERATIONS[1:])}
    for names, processes, large in (
        ((THREADS, CHECKPOINTED, ASYNCIO, TRIO, SHARED, THREE_NODES, *peers), 1, False),
        ((SHARED, *peers), 2, False),
        ((THREADS, SHARED, *peers), 1, True),
    ):
        for store in names:
            for operation in operations.get(store, OPERATIONS):
                yield Case(store, operation, processes, large)


# ---------------------------------------------------------------------- measuring


def measure_embedded(directory: Path, rounds: int, seconds: float, *, large_keys: int, quick: bool) -> dict[str, Any]:
    """Measure each benchmark case in *rounds* rounds of *seconds* each.

    If *quick* is true, measure only the cases that are needed to check the performance goals in ``TARGETS``.

    Raises:
        BenchError: one of the stores to compare with is not installed, or a measurement failed.
    """
    for module in ("diskcache",) if quick else ("diskcache", "redis"):
        if find_spec(module) is None:
            raise BenchError(f"{module} is not installed: pip install --group bench")
    table = [] if quick else list(_table_cases())
    cases = list(dict.fromkeys([case for target in TARGETS for case in (*target.cases, *target.peers)] + table))
    times: dict[Case, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        workers = _start_workers(stack, directory, cases, large_keys)
        # Writes come last, because they move keys into huton's memory, which would speed up later reads.
        for writes in (False, True):
            phase = [case for case in cases if (case.operation == "set") == writes]
            for number in range(rounds + 1):
                for case in phase if number % 2 else reversed(phase):
                    time_us = _measure(case, workers[case.store, case.large], seconds)
                    if number:  # The first round only warms the caches.
                        times[case].append(time_us)
    results: dict[str, Any] = {
        "large_keys": large_keys,
        "targets": [_summarize(target, times) for target in TARGETS],
        "cases": [{**attrs.asdict(case), "time_us": round(median(times[case]), 2)} for case in table],
    }
    return results if quick else {**results, "stalls_ms": measure_stalls(directory, STALL_ROUNDS * seconds)}


def _start_workers(
    stack: ExitStack, directory: Path, cases: Iterable[Case], large_keys: int
) -> Mapping[tuple[str, bool], list[stores.Worker]]:
    """Start the worker processes that *cases* need, and fill their stores with keys.

    Return lists of workers, keyed by (store name, whether the store has the large data set).
    """
    workers: dict[tuple[str, bool], list[stores.Worker]] = defaultdict(list)
    openers: dict[tuple[str, bool], stores.Opener] = {}
    for case in cases:
        key = (case.store, case.large)
        while case.store != PYTHON and len(workers[key]) < case.processes:
            if is_first := key not in openers:
                openers[key] = _prepare(stack, case.store, directory / str(len(openers)))
            keys = large_keys if case.large else KEYS
            worker = stores.start_worker(openers[key], keys, load=is_first, on_trio=case.store == TRIO)
            workers[key].append(stack.enter_context(worker))
    return workers


def _prepare(stack: ExitStack, store: str, directory: Path) -> stores.Opener:
    """Start the servers that *store* needs, and return the function with which a worker opens the store."""
    directory.mkdir()
    if store == REDIS:
        return partial(stores.open_redis, stack.enter_context(redis_server(directory)).endpoints[0])
    if store == THREE_NODES:
        return partial(stores.open_threads, stack.enter_context(embedded_member_cluster(directory))[0])
    peers = {DISKCACHE: stores.open_diskcache, SQLITE: stores.open_sqlite, LMDB: stores.open_lmdb}
    if store in peers:
        return partial(peers[store], directory)
    if store == SHARED:
        stack.callback(stop_shared_node, directory)
    config = huton.Config(name="a", data_dir=directory, bind="127.0.0.1:0", expect=1, shared=store == SHARED)
    if store == CHECKPOINTED:
        # By default, ``KEYS`` keys are too few for a checkpoint, so reads would find them all in memory.
        config = attrs.evolve(config, checkpoint_bytes=100_000)
    return partial({ASYNCIO: stores.open_asyncio, TRIO: stores.open_trio}.get(store, stores.open_threads), config)


def _measure(case: Case, workers: Sequence[stores.Worker], seconds: float) -> float:
    """Run *case* and return the time per call in µs.

    If several processes call the store at once, the result is the inverse of their combined calls per second.
    """
    if case.store == PYTHON:
        started_at = perf_counter()
        subprocess.run([sys.executable, "-c", case.operation], check=True)
        return (perf_counter() - started_at) * 1e6
    for worker in workers[: case.processes]:
        worker.start(case.operation, seconds)
    return 1e6 / sum(worker.result() for worker in workers[: case.processes])


def _summarize(target: Target, times: Mapping[Case, Sequence[float]]) -> dict[str, Any]:
    ratios = target.ratios(times)
    ratio = median(ratios)
    return {
        "name": target.name,
        "ratio": round(ratio, 2),
        "rounds": [round(value, 2) for value in ratios],
        "target": f"at {'least' if target.at_least else 'most'} {target.limit:g}",
        "met": ratio >= target.limit if target.at_least else ratio <= target.limit,
    }


# ---------------------------------------------------------------------- reporting


def format_embedded(results: Mapping[str, Any]) -> str:
    """Return the *results* of ``measure_embedded`` as Markdown tables."""
    tables = []
    if results["cases"]:
        rows: dict[tuple[str, int, str], dict[str, str]] = defaultdict(dict)
        for case in results["cases"]:
            keys, time_us = results["large_keys"] if case["large"] else KEYS, case["time_us"]
            rows[case["store"], case["processes"], f"{keys:,}"][case["operation"]] = (
                f"{time_us:,.{int(time_us < 100)}f}"
            )
        header = ("store", "processes", "keys", *(f"`{operation}`, µs" for operation in OPERATIONS))
        tables.append(
            _table(header, [(*row, *(times.get(name, "") for name in OPERATIONS)) for row, times in rows.items()])
        )
    ratios = [
        (
            row["name"],
            f"{row['ratio']:.2f}",
            f"{min(row['rounds']):.2f} to {max(row['rounds']):.2f}",
            row["target"],
            "yes" if row["met"] else "no",
        )
        for row in results["targets"]
    ]
    tables.append(_table(("ratio", "median", "range", "target", "met"), ratios))
    if "stalls_ms" in results:
        stalls = [(name, *delays.values()) for name, delays in results["stalls_ms"].items()]
        tables.append(_table(("write load", "p50, ms", "p99, ms", "longest, ms"), stalls))
    return "\n\n".join(tables)


def _table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    lines = [f"| {' | '.join(map(str, row))} |" for row in (header, *rows)]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])
