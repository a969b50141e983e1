"""The command-line interface of the benchmarks."""

from __future__ import annotations

import json
import os
import platform
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import click
import trio

from benchmarks.clusters import parse_agent_command
from benchmarks.compare import FAILURE_SIGNALS, compare
from benchmarks.django_cache import format_django_cache, measure_django_cache
from benchmarks.embedded import format_embedded, measure_embedded
from benchmarks.indexes import HEADER as INDEXES_HEADER
from benchmarks.indexes import measure_indexes
from benchmarks.queues import IDLE_WORKERS, format_queues, measure_backlog, measure_idle_workers, measure_queues
from benchmarks.reads import format_reads, measure_reads
from benchmarks.report import REGRESSION_PERCENT, format_cases, format_regressions, plot_cases
from benchmarks.restore_on_start import measure_restore_on_start
from benchmarks.tasks import format_tasks, measure_cluster, measure_sleepers, measure_tasks
from benchmarks.transactions import measure_transactions
from benchmarks.watch import measure_watches
from benchmarks.writers import measure_writers, slow_down_syncs
from huton._util.cli_output import OutputCheckedGroup
from huton.core.raft import core
from huton.errors import HutonError

CONTEXT_SETTINGS = {"help_option_names": ["-h", "--help"]}
ETCD_REQUIREMENTS = """

\b
Requires Go, and etcd's client and server:
  apt-get install golang-go golang-etcd-server-dev etcd-server"""

REDIS_REQUIREMENTS = """

\b
Requires Go and Redis:
  apt-get install golang-go redis-server"""

rounds_option = partial(
    click.option, "--rounds", type=click.IntRange(1), show_default=True, help="Number of rounds per case."
)
seconds_option = partial(
    click.option, "--seconds", type=click.FloatRange(0.1), show_default=True, help="Duration of each round."
)
directory_option = click.option(
    "--directory", type=click.Path(exists=True, file_okay=False, path_type=Path), help="Directory for temporary data."
)
etcd_option = click.option(
    "--etcd", metavar="PROGRAM", default="etcd", help="The etcd executable to use instead of the installed one."
)
json_option = click.option(
    "--json", "json_file", type=click.Path(dir_okay=False, path_type=Path), help="Write the results to this JSON file."
)
plot_option = click.option(
    "--plot", "plot_file", type=click.Path(dir_okay=False, path_type=Path), help="Write a chart to this SVG file."
)


def _parse_program_option(_context: click.Context, _parameter: click.Parameter, text: str | None) -> tuple[str, ...]:
    try:
        return () if text is None else parse_agent_command(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


@click.group(cls=OutputCheckedGroup, output_error_code=1, context_settings=CONTEXT_SETTINGS)
def main() -> None:
    """Benchmark huton on this machine: embedded in a program, or as a cluster of three agents."""


@main.command(
    "compare",
    epilog=f"""\b
Examples:
  python -m benchmarks compare --rounds 5 --json result.json --plot result.svg
  python -m benchmarks compare --rounds 1 --seconds 1 --alone
  python -m benchmarks compare --with ../before/.venv/bin/python
  python -m benchmarks compare --with "PYTHONPATH=../before python"
  python -m benchmarks compare --etcd ../etcd-3.5/etcd
{ETCD_REQUIREMENTS}""",
)
@rounds_option(default=5)
@seconds_option(default=5.0)
@click.option("--alone", is_flag=True, help="Measure only huton.")
@click.option("--skip-failover", is_flag=True, help="Do not measure failover times.")
@click.option(
    "--with",
    "other",
    metavar="PROGRAM",
    callback=_parse_program_option,
    help="Compare with another huton version instead of etcd: give its Python interpreter or its shell command.",
)
@etcd_option
@directory_option
@json_option
@plot_option
def compare_(  # noqa: PLR0917  # click passes them by keyword
    rounds: int,
    seconds: float,
    alone: bool,
    skip_failover: bool,
    other: tuple[str, ...],
    etcd: str,
    directory: Path | None,
    json_file: Path | None,
    plot_file: Path | None,
) -> None:
    """Compare huton with etcd.

    Measures writes of 1 and 128 keys, linearizable reads, the servers' CPU time, and failover time.

    Both clusters run throughout, with default settings and their data on the same disk. One load generator measures
    them in alternating rounds, so that background load affects both. The report compares medians.
    """
    if alone and other:
        raise click.UsageError("--alone and --with are mutually exclusive")
    failures = () if skip_failover else tuple(FAILURE_SIGNALS)
    with _work_directory(directory) as work_dir:
        results = compare(work_dir, rounds, seconds, alone=alone, other=other, etcd=etcd, failures=failures)
    cases = results["cases"]
    click.echo("\n".join(format_cases(cases)))
    idle = ", ".join(f"{system} {percent:.2f} %" for system, percent in results["idle_leader_percent"].items())
    click.echo(f"CPU use of the idle leader: {idle}")
    for failure in failures:
        pauses = ", ".join(
            f"{system} {figures['median']:,.0f} ms (worst {figures['worst']:,.0f})"
            for system, figures in results[f"leader_{failure}_ms"].items()
        )
        click.echo(f"failover pause, leader {failure} (median): {pauses}")
    if other:
        click.echo(
            "\n".join(format_regressions(cases))
            or f"no case is more than {REGRESSION_PERCENT} % slower than the other version"
        )
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, **results})
    if plot_file is not None:
        plot_file.write_text(plot_cases(cases))


@main.command("django", epilog="\b\nExample:\n  python -m benchmarks django --rounds 15")
@rounds_option(default=9)
@seconds_option(default=0.1)
@directory_option
@json_option
def django_(rounds: int, seconds: float, directory: Path | None, json_file: Path | None) -> None:
    """Compare Django cache backends: huton, diskcache and Redis.

    Requires redis-server, and the packages from `pip install --group bench`.
    """
    with _work_directory(directory) as work_dir:
        cases = measure_django_cache(work_dir, rounds, seconds)
    click.echo("\n".join(format_django_cache(cases)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, "cases": cases})


@main.command("sqlite", epilog="\b\nExample:\n  python -m benchmarks sqlite --rounds 15")
@rounds_option(default=9)
@seconds_option(default=0.1)
@directory_option
@json_option
def sqlite_(rounds: int, seconds: float, directory: Path | None, json_file: Path | None) -> None:
    """Compare scans, and transactions on threads, asyncio and trio, with SQLite.

    Requires the packages from `pip install --group bench`.
    """
    from benchmarks.sqlite import measure_sqlite  # It needs anyio.

    with _work_directory(directory) as work_dir:
        cases = measure_sqlite(work_dir, rounds, seconds)
    click.echo("\n".join(format_reads(cases)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, "cases": cases})


@main.command("reads", epilog="\b\nExample:\n  python -m benchmarks reads --rounds 15")
@rounds_option(default=9)
@seconds_option(default=0.1)
@directory_option
@json_option
def reads_(rounds: int, seconds: float, directory: Path | None, json_file: Path | None) -> None:
    """Compare small reads and cache hits with diskcache and Redis.

    Requires redis-server, and the packages from `pip install --group bench`.
    """
    with _work_directory(directory) as work_dir:
        cases = measure_reads(work_dir, rounds, seconds)
    click.echo("\n".join(format_reads(cases)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, "cases": cases})


@main.command(epilog="\b\nExample:\n  python -m benchmarks indexes --rows 20000 --rounds 5")
@rounds_option(default=15)
@click.option(
    "--rows",
    type=click.IntRange(1000),
    multiple=True,
    default=(20_000, 200_000),
    show_default=True,
    help="Number of rows. Repeat it for several sizes.",
)
@directory_option
def indexes(rounds: int, rows: tuple[int, ...], directory: Path | None) -> None:
    """Compare batched writes and lookups with SQLite, on records with two indexes.

    The node is embedded in a trio program. Both systems sync every batch, and encode and decode the records.
    """
    click.echo("\n".join(INDEXES_HEADER))
    for count in rows:
        with _work_directory(directory) as work_dir:
            click.echo("\n".join(trio.run(measure_indexes, work_dir, count, rounds)))


@main.command("queue", epilog="\b\nExample:\n  python -m benchmarks queue --rounds 3 --backlog 100000")
@rounds_option(default=5)
@click.option("--jobs", type=click.IntRange(16), default=1000, show_default=True, help="Jobs in each round.")
@click.option("--backlog", type=click.IntRange(2000), default=1_000_000, show_default=True, help="The large backlog.")
@directory_option
@json_option
def queue_(rounds: int, jobs: int, backlog: int, directory: Path | None, json_file: Path | None) -> None:
    """Compare the work queue with Celery and RQ on a Redis that syncs every write.

    Each system has four producer and four worker processes. Then measures an embedded node with a large backlog, and
    with idle workers.

    Requires redis-server, and the packages from `pip install --group queues`.
    """
    with _work_directory(directory) as work_dir:
        systems = measure_queues(work_dir, rounds, jobs)
        click.echo("\n".join(format_queues(systems)))
        rates = trio.run(measure_backlog, work_dir, rounds, jobs, backlog)
        for size, rate in rates.items():
            click.echo(f"embedded, with a backlog of {size:,}: {rate:,.0f} jobs per second")
        entries = trio.run(measure_idle_workers, work_dir)
        click.echo(f"log entries written by {IDLE_WORKERS} idle workers: {entries}")
    results = {"systems": systems, "jobs_per_second_by_backlog": rates, "idle_log_entries": entries}
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "jobs": jobs, **results})


@main.command(epilog="\b\nExample:\n  python -m benchmarks tasks --sleepers 100000")
@rounds_option(default=3)
@click.option("--runs", type=click.IntRange(1), default=300, show_default=True, help="Runs in each round.")
@click.option("--sleepers", type=click.IntRange(1), help="Instead, measure huton with this many sleeping workflows.")
@click.option("--cluster", is_flag=True, help="Instead, measure huton on three members.")
@directory_option
@json_option
def tasks(
    *, rounds: int, runs: int, sleepers: int | None, cluster: bool, directory: Path | None, json_file: Path | None
) -> None:
    """Compare tasks and workflow steps with Huey and DBOS on a SQLite that syncs every write.

    Each system has four producer and eight worker threads in one process. A round enqueues its runs, and reads all
    their results. Requires `pip install huey dbos`.
    """
    if sleepers and cluster:
        raise click.UsageError("expected either --sleepers or --cluster")
    with _work_directory(directory) as work_dir:
        if sleepers:
            systems = measure_sleepers(work_dir, rounds, runs, sleepers)
        else:
            systems = (measure_cluster if cluster else measure_tasks)(work_dir, rounds, runs)
    click.echo("\n".join(format_tasks(systems)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "runs": runs, "systems": systems})


@main.command(
    "transactions", epilog=f"\b\nExample:\n  python -m benchmarks transactions --rounds 9\n{REDIS_REQUIREMENTS}"
)
@rounds_option(default=5)
@seconds_option(default=2.0)
@directory_option
@json_option
def transactions_(rounds: int, seconds: float, directory: Path | None, json_file: Path | None) -> None:
    """Measure pipelines and transactions.

    Redis pipelines of 100 SETs, with and without MULTI, are compared with one Redis server that syncs every write. A
    Python transaction that reads and writes two keys (a transfer) is compared with compare_and_set, on an embedded
    member.
    """
    with _work_directory(directory) as work_dir:
        results = measure_transactions(work_dir, rounds, seconds)
    click.echo("\n".join(format_cases(results["cases"])))
    for role, calls in results["calls_ms"].items():
        shown = "   ".join(f"{call} {duration_ms:.2f} ms" for call, duration_ms in calls.items())
        click.echo(f"{f'at the {role}':<30} {shown}   ratio {calls['transfer'] / calls['compare_and_set']:.2f}")
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, **results})


@main.command("watch", epilog="\b\nExample:\n  python -m benchmarks watch --rounds 9 --seconds 5\n")
@rounds_option(default=5)
@click.option("--seconds", type=click.FloatRange(1), default=5.0, show_default=True, help="Duration of each round.")
@directory_option
@json_option
def watch_(rounds: int, seconds: float, directory: Path | None, json_file: Path | None) -> None:
    """Measure write latency with and without 1,010 watchers.

    The load is 1,000 writes per second to one node. 1,000 watchers follow one key each and 10 follow all keys, in the
    node's own process. Each watcher checks that it receives every change exactly once and in order.
    """
    with _work_directory(directory) as work_dir:
        results = measure_watches(work_dir, rounds, seconds)
    for variant, figures in results["ways"].items():
        click.echo(
            f"{variant:<8} write latency {figures['mean']:.2f} ms (p50 {figures['p50']:.2f}, p99 "
            f"{figures['p99']:.2f}), CPU {figures['core_percent']:.0f} % of a core"
        )
    click.echo(f"ratio {results['ratio']:.2f}; peak memory {results['memory_mib']:.0f} MiB")
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, **results})


@main.command(
    epilog="""\b
Requires diskcache, and without --quick also redis-py and Redis:
  pip install --group bench
  apt-get install redis-server"""
)
@click.option("--quick", is_flag=True, help="Measure only the ratios that have a target.")
@rounds_option(default=9)
@seconds_option(default=0.1)
@click.option(
    "--keys", type=click.IntRange(1), default=1_000_000, show_default=True, help="Size of the large data set."
)
@directory_option
@json_option
def embedded(
    *, quick: bool, rounds: int, seconds: float, keys: int, directory: Path | None, json_file: Path | None
) -> None:
    """Compare the embedded API with diskcache, SQLite, LMDB and redis-py, and print Markdown tables."""
    with _work_directory(directory) as work:
        results = measure_embedded(work, rounds, seconds, large_keys=keys, quick=quick)
    click.echo(format_embedded(results))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, **results})


@main.command(epilog="\b\nExample:\n  python -m benchmarks writers --processes 4 --sync-ms 1")
@rounds_option(default=7)
@click.option(
    "--processes",
    type=click.IntRange(1),
    multiple=True,
    default=(1, 4, 16),
    show_default=True,
    help="Number of writer processes. Repeat it for several rows.",
)
@click.option(
    "--sync-ms", type=click.FloatRange(0), default=0, help="Make each sync take at least this long. Needs a C compiler."
)
@directory_option
def writers(rounds: int, processes: tuple[int, ...], sync_ms: float, directory: Path | None) -> None:
    """Compare several writer processes on huton and on SQLite.

    Each process makes one call at a time, as those of a web application do. Both systems sync every write.
    """
    with _work_directory(directory) as work_dir:
        if sync_ms:
            slow_down_syncs(work_dir, sync_ms)
        for line in measure_writers(work_dir, processes, rounds):
            click.echo(line)


@main.command(epilog="\b\nRequires obstore:\n  pip install -e '.[s3]'")
@click.option("--storage-ms", type=click.FloatRange(0), default=30, show_default=True, help="Delay of each S3 request.")
@seconds_option(default=60, help="How long requests are counted.")
@click.option(
    "--replayed", type=click.IntRange(2), default=200_000, show_default=True, help="Writes that a start replays."
)
@directory_option
def restore_on_start(storage_ms: float, seconds: float, replayed: int, directory: Path | None) -> None:
    """Measure the writes, the requests and the start of a node with restore on start.

    Its storage is a directory, or an S3 server in memory that delays each request.
    """
    with _work_directory(directory) as work_dir:
        for line in measure_restore_on_start(work_dir, storage_ms, seconds, replayed):
            click.echo(line)


@contextmanager
def _work_directory(directory: Path | None) -> Iterator[Path]:
    """Yield a temporary data directory. If the block raises a ``HutonError``, print it and exit with code 1."""
    try:
        with tempfile.TemporaryDirectory(prefix="huton-bench-", dir=directory) as name:
            yield Path(name)
    except HutonError as error:
        click.echo(f"Error: {error}", err=True)
        sys.exit(1)


def _machine_info() -> dict[str, Any]:
    return {
        "cores": os.cpu_count(),
        "system": platform.system(),
        "python": platform.python_version(),
        "compiled": not str(core.__file__).endswith(".py"),
    }


def _write_json(file: Path | None, results: dict[str, Any]) -> None:
    if file is not None:
        file.write_text(json.dumps(results, indent=2) + "\n")


if __name__ == "__main__":
    main(prog_name="python -m benchmarks")
