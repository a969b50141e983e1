"""Check that a cluster created by disaster recovery has the old cluster's data, and assigns higher revisions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from huton.core.kv.entry import KeyValue
from huton.core.kv.indexes.state import Definition, all_indexes
from huton.core.kv.keyspace import get_record, list_buckets, record_expiry, remaining_ns, scan
from huton.core.kv.receipts import scan_receipts
from huton.core.kv.size_limit import limited_buckets
from huton.core.raft.types import Index
from huton.core.replica.revisions import revision_record
from huton.core.storage.interface import ClusterInfo
from huton.core.storage.memory import DurableContents, MemoryState
from huton.sim.base_check import Check
from huton.sim.checks.state_machine import SnapshotEqualsReplay
from huton.sim.options import MS
from huton.sim.workloads.datatypes.observer import read_value
from huton.sim.workloads.datatypes.store import STATE
from huton.sim.workloads.kv import BUCKET as KV_BUCKET
from huton.sim.workloads.queues.stored import differences, stored_queues, without_admissions
from huton.sim.workloads.ttl import CLEAR_COMMAND, TTL_BUCKET

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


REVISION_GAP_MIN: Final = 1 << 32
"""Number of revisions that the old cluster may still assign after a new cluster has replaced it."""

ROUNDED_TTL_NS_MIN: Final = 1 << 63
"""A TTL of at least this length (292 years) is stored in whole milliseconds; see ``huton.core.kv.ttl``."""

Contents = dict[tuple[bytes, bytes], tuple[KeyValue, int, object]]
"""Each key's ``KeyValue``, remaining TTL in nanoseconds, and elements, by bucket and key.

The TTL is stored separately because comparing two ``KeyValue`` objects with ``==`` ignores their TTLs.
"""


class DisasterRecovery(Check):
    """A cluster that is recovered from a member's disk or from a backup has all the data of that disk or backup."""

    name = "succession"
    source = "huton/core/bootstrap/force_new_cluster.py"

    def check_new_cluster(self, member: SimMember, cluster_info: ClusterInfo) -> None:
        """Check that *cluster_info*, the cluster recovered from the data of *member*, has exactly one member."""
        if len(cluster_info.configuration.members) != 1:
            raise self.violation(f"the cluster recovered from {member.name}'s data still includes lost members")

    def check_salvaged_state(self, member: SimMember, salvaged: DurableContents, records: dict[bytes, bytes]) -> None:
        """Check the initial *records* of a new cluster that was created from the disk of *member*.

        *salvaged* is the data that disaster recovery read from that disk.
        """
        entries, last = salvaged.entries, salvaged.checkpoint.index + len(salvaged.entries)
        # Find the end of the committed prefix. Later entries may never be committed.
        agreed, committed = salvaged.checkpoint.index, self.run_state.committed_terms
        while agreed < min(last, len(self.run_state.cluster_times)) and (
            committed[agreed] == entries[agreed - salvaged.checkpoint.index].term
        ):
            agreed = Index(agreed + 1)
        tail = [entry.data for entry in entries[agreed - salvaged.checkpoint.index :]]
        cluster_time = entries[-1].stamp if entries else salvaged.checkpoint.stamp
        self._compare(member, agreed, cluster_time, records, tail)

    def check_restored_backup(
        self, member: SimMember, index: Index, cluster_time: int, records: dict[bytes, bytes]
    ) -> None:
        """Check that the *records* restored from a backup equal the state that was backed up.

        *member* started the backup at log entry *index*, when the cluster's replicated clock showed *cluster_time*.
        """
        self._compare(
            member, index, cluster_time, records, [], since=self.run_state.cluster_times[index - 1] if index else 0
        )

    def _compare(
        self,
        member: SimMember,
        index: Index,
        cluster_time: int,
        records: dict[bytes, bytes],
        tail: list[bytes],
        *,
        since: int | None = None,
    ) -> None:
        """Check that the new cluster's *records* equal the old cluster's state at entry *index*.

        Args:
            cluster_time: the time from which remaining TTLs are measured.
            tail: the encoded commands of the log entries after *index*. A key is not compared if one of these commands
                may change it.
            since: keys that expire by this time count as expired. Defaults to *cluster_time*.
        """
        key, _ = revision_record(0)
        first = int.from_bytes(records[key], "big")
        replay = self.world.checks.find(SnapshotEqualsReplay)
        if replay is not None:
            state = dict(replay.replay.state_at(index))
            expected = _contents(MemoryState(state, cluster_time if since is None else since), cluster_time)
            found = _contents(MemoryState(records), 0)
            limits = [[entry[:2] for entry in limited_buckets(MemoryState(each))] for each in (state, records)]
            if limits[0] != limits[1] and not tail:
                raise self.violation(f"{member.name} had the size limits {limits[0]}, but the new cluster {limits[1]}")
            indexes = [_usable_indexes(MemoryState(each)) for each in (state, records)]
            if indexes[0] != indexes[1] and not tail:
                raise self.violation(f"{member.name} had the indexes {indexes[0]}, but the new cluster {indexes[1]}")
            receipts = [list(scan_receipts(MemoryState(each))) for each in (state, records)]
            if receipts[0] != receipts[1] and not tail:
                raise self.violation(f"{member.name} had the receipts {receipts[0]}, but the new cluster {receipts[1]}")
            queues = without_admissions(stored_queues(MemoryState(state)).restored(cluster_time))
            queues.last_id = max(queues.last_id, first)  # The old cluster may have had jobs that this member missed.
            found_queues = without_admissions(stored_queues(MemoryState(records)))
            for difference in () if any(tail) else differences(found_queues, queues):
                raise self.violation(f"in the cluster started from {member.name}'s data at index {index}, {difference}")
            for bucket_key in (*expected, *found):
                had, has = expected.get(bucket_key), found.get(bucket_key)
                if had != has and not any(_may_change(data, *bucket_key) for data in tail):
                    raise self.violation(
                        f"{member.name} had {had} for {bucket_key} at index {index}, but the new cluster has {has}"
                    )
        last = self.run_state.commands[-1][1] if self.run_state.commands else 0
        if first < last + REVISION_GAP_MIN:
            raise self.violation(
                f"the new cluster starts at revision {first}, too close to the old cluster's last revision {last}"
            )


def _may_change(data: bytes, bucket: bytes, key: bytes) -> bool:
    """Return whether the log entry *data* may change *key* in *bucket*."""
    if bucket not in (KV_BUCKET, TTL_BUCKET):
        # The other workloads also change keys that their commands do not name, for example by eviction.
        return bool(data)
    return key in data or (bucket == TTL_BUCKET and CLEAR_COMMAND in data)


def _usable_indexes(state: MemoryState) -> list[tuple[bytes, Definition, bool]]:
    return [(bucket, index.definition, index.is_building) for bucket, index in all_indexes(state) if not index.failure]


def _contents(state: MemoryState, now: int) -> Contents:
    return {
        (bucket, entry.key): (entry, *_ttl_and_data(state, bucket, entry.key, max(now, state.cluster_time)))
        for bucket in list_buckets(state)
        for entry in scan(state, bucket, now=now)
    }


def _ttl_and_data(state: MemoryState, bucket: bytes, key: bytes, now: int) -> tuple[int, object]:
    record = get_record(state, bucket, key)
    assert record is not None
    value, ttl_ns = read_value(state, record), remaining_ns(record_expiry(record), now)
    if ttl_ns >= ROUNDED_TTL_NS_MIN:
        ttl_ns -= ttl_ns % MS
    if value.type == "stream" and value.data[STATE].clock_offset:
        value.data[STATE].clock_offset += now // MS  # The stream's clock must continue, so that idle times do.
    return ttl_ns, sorted(value.data) if value.type == "set" else value.data
