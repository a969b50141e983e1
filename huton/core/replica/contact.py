"""Whether a member is in contact with its cluster.

A member is *in contact* if it has recently heard from a leader or, as the leader, from a majority. A member without
contact receives no new entries, so it ends its watch streams and its clients move to another member.

Heartbeats alone are not enough. A follower may hear them but get no entries, for example because its replies are lost,
its disk is full, or it needs a snapshot. It loses contact if it stays behind the leader without committing anything.
"""

from __future__ import annotations

from typing import Final

from huton.core.raft import Raft
from huton.core.raft.messages import AppendEntries
from huton.core.raft.quorum import acknowledged_by_majority
from huton.core.raft.types import LEADER, Index

TIMEOUT_NS_MIN: Final = 3_000_000_000


class ContactTracker:
    """Tracks when a member last heard from its cluster, by inspecting the member's Raft core *raft*.

    All times use the clock that is passed to ``Replica.step``.

    Attributes:
        timeout_ns: how long the member still counts as in contact after the last message. This covers the longest wait
            for a silent leader plus one split vote, so an ordinary election does not interrupt contact.
        is_always_in_contact: set for a sole member that only serves reads, and so never becomes the leader.
    """

    def __init__(self, raft: Raft) -> None:
        config = raft.config
        self.timeout_ns: Final = max(TIMEOUT_NS_MIN, 2 * config.silence_ns + 3 * config.election_timeout_ns)
        self.is_always_in_contact = False
        self._raft = raft
        self._last_contact_at: int | None = None
        # The commit index at which the member was last behind its leader, and when it first knew that.
        self._behind_index: Index | None = None
        self._behind_since = 0

    def is_in_contact(self, now: int) -> bool:
        """Return whether, at time *now*, the member has recently heard from its cluster.

        The result is False for a member that has just started.
        """
        return now < self.expiry(now)

    def expiry(self, now: int) -> int:
        """Return the time at which the member loses contact, unless it hears from its cluster again.

        If contact is already lost, the result is *now* or earlier.
        """
        silence = self.silence_ns(now)
        if silence is None:
            return now
        if self._behind_index == self._raft.commit_index:
            silence = max(silence, now - self._behind_since)
        return now - silence + self.timeout_ns

    def on_append_entries(self, now: int, message: AppendEntries) -> None:
        """Record whether the member is behind its leader, after the Raft core has handled *message*."""
        if message.term != self._raft.current_term:
            return
        commit_index = self._raft.commit_index
        if message.leader_commit <= commit_index:
            self._behind_index = None
        elif self._behind_index != commit_index:
            self._behind_index, self._behind_since = commit_index, now

    def silence_ns(self, now: int) -> int | None:
        """Return how long ago the member last heard from its cluster, or None if it has heard nothing since startup."""
        raft = self._raft
        if raft.role is LEADER and raft.quorums == ((raft.config.id,),):
            return 0
        if self.is_always_in_contact:
            return 0
        contact_at = self._latest_contact()
        return None if contact_at is None else now - contact_at

    def record(self) -> None:
        """Save the time of the last contact with the cluster.

        Call this before the Raft core steps down or loses its connection to the leader, because the core then forgets
        when that contact was.
        """
        raft = self._raft
        self._last_contact_at = self._latest_contact()
        if raft.role is LEADER and raft.stepped_at is not None:
            # The leader times its followers' replies in cluster time.
            replies = {peer: progress.last_contact_at for peer, progress in raft.progress.items()}
            replies[raft.config.id] = raft.cluster_time
            contact_at = raft.stepped_at - (raft.cluster_time - acknowledged_by_majority(raft.quorums, replies, 0))
            if self._last_contact_at is None or contact_at > self._last_contact_at:
                self._last_contact_at = contact_at

    def _latest_contact(self) -> int | None:
        """Return when this member last heard from its cluster.

        This is the time that ``record`` saved or the time of the last message from a leader, whichever is later.
        """
        saved, from_leader = self._last_contact_at, self._raft.leader_contact_at
        return from_leader if from_leader and (saved is None or from_leader > saved) else saved
