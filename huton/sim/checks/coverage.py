"""Record rare situations, so that a series of simulated runs can report which situations it never reached.

This module only measures coverage, and never fails a run. ``huton/sim/events.py`` lists the situations, under
"cluster-wide situations" and in ``SITUATIONS``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from huton.core.raft.effects import DropSnapshot, PersistSnapshot
from huton.core.raft.events import SnapshotReceived
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from huton.core.raft.state import RaftState
from huton.core.raft.types import Role
from huton.core.replica import Receive, Send
from huton.core.replica.sessions.encoding import decode_commands
from huton.core.wire.forwarding import PeerMessage, ReadAnswers, WriteAnswers
from huton.sim.base_check import Check
from huton.sim.consistency.history import Operation
from huton.sim.options import Options
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class CoverageProbes(Check):
    """Records rare situations, such as two leaders at once, to measure what a series of simulated runs has covered."""

    name = "probes"
    source = "FoundationDB's and Antithesis' `sometimes`"
    sent_types = (RequestVote,)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        others = (other.replica.raft.state for other in self.world.members.values() if other.replica is not None)
        if any(state.role is Role.LEADER for state in others):
            self.world.record_event("challenged", member)

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        cores = [
            other.replica.raft.state
            for other in self.world.members.values()
            if other is not member and other.replica is not None
        ]
        if any(core.role is Role.LEADER for core in cores):
            self.world.record_event("two_leaders", member)
        if any(core.current_term > state.current_term for core in cores):
            self.world.record_event("elected_late", member)
        # The last entry is the new leader's no-op.
        if state.log.last_index - 1 > len(self.run_state.committed_terms):
            self.world.record_event("elected_ahead", member)

    def on_crash(self, member: SimMember) -> None:
        if all(other.replica is None for other in self.world.members.values()):
            self.world.record_event("everybody_down", member)

    def on_run_end(self, history: Sequence[Operation]) -> None:
        for member in self.world.members.values():
            entries = [decode_commands(entry.data) for entry in member.storage.entries]
            names = [(id, number) for groups in entries for id, _, all in groups or () for number, _ in all]
            if len(names) != len(set(names)):
                self.world.record_event("repeated", member)


class SituationProbes(Check):
    """Records the messages and snapshots that arrive twice, too late, or in the middle of other work."""

    name = "probes"
    source = CoverageProbes.source
    received_types = (
        *(AppendEntries, AppendEntriesReply, PreVoteReply, RequestVote, RequestVoteReply, TimeoutNow),
        *(ReadAnswers, WriteAnswers),
    )
    event_types = (SnapshotReceived,)

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.thorough

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        self._received: set[tuple[str, str, type, int]] = set()

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        situation, term, role = "", state.current_term, state.role
        match message := event.message:
            case AppendEntries() if state.restoring is not None and message.entries:
                situation = "restore_met_entries"
            case AppendEntriesReply() if message.term < term and message.success and role is Role.LEADER:
                situation = "ack_from_old_term"
            case RequestVote() if state.restoring is not None:
                situation = "restore_met_election"
            case RequestVote() if message.term == term and self._is_repeated(member, event, term):
                situation = "vote_request_repeated"
            case RequestVoteReply(granted=True) if role is Role.CANDIDATE and message.term < term:
                situation = "vote_from_old_term"
            case RequestVoteReply(granted=True) if role is Role.CANDIDATE and self._is_repeated(member, event, term):
                situation = "vote_repeated"
            case PreVoteReply(granted=True) if role is Role.PRE_CANDIDATE and message.term <= term:
                situation = "pre_vote_from_old_term"
            case TimeoutNow() if role is Role.FOLLOWER and message.term < term:
                situation = "handover_from_old_term"
            case ReadAnswers() | WriteAnswers() if message.epoch != member.incarnation:
                situation = "answer_for_old_process"
        if situation:
            self.world.record_event(situation, member)

    def _is_repeated(self, member: SimMember, event: Receive[PeerMessage], term: int) -> bool:
        count = len(self._received)
        self._received.add((member.name, event.sender, type(event.message), term))
        return len(self._received) == count

    def on_event(self, member: SimMember, state: RaftState, event: SnapshotReceived) -> None:
        is_restored = any(isinstance(effect, PersistSnapshot) for effect in self.run_state.effects)
        members = self.run_state.committed_configuration_at(state.applied).members
        for situation, occurs in {
            "snapshot_from_old_term": event.term < state.current_term,
            "snapshot_redundant": DropSnapshot(event.source, redundant=True) in self.run_state.effects,
            "snapshot_changed_members": is_restored and event.snapshot.configuration.members != members,
            "snapshot_met_write": is_restored and not member.disk.idle,
        }.items():
            if occurs:
                self.world.record_event(situation, member)
