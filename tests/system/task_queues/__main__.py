"""Run the applications of docs/guide/redis.md under faults, or measure their speed."""

from __future__ import annotations

import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import click

from tests.support.waiting import sleep_at_least, wait_until
from tests.system.task_queues.applications import LIBRARIES, Application
from tests.system.task_queues.brokers import Broker, Fault, HutonBroker, open_huton, open_sentinel
from tests.system.task_queues.speed import TABLE_HEAD, compare, open_setups

FAULT_S: Final = 5.0
"""How long each fault lasts at least, in seconds."""

DUPLICATES_S: Final = 45.0
"""How long to wait for late duplicates, in seconds. This exceeds the pages' visibility timeouts."""

PAUSE_S: Final = 0.01
"""The producers' pause after each job, which keeps them busy until the fault begins."""

FAULTS: Final = (
    Fault("kill the leader", "kill", has_clients=False, is_leader=True),
    Fault("kill the clients' agent", "kill", has_clients=True, is_leader=False),
    Fault("cut off the clients' agent, which leads", "cut off", has_clients=True, is_leader=True),
    Fault("cut off the clients' agent", "cut off", has_clients=True, is_leader=False),
    Fault("kill the clients' agent, which leads", "kill", has_clients=True, is_leader=True),
    Fault("freeze the clients' agent, which leads", "freeze", has_clients=True, is_leader=True),
)

keep_option = click.option("--keep", type=click.Path(path_type=Path), help="Keep data and logs in this new directory.")


@click.group()
def main() -> None:
    """Test task queues with real workers."""
    # Run the cleanup after SIGTERM too, because the workers would otherwise try to reconnect forever.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@main.command()
@click.option("--jobs", default=2000, type=click.IntRange(min=10 * len(FAULTS)), help="Jobs for each library.")
@click.option("--redis", "on_redis", is_flag=True, help="Use Redis with a replica and three Sentinels instead.")
@click.option(
    "--idle-timeout", default=180.0, help="Seconds without progress after which the missing jobs count as lost."
)
@click.option("--quick", is_flag=True, help="Only kill the leader once, and do not wait for late duplicates.")
@keep_option
@click.argument("libraries", nargs=-1, type=click.Choice(LIBRARIES))
def faults(
    jobs: int, idle_timeout: float, keep: Path | None, libraries: Sequence[str], *, on_redis: bool, quick: bool
) -> None:
    """Run LIBRARIES (default: all) on one broker while it fails. Exit with code 1 if huton loses a job."""
    with _directory(keep) as directory, ExitStack() as stack:
        broker = stack.enter_context(open_sentinel(directory) if on_redis else open_huton(directory, with_proxies=True))
        broker.wait_ready()
        applications = [
            stack.enter_context(Application(library, directory / library, broker.sentinel_ports))
            for library in libraries or LIBRARIES
        ]
        chosen = FAULTS[:1] if quick else FAULTS
        for number, fault in enumerate(chosen, start=1):
            _inject(fault, broker, applications, jobs * number // len(chosen) - applications[0].requested)
        _wait_until_idle(applications, idle_timeout, 0 if quick else DUPLICATES_S)
        all_counts = {application.library: application.counts() for application in applications}
    click.echo("| library | acknowledged | finished | lost | duplicated | worker exits |\n|---|---|---|---|---|---|")
    for library, counts in all_counts.items():
        columns = (counts.acknowledged, counts.finished, counts.lost, counts.duplicated, counts.worker_exits)
        click.echo(f"| {library} | {' | '.join(map(str, columns))} |")
    if not on_redis and any(counts.finished != jobs for counts in all_counts.values()):
        sys.exit(1)


def _inject(fault: Fault, broker: Broker, applications: Sequence[Application], jobs: int) -> None:
    """Enqueue *jobs* jobs in each application, and inject *fault* while the producers and the workers are busy."""
    # A few jobs show that every producer and every worker has recovered from the previous fault.
    first = jobs // 10
    before = {application: application.counts().finished for application in applications}
    for application in applications:
        application.enqueue(first)
    _wait_for_all(applications, lambda each: each.counts().acknowledged == each.requested)
    _wait_for_all(applications, lambda each: each.counts().finished > before[each])
    for application in applications:
        application.enqueue(first, pause_s=PAUSE_S)
    failure = broker.prepare(fault)
    rest = jobs - 3 * first
    for application in applications:
        application.enqueue(rest, pause_s=PAUSE_S)
    _wait_for_all(applications, lambda each: each.counts().acknowledged > each.requested - rest)
    finished = ", ".join(f"{each.library} {each.counts().finished}" for each in applications)
    click.echo(f"{fault.description} (finished so far: {finished})", err=True)
    with failure:
        started = time.monotonic()
        for application in applications:
            application.enqueue(first)
        # Redis' clients can stay with a primary that is cut off, so its faults end after a fixed time.
        if isinstance(broker, HutonBroker):
            _wait_for_all(applications, lambda each: each.has_run_any_of_last(first))
            click.echo(f"    all libraries had run a new job after {time.monotonic() - started:.0f} s", err=True)
        sleep_at_least(max(0, started + FAULT_S - time.monotonic()))
    broker.wait_ready()


def _wait_for_all(applications: Sequence[Application], condition: Callable[[Application], bool]) -> None:
    """Wait until *condition* holds for each application, for as long as those that lag make progress."""

    def lagging() -> dict[str, tuple[int, int]]:
        counts = {each.library: each.counts() for each in applications if not condition(each)}
        return {library: (each.acknowledged, each.finished) for library, each in counts.items()}

    while before := lagging():
        sleep_at_least(0.1)  # Counting is expensive.
        wait_until(lambda: lagging() != before, f"more acknowledged or finished jobs than {before}")


def _wait_until_idle(applications: Sequence[Application], idle_timeout: float, done_timeout: float) -> None:
    """Wait until nothing has changed for *idle_timeout* seconds, or for *done_timeout* if all jobs have finished."""
    counts, idle_s = None, 0
    while idle_s < (min(idle_timeout, done_timeout) if all(each.is_done() for each in applications) else idle_timeout):
        sleep_at_least(1)  # A stall of any length counts as one second.
        before, counts = counts, [application.counts() for application in applications]
        idle_s = idle_s + 1 if counts == before else 0


@main.command()
@click.option("--jobs", default=200, type=click.IntRange(min=1), help="Jobs in each round.")
@click.option("--rounds", default=5, type=click.IntRange(min=1))
@click.option("--compiled", metavar="PYTHON", help="Also measure the compiled wheel of this interpreter.")
@keep_option
@click.argument("libraries", nargs=-1, type=click.Choice(LIBRARIES))
def speed(jobs: int, rounds: int, compiled: str | None, keep: Path | None, libraries: Sequence[str]) -> None:
    """Compare the jobs per second of LIBRARIES (default: Celery and RQ) on one Redis, one agent and three agents."""
    with _directory(keep) as directory, open_setups(directory, compiled) as setups:
        click.echo(TABLE_HEAD)
        for library in libraries or ("celery", "rq"):
            for row in compare(library, setups, directory, jobs=jobs, rounds=rounds):
                click.echo(row)


@contextmanager
def _directory(keep: Path | None) -> Iterator[Path]:
    if keep is None:
        with tempfile.TemporaryDirectory(prefix="huton-queues-") as directory:
            yield Path(directory)
    else:
        keep.mkdir(parents=True)
        yield keep.absolute()


if __name__ == "__main__":
    main(prog_name="python -m tests.system.task_queues")
