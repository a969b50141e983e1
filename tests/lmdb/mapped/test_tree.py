"""Looking up keys in an LMDB file without the LMDB library."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

import lmdb
import pytest

from huton._lmdb import reads as lmdb_reads
from huton._lmdb.mapped import tree as tree_module
from huton._lmdb.mapped.tree import MappedTree, Unreadable
from huton.core.storage import layout
from huton.core.storage.long_keys import PLAIN_KEY_BYTES_MAX

SEED = 7


@pytest.fixture(params=[0, 1], ids=["format-1", "format-3"])
def environment(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[lmdb.Environment]:
    with lmdb.open(str(tmp_path), map_size=1 << 28, sync=False, lib_version=request.param) as opened:
        yield opened


def commit(environment: lmdb.Environment, changes: dict[bytes, bytes | None]) -> None:
    with environment.begin(write=True) as transaction:
        for key, value in changes.items():
            if value is None:
                transaction.delete(layout.STATE_PREFIX + key)
            else:
                transaction.put(layout.STATE_PREFIX + key, layout.encode_value(SEED, key, value))


def open_tree(environment: lmdb.Environment, age: int = 0) -> MappedTree:
    with Path(environment.path(), "data.mdb").open("rb") as file:
        return MappedTree(file.fileno(), environment.info()["last_txnid"] - age, SEED)


@pytest.mark.parametrize("cached_keys", [0, 1 << 17])
def test_tree_agrees_with_a_dict(
    environment: lmdb.Environment, cached_keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tree has three levels, overflow pages, keys of odd and even lengths, and deleted keys in unused space."""
    monkeypatch.setattr(lmdb_reads, "CACHED_KEYS_MAX", cached_keys)
    rng, expected = Random(1), {}
    keys = [b"%d" % number * rng.choice((1, 3, 90)) for number in range(1500)]
    for count in (1, 3000, 700):
        sizes = rng.choices((-1, 0, 1, 100, 1900, 9000), k=count)
        changes = {rng.choice(keys): None if size < 0 else rng.randbytes(size) for size in sizes}
        commit(environment, {b"x": b"", **changes})
        expected.update(changes)
        tree = open_tree(environment)

        assert [tree.get(key) for key in keys] == [expected.get(key) for key in keys]
    assert environment.stat()["depth"] >= 3


def test_item_inside_a_value_is_not_found(environment: lmdb.Environment) -> None:
    """A value may contain the exact bytes of an item of a page, including a valid checksum."""
    record = layout.encode_value(SEED, b"abc", b"false")
    item = tree_module.NODE.pack(len(record), 0, 0, 4) + b"sabc" + record
    commit(environment, {b"a": item + b"." + item})
    assert open_tree(environment).get(b"abc") is None

    commit(environment, {b"abc": b"true", b"b": item})
    assert open_tree(environment).get(b"abc") == b"true"


def scan(tree, start, stop, reverse):
    return [item for batch in tree.batches(start, stop, reverse) for item in batch]


def test_tree_is_unreadable_after_the_next_commit(environment: lmdb.Environment) -> None:
    commit(environment, {b"a": b"1"})
    tree = open_tree(environment)
    commit(environment, {b"b": b"2"})

    with pytest.raises(Unreadable):
        tree.get(b"b")
    with pytest.raises(Unreadable):
        next(tree.batches(b"", None, False))
    with pytest.raises(Unreadable):
        open_tree(environment, age=1)
    commit(environment, {b"c": b"3"})
    with pytest.raises(Unreadable):
        open_tree(environment, age=2)


def test_corrupt_file_never_yields_a_wrong_value(environment: lmdb.Environment) -> None:
    """Random bytes in any page cause no error other than `Unreadable`."""
    rng = Random(2)
    expected = {b"%04d" % number: rng.randbytes(rng.choice((40, 40, 3000))) for number in range(120)}
    commit(environment, dict(expected))
    path, transaction = Path(environment.path(), "data.mdb"), environment.info()["last_txnid"]
    intact, answers, scans = path.read_bytes(), 0, 0
    for _ in range(40):
        data = bytearray(intact)
        for page in range(0, len(data), 4096):
            for offset in (rng.randrange(160), rng.randrange(4096)):
                data[page + offset] = rng.randrange(256)
        path.with_name("copy").write_bytes(data)
        with path.with_name("copy").open("rb") as file, suppress(Unreadable):
            tree = MappedTree(file.fileno(), transaction, SEED)
            for key, value in expected.items():
                with suppress(Unreadable):
                    assert tree.get(key) == value
                    answers += 1
            scans += 1
            assert scan(tree, b"", None, False) == list(expected.items())
    assert (answers > 1000, scans > 10) == (True, True)


def test_scan_covers_its_range_and_leaves_long_keys_to_the_node(environment: lmdb.Environment) -> None:
    longest = b"c" * PLAIN_KEY_BYTES_MAX
    commit(environment, {b"a": b"1", b"b": b"2", longest: b"3", b"d" * (PLAIN_KEY_BYTES_MAX + 1): b"a slot"})
    tree = open_tree(environment)

    assert scan(tree, b"b", b"d", True) == [(longest, b"3"), (b"b", b"2")]
    assert (scan(tree, longest, b"d", False), tree.get(longest)) == ([(longest, b"3")], b"3")
    for start, stop in ((b"d", None), (longest + b"c", b"d"), (b"a", longest + b"c")):
        with pytest.raises(Unreadable):
            scan(tree, start, stop, False)


def test_value_sizes_up_to_the_limit_are_read(environment: lmdb.Environment, monkeypatch: pytest.MonkeyPatch) -> None:
    """LMDB stores a size in two halves of 16 bits."""
    value = Random(3).randbytes(200_000)
    monkeypatch.setattr(tree_module, "VALUE_BYTES_MAX", len(layout.encode_value(SEED, b"a", value)))
    commit(environment, {b"a": value, b"b": value + b"."})
    tree = open_tree(environment)

    assert tree.get(b"a") == value
    with pytest.raises(Unreadable):
        tree.get(b"b")


def test_record_without_a_checksum_is_unreadable(environment: lmdb.Environment) -> None:
    with environment.begin(write=True) as transaction:
        transaction.put(layout.STATE_PREFIX + b"a", b"1")

    with pytest.raises(Unreadable):
        open_tree(environment).get(b"a")


def test_item_inside_a_value_is_not_listed_by_halves_of_two_offsets(environment: lmdb.Environment) -> None:
    """The values repeat the size and the key of the missing item, so some copies lie at such a false offset."""
    rng = Random(4)
    for _ in range(40):
        commit(
            environment, {b"%02d" % number: struct.pack("=H2s", 2, b"sz") * rng.randrange(40) for number in range(30)}
        )

        assert open_tree(environment).get(b"z") is None
