"""Schedule a replica's disk writes, and decide which ones a nearly full disk accepts. No I/O happens here.

The driver, in a node or in the simulator, executes each write and reports how it ended:

    persist()    ─►  next_write()       ─►  write and sync  ─►  finish_write() | finish_restore() | defer_write()
    checkpoint() ─►  next_checkpoint()  ─►  write and sync  ─►  finish_checkpoint() | defer_checkpoint()

- Log writes start in ``seq`` order, one at a time (rule D2 in docs/internals/disk.md). All queued writes form one batch
  with one sync (group commit). Restoring a snapshot, which replaces log and state, is a separate write.
- One checkpoint is written at a time, concurrently with the log. A checkpoint and a snapshot restore never overlap:
  the later one waits. A checkpoint of a state that a snapshot has replaced is skipped.
- Commands and checkpoints are only written if there is space. Otherwise they are deferred and the replica is notified.
  The disk counts as full until a deferred checkpoint, or a later one that replaces it, has been written.

A checkpoint is one atomic write to a copy-on-write tree, so the disk must have space for a copy of every page that the
checkpoint modifies. After each checkpoint, the replica therefore gets size limits for the next ones. These limits
shrink with the free space. A checkpoint may use the reserve (the space kept free for essential writes), because the
next checkpoint frees the pages that were replaced.

Neither commands nor checkpoints use the end of the reserve, the *floor*. It is left for votes and membership changes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import attr
import attrs

from huton.core.raft.effects import DropSnapshot, Persist, PersistSnapshot
from huton.core.raft.events import DiskSpaceChanged, PersistDeferred, Persisted
from huton.core.raft.types import COMMAND, Index
from huton.core.replica.comparison.scan import SCAN_ENTRY
from huton.core.replica.driver_interface import Checkpoint, CheckpointPersisted, SnapshotPersisted
from huton.core.statemachine import StateReader
from huton.core.storage.interface import FreeSpace, LiveState, SnapshotWriter
from huton.core.storage.long_keys import PLAIN_KEY_BYTES_MAX, stored_key_bytes

RECORD_OVERHEAD_BYTES: Final = 100
"""An upper bound on the bytes that a record needs in addition to its data."""

UNLIMITED: Final = 1 << 62

WRITE_OVERHEAD_PAGES: Final = 32
"""The pages that any write needs in addition to its records: inner tree pages and the free list."""

RANGE_PAGES: Final = 3
"""The copied pages that the deletion of adjacent keys leaves: one at each end, and an inner page."""

FREE_LIST_ENTRY_BYTES: Final = 32
"""The space to list one freed page, including the copies that are made while the list grows."""

FLOOR_PAGES: Final = 1024
"""The size of the floor, unless that is more than a quarter of the reserve."""


@attr.s(auto_attribs=True)
class ReceivedSnapshot:
    """A snapshot received from a peer.

    Attributes:
        writer: holds the received data.
        on_done: called once, with True if the snapshot is durable or was not needed.
    """

    writer: SnapshotWriter
    on_done: Callable[[bool], object]


class DiskQueue:
    """A replica's queued and active disk writes.

    Attributes:
        full: whether the last report to the replica was that the disk is full.
    """

    def __init__(self) -> None:
        self.full = False
        # The ``reserve_bytes`` and ``log_full`` last reported to the replica.
        self._reserve_bytes = 0
        self._log_full = False
        self._writes: deque[Persist | PersistSnapshot] = deque()
        self._writing: Sequence[Persist] | PersistSnapshot | None = None
        self._checkpoints: deque[Checkpoint] = deque()
        self._checkpointing = False
        self._has_deferred_checkpoint = False
        self._restored_index = Index(0)
        self._received: dict[int, ReceivedSnapshot] = {}
        self._last_source = 0

    # ------------------------------------------------------------------ the log

    @property
    def idle(self) -> bool:
        """Whether no log write is queued or active."""
        return self._writing is None and not self._writes

    @property
    def has_queued_writes(self) -> bool:
        """Whether a log write is waiting to start."""
        return bool(self._writes)

    @property
    def next_is_snapshot(self) -> bool:
        """Whether the next queued write restores a snapshot."""
        return bool(self._writes) and isinstance(self._writes[0], PersistSnapshot)

    def persist(self, effect: Persist | PersistSnapshot) -> None:
        """Queue *effect* after all earlier log writes."""
        self._writes.append(effect)

    def next_write(self) -> Sequence[Persist] | PersistSnapshot | None:
        """Start and return the next write: a batch for the log or one snapshot. Return None if none can start now.

        Call this again after ``finish_write``, ``finish_restore``, ``defer_write`` and ``finish_checkpoint``.
        """
        if self._writing is not None or not self._writes:
            return None
        first = self._writes[0]
        if isinstance(first, PersistSnapshot):
            if self._checkpointing:
                return None
            self._writes.popleft()
            self._writing = first
            return first
        batch: list[Persist] = []
        while self._writes and isinstance(write := self._writes[0], Persist):
            batch.append(write)
            self._writes.popleft()
        self._writing = batch
        return batch

    def finish_write(self, free_space: FreeSpace) -> tuple[Persisted, DiskSpaceChanged | None]:
        """Record that the active batch of log writes is synced, and return the events for the replica.

        *free_space* is the space that is left after the write. Source: rule D3 in docs/internals/disk.md.
        """
        batch = self._pop_active_batch()
        persisted = Persisted(batch[-1].seq)
        if min(free_space.log, free_space.state) >= 0:
            return persisted, None
        # If only the quota limits the log, compaction is about to free space. The next poll decides that case.
        if not self._log_full and _is_log_full(max(free_space.log, free_space.disk - free_space.reserve), free_space):
            self.full, self._reserve_bytes, self._log_full = True, 0, True
            return persisted, DiskSpaceChanged(has_space=False, log_full=True)
        return persisted, self._mark_full(_usable_reserve_bytes(free_space))

    def requeue_write(self) -> None:
        """Put the active batch of log writes, which was not written, back at the front of the queue."""
        self._writes.extendleft(reversed(self._pop_active_batch()))

    def defer_write(self) -> PersistDeferred | None:
        """Give up on the active batch of log writes, because the disk has no space for it.

        Normally this discards the batch and all later writes, and returns a ``PersistDeferred`` event, which the caller
        must pass to the replica immediately. If a queued snapshot is about to replace the log, the writes before the
        snapshot are requeued without their entries instead, and the result is None.

        Call this only after the replica has processed all earlier events, since those may queue more writes.
        """
        batch = self._pop_active_batch()
        if any(isinstance(write, PersistSnapshot) for write in self._writes):
            # A snapshot replaces the whole log, so the entries queued before it need not be written.
            waiting, self._writes = self._writes, deque(map(_without_entries, batch))
            while any(isinstance(write, PersistSnapshot) for write in waiting):
                write = waiting.popleft()
                self._writes.append(_without_entries(write) if isinstance(write, Persist) else write)
            self._writes.extend(waiting)
            return None
        # Drop the later writes too: the replica continues from the state on disk.
        self._writes.clear()
        self.full, self._reserve_bytes = True, 0
        return PersistDeferred(batch[0].seq)

    def _pop_active_batch(self) -> Sequence[Persist]:
        batch, self._writing = self._writing, None
        assert batch is not None, "expected an active batch"
        assert not isinstance(batch, PersistSnapshot), "expected an active batch, not a snapshot"
        return batch

    # ------------------------------------------------------------------ received snapshots

    @property
    def restoring(self) -> bool:
        """Whether a received snapshot has yet to be restored or dropped."""
        return bool(self._received)

    def add_snapshot(self, writer: SnapshotWriter, on_done: Callable[[bool], object]) -> int:
        """Register a received snapshot, and return the id (``source``) by which the replica refers to it."""
        self._last_source += 1
        self._received[self._last_source] = ReceivedSnapshot(writer, on_done)
        return self._last_source

    def snapshot_writer(self, effect: PersistSnapshot) -> SnapshotWriter:
        """Return the writer that holds the snapshot to restore."""
        return self._received[effect.source].writer

    def finish_restore(self, base: LiveState) -> SnapshotPersisted:
        """Record that a received snapshot is restored and synced, and return the event for the replica.

        *base* reads the restored state.
        """
        effect, self._writing = self._writing, None
        assert isinstance(effect, PersistSnapshot), "expected an active snapshot restore"
        self._restored_index, self._has_deferred_checkpoint = effect.snapshot.index, False
        return SnapshotPersisted(effect.seq, base)

    def drop_snapshot(self, effect: DropSnapshot) -> None:
        """Discard a snapshot that was not restored."""
        self.close_snapshot(effect.source, accepted=effect.redundant)

    def close_snapshot(self, source: int, *, accepted: bool) -> None:
        """Close a received snapshot, and call its ``on_done`` with *accepted*."""
        received = self._received.pop(source)
        received.writer.close()
        received.on_done(accepted)

    def abort_snapshots(self) -> None:
        """Close all received snapshots as not accepted. Called at shutdown."""
        for source in tuple(self._received):
            self.close_snapshot(source, accepted=False)

    # ------------------------------------------------------------------ the state

    def checkpoint(self, effect: Checkpoint) -> None:
        """Queue a checkpoint. It replaces a deferred one."""
        self._checkpoints.append(effect)

    def next_checkpoint(self) -> Checkpoint | None:
        """Start and return the next checkpoint, or return None if none can start now.

        Call this again after ``finish_checkpoint`` and ``finish_restore``, and when disk space becomes available.
        """
        if self._checkpointing or self.next_is_snapshot or isinstance(self._writing, PersistSnapshot):
            return None
        while len(self._checkpoints) > 1:
            self._checkpoints.popleft()
        while self._checkpoints and self._checkpoints[0].snapshot.index <= self._restored_index:
            self._checkpoints.popleft()
        if not self._checkpoints:
            return None
        self._checkpointing = True
        return self._checkpoints[0]

    def finish_checkpoint(self, free_space: FreeSpace) -> CheckpointPersisted:
        """Record that the checkpoint is synced, and return the event for the replica.

        *free_space* is the disk space that is left after the checkpoint.
        """
        self._checkpointing = self._has_deferred_checkpoint = False
        return CheckpointPersisted(self._checkpoints.popleft().snapshot, *_next_checkpoint_limits(free_space))

    def defer_checkpoint(self) -> DiskSpaceChanged | None:
        """Postpone the checkpoint, because the disk has no space for it. The checkpoint stays queued.

        Return the event that tells the replica that the disk is full, or None if the disk was full already. The
        caller must pass it ``CheckpointDeferred`` after that, and try again regularly.
        """
        self._checkpointing, self._has_deferred_checkpoint = False, True
        return self._mark_full(0)

    # ------------------------------------------------------------------ disk space

    def _mark_full(self, reserve_bytes: int) -> DiskSpaceChanged | None:
        """Mark the disk as full. This node still accepts *reserve_bytes* bytes of commands from the leader.

        Return the event for the replica, or None if the disk was full already.
        """
        if self.full:
            return None
        self.full, self._reserve_bytes = True, reserve_bytes
        return DiskSpaceChanged(has_space=False, reserve_bytes=reserve_bytes)

    def check_state_space(self, free_space: FreeSpace) -> DiskSpaceChanged | None:
        """Return an event for the replica if a checkpoint that left *free_space* has filled the disk or the quota."""
        return None if free_space.state >= 0 else self._mark_full(_usable_reserve_bytes(free_space))

    def check_free_space(self, free_space: FreeSpace) -> DiskSpaceChanged | None:
        """Check whether a disk that was full has space again, given its current *free_space*.

        Return an event for the replica if anything changed.
        """
        if not self.full:
            return None
        # Require a margin, so that the disk is not full again immediately.
        if min(free_space.log, free_space.state) > free_space.reserve // 2 and not self._has_deferred_checkpoint:
            self._log_full = False
            self.full = False
            return DiskSpaceChanged(has_space=True)
        known = self._reserve_bytes, self._log_full
        self._reserve_bytes = _usable_reserve_bytes(free_space)
        self._log_full = _is_log_full(free_space.log, free_space)
        if (self._reserve_bytes, self._log_full) == known:
            return None
        return DiskSpaceChanged(has_space=False, reserve_bytes=self._reserve_bytes, log_full=self._log_full)


def _is_log_full(log_bytes: int, free_space: FreeSpace) -> bool:
    """Return whether any command would reach into the second half of the reserve, with *log_bytes* left for the log."""
    return log_bytes + free_space.reserve // 2 < WRITE_OVERHEAD_PAGES * free_space.page + RECORD_OVERHEAD_BYTES


def floor_bytes(free_space: FreeSpace) -> int:
    """Return the size of the end of the reserve, which neither commands nor checkpoints use."""
    return min(FLOOR_PAGES * free_space.page, free_space.reserve // 4)


def _usable_reserve_bytes(free_space: FreeSpace) -> int:
    """Return the bytes of commands that this node still accepts from the leader when its disk is full.

    A disk counts as full while some space, the reserve, is still free. The leader's commands may use 25 % of the
    reserve. If all members' disks have the same size, they fill up at about the same time, so a follower only needs
    space for the writes that were in flight then.
    """
    return max(0, min(free_space.log, free_space.state) + free_space.reserve // 4)


def _without_entries(persist: Persist) -> Persist:
    return attrs.evolve(persist, truncate_from=None, entries=(), compact_to=None)


def free_space_after(batch: Sequence[Persist], free_space: FreeSpace) -> FreeSpace | None:
    """Return the *free_space* that remains after writing *batch*, or None if the batch must wait for disk space.

    A batch that contains commands must wait if it would reach into the floor. The rest of the reserve is available,
    because the commands in the leader's log come before its next membership change, and before a new leader's no-op.
    The leader stops appending commands long before that. A scan may use the floor, because a new member waits for one.
    """
    size = _commands_size(batch, free_space.page)
    if size > free_space.log and size > free_space.log + free_space.reserve - floor_bytes(free_space):
        entries = [entry for persist in batch for entry in persist.entries]
        if any(entry.kind is COMMAND and entry.data != SCAN_ENTRY for entry in entries):
            return None
    # Hot path: ``attrs.evolve`` is 6 times slower.
    return FreeSpace(
        free_space.log - size,
        free_space.state,
        free_space.state_used,
        free_space.disk,
        free_space.reserve,
        free_space.page,
    )


def _commands_size(batch: Sequence[Persist], page: int) -> int:
    """Return roughly how many bytes *batch* adds to the log, or 0 if it contains no command."""
    size = 0
    for persist in batch:
        for entry in persist.entries:
            if entry.kind is COMMAND:
                size = size or WRITE_OVERHEAD_PAGES * page
                size += _size_in_pages(len(entry.data), page)
    return size


def checkpoint_fits(effect: Checkpoint, free_space: FreeSpace) -> bool:
    """Return whether the disk has space for the checkpoint *effect*.

    A checkpoint needs space for a copy of every page that it modifies. The storage checks the quota itself when it
    writes.
    """
    page = free_space.page
    added = sum([_size_in_pages(size, page) for size in effect.changes.sizes()])
    copied = min(free_space.state_used, len(effect.changes) * page) + WRITE_OVERHEAD_PAGES * page
    return added + copied <= free_space.disk - floor_bytes(free_space)


def fits_by_deletions(effect: Checkpoint, free_space: FreeSpace, stored: StateReader) -> bool:
    """Like ``checkpoint_fits``, but slower and closer for deletions, which this looks up in the *stored* state.

    Deleting a key that was never stored is free. Deleting adjacent keys empties their pages one after the other, and
    the write reuses those copies, so only the ends of such a range count. The list of the freed pages takes space too.
    """
    page = free_space.page
    left = free_space.disk - floor_bytes(free_space) - WRITE_OVERHEAD_PAGES * page
    left -= FREE_LIST_ENTRY_BYTES * free_space.state_used // page
    copied = 0
    records: Iterator[tuple[bytes, bytes]] = iter(())
    following: bytes | None = b""  # The first stored key after the previous deletion.
    for key, value in effect.changes:
        is_long = len(key) > PLAIN_KEY_BYTES_MAX
        if value is not None:
            left -= _size_in_pages((stored_key_bytes(key) if is_long else len(key)) + len(value), page)
            copied += page
        elif following is not None:
            is_adjacent = key == following and not is_long
            if key > following:
                records = stored.scan(key, None)
                following = _next_key(records)
            if key == following:
                copied += 0 if is_adjacent else RANGE_PAGES * page
                following = _next_key(records)
        if min(copied, free_space.state_used) > left:
            return False
    return left >= 0


def _next_key(records: Iterator[tuple[bytes, bytes]]) -> bytes | None:
    record = next(records, None)
    return None if record is None else record[0]


def _next_checkpoint_limits(free_space: FreeSpace) -> tuple[int, int]:
    """Return the maximum number of changes, and their maximum size in bytes, that fit in *free_space*.

    Both limits apply to the next two checkpoints combined. Each limit is based on half of the free disk space:

    - The number of changes is limited by the space for page copies. A checkpoint copies every page that it modifies,
      and the following checkpoint frees that space again.
    - The size is limited by the space for new data, which may occupy twice its size on disk (in overflow pages).
    """
    half = max(0, min(free_space.state + free_space.reserve, free_space.disk - floor_bytes(free_space))) // 2
    changes_max = UNLIMITED if 2 * free_space.state_used <= half else half // max(free_space.page, 1)
    return changes_max, half // 2


def _size_in_pages(size: int, page: int) -> int:
    """Return the disk space for a record with *size* bytes of data. Large records get their own pages."""
    return size + RECORD_OVERHEAD_BYTES if size < page // 2 else size + page
