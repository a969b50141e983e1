"""Check docs/internals/formats.md against the code: build the expected bytes from its tables and compare them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from enum import IntEnum
from functools import partial
from io import BytesIO
from pathlib import Path
from types import UnionType
from typing import get_args
from zlib import crc32

import attrs
import lmdb
import msgspec
import pytest

from huton._lmdb.journal import JOURNAL_BYTES, JOURNAL_SINCE
from huton.core.kv.backup import BackupReader, backup_blocks, restored_records
from huton.core.kv.conditions import Condition
from huton.core.kv.results import CommandResult
from huton.core.peers.handshake import error_from_refusal
from huton.core.raft.types import DATA_VERSION, HardState, Index, NodeId, Snapshot, Term
from huton.core.storage.layout import encode_entry, entry_key
from huton.core.wire import bootstrap, forwarding, frames, handshake
from tests.core.storage import harness
from tests.core.storage.dict_state import DictState
from tests.core.storage.harness import CLUSTER_INFO, IDENTITY, MAP_SIZE_BYTES, entry, persist

PAGE = (Path(__file__).parents[2] / "docs/internals/formats.md").read_text(encoding="utf-8")

Values = list[int | bytes]

MARK = [b"mark", b"none"]
"""The mark and secret that the journal gets as its random bytes."""

open_lmdb_storage = partial(harness.open_lmdb_storage, randbytes=lambda size: b"".join(MARK)[:size])


def tables(text: str, header: str) -> Iterator[list[str]]:
    """Yield the cells of each row of the tables in *text* that have this *header*."""
    for table in re.findall(rf"(?m)^\| {re.escape(header)} \|.*\n\|[-|]+\n((?:\|.*\n)+)", text):
        for row in table.splitlines():
            yield [cell.strip() for cell in row.strip("|").split(" | ")]


def fields_in(cell: str) -> list[str]:
    """Return the backquoted field names in *cell*, ignoring the description after the colon."""
    return re.findall(r"`([^`]+)`", re.sub(r"`:.*", "`", cell))


# -------------------------------------------------------------------------- on disk


PAYLOADS = {record: fields_in(cell) for record, cell in tables(PAGE, "record | payload")}


def on_disk(version: int) -> Mapping[str, Values]:
    """Return the field values of each record that the storage test writes in this data *version*."""
    members: Values = [2] if version == 1 else [version, 2]
    for member in CLUSTER_INFO.configuration.members:
        for text in (member.id.encode(), member.address.encode()):
            members += [len(text), text]
        if version > 1:
            members.append(1)
    return {
        "cluster info": [CLUSTER_INFO.cluster_id, *members],
        "generation": [0],
        "journal": [1, *MARK],
        "hard state": [3, 1, b"n2#02"],
        "identity": [IDENTITY.incarnation, IDENTITY.name.encode()],
        "base": [1, 3, 4, *members],
        "peers": [b"peer addresses"],
        "clock": [b"a clock"],
        "promise": [b"a promise"],
        "checkpoint": [2, 3, 5, *members],
        "value": [b"stored value"],
    }


def build(fields: list[str], values: Values, members: str = "members") -> bytes:
    """Encode *fields*, consuming their contents from *values*. *members* names the layout of the member list."""
    parts = []
    for field in fields:
        name, _, size = (members if field == "members" else field).partition(":")
        repeated = PAYLOADS.get(f"nested {name}")
        if repeated is not None:
            parts.append(build(repeated, values, members))
            head = {"members": 1, "configuration": 2}.get(name, 0)
            while head and values:
                parts.append(build(repeated[head:], values))
        else:
            value = values.pop(0)
            parts.append(value if isinstance(value, bytes) else value.to_bytes(int(size), "big"))
            assert not size or len(parts[-1]) == int(size)
    return b"".join(parts)


def records_in(path: Path) -> dict[bytes, bytes]:
    with lmdb.open(str(path), map_size=MAP_SIZE_BYTES) as environment, environment.begin() as transaction:
        return dict(transaction.cursor())


@pytest.mark.parametrize("version", [1, 2, DATA_VERSION])
def test_stored_records_match_the_page(tmp_path: Path, version: int) -> None:
    """The stored keys match the table rows, and each record can be built from the page alone."""

    def records() -> dict[tuple[str, bytes], bytes]:
        return {
            (name, key): record
            for name, directory in (("log", "log"), ("state", "state.0"))
            for key, record in records_in(tmp_path / directory).items()
        }

    storage = open_lmdb_storage(tmp_path, IDENTITY.name, IDENTITY.incarnation, map_size_bytes=MAP_SIZE_BYTES)
    storage.save_promise(b"a promise")
    storage.close()
    found = records()
    configuration = attrs.evolve(CLUSTER_INFO.configuration, version=version)
    storage = open_lmdb_storage(tmp_path, IDENTITY.name, bytes(16), map_size_bytes=MAP_SIZE_BYTES)
    storage.save_cluster_info(attrs.evolve(CLUSTER_INFO, configuration=configuration))
    storage.save_peers(b"peer addresses")
    storage.save_clock(b"a clock")
    hard_state = HardState(Term(3), NodeId("n2#02"))
    storage.persist(
        [persist(entry(3, cluster_time=4), entry(3, b"data", cluster_time=5), first=1, hard_state=hard_state)]
    )
    storage.checkpoint([(b"key", b"stored value")], Snapshot(Index(2), Term(3), 5, configuration))
    storage.persist([attrs.evolve(persist(), compact_to=Snapshot(Index(1), Term(3), 4, configuration))])
    snapshot = storage.read_snapshot()
    snapshot_bytes = snapshot.read(0, snapshot.size)
    snapshot.close()
    storage.close()
    found |= records()

    salts = {"incarnation": IDENTITY.incarnation, "cluster id": CLUSTER_INFO.cluster_id, "16 zero bytes": bytes(16)}
    documented = {}
    for environment, key_cell, record, salt, _ in tables(PAGE, "environment | key"):
        letter, *rest = fields_in(key_cell)
        if record == "journal" and version < JOURNAL_SINCE:
            continue
        key = letter.encode() + build(rest, [2 if record == "entry" else b"key"])
        if record == "entry":
            head, data = b"\1\1" + (3).to_bytes(8, "big") + (5).to_bytes(8, "big"), b"data"
            head += crc32(data).to_bytes(4, "big")
            documented[environment, key] = head + crc32(salts[salt] + key + head).to_bytes(4, "big") + data
        else:
            mark = bytes([min(version, 2) if record in ("cluster info", "base", "checkpoint") else 1])
            payload = build(
                PAYLOADS[record], list(on_disk(version)[record]), "members" if version == 1 else "configuration"
            )
            checksum = crc32(salts[salt] + mark + key + payload)
            documented[environment, key] = mark + checksum.to_bytes(4, "big") + payload
    assert found == documented
    assert (tmp_path / "format").read_bytes() == b"huton-data %d\n" % version
    block = msgspec.msgpack.encode([(key, record) for (name, key), record in documented.items() if name == "state"])
    assert snapshot_bytes == len(block).to_bytes(4, "big") + block


@pytest.mark.parametrize(
    ("header", "union"),
    [("tag | result", CommandResult), ("tag | condition", Condition)],
    ids=["results", "conditions"],
)
def test_page_lists_each_result_and_condition(header: str, union: UnionType) -> None:
    """The fields are positional, so the page must list them in order."""
    documented = {
        (int(tag), name, tuple(re.findall(r"(?:^|, )(\w+)", re.sub(r"\[.*\]|, or nil|\(.*\)", "", cell))))
        for tag, name, cell, *_ in tables(PAGE, header)
    }

    assert documented == {(cls.__struct_config__.tag, cls.__name__, cls.__struct_fields__) for cls in get_args(union)}


def test_journal_matches_the_page(tmp_path: Path) -> None:
    storage = open_lmdb_storage(tmp_path, IDENTITY.name, IDENTITY.incarnation, map_size_bytes=MAP_SIZE_BYTES)
    storage.save_cluster_info(CLUSTER_INFO)
    storage.persist([persist(entry(3, cluster_time=4), first=1, hard_state=HardState(Term(3)))])
    added = [entry(3, b"data", cluster_time=5), entry(3, b"more", cluster_time=6)]
    storage.persist([persist(*added, first=2)])
    found = (tmp_path / "journal").read_bytes()
    storage.close()

    ((_, cell),) = [row for row in tables(PAGE, "record | fields") if row[0] == "journal record"]
    head, first, each = fields_in(cell)[:3], fields_in(cell)[3:4], fields_in(cell)[4:]
    salt = crc32(CLUSTER_INFO.cluster_id)
    body = build(first, [2])
    for index, one in enumerate(added, start=2):
        record = encode_entry(salt, entry_key(Index(index)), one)
        body += build(each, [len(record), record])
    mark, secret = MARK
    covered = secret + len(body).to_bytes(4, "big") + (0).to_bytes(4, "big") + mark
    assert found == (build(head, [mark, len(body), crc32(covered + body)]) + body).ljust(JOURNAL_BYTES, b"\0")


# -------------------------------------------------------------------------- between peers


def test_page_lists_the_handshake_and_the_stored_messages() -> None:
    """Class bytes and field names are part of the format. tests/core/wire/messages.toml has the other messages."""
    documented = {
        (
            int(byte),
            name,
            frozenset(field for part in cell.split(" · ") for field in part.partition(":")[0].split(", ")),
        )
        for byte, name, cell in tables(PAGE, "byte | class")
    }
    prefixes = handshake._CODEC._prefixes | handshake._ADDRESSES_CODEC._prefixes
    prefixes[bootstrap.BootstrapProposal] = bootstrap._CODEC._prefixes[bootstrap.BootstrapProposal]

    assert documented == {
        (prefix[0], cls.__name__, frozenset(attrs.fields_dict(cls))) for cls, prefix in prefixes.items()
    }


def test_frame_layout_matches_the_page() -> None:
    """The magic, version, kind, length and checksum are at the documented offsets."""
    payload = b"abc"
    begin = b"hu" + bytes([1, frames.FrameKind.CHUNK]) + len(payload).to_bytes(4, "big")
    values = {
        "magic": b"hu",
        "version": b"\1",
        "kind": bytes([frames.FrameKind.CHUNK]),
        "n": len(payload).to_bytes(4, "big"),
        "CRC-32": crc32(begin + payload).to_bytes(4, "big"),
        "payload": payload,
    }
    documented = b""
    for offset, size, field in tables(PAGE, "offset | size"):
        value = values.pop(re.split("[ ,:]", field)[0])
        assert (int(offset), size) == (len(documented), "n" if value is payload else str(len(value)))
        documented += value

    assert frames.encode_frame(frames.FrameKind.CHUNK, payload) == documented


def test_page_lists_the_error_for_each_refusal_reason() -> None:
    """The rejected node raises the documented error type."""
    documented = {tuple(reason.split()): fields_in(error)[0] for reason, error in tables(PAGE, "reason")}

    assert documented == {
        (str(reason.value), reason.name): type(error_from_refusal(handshake.Refusal(reason, ""))).__name__
        for reason in handshake.RefusalReason
    }


@pytest.mark.parametrize("numbers", [frames.FrameKind, forwarding.OutcomeStatus])
def test_page_lists_each_enum_value(numbers: type[IntEnum]) -> None:
    """The page lists all values, in numeric order."""
    listed = ", ".join(f"{number.value} {number.name}" for number in numbers)

    assert re.search(rf"{listed}(?!,? \d)", " ".join(PAGE.split()))


# -------------------------------------------------------------------------- backups


def test_backup_matches_the_example_on_the_page() -> None:
    """The example under "Backups" can be read, and is written back byte for byte."""
    text = PAGE.partition("\n## Backups\n")[2].partition("the first line is followed by")[2].partition("\n\n")[0]
    shown = b"huton-backup 2\n" + b"".join(map(bytes.fromhex, re.findall(r"`([0-9a-f ]+)`", text)))
    record = b"k", b"v", 3, 5, 2, 0

    backup = BackupReader(BytesIO(shown))
    assert list(backup.chunks()) == [(b"b", [record])]
    state = DictState(dict(restored_records([(b"b", [record])], DATA_VERSION)))
    blocks = backup_blocks(state, revision=7, cluster_time=0, cluster_id=bytes(range(16)), written_ns=0)
    assert b"".join(blocks) == shown
