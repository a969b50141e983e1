"""Benchmarks of ``huton.tasks``: against Huey and DBOS on SQLite, on three members, and with sleeping workflows."""

from __future__ import annotations

import multiprocessing
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from importlib.util import find_spec
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Final

import attrs

from benchmarks.clusters import BenchError, huton_cluster
from benchmarks.task_systems import STEPS, SYSTEMS, start_huton

PRODUCERS: Final = 4
WARM_UP_RUNS: Final = 8

Results = dict[str, dict[str, float]]


def measure_tasks(directory: Path, rounds: int, runs: int) -> Results:
    """Return the figures of each system. They run one after the other, because the idle ones would poll.

    Raises:
        BenchError: Huey or DBOS is not installed.
    """
    if not (find_spec("huey") and find_spec("dbos")):
        raise BenchError("Huey and DBOS are not installed: pip install 'huey>=3.5' 'dbos>=3.9'")
    results: Results = {}
    for number, name in enumerate(SYSTEMS):
        with _start(name, directory / f"system-{number}") as process:
            results |= _compare({name: process}, rounds, runs)
    return results


def measure_cluster(directory: Path, rounds: int, runs: int) -> Results:
    """Return the figures of a program that connects to the leader of three members."""
    with huton_cluster(directory) as cluster, _start("huton", str(cluster.agents[cluster.leader()].peer)) as process:
        return _compare({"huton, 3 members": process}, rounds, runs)


def measure_sleepers(directory: Path, rounds: int, runs: int, sleepers: int) -> Results:
    """Return the figures of a new worker, and of one that has run *sleepers* workflows up to a long sleep."""
    with _start("huton", directory / "empty") as empty, _start("huton", directory / "sleepers") as full:
        full.ask("sleepers", sleepers)
        return _compare({"huton, none asleep": empty, f"huton, {sleepers:,} asleep": full}, rounds, runs)


def format_tasks(results: Results) -> list[str]:
    """Return *results* as the lines of a Markdown table."""
    return [
        "| system | tasks per second | steps per second | worker's memory |",
        "|---|---|---|---|",
        *(
            f"| {name} | {it['tasks']:,.0f} | {it['steps']:,.0f} | {it['memory']:.1f} MiB |"
            for name, it in results.items()
        ),
    ]


@attrs.frozen
class _Process:
    name: str
    pipe: Connection

    def ask(self, figure: str, count: int) -> float:
        try:
            self.pipe.send((figure, count))
            return float(self.pipe.recv())
        except EOFError, OSError:
            raise BenchError(f"the process of {self.name} has failed") from None


def _compare(processes: dict[str, _Process], rounds: int, runs: int) -> Results:
    results: Results = {name: {} for name in processes}
    for figure in ("tasks", "steps", "memory"):
        measured = [{name: process.ask(figure, runs) for name, process in processes.items()} for _ in range(rounds)]
        for name, figures in results.items():
            figures[figure] = median(each[name] for each in measured)
    return results


@contextmanager
def _start(name: str, location: Path | str) -> Iterator[_Process]:
    if isinstance(location, Path):
        location.mkdir(mode=0o700)
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    child = context.Process(target=_serve, args=(name, location, theirs), daemon=True)
    child.start()
    theirs.close()
    try:
        process = _Process(name, ours)
        process.ask("steps", WARM_UP_RUNS)
        yield process
        process.ask("close", 0)
    finally:
        child.kill()
        child.join()
        ours.close()


def _serve(name: str, location: Path | str, pipe: Connection) -> None:
    """Run the system *name* in a directory, or huton at an address, and answer the requests of ``_Process.ask``."""

    def measure(figure: str, count: int) -> float:
        if figure == "memory":  # Without the mapped files of the data directory.
            return int(Path("/proc/self/status").read_text().partition("RssAnon:")[2].split()[0]) / 1024
        if figure == "close":
            application.close()
            return 0
        if figure == "sleepers":
            assert application.add_sleepers is not None
            application.add_sleepers(count)
            return count
        enqueue, units = (application.task, 1) if figure == "tasks" else (application.workflow, STEPS)
        started = perf_counter()
        waiters = list(producers.map(lambda _: enqueue(), range(count)))
        # In reverse, so that only the first calls have to wait.
        if any(wait() != units for wait in reversed(waiters)):
            raise BenchError(f"{name} returned a wrong result")
        return count * units / (perf_counter() - started)

    with pipe, ThreadPoolExecutor(PRODUCERS) as producers:
        application = SYSTEMS[name](location) if isinstance(location, Path) else start_huton(location)
        while True:
            pipe.send(measure(*pipe.recv()))
