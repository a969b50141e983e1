"""Check Raft's voting rules.

A member must sync each vote to disk before sending it, and must vote at most once per term. It must grant its vote if
and only if Raft requires it to.

The checks derive the expected decision from the messages that a member received. They do not trust the member's own
record of its vote or of its contact with a leader.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.core.raft.events import PeerRestarted, PeerUnreachable, SnapshotReceived
from huton.core.raft.messages import AppendEntries, PreVote, PreVoteReply, RequestVote, RequestVoteReply
from huton.core.raft.state import RaftState
from huton.core.raft.types import HardState, NodeId, RecoveredState, Role, Snapshot, Term
from huton.core.replica import Event, Receive, Send
from huton.core.statemachine import StateReader
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_check import Check
from huton.sim.reference_quorum import is_quorum
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class VoteDurable(Check):
    """A member syncs its vote before sending it. A candidate also syncs its own vote and its log before campaigning."""

    name = "vote-durable"
    source = "rules R1 and R2"
    sent_types = (RequestVote, RequestVoteReply)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        message, durable = send.message, member.storage.durable_hard_state
        if isinstance(message, RequestVoteReply):
            if message.granted:
                self._check(member, message.term, send.to, durable)
            return
        assert isinstance(message, RequestVote)
        self._check(member, message.term, member.storage.identity.node_id, durable)
        if not member.storage.has_durable_entry(message.last_log_index, message.last_log_term):
            raise self.violation(f"{member.name} campaigns with entries that are not on its disk")

    def _check(self, member: SimMember, term: Term, candidate: NodeId, durable: HardState) -> None:
        if durable.term == term and durable.voted_for != candidate:
            raise self.violation(f"{member.name} votes for {candidate} in term {term} before the vote is on its disk")


class VoteOnce(Check):
    """A member votes for at most one candidate per term, first come first served, and never loses that vote."""

    name = "vote-once"
    source = "Raft paper §5.2"
    sent_types = (RequestVote, RequestVoteReply)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        message = send.message
        if isinstance(message, RequestVote):
            candidate = member.storage.identity.node_id
        elif isinstance(message, RequestVoteReply) and message.granted:
            candidate = send.to
        else:
            return
        earlier = self.run_state.votes.setdefault((member.name, message.term), candidate)
        if earlier != candidate:
            raise self.violation(
                f"{member.name} votes for {candidate} in term {message.term} after voting for {earlier}"
            )

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if state.current_term == previous.term and previous.voted_for not in (None, state.voted_for):
            raise self.violation(f"{member.name} forgets its vote for {previous.voted_for} in term {previous.term}")

    def on_disk_rollback(self, member: SimMember, hard_state: HardState) -> None:
        votes = self.run_state.votes
        for name, term in [*votes]:
            forgotten = term > hard_state.term or (term == hard_state.term and hard_state.voted_for is None)
            if name == member.name and forgotten:
                del votes[name, term]

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._compare(member, recovered.hard_state)

    def on_snapshot_restore(self, member: SimMember, snapshot: Snapshot, state: StateReader) -> None:
        self._compare(member, member.storage.durable_hard_state)

    def _compare(self, member: SimMember, hard_state: HardState) -> None:
        cast = self.run_state.votes.get((member.name, hard_state.term))
        if cast not in (None, hard_state.voted_for):
            raise self.violation(
                f"{member.name} voted for {cast} in term {hard_state.term}, but that vote is missing from its disk"
            )


class ElectedByQuorum(Check):
    """A candidate becomes leader only with votes from a quorum in that term. Its own vote counts only once synced."""

    name = "elected"
    source = "Raft paper §5.2"
    received_types = (RequestVoteReply,)

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        if state.role is Role.CANDIDATE and state.votes.get(event.sender):
            voter, term = self.world.names[event.sender], state.current_term
            if self.run_state.votes.get((voter, term)) != member.storage.identity.node_id:
                raise self.violation(f"{member.name} counts a vote from {voter} in term {term} that was never cast")

    def on_elected(self, member: SimMember, state: RaftState) -> None:
        term, id, votes = state.current_term, member.storage.identity.node_id, self.run_state.votes
        self_vote = member.storage.durable_hard_state == HardState(term, id)
        others = [name for name in self.world.members if name != member.name and votes.get((name, term)) == id]
        if not is_quorum(state.configuration, [self.world.ids[name] for name in others] + [id] * self_vote):
            raise self.violation(
                f"{member.name} becomes leader of term {term} without a quorum: it has the votes of {others} "
                "and at most its own"
            )


class VoteDecision(Check):
    """A member grants a vote or PreVote if and only if Raft requires it, given the messages that it has received.

    - A member that has not voted in a term must vote for a candidate with an up-to-date log.
    - A member that has recently heard from a leader, and is still connected to that leader, denies PreVotes. That
      member also ignores a candidate's newer term, and does not campaign.
    - If two voters send each other PreVotes, only the voter with the longer log continues. If their logs are equal, the
      voter with the lower id continues.
    """

    name = "vote-due"
    source = "Raft paper, Figure 2, RequestVote, receiver 2; thesis §4.2.3 and §9.6"
    sent_types = (PreVote,)
    received_types = (AppendEntries, PreVote, RequestVote)
    event_types = (SnapshotReceived, PeerUnreachable, PeerRestarted)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per member, the term of the leader that it last heard from, and the member's clock at that time.
        self._leader_contact: dict[str, tuple[Term, int]] = {}
        # Per member, the latest term in which it voted, and the candidate.
        self._votes: dict[str, tuple[Term, NodeId]] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._leader_contact.pop(member.name, None)
        # A vote that was not yet on disk was never sent.
        self._votes.pop(member.name, None)
        if recovered.hard_state.voted_for is not None:
            self._votes[member.name] = recovered.hard_state.term, recovered.hard_state.voted_for

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        if state.current_term != previous.term and state.role is not Role.FOLLOWER and state.voted_for is not None:
            self._votes[member.name] = state.current_term, state.voted_for

    def on_event(
        self, member: SimMember, state: RaftState, event: SnapshotReceived | PeerUnreachable | PeerRestarted
    ) -> None:
        if isinstance(event, PeerUnreachable | PeerRestarted):
            if event.peer == state.leader and member.name in self._leader_contact:
                # The member still knows the leader of this term, and votes for no other candidate in it.
                self._leader_contact[member.name] = (
                    state.current_term,
                    member.now() - self.world.options.election_timeout_ns,
                )
            elif self.has_leader_contact(member, state.current_term) and not state.has_recent_leader(member.now()):
                lost = self.world.names[event.peer]
                raise self.violation(
                    f"{member.name} abandons its leader after losing the connection to another peer, {lost}"
                )
        elif event.term == state.current_term:
            self._leader_contact[member.name] = event.term, member.now()

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        assert member.replica is not None
        term = member.replica.raft.state.current_term
        if self.has_leader_contact(member, term):
            raise self.violation(f"{member.name} campaigns while in contact with the leader of term {term}")

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        message = event.message
        if type(message) is AppendEntries:
            if message.term == state.current_term:
                self._leader_contact[member.name] = message.term, member.now()
            return
        log = state.log
        if isinstance(message, PreVote):
            up_to_date = (message.last_log_term, message.last_log_index) >= (log.last_term, log.last_index)
            self._check_pre_vote(member, state, event.sender, message, up_to_date=up_to_date)
        elif isinstance(message, RequestVote) and self._check_term_adopted(member, state, message):
            up_to_date = (message.last_log_term, message.last_log_index) >= (log.last_term, log.last_index)
            self._check_vote(member, state, event.sender, message, up_to_date=up_to_date)

    def has_leader_contact(self, member: SimMember, term: Term) -> bool:
        """Return whether *member* has recently heard from the leader of *term*."""
        contact = self._leader_contact.get(member.name)
        silence = self.world.options.silence_ns
        return contact is not None and contact[0] == term and member.now() - contact[1] < silence

    def _check_pre_vote(
        self, member: SimMember, state: RaftState, candidate: NodeId, message: PreVote, *, up_to_date: bool
    ) -> None:
        has_contact = state.role is Role.LEADER or self.has_leader_contact(member, state.current_term)
        should_grant = up_to_date and not has_contact and message.term > state.current_term
        replies = self.run_state.messages_to(candidate)
        if should_grant != any(isinstance(reply, PreVoteReply) and reply.granted for reply in replies):
            verb, name = "denies" if should_grant else "grants", self.world.names[candidate]
            raise self.violation(
                f"{member.name} wrongly {verb} {name}'s PreVote for term {message.term}: it must grant exactly if "
                f"that term is newer than its own ({state.current_term}), the candidate's log is up to date "
                f"({up_to_date}), and it has no leader contact (leader contact: {has_contact})"
            )
        before = self.run_state.previous
        if should_grant and before is not None and before.role is Role.PRE_CANDIDATE:
            equal = (message.last_log_term, message.last_log_index) == (state.log.last_term, state.log.last_index)
            continues = candidate not in state.voters or (equal and state.id < candidate)
            if continues != (state.role is Role.PRE_CANDIDATE):
                verb, name = "yields to" if continues else "does not yield to", self.world.names[candidate]
                raise self.violation(
                    f"{member.name} {verb} pre-candidate {name}, against the rule for simultaneous PreVotes: yield "
                    "exactly to a voter with a more up-to-date log, or with an equal log and a lower node id"
                )

    def _check_term_adopted(self, member: SimMember, state: RaftState, message: RequestVote) -> bool:
        """Return whether *member* is now in the term of *message*.

        If the message has a newer term, also check that the member has adopted that term. A leader, or a member in
        contact with the leader, is expected to keep its own term. A leader that was suspended steps down first.
        """
        before = self.run_state.previous
        assert before is not None
        if message.term > before.term:
            steps_down = member.now() > before.suspended_after and state.counts_downtime and not state.keeps_time_alone
            leads = before.role is Role.LEADER and not steps_down
            has_contact = not message.handed_over and (leads or self.has_leader_contact(member, before.term))
            if has_contact == (state.current_term == message.term):
                verb = "adopts" if has_contact else "ignores"
                raise self.violation(
                    f"{member.name} wrongly {verb} term {message.term} (leader contact: {has_contact}): it must adopt "
                    "a vote request's newer term unless it is in contact with a leader"
                )
        return message.term == state.current_term

    def _check_vote(
        self, member: SimMember, state: RaftState, candidate: NodeId, message: RequestVote, *, up_to_date: bool
    ) -> None:
        term, name = message.term, self.world.names[candidate]
        vote = self._votes.get(member.name)
        grants = state.voted_for == candidate
        if vote is None or vote[0] != term:
            has_leader = self._leader_contact.get(member.name, (0, 0))[0] == term
            # If the member already knows this term's leader, either decision is fine: the vote cannot elect a second
            # leader.
            if grants != up_to_date and not has_leader:
                verb = "votes for" if grants else "denies its vote to"
                raise self.violation(
                    f"{member.name} wrongly {verb} {name} in term {term} (candidate's log up to date: {up_to_date})"
                )
            if grants:
                self._votes[member.name] = term, candidate
        elif grants != (vote[1] == candidate):
            raise self.violation(
                f"{member.name} already voted for {vote[1]} in term {term}, but "
                f"{'votes for' if grants else 'denies its vote to'} {name}"
            )
        if state.durability.hard_state_durable:
            replies = self.run_state.messages_to(candidate)
            granted = any(isinstance(reply, RequestVoteReply) and reply.granted for reply in replies)
            if granted != (grants and up_to_date):
                raise self.violation(
                    f"{member.name} replies granted={granted} to {name} in term {term}, but its own state has "
                    f"granted={grants} (candidate's log up to date: {up_to_date}); it must grant exactly if both hold"
                )
