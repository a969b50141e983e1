"""Check that a key expires at the same log entry on every member, stays expired, and is eventually deleted.

The leader deletes expired keys from storage with a command that is called a sweep.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from huton.core.kv.expiry import next_sweep_time, sweep
from huton.core.raft.membership import is_quorum_log_full
from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER, Index
from huton.core.replica import Event
from huton.core.replica.maintenance import FILL_MAX_WITH_CREDIT
from huton.core.statemachine import ApplyContext
from huton.core.storage.overlay import Overlay
from huton.sim.base_check import Check
from huton.sim.checks.reference_kv import BucketHistory
from huton.sim.consistency.history import Operation
from huton.sim.observation.scans import ScanObservation
from huton.sim.options import MS, SECOND
from huton.sim.run_state import SWEEPS, ObservedRaftState, RunState
from huton.sim.workloads.ttl import TTL_BUCKET

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


SWEEP_DELAY_MAX_NS: Final = SECOND
"""Maximum time by which the deletion of expired keys (a sweep) may be overdue at the end of a run."""

INTERVAL_NS: Final = 100 * MS
"""Length of one measurement interval in ``SweptUnderLoad``, which checks that expired keys are deleted in time."""

LATE_INTERVALS_MAX: Final = 5
"""Limit on how long a busy leader may delay deleting expired keys, as a number of ``INTERVAL_NS`` intervals.

The limit applies twice. First, a deletion counts as late once it is overdue by this many intervals. Then
``SweptUnderLoad`` fails if the leader keeps applying entries for more than this many further intervals.
"""


class ExpiryConsistency(Check):
    """On every member, a key expires exactly at the first log entry whose timestamp reaches the key's expiry time."""

    name = "expiry-alike"
    source = "huton/core/kv/keyspace.py, is_expired"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._model = BucketHistory(run_state, TTL_BUCKET)

    def on_scan(self, member: SimMember, index: Index, view: ScanObservation) -> None:
        if view.bucket != TTL_BUCKET:
            return
        # While the next entry is applied in slices, reads already use its time.
        is_applying = member.replica is not None and member.replica.is_applying
        later_time = member.storage.entries[index - member.storage.base.index].stamp if is_applying else 0
        found = [(entry.key, entry.value, entry.mod_revision) for entry in view.found]
        expected = [(entry.key, entry.value, entry.mod_revision) for entry in self._model.at(index, later_time).scan()]
        if found != expected:
            raise self.violation(f"{member.name} scans keys at index {index}: expected {expected}, got {found}")


class ExpiredKeysSwept(Check):
    """The leader eventually deletes (sweeps) expired keys from storage to reclaim their space."""

    name = "swept"
    source = "huton/core/kv/expiry.py"
    liveness = True

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._swept_at = 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        # Sweeps of only a few keys may not catch up before the run ends, so it is enough that they delete some.
        if context.cluster_time > self._swept_at and _is_useful_tiny_sweep(self.world, member, context, command):
            self._swept_at = context.cluster_time

    def pending_work(self) -> str:
        # A cleared bucket is due at time 0, so the run must go on until the last one is swept.
        return next((f"a sweep at {name}" for name, _ in self._overdue(self._swept_at)), "")

    def on_run_end(self, history: Sequence[Operation]) -> None:
        for name, late_ns in self._overdue(self._swept_at):
            raise self.violation(f"{name} still stores a key that expired {late_ns / SECOND:.1f} s ago")
        if list(self._overdue(0)):
            self.run_state.count_exemption("tiny_sweep_deleted_records")

    def _overdue(self, swept_at: int) -> Iterator[tuple[str, int]]:
        """Yield each member whose next sweep is overdue, and by how long. The delay starts again at *swept_at*."""
        for name in () if self.world.quorum_lost else self.world.serving_members():
            replica = self.world.members[name].replica
            if replica is not None:
                since = next_sweep_time(replica.state)
                if since is not None and max(since, swept_at) + SWEEP_DELAY_MAX_NS < replica.cluster_time:
                    yield name, replica.cluster_time - since


class SweptUnderLoad(Check):
    """Client writes do not starve the deletion of expired keys: while writes commit, the deletions commit too."""

    name = "swept-among-writes"
    source = "huton/core/replica/maintenance.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per leader: the last interval in which it applied writes while a sweep was overdue, how many such
        # intervals there were, the checkpoint that was in progress, and the last index of its log.
        self._late: dict[str, tuple[int, int, object, int]] = {}

    def on_crash(self, member: SimMember) -> None:
        self._late.pop(member.name, None)

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        # Sweeps of only a few keys may never catch up, so it is enough that they delete some.
        if member.name in self._late and _is_useful_tiny_sweep(self.world, member, context, command):
            self.run_state.count_exemption("tiny_sweep_deleted_records")
            del self._late[member.name]

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        replica = member.replica
        assert replica is not None, "a member that takes a step is running"
        since, cluster_time = next_sweep_time(replica.state), replica.state.cluster_time
        if (
            state.role is not LEADER
            or state.disk_full
            or since is None
            or since + LATE_INTERVALS_MAX * INTERVAL_NS > cluster_time
            or is_quorum_log_full(state)  # No write commits then either, only entries such as the request for a scan.
        ):
            self._late.pop(member.name, None)
        elif state.applied != previous.applied and cluster_time + INTERVAL_NS > state.cluster_time:
            applied, interval = replica._applied, self.world.now // INTERVAL_NS
            last, count, checkpoint, logged = self._late.get(member.name, (0, 0, None, 0))
            # A slow checkpoint counts as one interval, and so do the checkpoints for writes that were already in the
            # log. When they end, the leader has memory for a sweep again.
            is_waiting = state.applied <= logged or (checkpoint is not None and checkpoint == applied.checkpointing)
            if interval != last and is_waiting and applied.fill_ratio >= FILL_MAX_WITH_CREDIT:
                self.run_state.count_exemption("sweeps_wait_for_checkpoint")
                return
            count += interval != last
            self._late[member.name] = interval, count, applied.checkpointing, state.log.last_index
            if count > LATE_INTERVALS_MAX:
                late = (cluster_time - since) / SECOND
                raise self.violation(
                    f"{member.name} keeps applying writes, but still stores a key that expired {late:.1f} s ago"
                )


def _is_useful_tiny_sweep(world: BaseWorld, member: SimMember, context: ApplyContext, command: bytes) -> bool:
    """Return whether *command*, which *member* is applying, is a sweep that deletes records, but too few.

    A lowered limit must explain that: either sweeps are tiny, or collections leave many tiny pages to sweep.
    """
    limits = world.options.limits
    if not (limits.sweep_keys or limits.tree_page_entries) or command not in SWEEPS or member.replica is None:
        return False
    before = member.replica.state
    after = Overlay(before)
    after.cluster_time = context.cluster_time
    transaction = after.begin()
    sweep(ApplyContext(context.index, context.cluster_time, context.revision, context.version), transaction)
    transaction.commit()
    return any(value is None and before.get(key) is not None for key, value in after.seal().items())
