"""Benchmarks of the work queue: against Celery and RQ on Redis, with a large backlog, and with idle workers."""

from __future__ import annotations

import multiprocessing
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median, quantiles
from time import perf_counter
from typing import Any, Final

import trio

import huton
from benchmarks.clusters import START_TIMEOUT_S, BenchError, huton_cluster, redis_server
from benchmarks.queue_clients import LATENCY, run_producer, run_worker
from huton.cli.agent_process import make_agents, stop_on_exit, wait_for

PRODUCERS: Final = 4
WORKERS: Final = 4
LATENCY_JOBS: Final = 100
LATENCY_PAUSE_S: Final = 0.02
"""The pause after each job whose latency is measured. It lets the workers become idle again."""

BACKLOG_TASKS: Final = 16
SMALL_BACKLOG: Final = 1_000
IDLE_WORKERS: Final = 100
IDLE_S: Final = 5.0
TIMEOUT_S: Final = 60.0


def measure_queues(directory: Path, rounds: int, jobs: int) -> dict[str, dict[str, float]]:
    """Return the jobs per second of each system, and the time from a put to the start of the job in an idle worker.

    Raises:
        BenchError: Redis, Celery or RQ is not installed.
    """
    if not (find_spec("celery") and find_spec("rq")):
        raise BenchError("Celery and RQ are not installed: pip install --group queues")
    with ExitStack() as stack:
        redis = stack.enter_context(redis_server(directory)).endpoints[0]
        cluster = stack.enter_context(huton_cluster(directory))
        (single,) = make_agents(["single"], directory)
        stack.enter_context(stop_on_exit([single]))
        single.start()
        single.wait_ready(START_TIMEOUT_S)
        targets = {
            "huton, 3 members": ("huton", str(cluster.agents[cluster.leader()].peer)),
            "huton, 1 member": ("huton", str(single.peer)),
            "Celery on Redis": ("celery", redis),
            "RQ on Redis": ("rq", redis),
        }
        applications = {
            name: stack.enter_context(_start_application(system, address, directory / f"latencies-{number}"))
            for number, (name, (system, address)) in enumerate(targets.items())
        }
        rates: dict[str, list[float]] = {name: [] for name in targets}
        latencies: dict[str, list[float]] = {name: [] for name in targets}
        for _ in range(rounds):
            for name, application in applications.items():
                rates[name].append(application.measure_rate(jobs))
                latencies[name] += application.measure_latencies()
    return {
        name: {
            "jobs_per_second": median(rates[name]),
            "p50_ms": median(latencies[name]),
            "p99_ms": quantiles(latencies[name], n=100, method="inclusive")[-1],
        }
        for name in targets
    }


def format_queues(results: dict[str, dict[str, float]]) -> list[str]:
    """Return the results of ``measure_queues`` as the lines of a Markdown table."""
    return [
        "| queue | jobs per second | put to worker, p50 | p99 |",
        "|---|---|---|---|",
        *(
            f"| {name} | {figures['jobs_per_second']:,.0f} | {figures['p50_ms']:.2f} ms | {figures['p99_ms']:.2f} ms |"
            for name, figures in results.items()
        ),
    ]


class _Application:
    """Running producers and workers. The workers append a record to *output* for each job."""

    def __init__(self, producers: Sequence[Connection], output: Path) -> None:
        self._producers = producers
        self._output = output

    def measure_rate(self, jobs: int) -> float:
        """Let all producers enqueue about *jobs* jobs in total, and return the jobs finished per second."""
        started = perf_counter()
        finished = len(self._run(self._producers, -(-jobs // len(self._producers)), 0))
        return finished / (perf_counter() - started)

    def measure_latencies(self) -> list[float]:
        """Return the latencies of jobs that arrive one at a time, in milliseconds."""
        return self._run(self._producers[:1], LATENCY_JOBS, LATENCY_PAUSE_S)

    def _run(self, producers: Sequence[Connection], jobs_each: int, pause_s: float) -> list[float]:
        start = self._output.stat().st_size
        for producer in producers:
            producer.send((jobs_each, pause_s))
        stop = start + len(producers) * jobs_each * LATENCY.size
        while (size := self._output.stat().st_size) < stop:
            if not wait_for(lambda: self._output.stat().st_size > size, TIMEOUT_S, interval=0.01):
                raise BenchError(f"the workers finished no job for {TIMEOUT_S:g} s")
        return [latency / 1e6 for (latency,) in LATENCY.iter_unpack(self._output.read_bytes()[start:stop])]


@contextmanager
def _start_application(system: str, address: str, output: Path) -> Iterator[_Application]:
    context = multiprocessing.get_context("spawn")
    output.touch()
    with ExitStack() as stack:

        def start(target: Callable[..., None], argument: object) -> None:
            process = context.Process(target=target, args=(system, address, argument), daemon=True)
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)

        for _ in range(WORKERS):
            start(run_worker, str(output))
        pipes = [context.Pipe(duplex=False) for _ in range(PRODUCERS)]
        for receiver, _ in pipes:
            start(run_producer, receiver)
        application = _Application([sender for _, sender in pipes], output)
        # Warm up until all processes have had time to start.
        application.measure_rate(25 * PRODUCERS)
        application.measure_latencies()
        yield application


async def measure_backlog(directory: Path, rounds: int, jobs: int, backlog: int) -> dict[int, float]:
    """Return the jobs per second of an embedded node, for a small number of waiting jobs and for *backlog* of them.

    Each task puts a job, takes the oldest one and acknowledges it, so the backlog stays the same.
    """

    async def cycle(queue: Any) -> None:
        for _ in range(jobs // BACKLOG_TASKS):
            await queue.put(b"job")
            await (await queue.take()).ack()

    async with huton.open(directory / "small") as small, huton.open(directory / "large") as large:
        queues = {SMALL_BACKLOG: small.queue("bench"), backlog: large.queue("bench")}
        for size, queue in queues.items():
            for filled in range(0, size, SMALL_BACKLOG):
                await queue.put_many([b"job"] * min(SMALL_BACKLOG, size - filled))
        rates: dict[int, list[float]] = {size: [] for size in queues}
        for _ in range(rounds):
            for size, queue in queues.items():
                started = perf_counter()
                async with trio.open_nursery() as nursery:
                    for _ in range(BACKLOG_TASKS):
                        nursery.start_soon(cycle, queue)
                rates[size].append(jobs // BACKLOG_TASKS * BACKLOG_TASKS / (perf_counter() - started))
    return {size: median(measured) for size, measured in rates.items()}


async def measure_idle_workers(directory: Path) -> int:
    """Return the number of log entries that a node writes while ``IDLE_WORKERS`` workers wait for jobs."""

    async def finish(job: object) -> None:
        pass

    async with huton.open(directory / "idle") as node, trio.open_nursery() as nursery:
        await node.wait_ready()
        await node.bucket("bench").set("session", b"The first write opens the node's session.")
        before = node.status().commit_index
        for _ in range(IDLE_WORKERS):
            nursery.start_soon(node.queue("bench").work, finish)
        await trio.sleep(IDLE_S)
        entries = node.status().commit_index - before
        nursery.cancel_scope.cancel()
    return entries
