"""A stream wrapper for the coroutines that the reactor (the node's I/O loop) runs.

See ``huton._runtime.eventloop.reactor``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from huton._runtime.eventloop.coroutines import CallbackFuture, InTask
from huton._runtime.eventloop.env import PolledSocket
from huton._runtime.eventloop.thread_guard import Closed

Receiver = Callable[[bytes | Exception], None]

Arrival = tuple[Receiver, bytes | Exception]
"""A callback that is waiting for data from a connection, paired with the data or error to pass to it."""


class PolledStream:
    """A connection that the reactor (the node's I/O loop) reads and writes without blocking.

    If the connection uses TLS or there is no poller, a trio task does the I/O instead. At most one coroutine may
    receive and one may send at a time.

    Args:
        soon: schedules a call in the current or the next reactor iteration.
        on_close: called when this object is closed.
        arrivals: holds the data that is received while the reactor polls its sockets. After the poll, the reactor
            passes the data to the waiting coroutines.

    Attributes:
        stream: the underlying trio stream.
        socket: non-blocking access to the stream; None if it cannot be polled.
        soon: the constructor argument.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        soon: Callable[[Callable[[], object]], None],
        on_close: Callable[[PolledStream], None],
        arrivals: list[Arrival],
    ) -> None:
        self.stream: Final = stream
        self.socket: PolledSocket | None = None
        self.soon: Final = soon
        self._arrivals = arrivals
        self._on_close = on_close
        self._reactor_closed = False
        self._receiver: Receiver | None = None
        # The socket callback stays set between two receives, because data rarely arrives in that gap.
        self._is_listening = False
        self._on_data: Callable[[bytes], bool] | None = None
        self._bytes_max = 0
        # Cancels a receive that runs in a task.
        self._receive_scope: trio.CancelScope | None = None
        self._is_receiving_in_task = False

    @property
    def is_receiving(self) -> bool:
        """Whether a ``receive`` or ``listen`` is waiting for data."""
        return self._receiver is not None or self._is_receiving_in_task

    def receive(self, bytes_max: int) -> Awaitable[bytes | bytearray]:
        """Return an awaitable for the next data received, up to *bytes_max* bytes.

        The result is empty if the peer closed the connection, or after ``wake``.

        Raises:
            BrokenResourceError: the connection broke.
            Closed: the node was closed.
        """
        if self.socket is None and not self._reactor_closed:
            self._is_receiving_in_task = True
            return InTask(partial(self._receive_in_task, bytes_max))
        self._bytes_max = bytes_max
        return CallbackFuture(self._start_receive)

    async def receive_each(self, bytes_max: int, on_data: Callable[[bytes | bytearray], bool]) -> bool:
        """Pass each piece of received data to *on_data*, until *on_data* returns False or the stream ends.

        The calling coroutine is not resumed in between.

        Returns:
            True if *on_data* ended the loop, False at end of stream.

        Raises:
            Exception: any error from *on_data* or ``receive``.
        """
        if self.socket is not None:
            self._on_data = on_data
            try:
                return bool(await self.receive(bytes_max))
            finally:
                self._on_data = None
        while data := await self.receive(bytes_max):
            if not on_data(data):
                return True
        return False

    def listen(self, bytes_max: int, receiver: Receiver) -> None:
        """Call *receiver* once, when the next data (up to *bytes_max* bytes) is received.

        Use this method only on a stream that can be polled, that is, if ``socket`` is not None.
        """
        self._bytes_max = bytes_max
        self._start_receive(receiver)

    def _start_receive(self, resume: Receiver) -> None:
        if self.socket is None:
            resume(Closed("this node is closed"))
            return
        self._receiver = resume
        if not self._is_listening:
            try:
                self.socket.listen(self._on_readable)
                self._is_listening = True
            except Exception as error:
                self._fail_receiver(error)

    async def _receive_in_task(self, bytes_max: int) -> bytes | bytearray:
        try:
            with trio.CancelScope() as self._receive_scope:
                return await self.stream.receive_some(bytes_max)
            return b""
        finally:
            self._is_receiving_in_task = False

    def wake(self) -> None:
        """Interrupt a pending ``receive``, which then returns b"" in the current iteration of the I/O loop.

        No data is lost: the next ``receive`` returns any data that has arrived.
        """
        if self._receiver is not None and self.socket is not None:
            resume, self._receiver = self._receiver, None
            self.soon(partial(resume, b""))
        elif self._receive_scope is not None:
            self._receive_scope.cancel()

    def _on_readable(self) -> None:
        assert self.socket is not None
        if self._receiver is None:
            self._is_listening = False
            self.socket.listen(None)
            return
        data: bytes | Exception | None
        try:
            data = self.socket.receive(self._bytes_max)
            if data and self._on_data is not None and self._on_data(data):
                return
        except Exception as error:
            # Pass the error to this receiver only: the poll also serves other connections.
            data = error
        if data is not None and self._receiver is not None:
            self._arrivals.append((self._receiver, data))
            self._receiver = None

    def _fail_receiver(self, data: Exception) -> None:
        resume, self._receiver = self._receiver, None
        assert resume is not None
        resume(data)

    async def send(self, data: bytes) -> None:
        """Send all of *data*, waiting while the socket's buffer is full.

        Raises:
            BrokenResourceError: the connection broke.
        """
        rest = self.send_now(data)
        if rest:
            await InTask(partial(self.stream.send_all, rest))

    def send_now(self, data: bytes) -> bytes | memoryview:
        """Send as much of *data* as possible without blocking, and return the rest."""
        sent = 0 if self.socket is None else self.socket.send(data)
        return b"" if sent == len(data) else memoryview(data)[sent:]

    def on_reactor_closed(self) -> None:
        """Fail the pending receive and all later ones, because the node is closed."""
        self._reactor_closed = True
        self.close()

    def close(self) -> None:
        """Stop polling. The underlying stream stays open. Idempotent."""
        self._on_close(self)
        if self.socket is not None:
            self.socket.close()
            self.socket = None
        if self._receiver is not None:
            self._fail_receiver(Closed("this node is closed"))
