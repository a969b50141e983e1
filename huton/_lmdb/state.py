"""The replicated state in LMDB, and its readers. Each restored snapshot is stored as a new LMDB environment."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Final, NoReturn
from zlib import crc32

import lmdb

from huton._lmdb.env import HEADROOM_DIVISOR, LmdbEnvironment
from huton._lmdb.filter import KeyFilter
from huton._lmdb.log_summary import read_summary, write_summary
from huton._lmdb.reads import VALUE_HEAD, CheckedTree
from huton._lmdb.scrub import has_damage_mark, mark_damage
from huton.core.raft.types import LogSummary, Snapshot
from huton.core.storage import layout
from huton.core.storage.interface import PinnedState
from huton.core.storage.layout import STATE_PREFIX
from huton.core.storage.long_keys import (
    PLAIN_KEY_BYTES_MAX,
    GetStored,
    Item,
    expand_entry,
    get_long,
    has_long_key,
    stored_changes,
    stored_ranges,
)
from huton.core.storage.records import PAYLOAD_OFFSET, VERSION
from huton.errors import CorruptRecord, NoSpace

SUMMARY_INTERVAL_ENTRIES: Final = 4096
"""The number of new log entries after which the log summary is saved again.

The summary is cached metadata that lets startup skip older entries. Startup reads this many entries in a few
milliseconds.
"""


HEADROOM_BYTES_MIN: Final = 1 << 30
"""The headroom of a small quota. One command can write 512 MiB, which can need twice that in pages."""

WRITE_BATCH_CHANGES: Final = 512
"""The number of changes that a checkpoint takes from its source at a time. The source may pause in between."""

# A record's version and checksum. The loops that use these cannot afford a call of ``layout`` for each record.
_pack_head: Final = VALUE_HEAD.pack
_unpack_head: Final = VALUE_HEAD.unpack_from


def state_headroom(quota: int) -> int:
    """Return by how many bytes the state's memory map exceeds its *quota*.

    The headroom takes fragmentation, and the writes that were committed before the node noticed that it is full. A
    checkpoint that does not fit can never finish, because any deletion that would free pages is only written after it.
    """
    return max(quota // HEADROOM_DIVISOR, HEADROOM_BYTES_MIN)


class LmdbState:
    """The replicated state, stored in one LMDB environment.

    Restoring a snapshot replaces this object with a new ``LmdbState`` whose *generation* number is one higher.

    Attributes:
        checkpoint: the latest checkpoint's metadata. Set by ``load`` and ``write``.
        pinned_records: the open ``PinnedRecords``. Any thread may add or remove one.
        changed_keys: if this is a set, ``write`` adds the stored keys that it changes.
    """

    def __init__(self, path: Path, generation: int, map_size_bytes: int, *, is_read_only: bool = False) -> None:
        self.generation = generation
        headroom = state_headroom(map_size_bytes)
        self.environment = LmdbEnvironment(
            path, map_size_bytes, readahead=False, headroom_bytes=headroom, is_read_only=is_read_only
        )
        self.reader = LmdbStateReader(self.environment, generation)
        self.checkpoint: Snapshot
        self.pinned_records: set[PinnedRecords] = set()
        self.changed_keys: set[bytes] | None = None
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
            NoSpace: the map or the address space is full; nothing was written.
        """
        try:
            self._write(changes, snapshot)
        except NoSpace:
            # LMDB cannot reuse the pages that the latest transaction freed. An empty transaction makes them available.
            self._write((), self.checkpoint)
            self._write(changes, snapshot)

    def _write(self, changes: Iterable[tuple[bytes, bytes | None]], snapshot: Snapshot) -> None:
        seed = self.reader.checksum_seed
        prefix, key = layout.STATE_PREFIX, b""
        key_filter, added = self.reader.key_filter, []
        scrub_count, stored = key_filter.scrub_count, stored_changes(self.reader.get_slot, changes)
        key_filter.make_room(self.environment.records)
        try:
            with self.environment.write() as transaction, self._lack_of_memory_as_no_space():
                # A cursor stays on its page, so ascending keys rarely need a search from the root.
                put, delete = transaction.cursor().put, transaction.delete
                while batch := list(islice(stored, WRITE_BATCH_CHANGES)):
                    for key, value in batch:
                        if value is None:
                            delete(prefix + key)
                        else:
                            put(prefix + key, _pack_head(VERSION, crc32(value, crc32(key, seed))) + value)
                    added.append([key for key, value in batch if value is not None])
                    key_filter.add(added[-1])
                    if self.changed_keys is not None:
                        self.changed_keys.update([key for key, _ in batch])
                put(layout.CHECKPOINT_KEY, layout.encode_checkpoint(self._salt, snapshot))
        except CorruptRecord:
            if not has_damage_mark(self.environment):  # A failed read of a slot has marked the exact place.
                mark_damage(self.environment, prefix + key)
            raise
        if key_filter.scrub_count != scrub_count:
            for keys in added:
                key_filter.add(keys)
        self.checkpoint = snapshot
        self.reader.cluster_time = snapshot.stamp

    @contextmanager
    def _lack_of_memory_as_no_space(self) -> Iterator[None]:
        """LMDB keeps the new pages in memory. Before the commit, a failure to allocate them leaves the file intact."""
        try:
            yield
        except MemoryError, lmdb.MemoryError:
            cause = "the address space (ulimit -v) has no room for the new pages"
            raise NoSpace(f"{self.environment.path}: {cause}; nothing was written") from None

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

    def pin_records(self) -> PinnedRecords:
        """Return the records of the latest checkpoint. The caller must close them."""
        return PinnedRecords(self, self._salt)


class PinnedRecords:
    """The stored records of the latest checkpoint of *state*, which can be read repeatedly and from any thread.

    Until ``close``, LMDB cannot reuse their pages, and the storage keeps *state* even if a snapshot replaces it.

    Attributes:
        snapshot: the checkpoint's metadata.
    """

    def __init__(self, state: LmdbState, salt: int) -> None:
        self._state = state
        self._transaction, self._tree = state.reader.begin()
        state.pinned_records.add(self)
        try:
            record = self._transaction.get(layout.CHECKPOINT_KEY)
            if record is None:
                raise CorruptRecord("state: checkpoint is missing")
            self._checkpoint_record = record
            self.snapshot = layout.decode_checkpoint(salt, record)
            self._count: int = self._transaction.stat()["entries"]
        except BaseException as error:
            self.close()
            if isinstance(error, lmdb.Error):
                raise state.environment.translate_error(error) from error
            raise

    def scan(self, start: bytes = layout.CHECKPOINT_KEY) -> Iterator[tuple[bytes, bytes]]:
        """Verify and yield the keys and records from the key *start* on. By default, yield and count them all.

        Raises:
            CorruptRecord: a checksum fails, keys are out of order, or records are missing. A corrupt page can
                duplicate, omit or reorder records that are individually valid.
        """
        environment, seed = self._state.environment, self._state.reader.checksum_seed
        environment.check_open()
        if self not in self._state.pinned_records:
            raise ValueError("the snapshot is closed")
        is_whole, count = start == layout.CHECKPOINT_KEY, 1
        if is_whole:
            yield start, self._checkpoint_record
        first = b"" if is_whole else start.removeprefix(STATE_PREFIX)
        for key, value in _scan_stored(environment, self._tree, first, None, reverse=False):
            count += 1
            yield STATE_PREFIX + key, layout.encode_value(seed, key, value)
        if is_whole and count != self._count:
            raise CorruptRecord(f"state: the tree is damaged: expected {self._count} records, found {count}")

    def close(self) -> None:
        """End the read transaction. Idempotent."""
        if self in self._state.pinned_records:
            self._state.environment.end_read(self._transaction)
            self._state.pinned_records.discard(self)


def open_state(
    path: Path,
    generation: int,
    map_size_bytes: int,
    salt: int,
    check: Callable[[LmdbEnvironment, int], None] = lambda environment, salt: None,
    *,
    is_read_only: bool = False,
) -> LmdbState:
    """Open the state in the directory *path*, run *check* on it, and load its checkpoint metadata.

    Raises:
        CorruptRecord: the state is corrupt or belongs to another cluster. The environment is closed again.
    """
    state = LmdbState(path, generation, map_size_bytes, is_read_only=is_read_only)
    try:
        check(state.environment, salt)
        state.load(salt)
    except BaseException:
        state.environment.close()
        raise
    return state


class LmdbStateReader:
    """A ``LiveState`` that uses a separate read transaction for each call.

    A read that meets damage raises ``CorruptRecord``, and leaves a marker for the next start.

    An unfinished scan keeps its transaction open, which prevents page reuse until the scan is dropped.

    Attributes:
        generation: the number N of the state's directory, ``state.N``.
        pins: the number of open pinned views.
        key_filter: the keys that the latest checkpoint may contain.
        cluster_time: see ``StateReader``.
    """

    def __init__(self, environment: LmdbEnvironment, generation: int) -> None:
        self.environment = environment
        self.generation = generation
        self.pins = 0
        self.key_filter = KeyFilter()
        self.cluster_time = 0
        # A placeholder for the checksum seed. Bootstrap sets the real seed, and there is nothing to read before then.
        self.checksum_seed = layout.DEFAULT_SALT
        self._tree: CheckedTree | None = None

    def get(self, key: bytes) -> bytes | None:
        if len(key) > PLAIN_KEY_BYTES_MAX:
            with self._stored_records() as get_stored:
                return get_long(get_stored, key)
        # This method takes most of the time of a local read, so it avoids a ``with`` block and, for a valid record, the
        # call of ``decode_value``. The transaction ends when its only reference is dropped.
        transaction: lmdb.Transaction[bytes] | None
        try:
            transaction = self.environment.lmdb.begin()
            record = transaction.get(STATE_PREFIX + key)
            if record is None:
                if not self.key_filter.may_contain(key):
                    return None
                tree = self._tree
                if (tree is None or tree.transaction != transaction.id()) and not (tree := self._open(transaction)):
                    return self.get(key)
                tree.check_absent(STATE_PREFIX + key)
                return None
            value = record[PAYLOAD_OFFSET:]
            if value and _unpack_head(record) == (VERSION, crc32(value, crc32(key, self.checksum_seed))):
                return value
            return layout.decode_value(self.checksum_seed, key, record)
        except BaseException as error:
            transaction = None  # The traceback would keep it open.
            _raise_read_error(self.environment, STATE_PREFIX + key, error)

    get_cached = get

    def get_slot(self, slot: bytes) -> bytes | None:
        """Return an entry of the tree of long keys. See ``huton.core.storage.long_keys``."""
        with self._stored_records() as get_stored:
            return get_stored(slot)

    @contextmanager
    def _stored_records(self) -> Iterator[GetStored]:
        """Provide a function that reads the records of one transaction."""
        transaction, tree = self.begin()

        def get_stored(key: bytes) -> bytes | None:
            try:
                return _get_checked(transaction, tree, self.checksum_seed, key)
            except (lmdb.Error, CorruptRecord) as error:
                _raise_read_error(self.environment, STATE_PREFIX + key, error)

        try:
            yield get_stored
        finally:
            self.environment.end_read(transaction)

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        self.environment.check_open()
        return chain.from_iterable(self._batches(start, stop, reverse))

    def _batches(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[list[Item]]:
        transaction, tree = self.begin()
        try:
            yield from _batches(self.environment, tree, start, stop, reverse)
        finally:
            self.environment.end_read(transaction)

    def begin(self) -> tuple[lmdb.Transaction[bytes], CheckedTree]:
        """Begin a read transaction. Its tree is valid until the transaction ends."""
        try:
            while True:
                transaction, tree = self.environment.lmdb.begin(), self._tree
                if (tree is not None and tree.transaction == transaction.id()) or (tree := self._open(transaction)):
                    return transaction, tree
        except lmdb.Error as error:
            raise self.environment.translate_error(error) from error

    def _open(self, transaction: lmdb.Transaction[bytes]) -> CheckedTree | None:
        """Cache and return the tree of *transaction*. Return None if the caller must begin a newer transaction."""
        pages = self.environment.pages(transaction)
        tree = self._tree = None if pages is None else CheckedTree(pages, self.checksum_seed)
        return tree

    def pin(self) -> PinnedState:
        self.environment.check_open()
        return _PinnedState(self)


class _PinnedState:
    """A point-in-time view of the state, backed by one read transaction. LMDB cannot reuse the pages that it shows."""

    def __init__(self, state: LmdbStateReader) -> None:
        self.cluster_time = state.cluster_time
        self._state = state
        self._transaction: lmdb.Transaction[bytes] | None
        self._transaction, self._tree = state.begin()
        state.pins += 1

    def get(self, key: bytes, is_slot: bool = False) -> bytes | None:
        if len(key) > PLAIN_KEY_BYTES_MAX and not is_slot:
            return get_long(partial(self.get, is_slot=True), key)
        transaction = self._require_transaction()
        try:
            return _get_checked(transaction, self._tree, self._state.checksum_seed, key)
        except lmdb.BadTxnError as error:
            raise CorruptRecord("state: an earlier read of this point-in-time view met a damaged page") from error
        except (lmdb.Error, CorruptRecord) as error:
            self._require_transaction()
            _raise_read_error(self._state.environment, STATE_PREFIX + key, error)

    get_cached = get

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        self._require_transaction()
        return chain.from_iterable(self._batches(start, stop, reverse))

    def _batches(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[list[Item]]:
        self._require_transaction()
        for items in _batches(self._state.environment, self._tree, start, stop, reverse):
            yield items
            if self._transaction is None:
                self._require_transaction()  # LMDB may have reused the pages.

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


def _get_checked(transaction: lmdb.Transaction[bytes], tree: CheckedTree, seed: int, key: bytes) -> bytes | None:
    record = transaction.get(STATE_PREFIX + key)
    if record is None:
        tree.check_absent(STATE_PREFIX + key)
        return None
    return layout.decode_value(seed, key, record)


def _scan_stored(
    environment: LmdbEnvironment, tree: CheckedTree, start: bytes, stop: bytes | None, reverse: bool
) -> Iterator[Item]:
    return chain.from_iterable(_batches(environment, tree, start, stop, reverse, as_stored=True))


def _batches(
    environment: LmdbEnvironment,
    tree: CheckedTree,
    start: bytes,
    stop: bytes | None,
    reverse: bool,
    *,
    as_stored: bool = False,
) -> Iterator[list[Item]]:
    """Yield the state's keys and values in the range ``start <= key < stop``, in lists.

    Args:
        as_stored: yield the slots and entries of ``huton.core.storage.long_keys`` instead of the long keys.
    """
    ranges = [(start, stop)] if as_stored else stored_ranges(start, stop)
    for low, high in reversed(ranges) if reverse else ranges:
        first, end = STATE_PREFIX + low, layout.STATE_STOP if high is None else STATE_PREFIX + high
        last = None
        try:
            for items in tree.batches(first, end, reverse):
                if as_stored or not has_long_key(items):
                    last = items[-1][0]
                    yield items
                    environment.check_open()
                    continue
                scan_stored = partial(_scan_stored, environment, tree, reverse=reverse)
                for last, value in items:
                    is_long = len(last) > PLAIN_KEY_BYTES_MAX
                    for item in expand_entry(scan_stored, value, start, stop) if is_long else [(last, value)]:
                        yield [item]
                        environment.check_open()
        except CorruptRecord:
            if not has_damage_mark(environment):  # The scan of a branch's children may have marked the exact place.
                mark_damage(environment, STATE_PREFIX + last if last else end if reverse else first)
            raise


def _raise_read_error(environment: LmdbEnvironment, key: bytes, error: BaseException) -> NoReturn:
    """Raise huton's form of the *error* from a lookup of LMDB's *key*, and mark any damage."""
    translated = environment.translate_error(error) if isinstance(error, lmdb.Error) else error
    if isinstance(translated, CorruptRecord):
        mark_damage(environment, key)
    raise translated
