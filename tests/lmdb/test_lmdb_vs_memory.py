"""Differential tests of the LMDB storage against the simulator's in-memory storage, with kills between calls.

A single number determines each call's arguments. Both storages must accept and reject the same calls.
"""

from __future__ import annotations

import inspect
import tempfile
import textwrap
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any, Final

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton._lmdb.journal import Journal
from huton._lmdb.log import LmdbLog
from huton._lmdb.state import LmdbState
from huton.core.raft.configurations import encode_configuration
from huton.core.raft.effects import Persist
from huton.core.raft.types import EntryKind, Index, Snapshot, Term
from huton.core.storage.interface import Storage
from huton.errors import CorruptRecord, SafetyViolation
from tests.core.storage.harness import CLUSTER_INFO, LmdbDisk, MemoryDisk, entry, persist, persist_term

UNLIMITED_BYTES: Final = 1 << 30
LEADERS: Final = (None, "n1#01", "n2#02")


class StoragePair:
    """One member's data in both storages, with methods that make the same call on each."""

    def __init__(self, directory: Path) -> None:
        self.disks = LmdbDisk(directory), MemoryDisk()
        self.storages: tuple[Storage, Storage] = self.disks[0].open(), self.disks[1].open()
        self.term, self.applied, self.stamp = 1, 0, 0
        self.base = 0
        # The term of each entry by index. Index 0 is a placeholder.
        self.terms = [0]
        self.call_both(lambda storage: storage.save_cluster_info(CLUSTER_INFO))
        self.persist(persist_term(1))

    def call_both(self, call: Callable[[Storage], Any]) -> Any:
        """Run *call* on both storages, assert that the outcomes are equal, and return the outcome."""
        outcomes = []
        for storage in self.storages:
            try:
                outcomes.append(call(storage))
            except (ValueError, LookupError, SafetyViolation) as refusal:
                outcomes.append(type(refusal))
        assert outcomes[0] == outcomes[1]
        return outcomes[0]

    def persist(self, *batch: Persist) -> bool:
        return self.call_both(lambda storage: storage.persist(batch)) is None

    @property
    def last(self) -> int:
        return len(self.terms) - 1

    def snapshot(self, index: int) -> Snapshot:
        term = self.terms[min(index, self.last)]
        return Snapshot(Index(index), Term(term), self.stamp + index, CLUSTER_INFO.configuration)

    # ------------------------------------------------------------------ calls

    def add(self, number: int) -> None:
        """Append entries only, which go to the journal."""
        self._write(number, None)

    def replace(self, number: int) -> None:
        """Truncate the log's tail and append. Truncating checkpointed entries must fail."""
        self._write(number, self.base + 1 + number // 16 % (self.last - self.base + 1))

    def _write(self, number: int, cut: int | None) -> None:
        first = self.last + 1 if cut is None else cut
        texts = [b"%d" % number * (at + number % 5) for at in range(number % 4)]
        entries = [entry(self.term, text, cluster_time=self.stamp + at) for at, text in enumerate(texts)]
        if number % 7 == 0:
            data = encode_configuration(CLUSTER_INFO.configuration)
            entries.append(entry(self.term, data, cluster_time=self.stamp + 3, kind=EntryKind.CONFIGURATION))
        self.stamp += 4
        if self.persist(persist(*entries, first=first, truncate_from=cut)):
            self.terms[first:] = [self.term] * len(entries)

    def vote(self, number: int) -> None:
        """Write a term or vote, which moves the journal's entries to LMDB."""
        self.term += number % 2
        assert self.persist(persist_term(self.term, LEADERS[number // 2 % 3]))

    def checkpoint(self, number: int) -> None:
        """Checkpoint a few more log entries."""
        index = self.applied + number % 4
        changes = [(b"k%d" % key, None if key == number % 3 else b"%d" % number) for key in range(number % 5)]
        if self.call_both(lambda storage: storage.checkpoint(changes, self.snapshot(index))) is None:
            self.applied = index

    def compact(self, number: int) -> None:
        """Compact the start of the log. Compacting past the checkpoint must fail."""
        upto = min(self.base + number % 4, self.last)
        if self.persist(attrs.evolve(persist(), compact_to=self.snapshot(upto))):
            self.base = upto

    def peers(self, number: int) -> None:
        """Save the peers record."""
        self.call_both(lambda storage: storage.save_peers(b"%d" % number))

    def kill(self, number: int) -> None:
        """Kill and restart both storages, and compare the recovered states."""
        self.storages = self.disks[0].restart(), self.disks[1].restart()
        self.call_both(lambda storage: storage.recover())

    def restore(self, sender: StoragePair, number: int) -> None:
        """Replace the log and state with a snapshot from *sender*, which is first advanced past this member."""
        sender.term = self.term = max(self.term, sender.term)
        behind = max(self.last, sender.last) + number % 3 + 1 - sender.last
        added = [entry(sender.term) for _ in range(behind)]
        sender.persist(persist_term(sender.term))
        sender.persist(persist(*added, first=sender.last + 1))
        sender.terms += [sender.term] * behind
        sender.applied = sender.last
        sender.checkpoint(4 * number)
        for source, target in zip(sender.storages, self.storages, strict=True):
            reader = source.read_snapshot()
            writer = target.write_snapshot(reader.snapshot, reader.size, reader.digest)
            writer.write(reader.read(0, reader.size))
            writer.finish()
            if number % 5:
                target.restore(writer)
                target.release_replaced()
            writer.close()
            reader.close()
        if number % 5:
            self.base = self.applied = sender.applied
            self.terms = list(sender.terms)

    # ------------------------------------------------------------------ comparison

    def compare(self) -> None:
        """Assert that both storages have the same log, state, cluster time and metadata."""
        self.call_both(lambda storage: (storage.peers, storage.cluster_info, storage.state().cluster_time))
        self.call_both(lambda storage: list(storage.state().scan(b"", None)))
        self.call_both(lambda storage: storage.read_log(Index(self.base + 1), Index(self.last), UNLIMITED_BYTES))

    def close(self) -> None:
        self.disks[0].close()


CALLS: Final = (
    *("add", "add", "add", "replace", "vote", "checkpoint", "checkpoint", "compact"),
    *("peers", "restore", "kill"),
)


@pytest.mark.slow
@settings(max_examples=15, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(CALLS), st.integers(0, 1 << 10)), min_size=5, max_size=25))
def test_both_storages_behave_the_same(calls: list[tuple[str, int]]) -> None:
    """They also recover the same data after a kill."""
    compare_after_each(calls)


def compare_after_each(calls: list[tuple[str, int]]) -> None:
    with tempfile.TemporaryDirectory() as name:
        pair, other = StoragePair(Path(name) / "own"), StoragePair(Path(name) / "other")
        try:
            for call, number in calls:
                if call == "restore":
                    pair.restore(other, number)
                else:
                    getattr(pair, call)(number)
                pair.compare()
            pair.kill(0)
            pair.compare()
        finally:
            pair.close()
            other.close()


MUTANTS: Final = {
    "a restore does not reset the journal": (LmdbLog, "replace", "if pending:", "if False:"),
    "an opened state has no cluster time": (LmdbState, "load", "self.checkpoint.stamp", "0"),
    "a restart reads only one journal record": (Journal, "open", "while (payload", "if (payload"),
}


@pytest.mark.parametrize("mutant", MUTANTS)
def test_random_calls_catch_mutants_of_the_lmdb_storage(mutant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the profile ``real-node`` of the simulator runs the LMDB code, so its mutation tests are here."""
    owner, name, original, mutated = MUTANTS[mutant]
    method, namespace = getattr(owner, name), {}
    source = textwrap.dedent(inspect.getsource(method))
    assert original in source
    exec(source.replace(original, mutated), method.__globals__, namespace)
    monkeypatch.setattr(owner, name, namespace[name])

    def campaign() -> None:
        for rng in map(Random, range(50)):
            compare_after_each([(rng.choice(CALLS), rng.randrange(1 << 10)) for _ in range(25)])

    with pytest.raises((AssertionError, CorruptRecord)):
        campaign()
