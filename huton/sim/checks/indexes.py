"""Check the indexes of the index workload against its rows, as Python's own decoder and order see them."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from huton.core.kv.commands import decode_command
from huton.core.kv.index_commands import BuildStep, CreateIndex, DropIndex
from huton.core.kv.indexes.state import list_indexes
from huton.core.kv.keyspace import scan
from huton.core.kv.queries import FindQuery, ReadContext
from huton.core.statemachine import ApplyContext, StateReader
from huton.core.storage.memory import MemoryState
from huton.sim.base_check import Check
from huton.sim.run_state import RunState
from huton.sim.workloads.indexes import BY_CODE, ROWS_BUCKET, SUITE

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class IndexLookups(Check):
    """An index exists until it is dropped, and its build ends. It then finds every row, and keeps its constraint."""

    name = "lookups"
    source = "huton/core/kv/indexes/writer.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        initial = list_indexes(MemoryState(run_state.initial_state), ROWS_BUCKET)
        self._created = {index.definition for index in initial}
        # A member that has just joined a restored cluster has revision 0, and no data yet.
        self._revision = 1 if run_state.initial_state else 0

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._revision or member.replica is None:
            return
        self._revision, decoded = context.revision, decode_command(command)
        self._compare(member, member.replica.state)  # The command has not changed this state yet.
        if isinstance(decoded, CreateIndex):
            self._created.add(decoded.definition)
        elif isinstance(decoded, DropIndex):
            self._created.discard(decoded.definition)
        elif isinstance(decoded, BuildStep):
            self.world.record_event("index_step", member)

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            if member.replica is not None and member.replica.revision == self._revision:
                self._compare(member, member.replica.state)

    def pending_work(self) -> str:
        for name in self.world.serving_members():
            replica = self.world.members[name].replica
            if replica is not None and any(index.is_building for index in list_indexes(replica.state, ROWS_BUCKET)):
                return f"{name} has not finished building an index"
        return ""

    def _compare(self, member: SimMember, state: StateReader) -> None:
        for problem in self._find_problems(state):
            raise self.violation(f"at revision {self._revision}, {member.name} {problem}")

    def _find_problems(self, state: StateReader) -> Iterator[str]:
        indexes = list_indexes(state, ROWS_BUCKET)
        if lost := self._created ^ {index.definition for index in indexes}:
            yield f"has lost or revived the indexes on {sorted([definition.label for definition in lost])}"
        rows = {entry.key: json.loads(entry.value) for entry in scan(state, ROWS_BUCKET, strings_only=True)}
        if len(guests := [key for key, row in rows.items() if row.get("room") == SUITE]) > 1:
            yield f"has {guests} in a room that each transaction emptied first"
        for definition in [index.definition for index in indexes if index.unbuilt is None]:
            if unfit := [key for key, row in rows.items() if "room" not in row]:
                yield f"stores {unfit}, which do not fit the index on {definition.label}"
            codes = [row["code"] for row in rows.values() if row["code"] is not None]
            if definition == BY_CODE and len(codes) != len(set(codes)):
                yield f"has a duplicate among the unique codes {sorted(codes)}"
            names = [field.names[0].decode() for field in definition.fields]
            order = sorted([([(row[name] is not None, row[name]) for name in names], key) for key, row in rows.items()])
            query = FindQuery(ROWS_BUCKET, definition, b"", b"\xff", None, reverse=False)
            found = [entry.key for entry in query.evaluate(ReadContext(state, state.cluster_time))[0]]
            if found != [key for _, key in order]:
                yield f"finds {found} by {definition.label}, expected {[key for _, key in order]}"
