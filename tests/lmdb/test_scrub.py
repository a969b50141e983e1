"""A corrupt state: the location is recorded, and a snapshot from another member repairs it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from huton._lmdb.storage import LmdbStorage
from huton.core.raft.types import HardState, Index, Term
from huton.errors import CorruptRecord
from tests.core.storage.harness import CLUSTER_INFO, LmdbDisk, entry, persist, persist_term, snapshot_at

ENTRIES = [entry(1, b"%d" % number) for number in range(1, 7)]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[LmdbDisk]:
    """A member's disk with log entries 3 to 6 and a checkpoint at entry 3."""
    disk = LmdbDisk(tmp_path / "data")
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(1), persist(*ENTRIES, first=1)])
    storage.checkpoint([(b"%05d" % number, b"old") for number in range(2000)], snapshot_at(3, 1))
    storage.persist([attrs.evolve(persist(), compact_to=snapshot_at(2, 1))])
    storage.close()
    yield disk
    disk.close()


def flip(disk: LmdbDisk, at: int | None = None) -> int:
    """Flip a bit in a key of the state file, at offset *at* if given. Return the offset."""
    file = disk.path / "state.0" / "data.mdb"
    data = bytearray(file.read_bytes())
    at = at or data.rindex(b"s01500")
    data[at + 1] ^= 1
    file.write_bytes(data)
    return at


def scrub_all(storage: LmdbStorage) -> None:
    start: bytes | None = b""
    while start is not None:
        start = storage.scrub_pages(start, 4)


def test_next_start_rechecks_the_corrupt_range(disk: LmdbDisk) -> None:
    """If the corruption was only in memory, the recheck passes and removes the marker."""
    storage = disk.open()
    place = flip(disk)
    with pytest.raises(CorruptRecord, match=r"1500|page"):
        scrub_all(storage)
    storage.close()

    storage = disk.open()
    for call in (storage.recover, lambda: storage.check_state(lambda: True), storage.state):
        with pytest.raises(CorruptRecord, match=r"1500|page"):
            call()
    storage.close()

    flip(disk, place)
    storage = disk.open()
    assert storage.recover().applied == 3
    scrub_all(storage)
    assert not (disk.path / "state.0" / "damaged").exists()


@pytest.mark.parametrize("written", ["before", "during", "after", "around"])
def test_key_filter_has_every_stored_key(disk: LmdbDisk, written: str) -> None:
    """A miss is checked whenever its key was written, relative to the scrub. A key that never existed needs no page."""
    storage = disk.open()
    start: bytes | None = b""
    for phase, pages in (("before", 4), ("during", 1000), ("after", 0)):
        if phase == written:
            storage.checkpoint([(b"00001-new", b"value")], snapshot_at(4, 1))
        if start is not None:
            start = storage.scrub_pages(start, pages)

    def changes_with_scrub() -> Iterator[tuple[bytes, bytes]]:
        yield b"00001-new", b"value"
        scrub_all(storage)

    if written == "around":
        storage.checkpoint(changes_with_scrub(), snapshot_at(4, 1))
    file = disk.path / "state.0" / "data.mdb"
    file.write_bytes(file.read_bytes().replace(b"00001-new", b"00001-now"))

    assert storage.state().get(b"00001-never") is None
    with pytest.raises(CorruptRecord):
        storage.state().get(b"00001-new")


@pytest.mark.parametrize("records", [None, [(b"restored", b"")]], ids=["empty", "restored"])
def test_new_state_has_a_key_filter_without_a_scrub(tmp_path: Path, records: list[tuple[bytes, bytes]] | None) -> None:
    """Otherwise each new key of the first load would need a checked miss."""
    disk = LmdbDisk(tmp_path / "data")
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO, records)

    assert not storage.state().key_filter.may_contain(b"new")
    assert storage.state().key_filter.may_contain(b"restored") == bool(records)
    disk.close()


@pytest.mark.parametrize("is_scrubbing", [False, True])
def test_key_filter_grows_with_the_state(disk: LmdbDisk, monkeypatch: pytest.MonkeyPatch, is_scrubbing: bool) -> None:
    """It keeps every key, and still confirms most misses, although no later scrub has sized it."""
    monkeypatch.setattr("huton._lmdb.filter.FILTER_BYTES_MIN", 2)
    storage = disk.open()
    scrub_all(storage)
    start = storage.scrub_pages(b"", 4) if is_scrubbing else None
    keys = [b"%d-new" % number for number in range(40_000)]
    for part in range(10):
        storage.checkpoint([(key, b"") for key in sorted(keys[part::10])], snapshot_at(4, 1))
    while start is not None:
        start = storage.scrub_pages(start, 64)

    key_filter = storage.state().key_filter
    assert all(key_filter.may_contain(key) for key, _ in storage.state().scan(b"", None))
    assert sum(key_filter.may_contain(key + b"!") for key in keys) < len(keys) / 4


@pytest.mark.parametrize("opens", [True, False])
@pytest.mark.parametrize(
    ("index", "term", "kept"),
    [(2, 1, True), (4, 1, True), (6, 1, True), (4, 2, False), (9, 1, False)],
    ids=["at the log base", "within", "at the last entry", "different term", "past the last entry"],
)
def test_repair_keeps_the_log_if_it_continues_from_the_snapshot(
    disk: LmdbDisk, tmp_path: Path, opens: bool, index: int, term: int, kept: bool
) -> None:
    """Other members rely on the entries that this member has acknowledged."""
    other = LmdbDisk(tmp_path / "other")
    sender = other.open()
    sender.save_cluster_info(CLUSTER_INFO)
    sender.persist([persist_term(2), persist(*(entry(1),) * 9, first=1)])
    sender.checkpoint([(b"key", b"new")], snapshot_at(index, term))
    if not opens:
        (disk.path / "state.0" / "data.mdb").unlink()
    storage = disk.open()
    assert storage.log_base == 2

    reader = sender.read_snapshot()
    writer = storage.write_snapshot(reader.snapshot, reader.size, reader.digest)
    writer.write(reader.read(0, reader.size))
    writer.finish()
    storage.repair(writer)
    reader.close()
    other.close()

    for _ in range(2):
        boot = storage.recover()
        assert (boot.applied, boot.last_index) == (index, 6 if kept else index)
        assert boot.hard_state == HardState(Term(term))
        assert dict(storage.state().scan(b"", None)) == {b"key": b"new"}
        if kept:
            assert storage.read_log(Index(3), Index(6), 100) == tuple(ENTRIES[2:])
        assert [path.name for path in disk.path.glob("state.*")] == ["state.1"]
        storage = disk.restart()
