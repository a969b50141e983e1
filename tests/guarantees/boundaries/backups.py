"""Restore a backup of a state, and require the refusal of copies with valid checksums and impossible records."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Sequence
from struct import pack
from zlib import crc32

import msgspec
from msgspec.structs import replace

from huton.core.kv.backup import BackupReader, backup_blocks, restored_records
from huton.core.kv.backup_records import BackupRecord, CollectionRecord, ElementsRecord, ReceiptRecord
from huton.core.kv.queues.backup import JobsRecord, LastJobIdRecord
from huton.core.kv.record_families import audit_state
from huton.core.raft.types import DATA_VERSION
from huton.core.statemachine import StateReader
from huton.core.storage.memory import MemoryState
from huton.errors import CorruptRecord


def restore(state: StateReader) -> MemoryState:
    """Return the state of a cluster that starts with a backup of *state*."""
    restored = MemoryState(dict(restored_records(_read(_back_up(state)), DATA_VERSION)))
    for problem in audit_state(restored):
        raise AssertionError(f"after a restore, {problem}")
    return restored


def damage_backup(state: StateReader, below: Callable[[int], int]) -> None:
    """Try each kind of damage on a random record of a backup of *state*."""
    restore(state)
    records = _read(_back_up(state))
    if _read(_write(records)) != records:
        raise AssertionError(f"a backup with one block for each of {records} is read differently")
    copies: dict[str, list[list[BackupRecord]]] = {}
    for at, record in enumerate(records):
        if isinstance(record, CollectionRecord) and record.value_type == "stream":
            is_plain = (len(record.metadata), len(record.lengths)) == (16, 1)
            if is_plain != (record.type_name == "stream"):
                raise AssertionError(f"an older release must be able to read exactly the plain streams: {record}")
        for damage, others in _damage(record, records[at + 1 :]):
            name = f"{damage} in a {getattr(record, 'type_name', type(record).__name__)}"
            copies.setdefault(name, []).append([*records[:at], *others])
    files = {name: _write(options[below(len(options))]) for name, options in copies.items()}
    files["a wrong number of keys"] = _write(records, surplus=1)
    files["an empty block"] = _with_checksums(2, [b""])
    if not all(isinstance(record, tuple) for record in records):
        files["records in version 1"] = _write(records, version=1)
    files["an unknown block"] = _write([], extra=[_block(5, [])])
    for name, file in files.items():
        try:
            _read(file)
        except CorruptRecord:
            continue
        raise AssertionError(f"a backup with {name} is accepted: {file!r:.1000}")


def _damage(record: BackupRecord, later: list[BackupRecord]) -> Iterator[tuple[str, list[BackupRecord]]]:
    """Yield invalid replacements for *record* and the *later* records."""
    if not isinstance(record, ReceiptRecord):
        yield "a repetition", [record, record, *later]
    if isinstance(record, tuple):
        yield "an empty key", [(record[0], [(b"", *record[1][0][1:])])]
    elif isinstance(record, CollectionRecord):
        yield "no tree", [replace(record, lengths=[])]
        yield "too many trees", [replace(record, lengths=[*record.lengths, 0, 0]), *later]
        if record.value_type != "stream":
            yield "no element", [replace(record, lengths=[0])]
        if record.value_type != "list":
            yield "equal elements", [replace(record, lengths=[2]), ElementsRecord([(bytes(16), b"")] * 2)]
    elif isinstance(record, ElementsRecord):
        yield "a gap", later
        yield "an early end", []
    elif isinstance(record, LastJobIdRecord) and later:
        yield "a gap", later
    elif isinstance(record, JobsRecord):
        yield "a future id", [JobsRecord([replace(record.jobs[0], id=1 << 60)])]
        yield "a delay that has ended", [JobsRecord([replace(record.jobs[0], state="delayed", at=0)])]


def _back_up(state: StateReader) -> bytes:
    return b"".join(backup_blocks(state, revision=1, cluster_time=state.cluster_time, cluster_id=b"", written_ns=0))


def _read(file: bytes) -> list[BackupRecord]:
    return list(BackupReader(io.BytesIO(file)).records())


def _write(records: list[BackupRecord], *, version: int = 2, surplus: int = 0, extra: Sequence[bytes] = ()) -> bytes:
    """Encode a backup as docs/internals/formats.md, "Backups", specifies."""
    keys = sum([len(each[1]) if isinstance(each, tuple) else isinstance(each, CollectionRecord) for each in records])
    blocks = [_block(2 if isinstance(record, tuple) else 4, [record]) for record in records]
    return _with_checksums(version, [_block(1, (1, b"", 0)), *blocks, *extra, _block(3, [keys + surplus])])


def _block(kind: int, content: object) -> bytes:
    return bytes([kind]) + msgspec.msgpack.encode(content)


def _with_checksums(version: int, blocks: list[bytes]) -> bytes:
    parts = [b"huton-backup %d\n" % version]
    checksum = crc32(parts[0])
    for block in blocks:
        checksum = crc32(pack(">I", len(block)) + block, checksum)
        parts += pack(">II", len(block), checksum), block
    return b"".join(parts)
