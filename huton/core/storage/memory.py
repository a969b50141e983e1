"""An in-memory storage that behaves like a disk: a crash loses unsynced writes.

It is used by the simulator and by tests. ``persist``, ``restore`` and ``checkpoint`` complete immediately, as
``Storage`` requires. The simulator calls their steps separately, to put delays and crashes between a write and its
sync:

    write(batch), write_restore(received) ─► visible to read_log, lost in a crash ─► sync() ─► durable
    write_checkpoint(...) ─► not visible yet ─► sync_checkpoint() ─► durable and visible

The log and the state are synced independently, like the two environments of ``LmdbStorage``. ``corrupt_entry`` and
``fail_sync`` inject disk faults.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from hashlib import blake2b
from typing import Final

import attr
import attrs

from huton.core.raft.effects import Persist
from huton.core.raft.types import (
    NO_COMMIT_MARK,
    CommitMark,
    Entry,
    EntryKind,
    HardState,
    Index,
    LogSummary,
    NodeId,
    RecoveredState,
    Snapshot,
    Term,
)
from huton.core.storage.interface import (
    ClusterInfo,
    FreeSpace,
    Identity,
    LiveState,
    LogBounds,
    PinnedState,
    SnapshotReader,
    SnapshotWriter,
)
from huton.core.storage.invariants import (
    LogScan,
    check_batch,
    check_checkpoint,
    check_cluster_info,
    entry_configuration,
    initial_log_bounds,
    make_recovered_state,
)
from huton.core.storage.layout import checksum_salt, decode_entry, decode_entry_header, encode_entry, entry_key
from huton.errors import CorruptRecord

__all__ = [
    "DiskImage",
    "DurableContents",
    "MemoryLog",
    "MemorySnapshotReader",
    "MemorySnapshotWriter",
    "MemoryState",
    "MemoryStorage",
]

# The in-memory state and its snapshots.

DIGEST_BYTES: Final = 32


class MemoryState:
    """An in-memory ``LiveState``.

    A checkpoint replaces the dict and the key list instead of modifying them, so scans and point-in-time views need no
    copy.
    """

    def __init__(self, items: dict[bytes, bytes] | None = None, cluster_time: int = 0) -> None:
        self.closed = False
        self.cluster_time = cluster_time
        self._items = items or {}
        self._keys = sorted(self._items)

    def pin(self) -> PinnedState:
        if self.closed:
            raise ValueError("the storage is closed")
        pinned = MemoryState(cluster_time=self.cluster_time)
        pinned._items, pinned._keys = self._items, self._keys
        return pinned

    def close(self) -> None:
        """Close this view of the state."""
        self.closed = True

    def get(self, key: bytes) -> bytes | None:
        if self.closed:
            raise ValueError("the storage is closed")
        return self._items.get(key)

    def get_cached(self, key: bytes) -> bytes | None:
        return self.get(key)

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        if self.closed:
            raise ValueError("the storage is closed")
        items, keys = self._items, self._keys
        low = bisect_left(keys, start)
        high = max(low, len(keys) if stop is None else bisect_left(keys, stop))
        positions = range(high - 1, low - 1, -1) if reverse else range(low, high)
        return map(partial(_item_at, items, keys), positions)

    def apply_changes(self, changes: Iterable[tuple[bytes, bytes | None]]) -> None:
        """Apply *changes*; a value of None deletes the key."""
        items = self._items.copy()
        for key, value in changes:
            if value is None:
                items.pop(key, None)
            else:
                items[key] = value
        self._items, self._keys = items, sorted(items)


def _item_at(items: dict[bytes, bytes], keys: list[bytes], position: int) -> tuple[bytes, bytes]:
    return keys[position], items[keys[position]]


class MemorySnapshotReader:
    """An in-memory ``SnapshotReader``. Each key and value is prefixed with its 4-byte length."""

    def __init__(self, snapshot: Snapshot, state: MemoryState) -> None:
        self.snapshot = snapshot
        items = state.scan(b"", None)
        self._data = b"".join(len(part).to_bytes(4, "big") + part for item in items for part in item)
        self.size = len(self._data)
        self.digest = blake2b(self._data, digest_size=DIGEST_BYTES).digest()

    def read(self, offset: int, size: int) -> bytes:
        return self._data[offset : offset + size]

    def close(self) -> None:
        self._data = b""


@attr.s(auto_attribs=True)
class MemorySnapshotWriter:
    """A ``SnapshotWriter`` that buffers the snapshot in memory until it is restored."""

    snapshot: Snapshot
    _size: int
    _digest: bytes
    _data: bytearray = attr.Factory(bytearray)
    _finished: bool = False

    def write(self, data: bytes) -> None:
        if len(self._data) + len(data) > self._size:
            raise CorruptRecord(f"the snapshot is longer than the announced {self._size} bytes")
        self._data += data

    def finish(self) -> None:
        if len(self._data) != self._size or blake2b(self._data, digest_size=DIGEST_BYTES).digest() != self._digest:
            raise CorruptRecord("the snapshot does not match the announced size and digest")
        self._finished = True

    def close(self) -> None:
        self._data.clear()
        self._finished = False

    def finished_copy(self) -> MemorySnapshotWriter:
        """Return a copy of the finished snapshot that remains valid after this writer is closed."""
        if not self._finished:
            raise ValueError("only a finished snapshot can be restored")
        return MemorySnapshotWriter(self.snapshot, self._size, self._digest, self._data.copy(), self._finished)

    def items(self) -> dict[bytes, bytes]:
        parts, offset = [], 0
        while offset < len(self._data):
            end = offset + 4 + int.from_bytes(self._data[offset : offset + 4], "big")
            parts.append(bytes(self._data[offset + 4 : end]))
            offset = end
        return dict(zip(parts[::2], parts[1::2], strict=True))


# The in-memory log. The storage keeps two: the written log and the durable log.


class MemoryLog:
    """The hard state and log entries. ``entries[i]`` has the index ``base.index + 1 + i``."""

    def __init__(self, base: Snapshot) -> None:
        self.hard_state = HardState()
        self.base = base
        self.entries: list[Entry] = []

    @property
    def last_index(self) -> Index:
        return Index(self.base.index + len(self.entries))

    def term_at(self, index: Index) -> Term | None:
        if index == self.base.index:
            return self.base.term
        position = index - self.base.index - 1
        return self.entries[position].term if 0 <= position < len(self.entries) else None

    def apply(self, written: Sequence[Persist] | MemorySnapshotWriter, applied: Index) -> None:
        if isinstance(written, MemorySnapshotWriter):
            self.reset(written.snapshot)
        else:
            self.write(written, applied)

    def write(self, batch: Sequence[Persist], applied: Index) -> None:
        bounds = check_batch(batch, LogBounds(self.hard_state, self.base, self.last_index), applied)
        self.hard_state = bounds.hard_state
        for persist in batch:
            if persist.truncate_from is not None:
                del self.entries[persist.truncate_from - self.base.index - 1 :]
            self.entries.extend(persist.entries)
            if persist.compact_to is not None:
                del self.entries[: persist.compact_to.index - self.base.index]
                self.base = persist.compact_to

    def reset(self, base: Snapshot) -> None:
        self.base = base
        self.entries = []

    def copy(self) -> MemoryLog:
        copy = MemoryLog(self.base)
        copy.hard_state = self.hard_state
        copy.entries = self.entries.copy()
        return copy


UNLIMITED_SPACE = FreeSpace(log=1 << 62, state=1 << 62, state_used=0, disk=1 << 62, reserve=0, page=1)


@attrs.frozen
class DurableContents:
    """The data that would survive a crash: the last checkpoint and the synced log entries after it."""

    checkpoint: Snapshot
    entries: list[Entry]


@attrs.frozen
class DiskImage:
    """A point-in-time copy of a bootstrapped member's disk."""

    peers: bytes | None
    log: MemoryLog
    applied: Index
    checkpoint: Snapshot
    state: MemoryState
    summary: LogSummary | None


class MemoryStorage:
    """An in-memory ``Storage`` whose ``crash`` method discards unsynced writes.

    Invariant: ``_written`` equals ``_durable`` with all ``_unsynced`` writes applied in order.

    Args:
        identity: the node that owns the storage.
        cluster_info: the node's cluster, or None to set it later with ``save_cluster_info``.
    """

    def __init__(self, identity: Identity, cluster_info: ClusterInfo | None = None) -> None:
        self._identity = identity
        self._cluster_info: ClusterInfo | None = None
        self._promise: bytes | None = None
        self._peers: bytes | None = None
        self._clock: bytes | None = None
        self.file_id = ""
        self.journal_id = ""
        self.commit_mark: CommitMark = NO_COMMIT_MARK
        self._durable: MemoryLog
        self._written: MemoryLog
        self._unsynced: list[Sequence[Persist] | MemorySnapshotWriter] = []
        self._applied = Index(0)
        self._checkpoint: Snapshot
        self._state = MemoryState()
        self._unsynced_checkpoint: tuple[list[tuple[bytes, bytes | None]], Snapshot, LogSummary | None] | None = None
        self._summary: LogSummary | None = None
        # Corrupted entry records, in the on-disk format of ``LmdbStorage``.
        self._damaged: dict[Index, bytes] = {}
        self.quarantined_at: Index | None = None
        self.dispute: tuple[NodeId, ...] | None = None
        self._sync_failed = False
        self._closed = False
        if cluster_info is not None:
            self.save_cluster_info(cluster_info)

    @property
    def identity(self) -> Identity:
        return self._identity

    @property
    def cluster_info(self) -> ClusterInfo | None:
        return self._cluster_info

    @property
    def promise(self) -> bytes | None:
        return self._promise

    def save_promise(self, promise: bytes | None) -> None:
        self._check_open()
        self._promise = promise

    @property
    def peers(self) -> bytes | None:
        return self._peers

    def save_peers(self, peers: bytes) -> None:
        self._require_bootstrapped()
        self._peers = peers

    @property
    def clock(self) -> bytes | None:
        return self._clock

    def save_clock(self, clock: bytes) -> None:
        self._require_bootstrapped()
        self._clock = clock

    def save_commit_mark(self, mark: CommitMark) -> None:
        self.commit_mark = mark

    def save_cluster_info(
        self,
        cluster_info: ClusterInfo,
        records: Iterable[tuple[bytes, bytes]] | None = None,
        position: tuple[int, int] = (1, 0),
    ) -> None:
        self._check_open()
        check_cluster_info(self._cluster_info, cluster_info)
        if self._cluster_info is None:
            if records is not None:
                self._state = MemoryState(dict(records))
            self._cluster_info = cluster_info
            bounds = initial_log_bounds(cluster_info, None if records is None else position)
            self._checkpoint, self._applied = bounds.base, bounds.base.index
            self._durable, self._written = MemoryLog(bounds.base), MemoryLog(bounds.base)
            self._durable.hard_state = self._written.hard_state = bounds.hard_state
        self._promise = None

    def free_space(self) -> FreeSpace:
        return UNLIMITED_SPACE

    def recover(self) -> RecoveredState:
        self._require_bootstrapped()
        self.rewrite()
        self.sync()
        log = LogScan(self._durable.base, self._summary)
        for entry in self._durable.entries[log.last_index - log.base.index :]:
            if self._damaged:
                record = self._damaged.get(Index(log.last_index + 1))
                if record is not None:
                    header = decode_entry_header(self._salt, entry_key(Index(log.last_index + 1)), record)
                    if header.kind is EntryKind.CONFIGURATION:
                        entry = self._read_damaged(Index(log.last_index + 1))
                    log.add(header.term, header.stamp, header.size, entry_configuration(entry))
                    continue
            log.add(entry.term, entry.stamp, len(entry.data), entry_configuration(entry))
        return make_recovered_state(self._durable.hard_state, log, self._applied, self.commit_mark)

    def append(self, index: Index, entry: Entry) -> bool:
        self.persist([Persist(seq=0, hard_state=None, truncate_from=None, first_index=index, entries=(entry,))])
        return True

    def persist(self, batch: Sequence[Persist]) -> None:
        self.write(batch)
        self.sync()

    def read_log(self, first: Index, last: Index, bytes_max: int) -> tuple[Entry, ...]:
        self._require_bootstrapped()
        log = self._written
        start = first - log.base.index - 1
        if not 0 <= start < len(log.entries):
            raise LookupError(f"entry {first} is not in the log")
        end = start + 1
        size = len(log.entries[start].data)
        for entry in log.entries[end : last - log.base.index]:
            size += len(entry.data)
            if size > bytes_max:
                break
            end += 1
        if self._damaged:
            return tuple(
                log.entries[position] if index not in self._damaged else self._read_damaged(Index(index))
                for index, position in enumerate(range(start, end), start=first)
            )
        return tuple(log.entries[start:end])

    def state(self) -> LiveState:
        self._check_open()
        return self._state

    def checkpoint(
        self, changes: Iterable[tuple[bytes, bytes | None]], snapshot: Snapshot, summary: LogSummary | None = None
    ) -> None:
        self.write_checkpoint(changes, snapshot, summary)
        self.sync_checkpoint()

    def read_snapshot(self) -> SnapshotReader:
        self._require_bootstrapped()
        return MemorySnapshotReader(self._checkpoint, self._state)

    def write_snapshot(self, snapshot: Snapshot, size: int, digest: bytes) -> SnapshotWriter:
        self._require_bootstrapped()
        return MemorySnapshotWriter(snapshot, size, digest)

    def restore(self, received: SnapshotWriter) -> None:
        self.write_restore(received)
        self.sync()

    def quarantine(self, index: Index) -> None:
        self.quarantined_at = index

    def save_dispute(self, rivals: tuple[NodeId, ...]) -> None:
        self.dispute = rivals or None

    def repair(self, received: SnapshotWriter) -> None:
        self.recover()
        snapshot, logs, log = received.snapshot, (self._durable.copy(), self._written.copy()), self._durable
        position = snapshot.index - log.base.index
        keeps_log = [log.base.term, *[entry.term for entry in log.entries]][position : position + 1] == [snapshot.term]
        if snapshot.term > log.hard_state.term:
            log.hard_state = self._written.hard_state = HardState(snapshot.term)
        self.restore(received)
        if keeps_log:
            self._durable, self._written = logs
        self.quarantined_at = None

    def release_replaced(self) -> bool:
        self._check_open()
        return True

    def close(self) -> None:
        self._closed = True
        self._state.closed = True

    # ------------------------------------------------------------------ the simulated disk

    @property
    def is_damaged(self) -> bool:
        """Whether any log entry has been corrupted."""
        return bool(self._damaged)

    @property
    def unsynced(self) -> int:
        """The number of writes that a crash could lose."""
        return len(self._unsynced)

    @property
    def durable_hard_state(self) -> HardState:
        """The term and vote that would survive a crash."""
        return self._durable.hard_state

    @property
    def durable_last_index(self) -> Index:
        """The index of the last entry that would survive a crash, in the log or in the state."""
        return self._durable.last_index

    @property
    def durable_checkpoint_index(self) -> Index:
        """The index of the last entry in the durable checkpoint."""
        return self._checkpoint.index

    def durable_term_at(self, index: Index) -> Term | None:
        """Return the term of the durable entry at *index*, or None if the durable log has no such entry."""
        return self._durable.term_at(index)

    def has_durable_entry(self, index: Index, term: Term) -> bool:
        """Return whether the entry with *index* and *term* would survive a crash, in the log or in the state.

        If the entry at *index* has been compacted, *term* is ignored. A compacted entry is committed, and only one
        entry is ever committed at each index.
        """
        return index < self._durable.base.index or self._durable.term_at(index) == term

    @property
    def base(self) -> Snapshot:
        """The snapshot metadata (such as the index and term) for the position just before the log's first entry."""
        return self._written.base

    @property
    def entries(self) -> tuple[Entry, ...]:
        """All log entries, including unsynced ones."""
        return tuple(self._written.entries)

    def write(self, batch: Sequence[Persist]) -> None:
        """Write *batch* atomically. A crash before the next ``sync`` loses it."""
        self._require_bootstrapped()
        self._written.write(batch, self._applied)
        self._unsynced.append(batch)
        if self._damaged:
            written = range(self._written.base.index + 1, self._written.last_index + 1)
            replaced = [persist.truncate_from for persist in batch if persist.truncate_from is not None]
            for index in [*self._damaged]:
                if index not in written or any(index >= first for first in replaced):
                    del self._damaged[index]

    def write_restore(self, received: SnapshotWriter) -> None:
        """Restore the snapshot *received* atomically. A crash before the next ``sync`` loses it."""
        self._require_bootstrapped()
        assert isinstance(received, MemorySnapshotWriter)
        restored = received.finished_copy()
        self._written.reset(restored.snapshot)
        self._damaged.clear()
        self._unsynced.append(restored)

    def sync(self) -> None:
        """Make all log writes durable, and make a restored state visible.

        After ``fail_sync``, this reports success but does nothing.
        """
        self._check_open()
        if not self._sync_failed:
            self._make_durable(len(self._unsynced))

    def fail_sync(self) -> None:
        """Simulate a failed sync: unsynced writes stay readable, but do not become durable until ``rewrite``.

        Linux behaves this way: it reports the error once and marks the unwritten pages clean.
        Source: Rebello and others, "Can Applications Recover from fsync Failures?", USENIX ATC 2020.
        """
        self._sync_failed = True

    def rewrite(self) -> None:
        """Simulate writing the unsynced data again after a failed sync, so that the next sync makes it durable."""
        self._sync_failed = False

    def corrupt_entry(self, index: Index, change: Callable[[bytes], bytes]) -> None:
        """Corrupt the stored record of entry *index*.

        Args:
            index: the index of an entry in the log.
            change: takes the record in the real on-disk format, and returns the bytes that reads will see.
        """
        self._damaged[index] = change(self.record(index))

    def record(self, index: Index) -> bytes:
        """Return the record of entry *index* in the on-disk format."""
        entry = self._written.entries[index - self._written.base.index - 1]
        return encode_entry(self._salt, entry_key(index), entry)

    @property
    def _salt(self) -> int:
        return checksum_salt(self._require_bootstrapped().cluster_id)

    def _read_damaged(self, index: Index) -> Entry:
        return decode_entry(self._salt, entry_key(index), self._damaged[index])

    def _make_durable(self, count: int) -> None:
        """Make the oldest *count* writes durable."""
        for written in self._unsynced[:count]:
            self._durable.apply(written, self._applied)
            if isinstance(written, MemorySnapshotWriter):
                self._state = MemoryState(written.items(), written.snapshot.stamp)
                self.dispute = None
                self._checkpoint = written.snapshot
                self._applied = written.snapshot.index
                # Drop any unsynced checkpoint: it belongs to the state that the snapshot has just replaced.
                self._unsynced_checkpoint = None
        del self._unsynced[:count]

    def write_checkpoint(
        self, changes: Iterable[tuple[bytes, bytes | None]], snapshot: Snapshot, summary: LogSummary | None = None
    ) -> None:
        """Write a checkpoint that stays invisible until ``sync_checkpoint``.

        Raises:
            RuntimeError: the previous checkpoint is not synced yet.
        """
        self._require_bootstrapped()
        check_checkpoint(snapshot, self._applied, self._written.last_index)
        if self._unsynced_checkpoint is not None:
            raise RuntimeError("the previous checkpoint is not synced yet")
        self._unsynced_checkpoint = (list(changes), snapshot, summary)

    def sync_checkpoint(self) -> None:
        """Make the written checkpoint, if there is one, durable and visible."""
        self._check_open()
        if self._unsynced_checkpoint is not None:
            changes, self._checkpoint, self._summary = self._unsynced_checkpoint
            self._unsynced_checkpoint = None
            self._state.apply_changes(changes)
            self._state.cluster_time = self._checkpoint.stamp
            self._applied = self._checkpoint.index

    def durable_contents(self) -> DurableContents:
        """Return the checkpoint metadata and the later entries that would survive a crash."""
        base = self._durable.base.index
        return DurableContents(self._checkpoint, self._durable.entries[self._checkpoint.index - base :])

    def crash(self, keep: int = 0, *, keep_checkpoint: bool = False) -> None:
        """Discard unsynced writes and reopen the storage, as a restarted process would find it.

        Args:
            keep: how many of the ``unsynced`` writes survive anyway. The oldest writes survive, because each write is
                an atomic transaction on top of the previous one. If ``fail_sync`` was called, the surviving writes are
                readable but not durable, like data that a crashed process has left in the page cache.
            keep_checkpoint: whether an unsynced checkpoint reached the disk.
        """
        if not 0 <= keep <= len(self._unsynced):
            raise ValueError(f"cannot keep {keep} of {len(self._unsynced)} unsynced writes")
        self._closed = self._state.closed = False
        if keep_checkpoint:
            self.sync_checkpoint()
        self._unsynced_checkpoint = None
        if self._cluster_info is not None:
            if not self._sync_failed:
                self._make_durable(keep)
                keep = 0
            del self._unsynced[keep:]
            self._written = self._durable.copy()
            for written in self._unsynced:
                self._written.apply(written, self._applied)
            self._sync_failed = bool(self._unsynced)

    def image(self) -> DiskImage:
        """Return a copy of the data that would survive a crash."""
        state = MemoryState(dict(self._state.scan(b"", None)), self._state.cluster_time)
        return DiskImage(self._peers, self._durable.copy(), self._applied, self._checkpoint, state, self._summary)

    def load_image(self, image: DiskImage) -> None:
        """Replace the storage's contents with *image*. The member must be stopped."""
        self.crash()
        self._peers, self._durable, self._written = image.peers, image.log, image.log.copy()
        self._applied, self._checkpoint, self._state = image.applied, image.checkpoint, image.state
        self._summary = image.summary
        self._clock, self.commit_mark = None, NO_COMMIT_MARK
        self._unsynced.clear()
        self._damaged.clear()
        self._sync_failed = False

    def _check_open(self) -> None:
        if self._closed:
            raise ValueError("the storage is closed")

    def _require_bootstrapped(self) -> ClusterInfo:
        self._check_open()
        if self._cluster_info is None:
            raise ValueError("this node is not bootstrapped yet")
        return self._cluster_info
