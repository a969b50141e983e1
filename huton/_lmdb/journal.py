"""The journal: a write-ahead file that makes new log entries durable with a single sync.

An LMDB commit syncs twice: first the data pages, then the meta page. New entries therefore stay in the journal until it
is full or the log needs another kind of write. One LMDB commit then stores all of them and resets the journal.

A reset does not erase the file. Instead, it increments the journal's sequence number and chooses a new *mark*: the
bytes with which all new records are tagged. Records with an earlier mark are ignored. Marks are random, so that a
client cannot store a value that would be mistaken for a journal record.

Each record is synced before the next is written, so a crash can damage only the last record, which was never
acknowledged. A damaged record followed by an intact one indicates a disk fault and is reported.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from struct import Struct
from typing import Final
from zlib import crc32

from huton._lmdb.permissions import inherit_access
from huton._util.fork_safety import release_in_children
from huton._util.system import files
from huton._util.system.fsync import sync_file
from huton.core.storage import layout
from huton.errors import CorruptRecord

JOURNAL_SINCE: Final = 4
"""The first data format version that has a journal (a write-ahead file for new log entries).

Older versions of huton would ignore the file and miss its entries.
"""

RANDOM_MARK_SINCE: Final = 5
"""The first data format version in which journal records are tagged with random bytes, called the mark.

In earlier versions, the mark can be derived from the cluster id.
"""

MARK_BYTES: Final = 8
"""The length of a journal's mark: the random bytes that distinguish its records from those of earlier journals.

The mark's first half starts each record, and its second half seeds the record's checksum.
"""

JOURNAL_BYTES: Final = 1 << 18
"""The size of the journal (the write-ahead file), enough for about 1,000 small log entries.

When the journal is full, moving its entries to LMDB blocks writes for a few milliseconds.
"""

PREALLOCATE_CHUNK_BYTES: Final = 4096
"""The journal file is preallocated in writes of this size: one page.

Linux caches the data of a larger write or read-ahead as a single unit. Every small append and sync would then have to
process that whole unit.
"""

RECORD_BYTES_MAX: Final = JOURNAL_BYTES // 4
"""The maximum size of a journal record.

A larger batch of entries goes directly to LMDB, because writing it to the journal and again to LMDB costs too much.
"""

RECORD_HEADER: Final = Struct(">III")  # mark, payload size, checksum

_HEADER_BYTES: Final = RECORD_HEADER.size
_pack_header: Final = Struct(">4sII").pack
_pack_place: Final = Struct(">II4s").pack  # payload size, offset, mark

EncodedEntry = tuple[bytes, bytes]
"""A log entry as LMDB stores it: a pair of its key and its encoded record."""


def journal_format(version: int) -> int:
    """Return the format of the journal (the write-ahead file) in a data directory of the given *version*.

    A journal format is identified by the data directory version that introduced it. The result is 0 if *version* has no
    journal.
    """
    return RANDOM_MARK_SINCE if version >= RANDOM_MARK_SINCE else JOURNAL_SINCE if version >= JOURNAL_SINCE else 0


class Journal:
    """A node's write-ahead file, which holds the newest log entries until they are moved to LMDB.

    Args:
        path: the file.
        randbytes: returns the given number of unpredictable random bytes.

    Attributes:
        format: the data version that introduced this journal's format, or 0 if there is no journal yet.
        pending: a pair. The first item is the journal's sequence number, or 0 if there is no journal yet. The second
            holds the entries that are not in LMDB yet, by key and in order. A reset replaces the pair atomically, so
            other threads always read a consistent pair.
    """

    def __init__(self, path: Path, randbytes: Callable[[int], bytes]) -> None:
        self._path = path
        self._randbytes = randbytes
        self._fd = -1
        self.reset(0, 0)
        release_in_children(self)

    def new_mark(self, version: int) -> bytes:
        """Return new random bytes with which to tag the journal's records after the journal is next emptied.

        The tag distinguishes new records from old ones that remain in the file. The result is empty if the data format
        *version* is older than ``RANDOM_MARK_SINCE``, which introduced random tags.
        """
        return self._randbytes(MARK_BYTES) if version >= RANDOM_MARK_SINCE else b""

    def reset(self, salt: int, number: int, mark: bytes = b"") -> None:
        """Empty the journal (the write-ahead file). Its log entries must already be in LMDB, or no longer needed.

        Args:
            salt: the cluster's ``checksum_salt``.
            number: the journal's new sequence number, which the caller has already stored in LMDB.
            mark: the bytes from ``new_mark`` with which to tag new records. The caller has stored them in LMDB too.
        """
        self.pending: tuple[int, dict[bytes, bytes]] = (number, {})
        self.format = 0 if not number else RANDOM_MARK_SINCE if mark else JOURNAL_SINCE
        self._mark = mark[:4] or crc32(number.to_bytes(8, "big"), salt).to_bytes(4, "big")
        self._checksum_seed = crc32(mark[4:])
        self._end = 0
        self._recovered = b""

    def open(self, salt: int, number: int, mark: bytes, *, is_read_only: bool = False) -> None:
        """Open the journal file and load the log entries that were written under the sequence number *number*.

        Raises:
            CorruptRecord: the file is missing or corrupt.
        """
        self.reset(salt, number, mark)
        if not number:
            return
        try:
            self._fd = files.open_file(self._path, os.O_RDONLY if is_read_only else os.O_RDWR)
        except FileNotFoundError:
            raise CorruptRecord(f"{self._path} is missing") from None
        files.disable_readahead(self._fd)  # See ``PREALLOCATE_CHUNK_BYTES``.
        data = files.pread(self._fd, JOURNAL_BYTES, 0)
        if len(data) < JOURNAL_BYTES:
            raise CorruptRecord(f"{self._path} is truncated: expected {JOURNAL_BYTES} bytes, got {len(data)}")
        while (payload := self._read_record(data, self._end)) is not None:
            self.pending[1].update(layout.decode_entry_run(payload))
            self._end += RECORD_HEADER.size + len(payload)
        next_mark = data.find(self._mark, self._end + 1)
        while next_mark >= 0:
            if self._read_record(data, next_mark) is not None:
                raise CorruptRecord(
                    f"journal: the record at byte {self._end} is damaged, but the one at byte {next_mark} is intact"
                )
            next_mark = data.find(self._mark, next_mark + 1)
        self._recovered = b"" if is_read_only else data[: self._end]

    def rewrite(self) -> None:
        """Rewrite and sync the records that ``open`` found. Call this before the node acknowledges their log entries.

        The records may not be on disk: the previous process may have been killed before its sync, or the sync may have
        failed. After a failed sync, Linux keeps the data readable in its cache but treats it as written. Another sync
        therefore has no effect unless the data is written again first.

        Source: Rebello and others, "Can Applications Recover from fsync Failures?", USENIX ATC 2020.

        Raises:
            OSError: the disk failed.
        """
        if self._recovered:
            self._write(self._recovered, 0)
            self.sync()
            self._recovered = b""

    def create(self) -> None:
        """Create or recreate the journal file at its full size, filled with zeros.

        Appends then overwrite the zeros, so they neither allocate disk space nor change the file's size.
        """
        self.close_handles()
        self._fd = files.open_file(self._path, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
        inherit_access(self._path)
        for offset in range(0, JOURNAL_BYTES, PREALLOCATE_CHUNK_BYTES):
            self._write(bytes(PREALLOCATE_CHUNK_BYTES), offset)
        sync_file(self._fd)

    def append(self, items: Sequence[EncodedEntry]) -> bool:
        """Append and sync the next log entries. Return False, without writing, if they do not fit.

        Raises:
            OSError: the disk failed.
        """
        number, pending = self.pending
        payload, end = layout.encode_entry_run(items), self._end
        length = len(payload)
        size = length + _HEADER_BYTES
        if not number or size > RECORD_BYTES_MAX or end + size > JOURNAL_BYTES:
            return False
        checksum = crc32(payload, crc32(_pack_place(length, end, self._mark), self._checksum_seed))
        self._write(_pack_header(self._mark, length, checksum) + payload, end)
        self.sync()
        self._end = end + size
        pending.update(items)
        return True

    @property
    def used_bytes(self) -> int:
        """An upper bound on the size of the journal's entries that are not in LMDB yet."""
        return self._end

    def sync(self) -> None:
        """Sync the file, including data written by a previous process."""
        if self._fd >= 0:
            sync_file(self._fd, data_only=True)

    def close_handles(self) -> None:
        """Close the file and forget the pending entries. Idempotent."""
        self.pending = (0, {})
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _write(self, data: bytes, offset: int) -> None:
        written = files.pwrite(self._fd, data, offset)
        if written < len(data):
            raise OSError(f"{self._path}: only {written} of {len(data)} bytes were written")

    def _size_and_checksum(self, payload: bytes, offset: int) -> bytes:
        """Return the encoded size and checksum for a record with *payload* at byte *offset*."""
        size = len(payload).to_bytes(4, "big")
        return size + crc32(
            payload, crc32(size + offset.to_bytes(4, "big") + self._mark, self._checksum_seed)
        ).to_bytes(4, "big")

    def _read_record(self, data: bytes, offset: int) -> bytes | None:
        """Return the payload of the record at *offset*, or None if it is not an intact record of this journal."""
        head, payload_offset = data[offset : offset + RECORD_HEADER.size], offset + RECORD_HEADER.size
        if head[:4] != self._mark or len(head) < RECORD_HEADER.size:
            return None
        payload = data[payload_offset : payload_offset + int.from_bytes(head[4:8], "big")]
        return payload if self._size_and_checksum(payload, offset) == head[4:] else None
