"""The replicated state in LMDB, and its readers. Each restored snapshot is stored as a new LMDB environment."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path
from struct import Struct
from typing import Final
from zlib import crc32

import lmdb

from huton.errors import CorruptRecord, NoRoom
from huton.raft.types import LogSummary, Snapshot
from huton.storage import layout
from huton.storage.interface import PinnedState
from huton.storage.layout import STATE_PREFIX
from huton.storage.lmdb_env import LmdbEnvironment
from huton.storage.log_summary import read_summary, write_summary
from huton.storage.records import PAYLOAD_OFFSET, VERSION

__all__ = ["LmdbState", "LmdbStateReader", "open_state"]

SUMMARY_INTERVAL_ENTRIES: Final = 4096
"""The number of new log entries after which the log summary is saved again.

The summary is cached metadata that lets startup skip older entries. Startup reads this many entries in a few
milliseconds.
"""


HEADROOM_DIVISOR: Final = 8
"""The state's memory map is larger than its quota by quota / HEADROOM_DIVISOR, to allow for fragmentation.

Without that headroom, a checkpoint might find no contiguous free pages. That checkpoint could never finish, because any
deletion that would free pages can only be written after it.
"""

_unpack_head: Final = Struct(">BI").unpack_from  # a record's version and checksum


class LmdbState:
    """The replicated state, stored in one LMDB environment.

    Restoring a snapshot replaces this object with a new ``LmdbState`` whose *generation* number is one higher.

    Attributes:
        checkpoint: the latest checkpoint's metadata. Set by ``load`` and ``write``.
    """

    def __init__(self, path: Path, generation: int, map_size_bytes: int) -> None:
        self.generation = generation
        headroom = map_size_bytes // HEADROOM_DIVISOR
        self.environment = LmdbEnvironment(path, map_size_bytes, readahead=False, headroom_bytes=headroom)
        self.reader = LmdbStateReader(self.environment, generation)
        self.checkpoint: Snapshot
        # The index of the last log entry covered by the summary (cached log metadata) that this process last saved.
        self._summary_index = 0

    def set_salt(self, salt: int) -> None:
        """Set the cluster's ``checksum_salt``, which seeds the checksums of all records."""
        self._salt = salt
        self.reader.checksum_seed = layout.value_checksum_seed(salt)

    def load(self, salt: int) -> None:
        """Load the checkpoint metadata.

        Raises:
            CorruptRecord: the checkpoint record is corrupt or belongs to another cluster.
        """
        self.set_salt(salt)
        with self.environment.read() as transaction:
            record = transaction.get(layout.CHECKPOINT_KEY)
            if record is None:
                raise CorruptRecord("state: checkpoint is missing")
            self.checkpoint = layout.decode_checkpoint(salt, record)
        self.reader.cluster_time = self.checkpoint.stamp

    def write(self, changes: Iterable[tuple[bytes, bytes | None]], snapshot: Snapshot) -> None:
        """Write *changes* and the checkpoint metadata *snapshot* in one synced transaction.

        Raises:
            NoRoom: the map is full; nothing was written.
        """
        try:
            self._write(changes, snapshot)
        except NoRoom:
            # LMDB cannot reuse the pages that the latest transaction freed. An empty transaction makes them available.
            self._write((), self.checkpoint)
            self._write(changes, snapshot)

    def _write(self, changes: Iterable[tuple[bytes, bytes | None]], snapshot: Snapshot) -> None:
        seed = self.reader.checksum_seed
        prefix = layout.STATE_PREFIX
        with self.environment.write() as transaction:
            put, delete = transaction.put, transaction.delete
            for key, value in changes:
                if value is None:
                    delete(prefix + key)
                else:
                    put(prefix + key, layout.encode_value(seed, key, value))
            put(layout.CHECKPOINT_KEY, layout.encode_checkpoint(self._salt, snapshot))
        self.checkpoint = snapshot
        self.reader.cluster_time = snapshot.stamp

    @property
    def summary(self) -> LogSummary | None:
        """The saved metadata about older log entries, or None if it is missing or extends beyond the checkpoint."""
        found = read_summary(self.environment.path, self._salt)
        return found if found is not None and found.index <= self.checkpoint.index else None

    def save_summary(self, summary: LogSummary | None) -> None:
        """Save *summary*, the cached log metadata that speeds up startup.

        Do nothing unless *summary* extends at least ``SUMMARY_INTERVAL_ENTRIES`` log entries beyond the summary that
        was saved last.
        """
        if summary is not None and summary.index >= self._summary_index + SUMMARY_INTERVAL_ENTRIES:
            write_summary(self.environment.path, self._salt, summary)
            self._summary_index = summary.index

    def read_all(self) -> tuple[Snapshot, Iterator[tuple[bytes, bytes]]]:
        """Return the checkpoint metadata and an iterator that verifies and yields every key and record.

        Raises (also during iteration):
            CorruptRecord: a checksum fails, keys are out of order, or records are missing. A corrupt page can
                duplicate, omit or reorder records that are individually valid.
        """
        records = self._records()
        first = next(records)
        return layout.decode_checkpoint(self._salt, first[1]), chain((first,), records)

    def _records(self) -> Iterator[tuple[bytes, bytes]]:
        seed, prefix, last, count = self.reader.checksum_seed, layout.STATE_PREFIX, b"", 1
        with self.environment.read() as transaction, transaction.cursor() as cursor:
            if not cursor.first() or cursor.key() != layout.CHECKPOINT_KEY:
                raise CorruptRecord("state: checkpoint is missing")
            yield cursor.item()
            for key, record in cursor.iternext() if cursor.next() else ():
                if key <= last or key[:1] != prefix:
                    raise CorruptRecord(f"state: the tree is damaged: key {key!r} is out of order after {last!r}")
                layout.decode_value(seed, key[1:], record)
                last = key
                count += 1
                yield key, record
            expected = transaction.stat()["entries"]
        if count != expected:
            raise CorruptRecord(f"state: the tree is damaged: expected {expected} records, found {count}")


def open_state(
    path: Path,
    generation: int,
    map_size_bytes: int,
    salt: int,
    check: Callable[[LmdbEnvironment, int], None] = lambda environment, salt: None,
) -> LmdbState:
    """Open the state in the directory *path*, run *check* on it, and load its checkpoint metadata.

    Raises:
        CorruptRecord: the state is corrupt or belongs to another cluster. The environment is closed again.
    """
    state = LmdbState(path, generation, map_size_bytes)
    try:
        check(state.environment, salt)
        state.load(salt)
    except BaseException:
        state.environment.close()
        raise
    return state


class LmdbStateReader:
    """A ``LiveState`` that uses a separate read transaction for each call.

    An unfinished scan keeps its transaction open, which prevents page reuse until the scan is dropped.

    Attributes:
        generation: the number N of the state's directory, ``state.N``.
        pins: the number of open pinned views.
        cluster_time: see ``StateReader``.
    """

    def __init__(self, environment: LmdbEnvironment, generation: int) -> None:
        self.environment = environment
        self.generation = generation
        self.pins = 0
        self.cluster_time = 0
        # A placeholder for the checksum seed. Bootstrap sets the real seed, and there is nothing to read before then.
        self.checksum_seed = layout.DEFAULT_SALT

    def get(self, key: bytes) -> bytes | None:
        # This method takes most of the time of a local read, so it avoids a ``with`` block and, for a valid record, the
        # call of ``decode_value``. The transaction ends when its only reference is dropped.
        try:
            record = self.environment.lmdb.begin().get(STATE_PREFIX + key)
        except lmdb.Error as error:
            raise self.environment.translate_error(error) from error
        if record is None:
            return None
        value = record[PAYLOAD_OFFSET:]
        if value and _unpack_head(record) == (VERSION, crc32(value, crc32(key, self.checksum_seed))):
            return value
        return layout.decode_value(self.checksum_seed, key, record)

    get_cached = get

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        self.environment.check_open()
        return self._scan(start, stop, reverse)

    def _scan(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        with self.environment.read() as transaction:
            yield from _scan(transaction, self.checksum_seed, start, stop, reverse)

    def pin(self) -> PinnedState:
        self.environment.check_open()
        return _PinnedState(self)


class _PinnedState:
    """A point-in-time view of the state, backed by one read transaction. LMDB cannot reuse the pages that it shows."""

    def __init__(self, state: LmdbStateReader) -> None:
        self.cluster_time = state.cluster_time
        self._state = state
        try:
            self._transaction: lmdb.Transaction[bytes] | None = state.environment.lmdb.begin()
        except lmdb.Error as error:
            raise state.environment.translate_error(error) from error
        state.pins += 1

    def get(self, key: bytes) -> bytes | None:
        transaction = self._require_transaction()
        try:
            record = transaction.get(layout.STATE_PREFIX + key)
        except lmdb.Error as error:
            raise self._translate_error(error) from error
        return None if record is None else layout.decode_value(self._state.checksum_seed, key, record)

    get_cached = get

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self._scan(self._require_transaction(), start, stop, reverse)

    def _scan(
        self, transaction: lmdb.Transaction[bytes], start: bytes, stop: bytes | None, reverse: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        try:
            yield from _scan(transaction, self._state.checksum_seed, start, stop, reverse)
        except lmdb.Error as error:
            raise self._translate_error(error) from error

    def close(self) -> None:
        if self._transaction is not None:
            self._state.environment.end_read(self._transaction)
            self._transaction = None
            self._state.pins -= 1

    def _require_transaction(self) -> lmdb.Transaction[bytes]:
        self._state.environment.check_open()
        if self._transaction is None:
            raise ValueError("this point-in-time view of the stored data is closed")
        return self._transaction

    def _translate_error(self, error: lmdb.Error) -> Exception:
        if self._transaction is None:
            return ValueError("this point-in-time view of the stored data is closed")
        return self._state.environment.translate_error(error)


def _scan(
    transaction: lmdb.Transaction[bytes], seed: int, start: bytes, stop: bytes | None, reverse: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the state's keys and values in the range ``start <= key < stop``."""
    first = layout.STATE_PREFIX + start
    end = layout.STATE_STOP if stop is None else layout.STATE_PREFIX + stop
    with transaction.cursor() as cursor:
        if reverse:
            found = cursor.prev() if cursor.set_range(end) else cursor.last()
        else:
            found = cursor.set_range(first)
        if not found:
            return
        for key, record in cursor.iterprev() if reverse else cursor.iternext():
            if key < first if reverse else key >= end:
                return
            key = key[1:]
            yield key, layout.decode_value(seed, key, record)
