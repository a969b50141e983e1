"""All peer connections of one node, as a state machine without I/O: events go in, effects come out.

Each node dials every other node, *sends* on the connection that it dialled, and only receives on connections that it
accepted. So each pair has two connections, one per direction. That is simpler than sharing one: simultaneous dials need
no tie-break, and a broken connection affects only one direction. A node gets replies only after its peer has dialled
back, which Raft tolerates.

An error on a connection closes only that connection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from huton.core.peers.addresses import AddressBook
from huton.core.peers.auth import PeerAuth
from huton.core.peers.connection import PeerConnection
from huton.core.peers.connections import DEFAULT_WARNING_KIND, ConnectionTable
from huton.core.peers.dialer import AddressProbe
from huton.core.peers.driver_interface import Effect, PeerCallbacks, SaveAddresses
from huton.core.peers.identity import IdentityCheck
from huton.core.peers.incoming import UNAUTHENTICATED_MAX, IncomingConnections
from huton.core.peers.outgoing import OutgoingConnections
from huton.core.raft.types import Member, NodeId
from huton.core.wire.admin import AdminMessage, encode_admin
from huton.core.wire.bootstrap import BootstrapMessage, encode_bootstrap
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.frames import FrameKind
from huton.core.wire.handshake import Addresses, Hello, ProcessId, encode_addresses
from huton.core.wire.messages import encode_message

DIAL_BACK_TIMEOUT_NS: int = 5_000_000_000
"""The time within which a peer that this node has reached should connect back."""


class Peers:
    """The entry point of the peer layer: manages all connections between this node and other nodes.

    This class performs no I/O. After each call, the caller must execute the actions ("effects") that ``pop_effects``
    returns, and check ``deadline``. After ``send``, ``send_bootstrap`` and ``on_data``, the caller may skip that check
    if there are no effects. All times are monotonic nanoseconds.

    Args:
        callbacks: the callbacks into the node.
        me: this node's id and address.
        process_id: identifies this process.
        seeds: addresses at which other nodes may be found; may include this node's own.
        address_book: the last known member addresses.
        uniform: returns a random number between two bounds; the only source of randomness.
        now: when the process started.
        unauthenticated_max: the limit on unidentified incoming connections; lower if file descriptors are scarce.
        auth: the peer authentication; by default none.
    """

    def __init__(
        self,
        callbacks: PeerCallbacks,
        me: Member,
        *,
        process_id: ProcessId,
        seeds: Iterable[str],
        address_book: AddressBook,
        uniform: Callable[[float, float], float],
        now: int,
        unauthenticated_max: int = UNAUTHENTICATED_MAX,
        auth: PeerAuth | None = None,
    ) -> None:
        self._callbacks = callbacks
        self._started_at = now
        self._address_book = address_book
        self._connections = ConnectionTable()
        identity = IdentityCheck(
            callbacks, me, process_id=process_id, started_at=now, address_book=address_book, auth=auth or PeerAuth()
        )
        self._outgoing = OutgoingConnections(
            callbacks, identity, self._connections, seeds=seeds, address_book=address_book, uniform=uniform
        )
        self._incoming = IncomingConnections(
            callbacks,
            identity,
            self._connections,
            self._outgoing,
            address_book,
            unauthenticated_max=unauthenticated_max,
        )
        self._links = self._outgoing.links
        self._clone_detector = identity.clone_detector

    # ------------------------------------------------------------------ for the node

    def send(self, to: NodeId, message: PeerMessage) -> None:
        """Send *message* to the peer *to*, directly or through a relay. Delivery is best effort."""
        link = self._links.get(to)
        if link is not None and link.hello is not None and link.connection is not None:
            self._connections.write(link.connection, FrameKind.MESSAGE, encode_message(message))
            self._outgoing.relay.send_on_return_path(to, message)
        else:
            self._outgoing.relay.send(to, message)

    def send_bootstrap(self, to: NodeId, message: BootstrapMessage) -> None:
        """Send a bootstrap *message* if there is a direct link to the peer. Delivery is best effort."""
        link = self._links.get(to)
        if link is not None and link.hello is not None and link.connection is not None:
            self._connections.write(link.connection, FrameKind.BOOTSTRAP, encode_bootstrap(message))

    def send_admin(self, to: NodeId, message: AdminMessage) -> None:
        """Send an admin *message* if there is a direct link to the peer. Delivery is best effort."""
        link = self._links.get(to)
        if link is not None and link.hello is not None and link.connection is not None:
            self._connections.write(link.connection, FrameKind.ADMIN, encode_admin(message))

    def reconcile(self, now: int, members: Iterable[Member]) -> None:
        """Keep an outgoing connection to each of *members*, and disconnect all other nodes.

        The address in each ``Member`` is used only until that peer reports a newer address.
        """
        self._outgoing.reconcile(now, members)

    def set_seeds(self, addresses: Iterable[str]) -> None:
        """Replace the addresses at which other nodes may be found."""
        self._outgoing.set_seeds(addresses)

    def start_startup_check(self, now: int, previous_address: str) -> None:
        """Ask the peers whether this restarted member runs on a duplicate or outdated copy of its data directory.

        If no peer refuses the member for that reason, ``PeerCallbacks.on_admitted`` is called.

        Args:
            previous_address: this node's address before the restart; "" if it is unknown.
        """
        self._outgoing.start_startup_check(now, previous_address)

    def redial_all(self, now: int) -> None:
        """Reconnect to all peers after this node's handshake message (``Hello``) has changed, to send them the new one.

        The change may mean that this node must now reject a peer, for example because the peer belongs to another
        cluster. Such a peer is disconnected when it sends its next frame.
        """
        for link in self._links.values():
            self._outgoing.redial(now, link)

    def connect(self, now: int, to: NodeId, on_failure: Callable[[], None]) -> PeerConnection | None:
        """Open a separate connection to the member *to*, so that a bulk transfer does not delay other messages.

        Returns:
            The connection, or None if *to* is not a peer. After the handshake, this class stops managing the connection
            and hands it to the caller's I/O code with a ``Detach`` action. If the connection fails, *on_failure* is
            called instead.
        """
        return self._outgoing.open_side_channel(now, to, on_failure)

    def probe_address(self, now: int, address: str, on_result: Callable[[Hello | str], None]) -> None:
        """Probe *address*; call *on_result* with the node's ``Hello`` or the reason for the failure."""
        self._outgoing.dial(now, address, AddressProbe(on_result))

    def verify_link(self, now: int, node: NodeId) -> None:
        """Check in the background that the connected *node* still runs, and disconnect it otherwise.

        A connection stays open if the peer hangs, or if its machine vanishes while nothing is being sent.
        """
        self._outgoing.verify_link(now, node)

    def other_clusters(self, now: int) -> tuple[str, ...]:
        """Return the addresses of the nodes of other clusters that the seeds list, or whose seeds list this node."""
        return self._outgoing.other_clusters.addresses(now)

    def is_port_closed(self, now: int) -> bool:
        """Return whether this node reaches peers, but none of them reaches it."""
        reached = [node for node, link in self._links.items() if link.hello is not None]
        if not reached or any(self._connections.incoming_from(node) for node in reached):
            return False
        return now - (self._incoming.last_dialed_at or self._started_at) >= DIAL_BACK_TIMEOUT_NS

    def connected(self) -> tuple[NodeId, ...]:
        """Return the sorted ids of the reachable peers."""
        return tuple(sorted(node for node in self._links if self.is_reachable(node)))

    def connected_members(self) -> list[NodeId]:
        """Return the nodes of this node's cluster that are directly connected."""
        cluster_id = self._callbacks.cluster_id
        return [node for node, link in self._links.items() if link.cluster_connection(cluster_id) is not None]

    def is_reachable(self, node: NodeId) -> bool:
        """Return whether messages can be sent to *node* now."""
        link = self._links.get(node)
        return link is not None and (link.hello is not None or node in self._outgoing.relay)

    def has_admitted(self, hello: Hello) -> bool:
        """Return whether *hello* comes from the same process that this node last accepted for the sending member."""
        return self._clone_detector.is_admitted(hello)

    def address(self, node: NodeId) -> str:
        """Return the last known address of *node*; "" if it is unknown."""
        return self._address_book.lookup(node)

    def failures(self) -> dict[str, str]:
        """Return why the last connection attempt failed, for each unreachable peer and configured peer address."""
        return self._outgoing.failures()

    # ------------------------------------------------------------------ for the driver

    def pop_effects(self) -> list[Effect]:
        """Remove and return the pending I/O actions, which the caller must execute in order."""
        if self._address_book.changed:
            self._gossip_addresses()
        effects, self._connections.effects = self._connections.effects, []
        return effects

    @property
    def connections(self) -> ConnectionTable:
        """The table of open connections, for invariant checks."""
        return self._connections

    def deadline(self) -> int | None:
        """Return when ``on_timeout`` is due, or None."""
        connections = self._connections
        deadlines = (connections.deadline(), connections.warnings.deadline(), self._outgoing.deadline())
        return min((deadline for deadline in deadlines if deadline is not None), default=None)

    def on_timeout(self, now: int) -> None:
        """Handle everything that is due. Call this when ``deadline()`` has passed."""
        for connection in self._connections.overdue(now):
            if connection in self._connections:
                self._connections.warn(now, connection, "the peer did not identify itself in time", "silence")
                self._connections.disconnect(now, connection, "timed out")
        self._connections.warnings.timeout(now)
        self._outgoing.on_timeout(now)

    def on_connected(self, now: int, connection: PeerConnection) -> None:
        """Start the handshake on an outgoing *connection* that has just been established."""
        self._outgoing.on_connected(now, connection)

    def must_wait(self, now: int) -> bool:
        """Return whether too many handshakes are in progress. If so, the caller must delay the next ``accept``."""
        return self._incoming.must_wait(now)

    def accept(self, now: int, remote_host: str = "an unknown address") -> PeerConnection:
        """Register and return an incoming connection from *remote_host*."""
        return self._incoming.accept(now, remote_host)

    def on_data(self, now: int, connection: PeerConnection, data: bytes | bytearray) -> None:
        """Process *data* received on *connection*."""
        connection.reader.feed(data)
        self._connections.dispatch_frames(now, connection)

    def on_closed(self, now: int, connection: PeerConnection, reason: str = "", *, warn: bool = False) -> None:
        """Handle a connection that the peer closed, that broke, or that could not be established.

        Args:
            reason: the system's error message; "" if the peer closed the connection cleanly.
            warn: log a warning, because the problem needs an operator's attention.
        """
        if connection in self._connections:
            if warn:
                self._connections.warn(now, connection, reason)
            elif not reason and connection.reader.buffered:
                self._connections.warn(now, connection, "the peer closed the connection in the middle of a frame")
            self._connections.remove(now, connection, reason or "the peer closed the connection")

    def on_error(self, now: int, connection: PeerConnection, reason: str, kind: str = DEFAULT_WARNING_KIND) -> None:
        """Log a warning and remove *connection*, which failed outside the peer layer.

        Args:
            kind: the log category.
        """
        self._connections.warn(now, connection, reason, kind)
        self._connections.remove(now, connection, reason)

    def _gossip_addresses(self) -> None:
        """Save the changed address book, and send it to all connected members."""
        self._address_book.changed = False
        cluster_id = self._callbacks.cluster_id
        if cluster_id is None:
            return
        self._connections.effects.append(SaveAddresses(self._address_book.encode()))
        payload = encode_addresses(Addresses(self._address_book.gossip_entries()))
        for link in self._links.values():
            connection = link.cluster_connection(cluster_id)
            if connection is not None:
                self._connections.write(connection, FrameKind.ADDRESSES, payload)
