"""A member's simulated disk: executes the writes that ``DiskQueue`` schedules, with latency and injected faults.

A crash cancels the operations in progress. The underlying storage determines which writes survive.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Generic

import attrs

from huton.core.raft.effects import Persist, PersistSnapshot, ReadLog
from huton.core.raft.events import LogRead, PersistFailed
from huton.core.raft.types import COMMAND, Entry, Index
from huton.core.replica import Checkpoint, CheckpointDeferred
from huton.core.replica.admission import ROOM_BYTES_MIN
from huton.core.replica.disk_queue import DiskQueue, checkpoint_fits, free_space_after
from huton.core.statemachine import FIRST_KEY
from huton.core.storage.interface import FreeSpace
from huton.core.storage.memory import MemoryStorage
from huton.errors import CorruptRecord
from huton.sim.model.interfaces import Environment, MemberT
from huton.sim.rng import UINT32_RANGE
from huton.sim.run_state import UNLIMITED_BYTES
from huton.sim.violation import Violation

SPACE_CHECK_NS: Final = 50_000
"""The time that a check for free disk space takes."""

RESERVE_BYTES: Final = 1000
"""The number of bytes of commands that can still be written to a full disk, using the node's emergency reserve."""

UNLIMITED_SPACE: Final = FreeSpace(log=1 << 60, state=1 << 60, state_used=0, disk=1 << 60, reserve=0, page=0)
"""The free space of a disk that is not full. The page size is 0, so writes have no page overhead."""


WRITE_LATENCY_MAX_NS: Final = 2_000_000_000
"""The maximum latency of a write on a slow disk. A write on a stalled disk can take longer."""


class SimDisk(Generic[MemberT]):
    """Simulates the latency and faults of one member's storage.

    Attributes:
        fail_next_sync: whether the next sync of the log or of a checkpoint fails.
        failed: whether a sync has failed. The process then exits without handling further events.
        queue: the process's pending disk operations.
        capacity: the size of the largest state that the member can save, or 0 for no limit.
        has_stalled: whether the process has had to defer a checkpoint.
        slowdowns: the latency multiplier of each active fault, by fault id.
    """

    def __init__(self, world: Environment[MemberT], member: MemberT, storage: MemoryStorage) -> None:
        self._world: Environment[MemberT] = world
        self._member = member
        self._storage = storage
        self.fail_next_sync = False
        self.failed = False
        self.slowdowns: dict[str, float] = {}
        # The faults that stall the disk, and the completions that wait for the stall to end.
        self._stalled_by: dict[str, None] = {}
        self._stalled_actions: list[Callable[[], object]] = []
        # The completions that take longer than healing permits.
        self._slow_actions: list[Callable[[], None]] = []
        self._healing_ns = world.options.grace_ns // 2
        # The faults that fill the disk, and the remaining free space.
        self._filled_by: dict[str, None] = {}
        self._reserve_lost = 0.0
        self._free_space = UNLIMITED_SPACE
        options = world.options.disk
        spread = round(options.capacity_bytes * options.capacity_spread)
        self.capacity = options.capacity_bytes - (spread and world.rng.between(0, spread, "capacity", member.name))
        self.has_stalled = self._is_retry_scheduled = False
        self._draw = world.rng.series("disk", member.name)
        self._draw_count = 0
        self._latency_draws: tuple[int, ...] = ()
        self.queue: DiskQueue = DiskQueue()

    @property
    def idle(self) -> bool:
        """Whether all pending log writes are on disk."""
        return self.queue.idle

    def crash(self, surviving_fraction: float) -> None:
        """Simulate a crash, in which only the oldest *surviving_fraction* of the unsynced log writes survives."""
        kept = round(surviving_fraction * self._storage.unsynced)
        if self._storage.unsynced > kept or self.queue.has_queued_writes:
            self._world.record_event("lost_unsynced", self._member)
        self._storage.crash(kept, keep_checkpoint=surviving_fraction >= 0.5)
        queue, self.queue = self.queue, DiskQueue()
        queue.abort_snapshots()
        self.fail_next_sync = self.failed = self.has_stalled = self._is_retry_scheduled = False

    def clear_faults(self) -> None:
        """End all disk faults. The slow operations that have begun end within half of the grace period."""
        self.slowdowns.clear()
        for action in self._slow_actions:
            self._world.call_later(self._healing_ns, partial(self._run_once, action))
        self.fail_next_sync, self.capacity = False, 0
        self.release_space()
        self.resume()

    # ------------------------------------------------------------------ time

    def _draw_latency_ns(self) -> int:
        """Return a random latency for the next write."""
        offset = self._draw_count % 5 * 3
        if not offset:
            # One hash provides the random numbers for 5 writes.
            self._latency_draws = self._draw(self._draw_count // 5)
        self._draw_count += 1
        base, slow, slowdown = self._latency_draws[offset : offset + 3]
        world = self._world
        options = world.options.disk
        latency_ns = 50_000 + options.sync_ns * base // UINT32_RANGE
        if slow < options.slow * UINT32_RANGE and not world.healed:
            latency_ns *= 2 + slowdown * 49 // UINT32_RANGE
            world.checks.run_state.note_fault("slow_write", world.now + latency_ns)
        for factor in self.slowdowns.values():
            latency_ns = int(latency_ns * factor)
        return min(latency_ns, WRITE_LATENCY_MAX_NS)

    def _call_later(self, delay_ns: int, action: Callable[[], None]) -> None:
        """Call *action* after *delay_ns* and after any stall has ended, unless the process crashes first."""
        action = partial(self._run_action, self._member.incarnation, action)
        if delay_ns > self._healing_ns:
            self._slow_actions.append(action)
            action = partial(self._run_once, action)
        self._world.call_later(delay_ns, action)

    def _run_once(self, action: Callable[[], None]) -> None:
        if action in self._slow_actions:
            self._slow_actions.remove(action)
            action()

    def _run_action(self, incarnation: int, action: Callable[[], None]) -> None:
        if self._member.incarnation == incarnation and self._member.replica is not None:
            if self._stalled_by:
                self._stalled_actions.append(partial(self._run_action, incarnation, action))
            else:
                action()

    def stall(self, fault: str) -> None:
        """Block all disk operations from completing until ``resume`` is called."""
        self._stalled_by[fault] = None

    def resume(self, fault: str | None = None) -> None:
        """End the stall caused by *fault*, or all stalls if *fault* is None."""
        self._stalled_by.pop(fault or "", None)
        if fault is None:
            self._stalled_by.clear()
        if not self._stalled_by:
            held, self._stalled_actions = self._stalled_actions, []
            for action in held:
                action()

    # ------------------------------------------------------------------ disk space

    def fill(self, fault: str, reserve_used: float = 0.0, *, is_lasting: bool = False) -> None:
        """Fill the disk, and also the fraction *reserve_used* of the space that the node sets aside for emergencies.

        The next checkpoint frees that fraction, unless it *is_lasting*, as if another program had taken it.
        """
        if not self._filled_by:
            self._reserve_lost = reserve_used if is_lasting else 0.0
            self._free_space = _reserve_only(reserve_used)
        self._filled_by[fault] = None

    def release_space(self, fault: str | None = None) -> None:
        """Free the space that *fault* used up, or all space if *fault* is None."""
        if fault is None:
            self._filled_by.clear()
        self._filled_by.pop(fault or "", None)
        if not self._filled_by:
            self._free_space = UNLIMITED_SPACE
        self._poll_free_space()

    def free_quota(self) -> FreeSpace:
        """Return what is left of ``capacity``. The space that a fault takes comes as a surprise to the member."""
        if not self.capacity:
            return UNLIMITED_SPACE
        used = self._state_bytes()
        return attrs.evolve(UNLIMITED_SPACE, state=self.capacity - used, state_used=used)

    def _state_bytes(self) -> int:
        return sum([len(key) + len(value) for key, value in self._storage.state().scan(FIRST_KEY, None)])

    def _exceeds_capacity(self, effect: Checkpoint) -> bool:
        """Return whether the state would outgrow ``capacity``, and the margin that small writes may use."""
        if not self.capacity:
            return False
        size, state = self._state_bytes() - ROOM_BYTES_MIN, self._storage.state()
        for key, new in effect.changes.unsorted.items():
            old = state.get(key)
            size += (0 if new is None else len(key) + len(new)) - (0 if old is None else len(key) + len(old))
        # Once the faults have ended, only a member that stays faulty has a capacity.
        if size > self._world.options.disk.capacity_bytes and not self._world.healed:
            raise Violation("room", f"{self._member.name} has applied {size} bytes, which no member can save")
        return size > self.capacity

    def _poll_free_space(self) -> None:
        """Notify the replica if disk space has become available."""
        event = None if self._member.replica is None else self.queue.check_free_space(self._free_space)
        if event is not None:
            self._member.receive(event)
        if self._member.replica is not None and (event is not None or self.queue.full):
            self._member.when_awake(self._start_checkpoint)

    def _defer_write(self) -> None:
        event = self.queue.defer_write()
        if event is None:
            self._start_write()
            return
        self._world.record_event("write_deferred", self._member)
        self._member.step(event)
        if not self._filled_by:
            # Space was freed after the write was attempted. The next poll detects it.
            self._call_later(SPACE_CHECK_NS, self._poll_free_space)

    # ------------------------------------------------------------------ the log

    def persist(self, effect: Persist | PersistSnapshot) -> None:
        """Queue *effect*, a request to write log entries or a snapshot, behind all earlier writes."""
        if isinstance(effect, Persist):
            if effect.truncate_from is not None:
                self._world.record_event("truncated", self._member)
            if effect.compact_to is not None:
                self._world.record_event("compacted", self._member)
        self.queue.persist(effect)
        self._start_write()

    def start_append(self, write: Persist, on_synced: Callable[[], None]) -> bool:
        """Start *write* outside the queue, as a blocking call does. Return False if the disk is slow or filling up.

        The write takes no time, but faults can occur before its sync.
        """
        assert self._member.replica is not None
        is_reported_full = self._member.replica.raft.disk_full
        if self.slowdowns or self._stalled_by or (self._filled_by and not is_reported_full):
            return False
        if is_reported_full or not self.queue.idle:
            raise Violation(
                "disk-known", f"{self._member.name} appends directly to a log that is full or being written"
            )
        self._storage.write([write])
        self._world.record_event("sole_write_begun", self._member)
        self._world.record_event("before_sync", self._member)
        self._world.call_later(0, partial(self._finish_append, self._member.incarnation, on_synced))
        return True

    def _finish_append(self, incarnation: int, on_synced: Callable[[], None]) -> None:
        if self._member.incarnation != incarnation or self._member.replica is None:
            return
        if self.fail_next_sync:
            self._fail_sync(0)
            return
        self._storage.sync()
        self._world.record_event("after_sync", self._member)
        on_synced()

    def _fail_sync(self, seq: int) -> None:
        self._storage.fail_sync()
        self.failed = True
        self._member.step(PersistFailed(seq, "injected: the sync failed"))
        self._world.on_process_exit(self._member)

    def _start_write(self) -> None:
        """Start the next queued write, if one is ready."""
        write = self.queue.next_write()
        if write is None:
            return
        if isinstance(write, PersistSnapshot):
            self._storage.write_restore(self.queue.snapshot_writer(write))
        else:
            remaining = free_space_after(write, self._free_space)
            if remaining is None:
                # A failed write takes time too, and more writes may be queued meanwhile.
                self._call_later(self._draw_latency_ns(), lambda: self._member.when_awake(self._defer_write))
                return
            self._free_space = remaining
            self._storage.write(write)
        self._world.record_event("before_sync", self._member)
        self._call_later(self._draw_latency_ns(), partial(self._finish_write, write))

    def _finish_write(self, write: Sequence[Persist] | PersistSnapshot) -> None:
        member = self._member
        if self.fail_next_sync:
            self._fail_sync((write if isinstance(write, PersistSnapshot) else write[-1]).seq)
            return
        self._storage.sync()
        if isinstance(write, PersistSnapshot):
            self._finish_restore(write)
            return
        persisted, full = self.queue.finish_write(self._free_space)
        member.when_awake(self._start_write)
        self._world.record_event("after_sync", member)
        member.receive(persisted)
        if full is not None:
            member.receive(full)

    def read(self, effect: ReadLog) -> None:
        """Read entries from the log, and pass them to the member after a delay.

        If the entries are truncated from the log during the delay, the read gets no reply. This is harmless: a member
        that truncates its log is no longer the leader, so it no longer needs the entries.
        """
        self._call_later(self._draw_latency_ns() // 4, lambda: self._finish_read(effect))

    def _finish_read(self, effect: ReadLog) -> None:
        try:
            entries = self._storage.read_log(effect.first_index, effect.last_index, effect.bytes_max)
        except LookupError:
            return
        except CorruptRecord as error:
            self._world.lose_member(self._member, str(error))
            return
        self._verify_entries(effect.first_index, entries)
        self._world.record_event("log_read", self._member)
        self._member.receive(LogRead(effect.first_index, entries))

    def verify_log(self) -> None:
        """Check that a read of a damaged log either reports corruption or returns the entries that were written.

        The whole log is read, because the process may later need any entry.
        """
        storage = self._storage
        if self._member.storage.is_damaged and storage.entries:
            first = Index(storage.base.index + 1)
            try:
                self._verify_entries(
                    first, storage.read_log(first, Index(storage.base.index + len(storage.entries)), UNLIMITED_BYTES)
                )
            except CorruptRecord:
                return

    def _verify_entries(self, first: Index, entries: Sequence[Entry]) -> None:
        """Check that the entries read match the entries written."""
        if self._member.storage.is_damaged:
            start = first - self._storage.base.index - 1
            if tuple(entries) != tuple(self._storage.entries[start : start + len(entries)]):
                raise Violation("damage-unseen", f"{self._member.name} read entries that differ from those it wrote")

    # ------------------------------------------------------------------ snapshots and checkpoints

    def _finish_restore(self, effect: PersistSnapshot) -> None:
        member, base = self._member, self._storage.state()
        persisted = self.queue.finish_restore(base)
        member.when_awake(self._start_write)
        self._world.record_event("after_sync", member)
        self._world.record_event("snapshot_restored", member)
        self._world.checks.on_snapshot_restore(member, effect.snapshot, base)
        member.receive(persisted)
        # If the process crashes before this reply, the sender must see a broken stream.
        member.when_awake(partial(self.queue.close_snapshot, effect.source, accepted=True))

    def checkpoint(self, effect: Checkpoint) -> None:
        """Queue a checkpoint, and start it if possible."""
        self.queue.checkpoint(effect)
        self._start_checkpoint()

    def _start_checkpoint(self) -> None:
        effect = self.queue.next_checkpoint()
        if effect is None:
            return
        if not checkpoint_fits(effect, self._free_space) or self._exceeds_capacity(effect):
            self._call_later(SPACE_CHECK_NS, lambda: self._member.when_awake(partial(self._defer_checkpoint, effect)))
            return
        self._storage.write_checkpoint(effect.changes, effect.snapshot, effect.log_summary)
        self._world.record_event("checkpoint_begun", self._member)
        self._call_later(min(5 * self._draw_latency_ns(), WRITE_LATENCY_MAX_NS), self._finish_checkpoint)

    def _defer_checkpoint(self, effect: Checkpoint) -> None:
        member, event = self._member, self.queue.defer_checkpoint()
        self.has_stalled = True
        if not self._is_retry_scheduled:
            self._is_retry_scheduled = True
            self._call_later(self._world.options.election_timeout_ns, lambda: member.when_awake(self._retry_checkpoint))
        if event is not None:
            member.step(event)
        member.step(CheckpointDeferred(effect.snapshot))
        self._check_applies_deletes(effect)
        member.when_awake(self._start_write)  # A snapshot may have been waiting for the attempt to end.

    def _retry_checkpoint(self) -> None:
        self._is_retry_scheduled = False
        self._start_checkpoint()

    def _check_applies_deletes(self, deferred: Checkpoint) -> None:
        """Check that a member whose checkpoint does not fit has not stopped before an entry that needs no space."""
        replica = self._member.replica
        waiting = None if replica is None or replica.is_applying else replica._deferred_apply
        if replica is None or waiting is None or replica._applied.checkpointing != deferred.snapshot:
            return
        entry = waiting.entries[0]
        if not replica.raft.is_restoring and (entry.kind is not COMMAND or replica.raft.state.frees_space(entry.data)):
            name, index = self._member.name, waiting.first_index
            raise Violation("room", f"{name} cannot save its state, and does not apply the delete or no-op {index}")

    def _finish_checkpoint(self) -> None:
        if self.fail_next_sync:
            self._world.on_process_exit(self._member)
            return
        self._storage.sync_checkpoint()
        if self._filled_by:
            # The checkpoint lets the log free its compacted entries.
            self._free_space = _reserve_only(self._reserve_lost)
        self._world.record_event("checkpoint_done", self._member)
        self._member.receive(self.queue.finish_checkpoint(self._free_space))
        if self.has_stalled and not self._filled_by:
            self._poll_free_space()
        self._member.when_awake(self._start_write)


def _reserve_only(used: float) -> FreeSpace:
    """Return the free space of a full disk, on which the fraction *used* of the node's reserve is taken too."""
    reserve = RESERVE_BYTES + 1
    free = -1 - round(used * RESERVE_BYTES)
    return FreeSpace(log=free, state=free, state_used=0, disk=reserve + free + 1, reserve=reserve, page=0)
