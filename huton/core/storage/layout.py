"""Pure functions that encode and decode the keys and records of the two LMDB environments.

docs/internals/formats.md, "On disk", specifies the formats; tests/repository/test_formats_page.py checks the code
against it.

The keys of log entries sort after all other keys, so an append touches only the right edge of LMDB's B-tree. An entry
has separate checksums for its header and data, so the terms of a long log can be verified without reading the data.

Every checksum also covers the record's key and the id of the cluster or data directory that owns the record. A record
that is stored under the wrong key, or comes from another owner, therefore fails its checksum.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final
from zlib import crc32

import attrs

from huton.core.raft.types import Entry, EntryKind, HardState, Index, NodeId, Snapshot, Term
from huton.core.storage.interface import ClusterInfo, Identity
from huton.core.storage.records import (
    PAYLOAD_OFFSET,
    VERSION,
    checksum_error,
    decode_number,
    decode_record,
    decode_snapshot,
    decode_text,
    decode_with_configuration,
    encode_record,
    encode_snapshot,
    encode_with_configuration,
    malformed_error,
    unknown_version_error,
    versioned_salt,
)
from huton.errors import CorruptRecord

ID_BYTES: Final = 16
"""The length in bytes of a cluster id, and of an incarnation (the random id of a node's data directory)."""

VERSION_BYTE: Final = bytes([VERSION])

CLUSTER_INFO_KEY: Final = b"B"
GENERATION_KEY: Final = b"G"
HARD_STATE_KEY: Final = b"H"
IDENTITY_KEY: Final = b"I"
JOURNAL_KEY: Final = b"J"
BASE_KEY: Final = b"L"
CLOCK_KEY: Final = b"K"
PEERS_KEY: Final = b"N"
PROMISE_KEY: Final = b"P"
ENTRY_PREFIX: Final = b"e"
ENTRIES_STOP: Final = b"f"  # exclusive upper bound of the log's keys
CHECKPOINT_KEY: Final = b"m"
STATE_PREFIX: Final = b"s"
STATE_STOP: Final = b"t"  # exclusive upper bound of the state's keys

ENTRY_KEY: Final = Struct(">cQ")
ENTRY_HEADER: Final = Struct(">BBQQI")  # version, kind, term, timestamp, crc32 of data
ENTRY_DATA_OFFSET: Final = ENTRY_HEADER.size + 4
ENTRY_KINDS: Final = {int(kind): kind for kind in EntryKind}


@attrs.frozen
class EntryHeader:
    """A log entry's metadata, including the size of its data in bytes."""

    term: Term
    kind: EntryKind
    stamp: int
    size: int


def checksum_salt(owner_id: bytes) -> int:
    """Return the checksum of *owner_id*, the 16-byte id of a cluster or of a node's data directory (its incarnation).

    The result seeds the checksums of all records that belong to that cluster or node.
    """
    if len(owner_id) != ID_BYTES:
        raise ValueError(f"expected an owner id of {ID_BYTES} bytes, got {len(owner_id)}")
    return crc32(owner_id)


DEFAULT_SALT: Final = checksum_salt(bytes(ID_BYTES))


# -------------------------------------------------------------------------- entries


def entry_key(index: Index) -> bytes:
    return ENTRY_KEY.pack(ENTRY_PREFIX, index)


def entry_index(key: bytes) -> Index:
    """Return the log index encoded in an entry's *key*.

    Raises:
        CorruptRecord: *key* is not an entry key.
    """
    if len(key) != ENTRY_KEY.size or key[:1] != ENTRY_PREFIX:
        raise CorruptRecord(f"log: unexpected key {key!r}")
    return Index(int.from_bytes(key[1:], "big"))


def encode_entry(salt: int, key: bytes, entry: Entry) -> bytes:
    """Return the record of *entry* at *key*; *salt* is the cluster's ``checksum_salt``."""
    head = ENTRY_HEADER.pack(VERSION, entry.kind, entry.term, entry.stamp, crc32(entry.data))
    return b"%b%b%b" % (head, crc32(head, crc32(key, salt)).to_bytes(4, "big"), entry.data)


def encode_entries(salt: int, first: Index, entries: Sequence[Entry]) -> list[tuple[bytes, bytes]]:
    """Return the key and record for each of *entries*, numbered from index *first*."""
    items = []
    for index, entry in enumerate(entries, first):
        key = entry_key(Index(index))
        items.append((key, encode_entry(salt, key, entry)))
    return items


def encode_entry_run(items: Sequence[tuple[bytes, bytes]]) -> bytes:
    """Encode consecutive log entries as the payload of one record in the journal (the write-ahead file)."""
    parts = [items[0][0][1:]]
    for _, record in items:
        parts.append(len(record).to_bytes(4, "big"))
        parts.append(record)
    return b"".join(parts)


def decode_entry_run(data: bytes) -> list[tuple[bytes, bytes]]:
    """Decode the payload of a record in the journal (the write-ahead file) into log entry keys and records."""
    items = []
    index, offset = int.from_bytes(data[:8], "big"), 8
    while offset < len(data):
        end = offset + 4 + int.from_bytes(data[offset : offset + 4], "big")
        items.append((entry_key(Index(index)), data[offset + 4 : end]))
        index, offset = index + 1, end
    return items


def decode_entry_header(salt: int, key: bytes, record: bytes | memoryview) -> EntryHeader:
    """Verify and return an entry's header without reading its data.

    Raises:
        CorruptRecord: the header is corrupt or belongs to another key.
    """
    _, kind, term, cluster_time, _ = _check_header(salt, key, record)
    return EntryHeader(Term(term), ENTRY_KINDS[kind], cluster_time, len(record) - ENTRY_DATA_OFFSET)


def decode_entry(salt: int, key: bytes, record: bytes) -> Entry:
    """Verify and return a log entry.

    Raises:
        CorruptRecord: the record is corrupt or belongs to another key.
    """
    _, kind, term, cluster_time, data_checksum = _check_header(salt, key, record)
    data = record[ENTRY_DATA_OFFSET:]
    if crc32(data) != data_checksum:
        raise checksum_error(f"log: data of entry {entry_index(key)}", record)
    return Entry(Term(term), ENTRY_KINDS[kind], cluster_time, data)


def _check_header(salt: int, key: bytes, record: bytes | memoryview) -> tuple[int, int, int, int, int]:
    if len(record) < ENTRY_DATA_OFFSET:
        raise checksum_error(f"log: entry {entry_index(key)}", record)
    checksum = crc32(record[: ENTRY_HEADER.size], crc32(key, salt))
    if record[ENTRY_HEADER.size : ENTRY_DATA_OFFSET] != checksum.to_bytes(4, "big"):
        raise checksum_error(f"log: entry {entry_index(key)}", record)
    head: tuple[int, int, int, int, int] = ENTRY_HEADER.unpack_from(record)
    if head[0] != VERSION:
        raise unknown_version_error(f"log: entry {entry_index(key)}", head[0])
    if head[1] not in ENTRY_KINDS:
        raise CorruptRecord(f"log: entry {entry_index(key)}: unknown entry kind {head[1]}")
    return head


# -------------------------------------------------------------------------- records of the log environment


def encode_hard_state(salt: int, hard_state: HardState) -> bytes:
    vote = hard_state.voted_for
    payload = hard_state.term.to_bytes(8, "big") + (b"\0" if vote is None else b"\1" + vote.encode())
    return encode_record(salt, HARD_STATE_KEY, payload)


def decode_hard_state(salt: int, record: bytes) -> HardState:
    payload = decode_record(salt, HARD_STATE_KEY, record, "log: hard state")
    term, voted = Term(int.from_bytes(payload[:8], "big")), payload[8:9]
    if voted == b"\0" and len(payload) == 9:
        return HardState(term, None)
    if voted != b"\1":
        raise malformed_error("log: hard state")
    return HardState(term, NodeId(decode_text(payload[9:], "log: hard state")))


def encode_identity(identity: Identity) -> bytes:
    if len(identity.incarnation) != ID_BYTES:
        raise ValueError(f"expected an incarnation of {ID_BYTES} bytes, got {len(identity.incarnation)}")
    return encode_record(DEFAULT_SALT, IDENTITY_KEY, identity.incarnation + identity.name.encode())


def decode_identity(record: bytes) -> Identity:
    payload = decode_record(DEFAULT_SALT, IDENTITY_KEY, record, "log: identity")
    if len(payload) < ID_BYTES:
        raise malformed_error("log: identity")
    return Identity(decode_text(payload[ID_BYTES:], "log: identity"), payload[:ID_BYTES])


def encode_cluster_info(salt: int, cluster_info: ClusterInfo) -> bytes:
    if len(cluster_info.cluster_id) != ID_BYTES:
        raise ValueError(f"expected a cluster id of {ID_BYTES} bytes, got {len(cluster_info.cluster_id)}")
    return encode_with_configuration(salt, CLUSTER_INFO_KEY, cluster_info.cluster_id, cluster_info.configuration)


def decode_cluster_info(salt: int, record: bytes) -> ClusterInfo:
    cluster_id, configuration = decode_with_configuration(salt, CLUSTER_INFO_KEY, record, ID_BYTES, "log: cluster info")
    return ClusterInfo(cluster_id, configuration)


def encode_generation(salt: int, number: int) -> bytes:
    return encode_record(salt, GENERATION_KEY, number.to_bytes(8, "big"))


def decode_generation(salt: int, record: bytes) -> int:
    return decode_number(salt, GENERATION_KEY, record, "log: generation")


def encode_journal(salt: int, number: int, mark: bytes) -> bytes:
    return encode_record(salt, JOURNAL_KEY, number.to_bytes(8, "big") + mark)


def decode_journal(salt: int, record: bytes) -> tuple[int, bytes]:
    """Decode the LMDB record that describes the current journal (the write-ahead file).

    Returns:
        The journal's sequence number, and the random bytes that tag its records. Those bytes are empty before data
        version 5.
    """
    payload = decode_record(salt, JOURNAL_KEY, record, "log: journal")
    if len(payload) not in (8, 16):
        raise malformed_error("log: journal")
    return int.from_bytes(payload[:8], "big"), payload[8:]


def encode_base(salt: int, snapshot: Snapshot) -> bytes:
    return encode_snapshot(salt, BASE_KEY, snapshot)


def decode_base(salt: int, record: bytes) -> Snapshot:
    return decode_snapshot(salt, BASE_KEY, record, "log: base")


def encode_peers(salt: int, peers: bytes) -> bytes:
    return encode_record(salt, PEERS_KEY, peers)


def decode_peers(salt: int, record: bytes) -> bytes:
    return decode_record(salt, PEERS_KEY, record, "log: peers")


def encode_clock(salt: int, clock: bytes) -> bytes:
    return encode_record(salt, CLOCK_KEY, clock)


def decode_clock(salt: int, record: bytes) -> bytes:
    return decode_record(salt, CLOCK_KEY, record, "log: clock")


def encode_promise(salt: int, promise: bytes) -> bytes:
    return encode_record(salt, PROMISE_KEY, promise)


def decode_promise(salt: int, record: bytes) -> bytes:
    return decode_record(salt, PROMISE_KEY, record, "log: bootstrap promise")


# -------------------------------------------------------------------------- records of the state environment


def encode_checkpoint(salt: int, snapshot: Snapshot) -> bytes:
    return encode_snapshot(salt, CHECKPOINT_KEY, snapshot)


def decode_checkpoint(salt: int, record: bytes) -> Snapshot:
    return decode_snapshot(salt, CHECKPOINT_KEY, record, "state: checkpoint")


def value_checksum_seed(salt: int) -> int:
    """Derive the initial checksum value for state records from the cluster's *salt*. Callers cache the result."""
    return crc32(STATE_PREFIX, versioned_salt(salt))


def encode_value(seed: int, key: bytes, value: bytes) -> bytes:
    """Return the on-disk record that stores *value* with a checksum.

    Pass *key* without the prefix that is added to it in LMDB. *seed* comes from ``value_checksum_seed``.
    """
    return b"%b%b%b" % (VERSION_BYTE, crc32(value, crc32(key, seed)).to_bytes(4, "big"), value)


def decode_value(seed: int, key: bytes, record: bytes) -> bytes:
    """Verify the checksum of the on-disk *record* and return the value in it.

    Pass *key* without the prefix that is added to it in LMDB.

    Raises:
        CorruptRecord: the record is corrupt or belongs to another key.
    """
    value = record[PAYLOAD_OFFSET:]
    # This comparison fails for a wrong checksum and for an unknown record version. The next line tells them apart.
    if record[:PAYLOAD_OFFSET] != VERSION_BYTE + crc32(value, crc32(key, seed)).to_bytes(4, "big"):
        if len(record) >= PAYLOAD_OFFSET and record[0] != VERSION:
            raise unknown_version_error(f"state: value of key {key!r}", record[0])
        raise checksum_error(f"state: value of key {key!r}", record)
    return value
