"""Benchmarks of how backups affect write throughput, and of the CPU cost of scraping metrics.

They also verify that a backup is a consistent point-in-time snapshot.
"""

from __future__ import annotations

import http.client
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

import click

from huton.bench.clusters import START_TIMEOUT_S, BenchCluster, BenchError, cpu_seconds, huton_cluster
from huton.bench.load import build_generator, keep_writing, make_key
from huton.cli.agent_process import AgentProcess, make_agents, stop_on_exit, wait_for
from huton.cli.client.http_client import KeyValuePair
from huton.core.kv.backup import BackupReader
from huton.core.kv.backup_records import BackupKey
from huton.errors import HutonError

VALUE: Final = b"v" * 100
BATCH_KEYS_MAX: Final = 5_000

BUCKETS: Final = 100
"""Number of buckets to create. It equals the maximum number of buckets that the /metrics endpoint lists."""

RESTORE_TIMEOUT_S: Final = 120.0


def measure_backups_and_scrapes(
    directory: Path, rounds: int, seconds: float, *, keys: int, clients: int
) -> dict[str, Any]:
    """Return the write throughput with and without a running backup, and the CPU cost of scrapes.

    Args:
        directory: holds the data and the backups.
        rounds: the number of rounds.
        seconds: the duration of each round without a backup. The other rounds last as long as the backup.
        keys: the number of keys, each with a 100-byte value.
        clients: the number of concurrent writers.

    Raises:
        BenchError: a measurement failed, or a backup is incorrect.
    """
    generator, backup = build_generator(directory), directory / "backup"
    baseline_rates: list[float] = []
    backup_rates: list[float] = []
    durations: list[float] = []
    with huton_cluster(directory) as cluster:
        _fill(cluster.agents[0], keys)
        first = _next_revision(cluster)
        with keep_writing(generator, cluster, clients=clients, keys=keys):
            for index in range(rounds):
                baseline_rates.append(_measure_write_rate(cluster, partial(time.sleep, seconds))[0])
                agent = cluster.agents[index % len(cluster.agents)]
                rate, duration = _measure_write_rate(cluster, partial(back_up, agent, backup))
                backup_rates.append(rate)
                durations.append(duration)
                _log(
                    f"round {index + 1}: {baseline_rates[-1]:,.0f} writes/s, {rate:,.0f} during a backup of "
                    f"{duration:.1f} s"
                )
                if not index:
                    backup.rename(directory / "first")
            baseline_rates.append(_measure_write_rate(cluster, partial(time.sleep, seconds))[0])
        scrapes = [_measure_scrape_cpu(cluster.agents[0], seconds, index) for index in range(rounds)]
    check_point_in_time(directory / "first", first, keys - clients)  # Concurrent writes may be reordered.
    _check_restored(directory / "first", directory)
    return {
        "keys": keys,
        "clients": clients,
        "writes_per_second": _summarize_rounds(baseline_rates),
        "beside_a_backup": _summarize_rounds(backup_rates),
        "ratio": round(median(backup_rates) / median(baseline_rates), 3),
        "backup_seconds": _summarize_rounds(durations),
        "scrape_percent": _summarize_rounds(scrapes),
    }


def _summarize_rounds(values: list[float]) -> dict[str, Any]:
    return {"median": round(median(values), 2), "rounds": [round(value, 2) for value in values]}


def _log(text: str) -> None:
    click.echo(text, err=True)


def _fill(agent: AgentProcess, keys: int) -> None:
    for first in range(0, keys, BATCH_KEYS_MAX):
        pairs = [KeyValuePair(make_key(index), VALUE) for index in range(first, min(first + BATCH_KEYS_MAX, keys))]
        if not wait_for(partial(_try_set_many, agent, pairs), START_TIMEOUT_S):
            raise BenchError("timed out while writing the initial keys")
    for index in range(1, BUCKETS):
        agent.client.set(f"bucket {index}", b"k", VALUE)


def _try_set_many(agent: AgentProcess, pairs: list[KeyValuePair]) -> bool:
    try:
        agent.client.set_many("0", pairs)
    except HutonError:
        return False
    return True


# ------------------------------------------------------------------ backups


def _next_revision(cluster: BenchCluster) -> int:
    """Write a marker key and return its revision, which is higher than that of every earlier write."""
    return cluster.agents[0].client.set("marks", b"%d" % time.monotonic_ns(), b"")


def _measure_write_rate(cluster: BenchCluster, action: Callable[[], None]) -> tuple[float, float]:
    """Run *action*. Return the writes per second while it ran, and how many seconds it took."""
    before, started_at = _next_revision(cluster), time.monotonic()
    action()
    duration = time.monotonic() - started_at
    return (_next_revision(cluster) - before) / duration, duration


def back_up(agent: AgentProcess, file: Path) -> None:
    """Back up *agent* to *file* with ``huton backup``."""
    command = [sys.executable, "-m", "huton", "backup", "--address", str(agent.http), str(file)]
    process = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603  # runs huton
    if process.returncode != 0:
        raise BenchError(f"the backup failed: {process.stderr}")


def _read_keys(file: Path) -> Iterator[tuple[bytes, BackupKey]]:
    with file.open("rb") as stream:
        for bucket, keys in BackupReader(stream).chunks():
            for record in keys:
                yield bucket, record


def check_point_in_time(file: Path, first: int, keys: int) -> None:
    """Check that the backup in *file* is a point-in-time snapshot.

    Since revision *first*, the benchmark has written to *keys* keys in turn, so no write has overwritten another. The
    backup must therefore contain every revision from *first* up to the backup's own revision, and no later revision.
    """
    with file.open("rb") as stream:
        last = BackupReader(stream).revision
    if last - first > keys:
        raise BenchError(
            f"cannot verify the backup: {last - first:,} writes are too many for {keys:,} keys; raise --keys"
        )
    revisions = sorted(revision for _, (_, _, _, revision, _, _) in _read_keys(file) if revision >= first)
    if revisions != list(range(first, last + 1)):
        raise BenchError(
            f"the backup is not a snapshot of revision {last}: it has {len(revisions):,} writes since {first}"
        )


def _check_restored(file: Path, directory: Path) -> None:
    """Check that a cluster restored from the backup *file* holds exactly the backup's keys."""
    (agent,) = make_agents(["elsewhere"], directory)
    agent.command = ("/usr/bin/env", f"HUTON_RESTORE={file}", *agent.command)
    second_backup = directory / "again"
    with stop_on_exit([agent]):
        agent.start()
        agent.wait_ready(RESTORE_TIMEOUT_S)
        back_up(agent, second_backup)
    for restored, expected in zip(_read_keys(second_backup), _read_keys(file), strict=True):
        if restored != expected:
            raise BenchError(f"restore mismatch: expected {expected}, got {restored}")


# ------------------------------------------------------------------ scrapes


def _measure_scrape_cpu(agent: AgentProcess, seconds: float, index: int) -> float:
    """Return the extra CPU use, in percent of a core, of an idle agent whose metrics are scraped once a second."""
    cpu_percent = {}
    for scrapes in (False, True) if index % 2 else (True, False):
        connection = http.client.HTTPConnection(agent.http.host, agent.http.port)
        started_at, before = time.monotonic(), cpu_seconds(agent.pid)
        while (remaining := started_at + seconds - time.monotonic()) > 0:
            if scrapes:
                connection.request("GET", "/metrics")
                connection.getresponse().read()
            time.sleep(min(1.0, remaining))
        cpu_percent[scrapes] = 100 * (cpu_seconds(agent.pid) - before) / (time.monotonic() - started_at)
        connection.close()
    _log(
        f"round {index + 1}: {cpu_percent[False]:.2f} % of a core, {cpu_percent[True]:.2f} % with a scrape each second"
    )
    return cpu_percent[True] - cpu_percent[False]
