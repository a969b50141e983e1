"""Lock files whose lock can pass to another process. It lasts until the last copy of its descriptor is closed.

On Windows, the locks of ``huton._util.system.locks`` belong to one process. A lock file is instead opened in a sharing
mode that admits no second writer.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import trio

if sys.platform == "win32":
    import _winapi
    import ctypes
    import msvcrt

    from huton._util.system.win32 import INVALID_HANDLE, kernel32
else:
    import fcntl


POLL_INTERVAL_S: Final = 0.02
"""How often a process on Windows tries a lock for which it waits."""

FILE_SHARE_READ: Final = 1
OPEN_ALWAYS: Final = 4
ERROR_SHARING_VIOLATION: Final = 32


def open_locked(path: Path, set_permissions: Callable[[Path], None], *, blocking: bool) -> int | None:
    """Open or create *path*, lock it, and return its descriptor. Return None if it is locked and *blocking* is False.

    Args:
        set_permissions: called with *path* before it is locked. On Windows, a file inherits its permissions instead.
    """
    if sys.platform == "win32":
        arguments = str(path), _winapi.GENERIC_READ | _winapi.GENERIC_WRITE, FILE_SHARE_READ, None, OPEN_ALWAYS, 0, None
        while (handle := kernel32.CreateFileW(*arguments)) == INVALID_HANDLE:
            if (code := ctypes.get_last_error()) != ERROR_SHARING_VIOLATION:
                raise OSError(0, ctypes.FormatError(code), str(path), code)
            if not blocking:
                return None
            time.sleep(POLL_INTERVAL_S)
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
    fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        set_permissions(path)
        fcntl.flock(fd, fcntl.LOCK_EX if blocking else fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BaseException as error:
        os.close(fd)
        if isinstance(error, BlockingIOError):
            return None
        raise
    return fd


async def send_locks(stream: trio.SocketStream, locks: Sequence[int]) -> None:
    """Share the descriptors *locks* with the other end of a local socket. Keep them open until it has answered."""
    if sys.platform == "win32":
        await stream.socket.send(struct.pack(f"{1 + len(locks)}q", os.getpid(), *map(msvcrt.get_osfhandle, locks)))
    else:
        descriptors = socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack(f"{len(locks)}i", *locks)
        await stream.socket.sendmsg([b"\n"], [descriptors])


def receive_locks(connection: socket.socket, count: int) -> list[int]:
    """Return the *count* descriptors from ``send_locks``, or none if the connection ends first.

    Raises:
        OSError: the connection broke or, on Windows, the sender runs as another user.
    """
    if sys.platform == "win32":
        layout = struct.Struct(f"{1 + count}q")
        with connection.makefile("rb") as file:
            if len(message := file.read(layout.size)) < layout.size:
                return []
        pid, *handles = layout.unpack(message)
        sender, receiver = _winapi.OpenProcess(_winapi.PROCESS_DUP_HANDLE, False, pid), _winapi.GetCurrentProcess()
        try:
            same = _winapi.DUPLICATE_SAME_ACCESS
            copies = [_winapi.DuplicateHandle(sender, handle, receiver, 0, False, same) for handle in handles]
        finally:
            _winapi.CloseHandle(sender)
        return [msvcrt.open_osfhandle(copy, os.O_NOINHERIT) for copy in copies]
    return socket.recv_fds(connection, 1, count)[1]
