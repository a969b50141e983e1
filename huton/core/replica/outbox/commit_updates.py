"""Delay commit updates, in the hope that a later message makes them unnecessary.

A *commit update* is an empty AppendEntries that only tells a follower the new commit index. The leader produces one
after each commit. If a client writes sequentially, sending each update at once would wake each follower once more per
write, just as the next write arrives.

The delay is safe, because the network may also delay messages (rule D5 in docs/internals/disk.md). It only affects
reads of a follower's local state. Linearizable reads and forwarded writes do not wait, because the leader's replies to
them carry the commit index.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import NodeId
from huton.core.wire.forwarding import PeerMessage, WriteAnswers

COMMIT_UPDATE_DELAY_NS: Final = 5_000_000
"""How long the leader delays an AppendEntries that only carries a new commit index."""


class CommitUpdates:
    """A filter for outgoing messages that delays any AppendEntries that only carries a new commit index.

    Args:
        send: tries to deliver a message.

    Attributes:
        deadline: when to call ``flush_due``; None while nothing is held.
    """

    def __init__(self, send: Callable[[NodeId, PeerMessage], None]) -> None:
        self._send = send
        # The term, round and commit index last sent to each peer.
        self._last_sent: dict[NodeId, tuple[int, int, int]] = {}
        # The commit index that each peer got in another message, kept until the matching commit update is dropped.
        self._piggybacked: dict[NodeId, int] = {}
        self._held: dict[NodeId, AppendEntries] = {}
        self.deadline: int | None = None

    def send(self, now: int, to: NodeId, message: PeerMessage) -> None:
        """Send *message*, or hold it if it only carries a new commit index.

        A message that is already held for the same peer is sent first, unless *message* supersedes it.
        """
        if type(message) is AppendEntries:
            term, round_, committed = self._last_sent.get(to, (0, 0, 0))
            if not message.entries and (term, round_) == (message.term, message.round):
                if committed < message.leader_commit <= self._piggybacked.pop(to, 0):
                    self._last_sent[to] = (message.term, message.round, message.leader_commit)
                    return
                if message.leader_commit > committed:
                    self._held[to] = message
                    if self.deadline is None:
                        self.deadline = now + COMMIT_UPDATE_DELAY_NS
                    return
            self._last_sent[to] = (message.term, message.round, message.leader_commit)
            self._piggybacked.pop(to, None)
            self._held.pop(to, None)
        elif type(message) is WriteAnswers and message.applied is not None:
            self.record_piggybacked(to, message.applied[0])
        elif to in self._held:
            self._flush(to)
        self._send(to, message)

    def record_piggybacked(self, to: NodeId, committed: int) -> None:
        """Record that another message already tells the peer the commit index *committed*.

        The empty AppendEntries that would only repeat that index is dropped.
        """
        held = self._held.get(to)
        if held is None:
            self._piggybacked[to] = committed
        elif held.leader_commit <= committed:
            del self._held[to]
            self._last_sent[to] = (held.term, held.round, held.leader_commit)

    def reset_timer(self) -> None:
        """Clear the deadline if no message is held, so that the next held message gets the full delay."""
        if not self._held:
            self.deadline = None

    def flush_due(self, now: int) -> None:
        """Send the delayed messages if their deadline has passed."""
        if self.deadline is not None and self.deadline <= now:
            self.deadline = None
            for to in tuple(self._held):
                self._flush(to)

    def _flush(self, to: NodeId) -> None:
        message = self._held.pop(to)
        self._last_sent[to] = (message.term, message.round, message.leader_commit)
        self._send(to, message)
