"""The ``Outbox`` of a simulated process, and the timer that a driver has for it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from huton.raft.types import NodeId
from huton.replica import Replica
from huton.replica.outbox import Outbox
from huton.wire import PeerMessage

if TYPE_CHECKING:
    from huton.sim.member import SimMember

__all__ = ["SimOutbox"]


class SimOutbox:
    """What *replica*, a process of *member*, sends; nothing leaves once that process is over."""

    def __init__(self, member: SimMember, replica: Replica, deliver: Callable[[NodeId, PeerMessage], None]) -> None:
        self._member = member
        self._replica = replica
        self._outbox: Final = Outbox(replica.raft.state, deliver)
        self._timer_is_set = False

    def hear(self, sender: NodeId, message: PeerMessage) -> None:
        """See ``Spares``."""
        self._outbox.spares.hear(self._member.world.now, sender, message)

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
