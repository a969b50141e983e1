"""Open, read, write, rename and delete files.

Windows refuses to rename, replace or delete a file that is open or mapped, and to rename a directory that contains such
a file. Callers must therefore close a file first, on every system.

Source: Microsoft's documentation of ``FILE_RENAME_INFORMATION`` and ``DeleteFileW``.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from io import BufferedReader
from pathlib import Path
from struct import Struct
from typing import Final

STDIN_PATH: Final = Path("/dev/stdin")
"""Windows has no such file, but ``is_stream`` and ``open_from_start`` accept the name there too."""

IN_USE_TIMEOUT_S: Final = 2.0
"""How long a rename or deletion waits on Windows while a reader, such as a virus scanner, has the file open."""

AT_FDCWD: Final = -100
STATX_BTIME: Final = 0x800
STATX: Final = Struct("=I76xqI164x")  # stx_mask, and the seconds and nanoseconds of stx_btime

if sys.platform == "win32":
    import ctypes
    from ctypes.wintypes import DWORD

    from huton._util.system.win32 import at_offset, check, handle_of, kernel32

    ERROR_HANDLE_EOF: Final = 38

    def pread(fd: int, size: int, offset: int, /) -> bytes:
        """Like ``os.pread``, but the file's position is undefined afterwards."""
        buffer, count = ctypes.create_string_buffer(size), DWORD()
        check(kernel32.ReadFile(handle_of(fd), buffer, size, ctypes.byref(count), at_offset(offset)), ERROR_HANDLE_EOF)
        return ctypes.string_at(buffer, count.value)

    def pwrite(fd: int, data: bytes, offset: int, /) -> int:
        """Like ``os.pwrite``, but the file's position is undefined afterwards."""
        count = DWORD()
        check(kernel32.WriteFile(handle_of(fd), data, len(data), ctypes.byref(count), at_offset(offset)))
        return count.value

else:
    pread = os.pread
    pwrite = os.pwrite


def open_file(path: Path | str, flags: int, mode: int = 0o600, *, dir_fd: int | None = None) -> int:
    """Like ``os.open``, but line endings are never translated."""
    return os.open(path, flags | getattr(os, "O_BINARY", 0), mode, dir_fd=dir_fd)


def absolute_path(path: Path) -> Path:
    """Like ``Path.absolute``, but ``STDIN_PATH`` gets no drive on Windows."""
    return path if path == STDIN_PATH else path.absolute()


@contextmanager
def open_from_start(path: Path) -> Iterator[BufferedReader]:
    """Open the file, pipe or device *path* for reading."""
    if sys.platform == "win32" and path == STDIN_PATH:
        with open(0, "rb", closefd=False) as file:
            yield file
    else:
        with path.open("rb") as file:
            if file.seekable():
                file.seek(0)  # On macOS, /dev/stdin keeps its offset when it is opened again.
            yield file


def is_stream(path: Path) -> bool:
    """Return whether *path* can be read only once."""
    if sys.platform == "win32" and path == STDIN_PATH:
        return True
    try:
        return stat.S_IFMT(path.stat().st_mode) in (stat.S_IFIFO, stat.S_IFCHR, stat.S_IFSOCK)
    except OSError:
        return False  # The error is reported when the file is opened.


def is_same_file(path: Path, fd: int) -> bool:
    """Return whether *path* is known to name the open file *fd*. On Windows, pipes and devices all have inode 0."""
    status = path.stat()
    return os.path.samestat(status, os.fstat(fd)) and (sys.platform != "win32" or status.st_ino != 0)


def replace(source: Path, target: Path) -> None:
    """Atomically rename the file or directory *source*. If *target* exists, it must be a file."""
    _retry_while_in_use(lambda: source.replace(target))


def remove_file(path: Path) -> None:
    """Delete the file *path*, if it exists."""
    _retry_while_in_use(lambda: path.unlink(missing_ok=True))


def remove_tree(path: Path) -> None:
    """Delete the directory *path* with its contents."""
    _retry_while_in_use(lambda: shutil.rmtree(path))


def discard_tree(path: Path) -> None:
    """Delete as much as possible of the directory *path*, which need not exist."""
    if sys.platform == "win32":
        with suppress(OSError):
            remove_tree(path)
    shutil.rmtree(path, ignore_errors=True)


def _retry_while_in_use(operation: Callable[[], object]) -> None:
    if sys.platform == "win32":
        deadline = time.monotonic() + IN_USE_TIMEOUT_S
        while time.monotonic() < deadline:
            try:
                operation()
            except OSError as error:
                # A deleted file stays in its directory until its last handle is closed.
                if error.errno not in (errno.EACCES, errno.ENOTEMPTY):
                    raise
                time.sleep(0.01)
            else:
                return
    operation()


def free_disk_bytes(directory: Path) -> int:
    """Return how many bytes an unprivileged process can add to the file system of *directory*."""
    if sys.platform == "win32":
        return shutil.disk_usage(directory).free
    stats = os.statvfs(directory)
    return stats.f_bavail * stats.f_frsize


def allocated_bytes(fd: int) -> int:
    """Return the size of the file *fd* without its holes."""
    found = os.fstat(fd)
    if sys.platform == "win32":
        return found.st_size
    return min(found.st_size, found.st_blocks * 512)


def fill_holes(path: Path, ranges: list[tuple[int, int]]) -> None:
    """Allocate disk space for the byte *ranges* (start, stop) of a file, if possible. Their contents stay the same."""
    if sys.platform == "linux":
        with suppress(OSError), path.open("r+b") as file:
            for start, stop in ranges:
                os.posix_fallocate(file.fileno(), start, stop - start)


def pin_inode(path: str) -> int | None:
    """Keep new files from getting the inode number of *path*, until the returned descriptor is closed.

    Return None on Windows. An open file would block renames there, and NTFS gives a reused record a new number.
    """
    if sys.platform == "win32":
        return None
    return os.open(path, getattr(os, "O_PATH", os.O_RDONLY))


def file_id(path: Path) -> str:
    """Return a text that tells the file *path* from its copies, or "" if the system has no reliable one.

    It stays the same when the file is written, renamed, given to another owner or mounted elsewhere.
    """
    if sys.platform == "linux":
        # Linux reuses the inode numbers of deleted files, and some file systems assign new ones at each mount.
        created_ns = _creation_time_ns(path)
        return f"created {created_ns}" if created_ns else ""
    # Copies keep their creation time on Windows and macOS, but NTFS and APFS do not reuse a file's number.
    try:
        inode = path.stat().st_ino
    except OSError:
        return ""
    return f"inode {inode}" if inode else ""


def _creation_time_ns(path: Path) -> int:
    """Return when *path* was created, or 0 if that is unknown. ``os.stat`` lacks this field on Linux.

    Source: statx(2).
    """
    try:
        import ctypes  # optional in CPython, and slow to import

        statx = ctypes.CDLL(None).statx
    except ImportError, OSError, AttributeError:
        return 0
    result = ctypes.create_string_buffer(STATX.size)
    if statx(AT_FDCWD, os.fsencode(path), 0, STATX_BTIME, result):
        return 0
    mask, seconds, nanoseconds = STATX.unpack(result.raw)
    return int(seconds * 1_000_000_000 + nanoseconds) if mask & STATX_BTIME else 0


def native_error(code: int) -> OSError:
    """Return the error for a C library's *code*, which comes from ``errno``, or on Windows from ``GetLastError``."""
    if sys.platform == "win32":
        return ctypes.WinError(code)
    return OSError(code, os.strerror(code))


def disable_readahead(fd: int) -> None:
    """Ask the system to cache only those pages of *fd* that are read."""
    if sys.platform == "linux":
        with suppress(OSError):
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)


def drop_cached_pages(fd: int) -> None:
    """Ask the system to remove the synced pages of *fd* from its cache."""
    if sys.platform == "linux":
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)


def open_unnamed(directory: Path) -> int:
    """Return the descriptor of a new file in *directory* that has no name yet.

    Raises:
        OSError: the system cannot create such a file, or could not name it later.
    """
    if not hasattr(os, "O_TMPFILE") or not Path("/proc/self/fd").is_dir():
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))
    return os.open(directory, os.O_RDWR | os.O_TMPFILE, 0o600)


def link_unnamed(fd: int, path: Path) -> None:
    """Give the file *fd* from ``open_unnamed`` the name *path*."""
    # With an absolute source, the descriptor only selects linkat, which can follow the link in /proc.
    os.link(f"/proc/self/fd/{fd}", path, src_dir_fd=fd, follow_symlinks=True)


@contextmanager
def private_file(content: bytes) -> Iterator[str]:
    """Provide the path of a temporary file with the secret *content*. On Linux, the file is in memory."""
    if hasattr(os, "memfd_create") and Path("/proc/self/fd").is_dir():
        with os.fdopen(os.memfd_create("huton"), "wb") as file:
            file.write(content)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        fd, path = tempfile.mkstemp()
        try:
            with os.fdopen(fd, "wb") as file:
                file.write(content)
            yield path
        finally:
            remove_file(Path(path))
