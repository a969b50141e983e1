"""A bounded set of accepted connections that are not known to belong to members. When full, it evicts the oldest."""

from __future__ import annotations

from huton.core.peers.connection import PeerConnection
from huton.core.peers.connections import ConnectionTable
from huton.core.peers.eviction import EVICTION_WARNING_KIND, PendingConnections


class UnauthenticatedPool:
    """Accepted connections that are not known to belong to members.

    Args:
        connections: the table of all connections.
        capacity: the maximum number of connections in the pool.
        grace_ns: how long a new connection is safe from being closed to make room, unless the port is flooded.
    """

    def __init__(self, connections: ConnectionTable, capacity: int, grace_ns: int) -> None:
        self._connections = connections
        self._pending: PendingConnections[PeerConnection] = PendingConnections(lambda: capacity, grace_ns)

    def must_wait(self, now: int) -> bool:
        """Return whether the pool is full and all its connections are too new to be closed to make room."""
        if self._pending.must_wait(now):
            self._discard_closed()
        return self._pending.must_wait(now)

    def add(self, now: int, connection: PeerConnection) -> None:
        """Add *connection*, evicting others if necessary."""
        if self._pending.full:
            self._discard_closed()
        for evicted in self._pending.add(now, connection):
            self._connections.warn(now, evicted, "the peer port is full", EVICTION_WARNING_KIND)
            self._connections.disconnect(now, evicted, "evicted by newer connections")

    def remove(self, connection: PeerConnection) -> None:
        """Remove *connection* from the pool."""
        self._pending.discard(connection)

    def _discard_closed(self) -> None:
        still_open = self._connections.open
        for closed in [connection for connection in self._pending if connection not in still_open]:
            self._pending.discard(closed)
