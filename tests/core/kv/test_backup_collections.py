"""Backups hold collections of any size, and a restore rebuilds their trees."""

from __future__ import annotations

import io
from collections.abc import Sequence
from typing import Any

import pytest

from huton.core.kv import backup
from huton.core.kv.backup import (
    BackupReader,
    BackupRecord,
    CollectionRecord,
    ElementsRecord,
    iter_backup_records,
)
from huton.core.kv.buckets import bucket_usage
from huton.core.kv.commands import SetSizeLimit
from huton.core.kv.keyspace import count_keys, get_entry, get_record
from huton.core.kv.trees import collection, tree
from huton.core.kv.trees.audit import audit_collections
from huton.core.kv.trees.bulk import open_collection
from huton.core.kv.trees.scored import ScoredTree
from huton.errors import CorruptRecord, FormatTooNew
from tests.core.kv.backups import SECOND, blocks_of, read, restore
from tests.core.kv.call_harness import BUCKET, CallHarness

READS = (
    ("HGETALL", "h"),
    ("GET", "i"),
    ("LRANGE", "l", 0, -1),
    ("SMEMBERS", "s"),
    ("ZRANGE", "z", 0, -1, "WITHSCORES"),
)


def member(number: int) -> str:
    return f"{'long' * 40 * (number % 5 == 0)}{number}"


def filled(count: int) -> CallHarness:
    harness, members = CallHarness(), [member(number) for number in range(count)]
    harness.call("HSET", "h", *[part for name in members for part in (name, name)])
    harness.call("SET", "i", "a string between collections")
    harness.call("RPUSH", "l", *members)
    harness.call("SADD", "s", "", *members)
    harness.call("ZADD", "z", *[part for number, name in enumerate(members) for part in (-number / 2, name)])
    return harness


@pytest.mark.parametrize("count", [1, 3, 4, 9, 10, 27, 28, 100])
def test_a_restored_collection_is_equal_and_writable(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree, "PAGE_ENTRIES_MAX", 3)
    monkeypatch.setattr(backup, "BLOCK_BYTES", 700)
    original = filled(count)
    for restored in (restore(read(blocks_of(original))), restore(iter_backup_records(original.state))):
        assert [restored.call(*words) for words in READS] == [original.call(*words) for words in READS]
        assert get_entry(restored.state, BUCKET, b"z") == get_entry(original.state, BUCKET, b"z")
        assert count_keys(restored.state, BUCKET) == 5
        assert restored.call("ZSCORE", "z", member(count - 1)) == -(count - 1) / 2
        assert restored.call("ZREM", "z", *map(member, range(count))) == count
        assert len(restored.call("RPOP", "l", count)) == count
        restored.fill("new", 20)
        assert audit_collections(restored.state) == []


@pytest.mark.slow
def test_blocks_stay_small_and_hold_no_removed_elements() -> None:
    harness = filled(5_000)
    harness.call("ZREMRANGEBYRANK", "z", 10, -1)
    blocks = blocks_of(harness)
    assert max(map(len, blocks)) < 2 * backup.BLOCK_BYTES < sum(map(len, blocks)) / 4
    assert BackupReader(io.BytesIO(b"".join(blocks))).check() == 5
    restored = restore(read(blocks))
    assert (restored.call("ZCARD", "z"), restored.call("ZSCORE", "z", member(1))) == (10, None)


def test_restored_collections_expire_and_count_towards_the_size_limit() -> None:
    harness = filled(200)
    harness.apply(SetSizeLimit(BUCKET, 10**6))
    harness.sweep()
    harness.call("EXPIRE", "h", 10)
    harness.call("EXPIRE", "l", 1)
    harness.state.cluster_time += 4 * SECOND
    restored = restore(read(blocks_of(harness)))
    assert [restored.call("TTL", key) for key in "hls"] == [6, -2, -1]
    for each in (harness, restored):
        each.state.cluster_time += 6 * SECOND
        each.sweep()
    assert restored.call("EXISTS", "h") == 0
    assert bucket_usage(restored.state, BUCKET) == bucket_usage(harness.state, BUCKET)
    assert audit_collections(restored.state) == []


def test_a_type_with_several_trees_and_metadata(monkeypatch: pytest.MonkeyPatch) -> None:
    class Timed(collection.CollectionType[Any]):
        def backup_metadata(self, metadata: bytes, cluster_time: int) -> bytes:
            return b"%d" % (int(metadata) + cluster_time)

    monkeypatch.setitem(collection.COLLECTION_TYPES, 6, None)  # Undoes the registration below.
    Timed("queue", tree.Tree, tree.Tree, ScoredTree, keeps_empty=True)
    elements = [(b"%012d" % number, b"") for number in range(100)]
    records: list[BackupRecord] = [
        CollectionRecord(BUCKET, b"empty", "queue", 1, 1, 1, 0, b"5", [0, 0, 0]),
        CollectionRecord(BUCKET, b"full", "queue", 1, 1, 1, 0, b"5", [100, 0, 100]),
        ElementsRecord(elements * 2),
    ]
    restored = restore(records)
    assert read(blocks_of(restored)) == records
    restored.state.cluster_time = 7
    state = restore(read(blocks_of(restored))).state
    assert open_collection(state, get_record(state, BUCKET, b"empty") or b"").metadata == b"12"


def forged(records: Sequence[BackupRecord]) -> list[bytes]:
    line = b"huton-backup 2\n"
    header, checksum = backup._encode_block(backup.crc32(line), backup.HEADER_BLOCK, (1, b"c", 0))
    body, checksum = backup._encode_blocks(checksum, list(records))
    count = sum(map(backup.count_keys_in, records))
    return [line, header, body, backup._encode_block(checksum, backup.END_BLOCK, (count,))[0]]


def head(*lengths: int, type: str = "set", key: bytes = b"k") -> CollectionRecord:
    return CollectionRecord(BUCKET, key, type, 1, 1, 1, 0, b"", list(lengths))


A, B = ElementsRecord([(b"a", b"")]), ElementsRecord([(b"b", b"")])


@pytest.mark.parametrize(
    "records",
    [
        [A],
        [head(2), A],
        [head(1), A, B],
        [head(2), B, A],
        [head(2), A, A],
        [head(0)],
        [head(1, 1), A, B],
        [head(2), A, (BUCKET, [(b"s", b"", 1, 1, 1, 0)]), B],
        [head(1), A, head(1, key=b"a"), A],
    ],
)
def test_malformed_collections_are_refused(records: list[BackupRecord]) -> None:
    assert read(forged([head(2), A, B])) == [head(2), A, B]
    with pytest.raises(CorruptRecord, match="malformed"):
        read(forged(records))


def test_an_unknown_type_needs_a_newer_version() -> None:
    with pytest.raises(FormatTooNew, match="'graph'"):
        read(forged([head(1, type="graph"), A]))
