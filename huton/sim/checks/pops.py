"""Check that pops lose no element, and deliver an element twice only where a receipt may."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from huton.core.kv.keyspace import scan
from huton.core.kv.receipts import scan_receipts
from huton.core.kv.redis.calls import Call, evaluate_call
from huton.core.statemachine import ApplyContext
from huton.sim.base_check import Check
from huton.sim.consistency.history import Operation
from huton.sim.run_state import RunState
from huton.sim.workloads.pops import ELEMENT, POP_BUCKET, PopClient, PopProcess, newest_state

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class PopConservation(Check):
    """A pushed element is stored or was delivered, unless a node that pops at most once failed while popping it."""

    name = "pops"
    source = "huton/_server/redis/deliveries.py; huton/core/kv/receipts.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # The process that popped each element last.
        self._popped_by: dict[bytes, PopProcess] = {}
        self._last_revision = 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision > self._last_revision:
            self._last_revision = context.revision
            process = self.world.workloads_of(PopClient)[0].ledger.submitted_by.get(command)
            if process is not None:
                self._popped_by |= dict.fromkeys(ELEMENT.findall(result), process)

    def pending_work(self) -> str:
        state = newest_state(self.world)
        # A run is too short to wait for receipts that have the production TTL.
        if state is not None and self.world.options.limits.receipt_ttl and any(scan_receipts(state)):
            return "a receipt is neither confirmed nor returned"
        return next(self._problems(), "")

    def on_run_end(self, history: Sequence[Operation]) -> None:
        for problem in () if self.world.quorum_lost else self._problems(is_end=True):
            raise self.violation(problem)

    def _problems(self, *, is_end: bool = False) -> Iterator[str]:
        world, state = self.world, newest_state(self.world)
        if state is None:
            return
        ledger = world.workloads_of(PopClient)[0].ledger
        for name, server in ledger.processes.items():
            unconfirmed = server.unconfirmed - server.server.deliveries.abandoned_count
            # With the production TTL, a broker holds a receipt for longer than a run lasts.
            if unconfirmed > 0 and not server.has_ended and world.options.limits.receipt_ttl:
                yield f"{name} has not confirmed {unconfirmed} pops that it has delivered"
        stored: Counter[bytes] = Counter()
        for entry in scan(state, POP_BUCKET, b""):
            words = (b"ZRANGE" if entry.key == b"z" else b"LRANGE", entry.key, b"0", b"-1")
            stored.update(evaluate_call(Call(POP_BUCKET, words), state))
        in_receipts = [element for _, popped in scan_receipts(state) for element in popped.elements]
        for element in ledger.pushed:
            deliveries, process = ledger.delivered.get(element, []), self._popped_by.get(element)
            if not stored[element] and not deliveries and element not in in_receipts:
                has_failed = process is not None and (process.has_ended or process.has_lost_outcome)
                if process is None or not (has_failed and process.server.pops_at_most_once):
                    yield f"{element!r} was pushed, but is neither stored nor delivered"
            elif (copies := stored[element] + sum([self._is_final(*delivery) for delivery in deliveries])) > 1:
                if copies > 1 + ledger.confirmed_late[element]:
                    yield f"{element!r} is stored {stored[element]} times, and was delivered {len(deliveries)} times"
                elif is_end:
                    self.run_state.count_exemption("receipt_confirmed_late")

    def _is_final(self, called_at: int, has_receipt: bool) -> bool:
        """Return whether an element cannot return after this delivery. During faults, a confirmation may be lost."""
        world = self.world
        if has_receipt and called_at <= world.workloads_of(PopClient)[0].ledger.outage_at:
            return False  # A request that began during the faults may time out long after them.
        return not has_receipt or (world.healed and called_at >= world.healed_at + world.options.grace_ns)
