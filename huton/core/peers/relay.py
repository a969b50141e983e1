"""Relay messages to an unreachable member through other members that can reach it.

A node that has lost only its connection to the leader keeps working: it receives heartbeats, catches up and forwards
client requests. A message passes through at most one relay; snapshots are never relayed. A stalled relay keeps its
connections open, so the sender cannot detect the stall. Each message is therefore sent through all available relays,
and may arrive more than once.

When the network drops packets silently, one node notices the broken connection before the other does. So a node that
receives a relayed message also sends its replies through the relay, even if its direct connection seems to be up.
"""

from __future__ import annotations

from collections.abc import Mapping

from huton.core.peers.connection import PeerConnection
from huton.core.peers.connections import ConnectionTable
from huton.core.peers.dialer import PeerLink
from huton.core.peers.driver_interface import PeerCallbacks
from huton.core.raft.types import NodeId
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.frames import FrameKind
from huton.core.wire.messages import encode_message
from huton.core.wire.relay import ReachablePeers, RelayedMessage, encode_relay


class Relay:
    """Tracks which members can forward messages to each peer that this node cannot reach directly.

    Args:
        me: this node's id.
        callbacks: notified when a peer becomes reachable or unreachable through relays.
        connections: the table of all connections.
        links: the link on which this node sends to each peer.
    """

    def __init__(
        self, me: NodeId, callbacks: PeerCallbacks, connections: ConnectionTable, links: Mapping[NodeId, PeerLink]
    ) -> None:
        self._me = me
        self._callbacks = callbacks
        self._connections = connections
        self._links = links
        self._reachable: dict[NodeId, tuple[NodeId, ...]] = {}
        self._relays: dict[NodeId, tuple[NodeId, ...]] = {}
        # For each peer whose last message was relayed: the member that relayed the message.
        self._last_relay: dict[NodeId, NodeId] = {}

    def __contains__(self, node: object) -> bool:
        return node in self._relays

    # ------------------------------------------------------------------ reachability

    def on_link_changed(self) -> None:
        """Handle a direct connection that came up or went down.

        Tell the peers which nodes this node now reaches directly, and recompute which members can relay to the rest.
        """
        nodes = tuple(node for node, link in self._links.items() if link.hello is not None)
        payload = encode_relay(ReachablePeers(nodes))
        for node in nodes:
            self._write(node, payload)
        self._update_relays()

    def handle_reachable(self, sender: NodeId, reachable: ReachablePeers) -> None:
        """Record the peers that *sender* can reach directly."""
        self._reachable[sender] = reachable.nodes
        self._update_relays()

    def _update_relays(self) -> None:
        relays = {}
        candidates = [node for node in self._links if self._connection(node) is not None]
        for node, link in self._links.items():
            if link.hello is None:
                usable = [via for via in candidates if node in self._reachable.get(via, ())]
                if usable:
                    relays[node] = tuple(usable)
        before, self._relays = self._relays, relays
        for node, link in self._links.items():
            if node in relays and node not in before:
                self._callbacks.on_peer_reachable(node)
            elif node in before and node not in relays and link.hello is None:
                self._callbacks.on_peer_unreachable(node)

    def _connection(self, node: NodeId) -> PeerConnection | None:
        """Return the connection to *node*, provided that *node* is in this cluster."""
        return self._links[node].cluster_connection(self._callbacks.cluster_id)

    # ------------------------------------------------------------------ messages

    def send(self, to: NodeId, message: PeerMessage) -> None:
        """Send *message* through all relays that can reach the peer *to*."""
        relays = self._relays.get(to)
        if relays is not None:
            payload = encode_relay(RelayedMessage(self._me, to, encode_message(message)))
            for via in relays:
                self._write(via, payload)

    def record_path(self, node: NodeId, via: NodeId | None) -> None:
        """Record which member (*via*) relayed the last message from *node*. None means that it came directly."""
        if via is not None:
            self._last_relay[node] = via
        elif node in self._last_relay:
            del self._last_relay[node]

    def send_on_return_path(self, to: NodeId, message: PeerMessage) -> None:
        """Send an extra copy of *message* through the relay that delivered the peer's last message, if any."""
        via = self._last_relay.get(to)
        if via is not None and via in self._links:
            self._write(via, encode_relay(RelayedMessage(self._me, to, encode_message(message))))

    def forward(self, sender: NodeId, relayed: RelayedMessage, payload: bytes) -> None:
        """Forward *payload*, the encoded message *relayed* from *sender*, to its target."""
        if relayed.source == sender and relayed.target in self._links:
            self._write(relayed.target, payload)

    def _write(self, to: NodeId, payload: bytes) -> None:
        connection = self._connection(to)
        if connection is not None:
            self._connections.write(connection, FrameKind.RELAY, payload)
