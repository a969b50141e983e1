"""Benchmark of ``set_many`` on an embedded member against etcd transactions of the same size."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import cycle
from pathlib import Path
from statistics import quantiles
from time import perf_counter
from typing import Any, Final

import trio

import huton
from huton.bench.clusters import NAMES, START_TIMEOUT_S, BenchCluster, embedded_member_cluster, etcd_cluster
from huton.bench.compare import BenchCase
from huton.bench.load import Measurement, build_generator, fill, make_key, measure
from huton.bench.report import summarize
from huton.cli.agent_process import AgentProcess

CASES: Final = (
    BenchCase("put-128", 64, "leader"),
    BenchCase("put-128", 64, "follower"),
    BenchCase("put-128", 16, "leader"),
)

BATCH_KEYS: Final = 128
KEYS: Final = 2000
VALUE: Final = b"v" * 100
"""The value that the benchmark writes to each key.

This value, ``BATCH_KEYS`` and ``KEYS`` match the settings that the Go load generator uses for etcd.
"""


def measure_set_many(directory: Path, rounds: int, seconds: float, *, etcd: str) -> dict[str, Any]:
    """Measure all ``CASES`` on huton and *etcd* in *rounds* alternating rounds of *seconds* each.

    Raises:
        BenchError: a measurement failed.
    """
    generator = build_generator(directory, etcd=True)
    huton_dir, etcd_dir = directory / "huton", directory / "etcd"
    for data_dir in (huton_dir, etcd_dir):
        data_dir.mkdir()
    with etcd_cluster(etcd_dir, etcd) as cluster, embedded_member_cluster(huton_dir) as (config, agents):
        fill(generator, cluster)
        return trio.run(
            partial(_measure_interleaved, config, agents, generator, cluster, rounds=rounds, seconds=seconds)
        )


async def _measure_interleaved(
    config: huton.Config,
    agents: Sequence[AgentProcess],
    generator: Path,
    etcd: BenchCluster,
    *,
    rounds: int,
    seconds: float,
) -> dict[str, Any]:
    results: dict[str, dict[str, list[Measurement]]] = {case.name: {"huton": [], "etcd": []} for case in CASES}
    async with huton.open_node(config) as node:
        await node.wait_ready()
        for agent in agents:
            await trio.to_thread.run_sync(agent.wait_ready, START_TIMEOUT_S)
        for number in range(rounds):
            for case in CASES:
                await node.transfer_leadership(config.name if case.at == "leader" else NAMES[-1])
                puts = partial(measure, generator, etcd, case.operation, clients=case.clients, seconds=seconds)
                for system in ("etcd", "huton") if number % 2 else ("huton", "etcd"):
                    results[case.name][system].append(
                        await _measure_writes(node.bucket("0"), case.clients, seconds)
                        if system == "huton"
                        else await trio.to_thread.run_sync(partial(puts, node=case.node(etcd)))
                    )
    return summarize(results)


async def _measure_writes(bucket: huton.Bucket, tasks: int, seconds: float) -> Measurement:
    """Measure the write throughput with the given number of concurrent *tasks*.

    Each task calls ``set_many`` in a loop, with the next batch of keys each time.
    """
    keys = [make_key(number % KEYS) for number in range(KEYS + BATCH_KEYS)]
    offsets = cycle([number * BATCH_KEYS % KEYS for number in range(KEYS)])
    latencies_ms: list[float] = []
    start = perf_counter()

    async def write() -> None:
        while (started_at := perf_counter()) < start + seconds:
            offset = next(offsets)
            await bucket.set_many(dict.fromkeys(keys[offset : offset + BATCH_KEYS], VALUE))
            latencies_ms.append(1000 * (perf_counter() - started_at))

    async with trio.open_nursery() as nursery:
        for _ in range(tasks):
            nursery.start_soon(write)
    percentiles = quantiles(latencies_ms, n=100, method="inclusive")
    return Measurement(len(latencies_ms) / (perf_counter() - start), {"p50": percentiles[49], "p99": percentiles[98]})
