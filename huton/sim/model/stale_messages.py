"""Choose old messages that arrive at the worst moment: just when their recipient awaits a new one of the same kind.

Random duplicates are mostly heartbeats, and rarely arrive during the few milliseconds of an election.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from huton.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from huton.core.wire.forwarding import ForwardReads, ForwardWrites, PeerMessage, ReadAnswers, WriteAnswers

KEPT_PER_KIND: Final = 3

REPLAYS_MAX: Final = 64
"""The most old messages that a link delivers until its sender sends a new notable one.

An old request can get two replies, and each reply can bring another old request. Without a limit, they would multiply.
"""

REPLY_KINDS: Final[dict[type, type]] = {
    PreVote: PreVoteReply,
    RequestVote: RequestVoteReply,
    AppendEntries: AppendEntriesReply,
    AppendEntriesReply: AppendEntries,
    ForwardWrites: WriteAnswers,
    ForwardReads: ReadAnswers,
}


class MessageHistory:
    """The last notable messages of each kind on a one-way link."""

    def __init__(self) -> None:
        self._kept: dict[type, deque[PeerMessage]] = {}
        self._phases: dict[type, tuple[int, bool]] = {}
        self._replays = 0

    def add(self, message: PeerMessage) -> bool:
        """Remember *message*, and return whether it is notable, that is, not part of steady replication."""
        kind = type(message)
        kept = self._kept.get(kind) or self._kept.setdefault(kind, deque(maxlen=KEPT_PER_KIND))
        if isinstance(message, AppendEntries | AppendEntriesReply):
            phase = message.term, isinstance(message, AppendEntries) or message.success
            if self._phases.get(kind) == phase:
                if isinstance(message, AppendEntriesReply) or message.entries:
                    kept[-1] = message
                return False
            self._phases[kind] = phase
        kept.append(message)
        self._replays = 0
        return True

    def choose_reply(self, request: PeerMessage, kind_draw: int, message_draw: int) -> PeerMessage | None:
        """Return an old message, if there is one. Half of the time, it is of the kind that answers *request*."""
        if not self._kept or self._replays == REPLAYS_MAX:
            return None
        self._replays += 1
        kept = list(self._kept.values())[kind_draw // 2 % len(self._kept)]
        if kind_draw % 2:
            kept = self._kept.get(REPLY_KINDS.get(type(request), object), kept)
        return kept[message_draw % len(kept)]
