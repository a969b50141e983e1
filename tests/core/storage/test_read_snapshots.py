"""Pinned views in every storage: they never change, and use disk space only while they are open."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from huton._lmdb.storage import LmdbStorage
from huton.core.storage.interface import PinnedState, Storage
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


@pytest.fixture(params=["memory", "lmdb"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Disk]:
    """An empty disk of each kind."""
    if request.param == "memory":
        yield MemoryDisk()
    else:
        lmdb_disk = LmdbDisk(tmp_path / "data")
        yield lmdb_disk
        lmdb_disk.close()


@pytest.fixture
def storage(disk: Disk) -> Storage:
    """A storage with 9 log entries and a checkpoint at entry 1, in which the keys a and b have the value 1."""
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(1), persist(*(entry(1),) * 9, first=1)])
    storage.checkpoint([(b"a", b"1"), (b"b", b"1")], snapshot_at(1, 1))
    return storage


def scan_all(state: PinnedState) -> list[tuple[bytes, bytes]]:
    return list(state.scan(b"", None))


def restore(storage: Storage) -> None:
    """Take a snapshot of *storage* and restore it into the same storage."""
    reader = storage.read_snapshot()
    writer = storage.write_snapshot(reader.snapshot, reader.size, reader.digest)
    writer.write(reader.read(0, reader.size))
    writer.finish()
    storage.restore(writer)
    writer.close()
    reader.close()


def test_checkpoints_do_not_affect_pinned_views(storage: Storage) -> None:
    """Each view keeps its own point in time, for gets and for scans in both directions."""
    first = storage.state().pin()
    storage.checkpoint([(b"a", b"2"), (b"b", None), (b"c", b"2")], snapshot_at(2, 1))
    second = storage.state().pin()
    storage.checkpoint([(b"a", None)], snapshot_at(3, 1))

    assert scan_all(first) == [(b"a", b"1"), (b"b", b"1")]
    assert (first.get(b"b"), first.get(b"c")) == (b"1", None)
    assert list(second.scan(b"", b"b", reverse=True)) == [(b"a", b"2")]
    assert list(second.scan(b"", None, reverse=True)) == [(b"c", b"2"), (b"a", b"2")]
    assert list(storage.state().scan(b"", None)) == [(b"c", b"2")]


def test_pinned_scan_continues_across_a_checkpoint(storage: Storage) -> None:
    """The scan sees the data as of the pin."""
    scan = storage.state().pin().scan(b"", None)
    assert next(scan) == (b"a", b"1")
    storage.checkpoint([(b"b", b"2"), (b"bb", b"2")], snapshot_at(2, 1))

    assert list(scan) == [(b"b", b"1")]


def test_replaced_state_is_kept_while_pinned(storage: Storage) -> None:
    pins = [storage.state().pin(), storage.state().pin()]
    storage.checkpoint([(b"a", b"2")], snapshot_at(2, 1))
    restore(storage)
    kept = isinstance(storage, LmdbStorage)

    for pinned in pins:
        assert storage.release_replaced() is not kept
        assert scan_all(pinned) == [(b"a", b"1"), (b"b", b"1")]
        pinned.close()

    assert storage.release_replaced()
    assert storage.state().get(b"a") == b"2"


def test_only_pinned_replaced_states_are_kept(tmp_path: Path) -> None:
    """A replaced state's directory is deleted once it has no pins, regardless of its age."""
    disk = LmdbDisk(tmp_path / "data")
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(1), persist(*(entry(1),) * 9, first=1)])
    storage.checkpoint([(b"a", b"1")], snapshot_at(1, 1))
    pins = []
    for number in range(3):
        pins.append(storage.state().pin())
        restore(storage)
        if number == 1:
            pins[1].close()
    storage.release_replaced()

    assert sorted(path.name for path in disk.path.glob("state.*")) == ["state.0", "state.2", "state.3"]
    pins[0].close()
    pins[2].close()
    assert storage.release_replaced()
    assert [path.name for path in disk.path.glob("state.*")] == ["state.3"]
    disk.close()


def test_closed_pinned_view_raises_value_error(storage: Storage) -> None:
    """This includes a scan that had already started, once it has yielded the items that it had copied."""
    pinned = storage.state().pin()
    scan = pinned.scan(b"", None)
    next(scan)
    pinned.close()
    pinned.close()

    with pytest.raises(ValueError, match="closed"):
        pinned.get(b"a")
    with pytest.raises(ValueError, match="closed"):
        scan_all(pinned)
    if isinstance(storage, LmdbStorage):
        with pytest.raises(ValueError, match="closed"):
            list(scan)


def test_pinned_view_is_closed_with_the_storage(disk: Disk, storage: Storage) -> None:
    """No call may access the unmapped file."""
    live = storage.state()
    pinned = live.pin()
    storage.close()

    with pytest.raises(ValueError, match="closed"):
        live.pin()
    if isinstance(storage, LmdbStorage):
        with pytest.raises(ValueError, match="closed"):
            pinned.get(b"a")
        pinned.close()
