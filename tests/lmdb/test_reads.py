"""A read of a damaged state gives the right answer or an error, and the next start finds the damage."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import lmdb
import pytest

from huton._lmdb import reads as lmdb_reads
from huton._lmdb.filter import KeyFilter
from huton._lmdb.mapped.tree import MappedTree, Unreadable
from huton._lmdb.pages import BRANCH, LEAF, NODE, Page
from huton._lmdb.scrub import check_at_startup, scrub_from
from huton._lmdb.state import LmdbState, LmdbStateReader
from huton._lmdb.verify import open_file_tree
from huton.core.storage import layout
from huton.errors import CorruptRecord
from tests.core.storage.dict_state import scan_dict
from tests.core.storage.harness import snapshot_at

SALT = 7
ITEMS = {b"k" * 400 + b"%03d" % number: bytes(5000 if number % 9 == 4 else number) for number in range(0, 260, 2)}
"""The long keys make a tree of three levels."""


@pytest.fixture(params=[(0, 1 << 17), (1, 0)], ids=["format-1", "format-3-uncached"])
def state(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LmdbState]:
    lmdb.open(str(tmp_path), lib_version=request.param[0]).close()
    monkeypatch.setattr(lmdb_reads, "CACHED_KEYS_MAX", request.param[1])
    state = LmdbState(tmp_path, 0, 1 << 26)
    state.set_salt(SALT)
    state.write(ITEMS.items(), snapshot_at(1, 1))
    assert state.environment.lmdb.stat()["depth"] == 3
    yield state
    state.environment.close()


def damages(path: Path, flips: int) -> Iterator[str]:
    """Damage the root, a branch and a leaf in one way after another, and undo each damage before the next."""
    data, rng, changes = path.read_bytes(), Random(1), []
    with open_file_tree(path) as tree:
        file = tree.file
        root = Page(file, file.tree.root, BRANCH)
        branch = Page(file, root.child(root.offsets[0]), BRANCH)
        leaf = Page(file, branch.child(branch.offsets[3]), LEAF)
    for page in root, branch, leaf:
        start = page.number * file.page_bytes
        slots = start + file.header.size
        nodes = [start + file.base + offset for offset in page.offsets]
        last_key_byte = nodes[1] + NODE.size + len(page.key(page.offsets[1])) - 1
        changes += [
            (start, bytes(file.page_bytes)),
            (slots - 4, bytes([data[slots - 4] - 2])),  # The page loses its last item.
            (slots + 2, data[slots : slots + 2]),  # An offset points to another item.
            (nodes[1], data[nodes[0] : nodes[0] + 2]),  # An item has the child or the size of another.
            *[(last_key_byte, bytes([data[last_key_byte] + change])) for change in (-3, -1, 1, 3)],
        ]
        places = [*range(start, slots + 2 * len(nodes)), *[node + at for node in nodes for at in range(NODE.size + 2)]]
        bits = [(at, bytes([data[at] ^ 1 << bit])) for at in places for bit in range(8)]
        changes += rng.sample(bits, min(flips, len(bits)))
    with path.open("r+b", buffering=0) as stream:
        for at, new in changes:
            os.pwrite(stream.fileno(), new, at)
            yield f"page and offset {divmod(at, file.page_bytes)}: {new[:2].hex()}"
            os.pwrite(stream.fileno(), data[at : at + len(new)], at)


def test_intact_state_agrees_with_a_dict(state: LmdbState) -> None:
    keys, rng = [b"", *[b"k" * 400 + b"%03d" % number for number in range(261)], b"z"], Random(1)
    for key in keys:
        assert state.reader.get(key) == ITEMS.get(key)
        stop, reverse = rng.choice([None, *keys]), rng.random() < 0.5
        assert list(state.reader.scan(key, stop, reverse=reverse)) == scan_dict(ITEMS, key, stop, reverse)


@pytest.mark.slow
@pytest.mark.parametrize("flips", [0, 10, pytest.param(100, marks=pytest.mark.long)])
def test_damage_hides_no_key(state: LmdbState, flips: int) -> None:
    """This covers the node's lookups and scans, its views, and the direct reads of a worker process."""
    environment, seed = state.environment, state.reader.checksum_seed
    path, marker, errors = environment.path / "data.mdb", environment.path / "damaged", 0
    for damage in damages(path, flips):
        reader = LmdbStateReader(environment, 0)
        reader.checksum_seed = seed
        with path.open("rb") as file:
            mapped = MappedTree(file.fileno(), environment.lmdb.info()["last_txnid"], seed)
        with closing(reader.pin()) as view:
            # The LMDB library ends the process after a few of the possible bit flips, so it gets only the fixed cases.
            for key, value in ITEMS.items():
                for source in (mapped,) if flips else (mapped, reader, view):
                    with suppress(CorruptRecord, Unreadable):
                        assert source.get(key) == value, damage
        ranges = [(b"", None), *[(key, key + b"\0") for key in ITEMS]]
        for start, stop in ranges:
            for reverse in (False, True):
                # A scan may be abandoned at any point, so it must not skip a key before it fails.
                expected = scan_dict(ITEMS, start, stop, reverse)
                with suppress(CorruptRecord):
                    for item in reader.scan(start, stop, reverse=reverse):
                        assert item == expected.pop(0), damage
                    assert not expected, damage
        if marker.exists():
            errors += 1
            with pytest.raises(CorruptRecord):
                check_at_startup(environment, SALT)
            marker.unlink()
    assert errors > 15


@pytest.mark.slow
@pytest.mark.parametrize("pages", [1, 1000])
def test_scrub_finds_all_damage_to_records(state: LmdbState, pages: int) -> None:
    """If a scrub passes, the state is unchanged, wherever its steps end. Otherwise the next start finds the damage."""
    environment, errors = state.environment, 0
    for damage in damages(environment.path / "data.mdb", 40):
        start: bytes | None = b""
        try:
            while start is not None:
                start = scrub_from(environment, SALT, start, pages, KeyFilter())
        except CorruptRecord:
            errors += 1
            with pytest.raises(CorruptRecord):
                check_at_startup(environment, SALT)
            (environment.path / "damaged").unlink()
        else:
            with open_file_tree(environment.path / "data.mdb") as tree:
                tree.check_pages(b"")
            reader = LmdbStateReader(environment, 0)
            reader.checksum_seed = state.reader.checksum_seed
            assert dict(reader.scan(b"", None)) == ITEMS, damage
    assert errors > 80


def test_scrub_verifies_the_record_of_the_checkpoint(state: LmdbState) -> None:
    path, record = state.environment.path / "data.mdb", layout.encode_checkpoint(SALT, state.checkpoint)
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([record[-1] ^ 1]), file.read().index(record) + len(record) - 1)

    with pytest.raises(CorruptRecord, match="checkpoint"):
        scrub_from(state.environment, SALT, b"", 1, KeyFilter())


@pytest.mark.slow
def test_salvage_loses_at_most_the_damaged_leaf(state: LmdbState) -> None:
    """It finds the leaves under a damaged branch page, and does not mistake their outdated copies for them."""
    state.write([(key, b"\1" * len(value)) for key, value in ITEMS.items()], snapshot_at(2, 1))
    path, seed = state.environment.path / "data.mdb", state.reader.checksum_seed
    with closing(state.pin_records()) as records:
        expected = list(records.scan())
    for damage in damages(path, 10):
        found = {}
        with open_file_tree(path) as tree:
            for key, record in tree.readable_records(lambda _: None):
                with suppress(CorruptRecord):
                    if key == layout.CHECKPOINT_KEY:
                        layout.decode_checkpoint(SALT, record)
                    else:
                        layout.decode_value(seed, key.removeprefix(layout.STATE_PREFIX), record)
                    assert (key, record) in expected, damage
                    found[key] = record
        assert list(found) == sorted(found), damage
        assert len(found) >= len(expected) - 9, damage
