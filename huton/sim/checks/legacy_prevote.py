"""Check the special handling of PreVote rejections from members that run an older version of huton.

An older member rejects all PreVotes for one election timeout after its last contact with the leader. To speed up
failover, a candidate may ignore such a rejection, but only if it has just lost contact with the leader itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.core.raft.events import PeerRestarted, PeerUnreachable, SnapshotReceived
from huton.core.raft.leader_transfer import LEADER_TRANSFER_SINCE
from huton.core.raft.legacy import FAST_FAILOVER_SINCE
from huton.core.raft.messages import AppendEntries, PreVote, PreVoteReply, RequestVoteReply, TimeoutNow
from huton.core.raft.state import RaftState
from huton.core.raft.types import NodeId, RecoveredState, Role, Term
from huton.core.replica import Receive, Send
from huton.core.wire.forwarding import PeerMessage
from huton.sim.base_check import Check
from huton.sim.options import Options
from huton.sim.run_state import RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


def has_legacy_members(options: Options) -> bool:
    """Return whether the run starts with members that run an older version of huton.

    Only in such runs is a candidate allowed to count a PreVote rejection as a grant.
    """
    return LEADER_TRANSFER_SINCE <= options.build_version < FAST_FAILOVER_SINCE


class LegacyPreVote(Check):
    """A member counts an older member's PreVote rejection as a grant only just after losing contact with the leader.

    An older member runs an older version of huton, which rejects all PreVotes for one election timeout after it last
    heard from the leader. The requesting member may override such a rejection only within one election timeout of its
    own last contact with the leader.

    The older member may then deny the real vote too. If that is the first denial that the candidate receives, the
    candidate must ask the older member to start an election instead.
    """

    name = "overruled"
    source = "huton/core/raft/legacy.py"
    sent_types = (PreVote,)
    received_types = (AppendEntries, PreVoteReply, RequestVoteReply, TimeoutNow)
    event_types = (SnapshotReceived, PeerUnreachable, PeerRestarted)

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return has_legacy_members(options)

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per member, the leader that it last heard from, and the member's clock at that time.
        self._leader_contact: dict[str, tuple[NodeId, int]] = {}
        # Per member: the peer whose PreVote rejection the member ignored to become a candidate, and the election's
        # term.
        self._ignored_rejections: dict[str, tuple[NodeId, Term]] = {}

    def on_start(self, member: SimMember, recovered: RecoveredState) -> None:
        self._leader_contact.pop(member.name, None)
        self._ignored_rejections.pop(member.name, None)

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        self._ignored_rejections.pop(member.name, None)  # Each round of pre-votes counts its own replies.

    def on_event(
        self, member: SimMember, state: RaftState, event: SnapshotReceived | PeerUnreachable | PeerRestarted
    ) -> None:
        if not isinstance(event, SnapshotReceived):
            if event.peer == state.leader:
                self._leader_contact.pop(member.name, None)
        elif event.term == state.current_term:
            self._leader_contact[member.name] = event.sender, member.now()

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        message, before = event.message, self.run_state.previous
        assert before is not None
        if isinstance(message, AppendEntries):
            if message.term == state.current_term:
                self._leader_contact[member.name] = event.sender, member.now()
        elif isinstance(message, TimeoutNow):
            if state.current_term > before.term:  # This election needed no pre-votes.
                self._ignored_rejections.pop(member.name, None)
        elif isinstance(message, PreVoteReply):
            if not message.granted and (before.role, before.term) == (Role.PRE_CANDIDATE, message.term):
                self._check_rejection(member, state, event.sender, message)
        elif isinstance(message, RequestVoteReply) and not message.granted and before.role is Role.CANDIDATE:
            was_ignored = self._ignored_rejections.pop(member.name, None) == (event.sender, message.term)
            asked = any(isinstance(sent, TimeoutNow) for sent in self.run_state.messages_to(event.sender))
            if was_ignored and message.term == before.term and not asked:
                name = self.world.names[event.sender]
                raise self.violation(
                    f"{member.name} ignored {name}'s PreVote rejection and was then denied {name}'s vote, but "
                    f"does not send TimeoutNow to {name}"
                )

    def _check_rejection(self, member: SimMember, state: RaftState, voter: NodeId, refusal: PreVoteReply) -> None:
        leader, heard_at = self._leader_contact.get(member.name, (voter, 0))
        if leader == voter:
            self._leader_contact.pop(member.name, None)
        should_ignore = (
            leader != voter
            and member.now() - heard_at < self.world.options.election_timeout_ns
            and refusal.data_version < FAST_FAILOVER_SINCE <= member.build_version
            and state.configuration.version >= LEADER_TRANSFER_SINCE
            and not refusal.removed_at
        )
        if should_ignore != (state.role is Role.CANDIDATE or state.votes.get(voter, False)):
            verb = "respects" if should_ignore else "ignores"
            raise self.violation(
                f"{member.name} wrongly {verb} the PreVote rejection from {self.world.names[voter]} in term "
                f"{refusal.term}"
            )
        if should_ignore:
            self._ignored_rejections[member.name] = voter, Term(refusal.term + 1)
