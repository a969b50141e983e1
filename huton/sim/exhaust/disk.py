"""A member's disk as an immutable value."""

from __future__ import annotations

import attrs

from huton.core.raft.configurations import decode_configuration
from huton.core.raft.effects import Persist
from huton.core.raft.types import (
    CONFIGURATION,
    Configuration,
    Entry,
    HardState,
    Index,
    RecoveredState,
    Snapshot,
    TermRun,
)
from huton.sim.violation import Violation


@attrs.frozen(cache_hash=True)
class Disk:
    """The durable state of one member.

    Attributes:
        base: the snapshot that precedes the log.
        entries: all log entries from index 1, including compacted ones. This model stores no key-value data, so the
            compacted entries represent the contents of the checkpoint.
        checkpoint: the last entry in the checkpoint.
    """

    base: Snapshot
    hard_state: HardState = HardState()
    entries: tuple[Entry, ...] = ()
    checkpoint: int = 0

    def after(self, write: Persist) -> Disk:
        """Return the disk after *write*.

        Raises:
            Violation: the write is not valid for this disk.
        """
        entries = self.entries
        if write.truncate_from is not None:
            if write.truncate_from <= self.checkpoint:
                raise Violation("sound-disk", f"a write drops entry {write.truncate_from}, which is in the checkpoint")
            entries = entries[: write.truncate_from - 1]
        if write.entries and write.first_index != len(entries) + 1:
            raise Violation("sound-disk", f"a write appends entry {write.first_index} after entry {len(entries)}")
        base = write.compact_to or self.base
        disk = Disk(base, write.hard_state or self.hard_state, entries + write.entries, self.checkpoint)
        if base.index > self.checkpoint:
            raise Violation(
                "sound-disk",
                f"a write compacts the log up to entry {base.index}, but the checkpoint ends at {self.checkpoint}",
            )
        if write.compact_to is not None and base != disk.snapshot_at(base.index):
            raise Violation("sound-disk", f"a write records the wrong term or members for entry {base.index}")
        return disk

    def configurations(self) -> list[tuple[Index, Configuration]]:
        """Return the configuration entries after ``base``, with their indexes."""
        return [
            (Index(index), decode_configuration(entry.data))
            for index, entry in enumerate(self.entries, start=1)
            if entry.kind is CONFIGURATION and index > self.base.index
        ]

    def snapshot_at(self, index: int) -> Snapshot:
        """Return the metadata of the state at entry *index*, which must be the last compacted entry or a later one."""
        if not index:
            return self.base
        changes = [entry for entry in self.entries[:index] if entry.kind is CONFIGURATION]
        configuration = decode_configuration(changes[-1].data) if changes else self.base.configuration
        return Snapshot(Index(index), self.entries[index - 1].term, 0, configuration)

    def recover(self) -> RecoveredState:
        """Return the state from which a core starts on this disk."""
        runs: list[TermRun] = []
        for index, entry in enumerate(self.entries[self.base.index :], start=self.base.index + 1):
            if not runs or runs[-1].term != entry.term:
                runs.append(TermRun(Index(index), entry.term))
        return RecoveredState(
            hard_state=self.hard_state,
            snapshot=self.base,
            term_runs=tuple(runs),
            sizes=(),
            last_index=Index(len(self.entries)),
            last_cluster_time=0,
            applied=Index(self.checkpoint),
            configurations=tuple(self.configurations()),
        )
