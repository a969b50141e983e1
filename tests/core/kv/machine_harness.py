"""A state machine with its state in a dict, and strategies for its buckets, keys and values."""

from __future__ import annotations

import pytest
from hypothesis import strategies as st

from huton.core.kv.commands import Command, CommandResult, DeleteResult, decode_result, encode_command
from huton.core.kv.machine import KeyValueMachine
from huton.core.statemachine import ApplyContext
from huton.core.storage.overlay import Overlay
from huton.errors import CommandFailed
from tests.core.storage.dict_state import DictState
from tests.support.changes import all_changes

MS = 1_000_000

TRANSACTION = b"\x0b"
"""The tag of ``TransactionCommand``, the only command that may write before it fails. Its writes are discarded."""


class WriteRejectingState:
    """A ``StateWriter`` that allows reads and fails the test on any write."""

    def __init__(self, state: Overlay) -> None:
        self.get = state.get
        self.get_cached = state.get_cached
        self.scan = state.scan
        self.cluster_time = state.cluster_time

    def put(self, key: bytes, value: bytes) -> None:
        raise AssertionError(f"a failing command wrote {key!r}")

    def delete(self, key: bytes) -> None:
        raise AssertionError(f"a failing command deleted {key!r}")


class MachineHarness:
    """A state machine with its state. It applies commands at increasing indexes, with the given data *version*."""

    def __init__(self, version: int = 1) -> None:
        self.version = version
        self.now = 0
        self.state = Overlay(DictState())
        self.machine = KeyValueMachine()
        self.index = 0
        # The records as reconstructed by a watcher, by bucket and key.
        self.watched: dict[tuple[bytes, bytes], bytes] = {}

    def apply(self, command: Command) -> CommandResult:
        return decode_result(self.apply_bytes(encode_command(command)))

    def apply_bytes(self, command: bytes) -> bytes:
        self.index += 1
        context = ApplyContext(self.index, cluster_time=self.now, version=self.version)
        self.state.cluster_time = self.now
        transaction = self.state.begin()
        try:
            result = self.machine.apply(context, command, transaction)
        except CommandFailed:
            if command[1:2] != TRANSACTION:
                with pytest.raises(CommandFailed):
                    self.machine.apply(context, command, WriteRejectingState(self.state))
            raise
        transaction.commit()
        for change in all_changes(context.changes):
            if change.namespace:  # Lock events have no bucket.
                self.watch(change.kind, change.namespace, change.key, change.new, change.old)
        return result

    def watch(self, kind: str, bucket: bytes, key: bytes, new: bytes | None, old: bytes | None) -> None:
        """Apply a change event to ``watched``, as a watcher would."""
        if kind == "cleared":
            gone = [place for place in self.watched if place[0] == bucket]
            assert (key, new, old, bool(gone)) == (b"", None, None, True)
            for place in gone:
                del self.watched[place]
            return
        assert (new is None) == (kind in ("deleted", "expired"))
        assert self.watched.pop((bucket, key), None) == old
        if new is not None:
            self.watched[bucket, key] = new

    def advance_time(self, time: int) -> None:
        """Advance the cluster time, as an entry without a command does."""
        self.now = self.state.cluster_time = self.now + time

    def sweep(self) -> list[int]:
        """Apply the sweeps that are due, as the leader would. Return the number of keys that each one deleted."""
        swept = []
        while (due := self.machine.next_maintenance(self.state)) is not None and due[0] <= self.now:
            result = decode_result(self.apply_bytes(due[1]))
            assert isinstance(result, DeleteResult)
            swept.append(result.count)
        return swept

    def contents(self) -> list[tuple[bytes, bytes]]:
        """Return all records except the bucket number counter, which is never reset."""
        return [(key, record) for key, record in self.state.scan(b"", None) if key != b"i"]


# Few, similar keys make commands collide. 0xff tests the upper end of the key range.
names = st.sampled_from((b"a", b"ab", b"b", b"\xff"))
keys = st.text("ab\xff", min_size=1, max_size=3).map(lambda text: text.encode("latin-1"))
bounds = st.text("ab\xff", max_size=3).map(lambda text: text.encode("latin-1"))

values = st.sampled_from((b"", b"x", b"0", b"-7", b"9223372036854775807"))
