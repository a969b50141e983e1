"""Apply the app workload's commands to the reference model, and compare the members' data with the model."""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.core.kv.keyspace import count_keys
from huton.core.kv.results import RESULT_TOO_LONG, TransactionResult, decode_result
from huton.core.raft.state import RaftState
from huton.core.replica import Event
from huton.core.statemachine import ApplyContext
from huton.core.storage.memory import MemoryState
from huton.errors import CommandFailed, RemoteError
from huton.sim.base_check import Check
from huton.sim.checks.exemptions import is_result_too_long
from huton.sim.run_state import SWEEPS, ObservedRaftState, RunState
from huton.sim.workloads.app.history import AppHistory, Applied, Failed, Point, Write
from huton.sim.workloads.app.model import BUCKETS, StoreModel, read_store

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class AppModelCheck(Check):
    """Each command changes values, revisions, TTLs and key counts exactly as the reference model predicts.

    The data is compared in the step that applies the command, whether or not a client reads it later.
    """

    name = "app-model"
    source = "huton/sim/workloads/app/model.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._history = run_state.shared(AppHistory)
        if run_state.initial_state:
            # A member that has just joined has revision 0, and no data yet.
            self._history.states.append(read_store(MemoryState(run_state.initial_state)).copy(1, 0, 0))
        self._last_revision = 0
        # The newest revision whose effect has not been compared with the data of any member yet, or 0.
        self._unchecked_revision = 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        history = self._history
        if context.revision <= self._last_revision:
            return
        self._last_revision = context.revision
        if command not in SWEEPS and not history.submitted.get(command):
            return
        point = Point(context.revision, context.cluster_time, context.cluster_time)
        before, store = history.at(point), history.at(point)
        if command in SWEEPS:
            self._sweep(store, context)
        else:
            write = history.pending.pop(command, None)
            if write is None:
                raise self.violation(f"{member.name} applies {command!r} again, or although it was rejected")
            write.point = point
            if not self._apply(write, store, context.version, result):
                store = before
        if store != before:
            history.states.append(store)
        self._unchecked_revision = context.revision

    def _apply(self, write: Write, store: StoreModel, version: int, result: bytes) -> bool:
        """Apply *write*, which had the real *result*, to *store*. Return False if *store* must be discarded."""
        try:
            decoded: object = decode_result(result)
        except RemoteError:
            decoded = None
            if is_result_too_long(result):
                write.expected = Failed(RESULT_TOO_LONG)
                return False
        unmet = decoded.unmet if isinstance(decoded, TransactionResult) else None
        try:
            write.expected = write.effect(store, Applied(version, unmet))
        except CommandFailed as error:
            write.expected = Failed(error.code)
            return False
        return True

    def _sweep(self, store: StoreModel, context: ApplyContext) -> None:
        """Remove the keys that a sweep reports to watchers. The sweep may choose them, but they must have expired."""
        for position in range(len(context.changes) - 1, -1, -1):
            change = context.changes.get(position)
            if change.revision != context.revision:
                return
            if change.namespace in BUCKETS:
                stored = store.buckets[change.namespace].pop(change.key, None)
                if stored is None or stored.expiry > store.time:
                    raise self.violation(
                        f"a sweep at time {store.time} removes {change.key!r} from {change.namespace!r}, but the "
                        f"model has {stored}"
                    )

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        replica = member.replica
        if replica is None or not 0 < self._unchecked_revision <= replica.revision:
            return
        self._unchecked_revision = 0
        found, expected = (
            read_store(replica.state),
            self._history.at(Point(replica.revision, replica.state.cluster_time, 0)),
        )
        where = f"{member.name} at revision {replica.revision}"
        for bucket, keys in expected.buckets.items():
            for key in (*keys, *found.buckets[bucket]):
                if found.buckets[bucket].get(key) != keys.get(key):
                    raise self.violation(
                        f"{where} has {found.buckets[bucket].get(key)} for {key!r} in {bucket!r}, expected "
                        f"{keys.get(key)}"
                    )
            if count_keys(replica.state, bucket) != len(keys):
                raise self.violation(
                    f"{where} counts {count_keys(replica.state, bucket)} keys in {bucket!r}, expected {len(keys)}"
                )
        if found.marks != expected.marks:
            raise self.violation(f"{where} has the absence marks {found.marks}, expected {expected.marks}")
