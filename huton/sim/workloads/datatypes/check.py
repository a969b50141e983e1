"""Compare the commands on all types of values with the reference model in ``huton.sim.workloads.datatypes``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from huton.core.kv.commands import decode_command, decode_result
from huton.core.kv.keyspace import HAS_CLEARED_KEY
from huton.core.kv.redis.replies import GROUP_EXISTS, NO_GROUP
from huton.core.raft.state import RaftState
from huton.core.replica import Event
from huton.core.statemachine import ApplyContext
from huton.core.storage.memory import MemoryState
from huton.errors import CommandFailed, RemoteError, ValueTooLarge, WrongType
from huton.sim.base_check import Check
from huton.sim.run_state import SWEEPS, ObservedRaftState, RunState
from huton.sim.workloads.datatypes.generator import BUCKETS
from huton.sim.workloads.datatypes.observer import ModelObserver
from huton.sim.workloads.datatypes.store import Mismatch

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


_ERRORS: Final = {error.__name__.encode(): error for error in (ValueTooLarge, WrongType)}
"""The errors for which a Redis client gets another code than ``ERR``."""

_CODES: Final = {b" consumer group ": NO_GROUP, b"Group name already exists": GROUP_EXISTS}
"""The codes of the errors without a class of their own, by a part of their message."""


class ValueModelCheck(Check):
    """Each command on collections, strings and keys has the reply and the effect that the model predicts.

    Attributes:
        observer: the model at each revision. Clients compare their reads with it.
    """

    name = "value-model"
    source = "huton/sim/workloads/datatypes/observer.py"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self.observer = ModelObserver()
        self.observer.start_from(MemoryState(run_state.initial_state))
        self._revision = 0
        # The newest revision whose effect has not been compared with the data of any member yet, or 0.
        self._unchecked_revision = 0

    @contextmanager
    def reporting(self, member: SimMember, revision: int) -> Iterator[None]:
        """Turn a ``Mismatch`` in the block into a violation of this check."""
        try:
            yield
        except Mismatch as mismatch:
            raise self.violation(f"{member.name} at revision {revision}: {mismatch}") from None

    def on_apply(self, member: SimMember, context: ApplyContext, command: bytes, result: bytes) -> None:
        if context.revision <= self._revision:
            return
        revision = self._revision = context.revision
        if command not in SWEEPS and not any(bucket in command for bucket in BUCKETS):
            return
        outcome: object
        try:
            outcome = decode_result(result)
        except RemoteError:
            outcome = next((error("") for name, error in _ERRORS.items() if result.startswith(name)), None)
            codes = [code for text, code in _CODES.items() if text in result]
            outcome = outcome or CommandFailed(codes[0] if codes else "failed", result.decode(errors="replace"))
        recorded = () if isinstance(outcome, CommandFailed) else map(context.changes.get, range(len(context.changes)))
        changes = [change for change in recorded if change.revision == revision]
        with self.reporting(member, revision):
            self.observer.follow(decode_command(command), outcome, context, changes)
        self._unchecked_revision = revision

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if member.replica is not None and 0 < self._unchecked_revision <= member.replica.revision:
            self._unchecked_revision = 0
            self._compare(member, thorough=False)

    def on_full_check(self, members: Sequence[SimMember]) -> None:
        for member in members:
            self._compare(member, thorough=True)

    def _compare(self, member: SimMember, *, thorough: bool) -> None:
        if (replica := member.replica) is not None:
            with self.reporting(member, replica.revision):
                self.observer.compare(replica.state, replica.revision, thorough=thorough)

    def pending_work(self) -> str:
        store = self.observer.at(self._revision)
        for bucket, limit in store.limits.items():
            if limit is not None and store.size(bucket) > limit:
                return f"{bucket!r} holds {store.size(bucket)} bytes, above its limit of {limit}"
        for name in self.world.serving_members():
            replica = self.world.members[name].replica
            if replica is not None and replica.revision == self._revision and replica.state.get(HAS_CLEARED_KEY) == b"":
                return f"{name} has not swept all deleted pages"
        return ""
