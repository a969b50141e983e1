"""File locks, which the system releases when their process dies.

An ordinary lock belongs to one opening of a file, so it also excludes a second opening in the same process. Except on
Windows, a child process that inherits the descriptor shares the lock.

A *process lock* is never inherited, and other processes can query it without taking it. Windows has no such lock.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from struct import pack
from typing import Final

HAS_PROCESS_LOCKS: Final = sys.platform != "win32"


def find_lock_holder(fd: int) -> int | None:
    """Return the id of the process that has locked the file of *fd* exclusively. That needs Linux's ``/proc``."""
    with suppress(OSError):
        inode = os.fstat(fd).st_ino
        rows = [line.split() for line in Path("/proc/locks").read_text(encoding="ascii").splitlines()]
        # Some file systems list another device here than in ``stat``, so only the inode is compared.
        pids = {row[4] for row in rows if row[1:4] == ["FLOCK", "ADVISORY", "WRITE"] and row[5].endswith(f":{inode}")}
        if len(pids) == 1 and (pid := int(pids.pop())) > 0:
            return pid
    return None


if sys.platform == "win32":
    from huton._util.system.win32 import at_offset, check, handle_of, kernel32

    LOCKED_BYTE: Final = 1 << 40
    """Other processes cannot read a locked byte, so it lies far beyond the end of the file."""

    LOCKFILE_FAIL_IMMEDIATELY: Final = 1
    LOCKFILE_EXCLUSIVE_LOCK: Final = 2
    ERROR_LOCK_VIOLATION: Final = 33
    ERROR_NOT_LOCKED: Final = 158

    def lock_path(directory: Path, name: str = "") -> Path:
        # Windows can neither lock a directory nor replace an open file, so an empty file takes their place.
        return directory / f".{name or 'directory'}.lock"

    def open_lock(directory: Path, name: str = "") -> int:
        (directory / name).stat()
        return os.open(lock_path(directory, name), os.O_RDONLY | os.O_CREAT)

    def try_lock(fd: int, *, shared: bool = False) -> bool:
        flags = LOCKFILE_FAIL_IMMEDIATELY | (0 if shared else LOCKFILE_EXCLUSIVE_LOCK)
        return check(kernel32.LockFileEx(handle_of(fd), flags, 0, 1, 0, at_offset(LOCKED_BYTE)), ERROR_LOCK_VIOLATION)

    def lock(fd: int) -> None:
        check(kernel32.LockFileEx(handle_of(fd), LOCKFILE_EXCLUSIVE_LOCK, 0, 1, 0, at_offset(LOCKED_BYTE)))

    def unlock(fd: int) -> None:
        unlocked = kernel32.UnlockFileEx(handle_of(fd), 0, 1, 0, at_offset(LOCKED_BYTE))
        check(unlocked, ERROR_NOT_LOCKED, ERROR_LOCK_VIOLATION)

    def take_process_lock(fd: int) -> None:
        raise OSError(errno.ENOTSUP, "Windows has no process locks")

    def process_lock_probe(fd: int) -> Callable[[], bool]:
        return lambda: False

else:
    import fcntl

    def lock_path(directory: Path, name: str = "") -> Path:
        """Return the path that ``open_lock`` opens."""
        return directory / name

    def open_lock(directory: Path, name: str = "") -> int:
        """Return a descriptor with which to lock *directory*, or its existing file or subdirectory *name*."""
        return os.open(lock_path(directory, name), os.O_RDONLY | (0 if name else os.O_DIRECTORY))

    def try_lock(fd: int, *, shared: bool = False) -> bool:
        """Lock *fd*, which must hold no lock yet. Return False if another lock conflicts."""
        try:
            fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def lock(fd: int) -> None:
        """Wait for an exclusive lock on *fd*, which must hold no lock yet."""
        fcntl.flock(fd, fcntl.LOCK_EX)

    def unlock(fd: int) -> None:
        """Release the lock on *fd*, if it holds one."""
        fcntl.flock(fd, fcntl.LOCK_UN)

    def take_process_lock(fd: int) -> None:
        """Lock *fd* until this process closes any descriptor of that file. Raise ``OSError`` if it is locked."""
        fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def process_lock_probe(fd: int) -> Callable[[], bool]:
        """Return a function that tells whether another process holds the process lock on *fd*."""
        return lambda: fcntl.fcntl(fd, fcntl.F_GETLK, _LOCK_QUERY)[_LOCK_TYPE] == _WRITE_LOCKED

    def _pack_lock(kind: int) -> bytes:
        """Return a ``struct flock`` for the whole file. Linux puts the lock's type first, and the BSDs fourth."""
        return pack("hhqqi4x", kind, 0, 0, 0, 0) if sys.platform == "linux" else pack("qqihh8x", 0, 0, 0, kind, 0)

    _LOCK_QUERY: Final = _pack_lock(fcntl.F_RDLCK)
    _LOCK_TYPE: Final = slice(0, 2) if sys.platform == "linux" else slice(20, 22)
    _WRITE_LOCKED: Final = _pack_lock(fcntl.F_WRLCK)[_LOCK_TYPE]
