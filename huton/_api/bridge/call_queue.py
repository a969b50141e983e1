"""Pass callbacks to an event loop in another thread, with one wakeup for all that arrive before the loop runs them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable


class CallQueue:
    """A queue of callbacks that any thread may add to, and that one event loop runs in order.

    trio and asyncio write to a socket for each callback from another thread. Each write releases the GIL, so two busy
    event loops would take turns after every call, and both would stall. This queue writes once per batch instead.

    The queue needs no lock, so a signal handler may use it too. It holds one callback per pending call, so the number
    of callers limits its size.

    Args:
        call_soon: the loop's thread-safe function for scheduling a callback. It raises ``RuntimeError`` if the loop has
            stopped.
    """

    def __init__(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._call_soon = call_soon
        self._callbacks: deque[Callable[[], object]] = deque()
        # The number of the next batch to start, and of the latest batch that is known to be scheduled.
        self._next_batch = 0
        self._scheduled_batch = -1

    def put(self, callback: Callable[[], object]) -> None:
        """Make the loop run *callback*.

        Raises:
            RuntimeError: the loop has stopped without running *callback*.
        """
        self._callbacks.append(callback)
        batch = self._next_batch
        if self._scheduled_batch == batch:
            return
        try:
            self._call_soon(self._run_batch)
        except RuntimeError:
            try:
                self._callbacks.remove(callback)
            except ValueError:
                return  # The loop's last batch has run the callback.
            raise
        # This comes last, so that an interrupt or a race between threads can only cause an extra wakeup.
        self._scheduled_batch = batch

    def _run_batch(self) -> None:
        self._next_batch += 1
        callbacks = self._callbacks
        try:
            for _ in range(len(callbacks)):
                callbacks.popleft()()
        except BaseException:
            self._call_soon(self._run_batch)  # asyncio can continue after a KeyboardInterrupt.
            raise
