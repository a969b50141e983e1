"""``Connection``: the node that a ``Tasks`` object opens on first use, and the requests that all its parts make."""

from __future__ import annotations

import itertools
import os
import re
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeAlias, TypeVar

import attrs

import huton
import huton.sync
from huton.runs.records import step_key
from huton.runs.store import RunStore
from huton.tasks.runtimes import Runtime

__all__ = ["RETRY_INTERVAL_S", "TEMPORARY_ERRORS", "Connection", "Location", "worker_name"]

T = TypeVar("T")

Location: TypeAlias = str | os.PathLike[str] | huton.sync.Node | Callable[[], huton.sync.Node]

ADDRESS: Final = re.compile(r"[^/\s,]+:\d+")

TEMPORARY_ERRORS: Final = (huton.NoLeader, huton.Overloaded, huton.StorageFull, huton.OutcomeUnknown, huton.Conflict)
RETRY_INTERVAL_S: Final = 0.5

_process_number: Final = huton.process_local(itertools.count().__next__)
"""0 in the real process, and higher in those of ``huton.testing``."""


def worker_name() -> str:
    """Return the name of this process. A simulation must store the same data on every machine."""
    return "simulated" if _process_number() else f"{socket.gethostname()}-{os.getpid()}"


@attrs.define
class _Process:
    """The node of one real or simulated process. A forked child keeps the node, but needs its own lock."""

    node: huton.sync.Node | None = None
    locks: dict[int, threading.Lock] = attrs.Factory(dict)


class Connection:
    """Gives access to the runs in *bucket* at *location*. The arguments are those of ``Tasks``."""

    def __init__(self, location: Location, bucket: str, settings: Mapping[str, Any]) -> None:
        self.bucket: Final = bucket
        self._open: Final = _opener(location, settings)
        self._process: Final = huton.process_local(lambda: _Process())  # The factory identifies this connection.

    def node(self) -> huton.sync.Node:
        """Return this process's node, and open it if necessary."""
        process = self._process()
        if process.node is None:
            with process.locks.setdefault(os.getpid(), threading.Lock()):
                if process.node is None:
                    process.node = _check_node(self._open())
        return process.node

    @contextmanager
    def use(self, node: huton.sync.Node) -> Iterator[None]:
        process = self._process()
        before, process.node = process.node, _check_node(node)
        try:
            yield
        finally:
            process.node = before

    async def node_for(self, runtime: Runtime) -> Any:  # Any: see ``Runtime.adapt``
        return runtime.adapt(self._process().node or await runtime.offload(self.node))

    def store(self, transaction: object) -> RunStore:
        return RunStore(transaction, self.bucket, time.time())

    async def transact(
        self, runtime: Runtime, change: Callable[[RunStore], T], holding: huton.JobToken | None = None
    ) -> T:
        """Call *change* in a transaction, as ``Node.transact`` does."""
        node = await self.node_for(runtime)
        result: T = await runtime.call(node.transact, lambda each: change(self.store(each)), holding=holding)
        return result

    async def records(self, runtime: Runtime, run_id: str) -> list[huton.KeyValue]:
        """Return all records of a run."""
        node = await self.node_for(runtime)
        return list(await runtime.call(node.bucket(self.bucket).scan, f"{run_id}/"))

    async def wake_if_missed(self, runtime: Runtime, run_id: str) -> None:
        """Wake a run that waits for several steps, if an event or a result has arrived that it has not seen."""
        scan, count = (await self.node_for(runtime)).bucket(self.bucket).scan, 0
        for prefix in (step_key(run_id, "event", ""), step_key(run_id, "result", "")):
            count += len(await runtime.call(scan, prefix))

        def wake(store: RunStore) -> None:
            if (state := store.state(run_id)) is not None and state.deliveries is not None and state.deliveries < count:
                store.wake(run_id, state)

        await self.transact(runtime, wake)

    def access(self, runtime: Runtime) -> _Access:
        return _Access(self, runtime)


@attrs.frozen
class _Access:
    """See ``huton.runs.trees.Access``."""

    connection: Connection
    runtime: Runtime

    async def transact(self, change: Callable[[RunStore], T]) -> T:
        return await self.connection.transact(self.runtime, change)

    async def delete_job(self, queue: str, job_id: int) -> None:
        await self.runtime.call((await self.connection.node_for(self.runtime)).queue(queue).delete, job_id)


def _opener(location: Location, settings: Mapping[str, Any]) -> Callable[[], huton.sync.Node]:
    if isinstance(location, str):
        if not location.strip() or "://" in location:  # The message omits the URL, which may contain a password.
            raise huton.InvalidRequest('expected a data directory, or addresses such as "h1:7420,h2:7420"')
        addresses = [part.strip() for part in location.split(",")]
        if all(map(ADDRESS.fullmatch, addresses)):
            return lambda: huton.sync.connect(addresses, **settings).__enter__()
    if isinstance(location, str | os.PathLike):
        return partial(huton.sync.open, Path(location).absolute(), **settings)
    if settings:
        raise huton.InvalidRequest(f"{next(iter(settings))} is a setting for a directory or addresses, not for a node")
    if callable(location):
        return location
    node = _check_node(location)
    return lambda: node


def _check_node(node: object) -> huton.sync.Node:
    if not isinstance(node, huton.sync.Node):
        raise huton.InvalidRequest(
            f"expected a huton.sync.Node, got {type(node).__module__}.{type(node).__name__}: "
            "on asyncio and trio, you can also pass the data directory or the addresses to Tasks"
        )
    return node
