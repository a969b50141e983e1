"""Serialize a state as a snapshot for another member, and build a state from a received snapshot.

A snapshot contains records in key order, never LMDB pages, so the receiver cannot inherit a corrupt tree from the
sender. The sender reads all records and verifies the checksums, order and count before it sends anything. The
receiver appends the records to a new tree. docs/internals/formats.md, "Snapshots", specifies the format;
tests/repository/test_formats_page.py checks the code against it.

Snapshot files are synced as they grow, so other writes to the same disk never wait for more than a few MiB of them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgspec

from huton._lmdb.env import LmdbEnvironment, create_environment
from huton._lmdb.state import PinnedRecords, state_headroom
from huton._util.system import files
from huton._util.system.fsync import sync_directory, sync_file
from huton.core.raft.types import Snapshot
from huton.errors import CorruptRecord

DIGEST_BYTES: Final = 32

BLOCK_BYTES: int = 1 << 17
"""The target size of a snapshot block. Verifying one block holds the GIL for about 1 ms."""

BLOCK_BYTES_MAX: Final = 1 << 28
"""The maximum size of a snapshot block: more than ``BLOCK_BYTES`` plus the largest record."""

SYNC_INTERVAL_BYTES: Final = 1 << 22
"""The number of bytes written between syncs."""

LENGTH_BYTES: Final = 4

Record = tuple[bytes, bytes]
"""A key and its record in the state environment."""

_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(list[Record])


class FileSnapshotReader:
    """A ``SnapshotReader`` backed by a temporary file, which ``close`` deletes.

    Args:
        path: the file to create.
        snapshot: the snapshot's metadata.
        records: all records of the state, in key order.
    """

    def __init__(self, path: Path, snapshot: Snapshot, records: Iterable[Record]) -> None:
        self.snapshot = snapshot
        self._path = path
        self._file = path.open("x+b", buffering=0)
        self.size = 0
        try:
            digest = blake2b(digest_size=DIGEST_BYTES)
            unsynced = 0
            for _, block in _encode_blocks(records):
                digest.update(block)
                self._write(block)
                unsynced += len(block)
                if unsynced >= SYNC_INTERVAL_BYTES:
                    sync_file(self._file.fileno(), data_only=True)
                    unsynced = 0
            self.digest = digest.digest()
        except BaseException:
            self.close()
            raise

    def _write(self, block: bytes) -> None:
        self.size += len(block)
        rest = memoryview(block)
        while rest:
            rest = rest[self._file.write(rest) :]

    def read(self, offset: int, size: int) -> bytes:
        return files.pread(self._file.fileno(), size, offset)

    def close(self) -> None:
        self._file.close()
        files.remove_file(self._path)


class PinnedSnapshotReader:
    """A ``SnapshotReader`` that needs no file. It takes ownership of *records*.

    It encodes the records twice: first for the size and digest, and then block by block as they are read.
    """

    def __init__(self, records: PinnedRecords) -> None:
        self.snapshot = records.snapshot
        self.size = 0
        self._records = records
        # The offset and the first key of each block.
        self._offsets: list[int] = []
        self._first_keys: list[bytes] = []
        # The number and the data of the latest block. A block with a large value spans many reads.
        self._cached = -1, b""
        try:
            digest = blake2b(digest_size=DIGEST_BYTES)
            for key, block in _encode_blocks(records.scan()):
                digest.update(block)
                self._offsets.append(self.size)
                self._first_keys.append(key)
                self.size += len(block)
            self.digest = digest.digest()
        except BaseException:
            self.close()
            raise

    def read(self, offset: int, size: int) -> bytes:
        parts: list[bytes] = []
        end = min(offset + size, self.size)
        for number in range(bisect_right(self._offsets, offset) - 1, bisect_right(self._offsets, end - 1)):
            start = self._offsets[number]
            parts.append(self._block(number)[max(0, offset - start) : end - start])
        return b"".join(parts)

    def _block(self, number: int) -> bytes:
        cached_number, block = self._cached
        if cached_number != number:
            _, block = next(_encode_blocks(self._records.scan(self._first_keys[number])))
            self._cached = number, block
        return block

    def close(self) -> None:
        self._records.close()


class FileSnapshotWriter:
    """A ``SnapshotWriter`` that builds a state in a new directory.

    ``close`` deletes the directory, unless ``move`` has renamed it.

    Args:
        path: the directory to create.
        snapshot: the metadata that the sender announced.
        size: the announced size in bytes.
        digest: the announced BLAKE2b digest.
        map_size_bytes: the quota of the new state.
        check_free_space: raises if the disk has fewer than the given number of bytes free.
        check: raises if the state in a directory does not match the given metadata.
    """

    def __init__(
        self,
        path: Path,
        snapshot: Snapshot,
        size: int,
        digest: bytes,
        *,
        map_size_bytes: int,
        check_free_space: Callable[[int], None],
        check: Callable[[Path, Snapshot], None],
    ) -> None:
        self.snapshot = snapshot
        self.path = path
        self._remaining_bytes = size
        self._expected_digest = digest
        self._check_free_space = check_free_space
        self._check = check
        self._digest = blake2b(digest_size=DIGEST_BYTES)
        self._partial_block = bytearray()  # the start of an incomplete block
        self._records: list[Record] = []
        self._unsynced = 0
        self._finished = False
        create_environment(path, map_size_bytes, {})
        headroom = state_headroom(map_size_bytes)
        self._state = LmdbEnvironment(path, map_size_bytes, readahead=False, headroom_bytes=headroom)

    def write(self, data: bytes) -> None:
        if len(data) > self._remaining_bytes:
            raise CorruptRecord("the snapshot is longer than announced")
        self._remaining_bytes -= len(data)
        self._digest.update(data)
        self._partial_block += data
        for block in _pop_complete_blocks(self._partial_block):
            self._records += _decode(block)
            self._unsynced += len(block)
            if self._unsynced >= SYNC_INTERVAL_BYTES:
                self._append()

    def finish(self) -> None:
        if self._remaining_bytes or self._partial_block or self._digest.digest() != self._expected_digest:
            raise CorruptRecord("the snapshot does not match the announced size and digest")
        self._append()
        self._state.close()
        self._check(self.path, self.snapshot)
        sync_directory(self.path)
        self._finished = True

    def _append(self) -> None:
        """Write the buffered records in one synced transaction."""
        # A record larger than half a page occupies whole pages, so allow for twice the size.
        self._check_free_space(2 * self._unsynced)
        with self._state.write() as transaction, transaction.cursor() as cursor:
            _, added = cursor.putmulti(self._records, overwrite=False, append=True)
        if added != len(self._records):
            raise CorruptRecord("the snapshot's keys are not in order")
        self._records.clear()
        self._unsynced = 0

    def move(self, path: Path) -> None:
        """Durably rename the snapshot's directory to *path*."""
        if not self._finished:
            raise ValueError("only a finished snapshot can be restored")
        self._finished = False
        files.replace(self.path, path)
        sync_directory(path.parent)

    def close(self) -> None:
        self._state.close()
        self._finished = False
        files.discard_tree(self.path)


def _encode_blocks(records: Iterable[Record]) -> Iterator[tuple[bytes, bytes]]:
    """Encode *records* as length-prefixed blocks, and yield the first key of each block along with it."""
    block: list[Record] = []
    size = 0
    for record in records:
        block.append(record)
        size += len(record[0]) + len(record[1])
        if size >= BLOCK_BYTES:
            yield block[0][0], _encode(block)
            block, size = [], 0
    if block:
        yield block[0][0], _encode(block)


def _encode(records: list[Record]) -> bytes:
    encoded = _ENCODER.encode(records)
    return len(encoded).to_bytes(LENGTH_BYTES, "big") + encoded


def _pop_complete_blocks(data: bytearray) -> Iterator[bytes]:
    """Remove the complete blocks from the start of *data*, and yield them without their length prefixes.

    Raises:
        CorruptRecord: a block's length exceeds ``BLOCK_BYTES_MAX``.
    """
    offset = 0
    while len(data) >= offset + LENGTH_BYTES:
        start = offset + LENGTH_BYTES
        end = start + int.from_bytes(data[offset:start], "big")
        if end - start > BLOCK_BYTES_MAX:
            raise CorruptRecord(f"expected a snapshot block of at most {BLOCK_BYTES_MAX} bytes, got {end - start}")
        if len(data) < end:
            break
        yield bytes(data[start:end])
        offset = end
    del data[:offset]


def _decode(block: bytes) -> list[Record]:
    try:
        return _DECODER.decode(block)
    except msgspec.DecodeError as error:
        raise CorruptRecord(f"invalid snapshot block: {error}") from None
