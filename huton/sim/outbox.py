"""The ``Outbox`` of a simulated process, and the timer that a driver has for it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from huton.raft.types import NodeId
from huton.replica import Event, Receive, Replica, Submit
from huton.replica.outbox import Outbox
from huton.wire import ForwardWrites, PeerMessage

if TYPE_CHECKING:
    from huton.sim.member import SimMember

__all__ = ["SimOutbox"]

TURN_NS: Final = 500_000
"""With the option ``turns`` every other write begins a turn, which lasts up to so long."""

END_OF_TURN: Final = Submit(())


class SimOutbox:
    """What *replica*, a process of *member*, sends; nothing leaves once that process is over."""

    def __init__(self, member: SimMember, replica: Replica, deliver: Callable[[NodeId, PeerMessage], None]) -> None:
        self._member = member
        self._replica = replica
        self._outbox: Final = Outbox(replica.raft.state, deliver)
        self._timer_is_set = False
        self._thrifty: Final = member.world.options.thrifty
        self._turns: Final = member.world.options.turns
        self._turn = 0
        self._in_turn = False

    def hear(self, event: Event) -> bool:
        """Note what is about to be taken in; return whether requests are to wait for ``more``: see ``Replica.step``."""
        world = self._member.world
        if self._thrifty and isinstance(event, Receive):
            self._outbox.hear(world.now, event.sender, event.message)
        if not self._turns or event is END_OF_TURN:
            return False
        if not self._in_turn and (isinstance(event, Submit) or _forwards_writes(event)):
            self._turn += 1
            length = world.draws.between(-TURN_NS, TURN_NS, "turn", self._member.name, self._member.run, self._turn)
            if length > 0:
                self._in_turn = True
                world.after(length, lambda: self._member.when_awake(self._end_turn))
        return self._in_turn

    def _end_turn(self) -> None:
        if self._member.replica is self._replica:
            self._in_turn = False
            self._member.take(END_OF_TURN)

    def send(self, to: NodeId, message: PeerMessage) -> None:
        self._outbox.send(self._member.world.now, to, message)
        self._set_timer()

    def _set_timer(self) -> None:
        due = None if self._timer_is_set else self._outbox.deadline()
        if due is not None:
            self._timer_is_set = True
            world = self._member.world
            world.after(max(0, due - world.now), lambda: self._member.when_awake(self._release))

    def _release(self) -> None:
        if self._member.replica is self._replica:
            self._timer_is_set = False
            self._outbox.release(self._member.world.now)
            self._set_timer()


def _forwards_writes(event: Event) -> bool:
    return isinstance(event, Receive) and isinstance(event.message, ForwardWrites)
