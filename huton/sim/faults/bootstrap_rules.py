"""The rules for each step of a bootstrap. A node that acts without a reason, or too late, still forms one cluster."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from huton.bootstrap import (
    BootstrapProtocol,
    BootstrapReport,
    BootstrapResponder,
    BootstrapTimeout,
    Effect,
    Event,
    Excluded,
    JoinCluster,
    JoinProtocol,
    MessageReceived,
    PeerSeen,
    Saved,
    SavePromise,
    SendMessage,
)
from huton.bootstrap.protocol import EXCLUDED_TIMEOUT_NS, PROPOSAL_TIMEOUT_NS, decode_promise
from huton.raft.types import Member, NodeId
from huton.sim.violation import require
from huton.storage.interface import Identity
from huton.wire.bootstrap import (
    BootstrapAborted,
    BootstrapDecided,
    BootstrapExcluded,
    BootstrapNotice,
    BootstrapProposal,
    JoinAccepted,
    JoinRefused,
    JoinRequest,
)
from huton.wire.handshake import member_name

__all__ = ["CheckedProcess"]

NON_MEMBER: Final = Member(Identity("stranger", bytes(16)).node_id, "stranger:7420")


class CheckedProcess:
    """Passes events to the state machine *process* of the node *me*. Its methods raise ``BrokenStepRule``."""

    def __init__(
        self, process: BootstrapProtocol | JoinProtocol | BootstrapResponder, me: Member, *, autopilot: bool
    ) -> None:
        self.process: Final = process
        self._me = me
        self._autopilot = autopilot
        self._proposed_at: int | None = None
        self._excluded_at: int | None = None
        self._reports: list[str] = []
        self._drilled: list[object] = []

    def step(self, now: int, event: Event, stored: bytes | None, *, is_writing: bool) -> list[Effect]:
        """Return the effects of *event*. *stored* is the promise on the node's disk."""
        message = event.message if isinstance(event, MessageReceived) else None
        effects: list[Effect] = []
        if isinstance(event, MessageReceived) and (type(message), stored, is_writing) not in self._drilled:
            self._drilled.append((type(message), stored, is_writing))
            effects = self._drill(now, event)
        deadline, is_idle = self.process.deadline(), not (is_writing or effects)
        # The driver replaces a state machine that has ended, so the message is lost.
        if not any(isinstance(effect, JoinCluster) for effect in effects):
            effects += self.process.step(now, event)
        if isinstance(event, BootstrapTimeout):
            require(now < (self.process.deadline() or now + 1), "a timer must act when it is due")
        elif not isinstance(self.process, BootstrapResponder):
            require(self.process.deadline() == deadline, "only a timeout may restart the timer")
        if isinstance(message, BootstrapExcluded) and self._excluded_at is None:
            self._excluded_at = now
        for effect in effects:
            self._check_effect(now, effect, message, is_writing=is_writing)
        if isinstance(self.process, BootstrapProtocol) and is_idle:
            self._check_promise(now, event, None if stored is None else decode_promise(stored), effects)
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

    def _check_effect(self, now: int, effect: Effect, cause: object, *, is_writing: bool) -> None:
        if isinstance(effect, SendMessage):
            require(effect.to != self._me.id, "a node must not send to itself")
            if isinstance(effect.message, BootstrapAborted) and isinstance(cause, BootstrapNotice):
                require(cause.proposer == self._me.id, "only its proposer may abort a proposal")
            elif isinstance(effect.message, BootstrapProposal):
                require(not is_writing, "a proposal must not be repeated while its outcome is written")
            elif isinstance(effect.message, BootstrapNotice) and self._autopilot and is_writing:
                require(not effect.message.known, "a node must not let others go first while it writes")
        elif isinstance(effect, BootstrapReport):
            require(effect.text not in self._reports, "a log message must not be repeated")
            require(not effect.urgent or isinstance(cause, BootstrapExcluded | JoinRefused), "a warning needs a reason")
            self._reports.append(effect.text)
        elif isinstance(effect, Excluded):
            require(now >= (self._excluded_at or now) + EXCLUDED_TIMEOUT_NS, "a node must not give up early")

    def _check_promise(
        self, now: int, event: Event, promise: BootstrapProposal | None, effects: Sequence[Effect]
    ) -> None:
        message, me = event.message if isinstance(event, MessageReceived) else None, self._me.id
        written = [effect.promise for effect in effects if isinstance(effect, SavePromise)]
        if promise is None:
            if isinstance(message, BootstrapProposal) and not self._autopilot:
                require([each and decode_promise(each) for each in written] == [message], "a free node must promise")
        elif promise.proposer == me:
            self._proposed_at = now if isinstance(event, Saved) else self._proposed_at
            is_member = isinstance(event, MessageReceived) and event.sender in [each.id for each in promise.members]
            rival: NodeId | None = message.proposer if isinstance(message, BootstrapNotice) else None
            is_hopeless = is_member and (isinstance(message, BootstrapExcluded) or (rival or me) < me)
            is_old = self._proposed_at is None or now >= self._proposed_at + PROPOSAL_TIMEOUT_NS
            require(not written or is_hopeless or is_old or self._autopilot, "an abort must have a reason")
            is_ended = any(not isinstance(effect, SendMessage | BootstrapReport) for effect in effects)
            require(is_ended or not (is_hopeless or is_old), "a proposal that cannot succeed must be aborted at once")
