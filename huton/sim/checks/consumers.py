"""Check that a consumer group forgets no entry and no acknowledgement."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from huton.sim.base_check import Check
from huton.sim.consistency.history import Operation
from huton.sim.workloads.consumers import GROUP_NAMES, ConsumerClient, read_stream, undelivered
from huton.sim.workloads.pops import newest_state


class GroupDelivery(Check):
    """Each group delivers an added entry as new at most once, and keeps it exactly until it is acknowledged."""

    name = "consumer-groups"
    source = "huton/core/kv/values/stream_groups.py; huton/_server/redis/commands/streams.py"

    def pending_work(self) -> str:
        return next(self._problems(), "")

    def on_run_end(self, history: Sequence[Operation]) -> None:
        for problem in () if self.world.quorum_lost else self._problems():
            raise self.violation(problem)

    def _problems(self) -> Iterator[str]:
        state, ledger = newest_state(self.world), self.world.workloads_of(ConsumerClient)[0].ledger
        for group in GROUP_NAMES:
            if state is None or (kept := undelivered(state, group, 0)) is None:
                continue
            kept += [entry[0] for entry in read_stream(state, f"XPENDING s {group} - + 1000000")]
            for id in ledger.pushed:
                if id not in kept and (group, id) not in ledger.processed:
                    yield f"the group {group} has lost {id!r}, which no consumer has acknowledged"
                elif id in kept and ledger.processed.get((group, id)):
                    yield f"the group {group} still has {id!r}, which a consumer has acknowledged"
