"""Build and run the load generator. One Go program drives all systems, so that no system has a faster client."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import attrs

from benchmarks.clusters import BenchCluster, BenchError

GENERATOR_SOURCE: Final = Path(__file__).with_name("generator")

REQUEST_TIMEOUT: Final = "250ms"
"""The client's request timeout during failover, as a Go duration."""


GO_PATH: Final = "/usr/share/gocode"
"""The GOPATH into which Debian's golang-etcd-server-dev installs its sources."""


@attrs.frozen
class Measurement:
    """The result of one round.

    Attributes:
        per_second: successful operations per second.
        latency_ms: the latency by percentile: p50, p99, p999, max.
        operations: the number of successful operations, or 0 if they were not counted.
        cpu_us: the CPU time of all servers together per operation, in microseconds, or 0 if it was not measured.
    """

    per_second: float
    latency_ms: dict[str, float]
    operations: int = 0
    cpu_us: float = 0.0


def build_generator(directory: Path, *, etcd: bool = False) -> Path:
    """Compile the load generator and return its path.

    Args:
        directory: the output directory.
        etcd: whether to include the etcd client, which is slow to compile.

    Raises:
        BenchError: Go is missing, or the build failed.
    """
    go = shutil.which("go")
    if go is None:
        raise BenchError(f"Go is not installed: apt-get install golang-go{' golang-etcd-server-dev' * etcd}")
    generator = directory.absolute() / "load"
    environment = {**os.environ, "GO111MODULE": "off", "GOPATH": GO_PATH}
    command = [go, "build", "-tags", "etcd" if etcd else "", "-o", str(generator)]
    built = subprocess.run(command, cwd=GENERATOR_SOURCE, env=environment, capture_output=True, text=True, check=False)
    if built.returncode != 0:
        raise BenchError(f"cannot build the load generator:\n{built.stderr}")
    return generator


def fill(generator: Path, cluster: BenchCluster) -> None:
    """Write every key that later measurements read, with no time limit.

    Raises:
        BenchError: a write failed.
    """
    _run_generator(generator, cluster, "fill", clients=64, seconds=0)


def is_serving(generator: Path, cluster: BenchCluster) -> bool:
    """Return whether every node completes a write within ``REQUEST_TIMEOUT``."""
    try:
        _run_generator(
            generator, cluster, "put", len(cluster.endpoints), 0.05, "-timeout", REQUEST_TIMEOUT, "-keys", "1"
        )
    except BenchError:
        return False
    return True


def measure(
    generator: Path, cluster: BenchCluster, operation: str, *, clients: int, seconds: float, node: int | None = None
) -> Measurement:
    """Measure throughput and latency while *clients* clients repeat *operation* (``put`` or ``get``) for *seconds*.

    Args:
        node: the index of the node that all clients use. By default they are spread over the nodes.

    Raises:
        BenchError: a request failed, or none completed.
    """
    result = _run_generator(generator, _restrict_to_node(cluster, node), operation, clients, seconds)
    return Measurement(result["operations"] / result["seconds"], result["latency_ms"], result["operations"])


def _restrict_to_node(cluster: BenchCluster, node: int | None) -> BenchCluster:
    return cluster if node is None else attrs.evolve(cluster, endpoints=(cluster.endpoints[node],))


def measure_longest_gap(
    generator: Path, cluster: BenchCluster, *, node: int, seconds: float, action: Callable[[], None]
) -> float:
    """Run one client that writes to *node*, and return the longest gap between its successful writes, in ms.

    The client abandons a write after ``REQUEST_TIMEOUT``, because some servers take seconds to fail a write that was
    sent to a dead leader.

    Args:
        action: called while the client writes, to inject a fault.

    Raises:
        BenchError: no write succeeded.
    """
    command = _generator_command(
        generator, _restrict_to_node(cluster, node), "put", 1, seconds, "-timeout", REQUEST_TIMEOUT
    )
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as load:
        action()
        output, _ = load.communicate()
    result = json.loads(output) if load.returncode == 0 else {}
    if not result.get("operations"):
        raise BenchError(f"{cluster.kind}: no write succeeded")
    return float(result["pause_ms"])


def _generator_command(
    generator: Path, cluster: BenchCluster, operation: str, clients: int, seconds: float, *options: str
) -> Sequence[str]:
    command = [str(generator), "-kind", cluster.kind, "-endpoints", ",".join(cluster.endpoints), "-op", operation]
    return [*command, "-clients", str(clients), "-seconds", str(seconds), *options]


def _run_generator(
    generator: Path, cluster: BenchCluster, operation: str, clients: int, seconds: float, *options: str
) -> dict[str, Any]:
    command = _generator_command(generator, cluster, operation, clients, seconds, *options)
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    if process.returncode != 0:
        raise BenchError(f"the load generator failed: {process.stderr.strip()}")
    result: dict[str, Any] = json.loads(process.stdout)
    if result["errors"] or not result["operations"]:
        raise BenchError(
            f"{cluster.kind}: {result['errors']} errors, the first: {result['first_error'] or 'no answer'}"
        )
    return result
