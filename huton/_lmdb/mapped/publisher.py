"""Publish a node's recent changes in a file that other processes map; ``layout`` describes the file."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import crc32

import msgspec

from huton._lmdb.mapped.layout import (
    CHANGES_FILE,
    HEADER_BYTES,
    RECORDS_OFFSET,
    VALUES_FILE,
    encode_header,
    encode_lease,
    encode_record,
)
from huton._lmdb.permissions import inherit_access
from huton._lmdb.state import LmdbStateReader
from huton._util.system import files
from huton._util.system.locks import take_process_lock
from huton._util.system.loggers import get_logger
from huton.core.storage.overlay import Overlay
from huton.errors import StorageError

log = get_logger("huton.disk")

VALUE_BYTES_MAX: Final = 1 << 10
"""A larger value goes to a file of its own, so that a reader copies it only when it reads that key."""

PAYLOAD_BYTES: Final = 8 << 10
"""A record ends before a key that would exceed this size. With ``VALUE_BYTES_MAX``, this keeps ``RECORD_BYTES_MAX``."""

CHANGE_OVERHEAD_BYTES: Final = 6
"""The most that MessagePack adds to a key and its value."""

REFERENCE_BYTES_MAX: Final = 20
"""The largest size of an encoded reference to a large value."""

SLACK_BYTES: Final = 1 << 20
"""The records are rewritten from the overlay once they exceed twice the overlay's size by this much."""

DISK_CHECK_BYTES: Final = 4 << 20
"""The free disk space is checked whenever the files have grown by this much."""

RESERVE_BYTES: Final = 64 << 20
"""The disk space that the files leave free, in addition to that for the next checkpoint."""

Reference = tuple[int, int, int]

_encode: Final = msgspec.msgpack.Encoder().encode


class ChangePublisher:
    """Copies the changes in *overlay*, a node's in-memory write buffer, to a file that other processes read.

    The file is in the data directory *directory*. Readers trust it only while the publisher holds a POSIX record lock
    on it, which a forked child does not inherit. If the node is killed, Linux releases this lock before the node's
    ``flock`` on the data directory. Readers therefore stop trusting the file before another node can open the
    directory.

    The publisher never waits for readers, and does not know how many there are. It writes with system calls instead of
    mmap, because writing to a mapped page would kill the process if the disk is full. After an error, the publisher
    unlocks the file, and tries again at the next checkpoint.
    """

    def __init__(self, directory: Path, overlay: Overlay) -> None:
        self._path = directory / CHANGES_FILE
        self._overlay = overlay
        self._fd: int | None = None
        self._values_path = directory / VALUES_FILE
        self._values_fd: int | None = None
        self._values_end = 0
        # The size of the files when the free disk space was last checked.
        self._checked_bytes = 0
        # The value of ``Overlay.base_count`` that the records belong to.
        self._base_count = -1
        self._checksum_seed = self._generation = self._transaction = 0
        self._first_sequence = self._next_sequence = self._header_count = 0
        self._end = RECORDS_OFFSET

    def publish(self, revision: int, data_version: int, *, is_linearizable: bool, clock_offset: int = 0) -> None:
        """Make the node's current state visible to other processes. Call this before any reply reveals that state."""
        overlay = self._overlay
        has_new_base = overlay.base_count != self._base_count
        if self._fd is None and not has_new_base:
            return
        self._base_count = overlay.base_count
        try:
            if self._fd is None:
                self._create_file()
            if has_new_base or self._end + self._values_end > 2 * overlay.bytes_total + SLACK_BYTES:
                self._rewrite_records()
            elif overlay.recorded:
                self._append(overlay.recorded)
            overlay.recorded = {}
            self._header_count += 1
            header = (
                is_linearizable,
                data_version,
                self._checksum_seed,
                self._generation,
                self._transaction,
                self._first_sequence,
                self._end,
                revision,
                overlay.cluster_time,
                self._header_count,
                clock_offset,
            )
            self._write(encode_header(header), 0)
        except (OSError, StorageError) as error:
            log.warning("cannot write %s, so other processes read through the socket for now: %s", self._path, error)
            self.close()

    def publish_lease(self, ends_at: int) -> None:
        """Let other processes treat the published state as linearizable until *ends_at*."""
        if self._fd is not None:
            with suppress(OSError):  # They ask the node instead.
                self._write(encode_lease(self._header_count, ends_at), HEADER_BYTES)

    def close(self) -> None:
        """Unlock and remove the files. The node must still hold the lock of its data directory."""
        self._overlay.recorded = None
        opened = (self._fd, self._path), (self._values_fd, self._values_path)
        self._fd = self._values_fd = None
        for fd, path in opened:
            if fd is not None:
                with suppress(OSError):
                    # If the data directory was replaced, the path names another node's file.
                    if os.path.samestat(os.fstat(fd), path.stat()):
                        path.unlink()
                with suppress(OSError):
                    os.close(fd)

    def _create_file(self) -> None:
        # The file of values comes first, so that it exists by the time that a reader finds the lock.
        self._values_path.unlink(missing_ok=True)
        self._values_fd = files.open_file(self._values_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
        inherit_access(self._values_path, shared=True)
        # Each publisher has a file of its own, so its lock cannot make the file of a dead publisher look current.
        self._path.unlink(missing_ok=True)
        self._fd = files.open_file(self._path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        inherit_access(self._path, shared=True)
        take_process_lock(self._fd)
        self._checked_bytes = 0

    def _rewrite_records(self) -> None:
        """Replace all records in the file with the changes that the node currently buffers in memory."""
        base = self._overlay.base
        if not isinstance(base, LmdbStateReader):
            raise StorageError("the state is not stored in LMDB")
        with base.environment.read() as transaction:
            self._transaction = transaction.id()
        self._write(bytes(HEADER_BYTES), 0)  # This tells readers that their references are void.
        if base.generation != self._generation:  # A compaction returns the space of these files too.
            _truncate(self._fd, RECORDS_OFFSET)
            _truncate(self._values_fd, 0)
            self._checked_bytes = 0
        self._checksum_seed, self._generation = base.checksum_seed, base.generation
        # Skip a number, so that ``first_sequence`` changes even if there were no records.
        self._first_sequence = self._next_sequence = self._next_sequence + 1
        self._end, self._values_end = RECORDS_OFFSET, 0
        for changes in self._overlay.layers():
            self._append(changes)

    def _append(self, changes: Mapping[bytes, bytes | None]) -> None:
        for payload in _encode_payloads(changes, self._store_value):
            record = encode_record(self._next_sequence, payload)
            self._write(record, self._end)
            self._next_sequence += 1
            self._end += len(record)
            if self._end + self._values_end > self._checked_bytes + DISK_CHECK_BYTES:
                self._check_disk_space()

    def _check_disk_space(self) -> None:
        """Give up before the files take the space that the buffered changes need for their checkpoint."""
        self._checked_bytes = self._end + self._values_end
        if files.free_disk_bytes(self._path.parent) < 3 * self._overlay.bytes_total + RESERVE_BYTES:
            raise OSError(errno.ENOSPC, "the disk is almost full")

    def _store_value(self, value: bytes) -> Reference:
        """Append a large *value* to the file of values, and return the reference to it."""
        offset = self._values_end
        self._values_end += len(value)
        if self._end + self._values_end > self._checked_bytes + DISK_CHECK_BYTES:
            self._check_disk_space()
        _write_all(self._values_fd, value, offset)
        return offset, len(value), crc32(value)

    def _write(self, data: bytes, offset: int) -> None:
        _write_all(self._fd, data, offset)


def _write_all(fd: int | None, data: bytes, offset: int) -> None:
    assert fd is not None
    if files.pwrite(fd, data, offset) != len(data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _truncate(fd: int | None, size: int) -> None:
    assert fd is not None
    os.ftruncate(fd, size)


def _encode_payloads(changes: Mapping[bytes, bytes | None], store: Callable[[bytes], Reference]) -> Iterator[bytes]:
    batch: dict[bytes, bytes | Reference | None] = {}
    size = 0
    for key, value in changes.items():
        if batch and size + len(key) > PAYLOAD_BYTES:
            yield _encode(batch)
            batch, size = {}, 0
        value_bytes = 0 if value is None else len(value)
        if value is not None and value_bytes > VALUE_BYTES_MAX:
            batch[key], value_bytes = store(value), REFERENCE_BYTES_MAX
        else:
            batch[key] = value
        size += len(key) + value_bytes + CHANGE_OVERHEAD_BYTES
    if batch:
        yield _encode(batch)
