"""The client's side of a session: assign sequence numbers to writes, and track which have finished."""

from __future__ import annotations

from typing import Final

import attr

RENEW_FACTOR: Final = 4
"""A node stops using a session once the session has been idle for 1/4 of the session timeout, by the local clock.

The margin is needed because sessions expire by the cluster's replicated clock, which follows the leaders' clocks.
Those clocks may run faster than the local clock, but are assumed not to run 4 times as fast.
"""


def decode_session_id(result: bytes) -> int:
    """Return the session id from the result of ``REGISTER_SESSION``.

    This function does not detect a corrupt *result*. It then returns a wrong id, which may belong to another session or
    to none.
    """
    return int.from_bytes(result[:8], "big")


@attr.s(auto_attribs=True)
class ClientSession:
    """The client's view of a session.

    Attributes:
        id: see ``SessionTable``.
        used_at: when the session was last used, on the local clock. This is never later than the time at which its last
            command is known to have been applied.
        last_sequence: the highest sequence number assigned to a write.
        acked_below: all writes with lower sequence numbers have finished.
        pending: the sequence numbers of unfinished writes, ascending.
        remote: whether the client is another process, which sets ``acked_below`` itself. ``pending`` then only holds
            the writes that the client sent to this node.
    """

    id: int
    used_at: int
    last_sequence: int = 0
    acked_below: int = 1
    pending: dict[int, None] = attr.Factory(dict)
    remote: bool = False

    @property
    def oldest_pending(self) -> int:
        """The lowest pending sequence number, or the next one to be assigned if none is pending."""
        # Fast path: a dict is slow to find its first key after many deletions from the front.
        if not self.remote and self.acked_below in self.pending:
            return self.acked_below
        return next(iter(self.pending), self.last_sequence + 1)

    def may_have_expired(self, now: int, idle_ns: int) -> bool:
        """Return whether the session has been idle for long enough that the node should register a new one."""
        return (now - self.used_at) * RENEW_FACTOR >= idle_ns

    def start_write(self) -> int:
        """Assign and return the sequence number for a new write."""
        self.last_sequence += 1
        self.pending[self.last_sequence] = None
        return self.last_sequence

    def finish_write(self, sequence: int) -> None:
        """Record that the caller no longer waits for the write with this *sequence* number."""
        self.pending.pop(sequence, None)
        if not self.remote:
            if sequence == self.acked_below:
                self.acked_below += 1
            self.acked_below = self.oldest_pending
