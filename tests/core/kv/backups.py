"""Write a backup of a state in memory, read it, and restore it."""

from __future__ import annotations

import io
from collections.abc import Iterable

from huton.core.kv.backup import BackupReader, BackupRecord, backup_blocks, restored_records
from huton.core.kv.trees.audit import audit_collections
from huton.core.raft.types import DATA_VERSION
from tests.core.kv.call_harness import CallHarness

SECOND = 10**9


def blocks_of(harness: CallHarness) -> list[bytes]:
    state = harness.state
    return list(backup_blocks(state, revision=1, cluster_time=state.cluster_time, cluster_id=b"c", written_ns=0))


def read(blocks: Iterable[bytes]) -> list[BackupRecord]:
    return list(BackupReader(io.BytesIO(b"".join(blocks))).records())


def restore(records: Iterable[BackupRecord]) -> CallHarness:
    harness, stored = CallHarness(), list(restored_records(records, DATA_VERSION))
    assert len(stored) == len(dict(stored)), "each record is written once"
    transaction = harness.state.begin()
    for key, value in stored:
        transaction.put(key, value)
    transaction.commit()
    harness.index = 1_000
    assert audit_collections(harness.state) == []
    return harness
