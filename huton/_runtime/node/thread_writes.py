"""Accept writes from other threads of the node's process, without a trio task for each write."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Lock  # noqa: TID251  # starts no thread; the writers are threads
from typing import TYPE_CHECKING, Final

import trio

from huton.core.replica import CommandSource

if TYPE_CHECKING:  # A client of a shared node imports this module too.
    from huton._runtime.node.local_node import LocalNode
    from huton._runtime.node.request_waiters import Result


LINGER_S: Final = 0.0002
"""How long the inbox blocks an idle event loop to wait for the next write of a thread that writes in a loop."""

SLICE_NS: Final = 4_000_000
"""The inbox yields to trio at least this often."""

PAUSE_WRITES_MAX: Final = 64
"""Each wait that ends without a write doubles the number of writes until the next wait, up to this limit."""


class ThreadWrite:
    """One write. *wake* is called once it has a result.

    Attributes:
        command: the caller sets this to None to withdraw a write that has not started.
        result: None if the node is not serving, in which case nothing was written.
    """

    __slots__ = ("_wake", "command", "result")

    def __init__(self, command: CommandSource, wake: Callable[[], object]) -> None:
        self.command: CommandSource | None = command
        self.result: Result | None = None
        self._wake = wake

    def finish(self, result: Result | None) -> None:
        """Store *result*, and wake the caller."""
        self.result = result
        self._wake()


class WriteInbox:
    """Passes the writes of other threads to *node*. Each thread waits for its write, which bounds the queue."""

    def __init__(self, node: LocalNode) -> None:
        self._node: Final = node
        self._token: Final = trio.lowlevel.current_trio_token()
        # A signal handler may interrupt and reenter ``SimpleQueue.put``.
        self._queue: Final[SimpleQueue[ThreadWrite]] = SimpleQueue()
        self._arrival: Final = Lock()  # A write releases it.
        self._batch: Final[list[ThreadWrite]] = []
        self._is_awake = False
        self._pause = self._pause_left = 0

    def put(self, write: ThreadWrite) -> None:
        """Start *write*. Any thread may call this method."""
        self._queue.put(write)
        if not self._is_awake:
            self._wake_soon()
            return
        try:  # noqa: SIM105  # suppress is slower
            self._arrival.release()
        except RuntimeError:
            pass  # Another write has released it.

    def _wake_soon(self) -> None:
        try:
            self._token.run_sync_soon(self._wake)
        except trio.RunFinishedError:
            self._refuse_queued()

    def _wake(self) -> None:
        if not self._node.guard.is_open:
            self._refuse_queued()
            return
        self._is_awake = True
        try:
            self._node.reactor.run_now(self._batches())
        except Exception as error:
            # An error must stop this node. Raising it here would stop all nodes of the event loop.
            with suppress(RuntimeError):  # The node has stopped already.
                self._node.start_soon(_raise, error)
            self._refuse_queued()
        self._is_awake = False
        if not self._queue.empty():
            self._wake_soon()

    def _batches(self) -> Iterator[Callable[[], None]]:
        """Yield an action that starts the queued writes, and another whenever more writes follow at once."""
        queue, batch, now = self._queue, self._batch, self._node.env.clock.now
        until = now() + SLICE_NS
        while True:
            while not queue.empty():
                batch.append(queue.get())
            if not batch:
                return
            last = batch[-1]
            yield self._start_batch
            # Without a result, the write is waiting for other members or for a disk thread.
            if last.result is None or now() >= until or not self._linger():
                return

    def _linger(self) -> bool:
        """Wait briefly for another write if trio has nothing else to do, and return whether one arrived.

        This saves a round of trio's event loop per write.
        """
        if self._pause_left:
            self._pause_left -= 1
            return False
        statistics = trio.lowlevel.current_statistics()
        if statistics.tasks_runnable or statistics.run_sync_soon_queue_size:
            return False
        self._arrival.acquire(False)  # Forget the earlier writes.
        if self._queue.empty():
            self._arrival.acquire(True, LINGER_S)
        if self._queue.empty():
            self._pause = self._pause_left = min(2 * self._pause + 1, PAUSE_WRITES_MAX)
            return False
        self._pause = max(self._pause - 1, 0)
        return True

    def _start_batch(self) -> None:
        driver = self._node.driver
        while self._batch:
            write = self._batch.pop(0)
            if driver is not None and driver.is_open and (command := write.command) is not None:
                driver.start_write(command, write.finish)
            else:
                write.finish(None)

    def _refuse_queued(self) -> None:
        while self._batch:
            self._batch.pop().finish(None)
        with suppress(Empty):
            while True:
                self._queue.get_nowait().finish(None)


async def _raise(error: Exception) -> None:
    raise error
