"""Limit the memory of large incoming requests, across all connections of an event loop.

A client can start a large request and then stall, so the server reserves the full size before it reads the rest:

    reservation = get_request_budget().new_reservation()
    await reservation.acquire(size)                     # FIFO; the socket is not read meanwhile
    with reservation.read_timeout(30) as timeout:
        data = await stream.receive_some()
    ...
    reservation.release()                               # the request has been answered

A request with a reservation can always complete. While other requests are waiting for memory, clients that hold a
reservation and have sent nothing for ``IDLE_TIMEOUT_S`` are disconnected one at a time, longest idle first. No other
client is evicted.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from huton._server.common.reply_budget import SMALL_MESSAGE_BYTES

REQUEST_BYTES_MAX: Final = 256 << 20
"""The total memory that large requests may use while they are being received or executed.

Requests of up to ``SMALL_MESSAGE_BYTES`` do not count against this limit.
"""

IDLE_TIMEOUT_S: Final = 5.0
"""How long a client that has reserved memory for a large request may send nothing.

After this time, the client is disconnected if other clients are waiting for memory.
"""


class RequestBudget:
    """Tracks the memory reserved for large requests.

    Attributes:
        size: the reserved bytes.
    """

    def __init__(self) -> None:
        self.size = 0
        # For each client with a reservation: the scope of its pending read and the time it began. Oldest first.
        self._idle_since: dict[trio.CancelScope, float] = {}
        self._released = trio.Event()
        self._queue_lock = trio.Lock()

    def new_reservation(self) -> RequestReservation:
        """Return a new memory reservation for one connection. It initially holds 0 bytes."""
        return RequestReservation(self)

    async def acquire(self, size: int) -> None:
        """Wait until *size* bytes are available and reserve them. Waiters are served in FIFO order."""
        async with self._queue_lock:
            while self.size and self.size + size > REQUEST_BYTES_MAX:
                await self._wait_or_evict()
            self.size += size

    def release(self, size: int) -> None:
        """Return *size* bytes to the budget."""
        self.size -= size
        self._released.set()

    async def _wait_or_evict(self) -> None:
        """Wait for memory, and free some by disconnecting an idle client if possible.

        Of the clients that have reserved memory, the one that has been idle longest is disconnected if it has sent
        nothing for ``IDLE_TIMEOUT_S``. The wait ends when memory is released or another client reaches that timeout.
        """
        if self._released.is_set():
            self._released = trio.Event()
        now = trio.current_time()  # noqa: TID251  # as in cancel scopes
        until = now + IDLE_TIMEOUT_S
        if self._idle_since:
            longest = next(iter(self._idle_since))
            due = self._idle_since[longest] + IDLE_TIMEOUT_S
            if due > now:
                until = due
            else:
                del self._idle_since[longest]
                longest.cancel()
        with trio.move_on_at(until):
            await self._released.wait()

    @contextmanager
    def track_idle(self, timeout: trio.CancelScope) -> Iterator[None]:
        """Count a client that has reserved memory as idle for the duration of the ``with`` block.

        If the server evicts the idle client to free that memory, it cancels the cancel scope *timeout*.
        """
        self._idle_since[timeout] = trio.current_time()  # noqa: TID251  # as in cancel scopes
        try:
            yield
        finally:
            self._idle_since.pop(timeout, None)


class RequestReservation:
    """One connection's share of the request budget.

    Attributes:
        size: the reserved bytes; 0 unless a large request is in progress.
    """

    def __init__(self, budget: RequestBudget) -> None:
        self.size = 0
        self._budget = budget

    async def acquire(self, size: int) -> None:
        """Reserve memory for a request of *size* bytes, unless the request is small or enough is already reserved."""
        if size > max(SMALL_MESSAGE_BYTES, self.size):
            # Release first: two connections that each hold a reservation and wait for more would deadlock.
            self.release()
            await self._budget.acquire(size)
            self.size = size

    def release(self) -> None:
        """Release the reservation once the request is answered or abandoned. Idempotent."""
        if self.size:
            size, self.size = self.size, 0
            self._budget.release(size)

    @contextmanager
    def read_timeout(self, seconds: float) -> Iterator[trio.CancelScope]:
        """Cancel the ``with`` block after *seconds*, or earlier if the client is evicted to free memory."""
        with trio.move_on_after(seconds) as timeout:
            if self.size:
                with self._budget.track_idle(timeout):
                    yield timeout
            else:
                yield timeout


_REQUEST_BUDGET: Final[trio.lowlevel.RunVar[RequestBudget]] = trio.lowlevel.RunVar("request_budget")


def get_request_budget() -> RequestBudget:
    """Return the request budget of the current event loop."""
    try:
        return _REQUEST_BUDGET.get()
    except LookupError:
        budget = RequestBudget()
        _REQUEST_BUDGET.set(budget)
        return budget
