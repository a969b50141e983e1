"""Check that members notice when their states differ, and at no other time."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from huton.raft.events import Timeout
from huton.raft.state import RaftState
from huton.raft.types import RecoveredState, Snapshot
from huton.replica import Event, Receive, StatesDiffer
from huton.replica.rolling_hash import HASH_MASK
from huton.sim.base_check import Check
from huton.sim.reference_quorum import is_quorum
from huton.sim.run_state import ObservedRaftState, RunState
from huton.statemachine import StateReader
from huton.wire import PeerMessage
from huton.wire.comparison import StateReport

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember

__all__ = ["PLANTED_KEY", "DivergenceCheck", "planted_value"]

PLANTED_KEY: Final = b"B planted"
"""The record that the fault ``diverge`` adds. No command reads it, so all checks of the clients' results still hold."""


def planted_value(member: SimMember) -> bytes | None:
    """Return the planted record in the state of *member*, which may be down, or None if the state is correct."""
    return (member.storage.state() if member.replica is None else member.replica.state).get(PLANTED_KEY)


class DivergenceCheck(Check):
    """Correct members have equal hashes. No correct member is quarantined, and a planted difference is repaired.

    The hashes are compared in every run, including those in which the members do not exchange them.
    """

    name = "divergence"
    source = "huton/replica/comparison/controller.py"
    received_types = (StateReport,)
    event_types = (Timeout,)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # By index: an earlier index, and the hash of the entries between the two. Hashes of adjacent ranges add up.
        self._hashes: dict[int, tuple[int, int]] = {}
        # The members that have ever held each planted value. A snapshot can copy it before any member has noticed.
        self._holders: dict[bytes, list[str]] = {}
        # Whether snapshots have given one planted value to all members, so that no correct state was left.
        self._has_spread = False

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        assert member.replica is not None
        rolling = member.replica.rolling_hash
        if state.applied == previous.applied or not rolling.is_active or (self._holders and planted_value(member)):
            return
        origin, before = self._hashes.setdefault(rolling.since, (rolling.since, 0))
        value = (before + rolling.value) & HASH_MASK
        known_origin, known = self._hashes.setdefault(rolling.index, (origin, value))
        if known_origin == origin and known != value:
            raise self.violation(f"{member.name} has another hash at entry {rolling.index} than a member before it")

    def note_state(self, member: SimMember, state: StateReader) -> None:
        """Record whether the new *state* of *member* has a planted record."""
        value = state.get(PLANTED_KEY)
        if value is not None:
            self._holders.setdefault(value, []).append(member.name)

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self.note_state(member, member.storage.state())

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        self.note_state(member, state)

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        self._check_alerts(member)
        self._check_verdict(member)

    def on_event(self, member: SimMember, state: RaftState, event: Any) -> None:
        self._check_alerts(member)

    def _check_verdict(self, member: SimMember) -> None:
        """Check the arithmetic of majorities, and that the comparison's conclusions fit together."""
        assert member.replica is not None
        comparison, raft = member.replica.comparison, member.replica.raft
        ids = [each.id for each in raft.state.configuration.members]
        for size in range(len(ids) + 1):
            is_majority = size > 1 and is_quorum(raft.state.configuration, ids[:size])
            if comparison.is_majority(ids[:size]) and not is_majority:
                raise self.violation(f"{member.name} takes {size} of its {len(ids)} members for a majority")
        if comparison.agreed_index > raft.applied:
            raise self.violation(f"{member.name} claims agreement at entry {comparison.agreed_index}, which it lacks")
        if comparison.is_copy_in_doubt and not comparison.is_copy:
            raise self.violation(f"{member.name} doubts a state that is not a copy")
        if not self._holders and (comparison.differing or comparison.is_disputed):
            raise self.violation(f"{member.name} disputes a state, although no difference exists")

    def _check_alerts(self, member: SimMember) -> None:
        for holders in self._holders.values():
            for configuration in self.run_state.possible_configurations() if len(holders) > 1 else ():
                self._has_spread |= all(self.world.names[each.id] in holders for each in configuration.members)
        for effect in self.run_state.effects:
            if type(effect) is not StatesDiffer:
                continue
            assert member.replica is not None
            is_correct = planted_value(member) is None
            has_spread = self._has_spread
            if not self._holders:
                raise self.violation(f"{member.name} reports a difference at entry {effect.index}, but none exists")
            if is_correct and effect.is_outvoted and not has_spread:
                raise self.violation(f"{member.name} quarantines a correct state, in favor of copies of a wrong one")
            is_confirmed = any(self.world.is_quorum(holders) for holders in self._holders.values())
            if not (is_correct or has_spread or is_confirmed or member.replica.comparison.is_disputed):
                raise self.violation(f"{member.name} knows that its state differs, but would give it to others")

    def pending_work(self) -> str:
        values = {
            name: planted_value(member)
            for name, member in self.world.members.items()
            if self._holders and not member.lost_reason
        }
        return f"a planted difference is not repaired: {values}" if len(set(values.values())) > 1 else ""
