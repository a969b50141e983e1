"""Check that a node never serves stale data when it answers a linearizable read without contacting a quorum."""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER, Index
from huton.core.replica import Event
from huton.sim.base_check import Check
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class ReadAloneFreshness(Check):
    """A member that may serve linearizable reads without contacting a quorum has applied every committed entry.

    ``Raft.may_read_alone`` grants that permission, and only to the cluster's sole voter.
    """

    name = "read-freshness"
    source = "docs/reference/reads.md"

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # The members that were permitted to read alone after their latest change of state.
        self._permitted: dict[str, SimMember] = {}

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if member.replica is not None and member.replica.raft.may_read_alone:
            self._permitted[member.name] = member
        elif state.role is LEADER and state.applied == state.log.last_index and member.replica is not None:
            configurations = state.log.configurations.since(state.log.base_index)
            if all(each.voters == (state.id,) and not each.is_joint for each in configurations):
                raise self.violation(f"{member.name} is the only voter and has applied its log, but may not read alone")
        self._check_permitted()

    def on_commit(self, member: SimMember, state: RaftState, previous_commit: Index) -> None:
        self._check_permitted()

    def _check_permitted(self) -> None:
        committed = len(self.run_state.committed_terms)
        for member in list(self._permitted.values()):
            replica = member.replica
            if replica is None or not replica.raft.may_read_alone:
                del self._permitted[member.name]
            elif replica.raft.applied < committed:
                raise self.violation(
                    f"{member.name} may serve a read alone at index {replica.raft.applied}, but entry {committed} is "
                    "committed, so a read that asks no other member would be stale"
                )
