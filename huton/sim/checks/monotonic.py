"""Check that terms and indexes never decrease."""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.core.raft.effects import Persist
from huton.core.raft.events import PeerRestarted
from huton.core.raft.messages import AppendEntriesReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import EntryKind, Index, NodeId, Term
from huton.core.replica import Event, Receive
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_check import Check
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class MonotonicTerm(Check):
    """A process's term never decreases."""

    name = "monotonic-term"
    source = "Raft paper §5.1"

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if state.current_term < previous.term:
            raise self.violation(
                f"{member.name} went from term {previous.term} to {state.current_term}, but a term must never decrease"
            )


class MonotonicCommit(Check):
    """A process's commit index and applied index never decrease."""

    name = "monotonic-commit"
    source = "Raft paper, Figure 2"

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if state.commit_index < previous.commit_index or state.applied < previous.applied:
            raise self.violation(f"{member.name}'s commit index or applied index decreased")


class MonotonicMatch(Check):
    """A leader's match index for a follower never decreases within a term, unless the follower restarts."""

    name = "match-monotonic"
    source = "Raft paper, Figure 2, matchIndex"
    received_types = (AppendEntriesReply,)
    event_types = (PeerRestarted,)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._match_indexes: dict[tuple[str, Term, NodeId], Index] = {}

    def on_event(self, member: SimMember, state: RaftState, event: PeerRestarted) -> None:
        self._match_indexes.pop((member.name, state.current_term, event.peer), None)

    def on_append(self, member: SimMember, state: RaftState, persist: Persist) -> None:
        """Forget the match indexes of members that were removed from the cluster.

        If such a member rejoins, the leader tracks its match index from scratch.
        """
        if any(entry.kind is EntryKind.CONFIGURATION for entry in persist.entries):
            for peer in self.world.names:
                if peer not in state.progress:
                    self._match_indexes.pop((member.name, state.current_term, peer), None)

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        progress = state.progress.get(event.sender)
        if progress is not None:
            key = (member.name, state.current_term, event.sender)
            if progress.match_index < self._match_indexes.get(key, 0):
                raise self.violation(
                    f"{member.name}'s match index for {self.world.names[event.sender]} fell below "
                    f"{self._match_indexes[key]}"
                )
            self._match_indexes[key] = progress.match_index


class IndexOrder(Check):
    """A member's applied index never exceeds its commit index, which never exceeds its last log index."""

    name = "indexes"
    source = "Raft paper, Figure 2"

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if not state.applied <= state.commit_index <= state.log.last_index:
            raise self.violation(
                f"{member.name} violates applied <= commit <= last index: "
                f"{state.applied}, {state.commit_index}, {state.log.last_index}"
            )
