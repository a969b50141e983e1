"""Read as much as possible from a possibly corrupt data directory, without changing its data.

A node with a corrupt directory can never rejoin as the same member, because it may have lost votes or acknowledged
entries. A new cluster can still be bootstrapped from the directory's readable data.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from huton._lmdb.borrowing import LOG_DIRECTORY
from huton._lmdb.bulk_load import build_state
from huton._lmdb.directory import JOURNAL_FILE, SNAPSHOTS_DIRECTORY, DataDirectory, state_directory
from huton._lmdb.env import DATA_FILE
from huton._lmdb.filter import KeyFilter
from huton._lmdb.journal import Journal
from huton._lmdb.markers import is_data_directory
from huton._lmdb.permissions import inherit_access
from huton._lmdb.reads import CheckedTree
from huton._lmdb.scrub import scrub_until
from huton._lmdb.state import LmdbState, open_state
from huton._lmdb.verify import open_file_tree
from huton._util.fork_safety import MULTIPROCESS_HINT
from huton._util.system import files
from huton.core.raft.types import Entry, Index, Snapshot
from huton.core.storage import layout
from huton.core.storage.interface import LiveState
from huton.core.storage.invariants import entry_configuration
from huton.core.storage.long_keys import CHILDREN_START, state_items
from huton.errors import CorruptRecord, DirectoryLocked, StorageError

Record = tuple[bytes, bytes]


class SalvagedDirectory:
    """A best-effort reader for a bootstrapped member's data directory, which stays locked until ``close``.

    Args:
        path: the data directory.
        map_size_bytes: the address space to reserve for the state.

    Attributes:
        directory: the locked ``DataDirectory``.
        identity, cluster_info: the node that owns the directory, and its cluster.
        peers: see ``Storage``.
        checkpoint: the metadata of the state's checkpoint.
        last: the metadata at the end of the log, or just before the first unreadable entry.
        losses: human-readable descriptions of the unreadable data.
        needs_repair: whether the state is a copy of the readable records of a corrupt one. See ``write_repairs``.
        may_lack_sessions: whether the damage may have hit the replica's own records, which include the sessions.

    Raises:
        DirectoryLocked: a process has the directory open.
        CorruptRecord: nothing can be salvaged.
        StorageError: *path* is not a data directory, or its node was never bootstrapped.
        OSError: a disk or permission error.
    """

    def __init__(self, path: Path, map_size_bytes: int) -> None:
        if not is_data_directory(path):
            raise StorageError(f"{path} is not a huton data directory")
        self.losses: list[str] = []
        self._map_size_bytes = map_size_bytes
        self.needs_repair = self.may_lack_sessions = False
        self._state: LmdbState | None = None
        # Where a corrupt state is rebuilt from its readable records.
        self._salvaged_path = path / SNAPSHOTS_DIRECTORY / "salvaged"
        try:
            self.directory = DataDirectory(path, _refuse_creation)
        except DirectoryLocked as error:
            reason = str(error).removesuffix(f". {MULTIPROCESS_HINT}")
            raise DirectoryLocked(f"{reason}: stop that agent or application first") from None
        try:
            self._read(path)
        except BaseException:
            self.close()
            raise

    def state(self) -> LiveState:
        """Return the state as of ``checkpoint``."""
        assert self._state is not None
        return self._state.reader

    def write_repairs(self, changes: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Change records in the copy of a corrupt state. The value None deletes a record."""
        assert self._state is not None
        assert self.needs_repair, "only a copy may be changed"
        self._state.write(changes, self.checkpoint)

    def entries(self) -> Iterator[Entry]:
        """Yield the log entries after ``checkpoint``, up to ``last``."""
        index = self.checkpoint.index
        for _, record in self._entries_after(index, _ignore_error):
            if index == self.last.index:
                return
            index = Index(index + 1)
            yield layout.decode_entry(self._salt, layout.entry_key(index), record)

    def close_state(self) -> None:
        """Close the state but keep the directory locked. Idempotent."""
        if self._state is not None:
            self._state.environment.close()
            self._state = None
        files.discard_tree(self._salvaged_path)

    def close(self) -> None:
        """Close the state and unlock the directory. Idempotent."""
        self.close_state()
        self.directory.close()

    # ------------------------------------------------------------------ reading

    def _read(self, path: Path) -> None:
        self._log_file = path / LOG_DIRECTORY / DATA_FILE
        with open_file_tree(self._log_file) as tree:
            found = {key: record for key, record in tree.readable_records(self._record_loss) if len(key) == 1}
        if layout.IDENTITY_KEY not in found or (layout.CLUSTER_INFO_KEY not in found and self.losses):
            raise CorruptRecord(f"{path}: the node's identity or cluster info is unreadable. {' '.join(self.losses)}")
        self.identity = layout.decode_identity(found[layout.IDENTITY_KEY])
        if layout.CLUSTER_INFO_KEY not in found:
            raise StorageError(f"{path} belongs to no cluster yet and contains no data")
        node_salt = layout.checksum_salt(self.identity.incarnation)
        self.cluster_info = layout.decode_cluster_info(node_salt, found[layout.CLUSTER_INFO_KEY])
        self.peers: bytes | None = None
        with suppress(CorruptRecord, KeyError):
            self.peers = layout.decode_peers(node_salt, found[layout.PEERS_KEY])
        self._salt = layout.checksum_salt(self.cluster_info.cluster_id)
        if layout.GENERATION_KEY not in found or layout.BASE_KEY not in found:
            raise CorruptRecord(f"{path}: the log's metadata is unreadable. {' '.join(self.losses)}")
        self._journal_entries = self._read_journal(path / JOURNAL_FILE, found.get(layout.JOURNAL_KEY))
        state = path / state_directory(layout.decode_generation(node_salt, found[layout.GENERATION_KEY]))
        try:
            self._state = self._open_state(state)
        except CorruptRecord as error:
            self._record_loss(error)
            base = layout.decode_base(self._salt, found[layout.BASE_KEY])
            self._state = self._salvage(state, base)
        self.checkpoint = self._state.checkpoint
        self.last = self._find_log_end(self.checkpoint)

    def _read_journal(self, path: Path, journal_record: bytes | None) -> dict[bytes, bytes]:
        """Return the readable log entries in the journal (the write-ahead file)."""
        journal = Journal(path, bytes)
        try:
            if journal_record is not None:
                journal.open(self._salt, *layout.decode_journal(self._salt, journal_record))
        except CorruptRecord as error:
            self._record_loss(error)
        _, entries = journal.pending
        journal.close_handles()
        return entries

    def _open_state(self, path: Path) -> LmdbState:
        """Verify the whole state in the directory *path*, and open it.

        Raises:
            CorruptRecord: the state is corrupt.
        """
        return open_state(
            *(path, 0, self._map_size_bytes, self._salt),
            check=lambda environment, salt: scrub_until(environment, salt, lambda: False, KeyFilter()),
        )

    def _salvage(self, path: Path, base: Snapshot) -> LmdbState:
        """Build a new state from the readable records of the state in the directory *path*.

        Args:
            base: the snapshot metadata that precedes the log's first entry.
        """
        records = self._readable_records(path / DATA_FILE)
        first = next(records, None)
        if first is not None and first[0] == layout.CHECKPOINT_KEY:
            checkpoint = layout.decode_checkpoint(self._salt, first[1])
        else:
            # The state's position in the log is unknown, so apply no log entries: some might be applied twice.
            checkpoint = self._find_log_end(base)
            self.losses.append("the state's checkpoint record is unreadable: writes after the last checkpoint are lost")
            records = self._readable_records(path / DATA_FILE)
        target = self._salvaged_path
        files.discard_tree(target)
        target.parent.mkdir(mode=0o700, exist_ok=True)
        inherit_access(target.parent)
        kept = state_items((key[1:], value) for key, value in records if key != layout.CHECKPOINT_KEY)
        size = self._map_size_bytes
        build_state(target, checkpoint, kept, salt=self._salt, map_size_bytes=size, check_free_space=lambda _: None)
        self.needs_repair = True
        with open_file_tree(path / DATA_FILE) as original, open_file_tree(target / DATA_FILE) as copy:
            total, saved = original.file.tree.records, copy.file.tree.records
            self.losses.append(f"{saved:,} of the state's {total:,} records are readable")
            tree = CheckedTree(original.file, layout.value_checksum_seed(self._salt))
            try:
                list(tree.scan(layout.STATE_PREFIX, layout.STATE_PREFIX + CHILDREN_START, reverse=False))
            except CorruptRecord:
                self.may_lack_sessions = saved != total
        return self._open_state(target)

    def _readable_records(self, file: Path) -> Iterator[Record]:
        """Yield the intact keys and values of the state in *file*, including its checkpoint record."""
        seed = layout.value_checksum_seed(self._salt)
        with open_file_tree(file) as tree:
            for key, record in tree.readable_records(self._record_loss):
                try:
                    if key == layout.CHECKPOINT_KEY:
                        layout.decode_checkpoint(self._salt, record)
                        value = record
                    else:
                        value = layout.decode_value(seed, key[1:], record)
                except CorruptRecord as error:
                    self._record_loss(error)
                else:
                    yield key, value

    def _find_log_end(self, start: Snapshot) -> Snapshot:
        """Read the log after *start*, and return snapshot metadata for the last entry before any unreadable one."""
        last, last_seen, problem = start, start.index, ""
        for key, record in self._entries_after(start.index, self._record_loss):
            last_seen = layout.entry_index(key)
            if problem:
                continue
            index = Index(last.index + 1)
            try:
                entry = layout.decode_entry(self._salt, layout.entry_key(index), record)
                configuration = entry_configuration(entry) or last.configuration
            except CorruptRecord as error:
                problem = str(error) if last_seen == index else f"log: entry {index} is missing"
            else:
                last = Snapshot(index, entry.term, entry.stamp, configuration)
        if problem:
            self.losses.append(f"{problem}: entries {last.index + 1} to {last_seen} are lost")
        return last

    def _entries_after(self, index: Index, on_error: Callable[[CorruptRecord], object]) -> Iterator[Record]:
        """Yield the readable records of all entries after *index*."""
        start = layout.entry_key(Index(index + 1))
        with open_file_tree(self._log_file) as tree:
            for key, record in tree.readable_records(_ignore_error):
                if key >= start:
                    try:
                        layout.decode_entry_header(self._salt, key, record)  # This also verifies the key.
                    except CorruptRecord as error:
                        on_error(error)
                    else:
                        yield key, record
        for key, record in self._journal_entries.items():
            if key >= start:
                yield key, record

    def _record_loss(self, error: CorruptRecord) -> None:
        if str(error) not in self.losses[-1:]:
            self.losses.append(str(error))


def _ignore_error(_: CorruptRecord) -> None:
    """Ignore an error that is already listed in ``losses``."""


def _refuse_creation() -> NoReturn:
    raise AssertionError("salvage must never create a data directory")
