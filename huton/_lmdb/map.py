"""An LMDB map that grows with its data, for a process with a limited address space (``ulimit -v``).

Windows always needs it, because a file there is as long as its map. Closing the map removes the file's unused end.

LMDB grows a map by replacing it, which ends all read transactions. The writer therefore grows the map between two
commits, and only if every reader is on the latest commit. Each reader then gets a new transaction with the same
contents. Growth starts long before the map is full, so a write rarely has to wait for an older reader.

Readers lock the map against growth. The main thread has its own lock, because a signal handler can interrupt its read
and then wait for a node's threads, which must still be able to read, write and close the map.

Other processes map the file themselves (``huton._lmdb.mapped``), and are not affected.
"""

from __future__ import annotations

import mmap
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path
from threading import Lock, RLock, get_ident, main_thread  # noqa: TID251  # starts no thread
from time import monotonic, sleep  # noqa: TID251  # waits for real threads
from typing import Any, Final, Self

import lmdb

from huton._util.system.files import free_disk_bytes
from huton._util.system.forks import hold_during_forks, real_pid
from huton._util.system.mappings import MAP_EXTENDS_FILE, can_map, free_address_space

SPARE_BYTES: Final = 128 << 20
"""A map grows when its unused part is smaller than this, or than half of its used part."""

READERS_TIMEOUT_S: Final = 5.0
"""How long a write to a full map waits for the readers of earlier commits. It then fails as if the disk were full."""

READERS_POLL_S: Final = 0.01
"""How often such a write checks the readers, and how long any attempt to grow waits for the main thread's read."""

URGENT_MARGIN: Final = 1 / 16
"""The share of the address space that remains free even if a write does not fit."""


def initial_map_bytes(file_bytes: int, bytes_max: int) -> int:
    """Return the size at which to map a file. This is *bytes_max* where a large map costs nothing."""
    if MAP_EXTENDS_FILE:
        return min(bytes_max, _whole_pages(file_bytes))  # The first write grows the map.
    free = free_address_space()
    if free == sys.maxsize or bytes_max <= free // 16:
        return bytes_max
    return min(bytes_max, _whole_pages(file_bytes + min(2 * SPARE_BYTES, max(0, free - file_bytes) // 3)))


def trim_file(file: Path, size: int) -> None:
    """Cut *file* back to *size* bytes, if its map has extended it. The map must be closed."""
    if MAP_EXTENDS_FILE:
        with suppress(OSError):
            os.truncate(file, size)


def _whole_pages(size: int) -> int:
    return size + -size % mmap.PAGESIZE


class GrowthBlocked(lmdb.MapFullError):
    """The map is full, and a reader keeps it from growing. The message describes that reader."""


class GrowingMap:
    """Stands in for *environment*, and grows the map of its *file* up to *bytes_max*. Thread-safe.

    Args:
        margin: the share of the process's address space that growth leaves for other uses.
    """

    def __init__(self, environment: lmdb.Environment, file: Path, bytes_max: int, margin: float) -> None:
        self._environment, self._file = environment, file
        # Set by a commit. The size that a damaged file reports before that must not decide where the file is cut.
        self._committed_bytes: int | None = None
        self._bytes_max, self._margin = bytes_max, margin
        self._size: int = environment.info()["map_size"]
        self._was_full = False
        self._write_lock = Lock()
        # Reentrant, because a finalizer can end a transaction at any time.
        self._main_lock, self._others_lock = RLock(), RLock()
        self._reader_ids = count()
        # The transaction of each open reader, and whether it returns buffers.
        self._readers: dict[int, tuple[lmdb.Transaction[Any], bool]] = {}
        self._pid = real_pid()

    @property
    def lock(self) -> RLock:
        """The lock that the calling thread must hold while it accesses the map."""
        return self._main_lock if get_ident() == main_thread().ident else self._others_lock

    @property
    def capacity(self) -> int:
        """The size that the map could have now."""
        return min(self._bytes_max, self._size + free_address_space(self._margin))

    def stat(self) -> Mapping[str, Any]:
        with self.lock:
            return self._environment.stat()

    def close(self) -> None:
        """Close the map. Like LMDB's own ``close``, this also ends a read that a signal has interrupted."""
        with self._write_lock, self.lock:
            self._environment.close()
            if self._committed_bytes is not None:
                trim_file(self._file, self._committed_bytes)
                self._committed_bytes = None

    def begin(self, *, write: bool = False, buffers: bool = False) -> object:
        """Begin a transaction. A write transaction needs a ``with`` block."""
        if write:
            return self._write()
        reader = _Reader(self, next(self._reader_ids))
        with self.lock:
            self._readers[reader.number] = self._begin_read(buffers), buffers
        return reader

    def _begin_read(self, buffers: bool) -> lmdb.Transaction[Any]:
        return self._environment.begin(buffers=True) if buffers else self._environment.begin()

    def transaction_of(self, reader: int) -> lmdb.Transaction[Any]:
        """Return the transaction of *reader*, which is valid while the caller holds ``lock``."""
        if (entry := self._readers.get(reader)) is None:
            raise lmdb.Error("the transaction has ended")
        return entry[0]

    def end_reader(self, reader: int) -> None:
        if self._pid == real_pid():  # In a forked child, the lock may never be released.
            with self.lock:
                if (entry := self._readers.pop(reader, None)) is not None:
                    entry[0].abort()

    @contextmanager
    def _write(self) -> Iterator[lmdb.Transaction[bytes]]:
        with self._write_lock:
            self._grow_if_due()
            self._was_full, self._committed_bytes = False, None
            try:
                with self._environment.begin(write=True) as transaction:
                    yield transaction
            except lmdb.MapFullError:
                self._was_full = True
                raise
            self._committed_bytes = self.used_bytes()

    def used_bytes(self) -> int:
        """Return the size up to the last page that was ever used. The map must not be growing."""
        return (self._environment.info()["last_pgno"] + 1) * self._environment.stat()["psize"]

    def _grow_if_due(self) -> None:
        size = self._wanted_size()
        if MAP_EXTENDS_FILE and size > self._size:
            # Without sparse files, the unused part takes disk space too.
            size = min(size, self.used_bytes() + free_disk_bytes(self._file.parent) // 2)
        if size <= self._size:
            return
        deadline = monotonic() + READERS_TIMEOUT_S
        while (obstacle := self._try_to_grow(size)) and self._was_full:
            if monotonic() >= deadline:
                # Even a small commit would put the newer readers behind too, and the wait might never end.
                raise GrowthBlocked(obstacle)
            sleep(READERS_POLL_S)

    def _try_to_grow(self, size: int) -> str | None:
        """Grow the map to *size*, or return a description of the reader that prevents this."""
        if not self._main_lock.acquire(timeout=READERS_POLL_S):
            return "the main thread's read, which a signal handler may have interrupted"
        try:
            with self._others_lock:
                if not self._are_readers_current():
                    return "an open view or backup"
                self._remap(size)
                return None
        finally:
            self._main_lock.release()

    def _wanted_size(self) -> int:
        if self._was_full:
            urgent = self._size + min(SPARE_BYTES, free_address_space(URGENT_MARGIN))
            return min(2 * self._size, max(self.capacity, urgent), self._bytes_max)
        used = self.used_bytes()
        spare = max(SPARE_BYTES, used // 2)
        return self._size if used + spare <= self._size else min(used + 2 * spare, self.capacity)

    def _are_readers_current(self) -> bool:
        latest = self._environment.info()["last_txnid"]
        readers = self._readers.copy().items()
        return all(transaction.id() == latest for number, (transaction, _) in readers if number in self._readers)

    def _remap(self, size: int) -> None:
        size = _whole_pages(size)
        # LMDB removes the old map first, and cannot continue if the new one fails.
        if not can_map(size - self._size):
            return
        readers = self._readers.copy()
        for transaction, _ in readers.values():
            transaction.abort()
        self._environment.set_mapsize(size)
        self._size = size
        for number, (_, buffers) in readers.items():
            renewed = self._begin_read(buffers), buffers
            if number in self._readers:
                self._readers[number] = renewed


class ReadOnlyMap(GrowingMap):
    """Stands in for the read-only *environment*, which never grows, and makes a fork wait for its running calls.

    A child must close the environment before it can open the file itself, and would wait for those calls forever.
    """

    _fork_locks: Final = RLock(), RLock()
    hold_during_forks(_fork_locks[1])
    hold_during_forks(_fork_locks[0])  # A fork takes this one first, which a signal handler may already hold.

    def __init__(self, environment: lmdb.Environment, file: Path, bytes_max: int) -> None:
        super().__init__(environment, file, bytes_max, margin=0)
        self._main_lock, self._others_lock = self._fork_locks

    def close_in_child(self) -> None:
        with ExitStack() as stack:
            for lock in self._fork_locks:
                if not lock.acquire(blocking=False):
                    return  # The fork has bypassed Python's hooks.
                stack.callback(lock.release)
            self._environment.close()


class _Reader:
    """A read transaction that survives growth. Like LMDB's own, it ends when its last reference is dropped."""

    def __init__(self, owner: GrowingMap, number: int) -> None:
        self._map = owner
        self.number: Final = number

    def get(self, key: bytes) -> object:
        with self._map.lock:
            return self._map.transaction_of(self.number).get(key)

    def id(self) -> int:
        with self._map.lock:
            return self._map.transaction_of(self.number).id()

    def stat(self) -> Mapping[str, Any]:
        with self._map.lock:
            return self._map.transaction_of(self.number).stat()

    @contextmanager
    def cursor(self) -> Iterator[lmdb.Cursor[Any]]:
        """Open a cursor. It points into the map, as do its buffers, so growth waits for the end of the block."""
        with self._map.lock, self._map.transaction_of(self.number).cursor() as cursor:
            yield cursor

    def abort(self) -> None:
        self._map.end_reader(self.number)

    __del__ = abort

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.abort()
