"""A reference key-value store that computes the expected data from the commands, without using the state machine."""

from __future__ import annotations

from bisect import bisect_right, insort

from huton.kv.commands import CompareAndSet, Delete, Operation, Set, decode_command
from huton.kv.keyspace import KeyValue
from huton.sim.run_state import RunState
from huton.sim.workloads.scans import ScanRange

__all__ = ["ReferenceStore", "keys_in_range"]


class ReferenceStore:
    """A model that knows the value of every key in one *bucket* after every log entry.

    Invariant: for each key, ``_indexes`` lists the indexes of the entries that changed the key, in ascending order.
    ``_values`` lists the key's value after each of those entries.
    """

    def __init__(self, run_state: RunState, bucket: bytes) -> None:
        self._commands = run_state.commands
        self._bucket = bucket
        self._applied_count = 0
        self._keys: list[bytes] = []
        self._indexes: dict[bytes, list[int]] = {}
        self._values: dict[bytes, list[KeyValue | None]] = {}
        for entry in run_state.initial_keys(bucket):
            self._record(1, entry.key, entry)

    def at(self, index: int) -> list[KeyValue]:
        """Return the keys as of log entry *index*, sorted bytewise. Some member must have applied that entry."""
        while self._applied_count < len(self._commands) and self._commands[self._applied_count][0] <= index:
            self._apply(*self._commands[self._applied_count])
            self._applied_count += 1
        found = []
        for key in self._keys:
            position = bisect_right(self._indexes[key], index)
            value = self._values[key][position - 1] if position else None
            if value is not None:
                found.append(value)
        return found

    def _apply(self, index: int, revision: int, data: bytes) -> None:
        """Apply the encoded command *data*. Only the command types that clients use in this bucket are supported."""
        command = decode_command(data)
        if not isinstance(command, Operation) or command.bucket != self._bucket:
            return
        if isinstance(command, Delete):
            for key in command.keys:
                if self._current(key) is not None:
                    self._record(index, key, None)
            return
        assert isinstance(command, Set | CompareAndSet)
        old = self._current(command.key)
        if isinstance(command, CompareAndSet) and command.expected_revision != (old.mod_revision if old else 0):
            return
        created, version = (old.create_revision, old.version) if old else (revision, 0)
        self._record(index, command.key, KeyValue(command.key, command.value, created, revision, version + 1))

    def _current(self, key: bytes) -> KeyValue | None:
        return self._values[key][-1] if key in self._values else None

    def _record(self, index: int, key: bytes, value: KeyValue | None) -> None:
        if key not in self._values:
            insort(self._keys, key)
            self._indexes[key], self._values[key] = [], []
        self._indexes[key].append(index)
        self._values[key].append(value)


def keys_in_range(keys: list[KeyValue], key_range: ScanRange) -> list[KeyValue]:
    """Return the items of *keys* that a scan of *key_range* should return."""
    found = [
        entry
        for entry in keys
        if (key_range.start is None or key_range.start <= entry.key)
        and (key_range.stop is None or entry.key < key_range.stop)
    ]
    if key_range.reverse:
        found.reverse()
    return found if key_range.limit is None else found[: key_range.limit]
