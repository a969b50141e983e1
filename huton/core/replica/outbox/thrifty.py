"""Thrifty replication: delay and batch AppendEntries for followers outside the fastest quorum.

To commit an entry or to confirm its leadership, the leader only needs replies from the fastest majority. With
sequential requests, the other followers would still wake and sync for each request, and the leader would process their
replies. To save that work, the leader marks a follower as *delayed* if its last reply arrived after a majority had
already replied. Messages to a delayed follower are held and sent in batches.

If one of the fast followers fails or slows down, one request takes up to ``FLUSH_INTERVAL_NS`` longer. A delayed
follower then takes its place in the quorum. The delay is safe, because the network may also delay or lose messages
(rule D5 in docs/internals/disk.md).

The term *thrifty* comes from the Paxos literature.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.core.raft import Raft
from huton.core.raft.messages import AppendEntries, AppendEntriesReply, Stored
from huton.core.raft.progress import Progress
from huton.core.raft.quorum import acknowledged_by_majority
from huton.core.raft.types import Entry, Index, NodeId
from huton.core.wire.forwarding import ForwardReads, ForwardWrites, PeerMessage

APPEND_DELAY_NS: Final = 5_000_000
"""When the leader batches messages for a follower, it holds the first message for at least this long."""

FLUSH_INTERVAL_NS: Final = 20_000_000
"""Under continuous load, the leader holds a follower's batched messages until this long after the previous flush."""

EARLY_FLUSH_NS: Final = 2_000_000
"""How long before their deadline the leader may send the messages that it has delayed for batching.

The leader only sends them early if it has just sent a ``Stored`` message, because it is then idle until the next
write.
"""

HELD_BYTES_MAX: int = 16 << 10
"""The maximum bytes of entries that the leader holds back to batch them for one follower.

The limit ensures that a follower that is catching up is never delayed.
"""

REQUESTER_PRIORITY_NS: Final = 100_000_000
"""After a follower forwards a request, the leader does not delay its entries for this long. The follower's callers are
waiting for it to apply those entries.
"""


class ThriftySender:
    """A filter for the leader's outgoing messages that delays AppendEntries to followers outside the fastest quorum.

    Invariant: when a follower is marked as delayed, the leader and the undelayed followers form a majority.

    Args:
        raft: the Raft core; read-only.
        send: tries to deliver a message.
        on_commit_sent: called with a follower and the commit index that its delayed entries now carry.

    Attributes:
        deadline: when to call ``flush_due``; None while nothing is held.
    """

    def __init__(
        self, raft: Raft, send: Callable[[NodeId, PeerMessage], None], on_commit_sent: Callable[[NodeId, int], None]
    ) -> None:
        self._raft = raft
        self._on_commit_sent = on_commit_sent
        self._send = send
        self._delayed_peers: dict[NodeId, None] = {}
        self._forwarded_at: dict[NodeId, int] = {}
        self._rounds: dict[NodeId, int] = {}
        self._held: dict[NodeId, list[AppendEntries]] = {}
        self._held_bytes: dict[NodeId, int] = {}
        self._term = raft.current_term
        self._flushed_at = -FLUSH_INTERVAL_NS
        self.deadline: int | None = None

    def observe(self, now: int, sender: NodeId, message: object) -> None:
        """Learn from a message how fast the follower *sender* replies. Call this before the Raft core handles it."""
        raft = self._raft
        progress = raft.progress.get(sender)
        if progress is None:
            return
        if type(message) is AppendEntriesReply:
            is_announced = progress.match_index < message.index <= raft.announced_durable_index
            if message.success and is_announced and raft.pending_read_round is None:
                # A follower that commits its forwarded writes itself may delay its reply. Another follower that replies
                # earlier is therefore not necessarily faster.
                if message.index <= raft.commit_index and not (
                    sender in self._delayed_peers or self._has_forwarded_recently(now, sender)
                ):
                    self._mark_delayed(sender)
            elif _is_needed(raft, progress, message):
                self._delayed_peers.pop(sender, None)
            elif sender not in self._delayed_peers and _advances_progress(progress, message):
                self._mark_delayed(sender)
        elif isinstance(message, (ForwardWrites, ForwardReads)):
            self._forwarded_at[sender] = now

    def _has_forwarded_recently(self, now: int, peer: NodeId) -> bool:
        return peer in self._forwarded_at and now - self._forwarded_at[peer] < REQUESTER_PRIORITY_NS

    def _mark_delayed(self, peer: NodeId) -> None:
        """Mark *peer* as a slow follower, whose messages the leader delays and batches.

        A follower is slow if a quorum replied before it did. The leader and the undelayed followers must still form a
        quorum.
        """
        if not self._has_quorum_without(peer):
            self._delayed_peers.clear()
        if self._has_quorum_without(peer):
            self._delayed_peers[peer] = None

    def _has_quorum_without(self, peer: NodeId) -> bool:
        raft = self._raft
        others = {other: 1 for other in raft.progress if other != peer and other not in self._delayed_peers}
        others[raft.config.id] = 1
        return bool(acknowledged_by_majority(raft.quorums, others, 0))

    def send(self, now: int, to: NodeId, message: PeerMessage) -> None:
        """Hold *message* for a later batch, or send it now, after any messages that are held for the same peer."""
        if type(message) is AppendEntries and self._can_delay(now, to, message):
            held = self._held.setdefault(to, [])
            if held and not held[-1].entries:
                held.pop()  # The new message supersedes this empty one.
            held.append(message)
            if self.deadline is None:
                self.deadline = max(now + APPEND_DELAY_NS, self._flushed_at + FLUSH_INTERVAL_NS)
            return
        if to in self._held:
            self._flush(to)
        self._send(to, message)
        if type(message) is Stored and self.deadline is not None and self.deadline <= now + EARLY_FLUSH_NS:
            self._flush_all(now)

    def _can_delay(self, now: int, to: NodeId, message: AppendEntries) -> bool:
        if message.term != self._term:
            self._term = message.term
            self._delayed_peers.clear()
            self._forwarded_at.clear()
            self._rounds.clear()
        before, self._rounds[to] = self._rounds.get(to), message.round
        if to not in self._delayed_peers:
            return False
        if not message.entries:
            # Hold an empty message only if it starts a new round of leadership confirmation. Heartbeats must be on
            # time, and commit updates were already delayed.
            return message.round != before
        if self._has_forwarded_recently(now, to):
            return False
        size = self._held_bytes.get(to, 0)
        for entry in message.entries:
            size += len(entry.data)
        if size > HELD_BYTES_MAX:
            return False
        self._held_bytes[to] = size
        return True

    def flush_due(self, now: int) -> None:
        """Send the delayed messages if their deadline has passed."""
        if self.deadline is not None and self.deadline <= now:
            self._flush_all(now)

    def _flush_all(self, now: int) -> None:
        self._flushed_at = now
        for to in tuple(self._held):
            self._flush(to)

    def _flush(self, to: NodeId) -> None:
        self._held_bytes.pop(to, None)
        messages, raft = _merge_appends(self._held.pop(to)), self._raft
        last = messages[-1]
        if last.entries and last.leader_commit < raft.commit_index and last.term == raft.current_term:
            # The entries were committed while they waited, and the follower can apply them without a second message.
            messages[-1] = _join(last, last, last.entries, raft.commit_index)
            self._on_commit_sent(to, raft.commit_index)
        for message in messages:
            self._send(to, message)
        if not self._held:
            self.deadline = None


def _merge_appends(messages: list[AppendEntries]) -> list[AppendEntries]:
    """Merge *messages* into one AppendEntries if they are consecutive; otherwise return them unchanged."""
    if len(messages) == 1:
        return messages
    first, last = messages[0], messages[-1]
    entries: list[Entry] = []
    for message in messages:
        if message.term != first.term or message.prev_log_index != first.prev_log_index + len(entries):
            return messages
        entries += message.entries
    return [_join(first, last, tuple(entries), last.leader_commit)]


def _join(first: AppendEntries, last: AppendEntries, entries: tuple[Entry, ...], commit: Index) -> AppendEntries:
    return AppendEntries(
        term=first.term,
        prev_log_index=first.prev_log_index,
        prev_log_term=first.prev_log_term,
        leader_commit=commit,
        round=last.round,
        entries=entries,
        stamp=last.stamp,
    )


def _advances_progress(progress: Progress, reply: AppendEntriesReply) -> bool:
    """Return whether *reply* acknowledges new entries or a new round of leadership confirmation.

    Only such replies show how fast the follower is; a reply to a plain heartbeat does not.
    """
    return reply.index > progress.match_index or reply.round > progress.round_acknowledged


def _is_needed(raft: Raft, progress: Progress, reply: AppendEntriesReply) -> bool:
    """Return whether the leader needs *reply* to commit an entry, to confirm reads, or to finish a log probe."""
    if not reply.success or reply.index > max(raft.commit_index, progress.match_index):
        return True
    read_round = raft.pending_read_round
    return read_round is not None and reply.round >= read_round > progress.round_acknowledged
