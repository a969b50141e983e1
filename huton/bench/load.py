"""The load generator: one Go program for both, so that neither is measured by a better client."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import attrs

from huton.bench.clusters import BenchError, Cluster

__all__ = [
    "SOURCE",
    "Measured",
    "back_up_etcd",
    "build",
    "fill",
    "fill_many",
    "keep_writing",
    "key_of",
    "measure",
    "measure_intervals",
    "measure_pause",
    "serves",
]

SOURCE: Final = Path("benchmarks/load")
"""In a checkout of huton."""

PATIENCE: Final = "250ms"
"""How long a client waits for an answer while leaders are lost, as Go writes it."""

DAY_S: Final = 86_400.0

GO_PATH: Final = "/usr/share/gocode"
"""Where Debian's golang-etcd-server-dev puts its sources."""


@attrs.frozen
class Measured:
    """What came of one round.

    Attributes:
        per_second: operations that succeeded, in a second.
        latency_ms: by percentile: p50, p99, p999, max.
    """

    per_second: float
    latency_ms: dict[str, float]


def build(directory: Path, *, etcd: bool = False) -> Path:
    """Compile the generator; return where it is.

    Args:
        directory: where to put it.
        etcd: whether it has to speak with etcd, too, whose client takes long to compile.

    Raises:
        BenchError: there is no Go, or no source.
    """
    if not SOURCE.exists():
        raise BenchError(f"{SOURCE} is not here: run this in a checkout of huton")
    go = shutil.which("go")
    if go is None:
        raise BenchError(f"Go is not installed: apt-get install golang-go{' golang-etcd-server-dev' * etcd}")
    program = directory / "load"
    environment = {**os.environ, "GO111MODULE": "off", "GOPATH": GO_PATH}
    command = [go, "build", "-tags", "etcd" if etcd else "", "-o", str(program), f"./{SOURCE}"]
    built = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)  # noqa: S603  # ours
    if built.returncode != 0:
        raise BenchError(f"the load generator can't be built:\n{built.stderr}")
    return program


def fill(program: Path, cluster: Cluster) -> None:
    """Write each key that is read later, however long that takes.

    Raises:
        BenchError: an answer was no success.
    """
    _run(program, cluster, "fill", clients=64, seconds=0)


def fill_many(program: Path, cluster: Cluster, keys: int) -> None:
    """Do the same for so many *keys*, 128 at a time."""
    _run(program, cluster, "fill-128", 16, 0, "-keys", str(keys))


def serves(program: Path, cluster: Cluster, operation: str = "put", node: int | None = None) -> bool:
    """Return whether *node* carries out an *operation* without a pause; by default, whether all do."""
    asked = _only(cluster, node)
    try:
        _run(program, asked, operation, len(asked.endpoints), 0.05, "-patience", PATIENCE, "-keys", "1")
    except BenchError:
        return False
    return True


def back_up_etcd(program: Path, cluster: Cluster, file: Path) -> None:
    """Write a backup to *file*, with etcd's own client.

    Raises:
        BenchError: there is none.
    """
    command = _command(program, cluster, "backup", 1, 0)
    with file.open("wb") as output:
        done = subprocess.run(command, stdout=output, stderr=subprocess.PIPE, text=True, check=False)  # noqa: S603  # ours
    if done.returncode != 0:
        raise BenchError(f"no backup: {done.stderr}")


def measure(
    program: Path,
    cluster: Cluster,
    operation: str,
    *,
    clients: int,
    seconds: float,
    node: int | None = None,
    keys: int = 0,
    in_order: bool = False,
) -> Measured:
    """Let *clients* make one *operation* (``put`` or ``get``) after the other, for so many *seconds*.

    Args:
        node: which one they all ask; by default they are spread over the nodes.
        keys: from how many each one is drawn; by default those of ``fill`` come one after the other.
        in_order: whether these, too, come one after the other, from the first one on.

    Raises:
        BenchError: an answer was no success, or there was none.
    """
    which = ("-keys", str(keys), f"-scatter={not in_order}") if keys else ()
    found = _run(program, _only(cluster, node), operation, clients, seconds, *which)
    return Measured(found["operations"] / found["seconds"], found["latency_ms"])


def _only(cluster: Cluster, node: int | None) -> Cluster:
    return cluster if node is None else attrs.evolve(cluster, endpoints=(cluster.endpoints[node],))


def measure_pause(
    program: Path, cluster: Cluster, *, node: int, seconds: float, meanwhile: Callable[[], None]
) -> float:
    """Return the longest time in milliseconds in which one client of *node* had no write succeed.

    It gives a write up after ``PATIENCE``: of one that a dead leader had some servers say nothing for seconds.

    Args:
        meanwhile: what happens to the cluster while it writes.

    Raises:
        BenchError: no write succeeded.
    """
    command = _command(program, _only(cluster, node), "put", 1, seconds, "-patience", PATIENCE)
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as load:  # noqa: S603  # what ``build`` made
        meanwhile()
        printed, _ = load.communicate()
    found = json.loads(printed) if load.returncode == 0 else {}
    if not found.get("operations"):
        raise BenchError(f"{cluster.kind}: not one write")
    return float(found["pause_ms"])


def key_of(number: int) -> bytes:
    """Return a key that is written."""
    return b"key-%08d" % number


@contextmanager
def keep_writing(program: Path, cluster: Cluster, *, clients: int, keys: int) -> Iterator[None]:
    """Have *clients* write during the block, one key after the other, the first *keys* of them over and over.

    Raises:
        BenchError: they have stopped.
    """
    command = _command(program, cluster, "put", clients, DAY_S, "-keys", str(keys))
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as load:  # noqa: S603  # what ``build`` made
        try:
            yield
            if load.poll() is not None:
                raise BenchError("the load generator has stopped")
        finally:
            load.kill()


def measure_intervals(
    program: Path, cluster: Cluster, operation: str, *, clients: int, seconds: float, every: float, keys: int
) -> list[dict[str, Any]]:
    """The same over so many *keys*; return ``operations`` and ``latency_ms`` of each interval of *every* seconds.

    Raises:
        BenchError: an answer was no success, or there was none.
    """
    intervals: list[dict[str, Any]] = _run(
        program, cluster, operation, clients, seconds, "-every", f"{every}s", "-keys", str(keys)
    )["intervals"]
    return intervals


def _command(
    program: Path, cluster: Cluster, operation: str, clients: int, seconds: float, *options: str
) -> Sequence[str]:
    command = [str(program), "-kind", cluster.kind, "-endpoints", ",".join(cluster.endpoints), "-op", operation]
    return [*command, "-clients", str(clients), "-seconds", str(seconds), *options]


def _run(
    program: Path, cluster: Cluster, operation: str, clients: int, seconds: float, *options: str
) -> dict[str, Any]:
    command = _command(program, cluster, operation, clients, seconds, *options)
    done = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603  # what ``build`` made
    if done.returncode != 0:
        raise BenchError(f"the load generator failed: {done.stderr.strip()}")
    found: dict[str, Any] = json.loads(done.stdout)
    if found["errors"] or not found["operations"]:
        raise BenchError(f"{cluster.kind}: {found['errors']} errors, the first: {found['first_error'] or 'no answer'}")
    return found
