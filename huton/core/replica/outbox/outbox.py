"""Delay and batch outgoing messages that no request is waiting for. The driver sends all messages through here."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.core.raft import Raft
from huton.core.raft.messages import AppendEntries, AppendEntriesReply
from huton.core.raft.types import LEADER, NodeId
from huton.core.replica.outbox.commit_updates import CommitUpdates
from huton.core.replica.outbox.thrifty import ThriftySender
from huton.core.wire.forwarding import PeerMessage


class Outbox:
    """Delays and batches a leader's outgoing messages. A follower's messages are never delayed.

    The leader's messages pass through two filters: first ``CommitUpdates``, then ``ThriftySender``.

    A follower does not acknowledge a commit update if that would only repeat its last acknowledgement. This happens at
    most once for each log index, so the leader hears from the follower again within two heartbeats.

    Args:
        raft: the Raft core; read-only.
        send: tries to deliver a message.
    """

    def __init__(self, raft: Raft, send: Callable[[NodeId, PeerMessage], None]) -> None:
        self._raft = raft
        self._commit_updates: Final = CommitUpdates(self._send_thrifty)
        self._thrifty: Final = ThriftySender(raft, send, self._commit_updates.record_piggybacked)
        self._last_reply: AppendEntriesReply | None = None
        # The commit index before the commit update that the replica is handling; None for any other message.
        self._commit_before: int | None = None
        self._send = send
        self._now = 0

    def observe(self, now: int, sender: NodeId, message: PeerMessage) -> None:
        """Inspect an incoming message before the replica processes it, for example to learn who replies fastest.

        If the driver never calls this, the outbox only delays commit updates, and drops no acknowledgement.
        """
        if self._raft.role is LEADER:
            self._thrifty.observe(now, sender, message)
            self._commit_updates.reset_timer()
        else:
            is_empty = type(message) is AppendEntries and not message.entries
            self._commit_before = self._raft.commit_index if is_empty else None

    def send(self, now: int, to: NodeId, message: PeerMessage) -> None:
        """Send *message* now, or at the latest by ``deadline``."""
        self._now = now
        if self._raft.role is LEADER or self._commit_updates.deadline is not None or self._thrifty.deadline is not None:
            self._commit_updates.send(now, to, message)
        elif type(message) is not AppendEntriesReply or not self._is_redundant(message):
            self._send(to, message)

    def _is_redundant(self, reply: AppendEntriesReply) -> bool:
        last, before, self._last_reply, self._commit_before = self._last_reply, self._commit_before, reply, None
        return before is not None and before < reply.index == self._raft.commit_index and reply == last

    def _send_thrifty(self, to: NodeId, message: PeerMessage) -> None:
        self._thrifty.send(self._now, to, message)

    def deadline(self) -> int | None:
        """Return when to call ``flush_due``, or None while nothing is held."""
        first, second = self._commit_updates.deadline, self._thrifty.deadline
        return second if first is None or (second is not None and second < first) else first

    def flush_due(self, now: int) -> None:
        """Send the delayed messages whose deadline has passed."""
        self._now = now
        if self._commit_updates.deadline is not None and self._commit_updates.deadline <= now:
            self._commit_updates.flush_due(now)
        if self._thrifty.deadline is not None and self._thrifty.deadline <= now:
            self._thrifty.flush_due(now)
