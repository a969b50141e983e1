"""The in-memory view of the Raft log: the term of every entry, and the payloads of the newest ones.

The core loads evicted payloads with ``ReadLog``. Source: Raft paper §5.3.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence

from huton.core.raft.configurations import ConfigurationHistory, decode_configuration
from huton.core.raft.types import (
    CONFIGURATION,
    ZERO_INDEX,
    Entry,
    Index,
    LogSummary,
    RecoveredState,
    SizeMark,
    Snapshot,
    Term,
    TermRun,
)

MARK_BYTES: int = 64 << 10
"""``LogSizes`` records the log's cumulative size (a *mark*) each time the payloads grow by this many bytes.

This is also the precision of its results. A log of 256 MiB needs 4,096 marks.
"""


class LogSizes:
    """A sparse index of the log's cumulative payload size.

    It stores a *mark*, which is an entry's index and the cumulative size up to that entry, once every ``MARK_BYTES``.

    Args:
        marks: a previous value of ``marks`` for the same log.
    """

    def __init__(self, marks: Sequence[SizeMark] = ()) -> None:
        # Two plain lists, so that bisect needs no key function: a long log is searched on every append.
        self._indexes = [mark.index for mark in marks]
        self._bytes = [mark.bytes for mark in marks]
        self._total = self._bytes[-1] if marks else 0

    @property
    def marks(self) -> tuple[SizeMark, ...]:
        return tuple(map(SizeMark, self._indexes, self._bytes, strict=False))

    @property
    def size(self) -> int:
        """The total payload size of the log in bytes, counted from the first entry whose size was recorded.

        ``size_up_to`` never returns more than this.
        """
        return self._total - self._bytes[0] if self._bytes else 0

    def add(self, index: Index, size: int) -> None:
        """Record that the next entry, *index*, has a payload of *size* bytes."""
        self._total += size
        if self._total - (self._bytes[-1] if self._bytes else 0) >= MARK_BYTES:
            self._indexes.append(index)
            self._bytes.append(self._total)

    def truncate(self, first: Index) -> None:
        """Drop the marks (the recorded cumulative sizes) at log index *first* and later."""
        position = bisect_left(self._indexes, first)
        del self._indexes[position:], self._bytes[position:]
        self._total = self._bytes[-1] if self._bytes else 0

    def compact(self, upto: Index) -> None:
        """Drop the marks (the recorded cumulative sizes) up to and including log index *upto*."""
        position = bisect_right(self._indexes, upto)
        del self._indexes[:position], self._bytes[:position]

    def size_up_to(self, index: Index) -> int:
        """Return the approximate payload bytes of the log up to *index*.

        Sizes are only recorded at some entries (the marks). The result is the size between the first mark and the last
        mark at or before *index*.
        """
        position = bisect_right(self._indexes, index)
        return self._bytes[position - 1] - self._bytes[0] if position else 0

    def index_keeping_bytes(self, size: int) -> Index:
        """Return the highest recorded index that has at least *size* payload bytes after it, or 0 if there is none."""
        position = bisect_right(self._bytes, self._total - size)
        return self._indexes[position - 1] if position else ZERO_INDEX


DELIVERED_BYTES_MAX: int = 128 << 10
"""The payload bytes of log entries that stay in memory even after all known followers have those entries.

A new leader may need them.
"""


class RaftLog:
    """The Raft log in memory: the entries from ``base_index + 1`` to ``last_index``.

    A snapshot replaces the earlier entries. The log knows the term of every entry, but keeps only the payloads of the
    newest entries in memory. That range of entries is called the *window*.

    Invariants:
        terms never decrease along the log, so they are stored as runs;
        the window is ``window_first .. last_index`` (empty if ``window_first == last_index + 1``);
        an entry that this process appended is evicted from the window only after it is applied.

    Args:
        recovered: the state recovered from storage; the window starts empty.
        window_bytes_max: how many payload bytes of *applied* entries to keep for lagging followers. Above this limit,
            the oldest are evicted. For entries that no follower needs, the limit is ``DELIVERED_BYTES_MAX``.

    Attributes:
        configurations: the configuration history of the log.
    """

    def __init__(self, recovered: RecoveredState, window_bytes_max: int) -> None:
        self.base_index = recovered.snapshot.index
        self._run_firsts = [run.first_index for run in recovered.term_runs]
        self._run_terms = [run.term for run in recovered.term_runs]
        self._base_term = recovered.snapshot.term
        self._sizes = LogSizes(recovered.sizes)
        self.configurations = ConfigurationHistory(recovered.snapshot.configuration, recovered.configurations)
        self._window: list[Entry] = []
        self._window_bytes = 0
        self._window_bytes_max = window_bytes_max
        self._delivered_bytes_max = min(window_bytes_max, DELIVERED_BYTES_MAX)
        self.window_first = Index(recovered.last_index + 1)
        self.last_index = recovered.last_index
        # The last entry's cluster time. After ``truncate`` this may be too high, if the new last entry is not in
        # memory.
        self.last_cluster_time = recovered.last_cluster_time

    @property
    def last_term(self) -> Term:
        return self._run_terms[-1] if self._run_terms else self._base_term

    def term_at(self, index: Index) -> Term | None:
        """Return the term of entry *index*, or None where the log holds no such entry.

        The index just before the log has the snapshot's term.
        """
        if index > self.last_index or index < self.base_index:
            return None
        if index == self.base_index:
            return self._base_term
        if index >= self._run_firsts[-1]:
            return self._run_terms[-1]
        return self._run_terms[bisect_right(self._run_firsts, index) - 1]

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Return whether a log ending at *last_index*, *last_term* is at least as up-to-date as this one.

        Source: Raft paper §5.4.1: the later last term wins; with equal terms, the longer log.
        """
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def append(self, entries: Sequence[Entry]) -> None:
        """Add *entries* after the last one."""
        index = self.last_index
        for entry in entries:
            index = Index(index + 1)
            if not self._run_terms or entry.term != self._run_terms[-1]:
                self._run_firsts.append(index)
                self._run_terms.append(entry.term)
            self._window_bytes += len(entry.data)
            self._sizes.add(index, len(entry.data))
            if entry.kind is CONFIGURATION:
                self.configurations.add(index, decode_configuration(entry.data))
        self._window.extend(entries)
        self.last_index = index
        if entries:
            # Stamps never decrease along a log, but truncated entries may have had later ones.
            self.last_cluster_time = entries[-1].stamp

    def truncate(self, first: Index) -> None:
        """Drop entry *first* and all after it."""
        keep = max(0, first - self.window_first)
        self._window_bytes -= sum(len(entry.data) for entry in self._window[keep:])
        del self._window[keep:]
        if self._window:
            self.last_cluster_time = self._window[-1].stamp
        self.window_first = min(self.window_first, first)
        self.last_index = Index(first - 1)
        self._sizes.truncate(first)
        self.configurations.truncate(first)
        while self._run_firsts and self._run_firsts[-1] >= first:
            self._run_firsts.pop()
            self._run_terms.pop()

    def compact(self, upto: Index) -> None:
        """Drop the entries up to index *upto*, and remember the term at *upto*.

        That entry must be in the log and applied.
        """
        term = self.term_at(upto)
        assert term is not None, "the compaction index must be within the log"
        # The term run that continues after ``upto`` now starts at ``upto + 1``.
        dropped_runs = bisect_right(self._run_firsts, upto + 1) - 1
        del self._run_firsts[: max(dropped_runs, 0)]
        del self._run_terms[: max(dropped_runs, 0)]
        if upto == self.last_index:
            self._run_firsts.clear()
            self._run_terms.clear()
        elif self._run_firsts:
            self._run_firsts[0] = max(self._run_firsts[0], Index(upto + 1))
        self._base_term = term
        self.base_index = upto
        self._sizes.compact(upto)
        self.configurations.compact(upto)
        dropped = max(0, upto + 1 - self.window_first)
        self._window_bytes -= sum(len(entry.data) for entry in self._window[:dropped])
        del self._window[:dropped]
        self.window_first = max(self.window_first, Index(upto + 1))

    def restore(self, snapshot: Snapshot) -> None:
        """Reset to an empty log that starts after *snapshot*."""
        self._run_firsts.clear()
        self._run_terms.clear()
        self._sizes = LogSizes()
        self.configurations = ConfigurationHistory(snapshot.configuration)
        self._window.clear()
        self._window_bytes = 0
        self.base_index = self.last_index = snapshot.index
        self._base_term = snapshot.term
        self.window_first = Index(snapshot.index + 1)
        self.last_cluster_time = snapshot.stamp

    def summarize(self, upto: Index, cluster_time: int) -> LogSummary:
        """Return a summary of the committed entries up to index *upto*.

        *cluster_time* is the timestamp of entry *upto*.
        """
        runs = zip(self._run_firsts, self._run_terms, strict=True)
        return LogSummary(
            upto,
            cluster_time,
            tuple([TermRun(first, term) for first, term in runs if first <= upto]),
            tuple([mark for mark in self._sizes.marks if mark.index <= upto]),
            tuple(self.configurations.up_to(upto)),
        )

    @property
    def size(self) -> int:
        """The approximate payload bytes in the log; see ``size_up_to``."""
        return self._sizes.size

    def size_up_to(self, index: Index) -> int:
        """Return the approximate payload bytes of the log up to *index*.

        The result may be off by a few tens of KiB, or by the size of the log's first entry.
        """
        return self._sizes.size_up_to(index)

    def compaction_limit(self, entries_kept: int, bytes_kept: int) -> Index:
        """Return the last log index that compaction may drop.

        The log must keep either its newest *entries_kept* entries or its newest *bytes_kept* payload bytes, whichever
        means keeping fewer entries.
        """
        return max(Index(self.last_index - entries_kept), self._sizes.index_keeping_bytes(bytes_kept))

    def cached_entries(self, first: Index, last: Index, bytes_max: int) -> tuple[Entry, ...] | None:
        """Return the entries from *first* up to at most *last*, or None if *first* was evicted from memory.

        The payloads total at most *bytes_max*, but the result always includes the first entry.
        """
        if first < self.window_first:
            return None
        start = first - self.window_first
        if first == last <= self.last_index:
            return (self._window[start],)
        end = start
        size = 0
        for entry in self._window[start : last + 1 - self.window_first]:
            size += len(entry.data)
            if size > bytes_max and end > start:
                break
            end += 1
        return tuple(self._window[start:end])

    @property
    def can_evict(self) -> bool:
        """Whether the entry payloads in memory are large enough that ``evict`` may drop some of them."""
        return self._window_bytes > self._delivered_bytes_max

    def evict(self, applied: Index, delivered: Index) -> None:
        """Evict the oldest entry payloads from memory while their total size exceeds the limits.

        Args:
            applied: entries after this index are never evicted.
            delivered: all known followers have the entries up to this index, so a lower size limit applies to these
                entries. Keeping many of them would slow the node down, because new allocations would be spread over
                memory that is not in the CPU cache.
        """
        self._evict_up_to(min(applied, delivered), self._delivered_bytes_max)
        self._evict_up_to(applied, self._window_bytes_max)

    def _evict_up_to(self, last: Index, bytes_max: int) -> None:
        if self._window_bytes <= bytes_max:
            return
        # Evict down to 75 % in one go, because deleting from the front of a list is O(n).
        target = bytes_max * 3 // 4
        count = 0
        while self._window_bytes > target and self.window_first + count <= last:
            self._window_bytes -= len(self._window[count].data)
            count += 1
        del self._window[:count]
        self.window_first = Index(self.window_first + count)

    def find_conflict_by_term(self, index: Index, term: Term) -> Index:
        """Return the last index up to *index* whose entry has a term not above *term*.

        This is the last index at which two logs may match. A follower sends this index when it rejects an
        AppendEntries, and the leader repeats the search in its own log, so that a rejection skips whole terms on both
        sides. The result is never below ``base_index``.

        Source: Raft paper §5.3, the optimisation in its last paragraphs; etcd ``findConflictByTerm``.
        """
        index = min(index, self.last_index)
        position = bisect_right(self._run_firsts, index) - 1
        while position >= 0:
            if self._run_terms[position] <= term:
                return index
            index = Index(self._run_firsts[position] - 1)
            position -= 1
        return self.base_index
