"""One epoll object for all connections of a node. trio waits for it as a single file descriptor.

Without epoll, as on macOS and Windows, each connection waits in its own task, which behaves the same but is slower.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import trio

from huton._util.system.polling import EPOLLIN, open_epoll
from huton._util.system.tcp import receive_nowait, send_nowait

if TYPE_CHECKING:
    from huton._runtime.eventloop.env import PolledSocket, Poller


EVENTS_MAX: Final = 256
"""The maximum number of readable connections that one poll returns. The next poll returns the others first."""

SMALL_READ_BYTES: Final = 65_536
"""The usual maximum size of one read. A connection gets larger reads only after a read has returned this many bytes.

For a larger buffer, the C library maps and unmaps memory on every read, which takes ten times as long as reading a
short message.
"""

# Cached, because they are called for every message.
_read: Final = receive_nowait
_write: Final = send_nowait


def open_poller() -> Poller:
    """Return an epoll poller, or a no-op poller on systems without epoll."""
    epoll = open_epoll()
    return _NullPoller() if epoll is None else _EpollPoller(epoll)


class _NullPoller:
    """A poller that watches no sockets, so that each connection is read by its own trio task instead."""

    def watch(self, stream: trio.abc.Stream) -> None:
        return None

    async def wait(self) -> None:
        await trio.sleep_forever()

    def poll(self, wait_s: float = 0.0) -> bool:
        return False

    def close(self) -> None:
        pass


class _EpollPoller:
    def __init__(self, epoll: Any) -> None:
        self.epoll: Final = epoll
        self._pid = os.getpid()
        self.sockets: Final[dict[int, _EpollSocket]] = {}

    def watch(self, stream: trio.abc.Stream) -> PolledSocket | None:
        # hasattr instead of a protocol check: in mypyc-compiled code, isinstance accepts only subclasses.
        fileno: int = stream.fileno() if hasattr(stream, "fileno") else -1
        if fileno >= 0:
            descriptor = self.sockets[fileno] = _EpollSocket(self, fileno)
            return descriptor
        return None

    async def wait(self) -> None:
        await trio.lowlevel.wait_readable(self.epoll.fileno())

    def poll(self, wait_s: float = 0.0) -> bool:
        events = self.epoll.poll(wait_s, EVENTS_MAX)
        for fileno, _ in events:
            # An earlier callback may have closed this socket.
            descriptor = self.sockets.get(fileno)
            if descriptor is not None:
                descriptor.notify_readable()
        return bool(events)

    def unregister(self, fileno: int) -> None:
        """Remove *fileno* from epoll. Does nothing in a forked child, which shares the parent's epoll object."""
        if os.getpid() == self._pid:
            with suppress(OSError):
                self.epoll.unregister(fileno)

    def close(self) -> None:
        self.epoll.close()


class _EpollSocket:
    """A connection that is polled by its file descriptor.

    When ``listen(None)`` removes the read callback, the socket stays registered with epoll. This saves system calls,
    and is usually harmless because most clients send nothing until they get their reply. If data does arrive while
    there is no callback, the socket is unregistered until ``listen`` sets a callback again.
    """

    __slots__ = ("_fileno", "_listener", "_poller", "_registered", "_use_large_reads")

    def __init__(self, poller: _EpollPoller, fileno: int) -> None:
        self._poller = poller
        self._fileno = fileno
        self._listener: Callable[[], None] | None = None
        self._use_large_reads = False
        self._registered = False

    def listen(self, on_readable: Callable[[], None] | None) -> None:
        self._listener = on_readable
        if on_readable is not None and not self._registered:
            self._poller.epoll.register(self._fileno, EPOLLIN)
            self._registered = True

    def notify_readable(self) -> None:
        if self._listener is None:
            self._unregister()
        else:
            self._listener()

    def receive(self, bytes_max: int) -> bytes | None:
        try:
            data = _read(
                self._fileno, bytes_max if self._use_large_reads or bytes_max < SMALL_READ_BYTES else SMALL_READ_BYTES
            )
        except BlockingIOError:
            return None
        except OSError:
            return b""  # Treat a broken connection as end of stream.
        self._use_large_reads = len(data) >= SMALL_READ_BYTES
        return data

    def send(self, data: bytes) -> int:
        try:
            return _write(self._fileno, data)
        except OSError:
            return 0  # The buffer is full or the connection broke; the fallback send reports which.

    def close(self) -> None:
        self._unregister()
        self._poller.sockets.pop(self._fileno, None)

    def _unregister(self) -> None:
        if self._registered:
            self._registered = False
            self._poller.unregister(self._fileno)
