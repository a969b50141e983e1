"""The LMDB implementation of ``Storage``.

The log, in ``log/``, is synced after each batch of writes. The state, in ``state.N/``, is synced at each checkpoint.
``layout`` defines the keys and records. A restored snapshot is first stored as state N + 1, and a single write to the
log then makes it current. The previous state is deleted once it has no readers.
"""

from __future__ import annotations

import sys
import threading  # noqa: TID251  # starts no thread
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from pathlib import Path

import lmdb

from huton._lmdb.borrowing import LOG_DIRECTORY
from huton._lmdb.bulk_load import build_state
from huton._lmdb.commit_mark import CommitMarkFile
from huton._lmdb.compaction import StateCopy, release_unused_pages
from huton._lmdb.directory import JOURNAL_FILE, SNAPSHOTS_DIRECTORY, DataDirectory, state_directory
from huton._lmdb.env import DATA_FILE, LmdbEnvironment, create_environment
from huton._lmdb.log_summary import SummarizedLog
from huton._lmdb.metadata import NodeMetadata
from huton._lmdb.permissions import inherit_access
from huton._lmdb.quarantine import discard_state, mark_quarantined, read_dispute, read_quarantine, save_dispute
from huton._lmdb.scrub import check_at_startup, has_damage_mark, scrub_from, scrub_until
from huton._lmdb.snapshots import FileSnapshotReader, FileSnapshotWriter, PinnedSnapshotReader
from huton._lmdb.state import LmdbState, open_state, state_headroom
from huton._lmdb.verify import open_environment_tree
from huton._util.fork_safety import detect_fork
from huton._util.system import files
from huton.core.raft.effects import Persist
from huton.core.raft.types import CommitMark, Entry, Index, LogSummary, NodeId, RecoveredState, Snapshot
from huton.core.storage import layout
from huton.core.storage.interface import (
    ClusterInfo,
    FreeSpace,
    Identity,
    LiveState,
    LogBounds,
    SnapshotReader,
    SnapshotWriter,
)
from huton.core.storage.invariants import (
    check_checkpoint,
    check_cluster_info,
    initial_log_bounds,
    make_recovered_state,
)
from huton.errors import CorruptRecord, NoSpace, StorageError


def open_lmdb_storage(
    path: Path,
    name: str,
    incarnation: bytes,
    *,
    map_size_bytes: int,
    reserve_bytes: int = 0,
    randbytes: Callable[[int], bytes],
) -> LmdbStorage:
    """Open or create the data directory *path* for the node *name*.

    Args:
        incarnation: 16 random bytes for a new directory. An existing directory keeps its own.
        map_size_bytes: the address space reserved for each of the two memory maps, which limits their size.
        reserve_bytes: the space to keep free on the disk and in each map, capped at 1/8 of the map size.
        randbytes: returns the given number of unpredictable random bytes.

    Raises:
        WrongIdentity: the directory belongs to a node with another name.
        StorageError: see ``DataDirectory``. Also ``CorruptRecord`` if the hard state or other metadata is corrupt.
        OSError: a disk or permission error.
    """
    if sys.maxsize < 2**32:
        raise StorageError("huton needs a 64-bit system and a 64-bit Python to map its data, but this Python is 32-bit")
    directory = DataDirectory(path, lambda: _create_environments(path, Identity(name, incarnation), map_size_bytes))
    try:
        return LmdbStorage(directory, name, map_size_bytes, reserve_bytes, randbytes)
    except BaseException:
        directory.close()
        raise


class LmdbStorage:
    """A ``Storage`` backed by LMDB. Create it with ``open_lmdb_storage``.

    With a read-only *directory*, it changes no file. A *name* of None accepts any node.

    Invariants:
        the checkpoint metadata in memory (``_state.checkpoint``) matches the state's latest LMDB transaction.
    """

    def __init__(
        self,
        directory: DataDirectory,
        name: str | None,
        map_size_bytes: int,
        reserve_bytes: int,
        randbytes: Callable[[int], bytes],
    ) -> None:
        self._directory = directory
        self._reserve = min(reserve_bytes, map_size_bytes // 8)
        self._map_size_bytes = map_size_bytes
        self._environment = LmdbEnvironment(
            directory.path / LOG_DIRECTORY, map_size_bytes, readahead=True, is_read_only=directory.is_read_only
        )
        self._log = SummarizedLog(directory, self._environment, randbytes)
        self._states: list[LmdbState] = []
        self._metadata = NodeMetadata(self._environment)
        self._commit_mark = CommitMarkFile(directory.path / LOG_DIRECTORY)
        self._corruption = ""
        self._snapshot_count = 0
        self._log_read_lock = threading.Lock()
        # Keeps a marker from being written to a state that a compaction is replacing.
        self._marker_lock = threading.Lock()
        # Runs in ``close``, when the files are final and no other process can open them yet.
        self.before_unlock: Callable[[], None] = lambda: None
        try:
            self._load(name)
        except BaseException:
            self._close_files()
            raise

    @property
    def _state(self) -> LmdbState:
        """The current state, which is the last item in ``_states``. The earlier items are old, replaced states.

        Raises:
            CorruptRecord: the state is corrupt and could not be opened.
        """
        if not self._states:
            raise CorruptRecord(self._corruption)
        return self._states[-1]

    @property
    def identity(self) -> Identity:
        return self._metadata.identity

    @property
    def cluster_info(self) -> ClusterInfo | None:
        return self._metadata.cluster_info

    @property
    def promise(self) -> bytes | None:
        return self._metadata.promise

    def save_promise(self, promise: bytes | None) -> None:
        self._metadata.save_promise(promise)

    @property
    def peers(self) -> bytes | None:
        return self._metadata.peers

    def save_peers(self, peers: bytes) -> None:
        self._require_bootstrapped()
        self._metadata.save_peers(peers)

    @property
    def clock(self) -> bytes | None:
        return self._metadata.clock

    def save_clock(self, clock: bytes) -> None:
        self._require_bootstrapped()
        self._metadata.save_clock(clock)

    @property
    def file_id(self) -> str:
        return files.file_id(self._environment.path / DATA_FILE)

    @property
    def journal_id(self) -> str:
        return files.file_id(self._directory.path / JOURNAL_FILE)

    def save_commit_mark(self, mark: CommitMark) -> None:
        self._require_bootstrapped()
        self._commit_mark.write(self._metadata.salt, mark)

    def save_cluster_info(
        self,
        cluster_info: ClusterInfo,
        records: Iterable[tuple[bytes, bytes]] | None = None,
        position: tuple[int, int] = (1, 0),
    ) -> None:
        check_cluster_info(self._metadata.cluster_info, cluster_info)
        if self._metadata.cluster_info is not None:
            return
        self._directory.raise_version(cluster_info.configuration.version)
        salt = layout.checksum_salt(cluster_info.cluster_id)
        bounds = initial_log_bounds(cluster_info, None if records is None else position)
        # Write the state before the cluster info. Once the cluster info is stored, startup expects the log and the
        # state to be complete, and reports a missing record as corruption.
        if records is None:
            self._state.set_salt(salt)
            self._state.reader.key_filter.clear()
            self._state.write((), bounds.base)
        else:
            # If the process stops before the log refers to this new state, the next start deletes the state.
            self._states.append(self._build_state(self._metadata.generation + 1, salt, bounds.base, records))
        self._metadata.save_cluster_info(cluster_info, self._state.generation, bounds)
        self._log.initialize(salt, bounds)
        self.release_replaced()

    def _build_state(
        self, generation: int, salt: int, snapshot: Snapshot, records: Iterable[tuple[bytes, bytes]]
    ) -> LmdbState:
        path, size = self._directory.path / state_directory(generation), self._map_size_bytes
        key_filter = build_state(
            path, snapshot, records, salt=salt, map_size_bytes=size, check_free_space=self._check_free_space
        )
        state = open_state(path, generation, size, salt)
        state.reader.key_filter = key_filter
        return state

    @property
    def log_page_bytes(self) -> int:
        """The page size of the log's LMDB file."""
        return self._environment.page_bytes

    def free_space(self) -> FreeSpace:
        self._environment.check_open()
        environment = self._state.environment
        try:
            state_free, state_used = environment.free_space(), environment.used_bytes
        except OSError, lmdb.Error:
            if environment is self._state.environment:
                raise
            return self.free_space()  # Another thread has replaced and deleted that state meanwhile.
        return FreeSpace(
            log=self._environment.free_space() - self._reserve - self._log.journal_bytes,
            state=state_free - self._reserve,
            state_used=state_used,
            disk=files.free_disk_bytes(self._directory.path),
            reserve=self._reserve,
            page=max(self._environment.page_bytes, environment.page_bytes),
            log_used=self._environment.used_bytes + self._log.journal_bytes,
        )

    def recover(self) -> RecoveredState:
        self._require_bootstrapped()
        log = self._log.scan_after(self._state.summary)
        mark = self._commit_mark.read(self._metadata.salt)
        return make_recovered_state(self._log.bounds.hard_state, log, self._state.checkpoint.index, mark)

    def check_state(self, should_stop: Callable[[], bool]) -> None:
        self._require_bootstrapped()
        scrub_until(self._state.environment, self._metadata.salt, should_stop, self._state.reader.key_filter)

    def scrub_pages(self, start: bytes, pages: int) -> bytes | None:
        self._require_bootstrapped()
        return scrub_from(self._state.environment, self._metadata.salt, start, pages, self._state.reader.key_filter)

    def append(self, index: Index, entry: Entry) -> bool:
        return self._log.append(index, entry)

    def persist(self, batch: Sequence[Persist]) -> None:
        self._require_bootstrapped()
        self._log.persist(batch, self._state.checkpoint.index)

    def read_log(self, first: Index, last: Index, bytes_max: int) -> tuple[Entry, ...]:
        self._require_bootstrapped()
        with self._log_read_lock:
            return self._log.read(first, last, bytes_max)

    def state(self) -> LiveState:
        self._environment.check_open()
        return self._state.reader

    def checkpoint(
        self, changes: Iterable[tuple[bytes, bytes | None]], snapshot: Snapshot, summary: LogSummary | None = None
    ) -> None:
        self._require_bootstrapped()
        check_checkpoint(snapshot, self._state.checkpoint.index, self._log.bounds.last_index)
        self._state.write(changes, snapshot)
        self._state.save_summary(summary)

    def read_snapshot(self) -> SnapshotReader:
        self._require_bootstrapped()
        state = self._state
        # Prefer a temporary file, which the quota does not cover: pinned pages make the state's file grow for good.
        if state.environment.used_bytes > files.free_disk_bytes(self._directory.path) - self._reserve:
            return PinnedSnapshotReader(state.pin_records())
        with closing(state.pin_records()) as records:
            return FileSnapshotReader(self._new_snapshot_path("out"), records.snapshot, records.scan())

    def write_snapshot(self, snapshot: Snapshot, size: int, digest: bytes) -> SnapshotWriter:
        self._require_bootstrapped()
        # A snapshot gets its own file and map. It may be as large as the state of a full member with the same quota.
        if size > self._map_size_bytes + state_headroom(self._map_size_bytes):
            raise NoSpace(
                f"{self._directory.path}: not enough space for a snapshot: {size} bytes needed, "
                f"but the quota is {self._map_size_bytes}"
            )
        self._check_free_space(size)
        return FileSnapshotWriter(
            self._new_snapshot_path("in"),
            snapshot,
            size,
            digest,
            map_size_bytes=self._map_size_bytes,
            check_free_space=self._check_free_space,
            check=self._check_snapshot,
        )

    def restore(self, received: SnapshotWriter) -> None:
        self._install_snapshot(received, self._log.replace)

    @property
    def log_bounds(self) -> LogBounds:
        self._require_bootstrapped()
        return self._log.bounds

    @property
    def log_base(self) -> Index:
        return self.log_bounds.base.index

    @property
    def quarantined_at(self) -> Index | None:
        return read_quarantine(self._directory.path / state_directory(self._metadata.generation))

    def quarantine(self, index: Index) -> None:
        with self._marker_lock:
            mark_quarantined(self._state.environment.path, index)

    @property
    def dispute(self) -> tuple[NodeId, ...] | None:
        return read_dispute(self._state.environment.path)

    def save_dispute(self, rivals: tuple[NodeId, ...]) -> None:
        with self._marker_lock:
            save_dispute(self._state.environment.path, rivals)

    def repair(self, received: SnapshotWriter) -> None:
        self._install_snapshot(
            received, self._log.write_record if self._log.continues_from(received.snapshot) else self._log.replace
        )
        self.release_replaced()
        # Remove the previous state even if it could not be opened.
        if len(self._states) == 1:
            with suppress(OSError):
                discard_state(self._directory.path / state_directory(self._metadata.generation - 1))

    def _install_snapshot(self, received: SnapshotWriter, change_log: Callable[[Snapshot, bytes, bytes], None]) -> None:
        """Replace the state with the snapshot *received*.

        The switch is committed by one record in the log's LMDB environment, which names the new state directory. This
        method calls ``change_log(snapshot, key, record)``, which must store that record in a single write.
        """
        self._require_bootstrapped()
        assert isinstance(received, FileSnapshotWriter)
        self._directory.raise_version(received.snapshot.configuration.version)
        generation = self._metadata.generation + 1
        path = self._directory.path / state_directory(generation)
        received.move(path)
        self._switch_state(open_state(path, generation, self._map_size_bytes, self._metadata.salt), change_log)

    def _switch_state(self, state: LmdbState, change_log: Callable[[Snapshot, bytes, bytes], None]) -> None:
        generation = state.generation
        try:
            change_log(state.checkpoint, *self._metadata.generation_record(generation))
        except BaseException:
            state.environment.close()
            raise
        self._states.append(state)
        self._metadata.generation = generation

    def release_replaced(self) -> bool:
        self._environment.check_open()
        for state in self._states[:-1]:
            if not state.reader.pins and not state.pinned_records:
                self._states.remove(state)
                state.environment.close()
                discard_state(state.environment.path)
        return len(self._states) == 1

    def close(self) -> None:
        detect_fork()  # A forked child must not close, unlock or write its parent's files.
        # If moving the newest entries to LMDB fails, they are still in the journal (the write-ahead file).
        with suppress(OSError, StorageError, ValueError):
            if not self._directory.is_read_only:
                self._log.flush_journal()
        self._close_files()

    def _close_files(self) -> None:
        """Close all files, without first moving the entries in the journal (the write-ahead file) to LMDB."""
        self._environment.close()
        self._log.close()
        self._commit_mark.close_handles()
        for state in self._states:
            state.environment.close()
        before_unlock, self.before_unlock = self.before_unlock, lambda: None
        before_unlock()
        self._directory.close()

    # ------------------------------------------------------------------ compaction

    def disk_usage(self) -> tuple[int, int]:
        """Return the bytes that the log's file and the current state's file take on the disk."""
        return self._environment.disk_bytes, self._state.environment.disk_bytes

    @property
    def state_records(self) -> int:
        """The number of records in the last checkpoint."""
        return self._state.environment.records

    @property
    def is_trusted(self) -> bool:
        """Whether the state is not marked as quarantined, disputed or damaged. A copy would lose such a marker."""
        return self.quarantined_at is None and self.dispute is None and not has_damage_mark(self._state.environment)

    def release_log_pages(self) -> None:
        """Return the log's unused pages to the file system, if it supports holes. The file keeps its inode."""
        self._require_bootstrapped()
        with self._log_read_lock:
            release_unused_pages(self._environment)

    def start_compaction(self) -> StateCopy:
        """Begin a copy of the state for ``continue_compaction``. The caller must close it.

        No checkpoint or snapshot may be written during either call. After an error, the current state stays valid.

        Raises:
            NoSpace: the disk has no space for the copy.
            StorageError: the state is not trusted.
        """
        self._require_bootstrapped()
        self._require_trusted()
        self._check_space_for_copy(self._state.environment.used_bytes)
        path = self._directory.path / SNAPSHOTS_DIRECTORY / "compact"
        return StateCopy(self._state, path, self._metadata.salt, self._map_size_bytes)

    def continue_compaction(self, copy: StateCopy, between_chunks: Callable[[], object]) -> bool:
        """Extend *copy* by a step. Once it is complete, make it the current state, and return True."""
        if copy.source is not self._state:
            return True  # A snapshot has replaced the state, and is as compact as the copy.
        if not copy.step(self._check_space_for_copy, between_chunks):
            return False
        generation = self._metadata.generation + 1
        path = self._directory.path / state_directory(generation)
        with self._marker_lock:
            self._require_trusted()
            try:
                copy.move(path)
                state = open_state(path, generation, self._map_size_bytes, self._metadata.salt)
            except BaseException:
                files.discard_tree(path)
                raise
            state.reader.key_filter = copy.source.reader.key_filter
            state.save_summary(copy.source.summary)
            try:
                self._switch_state(state, self._log.write_record)
            except NoSpace:
                # After any other error, the log may name the new state, and accepts no more writes.
                files.discard_tree(path)
                raise
        return True

    def _require_trusted(self) -> None:
        if not self.is_trusted:
            raise StorageError("this member's state is damaged, or differs from another member's: run 'huton verify'")

    def _check_space_for_copy(self, size: int) -> None:
        self._check_free_space(size, "a copy of the data")

    # ------------------------------------------------------------------ snapshots

    def _check_free_space(self, size: int, what: str = "a snapshot") -> None:
        """Check that the disk has space for *size* bytes of *what*, without the second half of the reserve.

        Raises:
            NoSpace: there is not enough space.
        """
        free_space = files.free_disk_bytes(self._directory.path) - self._reserve // 2
        if size > free_space:
            raise NoSpace(
                f"{self._directory.path}: not enough space for {what}: {size} bytes needed, "
                f"{max(0, free_space)} available"
            )

    def _new_snapshot_path(self, name: str) -> Path:
        self._snapshot_count += 1
        return self._directory.path / SNAPSHOTS_DIRECTORY / f"{name}-{self._snapshot_count}"

    def _check_snapshot(self, path: Path, snapshot: Snapshot) -> None:
        """Check that the state in the directory *path* matches the metadata *snapshot*.

        Raises:
            CorruptRecord: the state is invalid, belongs to another cluster, or has different metadata.
        """
        state = open_state(path, 0, self._map_size_bytes, self._metadata.salt)
        state.environment.close()
        if state.checkpoint != snapshot:
            raise CorruptRecord(
                f"the snapshot's contents do not match its header (index {snapshot.index}, term {snapshot.term})"
            )

    # ------------------------------------------------------------------ opening

    def _load(self, name: str | None) -> None:
        """Load everything except the log entries, and delete leftover files.

        Raises:
            CorruptRecord, WrongIdentity: see ``open_lmdb_storage``.
        """
        with open_environment_tree(self._environment) as tree:
            tree.check_branches(lambda: False)
            tree.check_leftmost_path()
            tree.check_pages(layout.ENTRIES_STOP)
        with self._environment.read() as transaction:
            self._metadata.load(transaction, name, self._directory.path)
            if self._metadata.cluster_info is not None:
                self._log.load(transaction, self._metadata.salt)
        if not self._directory.is_read_only:
            self._remove_leftovers(state_directory(self._metadata.generation))
        try:
            self._states.append(self._open_state())
        except CorruptRecord as error:
            if self._metadata.cluster_info is None:
                raise
            # A corrupt state is not fatal here, because a snapshot from another member can replace it.
            self._corruption = str(error)

    def _open_state(self) -> LmdbState:
        generation = self._metadata.generation
        path = self._directory.path / state_directory(generation)
        size, is_read_only = self._map_size_bytes, self._directory.is_read_only
        if self._metadata.cluster_info is None:
            return LmdbState(path, generation, size, is_read_only=is_read_only)
        return open_state(
            path, generation, size, self._metadata.salt, check=check_at_startup, is_read_only=is_read_only
        )

    def _remove_leftovers(self, state: str) -> None:
        """Delete unfinished snapshots and every state directory except the one named *state*."""
        path = self._directory.path
        files.discard_tree(path / SNAPSHOTS_DIRECTORY)
        (path / SNAPSHOTS_DIRECTORY).mkdir(mode=0o700)
        inherit_access(path / SNAPSHOTS_DIRECTORY)
        for other in sorted(path.glob(state_directory("*"))):
            if other.name != state:
                discard_state(other)

    def _require_bootstrapped(self) -> ClusterInfo:
        self._environment.check_open()
        if self._metadata.cluster_info is None:
            raise ValueError("this node is not bootstrapped yet")
        return self._metadata.cluster_info


def _create_environments(path: Path, identity: Identity, map_size_bytes: int) -> None:
    """Create and sync the LMDB environments for a new directory's log and state. Store only the node's identity."""
    records = {
        layout.IDENTITY_KEY: layout.encode_identity(identity),
        layout.GENERATION_KEY: layout.encode_generation(layout.checksum_salt(identity.incarnation), 0),
    }
    create_environment(path / LOG_DIRECTORY, map_size_bytes, records)
    create_environment(path / state_directory(0), map_size_bytes, {})
