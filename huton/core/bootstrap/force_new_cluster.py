"""Compute the initial state and the id of a cluster that replaces a lost one.

The state comes from a backup, or from the disk of one old member. The new cluster starts with a single node, and other
nodes join it. Each of them receives the state as a Raft snapshot when it joins, so no member ever runs without the
state.

If the new cluster is created from a member's disk, its id starts with the first half of the old cluster's id. The next
part of the id is a generation number, which counts the replacements. The new cluster's members can therefore recognize
a node that returns from the old cluster by that node's cluster id.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from huton._util.version import DATA_VERSION_MIN
from huton.core.kv.backup import iter_backup_records, restored_records
from huton.core.kv.backup_records import BackupRecord
from huton.core.kv.machine import KeyValueMachine
from huton.core.kv.timeline import raise_job_ids
from huton.core.raft.types import (
    DATA_VERSION,
    Configuration,
    Entry,
    HardState,
    Index,
    Member,
    RecoveredState,
    Snapshot,
)
from huton.core.replica import ReplicaConfig
from huton.core.replica.applier import AppliedState
from huton.core.replica.revisions import revision_record
from huton.core.storage.interface import ClusterInfo, LiveState
from huton.core.storage.invariants import entry_configuration

REVISION_BUMP: Final = 1 << 40
"""The amount by which a replacement cluster's first revision exceeds the old cluster's last known revision.

The old cluster may have issued revisions after the last known one, but not this many. So the new cluster never reuses a
revision that a client may remember.
"""

LINEAGE_BYTES: Final = 8
"""The length of the cluster id prefix that a cluster shares with its replacements."""
GENERATION_BYTES: Final = 2
"""The length of the generation number in a cluster id, which counts how often the cluster has been replaced."""
GENERATION_COUNT: Final = 1 << 8 * GENERATION_BYTES
"""The number of distinct values of the counter in a cluster id that says how often the cluster was replaced.

The counter wraps around to 0 when it reaches this number.
"""


def initial_state_records(
    records: Iterable[BackupRecord], revision: int, data_version: int = DATA_VERSION
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the initial state of a new cluster that holds the backed-up *records*, as (key, value) storage records.

    The storage records are unique but unordered.

    Args:
        records: the keys in chunks, and the size limits. All chunks of one bucket must be consecutive.
        revision: the last known revision of the old cluster.
        data_version: that of the new cluster.
    """
    yield revision_record(revision + REVISION_BUMP)
    yield from raise_job_ids(restored_records(records, data_version), revision + REVISION_BUMP)


def inherited_version(data_version: int) -> int:
    """Return the data version of a cluster that is restored or recovered from data of *data_version*."""
    return max(data_version, DATA_VERSION_MIN)


def next_cluster_info(
    previous: ClusterInfo, me: Member, randbytes: Callable[[int], bytes], data_version: int = DATA_VERSION
) -> ClusterInfo:
    """Return the info of a new cluster that replaces *previous* and has *me* as its only member."""
    lineage, rest = previous.cluster_id[:LINEAGE_BYTES], previous.cluster_id[LINEAGE_BYTES:]
    generation = (int.from_bytes(rest[:GENERATION_BYTES], "big") + 1) % GENERATION_COUNT
    cluster_id = lineage + generation.to_bytes(GENERATION_BYTES, "big") + randbytes(len(rest) - GENERATION_BYTES)
    return ClusterInfo(cluster_id, Configuration((me,), data_version))


def has_replaced(cluster_id: bytes, other: bytes) -> bool:
    """Return whether the cluster *cluster_id* was created to replace the lost cluster *other*.

    Indirect replacements count too: if B replaced A and C replaced B, then C has also replaced A.
    """
    if cluster_id[:LINEAGE_BYTES] != other[:LINEAGE_BYTES]:
        return False
    generation, other_generation = (
        int.from_bytes(id[LINEAGE_BYTES : LINEAGE_BYTES + GENERATION_BYTES], "big") for id in (cluster_id, other)
    )
    return 0 < (generation - other_generation) % GENERATION_COUNT < GENERATION_COUNT // 2


def apply_all_entries(
    config: ReplicaConfig, checkpoint: Snapshot, base: LiveState, entries: Iterable[Entry]
) -> AppliedState:
    """Apply all *entries*, including uncommitted ones, and return the resulting state.

    Args:
        config: the member's replica configuration.
        checkpoint: the metadata of its last checkpoint.
        base: the state at that checkpoint.
        entries: all log entries after the checkpoint.
    """
    recovered = RecoveredState(
        hard_state=HardState(),
        snapshot=checkpoint,
        term_runs=(),
        sizes=(),
        last_index=checkpoint.index,
        last_cluster_time=checkpoint.stamp,
        applied=checkpoint.index,
    )
    applied = AppliedState(config, recovered, base, KeyValueMachine())
    applied.revisions.restore(base, checkpoint.index, checkpoint.configuration.version)
    for entry in entries:
        apply_entry(applied, entry)
    return applied


def apply_entry(applied: AppliedState, entry: Entry) -> None:
    """Apply the next *entry* to a state that belongs to no replica."""
    index = Index(applied.index + 1)
    applied.apply(index, entry)
    configuration = entry_configuration(entry)
    if configuration is not None:
        applied.revisions.change_version(index, configuration.version)


def inherited_state_records(applied: AppliedState) -> Iterator[tuple[bytes, bytes]]:
    """Yield the state records that a new cluster starts with, so that it contains the keys of the old state *applied*.

    See ``initial_state_records``.
    """
    state = applied.overlay
    revision = applied.revisions.last if applied.revisions.is_counted else applied.index
    return initial_state_records(iter_backup_records(state), revision, inherited_version(applied.revisions.version))
