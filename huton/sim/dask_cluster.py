"""Run the seeds of a campaign on the workers of a Dask cluster.

A task carries a seed and the campaign's settings, not code: each worker runs its own installation of huton. A seed
always gives the same report, so Dask can repeat the tasks of a lost worker on any other worker.

Dask is optional, so it is imported only when it is used.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from functools import cache
from typing import TYPE_CHECKING, Final

import msgspec

from huton.sim.campaign import CampaignConfig, code_digest, reduce_gc_frequency
from huton.sim.runner import RunReport, simulate

if TYPE_CHECKING:
    from distributed import Client, Future, Worker


CONNECT_TIMEOUT_S: Final = 10
"""The time allowed to connect to the scheduler, or to reconnect to it."""

WORKER_POLL_S: Final = 5
"""How long to wait for a report before checking whether the cluster still has workers."""

SUBMITTED_RUNS_MAX: Final = 2000
"""The maximum number of runs that are submitted but not yet reported. Further seeds wait in the campaign's process."""


class DaskClusterError(Exception):
    """A Dask cluster cannot run the campaign: its scheduler is unreachable, or a worker is unsuitable."""


def is_dask_address(text: str) -> bool:
    """Return whether *text* names a scheduler's host and port. Without a host, Dask would choose one itself."""
    match = re.fullmatch(r"(?:(?:tcp|tls)://)?(?:[\w.-]+|\[[0-9a-fA-F:.]+\]):(\d{1,5})", text, re.ASCII)
    return match is not None and 0 < int(match[1]) < 65536


@contextmanager
def connect_to_dask(address: str, notify: Callable[[str], object]) -> Iterator[DaskCluster]:
    """Connect to the scheduler at *address*, and check its workers. Leaving the block cancels the unfinished runs.

    Args:
        notify: receives messages about the state of the cluster.

    Raises:
        ImportError: Dask is not installed.
        DaskClusterError: the scheduler is unreachable, or a worker is unsuitable.
    """
    from distributed import Client, Security

    try:
        # Dask reports this too, but then hangs while it closes the client.
        if address.startswith("tls://") and Security().get_connection_args("client")["ssl_context"] is None:
            raise ValueError("Dask's configuration (distributed.comm.tls) names no certificates")
        client = Client(address, timeout=CONNECT_TIMEOUT_S, set_as_default=False)
    except (OSError, ValueError, RuntimeError) as error:
        raise DaskClusterError(f"cannot connect to a Dask scheduler at {address}: {error}") from None
    with client:
        cluster = DaskCluster(client, address, notify)
        cluster.check_workers()
        yield cluster


class DaskCluster:
    """A connection to a Dask scheduler. See ``connect_to_dask``."""

    def __init__(self, client: Client, address: str, notify: Callable[[str], object]) -> None:
        self._client = client
        self._address = address
        self._notify = notify
        self._digest = code_digest()

    def check_workers(self) -> None:
        """Raise ``DaskClusterError`` if a current worker is unsuitable. Each task checks its worker again."""
        with self._translate_errors():
            results = self._client.run(_prepare_worker, self._digest, on_error="return")
        problems = [
            str(error) if isinstance(error, DaskClusterError) else f"Dask worker {worker} cannot run huton: {error}"
            for worker, error in sorted(results.items())
            # An OSError means that the worker has just died. The scheduler will remove it.
            if error is not None and not isinstance(error, OSError)
        ]
        if problems:
            raise DaskClusterError("\n".join(problems))

    def run_seeds(self, seeds: Sequence[int], config: CampaignConfig) -> Iterator[RunReport]:
        """Run every seed on the workers, and yield the reports in the order of *seeds*.

        Raises:
            DaskClusterError: the scheduler was lost, a worker is unsuitable, or a run could not be completed.
        """
        # JSON instead of pickle, so that a worker with other code is refused before it interprets the settings.
        settings = msgspec.json.encode(config)
        submitted: deque[tuple[int, Future]] = deque()
        for position, seed in enumerate(seeds):
            with self._translate_errors():
                future = self._client.submit(_run_seed, self._digest, settings, seed, pure=False, priority=-position)
            submitted.append((seed, future))
            if len(submitted) == SUBMITTED_RUNS_MAX:
                yield self._wait_for_report(*submitted.popleft())
        while submitted:
            yield self._wait_for_report(*submitted.popleft())

    def _wait_for_report(self, seed: int, future: Future) -> RunReport:
        had_workers = True
        with self._translate_errors(f"cannot run seed {seed}"):
            while True:
                with suppress(TimeoutError):
                    return msgspec.json.decode(future.result(WORKER_POLL_S), type=RunReport)
                has_workers = bool(self._client.nthreads())
                if had_workers and not has_workers:
                    self._notify(f"the Dask scheduler at {self._address} has no workers; waiting for one")
                had_workers = has_workers

    @contextmanager
    def _translate_errors(self, problem: str = "failed") -> Iterator[None]:
        try:
            yield
        except DaskClusterError:
            raise
        except Exception as error:  # Dask has no base class for its errors.
            if isinstance(error, CancelledError) or self._client.status != "running":
                raise DaskClusterError(f"lost the connection to the Dask scheduler at {self._address}") from None
            raise DaskClusterError(f"the Dask cluster at {self._address} {problem}: {error!r}") from None


# ------------------------------------------------------------------ in a worker process


def _run_seed(digest: str, settings: bytes, seed: int) -> bytes:
    from distributed import get_worker

    _prepare_worker(digest, get_worker())
    config = msgspec.json.decode(settings, type=CampaignConfig)
    return msgspec.json.encode(simulate(config.schedule(seed)))


def _prepare_worker(digest: str, dask_worker: Worker) -> None:
    """Raise ``DaskClusterError`` unless this worker gives the same reports as a process whose code has *digest*.

    ``Client.run`` passes the worker to the parameter that is named *dask_worker*.
    """
    if (own_digest := _start_worker()) != digest:
        raise DaskClusterError(
            f"Dask worker {dask_worker.address} runs other code than this campaign (source hash {own_digest}, "
            f"expected {digest}): install the same version of huton, and restart the worker"
        )
    # A run lowers constants in the whole process (``huton.sim.limits``), so concurrent runs would disturb each other.
    if dask_worker.state.nthreads != 1:
        raise DaskClusterError(
            f"Dask worker {dask_worker.address} has {dask_worker.state.nthreads} threads, expected 1: start the "
            "workers with --nthreads 1, and use --nworkers to run one process per core"
        )


@cache
def _start_worker() -> str:
    """Set up this process once, and return the hash of its code. The code stays loaded if the files change later."""
    reduce_gc_frequency()
    return code_digest()
