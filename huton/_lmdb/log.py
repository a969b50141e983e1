"""A member's Raft log, stored in LMDB and in a write-ahead file called the journal.

Older entries are in LMDB, and the newest are only in the journal (``huton._lmdb.journal``). Plain appends go to the
journal. Any other write goes to LMDB and moves the journal's entries there in the same transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing
from itertools import chain

import lmdb

from huton._lmdb.directory import JOURNAL_FILE, DataDirectory
from huton._lmdb.env import LmdbEnvironment
from huton._lmdb.journal import RANDOM_MARK_SINCE, EncodedEntry, Journal, journal_format
from huton._lmdb.verify import open_environment_tree
from huton._util.system.fsync import sync_directory
from huton.core.raft.effects import Persist
from huton.core.raft.types import DATA_VERSION, Entry, EntryKind, HardState, Index, Snapshot
from huton.core.storage import layout
from huton.core.storage.interface import LogBounds
from huton.core.storage.invariants import LogScan, check_batch, entry_configuration
from huton.errors import CorruptRecord


class LmdbLog:
    """The Raft log of a bootstrapped member, stored in LMDB and in the journal (a write-ahead file).

    Args:
        directory: the data directory, which provides the path and the data format version.
        environment: the log's LMDB environment, which also stores the node's metadata.
        randbytes: see ``Journal``.

    Attributes:
        bounds: the log's first and last position, counting the entries in both LMDB and the journal.
    """

    def __init__(
        self, directory: DataDirectory, environment: LmdbEnvironment, randbytes: Callable[[int], bytes]
    ) -> None:
        self._directory = directory
        self._environment = environment
        self._journal = Journal(directory.path / JOURNAL_FILE, randbytes)
        self._salt = 0
        self.bounds: LogBounds

    def initialize(self, salt: int, bounds: LogBounds) -> None:
        """Initialize the empty log of a newly bootstrapped member. *salt* is the cluster's ``checksum_salt``."""
        self._salt = salt
        self._journal.reset(salt, 0)
        self.bounds = bounds

    def load(self, transaction: lmdb.Transaction[bytes], salt: int) -> None:
        """Load the hard state and the log's start position, open the write-ahead file, and find the end of the log.

        Raises:
            CorruptRecord: a record is missing or corrupt.
        """
        self._salt = salt
        hard_state = layout.decode_hard_state(
            salt, require_record(transaction, layout.HARD_STATE_KEY, "log: hard state")
        )
        base = layout.decode_base(salt, require_record(transaction, layout.BASE_KEY, "log: base"))
        last_index = base.index
        with transaction.cursor() as cursor:
            if cursor.last() and cursor.key() >= layout.entry_key(Index(0)):
                last_index = layout.entry_index(cursor.key())
        self._journal.open(salt, *_current_journal(transaction, salt), is_read_only=self._directory.is_read_only)
        for key in self._journal.pending[1]:
            if layout.entry_index(key) != last_index + 1:
                raise CorruptRecord(f"journal: entry {layout.entry_index(key)} does not follow {last_index}")
            last_index = Index(last_index + 1)
        self.bounds = LogBounds(hard_state, base, last_index)

    def scan(self) -> LogScan:
        """Sync the log and scan all its entries.

        Raises:
            CorruptRecord: an entry is missing or corrupt.
        """
        self._sync_and_verify(Index(0))
        scan = LogScan(self.bounds.base)
        pending: Iterable[tuple[bytes, memoryview]] = (
            (key, memoryview(record)) for key, record in self._journal.pending[1].items()
        )
        with self._environment.read_buffers() as transaction, transaction.cursor() as cursor:
            # After a failed seek, iterating the cursor would restart at the first key.
            found = cursor.set_range(layout.entry_key(Index(0)))
            for key, record in chain(cursor.iternext() if found else (), pending):
                expected = layout.entry_key(Index(scan.last_index + 1))
                if key != expected:
                    raise CorruptRecord(
                        f"log: entry {scan.last_index + 1} is missing: found key {bytes(key)!r} instead"
                    )
                header = layout.decode_entry_header(self._salt, expected, record)
                configuration = None
                if header.kind is EntryKind.CONFIGURATION:
                    configuration = entry_configuration(layout.decode_entry(self._salt, expected, bytes(record)))
                scan.add(header.term, header.stamp, header.size, configuration)
        return scan

    def _sync_and_verify(self, first: Index) -> None:
        """Sync the journal (the write-ahead file), and verify the LMDB pages that hold the entries from *first* on."""
        self._environment.guarded_write(self._journal.rewrite)
        with open_environment_tree(self._environment) as tree:
            tree.check_pages(layout.entry_key(first))

    @property
    def journal_bytes(self) -> int:
        """The space that LMDB will need for the log entries that are still only in the write-ahead file."""
        return self._journal.used_bytes

    # ------------------------------------------------------------------ writing

    def persist(self, batch: Sequence[Persist], applied: Index) -> None:
        """Implement ``Storage.persist``. *applied* is the index of the last entry that the state includes."""
        bounds = check_batch(batch, self.bounds, applied)
        if self._directory.version < DATA_VERSION:
            self._directory.raise_version(_max_data_version(batch))
        salt = self._salt
        added = []
        for persist in batch:
            added.append(layout.encode_entries(salt, persist.first_index, persist.entries))
        if not self._add_to_journal(batch, added, bounds):
            self._commit(batch, added, bounds)
        self.bounds = bounds

    def append(self, index: Index, entry: Entry) -> bool:
        """Implement ``Storage.append``."""
        bounds = self.bounds
        if index != bounds.last_index + 1:
            raise ValueError(f"cannot append at index {index}: the log ends at {bounds.last_index}")
        if self._journal.format < RANDOM_MARK_SINCE:
            return False
        key = layout.entry_key(index)
        items = ((key, layout.encode_entry(self._salt, key, entry)),)
        if not self._environment.guarded_write(self._journal.append, items):
            return False
        self.bounds = LogBounds(bounds.hard_state, bounds.base, index)
        return True

    def _add_to_journal(self, batch: Sequence[Persist], added: Sequence[list[EncodedEntry]], bounds: LogBounds) -> bool:
        """Try to write *batch* to the journal (the write-ahead file), and return whether it was written.

        A batch that does more than append entries is never written there.
        """
        for persist in batch:
            if persist.truncate_from is not None:
                return False
        # The old and new values are usually the same objects, which tuple comparison detects without calling
        # ``__eq__``.
        if (bounds.hard_state, bounds.base) != (self.bounds.hard_state, self.bounds.base) or self._is_journal_outdated:
            return False
        items = added[0] if len(added) == 1 else list(chain.from_iterable(added))
        if not items:
            return False
        return self._environment.guarded_write(self._journal.append, items)

    @property
    def _is_journal_outdated(self) -> bool:
        """Whether the journal (the write-ahead file) has an older format than the directory's data version needs."""
        return self._journal.format < journal_format(self._directory.version)

    def _commit(self, batch: Sequence[Persist], added: Sequence[list[EncodedEntry]], bounds: LogBounds) -> None:
        """Apply the log writes in *batch* to LMDB in one transaction.

        The same transaction first stores the entries that so far were only in the journal (the write-ahead file).
        """
        number, pending = self._journal.pending
        resets_journal = bool(pending) or self._is_journal_outdated
        mark = self._journal.new_mark(self._directory.version)
        if resets_journal and number == 0:
            self._environment.guarded_write(self._journal.create)
            self._environment.guarded_write(sync_directory, self._directory.path)
        with self._environment.write() as transaction, transaction.cursor() as cursor:
            _append(cursor, list(pending.items()))
            if bounds.hard_state != self.bounds.hard_state:
                record = layout.encode_hard_state(self._salt, bounds.hard_state)
                transaction.put(layout.HARD_STATE_KEY, record)
            for persist, items in zip(batch, added, strict=True):
                if persist.truncate_from is not None:
                    _delete(cursor, persist.truncate_from)
                _append(cursor, items)
            if bounds.base != self.bounds.base:
                transaction.put(layout.BASE_KEY, layout.encode_base(self._salt, bounds.base))
                _delete(cursor, Index(0), bounds.base.index)
            if resets_journal:
                transaction.put(layout.JOURNAL_KEY, layout.encode_journal(self._salt, number + 1, mark))
        if resets_journal:
            self._journal.reset(self._salt, number + 1, mark)

    def replace(self, base: Snapshot, key: bytes, record: bytes) -> None:
        """Discard all entries, restart the log after the snapshot *base*, and write *record* at *key*.

        All of this happens in one transaction. If the term of *base* is higher than the current term, the hard state
        advances to that term with no vote.
        """
        hard_state = self.bounds.hard_state
        if base.term > hard_state.term:
            hard_state = HardState(base.term)
        number, pending = self._journal.pending
        mark = self._journal.new_mark(self._directory.version)
        with self._environment.write() as transaction, transaction.cursor() as cursor:
            transaction.put(key, record)
            transaction.put(layout.BASE_KEY, layout.encode_base(self._salt, base))
            transaction.put(layout.HARD_STATE_KEY, layout.encode_hard_state(self._salt, hard_state))
            _delete(cursor, Index(0))
            if pending:
                transaction.put(layout.JOURNAL_KEY, layout.encode_journal(self._salt, number + 1, mark))
        if pending:
            self._journal.reset(self._salt, number + 1, mark)
        self.bounds = LogBounds(hard_state, base, base.index)

    def continues_from(self, snapshot: Snapshot) -> bool:
        """Return whether *snapshot* has the index and term of a log entry, or of the position just before the log."""
        base = self.bounds.base
        if snapshot.index == base.index:
            return snapshot.term == base.term
        if not base.index < snapshot.index <= self.bounds.last_index:
            return False
        return self.read(snapshot.index, snapshot.index, 0)[0].term == snapshot.term

    def write_record(self, state: Snapshot, key: bytes, record: bytes) -> None:
        """Write *record* at *key* in the log's LMDB environment, without changing the log's entries.

        This is the alternative to ``replace`` when a snapshot is installed and the log is kept. *state* is the
        snapshot's metadata, whose index and term must match a position in the log: see ``continues_from``.
        """
        with self._environment.write() as transaction:
            transaction.put(key, record)

    def flush_journal(self) -> None:
        """Move the log entries in the journal (the write-ahead file) to LMDB.

        In LMDB, the corruption of any entry can be detected. In the journal, a corrupt last entry would be mistaken for
        a write that a crash interrupted.
        """
        if self._journal.pending[1]:
            self._commit((), (), self.bounds)

    def close(self) -> None:
        """Close the journal (the write-ahead file) without moving its entries to LMDB."""
        self._journal.close_handles()

    # ------------------------------------------------------------------ reading

    def read(self, first: Index, last: Index, bytes_max: int) -> tuple[Entry, ...]:
        """Implement ``Storage.read_log``."""
        entries: list[Entry] = []
        size = 0
        with closing(self._records_from(first)) as records:
            for index, (key, record) in enumerate(records, first):
                if key != layout.entry_key(Index(index)) or (index > last and entries):
                    break
                entry = layout.decode_entry(self._salt, key, record)
                size += len(entry.data)
                if size > bytes_max and entries:
                    break
                entries.append(entry)
        if not entries:
            raise LookupError(f"entry {first} is not in the log")
        return tuple(entries)

    def _records_from(self, first: Index) -> Generator[EncodedEntry]:
        """Yield a consistent view of the records from entry *first* onward, even during concurrent writes."""
        # Read the journal (the write-ahead file) before the LMDB transaction begins. If the transaction sees a
        # different journal sequence number, the journal was reset in between, and LMDB already contains these entries
        # or newer ones.
        number, pending = self._journal.pending
        index = first
        with self._environment.read() as transaction, transaction.cursor() as cursor:
            for item in cursor.iternext() if cursor.set_range(layout.entry_key(first)) else ():
                yield item
                index = Index(index + 1)
            if number != _current_journal(transaction, self._salt)[0]:
                return
        while (record := pending.get(layout.entry_key(index))) is not None:
            yield layout.entry_key(index), record
            index = Index(index + 1)


def _max_data_version(batch: Sequence[Persist]) -> int:
    """Return the highest data format version that a configuration entry in *batch* sets, or 1 if there is none.

    Other entries need no check: data in a new format always comes after the configuration entry that enables it.
    """
    found = [entry_configuration(entry) for persist in batch for entry in persist.entries]
    return max((configuration.version for configuration in found if configuration is not None), default=1)


def _append(cursor: lmdb.Cursor[bytes], items: list[EncodedEntry]) -> None:
    _, added = cursor.putmulti(items, overwrite=False, append=True)
    if added != len(items):
        raise CorruptRecord("log: unexpected record after the last entry")


def _delete(cursor: lmdb.Cursor[bytes], first: Index, last: Index | None = None) -> None:
    """Delete the entries from *first* to *last*, or to the end of the log if *last* is None."""
    stop = layout.ENTRIES_STOP if last is None else layout.entry_key(Index(last + 1))
    found = cursor.set_range(layout.entry_key(first))
    while found and cursor.key() < stop:
        found = cursor.delete() and bool(cursor.key())


def _current_journal(transaction: lmdb.Transaction[bytes], salt: int) -> tuple[int, bytes]:
    """Return the sequence number of the journal (the write-ahead file) and the bytes that tag its records."""
    record = transaction.get(layout.JOURNAL_KEY)
    return (0, b"") if record is None else layout.decode_journal(salt, record)


def require_record(transaction: lmdb.Transaction[bytes], key: bytes, label: str) -> bytes:
    """Return the record at *key*. If it is missing, raise ``CorruptRecord`` with a message that calls it *label*."""
    record = transaction.get(key)
    if record is None:
        raise CorruptRecord(f"{label} is missing")
    return record
