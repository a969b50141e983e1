"""A soak test that tracks memory, disk use, elections and tail latency under sustained full load."""

from __future__ import annotations

import time
from pathlib import Path
from threading import Event, Thread
from typing import Any, Final

import attrs

from huton.bench.clusters import BenchCluster, huton_cluster
from huton.bench.load import build_generator, measure_intervals
from huton.cli.agent_process import AgentProcess

MIB: Final = 1 << 20

KEYS: Final = 100_000
"""Number of keys that the test overwrites repeatedly.

Once all keys exist, the data stops growing, so memory and disk use should stop growing too.
"""


@attrs.frozen
class ResourceSample:
    """One sample of an agent's resource use.

    Attributes:
        memory: anonymous memory in MiB. Memory-mapped pages are excluded, because the kernel can reclaim them.
        disk: the size of its data directory in MiB.
        term: the Raft term, which increases with each election.
    """

    memory: float
    disk: float
    term: int


def run_soak(directory: Path, *, seconds: float, clients: int, interval_s: float) -> dict[str, Any]:
    """Write with *clients* clients for *seconds*. Return throughput, latency and resource use per interval.

    Raises:
        BenchError: a write failed.
    """
    generator = build_generator(directory)
    with huton_cluster(directory) as cluster:
        samples: list[list[ResourceSample]] = []
        done = Event()
        sampler = Thread(target=_sample_periodically, args=(cluster, samples, done, interval_s))
        sampler.start()
        try:
            intervals = measure_intervals(
                generator, cluster, "put", clients=clients, seconds=seconds, interval_s=interval_s, keys=KEYS
            )
        finally:
            done.set()
            sampler.join()
    terms = {sample.term for agent_samples in samples for sample in agent_samples}
    return {
        "seconds": seconds,
        "clients": clients,
        "every": interval_s,
        "elections": max(terms) - min(terms),
        "writes_per_second": [round(interval["operations"] / interval_s, 1) for interval in intervals],
        "latency_ms": {
            name: [interval["latency_ms"].get(name) for interval in intervals] for name in ("p50", "p99", "max")
        },
        "memory_mib": [round(max(sample.memory for sample in agent_samples), 1) for agent_samples in samples],
        "disk_mib": [round(max(sample.disk for sample in agent_samples), 1) for agent_samples in samples],
    }


def _sample_periodically(
    cluster: BenchCluster, samples: list[list[ResourceSample]], done: Event, interval_s: float
) -> None:
    """Sample every agent once per interval until *done* is set."""
    started_at = time.monotonic()
    while not done.wait(max(0.0, started_at + len(samples) * interval_s - time.monotonic())):
        samples.append([_sample_agent(agent) for agent in cluster.agents])


def _sample_agent(agent: AgentProcess) -> ResourceSample:
    return ResourceSample(memory_mib(agent.pid), disk_mib(agent.directory / agent.name), agent.client.status()["term"])


def memory_mib(pid: int) -> float:
    """Return a process's anonymous resident memory in MiB, which excludes memory-mapped files."""
    status = Path(f"/proc/{pid}/status").read_text()
    [anonymous] = [int(line.split()[1]) for line in status.splitlines() if line.startswith("RssAnon:")]
    return anonymous * 1024 / MIB


def disk_mib(directory: Path) -> float:
    """Return the disk space used by the files under *directory*, in MiB."""
    blocks = [path.stat().st_blocks for path in directory.rglob("*") if path.is_file()]
    return sum(blocks) * 512 / MIB
