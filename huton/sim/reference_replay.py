"""Replay the committed commands on a separate state machine, to get the expected state at any index."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping

from huton.core.kv.machine import KeyValueMachine
from huton.core.statemachine import FIRST_KEY, ApplyContext, StateReader
from huton.core.storage.memory import MemoryState
from huton.core.storage.overlay import Overlay, OverlayTransaction
from huton.errors import CommandFailed


class KeyHistory[T]:
    """The value of each key after each log entry."""

    def __init__(self) -> None:
        # For each key, the indexes of the entries that changed it, in ascending order, and its value after each.
        self._indexes: dict[bytes, list[int]] = {}
        self._values: dict[bytes, list[T | None]] = {}

    def record(self, index: int, key: bytes, value: T | None) -> None:
        """Record that the entry *index* gave *key* a *value*, or deleted it."""
        self._indexes.setdefault(key, []).append(index)
        self._values.setdefault(key, []).append(value)

    def at(self, index: int) -> list[tuple[bytes, T]]:
        """Return the keys and values after the entry *index*, in byte order."""
        found = []
        for key in sorted(self._indexes):
            position = bisect_right(self._indexes[key], index)
            value = self._values[key][position - 1] if position else None
            if value is not None:
                found.append((key, value))
        return found


class ReferenceReplay:
    """Computes the expected state at any log index, by replaying the applied commands on a separate state machine.

    Commands are replayed in log order, only when they are needed, and at most once each.

    Args:
        initial_state: the state before the first command. Defaults to empty.
    """

    def __init__(self, initial_state: Mapping[bytes, bytes] | None = None) -> None:
        initial_state = initial_state or {}
        self._commands: list[tuple[ApplyContext, bytes]] = []
        self._applied_count = 0
        self._machine = KeyValueMachine()
        self._overlay = Overlay(MemoryState(dict(initial_state)))
        self._history: KeyHistory[bytes] = KeyHistory()
        for key, value in initial_state.items():
            if key >= FIRST_KEY:
                self._history.record(1, key, value)  # The initial state counts as entry 1.

    def add(self, context: ApplyContext, command: bytes) -> None:
        """Append *command* to the commands to replay."""
        # Copy the context, so that the replay does not share the member's recorded changes.
        copied = ApplyContext(context.index, context.cluster_time, context.revision, context.version)
        copied.earlier_work = context.earlier_work
        self._commands.append((copied, command))

    def newest_state(self) -> StateReader:
        """Return the state after all commands that were added. Later calls change it."""
        for context, command in self._commands[self._applied_count :]:
            self._apply(context, command)
        self._applied_count = len(self._commands)
        return self._overlay

    def state_at(self, index: int) -> list[tuple[bytes, bytes]]:
        """Return the keys and values after all commands up to entry *index*."""
        while self._applied_count < len(self._commands) and self._commands[self._applied_count][0].index <= index:
            self._apply(*self._commands[self._applied_count])
            self._applied_count += 1
        return self._history.at(index)

    def _apply(self, context: ApplyContext, command: bytes) -> None:
        self._overlay.cluster_time = context.cluster_time
        recorder = _RecordingWriter(self._overlay.begin())
        try:
            self._machine.apply(context, command, recorder)
        except CommandFailed:
            return  # A failed command changes nothing, as on the members.
        recorder.transaction.commit()
        for key, value in recorder.changes.items():
            self._history.record(context.index, key, value)


class _RecordingWriter:
    """A ``StateWriter`` that records the keys that it changes."""

    def __init__(self, transaction: OverlayTransaction) -> None:
        self.transaction = transaction
        self.cluster_time = transaction.cluster_time
        self.changes: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> bytes | None:
        return self.transaction.get(key)

    def get_cached(self, key: bytes) -> bytes | None:
        return self.transaction.get_cached(key)

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self.transaction.scan(start, stop, reverse=reverse)

    def put(self, key: bytes, value: bytes) -> None:
        self.transaction.put(key, value)
        self.changes[key] = value

    def delete(self, key: bytes) -> None:
        self.transaction.delete(key)
        self.changes[key] = None
