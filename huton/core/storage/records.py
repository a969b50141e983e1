"""Pure functions for the common on-disk record format: a version, a checksum and a payload.

A record's format version is normally 1. It is 2 if the record contains a cluster configuration whose data version (the
version of the data formats that the whole cluster uses) is above 1.
"""

from __future__ import annotations

from struct import Struct
from typing import Final
from zlib import crc32

from huton.core.raft.configurations import decode_configuration, encode_configuration
from huton.core.raft.types import Configuration, Index, Member, NodeId, Snapshot, Term
from huton.errors import CorruptRecord

VERSION: Final = 1
CONFIGURATION_RECORD_VERSION: Final = 2
"""The version of a record that ends with a cluster configuration, encoded in the same way as in a log entry."""

PAYLOAD_OFFSET: Final = 5  # starts after the version and the checksum

SNAPSHOT_HEADER: Final = Struct(">QQQ")  # index, term, timestamp


def versioned_salt(salt: int, version: int = VERSION) -> int:
    return crc32(bytes((version,)), salt)


def encode_record(salt: int, key: bytes, payload: bytes, version: int = VERSION) -> bytes:
    checksum = crc32(payload, crc32(key, versioned_salt(salt, version)))
    return b"%c%b%b" % (version, checksum.to_bytes(4, "big"), payload)


def decode_record(salt: int, key: bytes, record: bytes, label: str, version_max: int = VERSION) -> bytes:
    """Verify a record of any version up to *version_max*, and return its payload."""
    if len(record) < PAYLOAD_OFFSET:
        raise checksum_error(label, record)
    if not VERSION <= record[0] <= version_max:
        raise unknown_version_error(label, record[0])
    payload = record[PAYLOAD_OFFSET:]
    if crc32(payload, crc32(key, versioned_salt(salt, record[0]))) != int.from_bytes(record[1:PAYLOAD_OFFSET], "big"):
        raise checksum_error(label, record)
    return payload


def decode_number(salt: int, key: bytes, record: bytes, label: str) -> int:
    payload = decode_record(salt, key, record, label)
    if len(payload) != 8:
        raise malformed_error(label)
    return int.from_bytes(payload, "big")


def encode_with_configuration(salt: int, key: bytes, head: bytes, configuration: Configuration) -> bytes:
    """Return a record whose payload is the bytes *head* followed by the encoded cluster *configuration*.

    A configuration with data version 1 is encoded as in huton's first release.
    """
    if configuration.version == VERSION:
        return encode_record(salt, key, head + _pack_members(configuration))
    return encode_record(salt, key, head + encode_configuration(configuration), CONFIGURATION_RECORD_VERSION)


def decode_with_configuration(
    salt: int, key: bytes, record: bytes, head_size: int, label: str
) -> tuple[bytes, Configuration]:
    payload = decode_record(salt, key, record, label, version_max=CONFIGURATION_RECORD_VERSION)
    head, rest = payload[:head_size], payload[head_size:]
    if record[0] == VERSION:
        return head, _unpack_members(rest, label)
    try:
        return head, decode_configuration(rest)
    except ValueError:
        raise malformed_error(label) from None


def encode_snapshot(salt: int, key: bytes, snapshot: Snapshot) -> bytes:
    head = SNAPSHOT_HEADER.pack(snapshot.index, snapshot.term, snapshot.stamp)
    return encode_with_configuration(salt, key, head, snapshot.configuration)


def decode_snapshot(salt: int, key: bytes, record: bytes, label: str) -> Snapshot:
    head, configuration = decode_with_configuration(salt, key, record, SNAPSHOT_HEADER.size, label)
    index, term, cluster_time = SNAPSHOT_HEADER.unpack(head)
    return Snapshot(Index(index), Term(term), cluster_time, configuration)


def _pack_members(configuration: Configuration) -> bytes:
    parts = [len(configuration.members).to_bytes(2, "big")]
    for member in configuration.members:
        for text in (member.id, member.address):
            encoded = text.encode()
            parts += [len(encoded).to_bytes(2, "big"), encoded]
    return b"".join(parts)


def _unpack_members(payload: bytes, label: str) -> Configuration:
    texts, offset = [], 2
    for _ in range(2 * int.from_bytes(payload[:offset], "big")):
        end = offset + 2 + int.from_bytes(payload[offset : offset + 2], "big")
        texts.append(decode_text(payload[offset + 2 : end], label))
        offset = end
    if offset != len(payload):  # trailing bytes, or a length that points past the end
        raise malformed_error(label)
    members = [Member(NodeId(id_), address) for id_, address in zip(texts[::2], texts[1::2], strict=True)]
    return Configuration(tuple(members))


def decode_text(encoded: bytes, label: str) -> str:
    try:
        return encoded.decode()
    except UnicodeDecodeError:
        raise malformed_error(label) from None


def checksum_error(label: str, record: bytes | memoryview) -> CorruptRecord:
    return CorruptRecord(f"{label}: checksum mismatch in a record of {len(record)} bytes")


def malformed_error(label: str) -> CorruptRecord:
    return CorruptRecord(f"{label}: the checksum is valid, but the content is malformed")


def unknown_version_error(label: str, version: int) -> CorruptRecord:
    return CorruptRecord(f"{label}: unknown record version {version}")
