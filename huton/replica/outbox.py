"""What a driver sends its replica's messages through: those that nobody waits for leave a little later, together."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.raft.state import RaftState
from huton.raft.types import NodeId
from huton.replica.commit_notices import CommitNotices
from huton.replica.spares import Spares
from huton.wire import PeerMessage

__all__ = ["Outbox"]


class Outbox:
    """``CommitNotices``, and behind them ``Spares``.

    Args:
        state: of the core, to look at.
        send: tries to deliver a message.

    Attributes:
        spares: has to ``hear`` each message that arrives; or else no follower is spare.
    """

    def __init__(self, state: RaftState, send: Callable[[NodeId, PeerMessage], None]) -> None:
        self.spares: Final = Spares(state, send)
        self._notices: Final = CommitNotices(self._pass_on)
        self._now = 0

    def send(self, now: int, to: NodeId, message: PeerMessage) -> None:
        """Send *message*, now or by ``deadline``."""
        self._now = now
        self._notices.send(now, to, message)

    def _pass_on(self, to: NodeId, message: PeerMessage) -> None:
        self.spares.send(self._now, to, message)

    def deadline(self) -> int | None:
        """Return when ``release`` is due; None while nothing is held back."""
        notices, spares = self._notices.deadline, self.spares.deadline
        return notices if spares is None else spares if notices is None else min(notices, spares)

    def release(self, now: int) -> None:
        """Send what has waited for long enough."""
        self._now = now
        self._notices.release(now)
        self.spares.release(now)
