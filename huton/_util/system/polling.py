"""Wait for sockets without trio."""

from __future__ import annotations

import select
import sys
from socket import socket
from typing import Any, Final

EPOLLIN: Final[int] = getattr(select, "EPOLLIN", 0)

MONKEY_PATCHED_MESSAGE: Final = (
    "gevent or eventlet has monkey-patched the standard library. Use real threads (gunicorn --worker-class gthread), "
    "or run `huton agent` and use it through a Redis client or HTTP"
)


def open_epoll() -> Any:
    """Return a new ``select.epoll``, or None if the system has no epoll."""
    return select.epoll() if hasattr(select, "epoll") else None


def can_run_trio() -> bool:
    """Return False if a library, such as gevent, has removed the polling interface that trio needs."""
    return sys.platform == "win32" or hasattr(select, "epoll") or hasattr(select, "kqueue")


if sys.platform == "win32":

    class SocketWaiter:
        """Waits for one socket. On Windows, ``select`` accepts a socket of any number."""

        def __init__(self, connection: socket) -> None:
            self._sockets = [connection.fileno()]

        def wait_readable(self, timeout_s: float | None) -> bool:
            return any(select.select(self._sockets, [], self._sockets, timeout_s))

        def wait_writable(self, timeout_s: float | None) -> bool:
            return any(select.select([], self._sockets, self._sockets, timeout_s))

else:

    class SocketWaiter:
        """Waits for one socket. Each method returns False on a timeout, and True if the socket is ready or broken."""

        def __init__(self, connection: socket) -> None:
            self._readable, self._writable = select.poll(), select.poll()
            self._readable.register(connection, select.POLLIN)
            self._writable.register(connection, select.POLLOUT)

        def wait_readable(self, timeout_s: float | None) -> bool:
            return self._readable.poll(timeout_s and timeout_s * 1000) != []

        def wait_writable(self, timeout_s: float | None) -> bool:
            return self._writable.poll(timeout_s and timeout_s * 1000) != []
