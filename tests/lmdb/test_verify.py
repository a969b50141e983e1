"""``TreeVerifier`` finds every record in an LMDB file and detects bit flips that would hide data."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import lmdb
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton._lmdb.pages import PageFile
from huton._lmdb.storage import LmdbStorage
from huton._lmdb.verify import TreeVerifier
from huton.errors import CorruptRecord
from tests.core.storage.harness import CLUSTER_INFO, LmdbDisk, entry, persist, persist_term, snapshot_at

Records = list[tuple[bytes, bytes]]

SIZES = [0, 1, 5, 33, 100, 700, 2100, 9000]


def open_tree(file: Path) -> TreeVerifier:
    def read(size: int, offset: int) -> bytes:
        with file.open("rb") as stream:
            stream.seek(offset)
            return stream.read(size)

    return TreeVerifier(PageFile(file, read))


def records_in(tree: TreeVerifier, start: bytes = b"") -> Records:
    assert tree.check_branches(lambda: False)
    tree.check_leftmost_path()
    tree.check_pages(start)
    errors: list[CorruptRecord] = []
    found = [item for item in tree.readable_records(errors.append) if item[0] >= start]
    assert not errors
    return found


def write_at_random(environment: lmdb.Environment, rng: Random, count: int) -> None:
    with environment.begin(write=True) as transaction:
        for _ in range(count):
            key = b"%04d" % rng.randrange(3000) + bytes(rng.randrange(30))
            if rng.random() < 0.3:
                transaction.delete(key)
            else:
                transaction.put(key, rng.randbytes(rng.choice(SIZES)))


@pytest.mark.slow
@pytest.mark.parametrize("version", [0, 1])
@settings(max_examples=15, deadline=None)
@given(seed=st.integers(0, 1 << 32), writes=st.lists(st.integers(1, 1500), max_size=6), start=st.integers(0, 3000))
def test_verifier_finds_all_records(version: int, seed: int, writes: list[int], start: int) -> None:
    """It reads one transaction despite two later commits, in both formats and from any start key."""
    with tempfile.TemporaryDirectory() as directory:
        environment, rng = lmdb.open(directory, map_size=1 << 28, lib_version=version), Random(seed)
        for count in writes:
            write_at_random(environment, rng, count)
        with environment.begin() as transaction:
            expected = list(transaction.cursor())
            tree = open_tree(Path(directory, "data.mdb"))
            write_at_random(environment, rng, 500)
            write_at_random(environment, rng, 500)

            assert records_in(tree) == expected
            first = b"%04d" % start
            assert records_in(tree, first) == [one for one in expected if one[0] >= first]
        environment.close()


def test_scrub_retries_if_its_meta_page_is_overwritten(disk: LmdbDisk, monkeypatch: pytest.MonkeyPatch) -> None:
    """After two more checkpoints, the file no longer has the root page number of the scrub's transaction."""
    storage = disk.open()
    opened = 0

    def begin(*args: Any) -> PageFile:
        nonlocal opened
        opened += 1
        for _ in range(2 * (opened == 1)):
            storage.checkpoint([(b"key", b"new")], snapshot_at(1, 1))
        return PageFile(*args)

    monkeypatch.setattr("huton._lmdb.env.PageFile", begin)
    assert storage.scrub_pages(b"", 4)
    assert opened == 2


def test_scrub_checks_large_values_in_separate_steps(tmp_path: Path) -> None:
    """One leaf can refer to 100 large values, and each scrub step must be short."""
    disk = LmdbDisk(tmp_path / "data")
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(1), persist(entry(1), first=1)])
    storage.checkpoint([(b"%02d" % number, bytes(100_000)) for number in range(50)], snapshot_at(1, 1))

    start: bytes | None = b""
    steps = 0
    while start is not None:
        start = storage.scrub_pages(start, 1)
        steps += 1
    assert steps > 50
    disk.close()


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[LmdbDisk]:
    """A member's disk with 2,000 keys."""
    disk = LmdbDisk(tmp_path / "data")
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist_term(1), persist(entry(1), first=1)])
    storage.checkpoint([(b"%05d" % number, b"%d" % number * 30) for number in range(2000)], snapshot_at(1, 1))
    storage.close()
    yield disk
    disk.close()


def check(storage: LmdbStorage) -> None:
    storage.check_state(lambda: False)


def test_intact_state_passes_the_check(disk: LmdbDisk) -> None:
    """It passes both a full check and an incremental scrub."""
    storage = disk.open()
    check(storage)
    start: bytes | None = b""
    steps = 0
    while start is not None:
        start = storage.scrub_pages(start, 4)
        steps += 1
    assert steps > 10


@pytest.mark.slow
def test_flipped_bit_is_reported_or_harmless(disk: LmdbDisk) -> None:
    """After a bit flip in a reachable page, the check either raises or every record is unchanged."""
    file = disk.path / "state.0" / "data.mdb"
    valid = file.read_bytes()
    tree = open_tree(file)
    expected = records_in(tree)
    pages = [tree._root, *(place.page for place in tree._children(tree._root_refs()[0]))]
    rng, reported, storage = Random(7), 0, disk.open()
    for _ in range(500):
        damaged = bytearray(valid)
        # Aim half of the flips at the page header and node offsets.
        at = rng.choice(pages[:4]) * 4096 + rng.randrange(rng.choice([200, 4096]))
        damaged[at] ^= 1 << rng.randrange(8)
        with file.open("r+b") as stream:
            stream.write(damaged)
        try:
            check(storage)
        except CorruptRecord:
            reported += 1
        else:
            assert records_in(open_tree(file)) == expected
    assert reported > 150


@pytest.mark.parametrize("flags", [b"\1\0", b"\2\0"], ids=["branch", "leaf"])
def test_corrupt_page_is_reported_with_its_location(disk: LmdbDisk, flags: bytes) -> None:
    """The check finds the page before LMDB uses it."""
    file = disk.path / "state.0" / "data.mdb"
    data = bytearray(file.read_bytes())
    tree = open_tree(file)
    page = tree._root if flags == b"\1\0" else tree._children(tree._root_refs()[0])[7].page
    node = page * 4096 + int.from_bytes(data[page * 4096 + 20 : page * 4096 + 22], "little")
    data[node + 8 + 3] ^= 1
    file.write_bytes(data)

    with pytest.raises(CorruptRecord, match=r"state\.0/data\.mdb: page \d+ is damaged|state: value of key"):
        check(disk.open())
