"""Lets threads add background writes (``huton._runtime.backend.write_behind``), and wait for them."""

from __future__ import annotations

import atexit
import multiprocessing.util
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol, cast
from weakref import WeakKeyDictionary

from huton._api.bridge import threads
from huton._api.bridge.forks import NodeLoop
from huton._api.bridge.trio_thread import Loop
from huton._api.bucket import Bucket
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.simulation_hook import simulated_process
from huton._runtime.backend.ttl import ttl_ns
from huton._runtime.backend.write_behind import PENDING_MAX, VALUE_BYTES_MAX, PendingSet, WriteBehind
from huton._runtime.eventloop.thread_guard import Closed
from huton._util.system.forks import register_at_fork
from huton.errors import WrongProcess


class _SyncBucket(Protocol):
    _inner: Bucket
    _loop: Loop


class BackgroundSets:
    """Stores values in a bucket of ``huton.sync`` without waiting.

    Other calls on the bucket's node wait for these writes by themselves, except for ``get`` and the local reads.
    """

    def __init__(self, bucket: _SyncBucket) -> None:
        self._backend: Final = cast("NodeBackend", bucket._inner._backend)
        self._name: Final = bucket._inner.name
        self._loop: Final = cast("NodeLoop", bucket._loop)

    def add(self, key: bytes, value: bytes, ttl: float | None, report: Callable[[Exception], object]) -> bool:
        """Start to store *value*. Return False instead if the caller must make an ordinary write."""
        backend = self._backend
        if not backend.guard.is_open or len(value) > min(VALUE_BYTES_MAX, backend.value_bytes_max):
            return False
        writes = backend.held_leases.write_behind
        if len(writes.sets) >= PENDING_MAX:
            self.wait(PENDING_MAX - 1)
        if writes.failures:
            _report_failures(writes)
        is_first = not writes.sets
        try:
            writes.sets.append(PendingSet(self._name, key, value, None if ttl is None else ttl_ns(ttl), report))
            if not writes.is_writing:
                self._start(writes)
        except BaseException:
            self._start(writes)
            raise
        if is_first:
            finish_at_exit(self._loop)
        return True

    def is_pending(self, key: bytes) -> bool:
        """Return whether a write of *key* may be unfinished."""
        sets = self._backend.held_leases.write_behind.sets
        return bool(sets) and key in [pending.key for pending in sets[:]]

    def wait(self, remaining_max: int = 0) -> None:
        """Wait until at most *remaining_max* of the node's pending sets are left, and report those that failed."""
        writes = self._backend.held_leases.write_behind
        if self._backend.guard.is_forked:  # The writes belong to the parent.
            return
        if writes.sets:
            self._start(writes)
            with suppress(Closed):
                threads.call(self._loop.attachment.loop(), None, writes.wait_for_sets, remaining_max)
        _report_failures(writes)

    def _start(self, writes: WriteBehind) -> None:
        self._loop.call_soon(partial(writes.start_sets, self._backend))


def _report_failures(writes: WriteBehind) -> None:
    with suppress(IndexError):
        while True:
            writes.failures.pop(0)()


_unfinished: Final[WeakKeyDictionary[WriteBehind, Loop]] = WeakKeyDictionary()


def finish_at_exit(loop: Loop) -> None:
    """Make this process wait for the background writes of *loop*'s node when it exits."""
    attachment = cast("NodeLoop", loop).attachment
    writes = attachment.held_leases.write_behind
    if writes not in _unfinished and simulated_process.get() is None:
        if not _unfinished and multiprocessing.parent_process() is not None:
            # A forked worker of multiprocessing skips the handlers of atexit.
            multiprocessing.util.Finalize(None, _finish_all, exitpriority=2)
        _unfinished[writes] = attachment.loop()


def _finish_all() -> None:
    while _unfinished:
        writes, loop = _unfinished.popitem()
        with suppress(Closed, WrongProcess):
            threads.call(loop, None, writes.finish)
        _report_failures(writes)


atexit.register(_finish_all)  # Runs before the handler of ``TrioLoop``, which was registered earlier.
register_at_fork(after_in_child=_unfinished.clear)
