"""Sockets that a path names, and that only users with write access to its directory can reach.

They are Unix sockets, which Python lacks on Windows: see ``huton._util.system.loopback``.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import trio


type Listener = socket.socket | trio.socket.SocketType

SOCKET_PATH_BYTES_MAX: Final = 100
"""The maximum length of a Unix socket path, slightly below the limit of common systems. Longer paths are shortened."""

SHORT_TEMPORARY_DIRECTORIES: Final = ("/tmp", "/var/tmp")  # noqa: S108  # only as the parent of a private directory

CONNECT_TIMEOUT_S: Final = 1.0
"""The timeout for connecting to a process that is not accepting connections."""

BACKLOG: Final = 1_024


def connect(path: Path) -> socket.socket | None:
    """Connect to the socket *path*. Return None if no process is listening, and raise ``OSError`` for other errors."""
    connection = socket.socket(socket.AF_INET if sys.platform == "win32" else socket.AF_UNIX)
    connection.settimeout(CONNECT_TIMEOUT_S)
    try:
        if sys.platform == "win32":
            from huton._util.system import loopback

            loopback.connect(connection, path)
        else:
            path.stat()  # Clients poll for a missing socket, and shortening its path may write to the disk.
            with _shortened(path) as address:
                connection.connect(address)
    except OSError as error:
        connection.close()
        # A directory that was copied from Windows has an ordinary file in the place of the socket.
        if isinstance(error, FileNotFoundError | ConnectionError | TimeoutError) or error.errno == errno.ENOTSOCK:
            return None
        raise
    return connection


def listen(path: Path, set_permissions: Callable[[Path], None]) -> Listener:
    """Listen on *path*, in the place of any earlier listener. Use ``for_trio`` to accept connections.

    Args:
        set_permissions: called with the file of a Unix socket, before any client can connect.
    """
    if sys.platform == "win32":
        from huton._util.system.loopback import LoopbackListener

        return LoopbackListener(path)
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    temporary = path.with_name(f"{path.name}.{os.getpid()}")
    try:
        temporary.unlink(missing_ok=True)
        with _shortened(temporary) as address:
            listening.bind(address)
        set_permissions(temporary)
        listening.listen(BACKLOG)
        temporary.rename(path)
    except BaseException:
        listening.close()
        raise
    return listening


def for_trio(listening: Listener) -> trio.socket.SocketType:
    """Return *listening* as a trio socket."""
    import trio  # The command line starts faster without it.

    return trio.socket.from_stdlib_socket(listening) if isinstance(listening, socket.socket) else listening


def count_hung_up(descriptors: Sequence[int]) -> int:
    """Return how many of the connections *descriptors* the other side has closed, even if data is still unread."""
    if sys.platform == "win32":
        import ctypes
        import struct

        from huton._util.system.win32 import winsock

        # With no events requested in its WSAPOLLFD, a socket reports only hang-ups and errors.
        table = ctypes.create_string_buffer(b"".join([struct.pack("Phh0P", each, 0, 0) for each in descriptors]))
        return max(0, int(winsock.WSAPoll(table, len(descriptors), 0)))
    poller = select.poll()
    for descriptor in descriptors:
        poller.register(descriptor, select.POLLHUP)
    return len(poller.poll(0))


@contextmanager
def _shortened(path: Path) -> Iterator[str]:
    """Provide a name of *path* that is short enough for a Unix socket."""
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX:
        yield str(path)
        return
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if Path(f"/proc/self/fd/{directory}").exists():
            yield f"/proc/self/fd/{directory}/{path.name}"
        else:
            with _linked(path) as address:
                yield address
    finally:
        os.close(directory)


@contextmanager
def _linked(path: Path) -> Iterator[str]:
    """Provide a short name of *path*, through a link in a temporary directory that no other user can change."""
    for parent in (os.environ.get("TMPDIR", ""), *SHORT_TEMPORARY_DIRECTORIES):
        if parent and len(os.fsencode(f"{parent}/huton-12345678/d/{path.name}")) <= SOCKET_PATH_BYTES_MAX:
            with suppress(OSError):
                private = Path(tempfile.mkdtemp(prefix="huton-", dir=parent))
                break
    else:
        raise OSError(errno.ENAMETOOLONG, "too long for a socket: set TMPDIR to a short, writable directory")
    link = private / "d"
    try:
        link.symlink_to(path.parent.absolute())
        yield str(link / path.name)
    finally:
        with suppress(OSError):
            link.unlink(missing_ok=True)
            private.rmdir()


async def send_datagram(address: bytes, data: bytes) -> None:
    """Send *data* to the Unix socket *address*, and wait if its queue is full. On Windows, do nothing."""
    if sys.platform != "win32":
        import trio

        with trio.socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
            # On an unconnected socket, sending to a full queue would busy-loop instead of waiting.
            await connection.connect(address)
            await connection.send(data)
