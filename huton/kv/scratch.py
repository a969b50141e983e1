"""``ScratchState``, a writable view of a state that leaves the state itself unchanged."""

from __future__ import annotations

from collections.abc import Iterator

from huton.kv.work import WorkMeter
from huton.statemachine import StateReader, StateWriter

__all__ = ["ScratchState"]


class ScratchState:
    """A ``StateWriter`` that keeps its changes in memory, on top of *base*. Dropping it discards the changes.

    Args:
        base: the state to read. It must not change while this object is in use.
        meter: if given, counts the work of each record that is read or written, apart from cached reads.

    Attributes:
        changes: the new value of each changed record, or None for a deletion.
    """

    def __init__(self, base: StateReader, meter: WorkMeter | None = None) -> None:
        self.changes: dict[bytes, bytes | None] = {}
        self._base = base
        self._meter = meter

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
        changes = [item for item in self.changes.items() if start <= item[0] and (stop is None or item[0] < stop)]
        # The next change to merge is the last one.
        changes.sort(reverse=not reverse)
        return self._merge(changes, self._base.scan(start, stop, reverse=reverse), reverse)

    def put(self, key: bytes, value: bytes) -> None:
        self._count(value)
        self.changes[key] = value

    def delete(self, key: bytes) -> None:
        self._count(None)
        self.changes[key] = None

    def write_to(self, state: StateWriter) -> None:
        """Make the same changes in *state*."""
        for key, value in self.changes.items():
            if value is None:
                state.delete(key)
            else:
                state.put(key, value)

    def _merge(
        self, changes: list[tuple[bytes, bytes | None]], stored: Iterator[tuple[bytes, bytes]], reverse: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        item = next(stored, None)
        while changes or item is not None:
            value: bytes | None
            if item is None or (changes and (changes[-1][0] >= item[0] if reverse else changes[-1][0] <= item[0])):
                key, value = changes.pop()
            else:
                key, value = item
            self._count(value)
            if value is not None:
                yield key, value
            if item is not None and item[0] == key:
                item = next(stored, None)

    def _count(self, value: bytes | None) -> None:
        if self._meter is not None:
            self._meter.spend_on_record(0 if value is None else len(value))
