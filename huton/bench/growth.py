"""Benchmark of a large data set: throughput, memory, restart, backup, and catch-up of an empty member."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from typing import Any, Final

import click

from huton.bench.backup import back_up
from huton.bench.clusters import BenchCluster, BenchError, etcd_cluster, huton_cluster
from huton.bench.load import back_up_etcd, build_generator, fill_many, is_serving, measure
from huton.bench.soak import memory_mib
from huton.cli.agent_process import wait_for

CLIENTS: Final = 64

READY_TIMEOUT_S: Final = 1800.0
"""Seconds to wait for a node to become ready."""


def measure_growth(
    directory: Path, rounds: int, seconds: float, *, keys: int, few: int, etcd: str | None
) -> dict[str, Any]:
    """Measure a small and a large huton cluster, and optionally a large etcd cluster, and return the results.

    The small cluster has *few* keys, and the large clusters have *keys* keys. *etcd* is the etcd executable, if any.
    Throughput is measured in *rounds* alternating rounds of *seconds* each, in random and in sequential key order.
    Everything else is measured once.

    Raises:
        BenchError: a measurement failed.
    """
    generator = build_generator(directory, etcd=etcd is not None)
    sizes = {"few": few, "huton": keys} | ({} if etcd is None else {"etcd": keys})
    results: dict[str, dict[str, float]] = {name: {"keys": size} for name, size in sizes.items()}
    with ExitStack() as stack:
        clusters: dict[str, BenchCluster] = {}
        for name, size in sizes.items():
            data_dir = directory / name
            data_dir.mkdir()
            start = etcd_cluster(data_dir, etcd) if name == "etcd" and etcd is not None else huton_cluster(data_dir)
            cluster = clusters[name] = stack.enter_context(start)
            results[name]["fill_seconds"] = _time_step(f"{name}: fill", partial(fill_many, generator, cluster, size))
        for operation, in_order in product(("get", "put"), (False, True)):
            run_load = partial(measure, operation=operation, clients=CLIENTS, seconds=seconds, in_order=in_order)
            rates: dict[str, list[float]] = {name: [] for name in clusters}
            for number in range(rounds):
                for name, cluster in list(clusters.items())[:: -1 if number % 2 else 1]:
                    rates[name].append(run_load(generator, cluster, keys=sizes[name]).per_second)
            for name, round_rates in rates.items():
                results[name][f"{operation}{'_in_order' * in_order}_per_second"] = round(median(round_rates))
        for name, cluster in clusters.items():
            save = partial(back_up, cluster.agents[0]) if cluster.agents else partial(back_up_etcd, generator, cluster)
            results[name] |= {
                "memory_mib": round(max(memory_mib(server.pid) for server in cluster.servers)),
                "restart_seconds": _time_step(f"{name}: restart", partial(_restart, generator, cluster)),
                "backup_seconds": _time_step(f"{name}: backup", partial(save, directory / "backup")),
                "catch_up_seconds": _measure_catch_up(name, generator, cluster),
            }
    return results


def _time_step(label: str, work: Callable[[], None]) -> float:
    started_at = time.monotonic()
    work()
    elapsed = round(time.monotonic() - started_at, 1)
    click.echo(f"{label} took {elapsed} s", err=True)
    return elapsed


def _restart(generator: Path, cluster: BenchCluster) -> None:
    """Kill and restart all nodes, and wait until each accepts writes."""
    for server in cluster.servers:
        os.kill(server.pid, signal.SIGKILL)
    for server in cluster.servers:
        server.wait()
        server.start()
    _wait_until_serving(generator, cluster, "put")


def _measure_catch_up(name: str, generator: Path, cluster: BenchCluster) -> float:
    """Delete a follower's data, restart it, and return the seconds until it serves a linearizable read."""
    node = cluster.follower()
    cluster.wipe(node)
    cluster.servers[node].start()
    return _time_step(f"{name}: catch-up", partial(_wait_until_serving, generator, cluster, "get", node))


def _wait_until_serving(generator: Path, cluster: BenchCluster, operation: str, node: int | None = None) -> None:
    def is_ready() -> bool:
        time.sleep(0.2)  # Polling takes CPU time from the nodes.
        return is_serving(generator, cluster, operation, node)

    if not wait_for(is_ready, READY_TIMEOUT_S):
        raise BenchError(f"{cluster.kind}: a node did not become ready after its restart")
