"""Check the announcements (``Stored``) that let a follower commit an entry before the leader does.

A mistake here loses a write or serves a stale read only if a crash or a read follows within one round trip. These
checks fail in the step that makes the wrong decision.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.core.raft.messages import Stored
from huton.core.raft.state import RaftState
from huton.core.raft.types import LEADER, Term
from huton.core.replica import Event, Receive, Send
from huton.core.wire.forwarding import ForwardReads, PeerMessage, ReadAnswers
from huton.sim.base_check import Check
from huton.sim.options import Options
from huton.sim.run_state import ObservedRaftState, RunState

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember


class FollowerCommitCheck(Check):
    """A follower relies only on what the leader of its term has announced as durable, and reads cover those entries."""

    name = "follower-commit"
    source = "huton/core/raft/follower_commit.py"
    sent_types = (Stored,)
    received_types = (ForwardReads,)

    @classmethod
    def applies_to(cls, options: Options) -> bool:
        return options.shortcuts

    def __init__(self, world: BaseWorld, run_state: RunState) -> None:
        super().__init__(world, run_state)
        # Per term, the highest index that the leader has announced.
        self._announced: dict[Term, int] = {}

    def on_send(self, member: SimMember, send: Send[PeerMessage]) -> None:
        message = send.message
        assert isinstance(message, Stored)
        self._announced[message.term] = max(self._announced.get(message.term, 0), message.index)

    def on_state_change(self, member: SimMember, state: RaftState, previous: ObservedRaftState, event: Event) -> None:
        announced = self._announced.get(state.current_term, 0)
        if state.leader_durable_index > announced:
            raise self.violation(
                f"{member.name} takes entry {state.leader_durable_index} for durable on the leader of term "
                f"{state.current_term}, which has announced only entries up to {announced}"
            )

    def on_receive(self, member: SimMember, state: RaftState, event: Receive[PeerMessage]) -> None:
        request, announced = event.message, self._announced.get(state.current_term, 0)
        assert isinstance(request, ForwardReads)
        if state.role is not LEADER or announced <= state.commit_index:
            return
        for reply in self.run_state.messages_to(event.sender):
            for id, index in reply.answers if isinstance(reply, ReadAnswers) else ():
                if id in request.requests and index is not None and index < announced:
                    raise self.violation(
                        f"{member.name} confirms a read at index {index}, although a follower may have committed "
                        f"entry {announced}"
                    )
