"""On-disk records round-trip, and corrupt or misplaced records are always detected."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from zlib import crc32

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.core.raft.types import Configuration, Entry, EntryKind, HardState, Index, Member, NodeId, Snapshot, Term
from huton.core.storage import layout
from huton.core.storage.interface import ClusterInfo, Identity
from huton.errors import CorruptRecord

CLUSTER = bytes(range(16))
SALT = layout.checksum_salt(CLUSTER)
VALUE_SEED = layout.value_checksum_seed(SALT)

U64 = st.integers(0, 2**64 - 1)
TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
NODE_IDS = TEXTS.map(NodeId)
ENTRIES = st.builds(Entry, U64.map(Term), st.sampled_from(EntryKind), U64, st.binary(max_size=40))
HARD_STATES = st.builds(HardState, U64.map(Term), st.none() | NODE_IDS)
IDENTITIES = st.builds(Identity, TEXTS, st.binary(min_size=16, max_size=16))
MEMBERS = st.lists(st.builds(Member, NODE_IDS, TEXTS), max_size=4).map(tuple)
CLUSTER_INFOS = st.builds(ClusterInfo, st.binary(min_size=16, max_size=16), st.builds(Configuration, MEMBERS))
SNAPSHOTS = st.builds(Snapshot, U64.map(Index), U64.map(Term), U64, st.builds(Configuration, MEMBERS))
KEYS = st.binary(min_size=1, max_size=20)


@attrs.frozen
class RecordFormat:
    """A record type's value strategy, encoder and decoder."""

    values: st.SearchStrategy[object]
    encode: Callable[[bytes, object], bytes]
    decode: Callable[[bytes, bytes], object]


RECORD_FORMATS: dict[str, RecordFormat] = {
    "entry": RecordFormat(
        ENTRIES,
        lambda key, value: layout.encode_entry(SALT, layout.entry_key(_index(key)), value),  # type: ignore[arg-type]
        lambda key, record: layout.decode_entry(SALT, layout.entry_key(_index(key)), record),
    ),
    "hard state": RecordFormat(
        HARD_STATES,
        lambda _, value: layout.encode_hard_state(SALT, value),  # type: ignore[arg-type]
        lambda _, record: layout.decode_hard_state(SALT, record),
    ),
    "identity": RecordFormat(
        IDENTITIES,
        lambda _, value: layout.encode_identity(value),  # type: ignore[arg-type]
        lambda _, record: layout.decode_identity(record),
    ),
    "cluster info": RecordFormat(
        CLUSTER_INFOS,
        lambda _, value: layout.encode_cluster_info(SALT, value),  # type: ignore[arg-type]
        lambda _, record: layout.decode_cluster_info(SALT, record),
    ),
    "peers": RecordFormat(
        st.binary(max_size=40),
        lambda _, value: layout.encode_peers(SALT, value),  # type: ignore[arg-type]
        lambda _, record: layout.decode_peers(SALT, record),
    ),
    "promise": RecordFormat(
        st.binary(max_size=40),
        lambda _, value: layout.encode_promise(SALT, value),  # type: ignore[arg-type]
        lambda _, record: layout.decode_promise(SALT, record),
    ),
    "checkpoint": RecordFormat(
        SNAPSHOTS,
        lambda _, value: layout.encode_checkpoint(SALT, value),  # type: ignore[arg-type]
        lambda _, record: layout.decode_checkpoint(SALT, record),
    ),
    "value": RecordFormat(
        st.binary(max_size=40),
        lambda key, value: layout.encode_value(VALUE_SEED, key, value),  # type: ignore[arg-type]
        lambda key, record: layout.decode_value(VALUE_SEED, key, record),
    ),
}
# Each format has its own value type, so the table can only annotate them as ``object``.


def _index(key: bytes) -> Index:
    return Index(crc32(key))


every_form = pytest.mark.parametrize("form", RECORD_FORMATS.values(), ids=RECORD_FORMATS)


@pytest.mark.slow
@every_form
@given(data=st.data(), key=KEYS)
def test_records_round_trip(form: RecordFormat, data: st.DataObject, key: bytes) -> None:
    value = data.draw(form.values)

    assert form.decode(key, form.encode(key, value)) == value


@pytest.mark.slow
@every_form
@given(data=st.data(), key=KEYS)
def test_a_flipped_bit_in_any_byte_is_detected(form: RecordFormat, data: st.DataObject, key: bytes) -> None:
    """CRC-32 detects every single-bit error, and the version byte is checked separately."""
    record = form.encode(key, data.draw(form.values))

    for position in range(len(record)):
        bit = 1 << data.draw(st.integers(0, 7)) if len(record) > 100 else 1 << (position % 8)
        damaged = record[:position] + bytes([record[position] ^ bit]) + record[position + 1 :]
        with pytest.raises(CorruptRecord):
            form.decode(key, damaged)


@pytest.mark.slow
@every_form
@given(data=st.data(), key=KEYS)
def test_truncated_or_extended_record_is_detected(form: RecordFormat, data: st.DataObject, key: bytes) -> None:
    """Missing or extra bytes fail the checksum."""
    record = form.encode(key, data.draw(form.values))

    with pytest.raises(CorruptRecord):
        form.decode(key, record[: data.draw(st.integers(0, len(record) - 1))])
    with pytest.raises(CorruptRecord):
        form.decode(key, record + b"\0")


@pytest.mark.slow
@every_form
@given(record=st.binary(max_size=60), key=KEYS)
def test_decoders_raise_only_corrupt_record(form: RecordFormat, record: bytes, key: bytes) -> None:
    """For any input, a decoder returns a value or raises ``CorruptRecord``."""
    with suppress(CorruptRecord):
        form.decode(key, record)


@pytest.mark.parametrize(
    ("encode_key", "decode"),
    [
        (layout.HARD_STATE_KEY, layout.decode_hard_state),
        (layout.CLUSTER_INFO_KEY, layout.decode_cluster_info),
        (layout.CHECKPOINT_KEY, layout.decode_checkpoint),
        (layout.IDENTITY_KEY, lambda _, record: layout.decode_identity(record)),
    ],
    ids=["hard state", "cluster info", "checkpoint", "identity"],
)
@given(payload=st.binary(max_size=60))
def test_decoders_raise_only_corrupt_record_if_checksum_is_valid(
    encode_key: bytes, decode: Callable[[int, bytes], object], payload: bytes
) -> None:
    """A valid checksum does not guarantee a well-formed payload."""
    owner = layout.DEFAULT_SALT if encode_key == layout.IDENTITY_KEY else SALT
    checksum = crc32(payload, crc32(encode_key, crc32(b"\1", owner)))

    with suppress(CorruptRecord):
        decode(owner, b"\1" + checksum.to_bytes(4, "big") + payload)


@given(entry=ENTRIES, index=U64.map(Index), other=U64.map(Index))
def test_an_entry_is_bound_to_its_index_and_cluster(entry: Entry, index: Index, other: Index) -> None:
    """A record from a misdirected write or from another cluster fails its checksum."""
    record = layout.encode_entry(SALT, layout.entry_key(index), entry)

    if other != index:
        with pytest.raises(CorruptRecord, match=f"entry {other}"):
            layout.decode_entry(SALT, layout.entry_key(other), record)
    with pytest.raises(CorruptRecord, match=f"entry {index}"):
        layout.decode_entry(layout.checksum_salt(bytes(16)), layout.entry_key(index), record)


@given(value=st.binary(max_size=10), key=KEYS, other=KEYS)
def test_a_value_is_bound_to_its_key_and_cluster(value: bytes, key: bytes, other: bytes) -> None:
    """A state value under another key or from another cluster fails its checksum."""
    record = layout.encode_value(VALUE_SEED, key, value)

    if other != key:
        with pytest.raises(CorruptRecord):
            layout.decode_value(VALUE_SEED, other, record)
    with pytest.raises(CorruptRecord):
        layout.decode_value(layout.value_checksum_seed(layout.checksum_salt(bytes(16))), key, record)


@given(entry=ENTRIES, index=U64.map(Index))
def test_an_entry_header_is_read_without_the_data(entry: Entry, index: Index) -> None:
    """Recovery checks only the headers of the log's entries. The data is checked when it is read."""
    key = layout.entry_key(index)
    record = layout.encode_entry(SALT, key, entry)

    header = layout.decode_entry_header(SALT, key, memoryview(record))

    assert header == layout.EntryHeader(entry.term, entry.kind, entry.stamp, len(entry.data))


@given(st.lists(U64.map(Index), max_size=10))
def test_entry_keys_sort_in_index_order(indexes: list[Index]) -> None:
    """LMDB compares keys bytewise, so indexes are encoded as fixed-width big-endian numbers."""
    assert [layout.entry_index(key) for key in sorted(map(layout.entry_key, indexes))] == sorted(indexes)


def test_metadata_keys_sort_before_entry_keys() -> None:
    """Entries are appended at the right edge of the tree, so no other key may follow them."""
    others = [layout.CLUSTER_INFO_KEY, layout.HARD_STATE_KEY, layout.IDENTITY_KEY, layout.PROMISE_KEY]

    assert max(others) < layout.entry_key(Index(0))
    assert layout.entry_key(Index(2**64 - 1)) < layout.ENTRIES_STOP
    assert layout.CHECKPOINT_KEY < layout.STATE_PREFIX < layout.STATE_STOP


@pytest.mark.parametrize("key", [b"", b"e", b"e1234567", b"e123456789", b"x12345678"])
def test_malformed_entry_key_is_corruption(key: bytes) -> None:
    with pytest.raises(CorruptRecord, match="unexpected key"):
        layout.entry_index(key)


def test_records_match_the_documented_bytes() -> None:
    """docs/internals/formats.md specifies these bytes. Any change requires a new record version."""
    entry = Entry(Term(3), EntryKind.COMMAND, 5, b"data")
    key = layout.entry_key(Index(7))
    head = bytes.fromhex("01 01 0000000000000003 0000000000000005") + crc32(b"data").to_bytes(4, "big")
    checksum = crc32(CLUSTER + b"e" + (7).to_bytes(8, "big") + head).to_bytes(4, "big")
    record = layout.encode_entry(SALT, key, entry)
    assert record == head + checksum + b"data"
    assert record.hex() in (Path(__file__).parents[3] / "docs/internals/formats.md").read_text().replace(" ", "")

    checksum = crc32(CLUSTER + b"\1" + b"skey" + b"value").to_bytes(4, "big")
    assert layout.encode_value(VALUE_SEED, b"key", b"value") == b"\1" + checksum + b"value"

    payload = (9).to_bytes(8, "big") + b"\1" + b"n1"
    checksum = crc32(CLUSTER + b"\1" + b"H" + payload).to_bytes(4, "big")
    assert layout.encode_hard_state(SALT, HardState(Term(9), NodeId("n1"))) == b"\1" + checksum + payload


def test_ids_of_wrong_length_are_rejected() -> None:
    """The caller's mistake is reported immediately instead of being written to disk."""
    with pytest.raises(ValueError, match="16 bytes"):
        layout.checksum_salt(b"short")
    with pytest.raises(ValueError, match="16 bytes"):
        layout.encode_identity(Identity("n1", b"short"))
    with pytest.raises(ValueError, match="16 bytes"):
        layout.encode_cluster_info(SALT, ClusterInfo(b"short", Configuration(())))
