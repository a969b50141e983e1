"""Measure the jobs per second of a library on several brokers, in interleaved rounds."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Final

import attrs
import click

from benchmarks.clusters import cpu_seconds, parse_agent_command, redis_server
from huton.config import parse_address
from tests.support.waiting import wait_until
from tests.system.task_queues.applications import Application
from tests.system.task_queues.brokers import HutonBroker, open_huton, start_sentinel

__all__ = ["TABLE_HEAD", "Setup", "compare", "open_setups"]

TABLE_HEAD: Final = (
    "| library | broker | jobs/s | ratio to Redis (range) | broker CPU per job | writes per job | syncs per job |\n"
    "|---|---|---|---|---|---|---|"
)

WARM_UP_JOBS: Final = 10


@attrs.frozen
class Setup:
    """A broker whose Sentinel has *port*. *huton* is None for Redis. Otherwise the leader is at *leader*."""

    name: str
    port: int
    pids: Sequence[int]
    huton: HutonBroker | None = None
    leader: str = "a"

    def totals(self) -> tuple[float, float, float]:
        """Return the CPU seconds, the replicated writes and the log syncs so far, summed over all servers."""
        metrics = "".join(agent.client.metrics() for agent in self.huton.agents.values()) if self.huton else ""
        writes, syncs = (
            sum(map(float, re.findall(rf"(?m)^huton_{name}_seconds_count (\S+)", metrics)))
            for name in ("commit", "sync")
        )
        return sum(map(cpu_seconds, self.pids)), writes, syncs


@contextmanager
def open_setups(directory: Path, compiled: str | None) -> Iterator[Sequence[Setup]]:
    """Start Redis, one agent and three agents, and the agents again with the interpreter *compiled* if it is given."""
    builds = {"": (), **({", compiled": _compiled_command(compiled)} if compiled else {})}
    with ExitStack() as stack:
        redis = stack.enter_context(redis_server(directory))
        sentinel = start_sentinel(directory, parse_address(redis.endpoints[0]).port, stack)
        setups = [Setup("Redis", sentinel.port, [redis.servers[0].pid])]
        for number, (build, command) in enumerate(builds.items()):
            one = stack.enter_context(
                open_huton(directory / f"one-{number}", with_proxies=False, names="a", command=command)
            )
            three = stack.enter_context(open_huton(directory / f"three-{number}", with_proxies=False, command=command))
            for name, huton, leader in (
                ("one agent", one, "a"),
                ("three agents, leader", three, "a"),
                ("three agents, follower", three, "c"),
            ):
                huton.wait_ready()
                pids = [agent.pid for agent in huton.agents.values()]
                setups.append(Setup(name + build, huton.sentinel_ports[0], pids, huton, leader))
        yield setups


def _compiled_command(python: str) -> Sequence[str]:
    probe = (python, "-P", "-c", "import huton.core.raft.core as core; assert not core.__file__.endswith('.py')")
    try:
        subprocess.run(probe, check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        raise click.BadParameter(f"{python} does not import a compiled huton", param_hint="--compiled") from None
    return parse_agent_command(python)


def compare(library: str, setups: Sequence[Setup], directory: Path, *, jobs: int, rounds: int) -> Iterator[str]:
    """Yield a table row with the medians for each of *setups*. The first setup is the reference."""
    with ExitStack() as stack:
        applications = {
            port: stack.enter_context(Application(library, directory / f"{library}-{port}", [port]))
            for port in dict.fromkeys(setup.port for setup in setups)
        }
        for application in applications.values():
            _run_jobs(application, WARM_UP_JOBS)
        results = [[_measure(setup, applications[setup.port], jobs) for setup in setups] for _ in range(rounds)]
    for index, setup in enumerate(setups):
        rate, cpu, writes, syncs = map(median, zip(*(result[index] for result in results), strict=True))
        ratios = [result[index][0] / result[0][0] for result in results]
        ratio = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if index else ""
        counts = f"{writes:.1f} | {syncs:.1f}" if setup.huton else "|"
        yield f"| {library} | {setup.name} | {rate:.0f} | {ratio} | {1000 * cpu:.1f} ms | {counts} |"


def _measure(setup: Setup, application: Application, jobs: int) -> Sequence[float]:
    """Return the jobs per second, followed by each of the setup's totals per job."""
    if setup.huton is not None:
        setup.huton.move_leader(setup.leader)
    before = setup.totals()
    seconds = _run_jobs(application, jobs)
    return [jobs / seconds, *((total - earlier) / jobs for total, earlier in zip(setup.totals(), before, strict=True))]


def _run_jobs(application: Application, jobs: int) -> float:
    """Enqueue and finish *jobs* jobs, and return the seconds that they took."""
    started = time.monotonic()
    application.enqueue(jobs)
    wait_until(application.is_done, lambda: f"the jobs of {application.library}: {application.counts()}")
    return time.monotonic() - started
