"""Flush a file or directory to stable storage."""

from __future__ import annotations

import errno
import os
import sys
from pathlib import Path
from typing import Final

if sys.platform == "win32":
    import _winapi
    from ctypes.wintypes import HANDLE

    from huton._util.system.win32 import INVALID_HANDLE, check, kernel32

    FILE_SHARE_ALL: Final = 7
    FILE_FLAG_BACKUP_SEMANTICS: Final = 0x0200_0000

    UNSUPPORTED: Final = (1, 5, 32, 50, 87)
    """The errors for a directory that cannot be flushed: it is read-only or in use, or its file system cannot do so."""

    def sync_file(fd: int, *, data_only: bool = False) -> None:
        os.fsync(fd)

    def finish_synchronous_writes(fd: int) -> None:
        pass

    def sync_directory(path: Path, fd: int | None = None) -> None:
        access, flags = _winapi.GENERIC_WRITE, FILE_FLAG_BACKUP_SEMANTICS
        handle = kernel32.CreateFileW(str(path), access, FILE_SHARE_ALL, None, _winapi.OPEN_EXISTING, flags, None)
        if check(handle != INVALID_HANDLE, *UNSUPPORTED):
            try:
                check(kernel32.FlushFileBuffers(HANDLE(handle)), *UNSUPPORTED)
            finally:
                _winapi.CloseHandle(handle)

else:
    import fcntl

    UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)
    """The error numbers that mean a file system does not support ``F_FULLFSYNC``."""

    def sync_file(fd: int, *, data_only: bool = False) -> None:
        """Make everything written to *fd* durable.

        Args:
            fd: a file that is open for writing.
            data_only: skip metadata that is not needed to read the data back, where the platform can.

        Raises:
            OSError: the disk failed. Never retry: the kernel may have dropped the data.
        """
        # On macOS, fsync leaves the data in the drive's cache, and there is no fdatasync.
        full_sync: int | None = vars(fcntl).get("F_FULLFSYNC")  # A failing ``getattr`` formats an error.
        if full_sync is not None:
            try:
                fcntl.fcntl(fd, full_sync)
            except OSError as error:
                if error.errno not in UNSUPPORTED:
                    raise
                os.fsync(fd)
        elif data_only and hasattr(os, "fdatasync"):
            os.fdatasync(fd)
        else:
            os.fsync(fd)

    def finish_synchronous_writes(fd: int) -> None:
        """Make durable what was written to the file *fd* with ``O_DSYNC``, which macOS leaves in the drive's cache.

        *fd* may be read-only. Raises the errors of ``sync_file``.
        """
        if hasattr(fcntl, "F_FULLFSYNC"):
            sync_file(fd)

    def sync_directory(path: Path, fd: int | None = None) -> None:
        """Make the file names in the directory *path* durable. *fd* is its descriptor from ``open_lock``, if any."""
        opened = os.open(path, os.O_RDONLY | os.O_DIRECTORY) if fd is None else fd
        try:
            sync_file(opened)
        finally:
            if fd is None:
                os.close(opened)
