"""Let members wait longer for each other while one of them works on a large request.

Some steps cannot pause, such as sending or decoding a large entry, or a garbage collection. Without notice, the silence
would cause an election. The extension affects only timeouts, so it cannot affect safety.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from huton.core.raft import Raft
from huton.core.raft.types import LEADER, NodeId
from huton.core.replica.driver_interface import Effect, Send
from huton.core.wire.forwarding import LONG_WORK_SINCE, LongWork

LARGE_ENTRY_BYTES: Final = 1 << 19
"""Forwarding or proposing an entry above this size is long work."""

EXTENSION_TIMEOUTS: Final = 3
"""The number of election timeouts for which a member may be silent during long work."""

NOTICE_TIMEOUTS: Final = 5
"""The number of election timeouts for which an announcement of long work is valid."""


class TimeoutExtension:
    """Announces long work to the peers of *raft*, and tracks their announcements. *reachable* peers are connected.

    Attributes:
        listener: called with the time whenever any member is known to do long work.
    """

    def __init__(self, raft: Raft, reachable: Mapping[NodeId, None]) -> None:
        self.listener: Callable[[int], None] | None = None
        self._raft = raft
        self._reachable = reachable
        self._noticed_at: int | None = None
        self._announced_at: int | None = None

    def announce(self, now: int, out: list[Effect]) -> None:
        """Tell all members that this one is doing long work, at most once per election timeout."""
        raft = self._raft
        self.on_notice(now)
        is_due = self._announced_at is None or now - self._announced_at >= raft.config.election_timeout_ns
        if is_due and raft.log.configurations.newest.version >= LONG_WORK_SINCE:
            self._announced_at = now
            for peer in raft.peers:
                out.append(Send(peer, LongWork()))

    def on_notice(self, now: int) -> None:
        """Record that a member is doing long work."""
        self._noticed_at = now
        if self.listener is not None:
            self.listener(now)

    def is_active(self, now: int) -> bool:
        """Return whether any member has recently done long work."""
        valid_ns = NOTICE_TIMEOUTS * self._raft.config.election_timeout_ns
        return self._noticed_at is not None and now - self._noticed_at < valid_ns

    def duration_ns(self, now: int) -> int:
        """Return ``Timeout.extension_ns``. A leader whose connection has broken gets none."""
        raft, timeout_ns = self._raft, self._raft.config.election_timeout_ns
        if not self.is_active(now):
            return 0
        return EXTENSION_TIMEOUTS * timeout_ns if raft.role is LEADER or raft.leader in self._reachable else 0
