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
from statistics import median
from typing import Any

import click
import trio

from huton._util.cli_output import OutputCheckedGroup
from huton.bench.ageing import format_ageing, measure_ageing
from huton.bench.backup import measure_backups_and_scrapes
from huton.bench.clusters import parse_agent_command
from huton.bench.compare import FAILURE_SIGNALS, compare, compare_with_redis
from huton.bench.concurrent_transactions import format_concurrent_transactions, measure_concurrent_transactions
from huton.bench.data_types import format_data_types, measure_data_types
from huton.bench.django_cache import format_django_cache, measure_django_cache
from huton.bench.embedded import format_embedded, measure_embedded
from huton.bench.growth import measure_growth
from huton.bench.queues import IDLE_WORKERS, format_queues, measure_backlog, measure_idle_workers, measure_queues
from huton.bench.reads import format_reads, measure_reads
from huton.bench.report import REGRESSION_PERCENT, format_cases, format_regressions, plot_cases, plot_timeline
from huton.bench.rpc import measure_rpc_clients
from huton.bench.set_many import measure_set_many
from huton.bench.size_limit import format_size_limit, measure_size_limit
from huton.bench.soak import run_soak
from huton.bench.tasks import format_tasks, measure_cluster, measure_sleepers, measure_tasks
from huton.bench.transactions import measure_transactions
from huton.bench.watch import measure_watches
from huton.core.raft import core
from huton.errors import HutonError

CONTEXT_SETTINGS = {"help_option_names": ["-h", "--help"]}
ETCD_REQUIREMENTS = """

\b
Run this in a checkout of huton. Requires Go, and etcd's client and server:
  apt-get install golang-go golang-etcd-server-dev etcd-server"""

REDIS_REQUIREMENTS = """

\b
Run this in a checkout of huton. Requires Go and Redis:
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
  python -m huton.bench compare --rounds 5 --json result.json --plot result.svg
  python -m huton.bench compare --rounds 1 --seconds 1 --alone
  python -m huton.bench compare --with ../before/.venv/bin/python
  python -m huton.bench compare --with "PYTHONPATH=../before python"
  python -m huton.bench compare --etcd ../etcd-3.5/etcd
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


@main.command("redis", epilog=f"\b\nExample:\n  python -m huton.bench redis --rounds 9\n{REDIS_REQUIREMENTS}")
@rounds_option(default=5)
@seconds_option(default=2.0)
@directory_option
@json_option
def redis_(rounds: int, seconds: float, directory: Path | None, json_file: Path | None) -> None:
    """Compare huton with a Redis primary and two replicas.

    All three Redis servers sync each write, and clients WAIT until one replica has received it. Redis still gives
    weaker guarantees: reads are not confirmed by a quorum, and a promoted replica may lack writes.
    """
    with _work_directory(directory) as work_dir:
        cases = compare_with_redis(work_dir, rounds, seconds)
    click.echo("\n".join(format_cases(cases)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, "cases": cases})


@main.command("django", epilog="\b\nExample:\n  python -m huton.bench django --rounds 15")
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


@main.command("reads", epilog="\b\nExample:\n  python -m huton.bench reads --rounds 15")
@rounds_option(default=9)
@seconds_option(default=0.1)
@directory_option
@json_option
def reads_(rounds: int, seconds: float, directory: Path | None, json_file: Path | None) -> None:
    """Compare small reads and cache hits with diskcache, SQLite and Redis.

    Requires redis-server, and the packages from `pip install --group bench`.
    """
    with _work_directory(directory) as work_dir:
        cases = measure_reads(work_dir, rounds, seconds)
    click.echo("\n".join(format_reads(cases)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, "cases": cases})


@main.command("set-many", epilog=f"\b\nExample:\n  python -m huton.bench set-many --rounds 9\n{ETCD_REQUIREMENTS}")
@rounds_option(default=5)
@seconds_option(default=2.0)
@etcd_option
@directory_option
@json_option
def set_many_(rounds: int, seconds: float, etcd: str, directory: Path | None, json_file: Path | None) -> None:
    """Compare set_many with etcd transactions, 128 keys each.

    huton's clients are tasks in a program that embeds one of the three members. etcd's clients connect to one server.
    """
    with _work_directory(directory) as work_dir:
        cases = measure_set_many(work_dir, rounds, seconds, etcd=etcd)
    click.echo("\n".join(format_cases(cases)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, "cases": cases})


@main.command(
    "collections",
    epilog="""\b
Example:
  python -m huton.bench collections --rounds 3 --elements 100000

Run this in a checkout of huton. Requires Go.""",
)
@rounds_option(default=5)
@seconds_option(default=2.0)
@click.option(
    "--elements", type=click.IntRange(1000), default=1_000_000, show_default=True, help="Size of the large collections."
)
@directory_option
@json_option
def collections_(rounds: int, seconds: float, elements: int, directory: Path | None, json_file: Path | None) -> None:
    """Measure hashes, lists and sorted sets.

    Compares the CPU time of commands in large collections with that in collections of 1,000 elements. Then compares the
    rates of HSET, LPUSH and ZADD from 64 clients with the rate of SET.
    """
    with _work_directory(directory) as work_dir:
        results = measure_data_types(work_dir, rounds, seconds, elements)
    click.echo("\n".join(format_data_types(results)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, **results})


@main.command("queue", epilog="\b\nExample:\n  python -m huton.bench queue --rounds 3 --backlog 100000")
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


@main.command(epilog="\b\nExample:\n  python -m huton.bench tasks --sleepers 100000")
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


@main.command("ageing", epilog="\b\nExample:\n  python -m huton.bench ageing --limit-mib 320")
@rounds_option(default=5)
@seconds_option(default=0.2)
@click.option("--limit-mib", type=click.IntRange(1, 512), default=32, show_default=True, help="The cache's size limit.")
@directory_option
@json_option
def ageing(rounds: int, seconds: float, limit_mib: int, directory: Path | None, json_file: Path | None) -> None:
    """Measure the disk use of a full and a cleared cache, and scans after many deletes."""
    with _work_directory(directory) as work_dir:
        ratios = measure_ageing(work_dir, rounds, seconds, limit_mib << 20)
    click.echo("\n".join(format_ageing(ratios)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "limit_mib": limit_mib, "ratios": ratios})


@main.command("size-limit", epilog="\b\nExample:\n  python -m huton.bench size-limit --rounds 1 --limit-mib 4")
@rounds_option(default=3)
@click.option("--limit-mib", type=click.FloatRange(0.01), default=16.0, show_default=True, help="The size limit.")
@directory_option
@json_option
def size_limit_(rounds: int, limit_mib: float, directory: Path | None, json_file: Path | None) -> None:
    """Compare a bucket that has a size limit with one that has none.

    64 tasks write new keys with 100-byte values to an embedded node, until they have written ten times the limit.
    Reports the write rate, and the disk and memory use along the way.
    """
    with _work_directory(directory) as work_dir:
        cases = measure_size_limit(work_dir, rounds, int(limit_mib * (1 << 20)))
    click.echo("\n".join(format_size_limit(cases)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "limit_mib": limit_mib, "cases": cases})


@main.command(
    "growth", epilog=f"\b\nExample:\n  python -m huton.bench growth --keys 1000000 --etcd etcd\n{ETCD_REQUIREMENTS}"
)
@rounds_option(default=5)
@seconds_option(default=5.0)
@click.option(
    "--keys", type=click.IntRange(128), default=10_000_000, show_default=True, help="Keys in the large cluster."
)
@click.option("--few", type=click.IntRange(128), default=100_000, show_default=True, help="Keys in the small cluster.")
@click.option("--etcd", metavar="PROGRAM", help="Also measure this etcd executable, with --keys keys.")
@directory_option
@json_option
def growth_(  # noqa: PLR0917  # click passes them by keyword
    rounds: int, seconds: float, keys: int, few: int, etcd: str | None, directory: Path | None, json_file: Path | None
) -> None:
    """Measure a cluster with many keys.

    Reports throughput, memory use, and the time of a restart, a backup and an empty member's catch-up.

    64 clients read and write 100-byte values, in random and in sequential key order. Rounds alternate between a large
    and a small cluster. Ten million keys need 15 GB of disk space.
    """
    with _work_directory(directory) as work_dir:
        results = measure_growth(work_dir, rounds, seconds, keys=keys, few=few, etcd=etcd)
    click.echo(" " * 24 + "".join(f"{'etcd' if name == 'etcd' else 'huton':>12}" for name in results))
    for figure in results["huton"]:
        click.echo(
            f"{figure.replace('_', ' '):<24}" + "".join(f"{figures[figure]:>12,}" for figures in results.values())
        )
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, "clusters": results})


@main.command(
    "transactions", epilog=f"\b\nExample:\n  python -m huton.bench transactions --rounds 9\n{REDIS_REQUIREMENTS}"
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


@main.command("concurrent-transactions", epilog="\b\nExample:\n  python -m huton.bench concurrent-transactions")
@rounds_option(default=3)
@seconds_option(default=3.0)
@click.option("--round-trip", type=click.FloatRange(0), default=2.0, show_default=True, help="Network delay in ms.")
@click.option("--baseline", metavar="PYTHON", help="Also measure plain reads with the huton of this interpreter.")
@directory_option
@json_option
def concurrent_transactions_(  # noqa: PLR0917  # click passes them by keyword
    rounds: int, seconds: float, round_trip: float, baseline: str | None, directory: Path | None, json_file: Path | None
) -> None:
    """Compare plain and awaited reads in transactions.

    50 tasks or threads of one client each run transactions of five dependent reads. The results are their throughput,
    and the delay of an unrelated task in the same event loop.
    """
    with _work_directory(directory) as work_dir:
        results = measure_concurrent_transactions(work_dir, rounds, seconds, round_trip, baseline)
    click.echo("\n".join(format_concurrent_transactions(results)))
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, "runtimes": results})


@main.command(
    "soak", epilog=f"\b\nExample:\n  python -m huton.bench soak --minutes 10 --plot soak.svg\n{ETCD_REQUIREMENTS}"
)
@click.option("--minutes", type=click.FloatRange(0.01), default=10.0, show_default=True, help="Duration of the test.")
@click.option("--clients", type=click.IntRange(1), default=64, show_default=True, help="Number of concurrent writers.")
@click.option(
    "--every", type=click.FloatRange(0.1), default=5.0, show_default=True, help="Sampling interval in seconds."
)
@directory_option
@json_option
@plot_option
def soak_(  # noqa: PLR0917  # click passes them by keyword
    minutes: float, clients: int, every: float, directory: Path | None, json_file: Path | None, plot_file: Path | None
) -> None:
    """Run a soak test. Writes at full load and tracks memory, disk use, elections and latency."""
    with _work_directory(directory) as work_dir:
        results = run_soak(work_dir, seconds=minutes * 60, clients=clients, interval_s=every)
    writes, latency = results["writes_per_second"], results["latency_ms"]
    click.echo(f"writes per second median {median(writes):,.0f}, slowest interval {min(writes):,.0f}")
    click.echo(
        f"latency           p50 {median(latency['p50']):.1f} ms, p99 {median(latency['p99']):.1f} ms, "
        f"longest {max(latency['max']):.0f} ms"
    )
    for resource in ("memory", "disk"):
        sizes = results[f"{resource}_mib"]
        click.echo(
            f"{resource:<17} {sizes[len(sizes) // 2]:.0f} MiB halfway, {sizes[-1]:.0f} at the end, "
            f"{max(sizes):.0f} at peak"
        )
    click.echo(f"elections         {results['elections']}")
    _write_json(json_file, {"machine": _machine_info(), **results})
    if plot_file is not None:
        plot_file.write_text(plot_timeline(results))


@main.command(
    "chores", epilog=f"\b\nExample:\n  python -m huton.bench chores --rounds 3 --json chores.json\n{ETCD_REQUIREMENTS}"
)
@rounds_option(default=3)
@seconds_option(default=10.0)
@click.option("--keys", type=click.IntRange(1), default=1_000_000, show_default=True, help="Number of keys.")
@click.option("--clients", type=click.IntRange(1), default=64, show_default=True, help="Number of concurrent writers.")
@directory_option
@json_option
def chores_(  # noqa: PLR0917  # click passes them by keyword
    rounds: int, seconds: float, keys: int, clients: int, directory: Path | None, json_file: Path | None
) -> None:
    """Measure the cost of backups and of scraping /metrics.

    Writes are measured with and without a running backup. The first backup is checked to be a point-in-time snapshot,
    and is restored into another cluster.
    """
    with _work_directory(directory) as work_dir:
        results = measure_backups_and_scrapes(work_dir, rounds, seconds, keys=keys, clients=clients)
    click.echo(
        f"writes per second {results['writes_per_second']['median']:,.0f}, and "
        f"{results['beside_a_backup']['median']:,.0f} during a backup of "
        f"{results['backup_seconds']['median']:.1f} s: ratio {results['ratio']:.2f}"
    )
    click.echo(f"1 scrape a second {results['scrape_percent']['median']:.2f} % of a core")
    _write_json(json_file, {"machine": _machine_info(), "seconds": seconds, **results})


@main.command("watch", epilog="\b\nExample:\n  python -m huton.bench watch --rounds 9 --seconds 5\n")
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


@main.command("programs", epilog="\b\nExample:\n  python -m huton.bench programs --rounds 9\n\nNeeds redis-py.")
@rounds_option(default=5)
@seconds_option(default=2.0)
@directory_option
@json_option
def programs_(rounds: int, seconds: float, directory: Path | None, json_file: Path | None) -> None:
    """Measure 64 tasks that write to a local agent.

    Compares shared=True, huton.connect and redis-py's asyncio client.
    """
    with _work_directory(directory) as work_dir:
        results = measure_rpc_clients(work_dir, rounds, seconds)
    for variant, rate in results.items():
        click.echo(f"{variant:<14} {rate:>8,.0f} writes per second")
    _write_json(json_file, {"machine": _machine_info(), "rounds": rounds, "seconds": seconds, "per_second": results})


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
    main(prog_name="python -m huton.bench")
