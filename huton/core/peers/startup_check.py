"""Delay a restarted member's participation in its cluster until the reachable peers have accepted it.

During the handshake, each peer can object that the member runs on a duplicate or outdated copy of its data directory. A
normal start waits only a few milliseconds, even if a peer is stopped, because that peer's machine refuses the
connection at once. The member waits for the full timeout only if a machine does not respond at all.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from huton.core.raft.types import NodeId

STARTUP_CHECK_TIMEOUT_NS: Final = 1_000_000_000
"""How long to wait for members that neither reply nor refuse the connection."""


class StartupCheck:
    """Tracks the members that may still refuse this restarted node for running on a copied data directory.

    Attributes:
        deadline: when the remaining members count as unreachable; None once the check has finished.
    """

    def __init__(self) -> None:
        self.deadline: int | None = None
        self._pending: dict[NodeId, None] = {}

    def start(self, now: int, members: Iterable[NodeId]) -> None:
        """Start waiting for each of *members* to accept or refuse this restarted node."""
        self._pending = dict.fromkeys(members)
        self.deadline = now + STARTUP_CHECK_TIMEOUT_NS

    def record_no_objection(self, member: NodeId) -> None:
        """Stop waiting for *member*, which has accepted this node or is unreachable."""
        self._pending.pop(member, None)

    def try_finish(self, now: int) -> bool:
        """Finish the check if all members have responded or time is up; return whether this call finished it."""
        if self.deadline is None or (self._pending and now < self.deadline):
            return False
        self._pending.clear()
        self.deadline = None
        return True
