"""The transport interface of a Redis connection, implemented for real sockets and by the simulator."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from huton._runtime.eventloop.coroutines import CallbackFuture


class RedisTransport(Protocol):
    """Sends and receives the bytes of one Redis connection."""

    def receive(self, has_read_deadline: bool) -> Awaitable[bytes | bytearray]:
        """Return the next data from the client, or ``b""`` on disconnect, on timeout, or after ``wake``.

        After a disconnect, later calls also return ``b""``.
        """
        ...

    async def send(self, pieces: Sequence[bytes]) -> None:
        """Send *pieces*, waiting while the client is not reading. Raise an error if it has disconnected."""
        ...

    def reply_and_receive(self, reply: bytes, receiver: Callable[[bytes | Exception], None]) -> bytes | None:
        """Send a small *reply* without blocking, and arrange for *receiver* to get the next result of ``receive``.

        Returns:
            None on success. Otherwise the unsent bytes, which the caller must pass to ``send``; *receiver* is not
            called.
        """
        ...

    def watch_for_disconnect(
        self, outcome: CallbackFuture[bytes], disconnected: Callable[[], None]
    ) -> Awaitable[bytes]:
        """Wait for the awaitable *outcome*.

        If the client closes the connection meanwhile, call the callback *disconnected*.
        """
        ...

    def has_hung_up(self) -> bool:
        """Return whether the client is known to have closed the connection. This method does not wait."""
        ...

    @property
    def call_soon(self) -> Callable[[Callable[[], None]], None]:
        """A function that runs a callback, either immediately or at the end of the current batch of input."""
        ...

    def wake(self) -> None:
        """Make ``receive`` return if it is waiting for the client's next command."""
        ...
