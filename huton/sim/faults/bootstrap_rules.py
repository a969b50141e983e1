"""Check that a bootstrapping node ignores damaged messages, and those of unknown nodes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from huton.core.bootstrap.driver_interface import (
    BootstrapTimeout,
    Effect,
    Event,
    JoinCluster,
    MessageReceived,
    PeerSeen,
)
from huton.core.bootstrap.join import JoinProtocol
from huton.core.bootstrap.protocol import BootstrapProtocol
from huton.core.bootstrap.responder import BootstrapResponder
from huton.core.raft.types import Member
from huton.core.storage.interface import Identity
from huton.core.wire.bootstrap import (
    BootstrapAborted,
    BootstrapDecided,
    BootstrapNotice,
    BootstrapProposal,
    JoinAccepted,
    JoinRequest,
)
from huton.core.wire.handshake import member_name
from huton.sim.violation import require

NON_MEMBER: Final = Member(Identity("stranger", bytes(16)).node_id, "stranger:7420")


class CheckedProcess:
    """Passes events to the state machine *process* of the node *me*. Its methods raise ``BrokenStepRule``."""

    def __init__(
        self, process: BootstrapProtocol | JoinProtocol | BootstrapResponder, me: Member, *, autopilot: bool
    ) -> None:
        self.process: Final = process
        self._me = me
        self._autopilot = autopilot
        self._drilled: list[object] = []

    def step(self, now: int, event: Event, stored: bytes | None, *, is_writing: bool) -> list[Effect]:
        """Return the effects of *event*. *stored* is the promise on the node's disk."""
        effects: list[Effect] = []
        if isinstance(event, MessageReceived) and (type(event.message), stored, is_writing) not in self._drilled:
            self._drilled.append((type(event.message), stored, is_writing))
            effects = self._drill(now, event)
        # The driver replaces a state machine that has ended, so the message is lost.
        if not any(isinstance(effect, JoinCluster) for effect in effects):
            effects += self.process.step(now, event)
        return effects

    def _drill(self, now: int, event: MessageReceived) -> list[Effect]:
        """Deliver damaged copies of *event* ahead of it. Return the effects of the time that has passed."""
        peers = self.process.peers()
        effects = self.process.step(now, MessageReceived(NON_MEMBER.id, BootstrapAborted(cluster_id=bytes(16))))
        early: list[Event] = [BootstrapTimeout()] if now < (self.process.deadline() or 0) else []
        for each in [] if effects else [*early, *self._damaged(event)]:
            require(not self.process.step(now, each), f"{each} must be ignored")
            require(self.process.peers() == peers, f"{each} must not change the peers")
        return effects

    def _damaged(self, event: MessageReceived) -> Iterator[Event]:
        message, me = event.message, self._me
        if not self._autopilot:
            yield PeerSeen(me)
        if isinstance(message, BootstrapProposal | BootstrapAborted | JoinRequest):
            yield MessageReceived(NON_MEMBER.id, message)
        if isinstance(message, BootstrapProposal):
            moved = tuple(attrs.evolve(each, address=NON_MEMBER.address) for each in message.members)
            repeated = (message.members[0], *[me] * max(2, len(message.members) - 1))
            for members in (moved, repeated, (*message.members, NON_MEMBER)):
                yield MessageReceived(event.sender, attrs.evolve(message, members=members))
        elif isinstance(message, BootstrapDecided) and not self._autopilot:
            others = tuple(each for each in message.members if each.id != me.id)
            yield MessageReceived(NON_MEMBER.id, message)
            yield MessageReceived(event.sender, attrs.evolve(message, members=others))
        elif isinstance(message, BootstrapNotice) and not self._autopilot:
            yield MessageReceived(event.sender, attrs.evolve(message, member=NON_MEMBER))
            if isinstance(self.process, BootstrapProtocol):
                namesake = Member(Identity(member_name(me.id), bytes(16)).node_id, NON_MEMBER.address)
                yield PeerSeen(namesake)
                yield MessageReceived(namesake.id, attrs.evolve(message, member=namesake, known=(NON_MEMBER,)))
        elif isinstance(message, JoinAccepted) and self._autopilot:
            yield MessageReceived(event.sender, attrs.evolve(message, cluster_id=bytes(16)))
