"""Options of TCP sockets, and reads and writes by a socket's number."""

from __future__ import annotations

import errno
import os
import socket
import sys
from socket import gethostname
from typing import Final, Protocol

__all__ = [
    "REUSE_ADDRESS",
    "enable_keepalive",
    "gethostname",
    "is_missing_address",
    "no_sigpipe_flag",
    "receive_nowait",
    "send_nowait",
    "set_user_timeout",
]

REUSE_ADDRESS: Final = sys.platform != "win32"
"""Whether a listener should set ``SO_REUSEADDR``. On Windows, that option lets it bind a port that is in use."""

if sys.platform == "win32":
    import ctypes

    from huton._util.system.win32 import check, winsock

    def send_nowait(fileno: int, data: bytes | bytearray | memoryview, /) -> int:
        """Like ``os.write``, for a non-blocking socket."""
        count: int = winsock.send(ctypes.c_size_t(fileno), bytes(data), len(data), 0)
        check(count >= 0)
        return count

    def receive_nowait(fileno: int, bytes_max: int, /) -> bytes:
        """Like ``os.read``, for a non-blocking socket."""
        buffer = ctypes.create_string_buffer(bytes_max)
        count = winsock.recv(ctypes.c_size_t(fileno), buffer, bytes_max, 0)
        check(count >= 0)
        return ctypes.string_at(buffer, count)

else:
    send_nowait = os.write
    receive_nowait = os.read


class _HasOptions(Protocol):
    def setsockopt(self, level: int, option: int, value: int, /) -> None: ...


def no_sigpipe_flag(connection: socket.socket) -> int:
    """Return the flag with which ``send`` raises no SIGPIPE, or 0 if there is none, as with TLS."""
    return getattr(socket, "MSG_NOSIGNAL", 0) if type(connection) is socket.socket else 0


def set_user_timeout(connection: _HasOptions, milliseconds: int) -> None:
    """On Linux, drop *connection* if sent data stays unacknowledged or unread for this long."""
    _set_if_supported(connection, "TCP_USER_TIMEOUT", milliseconds)


def enable_keepalive(connection: _HasOptions, idle_s: int) -> None:
    """Probe *connection* after *idle_s*, and drop it if the peer stays silent for as long again."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    _set_if_supported(connection, "TCP_KEEPIDLE", idle_s)
    _set_if_supported(connection, "TCP_KEEPALIVE", idle_s)  # the name on macOS
    _set_if_supported(connection, "TCP_KEEPINTVL", idle_s // 3)
    _set_if_supported(connection, "TCP_KEEPCNT", 3)
    # Keepalive does not probe while data is unacknowledged, so give that case the same timeout.
    set_user_timeout(connection, 2_000 * idle_s)


def _set_if_supported(connection: _HasOptions, name: str, value: int) -> None:
    if hasattr(socket, name):
        connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def is_missing_address(error: OSError) -> bool:
    """Return whether listening failed with *error* because the name has no address, or this machine lacks it."""
    return isinstance(error, socket.gaierror) or error.errno == errno.EADDRNOTAVAIL
