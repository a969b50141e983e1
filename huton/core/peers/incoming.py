"""Incoming peer connections: the acceptor's side of the handshake, and dispatch of received frames."""

from __future__ import annotations

from functools import partial
from typing import Final

from huton._util.text import escape_controls
from huton.core.peers.addresses import AddressBook
from huton.core.peers.auth import HandshakeSide
from huton.core.peers.connection import PeerConnection
from huton.core.peers.connections import ConnectionTable
from huton.core.peers.driver_interface import Detach, PeerCallbacks
from huton.core.peers.eviction import GRACE_NS
from huton.core.peers.handshake import expect_payload, refusal_from_error
from huton.core.peers.identity import IdentityCheck
from huton.core.peers.outgoing import OutgoingConnections
from huton.core.peers.unauthenticated import UnauthenticatedPool
from huton.core.raft.messages import PreVote
from huton.core.raft.types import NodeId
from huton.core.wire.admin import decode_admin
from huton.core.wire.bootstrap import decode_bootstrap
from huton.core.wire.frames import FRAME_BYTES_MAX, Frame, FrameKind
from huton.core.wire.handshake import (
    Hello,
    Refusal,
    RefusalReason,
    SignedHandshake,
    decode_addresses,
    decode_handshake,
    encode_handshake,
)
from huton.core.wire.messages import decode_message
from huton.core.wire.relay import ReachablePeers, decode_relay
from huton.errors import FrameError, NotCertified, RemoteError, WrongCluster

_MESSAGE: Final = FrameKind.MESSAGE
"""A cached enum member, for a hot path."""

UNAUTHENTICATED_MAX: Final = 2_048
"""The maximum number of connections that have not identified themselves yet. See ``huton.core.peers.eviction``."""

NON_MEMBERS_MAX: Final = 64
"""The maximum number of connections from non-members that have completed the handshake.

Such nodes want to join or bootstrap a cluster. At the limit, a new connection evicts the oldest.
"""

CONNECTIONS_PER_NODE_MAX: Final = 8
"""The maximum number of incoming connections from one node. At the limit, a new connection evicts the oldest.

A node needs one connection for messages and one for a snapshot.
"""

HANDSHAKE_TIMEOUT_NS: Final = 5_000_000_000
"""The timeout for the whole handshake, including TLS. Partial progress does not extend it."""

MEMBER_ONLY_FRAMES: Final = (FrameKind.ADDRESSES, FrameKind.RELAY, FrameKind.ADMIN)
"""The kinds of frame that only members may send, in addition to Raft messages."""

NON_MEMBER_WARNING: Final = (
    "ignoring its messages, because neither this node nor a known member lists it as a member; "
    "if it is one, add its address to this node's peers="
)


class IncomingConnections:
    """The incoming peer connections of one node.

    Args:
        callbacks: the callbacks into the node.
        identity: builds and checks ``Hello`` messages.
        connections: the table of all connections.
        outgoing: the node's outgoing connections.
        address_book: the member addresses.
        unauthenticated_max: the limit on connections whose peers are not yet identified.

    Attributes:
        last_dialed_at: when another node last began a handshake with this one, or None.
    """

    def __init__(
        self,
        callbacks: PeerCallbacks,
        identity: IdentityCheck,
        connections: ConnectionTable,
        outgoing: OutgoingConnections,
        address_book: AddressBook,
        *,
        unauthenticated_max: int,
    ) -> None:
        self.last_dialed_at: int | None = None
        self._callbacks = callbacks
        self._identity = identity
        self._clone_detector = identity.clone_detector
        self._trusted = identity.trusted
        self._auth = identity.auth
        self._connections = connections
        self._outgoing = outgoing
        self._address_book = address_book
        # The connection on which each peer sends messages. A new connection replaces the old one, which would otherwise
        # stay open forever after the peer's machine vanished.
        self._senders: dict[NodeId, PeerConnection] = {}
        self._unauthenticated = UnauthenticatedPool(connections, unauthenticated_max, GRACE_NS)
        self._non_members = UnauthenticatedPool(connections, min(NON_MEMBERS_MAX, unauthenticated_max), grace_ns=0)

    def must_wait(self, now: int) -> bool:
        """Return whether too many handshakes are in progress. If so, the caller must delay the next ``accept``."""
        return self._unauthenticated.must_wait(now)

    def accept(self, now: int, remote_host: str) -> PeerConnection:
        """Register and return an incoming connection from *remote_host*."""
        connection = PeerConnection("", now + HANDSHAKE_TIMEOUT_NS, remote_host)
        connection.frame_handler = partial(self._handle_hello, connection)
        self._connections.accept(connection)
        self._unauthenticated.add(now, connection)
        return connection

    # ------------------------------------------------------------------ the handshake

    def _handle_hello(self, connection: PeerConnection, now: int, frame: Frame) -> None:
        """Handle a handshake frame, and accept or reject the dialer.

        Raises:
            RemoteError: the dialer is rejected, or the frame is not a ``Hello``.
        """
        if frame.kind is FrameKind.CLIENT:
            self._unauthenticated.remove(connection)
            self._connections.detach(Detach(connection, first_frame=frame))
            return
        hello = self._authenticate_hello(connection, frame)
        if hello is None:
            return
        me = self._identity.me.id
        if hello.node != me:
            self.last_dialed_at = now
        try:
            self._identity.check_incoming(now, connection, hello)
        except RemoteError as error:
            # A dialer that expects a particular node may only have an outdated address.
            if isinstance(error, WrongCluster) and hello.expected is None and self._callbacks.cluster_id is not None:
                self._outgoing.other_clusters.record(now, hello.address)
            self._send_handshake_reply(connection, refusal_from_error(error))
            raise
        if hello.expected not in (None, me):
            text = f"the node at this address is {me}, not {hello.expected}"
            self._send_handshake_reply(connection, Refusal(RefusalReason.NOT_EXPECTED, text))
            raise RemoteError(text)
        self._unauthenticated.remove(connection)
        if not self._is_member(hello):
            self._non_members.add(now, connection)
        previous_address = self._clone_detector.previous_address(hello)
        if previous_address is None:
            self._complete_handshake(now, connection, hello)
        else:
            connection.frame_handler = None
            self._outgoing.probe_liveness(
                now, hello.node, previous_address, partial(self._on_liveness_result, connection, hello)
            )

    def _is_member(self, hello: Hello) -> bool:
        """Return whether the sender of *hello* is a trusted member of this node's cluster."""
        cluster_id = self._callbacks.cluster_id
        return cluster_id is not None and cluster_id == hello.cluster_id and self._trusted.is_trusted(hello.node)

    def _authenticate_hello(self, connection: PeerConnection, frame: Frame) -> Hello | None:
        """Return the dialer's ``Hello``, or send a challenge and return None if it must authenticate first.

        Raises:
            RemoteError: authentication failed, or the frame is not a ``Hello``.
        """
        message = decode_handshake(expect_payload(frame, FrameKind.HANDSHAKE))
        try:
            hello = (
                self._auth.unseal(connection, HandshakeSide.DIALER, message)
                if isinstance(message, SignedHandshake)
                else message
            )
            if not isinstance(hello, Hello):
                raise FrameError(f"expected a Hello to start the handshake, got a {type(hello).__name__}")
            # The address is not validated yet, so it may contain any text.
            connection.label = f"{hello.node} ({escape_controls(hello.address)})"
            if connection.is_authenticated:
                return hello
            challenge = self._auth.make_challenge(connection, hello, self._identity.me.id)
        except NotCertified as error:
            self._send_handshake_reply(connection, refusal_from_error(error))
            raise
        if challenge is None:
            return hello
        self._connections.write(connection, FrameKind.HANDSHAKE, encode_handshake(challenge))
        return None

    def _send_handshake_reply(self, connection: PeerConnection, message: Hello | Refusal) -> None:
        """Send this node's ``Hello`` or a refusal. The message is signed only if the peer has authenticated."""
        reply = self._auth.seal(connection, HandshakeSide.ACCEPTOR, message) if connection.is_authenticated else message
        self._connections.write(connection, FrameKind.HANDSHAKE, encode_handshake(reply))

    def _on_liveness_result(self, connection: PeerConnection, hello: Hello, now: int, other: Hello | None) -> None:
        """Resume the handshake with a restarted peer, after checking whether its previous process is still running.

        *hello* is the handshake message from the new process. *other* is the reply to a probe of the previous process's
        address, or None if there was no reply.
        """
        if connection not in self._connections:
            return
        try:
            self._identity.resolve_peer_clone(hello, other)
        except RemoteError as error:
            self._send_handshake_reply(connection, refusal_from_error(error))
            self._connections.warn(now, connection, error)
            self._connections.disconnect(now, connection, str(error))
            return
        self._complete_handshake(now, connection, hello)
        self._connections.dispatch_frames(now, connection)

    def _complete_handshake(self, now: int, connection: PeerConnection, hello: Hello) -> None:
        """Reply to *hello*, and register its sender."""
        self._send_handshake_reply(connection, self._identity.make_hello(now, None, to=hello))
        connection.deadline = None
        if hello.node == self._identity.me.id:
            self._connections.finish(connection)
            return
        self._record_process(now, hello)
        self._outgoing.observe_hello(now, hello)
        self._callbacks.on_handshake(hello)
        if hello.expected is None:
            self._connections.finish(connection)
            return
        connection.sender = hello.node
        for older in self._connections.incoming_from(hello.node)[:-CONNECTIONS_PER_NODE_MAX]:
            self._connections.disconnect(now, older, "the peer opened too many newer connections")
        if hello.cluster_id is not None:
            connection.reader.payload_bytes_max = FRAME_BYTES_MAX
        connection.frame_handler = partial(self._handle_first_frame, connection, hello)

    def _record_process(self, now: int, hello: Hello) -> None:
        """Record the process and the address of the peer that sent *hello*. Close old connections after a restart."""
        is_new = self._clone_detector.is_new_process(hello)
        link = self._outgoing.links.get(hello.node)
        if link is None and not is_new:
            return  # An unknown node; there is nothing to record.
        self._clone_detector.admit(hello)
        if is_new:
            self._outgoing.on_process_replaced(now, hello.node)
        if link is None:
            # This node has no outgoing connection to the sender now, but had one earlier and may need one again.
            return
        process = hello.run
        starts, takes_over = (0, False) if process is None else (process.starts, is_new and process.takes_over)
        moved = self._address_book.record_self_reported(hello.node, hello.address, starts, takes_over=takes_over)
        # An attempt that is older than the process may wait for its predecessor, which will never reply.
        is_stale = process is not None and link.dialed_at < now - process.age_ns
        if is_new or ((moved or is_stale) and link.hello is None):
            self._outgoing.redial(now, link)
        else:
            self._outgoing.dial_link(now, link)

    # ------------------------------------------------------------------ received frames

    def _handle_first_frame(self, connection: PeerConnection, hello: Hello, now: int, frame: Frame) -> None:
        """Use the first frame after the handshake to tell a snapshot connection from a message connection.

        Raises:
            RemoteError: the peer violated the protocol.
        """
        if frame.kind is FrameKind.SNAPSHOT:
            if hello.cluster_id is None or self._callbacks.cluster_id != hello.cluster_id:
                raise WrongCluster("received a snapshot from another cluster")
            self._connections.detach(Detach(connection, hello.node, frame))
            return
        self._connections.disconnect(now, self._senders.get(hello.node), "the peer switched to another connection")
        self._senders = {node: existing for node, existing in self._senders.items() if existing in self._connections}
        self._senders[hello.node] = connection
        connection.frame_handler = partial(self._handle_untrusted_frame, connection, hello)
        connection.frame_handler(now, frame)

    def _handle_untrusted_frame(self, connection: PeerConnection, hello: Hello, now: int, frame: Frame) -> None:
        """Handle a frame from a peer that is not yet known to be a member.

        Raises:
            RemoteError: the peer violated the protocol.
        """
        if frame.kind is FrameKind.BOOTSTRAP:
            self._callbacks.receive_bootstrap(hello.node, decode_bootstrap(frame.payload))
        elif hello.cluster_id is None:
            raise RemoteError("a node that belongs to no cluster sent a message that only members may send")
        elif self._callbacks.cluster_id != hello.cluster_id:
            if self._callbacks.cluster_id is not None:
                raise WrongCluster("the peer does not belong to the cluster that this node bootstrapped")
            # This node has no cluster yet: the sender finished bootstrap first. Drop the frame; Raft retransmits.
        elif self._trusted.is_trusted(hello.node):
            self._non_members.remove(connection)
            connection.frame_handler = partial(self._handle_member_frame, hello.node)
            connection.frame_handler(now, frame)
        else:
            self._handle_non_member_frame(now, connection, hello.node, frame)

    def _handle_non_member_frame(self, now: int, connection: PeerConnection, sender: NodeId, frame: Frame) -> None:
        """Ignore a frame from a non-member, unless it is a ``PreVote``, which changes no state.

        Pre-votes are answered because a removed member keeps sending them until a reply tells it that it was removed.

        Raises:
            RemoteError: the peer violated the protocol.
        """
        if frame.kind not in MEMBER_ONLY_FRAMES:
            message = decode_message(expect_payload(frame, FrameKind.MESSAGE))
            if isinstance(message, PreVote):
                self._callbacks.receive(sender, message)
                return
        self._connections.warn(now, connection, NON_MEMBER_WARNING, "a message from a non-member")

    def _handle_member_frame(self, sender: NodeId, now: int, frame: Frame) -> None:
        """Dispatch a frame from the member *sender*.

        Raises:
            RemoteError: the peer violated the protocol.
        """
        if frame.kind is _MESSAGE:
            message = decode_message(frame.payload)
            self._clone_detector.observe(sender, message)
            self._outgoing.relay.record_path(sender, None)
            self._callbacks.receive(sender, message)
        elif frame.kind is FrameKind.BOOTSTRAP:
            self._callbacks.receive_bootstrap(sender, decode_bootstrap(frame.payload))
        elif frame.kind is FrameKind.ADDRESSES:
            self._outgoing.merge_addresses(now, sender, decode_addresses(frame.payload).located)
        elif frame.kind is FrameKind.RELAY:
            self._handle_relay_frame(sender, frame)
        elif frame.kind is FrameKind.ADMIN:
            self._callbacks.receive_admin(sender, decode_admin(frame.payload))
        else:
            expect_payload(frame, _MESSAGE)  # Raises FrameError.

    def _handle_relay_frame(self, sender: NodeId, frame: Frame) -> None:
        """Handle a RELAY frame, which is used to route messages between members that have no direct connection.

        The frame either lists the peers that *sender* can reach, or carries a message to deliver or forward.

        Raises:
            RemoteError: the peer violated the protocol.
        """
        route = decode_relay(frame.payload)
        if isinstance(route, ReachablePeers):
            self._outgoing.relay.handle_reachable(sender, route)
        elif route.target != self._identity.me.id:
            self._outgoing.relay.forward(sender, route, frame.payload)
        elif self._trusted.is_trusted(route.source):
            self._outgoing.relay.record_path(route.source, sender)
            # Do not use a relayed message to detect copied data directories. This node does not know which process sent
            # the message, and the last handshake with that member may be older than the message.
            self._callbacks.receive(route.source, decode_message(route.message))
