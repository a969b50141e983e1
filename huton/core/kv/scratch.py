"""``ScratchState``, a writable view of a state that leaves the state itself unchanged."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator

from huton._util.pacing import pace
from huton.core.kv.work import WorkMeter
from huton.core.statemachine import StateReader, StateWriter

_Change = tuple[bytes, bytes | None]


class ScratchState:
    """A ``StateWriter`` that keeps its changes in memory, on top of *base*. Dropping it discards the changes.

    Args:
        base: the state to read. It must not change while this object is in use.
        meter: if given, counts the work of each record that is read or written, apart from cached reads.

    Attributes:
        changes: the new value of each changed record, or None for a deletion.
        deletions_meter: if set, counts the work of each deletion in *changes* that a scan passes. By default, *meter*.
    """

    def __init__(self, base: StateReader, meter: WorkMeter | None = None) -> None:
        self.changes: dict[bytes, bytes | None] = {}
        self._base = base
        self._meter = meter
        self.deletions_meter = meter
        # Scans need the changes in order. Sorting them all for each scan would take quadratic time, so they are kept
        # in immutable sorted runs, each less than half as long as the one before.
        self._runs: list[list[_Change]] = []
        # The changes that are in no run yet. None before the first scan, when that is true of all changes.
        self._unsorted: dict[bytes, bytes | None] | None = None

    @property
    def cluster_time(self) -> int:
        return self._base.cluster_time

    def get(self, key: bytes) -> bytes | None:
        value = self.changes[key] if key in self.changes else self._base.get(key)
        self._count(value)
        return value

    def get_cached(self, key: bytes) -> bytes | None:
        return self.changes[key] if key in self.changes else self._base.get_cached(key)

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield (key, value) as of the time of the call. The scan does not see later writes."""
        self._sort_changes()
        merged: Iterator[_Change] = self._base.scan(start, stop, reverse=reverse)
        for run in self._runs:
            low, high = bisect_left(run, (start,)), len(run) if stop is None else bisect_left(run, (stop,))
            if low < high:
                merged = _merge(run, range(high - 1, low - 1, -1) if reverse else range(low, high), merged, reverse)
        return self._existing(merged)

    def put(self, key: bytes, value: bytes) -> None:
        self._count(value)
        self.changes[key] = value
        if self._unsorted is not None:
            self._unsorted[key] = value

    def delete(self, key: bytes) -> None:
        self._count(None)
        self.changes[key] = None
        if self._unsorted is not None:
            self._unsorted[key] = None

    def clear(self) -> None:
        """Discard the changes."""
        self.changes, self._runs, self._unsorted = {}, [], None

    def write_to(self, state: StateWriter) -> None:
        """Make the same changes in *state*."""
        for key, value in self.changes.items():
            pace(1)
            if value is None:
                state.delete(key)
            else:
                state.put(key, value)

    def _sort_changes(self) -> None:
        newest = self.changes if self._unsorted is None else self._unsorted
        self._unsorted = {}
        while self._runs and len(self._runs[-1]) <= 2 * len(newest):
            newest = dict(self._runs.pop()) | newest
        if newest:
            self._runs.append([(key, newest[key]) for key in sorted(newest)])

    def _existing(self, changes: Iterator[_Change]) -> Iterator[tuple[bytes, bytes]]:
        for key, value in changes:
            if value is not None:
                self._count(value)
                yield key, value
            elif self.deletions_meter is not None:
                self.deletions_meter.spend_on_record(0)

    def _count(self, value: bytes | None) -> None:
        if self._meter is not None:
            self._meter.spend_on_record(0 if value is None else len(value))


def _merge(run: list[_Change], positions: range, older: Iterator[_Change], reverse: bool) -> Iterator[_Change]:
    """Merge the changes at the *positions* of *run* into *older*, and replace the older changes of the same keys."""
    item = next(older, None)
    for position in positions:
        key = run[position][0]
        while item is not None and (item[0] > key if reverse else item[0] < key):
            yield item
            item = next(older, None)
        yield run[position]
        if item is not None and item[0] == key:
            item = next(older, None)
    while item is not None:
        yield item
        item = next(older, None)
