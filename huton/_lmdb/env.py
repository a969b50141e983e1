"""Open an LMDB environment and translate its errors.

The flags and their reasons:

    sync, metasync on     a commit returns only when its pages and the meta page are on disk; durability depends on it
    writemap off          a full disk causes a write error instead of SIGBUS, and wild pointers cannot corrupt the data
    lock on               readers run concurrently with a writer in another thread
    meminit on            uninitialized process memory is never written to disk
    readahead             on for the log (sequential reads), off for the state (random reads)
    max_dbs 0             a single tree; a named database would cost one more page per commit
    max_spare_txns 0      begin + get takes 0.45 us, or 0.39 us with a cached transaction: not worth a reader slot
    map_size              the whole quota, so readers need no lock; for ``ulimit -v`` and Windows, see ``lmdb_map``
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NoReturn, cast

import lmdb

from huton._lmdb.map import GrowingMap, GrowthBlocked, ReadOnlyMap, initial_map_bytes, trim_file
from huton._lmdb.pages import META_PAGES_BYTES_MAX, PageFile, has_all_pages, read_format_version
from huton._lmdb.permissions import inherit_access, inherit_access_recursively
from huton._util.fork_safety import check_fork, detect_fork, release_in_children
from huton._util.system import files
from huton._util.system.fsync import finish_synchronous_writes, sync_file
from huton._util.system.mappings import MAP_EXTENDS_FILE
from huton.errors import CorruptRecord, FormatTooNew, NoSpace, StorageError, WrongProcess

READERS_MAX: Final = 254
"""The maximum number of open read transactions, such as unfinished scans, per LMDB environment.

Opening another one raises ``StorageError``.
"""

DATA_FILE: Final = "data.mdb"

NEW_MAP_BYTES: Final = 1 << 20
"""The map size with which an environment is created."""

HEADROOM_DIVISOR: Final = 8
"""The state's map exceeds its data by at least 1/8, to allow for fragmentation: large values need contiguous pages."""

STATE_MARGIN: Final = 1 / 4
LOG_MARGIN: Final = 1 / 8
"""The shares of a limited address space that a growing map leaves free. The log must outlast the state, for deletes."""


class LmdbEnvironment:
    """An LMDB environment that raises huton's exception types.

    Args:
        path: the environment's directory.
        map_size_bytes: the maximum size of the data.
        readahead: whether the operating system should read ahead.
        headroom_bytes: extra address space that is not reported as free.
        is_read_only: whether to write no file, not even LMDB's lock file. The caller must keep writers away.

    Attributes:
        page_bytes: the environment's page size, which is that of the system that created it.
        is_open: false after ``close``, and in a forked child.
    """

    def __init__(
        self, path: Path, map_size_bytes: int, *, readahead: bool, headroom_bytes: int = 0, is_read_only: bool = False
    ) -> None:
        self.is_read_only: Final = is_read_only
        self.path = path
        self._map_size_bytes = map_size_bytes
        self._closed = False
        self._is_inherited = False
        self._failure: OSError | None = None
        file = path / DATA_FILE
        if not file.exists() or file.stat().st_size == 0:
            raise CorruptRecord(f"{file} is missing or empty")  # LMDB would silently create a new, empty database.
        if not is_read_only:
            _rewrite_meta_pages(file)
        self._map_bytes_max = map_size_bytes + headroom_bytes
        file_bytes = file.stat().st_size
        map_bytes = file_bytes if is_read_only else initial_map_bytes(file_bytes, self._map_bytes_max)
        self.lmdb = _open(path, map_bytes, readahead, is_read_only=is_read_only)
        # Accessing a mapped page beyond the end of a truncated file crashes the process.
        self.page_bytes: Final[int] = self.lmdb.stat()["psize"]
        size = (self.lmdb.info()["last_pgno"] + 1) * self.page_bytes
        if file_bytes < size and not has_all_pages(file, file_bytes // self.page_bytes):
            self.lmdb.close()
            trim_file(file, file_bytes)
            raise CorruptRecord(f"{file} is truncated: expected up to {size} bytes")
        try:
            self._fd = files.open_file(file, os.O_RDONLY)
        except OSError:
            self.lmdb.close()
            raise
        self._growing: GrowingMap | None = None
        self._lock_fd: int | None = None
        if is_read_only:
            # The lmdb package recognizes an open environment by this file's inode, so no new file may reuse that.
            with suppress(OSError):
                self._lock_fd = files.open_file(path / "lock.mdb", os.O_RDONLY)
            self._growing = ReadOnlyMap(self.lmdb, file, self._map_bytes_max)
            self.lmdb = cast("lmdb.Environment", self._growing)
        elif map_bytes < self._map_bytes_max or MAP_EXTENDS_FILE:
            margin = STATE_MARGIN if headroom_bytes else LOG_MARGIN
            self._growing = GrowingMap(self.lmdb, file, self._map_bytes_max, margin)
            self.lmdb = cast("lmdb.Environment", self._growing)
        self.is_open = True
        release_in_children(self)

    def close(self) -> None:
        self._closed = True
        self._close_file()
        if not self._is_inherited:
            self.lmdb.close()

    def close_handles(self) -> None:
        """Disable this environment in a forked child process, so that all further calls fail.

        Those calls would otherwise use the parent process's slots in LMDB's table of readers.
        """
        if isinstance(self._growing, ReadOnlyMap):
            self._growing.close_in_child()
        self._is_inherited = True
        self._growing = None
        self._close_file()
        self.lmdb = cast("lmdb.Environment", _InheritedEnvironment(self.path))

    def _close_file(self) -> None:
        if self.is_open:
            self.is_open = False
            os.close(self._fd)
            if self._lock_fd is not None:
                os.close(self._lock_fd)

    def pages(self, transaction: lmdb.Transaction[bytes]) -> PageFile | None:
        """Return the raw pages of the read *transaction*, or None if two later commits have replaced its meta page."""
        try:
            return PageFile(self.path / DATA_FILE, self._read_file, transaction.id())
        except LookupError:
            with self.read() as latest:
                if latest.id() == transaction.id():
                    raise CorruptRecord(f"{self.path / DATA_FILE}: the LMDB meta pages are damaged") from None
            return None

    def _read_file(self, size: int, offset: int) -> bytes:
        if not self.is_open:
            self.check_open()
        return files.pread(self._fd, size, offset)

    def end_read(self, transaction: lmdb.Transaction[Any]) -> None:
        """End a read transaction, unless it was inherited from the parent process."""
        detect_fork()
        if not self._is_inherited:
            transaction.abort()

    def check_open(self) -> None:
        check_fork()
        if self._is_inherited:
            raise _wrong_process_error(self.path)
        if self._closed:
            raise ValueError("the storage is closed")

    @property
    def used_bytes(self) -> int:
        """The number of bytes in use in the map, excluding freed pages."""
        stat = self.lmdb.stat()
        pages: int = stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return pages * self.page_bytes

    @property
    def records(self) -> int:
        """The number of records."""
        return int(self.lmdb.stat()["entries"])

    @property
    def disk_bytes(self) -> int:
        """The space that the file takes on the disk, without the spare end that closing removes on Windows."""
        if MAP_EXTENDS_FILE and self._growing is not None:
            with self._growing.lock:
                return self._growing.used_bytes()
        return files.allocated_bytes(self._fd)

    def free_space(self) -> int:
        """Return how many bytes can be added before the map or the file system is full."""
        return min(self._capacity - self.used_bytes, files.free_disk_bytes(self.path))

    @property
    def _capacity(self) -> int:
        """The maximum size of the data: the quota, or the part of it for which there is address space."""
        if self._growing is None:
            return self._map_size_bytes
        size = self._growing.capacity
        headroom = min(self._map_bytes_max - self._map_size_bytes, size // (HEADROOM_DIVISOR + 1))
        return min(self._map_size_bytes, size - headroom)

    @contextmanager
    def read(self) -> Iterator[lmdb.Transaction[bytes]]:
        """Open a read transaction."""
        try:
            transaction = self.lmdb.begin()
            try:
                yield transaction
            finally:
                self.end_read(transaction)
        except lmdb.Error as error:
            raise self.translate_error(error) from error

    @contextmanager
    def read_buffers(self) -> Iterator[lmdb.Transaction[memoryview]]:
        """Open a read transaction that returns memoryviews, which are valid only while it is open."""
        try:
            with self.lmdb.begin(buffers=True) as transaction:
                yield transaction
        except lmdb.Error as error:
            raise self.translate_error(error) from error

    def guarded_write[*Ts, T](self, write: Callable[[*Ts], T], *args: *Ts) -> T:
        """Call *write*, which writes to a file outside LMDB, such as the journal.

        If *write* raises a disk error, this environment rejects all later writes too.
        """
        self._check_writable()
        try:
            return write(*args)
        except OSError as error:
            self._failure = error
            raise

    def _check_writable(self) -> None:
        self.check_open()
        if self._failure is not None:
            raise OSError(self._failure.errno, f"an earlier write failed: {self._failure.strerror}", str(self.path))

    @contextmanager
    def write(self) -> Iterator[lmdb.Transaction[bytes]]:
        """Open a write transaction. It commits and syncs when the block ends, or aborts on an exception."""
        self._check_writable()
        try:
            with self.lmdb.begin(write=True) as transaction:
                yield transaction
        except lmdb.Error as error:
            raise self._record_failure(error) from error
        # LMDB writes the meta page, without which a crash undoes the commit, with ``O_DSYNC`` and no further sync.
        self.guarded_write(finish_synchronous_writes, self._fd)

    def _record_failure(self, error: lmdb.Error) -> Exception:
        """Convert *error* to the exception to raise. If it is a disk error, also reject all later writes.

        A failed sync must not be retried (rule D6 in docs/internals/disk.md).
        """
        translated = self.translate_error(error)
        if isinstance(translated, OSError):
            self._failure = translated
        return translated

    def translate_error(self, error: lmdb.Error) -> Exception:
        if self._closed:
            return ValueError("the storage is closed")
        if isinstance(error, GrowthBlocked):
            return NoSpace(f"{self.path}: the memory map cannot grow until the end of {error}; nothing was written")
        if isinstance(error, lmdb.MapFullError):
            size = self._capacity
            cause = ", and the address space is limited (ulimit -v)" if size < self._map_size_bytes else ""
            return NoSpace(f"{self.path}: the memory map of {size} bytes is full{cause}; nothing was written")
        return _translate_error(error, self.path)


class _InheritedEnvironment:
    """Replaces the parent's LMDB environment in a forked child, which must neither use nor close that environment."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __getattr__(self, name: str) -> NoReturn:
        raise _wrong_process_error(self._path)


def _wrong_process_error(path: Path) -> WrongProcess:
    return WrongProcess(f"{path} belongs to the parent process and cannot be used in a forked child")


def _rewrite_meta_pages(file: Path) -> None:
    """Rewrite LMDB's meta pages unchanged, and sync *file*, to make sure that those pages are on disk.

    A commit syncs the data pages first and the meta page last. If that last sync failed, the previous process may have
    been killed before it noticed. The meta page is then only in the page cache, and Linux does not sync it unless it is
    written again. See ``Journal.rewrite``.
    """
    with file.open("r+b", buffering=0) as stream:
        files.pwrite(stream.fileno(), files.pread(stream.fileno(), META_PAGES_BYTES_MAX, 0), 0)
        sync_file(stream.fileno(), data_only=True)


def create_environment(path: Path, map_size_bytes: int, records: dict[bytes, bytes]) -> None:
    """Create the directory *path* with a synced LMDB environment that contains *records*."""
    path.mkdir(mode=0o700)
    inherit_access(path)
    environment = _open(path, min(map_size_bytes, NEW_MAP_BYTES), readahead=True)
    try:
        with environment.begin(write=True) as transaction:
            for key, record in records.items():
                transaction.put(key, record)
        environment.sync(True)
    except lmdb.Error as error:
        raise _translate_error(error, path) from error
    finally:
        environment.close()


def _translate_error(error: lmdb.Error, path: Path) -> Exception:
    if isinstance(error, lmdb.BadValsizeError):
        return ValueError("expected a key of 1 to 500 bytes")
    if "data format" in str(error):  # The lmdb package has no exception class for this error.
        file = path / DATA_FILE
        number = read_format_version(file)
        if number is None:
            return CorruptRecord(f"{file}: the LMDB meta pages are damaged")
        return FormatTooNew(f"{file}: the installed lmdb package cannot read LMDB format {number}")
    if isinstance(error, (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError, lmdb.VersionMismatchError)):
        return CorruptRecord(f"{path}: {error}")
    if isinstance(error, lmdb.ReadersFullError):
        return StorageError(f"{path}: {error}: {READERS_MAX} scans are unfinished")
    # The remaining errors come from the operating system. Older bindings provide no code. PanicError has a
    # negative, LMDB-specific code and means that the meta page could not be written.
    code, default = getattr(error, "code", 0), errno.ENOMEM if isinstance(error, lmdb.MemoryError) else errno.EIO
    cause = files.native_error(code) if code > 0 else OSError(default, os.strerror(default))
    return OSError(cause.errno, f"{cause.strerror} ({error})", str(path))


def _open(path: Path, map_size_bytes: int, readahead: bool, *, is_read_only: bool = False) -> lmdb.Environment:
    try:
        environment = lmdb.open(
            os.fsencode(path),  # The lmdb package requires a str path to be valid UTF-8, but file names need not be.
            map_size=map_size_bytes,
            subdir=True,
            create=False,  # On Windows, the lmdb package fails to create a directory whose path is not ASCII.
            mode=0o700,
            sync=True,
            metasync=True,
            writemap=False,
            readonly=is_read_only,
            lock=not is_read_only,
            meminit=True,
            readahead=readahead,
            max_readers=READERS_MAX,
            max_dbs=0,
            max_spare_txns=0,
        )
    except lmdb.Error as error:
        translated = _translate_error(error, path)
        if isinstance(translated, OSError) and translated.errno == errno.ENOMEM:
            message = (
                f"not enough address space to map {map_size_bytes >> 20} MiB: raise the process limit (ulimit -v) "
                "or, if there is none, reduce map_size_bytes"
            )
            raise OSError(errno.ENOMEM, message, str(path)) from error
        raise translated from error
    if not is_read_only:
        inherit_access_recursively(path)  # LMDB may have just created files, which need the directory's permissions.
    return environment
