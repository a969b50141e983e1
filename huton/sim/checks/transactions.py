"""Check that multi-key transactions are strictly serializable."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import TYPE_CHECKING, Final

from huton.core.kv.commands import Delete, Operation, SetWithOptions, TransactionCommand, decode_command
from huton.core.kv.conditions import AtRevision, Condition, LeaseHeld, LockHeld, RangeUnchanged
from huton.core.kv.results import TransactionResult, decode_result
from huton.core.statemachine import ApplyContext
from huton.sim.base_check import Check, Violation
from huton.sim.checks.clients import LINEARIZABILITY_UNKNOWN
from huton.sim.consistency import serializability
from huton.sim.consistency.history import Operation as HistoryOperation
from huton.sim.options import SECOND
from huton.sim.run_state import RunState
from huton.sim.workloads.app.history import AppHistory
from huton.sim.workloads.bank import BankClient
from huton.sim.workloads.indexes import ROWS_BUCKET
from huton.sim.workloads.remote.redis_guarantees import BUCKET as GUARANTEES

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


TRANSACTION_TAG: Final = b"\x0b"
"""The tag byte of an encoded transaction command."""


class Serializability(Check):
    """Some serial order of all transactions explains every read and respects real time."""

    name = "serializability"
    source = "Papadimitriou 1979, Herlihy and Wing 1990"

    def on_run_end(self, history: Sequence[HistoryOperation]) -> None:
        evidence, known = serializability.check(
            [transaction for client in self.world.workloads_of(BankClient) for transaction in client.transactions]
        )
        if evidence is not None:
            raise self.violation(evidence)
        if not known:
            raise Violation(LINEARIZABILITY_UNKNOWN, "the serializability search exhausted its budget")


class TransactionRevisionCheck(Check):
    """A transaction reports the revision at which its writes were applied, and no two transactions share a revision."""

    name = "revisions-told"
    source = "huton/core/kv/transactions.py"

    def on_run_end(self, history: Sequence[HistoryOperation]) -> None:
        for client in self.world.workloads_of(BankClient):
            for command, revision in client.reported_revisions:
                if revision != self.run_state.revision_of.get(command):
                    raise self.violation(
                        f"{command!r} reported revision {revision}, expected {self.run_state.revision_of.get(command)}"
                    )


class TransactionConditionCheck(Check):
    """A transaction commits if and only if the keys that it read are unchanged when its log entry is applied.

    A key that has expired counts as deleted.
    """

    name = "judged"
    source = "huton/core/kv/transactions.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Revision and expiry time by bucket and key. Only transactions write to the buckets of the bank workload.
        self._buckets: dict[bytes, dict[bytes, tuple[int, float]]] = {}
        self._last_revision = 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._last_revision:
            return
        self._last_revision = context.revision
        if command[1:2] != TRANSACTION_TAG or command in self.run_state.shared(AppHistory).submitted:
            return
        if command in self.run_state.queue_commands:
            return  # ``JobsCheck`` checks these transactions.
        decoded = decode_command(command)
        assert isinstance(decoded, TransactionCommand)
        if not decoded.conditions or isinstance(decoded.conditions[0], LockHeld | LeaseHeld):
            return  # Bank clients always read before they write, and never use locks.
        if decoded.conditions[0].bucket in (GUARANTEES, ROWS_BUCKET):
            return  # These workloads check their own transactions.
        outcome = decode_result(result)
        assert isinstance(outcome, TransactionResult)
        holds = [self._condition_holds(condition, context.cluster_time) for condition in decoded.conditions]
        if (outcome.unmet is None) != all(holds):
            done = "commits" if outcome.unmet is None else "is rejected"
            raise self.violation(
                f"{command!r} {done} at time {context.cluster_time}, but its conditions evaluate to {holds}"
            )
        for operation in decoded.then if outcome.unmet is None else ():
            assert isinstance(operation, Operation)
            self._apply(operation, context)

    def _keys(self, bucket: bytes) -> dict[bytes, tuple[int, float]]:
        if bucket not in self._buckets:
            first = self.run_state.initial_keys(bucket)
            self._buckets[bucket] = {entry.key: (entry.mod_revision, entry.ttl * SECOND) for entry in first}
        return self._buckets[bucket]

    def _condition_holds(self, condition: Condition, cluster_time: int) -> bool:
        assert isinstance(condition, AtRevision | RangeUnchanged)
        alive = {
            key: revision for key, (revision, expiry) in self._keys(condition.bucket).items() if expiry > cluster_time
        }
        if isinstance(condition, AtRevision):
            return (alive.get(condition.key, 0) in condition.revisions) != condition.negate
        stop = condition.stop
        found = [alive[key] for key in alive if condition.start <= key and (stop is None or key < stop)]
        return len(found) == condition.count and max(found, default=0) <= condition.revision

    def _apply(self, operation: Operation, context: ApplyContext) -> None:
        keys = self._keys(operation.bucket)
        if isinstance(operation, Delete):
            for key in operation.keys:
                keys.pop(key, None)
            return
        assert isinstance(operation, SetWithOptions)
        expiry = inf if operation.ttl is None else context.cluster_time + operation.ttl
        keys.update({key: (context.revision, expiry) for key, _ in operation.items})
