"""Check that members notice when their states differ, and at no other time."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from huton.core.raft.events import Timeout
from huton.core.raft.state import RaftState
from huton.core.raft.types import RecoveredState, Snapshot
from huton.core.replica import Event, Receive, StatesDiffer
from huton.core.statemachine import StateReader
from huton.core.wire.comparison import HASH_MASK, StateReport
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_check import Check
from huton.sim.reference_quorum import is_quorum
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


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
    source = "huton/core/replica/comparison/controller.py"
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
        # For each wrong member that has reported a difference: its planted value, and the correct members involved.
        self._warned: dict[str, tuple[bytes, list[str]]] = {}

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
        self._check_withheld(member)

    def on_crash(self, member: SimMember) -> None:
        if member.storage.quarantined_at is not None:
            self._warned.pop(member.name, None)

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        self.note_state(member, state)
        self._warned.pop(member.name, None)

    def was_copied(self, value: bytes) -> bool:
        """Return whether a snapshot has spread *value*. ``_check_withheld`` ensures that its sender was unaware."""
        return len(set(self._holders[value])) > 1

    def _check_withheld(self, member: SimMember) -> None:
        """A wrong member keeps its state to itself for as long as a member that it differed from has another one."""
        if member.name not in self._warned or member.replica is None:
            return
        value, witnesses = self._warned[member.name]
        peers = [self.world.names[peer] for peer in member.replica.raft.peers]
        remaining = [name for name in witnesses if name in peers and name not in self._holders[value]]
        if planted_value(member) != value or not remaining or self._has_spread:
            del self._warned[member.name]
        elif member.replica.comparison.may_give_state(None):
            raise self.violation(f"{member.name} has differed from {remaining[0]}, but would give its state to others")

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
            # A copy repeats any fault of its sender, so it does not count.
            witnesses = [id for id in ids[:size] if not (id == raft.state.id and comparison.is_copy)]
            is_majority = len(witnesses) > 1 and is_quorum(raft.state.configuration, witnesses)
            if comparison.is_majority(ids[:size]) and not is_majority:
                raise self.violation(f"{member.name} takes {len(witnesses)} of {len(ids)} members for a majority")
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
            if not self._holders:
                raise self.violation(f"{member.name} reports a difference at entry {effect.index}, but none exists")
            if planted_value(member) is None and effect.is_outvoted and not self._has_spread:
                raise self.violation(f"{member.name} quarantines a correct state, in favor of copies of a wrong one")
            if (value := planted_value(member)) is not None:
                # A difference from another wrong member may be that member's fault alone.
                wrong = [name for holders in self._holders.values() for name in holders]
                names = [self.world.names[each] for each in effect.members]
                self._warned[member.name] = value, [name for name in names if name not in wrong]
        self._check_withheld(member)

    def pending_work(self) -> str:
        values = {
            name: planted_value(member)
            for name, member in self.world.members.items()
            if self._holders and not member.lost_reason
        }
        if len(set(values.values())) > 1:
            return f"a planted difference is not repaired: {values}"
        disputed = [name for name in self.world.serving_members() if self.world.members[name].storage.dispute]
        return f"the states are equal, but those of {disputed} remain disputed" if disputed else ""
