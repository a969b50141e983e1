"""Apply committed entries to the in-memory state, and decide when to save that state to disk (a checkpoint)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import attr

from huton._util.pacing import CURRENT, Computation, Interrupted, Pacer
from huton.core.raft.log import RaftLog
from huton.core.raft.types import COMMAND, Entry, Index, RecoveredState, Snapshot, Term
from huton.core.replica.change_history import ChangeHistory
from huton.core.replica.driver_interface import Checkpoint, ReplicaConfig
from huton.core.replica.revisions import Revisions
from huton.core.replica.rolling_hash import RollingHash
from huton.core.replica.sessions.table import SessionTable
from huton.core.statemachine import RESERVED_PREFIX, StateMachine
from huton.core.storage.checkpoint_batch import CheckpointBatch
from huton.core.storage.interface import LiveState
from huton.core.storage.overlay import Overlay
from huton.core.wire.forwarding import WriteOutcome

HOLDER_KEY: Final = RESERVED_PREFIX + b"o"
"""The record with the id of the member that vouches for a checkpoint. Under another id, the state is a copy."""

CHECKPOINT_DIVISOR: Final = 4
"""The work applied since the last checkpoint has several limits, which bound memory use and restart time.

A new checkpoint is due when the work reaches 1/4 of any of these limits. If it reaches a full limit, the replica stops
applying entries until the checkpoint completes. Writes wait during that time.
"""

REPLAY_FACTOR: Final = 4
"""A restart replays all log entries after the last checkpoint.

Their total size is limited to this multiple of the memory limit for changes that are not yet in a checkpoint.
"""

STEPS_MAX: int = 1 << 17
"""The limit on the work that a restart has to replay: the number of commands plus the number of changed records.

This is about 1 s of work. The limit applies even if the commands are very small.
"""

WORK_PER_STEP: Final = 100
"""This much ``ApplyContext.work``, such as the fuel of a script, counts as one more command towards ``STEPS_MAX``."""

FIRST_STEPS_MAX: int = STEPS_MAX >> 3
"""The limit on replay work that applies instead of ``STEPS_MAX`` until a process has written its first checkpoint.

It is lower so that a node that restarts repeatedly writes a checkpoint soon, instead of replaying the same commands
each time.
"""

FIRST_CHANGES_MAX: int = 1 << 10
"""The limit on the number of changes held in memory until the first checkpoint.

After that, each completed checkpoint reports how many changes fit on the disk.
"""

SKIPS_MIN: Final = 8192
"""A checkpoint is also due once scans have passed this many deleted keys, plus one for each change that it saves."""

STALLED_BYTES_MAX: int = 512 << 20
"""While a checkpoint does not fit on the disk, only deletes are applied once the unsaved changes have this size."""

ENTRY_BYTES: Final = 64
"""The fixed overhead in bytes that is added to each log entry's size when estimating what a restart must replay."""


@attr.s(auto_attribs=True)
class ReplayCost:
    """The amount of work that a restart has to replay.

    Attributes:
        size: payload bytes of the entries, plus ``ENTRY_BYTES`` for each.
        steps: the number of commands plus the number of records that they changed.
    """

    size: int = 0
    steps: int = 0


class AppliedState:
    """The state as of the last applied entry: the last checkpoint, plus an in-memory overlay of later changes.

    Args:
        config: the size limits.
        recovered: the state recovered from storage.
        base: live reader of the last completed checkpoint.
        machine: the state machine that executes commands.

    Attributes:
        overlay: the current state.
        sessions, revisions: the session table and the revision counter.
        history: the changes made by recent commands.
        rolling_hash: the hash of all applied changes.
        is_copy: whether the state came from a snapshot, and no comparison has confirmed it since.
        index: the index of the last applied entry.
        checkpointing: metadata of the checkpoint in progress, or None.
        is_stalled: whether that checkpoint has found too little space. Applying then continues beyond the limits, so
            that reads work, and deletes can shrink the checkpoint until it fits.
        replay: the work applied since the last checkpoint started.
        pacer: pauses long entries. Without one, every entry is applied in one call.
        paused: the rest of the entry after ``index``, if that entry is partly applied.
    """

    def __init__(
        self, config: ReplicaConfig, recovered: RecoveredState, base: LiveState, machine: StateMachine
    ) -> None:
        self.revisions: Final = Revisions()
        self.history: Final = ChangeHistory(config.history_bytes_max)
        self.sessions: Final = SessionTable(
            machine,
            self.revisions,
            self.history,
            base,
            idle_ns=config.session_idle_ns,
            sessions_max=config.sessions_max,
            clients_idle_ns=config.clients_idle_ns,
            clients_max=config.clients_max,
        )
        self.overlay: Final = Overlay(base)
        self.rolling_hash: Final = RollingHash(self.overlay, config.compare_interval_ns)
        self._id = config.raft.id.encode()
        self.is_copy = base.get(HOLDER_KEY) not in (None, self._id)
        self.index = recovered.applied
        self.checkpointing: Snapshot | None = None
        self.is_stalled = False
        self.replay = ReplayCost()
        self.pacer: Pacer | None = None
        self.paused: Computation[list[WriteOutcome]] | None = None
        self._earlier_changes = 0
        # The work covered by the checkpoint in progress.
        self._sealed_replay = ReplayCost()
        # Its records that are not in the overlay.
        self._sealed_records: Sequence[tuple[bytes, bytes | None]] = ()
        self._size_max = CHECKPOINT_DIVISOR * config.overlay_bytes_max
        self._bytes_max, self._changes_max = self._size_max, FIRST_CHANGES_MAX
        self._steps_max = FIRST_STEPS_MAX
        self._term, self._cluster_time = Term(0), 0

    @property
    def position(self) -> tuple[int, int] | None:
        """The index and the cluster time of the last applied entry; None until this process has applied one."""
        return (self.index, self._cluster_time) if self._term else None

    @property
    def is_full(self) -> bool:
        """Whether the changes that are not yet in a checkpoint have reached a limit, so that applying must wait."""
        # Equivalent to ``fill_ratio >= 1``, without the divisions.
        overlay, replay, sealed = self.overlay, self.replay, self._sealed_replay
        return (
            overlay.bytes_total >= self._bytes_max
            or overlay.changes_total >= self._changes_max
            or replay.size + sealed.size >= REPLAY_FACTOR * self._size_max
            or replay.steps + sealed.steps >= self._steps_max
        )

    @property
    def is_blocked_on_checkpoint(self) -> bool:
        """Whether a checkpoint is in progress, and no more entries can be applied until it finishes.

        Applying must wait when the changes in memory have reached a limit (``is_full``). This property is a faster way
        to test that, because it skips the limits while no checkpoint is in progress. The two agree as long as the
        caller has started any checkpoint that is due.
        """
        return self.checkpointing is not None and self.is_full

    @property
    def may_grow_while_stalled(self) -> bool:
        """Whether a stalled state takes an entry that adds data, to reach the deletes and read indexes after it."""
        return self.overlay.bytes_total < STALLED_BYTES_MAX and self.overlay.changes_active < self._changes_max

    @property
    def may_sweep_while_stalled(self) -> bool:
        """Whether a stalled state has memory for the removal of cleared keys, which may be what ends the stall."""
        return self.is_stalled and self.overlay.bytes_total < 2 * STALLED_BYTES_MAX

    @property
    def fill_ratio(self) -> float:
        """How close the changes since the last checkpoint are to their limits, from 0 (empty) to 1 (full).

        There are several limits, and the ratio refers to the one that is closest to being reached.
        """
        overlay, replay, sealed = self.overlay, self.replay, self._sealed_replay
        return max(
            overlay.bytes_total / self._bytes_max,
            overlay.changes_total / self._changes_max,
            (replay.size + sealed.size) / (REPLAY_FACTOR * self._size_max),
            (replay.steps + sealed.steps) / self._steps_max,
        )

    def apply(self, index: Index, entry: Entry) -> list[WriteOutcome] | None:
        """Apply the next *entry*, and return the outcomes of its commands.

        Return None if ``pacer`` has paused the entry. Each further call with the same entry then applies a slice of it.
        Between slices, the state includes only whole commands.

        Raises:
            MemoryError, OSError: from the state machine or its reads; the node must stop.
        """
        overlay, replay = self.overlay, self.replay
        overlay.cluster_time = entry.stamp
        outcomes: list[WriteOutcome] = []
        if entry.kind is COMMAND:
            finished = self._start(index, entry) if self.paused is None else self._continue(self.paused)
            if finished is None:
                return None
            outcomes = finished
            replay.steps += len(outcomes) + self.entry_changes + self.sessions.entry_work // WORK_PER_STEP
        if self.rolling_hash.is_active:
            self.rolling_hash.add_entry(index, entry.stamp, self.revisions.last)
        replay.size += len(entry.data) + ENTRY_BYTES
        self.index, self._term, self._cluster_time = index, entry.term, entry.stamp
        return outcomes

    @property
    def entry_changes(self) -> int:
        """The number of record changes in the latest entry with commands."""
        return self.overlay.change_count - self._earlier_changes

    def _start(self, index: Index, entry: Entry) -> list[WriteOutcome] | None:
        self._earlier_changes, pacer = self.overlay.change_count, self.pacer
        if pacer is None:
            return self.sessions.apply(index, entry.stamp, entry.data, self.overlay)
        try:
            CURRENT.check = pacer.check
            return self.sessions.apply(index, entry.stamp, entry.data, self.overlay)
        except Interrupted:
            self.paused = pacer.start(partial(self.sessions.resume, index, entry.stamp, self.overlay))
            return None
        finally:
            CURRENT.check = None

    def _continue(self, paused: Computation[list[WriteOutcome]]) -> list[WriteOutcome] | None:
        self.history.hide(None)
        if paused.run_slice():
            self.paused = None
            return paused.result
        self.history.hide(self.sessions.running_revision)
        return None

    def abandon_entry(self) -> None:
        """Stop applying a paused entry. No entry may be applied afterwards, except after ``restore``."""
        if self.paused is not None:
            self.paused.close()
            self.paused = None
            self.history.hide(None)

    def restore(self, base: LiveState, snapshot: Snapshot) -> None:
        """Replace the state with *base*, as if all entries up to *snapshot* had been applied."""
        self.abandon_entry()
        self.overlay.restore(base)
        self.sessions.restore(base)
        self.revisions.restore(base, snapshot.index, snapshot.configuration.version)
        self.rolling_hash.restore(base, snapshot.index, snapshot.configuration)
        self.is_copy = True
        self.index, self._term, self._cluster_time = snapshot.index, snapshot.term, snapshot.stamp
        self.checkpointing, self.is_stalled, self._sealed_records = None, False, ()
        self.replay, self._sealed_replay = ReplayCost(), ReplayCost()

    # ------------------------------------------------------------------ checkpoints

    @property
    def has_headroom(self) -> bool:
        """Whether the changes that are not yet in a checkpoint use less than half of their limits.

        If so, the checkpoint in progress is keeping up with the writes.
        """
        return self.fill_ratio < 2 / CHECKPOINT_DIVISOR

    def is_checkpoint_due(self, *, disk_full: bool) -> bool:
        """Return whether it is time to start a checkpoint.

        A checkpoint is due if enough changes have accumulated, or if a restart would take long to replay them.

        Args:
            disk_full: whether the disk is full. If so, a checkpoint is due as soon as any entry has been applied,
                because it lets the log and the state free disk space.
        """
        if self.checkpointing is not None:
            return False
        if self.paused is not None:
            return False  # A checkpoint must hold whole entries.
        overlay, replay = self.overlay, self.replay
        return (
            CHECKPOINT_DIVISOR * overlay.bytes_active >= self._bytes_max
            or CHECKPOINT_DIVISOR * overlay.changes_active >= self._changes_max
            or CHECKPOINT_DIVISOR * replay.size >= REPLAY_FACTOR * self._size_max
            or CHECKPOINT_DIVISOR * replay.steps >= self._steps_max
            or (disk_full and replay.size > 0)
        )

    @property
    def slows_scans(self) -> bool:
        """Whether scans keep passing deleted keys, which stay in the overlay until the next checkpoint."""
        return self.overlay.skipped_deletions > SKIPS_MIN + self.overlay.changes_active

    def start_checkpoint(self, log: RaftLog) -> Checkpoint:
        """Start a checkpoint, and return the ``Checkpoint`` effect, which includes a summary of *log*.

        Only one checkpoint may be in progress at a time. If that one is stalled, the new one includes and replaces it.
        """
        assert self.index >= log.base_index, "the log must describe the state of a checkpoint"
        configuration = log.configurations.at(self.index)
        self.checkpointing = Snapshot(self.index, self._term, self._cluster_time, configuration)
        self._sealed_replay.size += self.replay.size
        self._sealed_replay.steps += self.replay.steps
        self.replay = ReplayCost()
        records = self.rolling_hash.records()
        if records:
            records.append((HOLDER_KEY, b"-" if self.is_copy else self._id))
        records = [*records, *self.revisions.pop_dirty_records(), *self.sessions.pop_dirty_records()]
        if self.is_stalled:
            records = sorted(dict([*self._sealed_records, *records]).items())
        self._sealed_records = records
        changes = CheckpointBatch(records, self.overlay.reseal() if self.is_stalled else self.overlay.seal())
        return Checkpoint(changes, self.checkpointing, log.summarize(self.index, self._cluster_time))

    def finish_checkpoint(self, changes_max: int, bytes_max: int) -> None:
        """Record that the checkpoint is durable, and adopt new checkpoint size limits based on the free disk space."""
        self.overlay.drop_sealed()
        self.checkpointing, self.is_stalled, self._sealed_records = None, False, ()
        self._sealed_replay = ReplayCost()
        self._steps_max = STEPS_MAX
        self._changes_max, self._bytes_max = max(changes_max, 1), min(max(bytes_max, 1), self._size_max)
