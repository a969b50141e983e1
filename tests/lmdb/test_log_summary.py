"""The log summary lets startup skip reading most of the log."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import attrs
import pytest

from huton.core.raft.configurations import encode_configuration
from huton.core.raft.log import RaftLog
from huton.core.raft.types import EntryKind, Index, RecoveredState
from huton.core.storage.interface import Storage
from huton.core.storage.layout import entry_key
from huton.errors import CorruptRecord
from tests.core.storage.harness import (
    CLUSTER_INFO,
    Disk,
    LmdbDisk,
    MemoryDisk,
    entry,
    persist,
    persist_term,
    snapshot_at,
)

COUNT = 5000
"""Enough entries to trigger saving a log summary."""


@pytest.fixture(params=[MemoryDisk, LmdbDisk])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Disk]:
    disk = MemoryDisk() if request.param is MemoryDisk else LmdbDisk(tmp_path / "data")
    yield disk
    if isinstance(disk, LmdbDisk):
        disk.close()


def write_log(disk: Disk, cut_to: int = 0) -> Storage:
    """Write entries in three terms, each with a configuration, and checkpoint all but the last entry.

    The summary reflects a compaction up to *cut_to* that has not reached the disk yet.
    """
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    for term in (1, 2, 3):
        changed = entry(
            term, encode_configuration(CLUSTER_INFO.configuration), kind=EntryKind.CONFIGURATION, cluster_time=term
        )
        first = (term - 1) * COUNT + 1
        rest = (entry(term, b"%d" % term * 100, cluster_time=term),) * (COUNT - 1)
        storage.persist([persist_term(term), persist(changed, *rest, first=first)])
    log, last = RaftLog(storage.recover(), 0), 3 * COUNT - 1
    log.compact(Index(cut_to))
    storage.checkpoint([], attrs.evolve(snapshot_at(last, 3), stamp=3), log.summarize(Index(last), 3))
    return storage


def normalize(boot: RecoveredState) -> RecoveredState:
    """Return *boot* without its approximate size marks."""
    return attrs.evolve(boot, sizes=())


def test_recovery_from_summary_matches_a_full_scan(disk: Disk) -> None:
    """This also holds after a compaction in the middle of a term."""
    storage = write_log(disk)
    before = storage.recover()
    assert len(before.term_runs) == len(before.configurations) == 3
    assert normalize(disk.restart().recover()) == normalize(before)

    storage = disk.restart()
    storage.persist([attrs.evolve(persist(), compact_to=attrs.evolve(snapshot_at(COUNT + 10, 2), stamp=2))])
    boot = disk.restart().recover()
    assert [(run.first_index, run.term) for run in boot.term_runs] == [(COUNT + 11, 2), (2 * COUNT + 1, 3)]
    assert [index for index, _ in boot.configurations] == [2 * COUNT + 1]
    assert (boot.last_index, boot.last_cluster_time) == (3 * COUNT, 3)
    assert boot.sizes[-1].bytes - boot.sizes[0].bytes > 90 * (2 * COUNT - 1000)


@pytest.mark.slow
@pytest.mark.parametrize("cut_to", [COUNT + 10, 3 * COUNT - 1])
def test_crash_can_undo_a_compaction_that_the_summary_reflects(disk: Disk, cut_to: int) -> None:
    """Recovery includes the terms and configurations of the restored entries."""
    before = write_log(disk, cut_to).recover()

    boot = disk.restart().recover()
    assert normalize(boot) == normalize(before)
    assert [run.term for run in boot.term_runs] == [1, 2, 3]


def delete_summary(path: Path) -> None:
    path.unlink()


def flip_a_bit(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[9] ^= 1
    path.write_bytes(data)


@pytest.mark.slow
@pytest.mark.parametrize("corrupt", [delete_summary, flip_a_bit, Path.touch])
def test_recovery_skips_entries_covered_by_the_summary(tmp_path: Path, corrupt: Callable[[Path], None]) -> None:
    """A missing entry is noticed only when the summary is unusable and recovery reads the whole log."""
    disk = LmdbDisk(tmp_path / "data")
    storage = write_log(disk)
    before = storage.recover()
    with storage._environment.write() as transaction:  # type: ignore[attr-defined]  # it is an LmdbStorage
        transaction.delete(entry_key(Index(7)))
    assert normalize(disk.restart().recover()) == normalize(before)
    disk.close()

    corrupt(disk.path / "state.0" / "outline")
    if corrupt is Path.touch:
        assert normalize(disk.open().recover()) == normalize(before)
    else:
        with pytest.raises(CorruptRecord, match="entry 7 is missing"):
            disk.open().recover()
    disk.close()
