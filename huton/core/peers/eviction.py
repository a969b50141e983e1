"""Decide when a listening port closes (evicts) connections that have not authenticated yet. No I/O.

A port allows as many unauthenticated connections as it could serve once they have authenticated. When the port has
reached that limit, it stops accepting until a connection authenticates or the oldest connection has been open for
``GRACE_NS`` and may be evicted. A burst of clients therefore waits in the kernel's backlog, and none is disconnected.

A flood of silent connections would fill that backlog and keep real clients out. So after many recent evictions, the
port stops waiting and evicts the oldest connection for each new one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

GRACE_NS: Final = 1_000_000_000
"""An unauthenticated connection younger than this is evicted only while the port is flooded with connections."""

FLOOD_WINDOW_NS: Final = 30_000_000_000
"""The time window for detecting a connection flood.

A port counts as flooded if its evictions within this window reach half the number of connections that it can hold.
"""

EVICTION_WARNING_KIND: Final = "evicted an unauthenticated connection"
"""The log category for evictions."""


class PendingConnections[T]:
    """The unauthenticated connections of one port. All times are monotonic nanoseconds.

    Args:
        capacity: returns the current maximum number of such connections; at least 1.
        grace_ns: how long a connection is safe from eviction, unless the port is flooded.
    """

    def __init__(self, capacity: Callable[[], int], grace_ns: int = GRACE_NS) -> None:
        self._capacity = capacity
        self._grace_ns = grace_ns
        # Oldest first.
        self._accepted_at: dict[T, int] = {}
        self._evicted_at: deque[int] = deque()

    def __iter__(self) -> Iterator[T]:
        return iter(self._accepted_at)

    @property
    def full(self) -> bool:
        return len(self._accepted_at) >= self._capacity()

    def must_wait(self, now: int) -> bool:
        """Return whether the port has reached its limit of unauthenticated connections and may not close any yet."""
        return self.full and not self._may_evict(now)

    def add(self, now: int, connection: T) -> list[T]:
        """Add *connection*, and return the evicted connections, which the caller must close.

        If the caller adds a connection while ``must_wait`` is true, the port holds more connections than its capacity.
        """
        evicted = []
        while self.full and self._may_evict(now):
            evicted.append(next(iter(self._accepted_at)))
            del self._accepted_at[evicted[-1]]
            self._evicted_at.append(now)
        while len(self._evicted_at) > self._capacity():
            self._evicted_at.popleft()
        self._accepted_at[connection] = now
        return evicted

    def discard(self, connection: T) -> None:
        """Forget *connection*, which has authenticated or closed."""
        self._accepted_at.pop(connection, None)

    def _may_evict(self, now: int) -> bool:
        half = (self._capacity() + 1) // 2
        flooded = len(self._evicted_at) >= half and now - self._evicted_at[-half] < FLOOD_WINDOW_NS
        return flooded or now - next(iter(self._accepted_at.values())) >= self._grace_ns
