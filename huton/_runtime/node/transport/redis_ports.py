"""Exchange the addresses of the members' Redis ports, for Sentinel clients.

The addresses are not replicated. A member announces its own while it can serve, so an announcement also shows that the
member is healthy.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton._runtime.eventloop.env import Clock
from huton._runtime.node.transport.connections import PeerTransport
from huton._util.address import Address, parse_address
from huton.core.peers import Peers
from huton.core.raft.types import NodeId
from huton.core.wire.admin import RedisPort
from huton.core.wire.handshake import member_name

ANNOUNCEMENT_TTL_NS: int = 3_000_000_000
"""A member no longer counts as serving if its last announcement is older than this."""


class RedisPorts:
    """The Redis ports of the other members. *get_peers* returns the node's current peer layer and its transport.

    Attributes:
        has_sentinel_clients: whether another member has Sentinel clients, which it may send to this one.
        on_announced: called with the sender's name and address for each announcement.
    """

    def __init__(self, clock: Clock, get_peers: Callable[[], tuple[Peers, PeerTransport]]) -> None:
        self.has_sentinel_clients = False
        self.on_announced: Callable[[str, Address], None] = lambda _name, _address: None
        self._clock: Final = clock
        self._get_peers: Final = get_peers
        self._announced: dict[NodeId, tuple[int, Address]] = {}

    def announce(self, address: Address, *, has_sentinel_clients: bool) -> None:
        """Tell the connected members that this node serves Redis clients at *address*."""
        peers, transport = self._get_peers()
        message = RedisPort(address=str(address), has_sentinel_clients=has_sentinel_clients)
        for member in peers.connected_members():
            transport.send_admin(member, message)

    def receive(self, sender: NodeId, message: RedisPort) -> None:
        """Record the announcement of the member *sender*."""
        self.has_sentinel_clients = self.has_sentinel_clients or message.has_sentinel_clients
        if sender not in self._announced:
            self._announced = self._current()
        address = parse_address(message.address)
        self._announced[sender] = self._clock.now(), address
        self.on_announced(member_name(sender), address)

    def serving(self) -> dict[str, Address]:
        """Return the addresses of the other members that can serve, sorted by name."""
        return {member_name(node): address for node, (_, address) in sorted(self._current().items())}

    def _current(self) -> dict[NodeId, tuple[int, Address]]:
        limit, peers = self._clock.now() - ANNOUNCEMENT_TTL_NS, self._get_peers()[0]
        return {node: each for node, each in self._announced.items() if each[0] > limit and peers.is_reachable(node)}
