"""Count and log the peer messages that the replica rejects as invalid."""

from __future__ import annotations

from typing import Final

from huton._util.system.loggers import get_logger
from huton.core.raft.effects import MessageRefused
from huton.core.raft.types import NodeId

log = get_logger("huton.node")

LOGGED_MAX: Final = 256
"""The maximum number of (sender, reason) pairs that are remembered to suppress duplicate log lines."""


class RefusedMessages:
    """The invalid peer messages rejected since startup.

    Attributes:
        count: the number of rejected messages.
    """

    def __init__(self) -> None:
        self.count = 0
        # The first rejected message for each sender and reason.
        self._logged: dict[tuple[NodeId, str], MessageRefused] = {}

    def add(self, refused: MessageRefused) -> None:
        """Count the rejected message, and log it if it is the first with this sender and reason.

        Later ones are not logged, because the sender may keep repeating the message.
        """
        self.count += 1
        if len(self._logged) >= LOGGED_MAX:
            self._logged.clear()
        if self._logged.setdefault((refused.sender, refused.reason), refused) is refused:
            log.error(
                "rejected an invalid message from member %s: %s (invalid value: %d). That member's memory or "
                "disk may be corrupt",
                *(refused.sender, refused.reason, refused.number),
            )
