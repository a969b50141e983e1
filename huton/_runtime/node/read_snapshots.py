"""Read snapshots: point-in-time copies of this node's state, used by views and backups.

An open read snapshot keeps old changes in memory and old LMDB pages on disk. The number of read snapshots is therefore
limited, and each one expires even if it is never closed.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import get_ident  # noqa: TID251  # starts no thread; only identifies the calling thread
from typing import Final, NoReturn

from huton._runtime.eventloop.env import Clock
from huton._runtime.eventloop.thread_guard import Closed, ThreadGuard
from huton._runtime.eventloop.wakeup import Wakeup
from huton._runtime.node.logs.errors import ErrorLog
from huton._util.system.loggers import get_logger
from huton.core.statemachine import StateReader
from huton.core.storage.interface import LiveState, PinnedState
from huton.errors import Overloaded, ViewExpired

log = get_logger("huton.node")

VIEWS_MAX: Final = 64
"""The maximum number of views (point-in-time snapshots for reading) that can be open at once on one node."""


class ReadSnapshot:
    """The node's key-value state at one point in time.

    Attributes:
        revision: the revision of the last write that the snapshot includes.
        cluster_time: the cluster time (the replicated clock) at which the snapshot was taken.
    """

    def __init__(
        self,
        state: PinnedState,
        revision: int,
        cluster_time: int,
        guard: ThreadGuard,
        *,
        on_close: Callable[[ReadSnapshot], None],
        on_renew: Callable[[ReadSnapshot], None],
    ) -> None:
        self._state = state
        self._guard = guard
        self.revision: Final = revision
        self.cluster_time: Final = cluster_time
        self._on_close = on_close
        self._on_renew = on_renew
        self._error: Exception | None = None

    @property
    def is_open(self) -> bool:
        """Whether the snapshot has neither expired nor been closed. Any thread may ask."""
        return self._error is None

    def state(self) -> StateReader:
        """Return a reader for the snapshot.

        Raises:
            ViewExpired: the snapshot was open for too long.
            WrongThread, WrongProcess, Closed: see ``ThreadGuard``; ``Closed`` also after ``close``.
        """
        if self._error is not None:
            raise self._error.with_traceback(None)
        if get_ident() != self._guard.thread_id[0]:
            self._guard.raise_wrong_context()
        return self._state

    def renew(self) -> None:
        """Restart the snapshot's expiry timer, because its reader is still making progress.

        Raises:
            ViewExpired, WrongThread, WrongProcess, Closed: as for ``state``.
        """
        self.state()
        self._on_renew(self)

    def close(self, error: Exception | None = None) -> None:
        """Release the snapshot; later reads raise *error*, by default ``Closed``. Idempotent.

        Raises:
            WrongThread: called from outside the node's event loop.
        """
        # A forked child must not release the snapshot: the parent still uses it.
        if self._error is None and not self._guard.is_forked:
            if not self._guard.in_loop_thread:
                self._guard.raise_wrong_context()
            self.invalidate(Closed("this view is closed") if error is None else error)

    def invalidate(self, error: Exception) -> None:
        """Release the snapshot without checking the thread; later reads raise *error*."""
        if self._error is None:
            self._error = error
            self._state.close()
            self._on_close(self)


class ReadSnapshots:
    """The open read snapshots of one node, oldest first.

    Args:
        clock: the node's clock.
        age_max_ns: how long a snapshot may stay open.
        guard: the node's thread guard.
    """

    def __init__(self, clock: Clock, age_max_ns: int, guard: ThreadGuard) -> None:
        self._clock = clock
        self._guard = guard
        self._age_max_ns = age_max_ns
        self._deadlines: dict[ReadSnapshot, int] = {}
        self._wakeup = Wakeup()
        self._error_log = ErrorLog(log)

    @property
    def count(self) -> int:
        """The number of open snapshots."""
        return len(self._deadlines)

    def open(self, state: LiveState, revision: int, cluster_time: int) -> ReadSnapshot:
        """Return a read snapshot of *state*.

        Raises:
            Overloaded: too many snapshots are open.
        """
        if len(self._deadlines) >= VIEWS_MAX:
            raise Overloaded(f"{VIEWS_MAX} views are open on this node; close one")
        snapshot = ReadSnapshot(
            state.pin(), revision, cluster_time, self._guard, on_close=self._forget, on_renew=self._renew
        )
        self._deadlines[snapshot] = self._clock.now() + self._age_max_ns
        self._wakeup.set()
        return snapshot

    def _renew(self, snapshot: ReadSnapshot) -> None:
        del self._deadlines[snapshot]  # Keep the dict ordered by deadline.
        self._deadlines[snapshot] = self._clock.now() + self._age_max_ns

    async def run(self) -> NoReturn:
        """Expire each snapshot at its deadline. When this task is cancelled, close all snapshots."""
        try:
            while True:
                await self._wakeup.wait()
                while self._deadlines:
                    oldest, deadline = next(iter(self._deadlines.items()))
                    await self._clock.sleep_until(deadline)
                    if self._deadlines.get(oldest) != deadline:
                        continue
                    seconds = self._age_max_ns / 1e9
                    text = f"the view expired after {seconds:g} seconds (view_age_max); open a new one"
                    self._invalidate(oldest, ViewExpired(text))
        finally:
            for snapshot in tuple(self._deadlines):
                self._invalidate(snapshot, Closed("this node is closed"))

    def expire_all(self, reason: str) -> None:
        """Close all snapshots, so that their readers get ``ViewExpired`` with *reason*."""
        for snapshot in tuple(self._deadlines):
            self._invalidate(snapshot, ViewExpired(reason))

    def _invalidate(self, snapshot: ReadSnapshot, error: Exception) -> None:
        """Invalidate *snapshot* with *error*. A failure is only logged, so that other snapshots still expire."""
        try:
            snapshot.invalidate(error)
        except Exception as unexpected:
            self._error_log.report("closing a view", unexpected)
            self._deadlines.pop(snapshot, None)

    def _forget(self, snapshot: ReadSnapshot) -> None:
        del self._deadlines[snapshot]
