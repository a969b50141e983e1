"""Compare huton with etcd or another huton version in alternating rounds."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

import attrs
import click

from benchmarks.clusters import BenchCluster, BenchError, cpu_seconds, etcd_cluster, huton_cluster
from benchmarks.load import Measurement, build_generator, fill, is_serving, measure, measure_longest_gap
from benchmarks.report import RoundResults, summarize
from huton.cli.agent_process import wait_for

SETTLE_S: Final = 1.0
"""Seconds to let a cluster settle before a measurement or a fault."""

FAILOVER_WRITE_S: Final = 6.0
"""Seconds for which a client writes during a failover test. This is over twice the longest failover measured."""

RESTART_TIMEOUT_S: Final = 300.0
"""Timeout for a node's restart. It is long because etcd reads all its revisions, possibly millions, at startup."""

FAILURE_SIGNALS: Final = {"killed": signal.SIGKILL, "silent": signal.SIGSTOP, "stopped": signal.SIGTERM}
"""The signal that simulates each kind of leader failure.

The leader can crash, shut down cleanly, or go silent as it would in a network partition.
"""


@attrs.frozen
class BenchCase:
    """One benchmark workload.

    Attributes:
        clients: the number of clients. By default, they are spread over all nodes.
        at: if "leader" or "follower", all clients connect to a single node that has that role.
    """

    operation: str
    clients: int
    at: str = ""

    @property
    def name(self) -> str:
        plural = "" if self.clients == 1 else "s"
        where = {"": "", "leader": " at the leader", "follower": " at a follower"}[self.at]
        return f"{self.operation}, {self.clients} client{plural}{where}"

    def node(self, cluster: BenchCluster) -> int | None:
        """Return the index of the node that the clients use, or None if they use all nodes."""
        return None if not self.at else cluster.leader() if self.at == "leader" else cluster.follower()


CASES: Final = (
    *(BenchCase(operation, clients) for clients in (64, 256) for operation in ("put", "get")),
    *(BenchCase(operation, 1, at) for operation in ("put", "get") for at in ("leader", "follower")),
    BenchCase("put-128", 16),
)


def compare(
    directory: Path,
    rounds: int,
    seconds: float,
    *,
    alone: bool = False,
    other: tuple[str, ...] = (),
    etcd: str = "etcd",
    failures: Sequence[str] = (),
) -> dict[str, Any]:
    """Measure all ``CASES``, idle CPU use and failover time, and return the results with their medians.

    Args:
        directory: holds the clusters' data.
        rounds: the number of rounds per case.
        seconds: the duration of each round.
        alone: whether to measure only huton.
        other: the command of another huton version to measure instead of etcd.
        etcd: the etcd executable.
        failures: the keys of ``FAILURE_SIGNALS`` for which to measure the failover time.

    Raises:
        BenchError: a measurement failed.
    """
    systems: dict[str, Callable[[Path], AbstractContextManager[BenchCluster]]] = {"huton": huton_cluster}
    if other:
        systems["other"] = partial(huton_cluster, command=other)
    elif not alone:
        systems["etcd"] = partial(etcd_cluster, program=etcd)
    generator = build_generator(directory, etcd="etcd" in systems)
    with ExitStack() as stack:
        clusters: dict[str, BenchCluster] = {}
        for system, start in systems.items():
            data_dir = directory / system
            data_dir.mkdir()
            clusters[system] = stack.enter_context(start(data_dir))
        for cluster in clusters.values():
            fill(generator, cluster)
        # Run the last case after all rounds of the others. It writes a lot and etcd keeps every revision, which would
        # slow down later reads.
        results = {
            **measure_interleaved(generator, clusters, CASES[:-1], rounds, seconds),
            **measure_interleaved(generator, clusters, CASES[-1:], rounds, seconds),
        }
        idle = _measure_idle_cpu(clusters, 2 * rounds * seconds)
        pauses: dict[str, dict[str, list[float]]] = {name: {system: [] for system in clusters} for name in failures}
        for round_index in range(rounds):
            for failure in failures:
                for system, cluster in clusters.items():
                    pause = _measure_failover(generator, cluster, failure)
                    pauses[failure][system].append(pause)
                    _log_round(round_index, f"leader {failure}, {system}: {pause:,.0f} ms without a write")
    return {
        "cases": summarize(results),
        "idle_leader_percent": idle,
        **{
            f"leader_{failure}_ms": {
                system: {"median": round(median(durations), 1), "worst": round(max(durations), 1), "rounds": durations}
                for system, durations in systems.items()
            }
            for failure, systems in pauses.items()
        },
    }


def measure_interleaved(
    generator: Path, clusters: Mapping[str, BenchCluster], cases: Sequence[BenchCase], rounds: int, seconds: float
) -> RoundResults:
    """Measure each of *cases* on each of *clusters* for *seconds*, and repeat that *rounds* times.

    Raises:
        BenchError: a measurement failed.
    """
    results: dict[str, dict[str, list[Measurement]]] = {}
    for round_index in range(rounds):
        # Alternate the order, so that disk work left over from the previous measurement affects both systems.
        ordered = list(clusters.items())[:: -1 if round_index % 2 else 1]
        for case in cases:
            for system, cluster in ordered:
                node = case.node(cluster)
                before_s = _servers_cpu_seconds(cluster)
                measured = measure(generator, cluster, case.operation, clients=case.clients, seconds=seconds, node=node)
                cpu_us = 1e6 * (_servers_cpu_seconds(cluster) - before_s) / measured.operations
                measured = attrs.evolve(measured, cpu_us=cpu_us)
                results.setdefault(case.name, {}).setdefault(system, []).append(measured)
                _log_round(round_index, f"{case.name}, {system}: {measured.per_second:,.0f}/s")
    return results


def _servers_cpu_seconds(cluster: BenchCluster) -> float:
    return sum(cpu_seconds(server.pid) for server in cluster.servers)


def _log_round(round_index: int, text: str) -> None:
    click.echo(f"round {round_index + 1}: {text}", err=True)


def _measure_idle_cpu(clusters: Mapping[str, BenchCluster], seconds: float) -> dict[str, float]:
    """Return the CPU use of each system's idle leader, in percent of a core."""
    time.sleep(SETTLE_S)
    leaders = {system: cluster.servers[cluster.leader()].pid for system, cluster in clusters.items()}
    before = {system: cpu_seconds(pid) for system, pid in leaders.items()}
    time.sleep(seconds)
    return {system: round(100 * (cpu_seconds(pid) - before[system]) / seconds, 2) for system, pid in leaders.items()}


def _measure_failover(generator: Path, cluster: BenchCluster, failure: str) -> float:
    """Make the leader fail while a client writes to a follower, and return the longest pause between writes, in ms.

    The failed leader is restarted or resumed afterwards.
    """
    leader = cluster.leader()
    server = cluster.servers[leader]

    def signal_leader() -> None:
        time.sleep(SETTLE_S)
        os.kill(server.pid, FAILURE_SIGNALS[failure])

    pause = measure_longest_gap(
        generator, cluster, node=cluster.follower(), seconds=FAILOVER_WRITE_S, action=signal_leader
    )
    if failure == "silent":
        os.kill(server.pid, signal.SIGCONT)
    else:
        server.wait()
        server.start()
    if not wait_for(lambda: is_serving(generator, cluster), RESTART_TIMEOUT_S):
        raise BenchError(f"{cluster.kind}: the failed leader did not recover")
    time.sleep(SETTLE_S)
    return pause
