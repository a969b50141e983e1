"""Cache writes that complete in the background, after their callers have continued."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, Protocol

import trio

from huton._runtime.backend.submit import WriteBackend, put, submit
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.thread_guard import ThreadGuard
from huton.core.kv.commands import Delete, DeleteResult
from huton.errors import HutonError, InvalidRequest, StorageFull, ValueTooLarge

PENDING_MAX: Final = 128
"""How many sets, and how many memoized results, may be pending in a process for one node. Further callers wait."""

VALUE_BYTES_MAX: Final = 256 << 10
"""The caller waits for the write of a larger value."""

CLOSE_TIMEOUT_S: Final = 5.0
"""How long closing a node, or exiting, waits for the pending writes."""

WRITE_ERRORS: Final = (HutonError, trio.ClosedResourceError)


class _Backend(WriteBackend, Protocol):
    """The part of ``NodeBackend`` that background writes use."""

    @property
    def guard(self) -> ThreadGuard: ...

    @property
    def start_soon(self) -> Callable[..., None]: ...


class PendingSet(NamedTuple):
    """A value to store. *report* receives the error if that fails."""

    bucket: bytes
    key: bytes
    value: bytes
    ttl_ns: int | None
    report: Callable[[Exception], object]


class WriteBehind:
    """The background writes of one process to one node. The methods run in the node's event loop.

    Sets are written in batches. A batch starts when the previous one has ended, so that a retry cannot reorder two
    values of a key.

    Attributes:
        sets: the unfinished sets, oldest first. Any thread may append one, and must then have the event loop call
            ``start_sets`` unless ``is_writing`` is true.
        failures: calls that report failed sets. The program's threads make them, because a log handler may use the
            cache. Each thread does so before it adds a set, which bounds the list.
        tasks: an event for each other unfinished write.
    """

    def __init__(self) -> None:
        self.sets: Final[list[PendingSet]] = []
        self.failures: Final[list[Callable[[], object]]] = []
        self.tasks: Final[dict[trio.Event, None]] = {}
        self.is_writing = False
        self._finished_count = 0
        self._batch_ended = trio.Event()

    def start_task(self, backend: _Backend, write: Callable[[], Awaitable[None]]) -> None:
        """Run *write* in the background."""

        async def run() -> None:
            try:
                await write()
            finally:
                del self.tasks[done]
                done.set()

        backend.guard.check_usable()
        done = trio.Event()
        backend.start_soon(run)
        self.tasks[done] = None

    def start_sets(self, backend: _Backend) -> None:
        """Make sure that the pending sets are being written."""
        if self.is_writing or not self.sets:
            return
        try:
            backend.guard.check_usable()
            backend.start_soon(self._write_sets, backend)
        except HutonError as error:
            self._drop_sets(error)
        else:
            self.is_writing = True

    async def wait_for_sets(self, remaining_max: int = 0) -> None:
        """Wait until at most *remaining_max* of the sets that are pending now are left."""
        target = self._finished_count + len(self.sets) - remaining_max
        while self.is_writing and self._finished_count < target:
            await self._batch_ended.wait()

    async def finish(self) -> None:
        """Wait for all pending writes, for at most ``CLOSE_TIMEOUT_S``, even if the calling task is cancelled."""
        with trio.move_on_after(CLOSE_TIMEOUT_S, shield=True):
            await self.wait_for_sets()
            for done in tuple(self.tasks):
                await done.wait()

    async def _write_sets(self, backend: _Backend) -> None:
        batch = self.sets[:]
        groups: dict[tuple[bytes, int | None], list[PendingSet]] = {}
        for latest in {(pending.bucket, pending.key): pending for pending in batch}.values():
            groups.setdefault((latest.bucket, latest.ttl_ns), []).append(latest)
        try:
            await self._write_groups(backend, list(groups.values()))
        except BaseException:
            self._drop_sets(HutonError("the node was closed; the write may have happened"))
            raise
        self._end_batch(len(batch))
        self.start_sets(backend)

    async def _write_groups(self, backend: _Backend, groups: list[list[PendingSet]]) -> None:
        async with ProtectedNursery() as nursery:
            for group in groups[1:]:
                nursery.start_soon(self._write_group, backend, group)
            await self._write_group(backend, groups[0])

    async def _write_group(self, backend: _Backend, group: list[PendingSet]) -> None:
        """Write sets with the same bucket and TTL as one command, or one by one if they do not fit together."""
        first = group[0]
        try:
            await put(backend, first.bucket, {pending.key: pending.value for pending in group}, first.ttl_ns)
        except (InvalidRequest, StorageFull, ValueTooLarge) as error:
            if len(group) > 1:
                await self._write_groups(backend, [[pending] for pending in group])
                return
            self.failures.append(partial(first.report, error))
            with suppress(*WRITE_ERRORS):  # The key's old value is outdated.
                await submit(backend, Delete(first.bucket, (first.key,)), DeleteResult)
        except WRITE_ERRORS as error:
            self.failures.extend([partial(pending.report, error) for pending in group])

    def _drop_sets(self, error: Exception) -> None:
        dropped = self.sets[:]
        self.failures.extend([partial(pending.report, error) for pending in dropped])
        self._end_batch(len(dropped))

    def _end_batch(self, count: int) -> None:
        del self.sets[:count]
        self._finished_count += count
        self.is_writing = False
        self._batch_ended.set()
        self._batch_ended = trio.Event()
