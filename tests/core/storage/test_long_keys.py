"""Keys that are too long for LMDB behave like any others in every reader of the state."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton._lmdb.env import create_environment
from huton._lmdb.mapped import layout, publisher
from huton._lmdb.mapped.tree import MappedTree, Unreadable
from huton._lmdb.scrub import check_at_startup
from huton._lmdb.state import LmdbState
from huton.core.statemachine import STATE_KEY_BYTES_MAX
from huton.core.storage import long_keys
from huton.core.storage.records import PAYLOAD_OFFSET
from huton.errors import CorruptRecord
from tests.core.storage.dict_state import scan_dict
from tests.core.storage.harness import snapshot_at

SALT = 7
ENDINGS = [b"", b"\0", b"\0\0", b"a", b"k", b"\xff", b"\xff\xff", b"\xff" * 449, b"a" * 900]
KEYS = st.builds(
    lambda length, ending: (b"k" * length + ending)[:STATE_KEY_BYTES_MAX],
    st.sampled_from([1, 499, 500, 501, 948, 949, 1397, 3000, STATE_KEY_BYTES_MAX - 1]),
    st.sampled_from(ENDINGS),
)
"""Keys that end or differ next to the lengths at which the tree branches."""


@contextmanager
def new_state() -> Iterator[LmdbState]:
    with TemporaryDirectory() as directory:
        create_environment(Path(directory, "state"), 1 << 26, {})
        state = LmdbState(Path(directory, "state"), 0, 1 << 26)
        state.set_salt(SALT)
        with closing(state.environment):
            yield state


def mapped_tree(state: LmdbState) -> MappedTree:
    with (state.environment.path / "data.mdb").open("rb") as file:
        return MappedTree(file.fileno(), state.environment.lmdb.info()["last_txnid"], state.reader.checksum_seed)


def stored(state: LmdbState) -> list[tuple[bytes, bytes]]:
    with closing(state.pin_records()) as records:
        return [(key[1:], record[PAYLOAD_OFFSET:]) for key, record in islice(records.scan(), 1, None)]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Generating overly large repr")
@settings(max_examples=30, deadline=None)
@given(
    st.lists(st.lists(st.tuples(KEYS, st.none() | st.binary(max_size=2)), min_size=8), min_size=1, max_size=3),
    st.lists(KEYS, min_size=5, max_size=5),
)
def test_state_agrees_with_a_dict(batches: list[list[tuple[bytes, bytes | None]]], bounds: list[bytes]) -> None:
    model = {b"\0s": b"session", b"\0\xff": b"reserved"}
    with new_state() as state:
        state.write(model.items(), snapshot_at(1, 1))
        for batch in batches:
            with closing(state.reader.pin()) as view:
                state.write(batch, snapshot_at(1, 1))
                assert list(view.scan(b"", None)) == sorted(model.items())
                assert all(view.get(key) == model.get(key) for key, _ in batch)
            model = {key: value for key, value in (model | dict(batch)).items() if value is not None}
            mapped = mapped_tree(state)
            for key in (*model, *dict(batch), *bounds):
                assert state.reader.get(key) == mapped.get(key) == model.get(key)
            ranges = [(start, stop) for start in (b"", *bounds) for stop in (None, *bounds)]
            for start, stop in ranges + [(key, key + end) for key in model for end in (b"", b"\0")]:
                for reverse in (False, True):
                    found = list(state.reader.scan(start, stop, reverse=reverse))
                    assert found == scan_dict(model, start, stop, reverse)
            assert sorted(long_keys.state_items(stored(state))) == sorted(model.items())
        state.write(dict.fromkeys(model).items(), snapshot_at(1, 1))
        assert stored(state) == []


def test_seek_among_keys_with_a_common_prefix_reads_only_its_own_entries() -> None:
    keys = [b"k" * 2000 + b"%03d" % number for number in range(300)]
    records, read = dict(long_keys.stored_changes(lambda _: None, [(key, b"") for key in keys])), []

    def scan(start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for item in scan_dict(records, start, stop, False):
            read.append(item)
            yield item

    assert next(long_keys.expand_entry(scan, records[b"k" * 501], keys[150], None)) == (keys[150], b"")
    assert (len(records), len(read)) == (301, 1)


@pytest.mark.parametrize("number", range(3), ids=["first-leaf", "second-leaf", "branch"])
def test_damaged_slot_hides_no_key_from_reads_or_checkpoints(number: int) -> None:
    items = [(b"k" * 600 + b"a", b"1"), (b"k" * 600 + b"b", b"2")]
    with new_state() as state:
        state.write(items, snapshot_at(1, 1))
        slot, path = b"s" + stored(state)[number][0], state.environment.path / "data.mdb"
        with path.open("r+b") as file:
            file.seek(file.read().rindex(slot) + len(slot) - 1)
            file.write(b"z")
        state.write((), snapshot_at(1, 1))  # The reader forgets the pages that it has cached.
        with pytest.raises(CorruptRecord):
            state.write(items, snapshot_at(2, 1))
        with pytest.raises(CorruptRecord):
            check_at_startup(state.environment, SALT)
        with pytest.raises(CorruptRecord):
            list(state.reader.scan(b"k", None))
        for key, value in items:
            for reader in (state.reader, mapped_tree(state)):
                with suppress(CorruptRecord, Unreadable):
                    assert reader.get(key) == value


def test_longest_key_and_value_fit_a_record_for_direct_reads() -> None:
    changes = {b"a": bytes(publisher.PAYLOAD_BYTES - 8), b"k" * STATE_KEY_BYTES_MAX: bytes(publisher.VALUE_BYTES_MAX)}

    payloads = publisher._encode_payloads(changes, lambda _: (0, 0, 0))

    assert max(map(len, payloads)) + layout.RECORD_HEAD.size <= layout.RECORD_BYTES_MAX
