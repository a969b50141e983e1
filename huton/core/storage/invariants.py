"""Argument checks and recovery logic shared by all storage implementations."""

from __future__ import annotations

from collections.abc import Sequence

from huton.core.raft.configurations import decode_configuration
from huton.core.raft.effects import Persist
from huton.core.raft.log import LogSizes
from huton.core.raft.types import (
    NO_COMMIT_MARK,
    CommitMark,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Index,
    LogSummary,
    RecoveredState,
    Snapshot,
    Term,
    TermRun,
)
from huton.core.raft.validation import NUMBER_BITS
from huton.core.storage.interface import ClusterInfo, LogBounds
from huton.errors import CorruptRecord, SafetyViolation, WrongIdentity

CLUSTER_ID_BYTES = 16


def check_batch(batch: Sequence[Persist], log: LogBounds, applied: Index) -> LogBounds:
    """Check that the writes in *batch* are valid for a log with the bounds *log*, and return the new bounds.

    *applied* is the index of the last entry that the state includes.

    Raises:
        SafetyViolation: the batch would truncate an applied entry, or compact an entry that is not in a checkpoint
            yet (rule R11 in docs/internals/disk.md). Applied entries are committed and are never replaced (Raft paper,
            Figure 3, "State Machine Safety").
        ValueError: the batch would leave a gap, or an entry's term is above the hard state's term.
    """
    hard_state, base, last_index = log.hard_state, log.base, log.last_index
    for persist in batch:
        hard_state = persist.hard_state or hard_state
        if persist.truncate_from is not None:
            if persist.truncate_from <= applied:
                raise SafetyViolation(
                    f"cannot truncate from entry {persist.truncate_from}: entries up to {applied} are applied"
                )
            if persist.truncate_from > last_index + 1:
                raise ValueError(f"cannot truncate from entry {persist.truncate_from}: the log ends at {last_index}")
            last_index = Index(persist.truncate_from - 1)
        if persist.entries:
            if persist.first_index != last_index + 1:
                raise ValueError(f"cannot append at index {persist.first_index}: the log ends at {last_index}")
            if persist.entries[-1].term > hard_state.term:
                raise ValueError(f"cannot append entries of term {persist.entries[-1].term} in term {hard_state.term}")
            last_index = Index(last_index + len(persist.entries))
        if persist.compact_to is not None:
            if persist.compact_to.index > applied:
                raise SafetyViolation(
                    f"cannot compact up to entry {persist.compact_to.index}: only entries up to {applied} are applied"
                )
            if persist.compact_to.index < base.index:
                raise ValueError(
                    f"cannot compact up to entry {persist.compact_to.index}: already compacted up to {base.index}"
                )
            base = persist.compact_to
    return LogBounds(hard_state, base, last_index)


def check_cluster_info(old: ClusterInfo | None, new: ClusterInfo) -> None:
    """Check that a node with cluster info *old* may store *new*. Storing the same info again is allowed.

    Raises:
        WrongIdentity: the node belongs to another cluster.
        ValueError: the cluster id has the wrong length.
    """
    if len(new.cluster_id) != CLUSTER_ID_BYTES:
        raise ValueError(f"expected a cluster id of {CLUSTER_ID_BYTES} bytes, got {len(new.cluster_id)}")
    if old is not None and old != new:
        raise WrongIdentity(f"this node already belongs to cluster {old.cluster_id.hex()}, not {new.cluster_id.hex()}")


def initial_log_bounds(cluster_info: ClusterInfo, position: tuple[int, int] | None) -> LogBounds:
    """Return the bounds of a new member's empty log.

    Args:
        position: an index and a cluster time if the member starts with existing data. The log then starts as if such
            an entry of term 1 had written that data and had then been compacted.
    """
    index, stamp = position or (0, 0)
    base = Snapshot(Index(index), Term(1 if position else 0), stamp, cluster_info.configuration)
    return LogBounds(HardState(base.term), base, base.index)


def check_checkpoint(snapshot: Snapshot, applied: Index, last_index: Index) -> None:
    """Check that the index of the new checkpoint *snapshot* is between *applied* and *last_index*.

    *applied* is the index of the previous checkpoint, and *last_index* is the end of the log.

    Raises:
        ValueError: *snapshot* is before the previous checkpoint or past the end of the log.
    """
    if not applied <= snapshot.index <= last_index:
        raise ValueError(
            f"expected a checkpoint index from {applied} (previous checkpoint) to {last_index} (end of "
            f"the log), got {snapshot.index}"
        )


def entry_configuration(entry: Entry) -> Configuration | None:
    """Return the configuration in *entry*, or None if it is not a configuration entry.

    Raises:
        CorruptRecord: the configuration cannot be decoded.
    """
    if entry.kind is not EntryKind.CONFIGURATION:
        return None
    try:
        return decode_configuration(entry.data)
    except ValueError as error:
        raise CorruptRecord(f"log: invalid configuration entry of term {entry.term}: {error}") from None


class LogScan:
    """Collects the data for a ``RecoveredState`` from the log's entries, which are added in order.

    *base* is the position just before the log's first entry. *summary* is saved metadata about the log's older
    entries, which the scan can then skip.

    The summary is ignored if the log starts earlier than the summary does. That happens if the summary was saved after
    a log compaction, and a crash then undid the compaction.
    """

    def __init__(self, base: Snapshot, summary: LogSummary | None = None) -> None:
        self.base = base
        self.term_runs: list[TermRun] = []
        self.configurations: list[tuple[Index, Configuration]] = []
        self.sizes = LogSizes()
        self.last_index = base.index
        self.last_cluster_time = base.stamp
        if summary is not None and summary.index > base.index:
            runs = summary.term_runs
            if runs and runs[0].first_index <= base.index + 1:
                self._resume_from_summary(summary)

    def _resume_from_summary(self, summary: LogSummary) -> None:
        """Initialize the scan from *summary*, the saved metadata about older log entries.

        Entries that have been compacted out of the log are skipped.
        """
        base = self.base.index
        for run in summary.term_runs:
            if run.first_index <= base + 1:
                self.term_runs.clear()
            self.term_runs.append(TermRun(max(run.first_index, Index(base + 1)), run.term))
        self.configurations.extend([item for item in summary.configurations if item[0] > base])
        self.sizes = LogSizes(summary.sizes)
        self.sizes.compact(base)
        self.last_index = summary.index
        self.last_cluster_time = summary.stamp

    def add(self, term: Term, cluster_time: int, size: int, configuration: Configuration | None = None) -> None:
        """Add the next log entry to the scan.

        The arguments are the entry's term, its timestamp on the cluster's replicated clock and its data size in bytes.
        For a configuration entry, also pass the configuration.

        Raises:
            CorruptRecord: the entry's term is lower than the previous entry's. Terms never decrease along a log.
        """
        self.last_index = Index(self.last_index + 1)
        # Use this entry's timestamp even if ``base`` has a later one. The timestamp in ``base`` does not come from an
        # earlier entry, but from the entry that was last in the log when ``base`` was written.
        self.last_cluster_time = cluster_time
        self.sizes.add(self.last_index, size)
        if term < self.last_term:
            raise CorruptRecord(f"log: entry {self.last_index}: term {term} after term {self.last_term}")
        if not self.term_runs or term != self.term_runs[-1].term:
            self.term_runs.append(TermRun(self.last_index, term))
        if configuration is not None:
            self.configurations.append((self.last_index, configuration))

    @property
    def last_term(self) -> Term:
        return self.term_runs[-1].term if self.term_runs else self.base.term


def make_recovered_state(
    hard_state: HardState, log: LogScan, applied: Index, commit_mark: CommitMark = NO_COMMIT_MARK
) -> RecoveredState:
    """Return the state that the Raft core starts from.

    Raises:
        CorruptRecord: the hard state, log and state are inconsistent, so one of them is out of date.
    """
    if hard_state.term >> NUMBER_BITS:
        raise CorruptRecord(
            f"log: hard state: term {hard_state.term} is too high for further elections; an older version "
            "accepted it from a non-member. Restart this member with a new data directory, and join= or autopilot=True"
        )
    if log.last_term > hard_state.term:
        raise CorruptRecord(f"log: hard state: term {hard_state.term} is below the last entry's term {log.last_term}")
    if applied > log.last_index:
        raise CorruptRecord(f"state: includes entries up to {applied}, but the log ends at {log.last_index}")
    if applied < log.base.index:
        raise CorruptRecord(f"state: includes entries up to {applied}, but the log starts after {log.base.index}")
    return RecoveredState(
        hard_state=hard_state,
        snapshot=log.base,
        term_runs=tuple(log.term_runs),
        sizes=log.sizes.marks,
        last_index=log.last_index,
        last_cluster_time=log.last_cluster_time,
        applied=applied,
        configurations=tuple(log.configurations),
        commit_mark=commit_mark,
    )
