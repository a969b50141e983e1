"""Check that members grant and answer requests whenever Figure 2 of the Raft paper requires them to.

Safety only requires that a member never grants a request that it should deny, and other checks verify that. A member
that wrongly denies or ignores a request violates no invariant at that moment, but can later block an election or cut
off another member. These checks catch such a bug when it happens, rather than only when the cluster stalls.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.core.raft.events import SnapshotReceived
from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from huton.core.raft.state import RaftState
from huton.core.raft.types import Index, NodeId, Role, Term
from huton.core.replica import Event, Receive, Send
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_check import Check
from huton.sim.reference_quorum import voter_sets
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class OnlyCandidatesRequestVotes(Check):
    """A member requests votes for a term only if it is a voter and is a candidate in that term."""

    name = "candidate-asks"
    source = "Raft paper §5.2"
    sent_types = (RequestVote,)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        assert member.replica is not None
        assert isinstance(send.message, RequestVote)
        state, term = member.replica.raft.state, send.message.term
        if state.role is not Role.CANDIDATE or state.current_term != term:
            raise self.violation(
                f"{member.name} requests votes for term {term}, but is a {state.role.value} in term "
                f"{state.current_term}"
            )
        if not _may_be_elected(self.run_state, state):
            raise self.violation(f"{member.name} requests votes, but is not a voter")


class VoterCampaigns(Check):
    """A member whose election timer expires campaigns if it is a voter, or was one before an uncommitted change."""

    name = "candidate-asks"
    source = "Raft thesis §4.2.2"
    sent_types = (PreVote,)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        assert member.replica is not None
        state = member.replica.raft.state
        # A non-voter sends PreVotes too, but stays a follower.
        if state.role is Role.FOLLOWER and _may_be_elected(self.run_state, state):
            raise self.violation(f"{member.name} does not campaign, although it may be the only electable member")


def _may_be_elected(run_state: RunState, state: RaftState) -> bool:
    """Return whether a member is a voter in its committed configuration or in a later one."""
    configurations = run_state.active_configurations(state)
    return any(state.id in voters for configuration in configurations for voters in voter_sets(configuration))


class PreVoteWon(Check):
    """A member requests votes for a term only after a quorum has granted its latest PreVote for that term."""

    name = "pre-voted"
    source = "Raft thesis §9.6"
    sent_types = (PreVote, RequestVote)
    received_types = (PreVoteReply,)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per member, the peers that granted its PreVote, and for which term.
        self._pre_votes: dict[str, dict[NodeId, Term]] = {}

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        self._record_pre_vote(member, event)

    def _record_pre_vote(self, member: SimMember, event: Event | None) -> None:
        if isinstance(event, Receive) and isinstance(event.message, PreVoteReply) and event.message.granted:
            granted = self._pre_votes.setdefault(member.name, {})
            # A delayed reply must not override a newer one.
            granted[event.sender] = max(event.message.term, granted.get(event.sender, event.message.term))

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        if isinstance(send.message, PreVote):
            self._pre_votes[member.name] = {}
            return
        assert isinstance(send.message, RequestVote)
        # The engine reports a sent message before the event that caused it.
        self._record_pre_vote(member, self.run_state.event)
        term = send.message.term
        granted = [self.world.names[id] for id, when in self._pre_votes.get(member.name, {}).items() if when == term]
        if not send.message.handed_over and not self.has_quorum(member, granted):
            raise self.violation(
                f"{member.name} requests votes for term {term}, but only {granted} granted its PreVote"
            )


class NewerTermAdopted(Check):
    """A member adopts a newer term that it sees in a leader's message or in a reply."""

    name = "term-learnt"
    source = "Raft paper, Figure 2, Rules for Servers, All Servers"
    received_types = (AppendEntries, AppendEntriesReply, PreVoteReply, RequestVoteReply)

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        message = event.message
        term = message.term  # type: ignore[union-attr]  # every type in received_types has a term
        if term > state.current_term:
            if isinstance(message, PreVoteReply) and message.granted:
                return  # A granted PreVote carries this member's proposed term.
            raise self.violation(f"{member.name} receives term {term}, but stays in term {state.current_term}")


class StaleTermRejected(Check):
    """If a request has an older term, the member replies with the current term, so that a stale leader steps down."""

    name = "term-told"
    source = "Raft paper, Figure 2, both RPCs, receiver 1"
    received_types = (AppendEntries, RequestVote)

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        term = event.message.term  # type: ignore[union-attr]  # both types have a term
        # A reply that waits for a disk sync is sent later, or never if the process crashes.
        if term >= state.current_term or not state.durability.hard_state_durable:
            return
        replies = self.run_state.messages_to(event.sender)
        if not any(isinstance(reply, AppendEntriesReply | RequestVoteReply) for reply in replies):
            sender = self.world.names[event.sender]
            raise self.violation(
                f"{member.name} is in term {state.current_term}, but does not reject {sender}'s request from "
                f"term {term}"
            )


class RejectionHintHelps(Check):
    """A follower that rejects entries names an index at which the logs may still match, so that the leader backs up."""

    name = "tail-replaced"
    source = "Raft paper §5.3"
    sent_types = (AppendEntriesReply,)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        assert member.replica is not None
        reply = send.message
        assert isinstance(reply, AppendEntriesReply)
        if not reply.success and reply.hint_index > max(reply.index, member.replica.raft.state.log.base_index):
            raise self.violation(
                f"{member.name} rejects the entries after {reply.index}, but suggests index {reply.hint_index}"
            )


class AckOnlyMatched(Check):
    """A follower acknowledges an entry only if it knows that the entry matches the leader's log or is committed."""

    name = "ack-heard"
    source = "Raft paper §5.3"
    sent_types = (AppendEntriesReply,)
    received_types = (AppendEntries,)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per member and term, the index up to which the member's log matches the leader's.
        self._matched: dict[tuple[str, Term], int] = {}

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        message = event.message
        assert isinstance(message, AppendEntries)
        if message.term != state.current_term:
            return
        key, first = (member.name, message.term), message.prev_log_index
        matched, end = self._matched.get(key, 0), first + len(message.entries)
        if end <= matched:
            return
        # A member with a full disk may have accepted only a prefix of the entries.
        for last in range(end, max(first - 1, matched), -1):
            term = message.entries[last - first - 1].term if last > first else message.prev_log_term
            if state.log.term_at(Index(last)) == term:
                self._matched[key] = last
                return

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if state.current_term != previous.term and state.role is Role.FOLLOWER:
            # The member will acknowledge all entries up to state.matched once they are on disk.
            matched = max(self._matched.get((member.name, state.current_term), 0), state.commit_index)
            if isinstance(event, SnapshotReceived):
                matched = max(matched, event.snapshot.index)
            if state.matched > matched:
                raise self.violation(
                    f"{member.name} assumes that its log matches the new leader's up to {state.matched}, but has "
                    f"verified it only up to {matched}"
                )

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        reply = send.message
        assert isinstance(reply, AppendEntriesReply)
        if reply.success and reply.index > self._matched.get((member.name, reply.term), 0):
            assert member.replica is not None
            event = self.run_state.event
            message = event.message if isinstance(event, Receive) else None
            # The engine reports a reply before the message that caused it.
            now = message.prev_log_index + len(message.entries) if isinstance(message, AppendEntries) else 0
            if reply.index > max(now, member.replica.raft.state.commit_index):
                raise self.violation(
                    f"{member.name} acknowledges entry {reply.index} without matching it against the leader of "
                    f"term {reply.term}"
                )
