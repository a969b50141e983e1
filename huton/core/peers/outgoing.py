"""Outgoing peer connections: a persistent link to each peer, and short connections that find or check a node."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import attrs

from huton._util.address import is_address
from huton._util.version import Upgrade
from huton.core.peers.addresses import AddressBook
from huton.core.peers.auth import HandshakeSide
from huton.core.peers.connection import PeerConnection
from huton.core.peers.connections import ConnectionTable
from huton.core.peers.dialer import Backoff, DialPurpose, LivenessProbe, PeerLink, Seed, SideChannel
from huton.core.peers.driver_interface import Detach, PeerCallbacks
from huton.core.peers.handshake import error_from_refusal, expect_payload
from huton.core.peers.identity import IdentityCheck
from huton.core.peers.other_clusters import OtherClusters
from huton.core.peers.relay import Relay
from huton.core.peers.startup_check import StartupCheck
from huton.core.raft.types import Member, NodeId
from huton.core.wire.frames import Frame, FrameKind
from huton.core.wire.handshake import (
    Challenge,
    Hello,
    MemberAddress,
    Refusal,
    SignedHandshake,
    decode_handshake,
    encode_handshake,
    member_name,
)
from huton.errors import FrameError, NotCertified, WrongCluster

DIAL_TIMEOUT_NS: Final = 8_000_000_000
"""The timeout for connecting to another node and completing the handshake."""

LIVENESS_TIMEOUT_NS: Final = 700_000_000
"""The timeout for checking whether a restarted member's previous process is still running.

The restarted member waits at most ``STARTUP_CHECK_TIMEOUT_NS`` for the result, so this timeout must be shorter.
"""


class OutgoingConnections:
    """The outgoing peer connections of one node.

    Args:
        callbacks: the callbacks into the node.
        identity: builds and checks ``Hello`` messages.
        connections: the table of all connections.
        seeds: addresses at which other nodes may be found; may include this node's own.
        address_book: the member addresses.
        uniform: returns a random number between two bounds.

    Attributes:
        links: the persistent connection on which this node sends to each peer.
        relay: forwards messages through other members to peers that cannot be dialled directly.
        startup_check: holds this node back after a restart, until the peers have had a chance to detect that it runs on
            a copy of a data directory.
        other_clusters: where this node has met another cluster.
    """

    def __init__(
        self,
        callbacks: PeerCallbacks,
        identity: IdentityCheck,
        connections: ConnectionTable,
        *,
        seeds: Iterable[str],
        address_book: AddressBook,
        uniform: Callable[[float, float], float],
    ) -> None:
        self.links: Final[dict[NodeId, PeerLink]] = {}
        self.relay: Final = Relay(identity.me.id, callbacks, connections, self.links)
        self.startup_check: Final = StartupCheck()
        self.other_clusters: Final = OtherClusters()
        self._callbacks = callbacks
        self._identity = identity
        self._clone_detector = identity.clone_detector
        self._auth = identity.auth
        self._connections = connections
        self._address_book = address_book
        self._uniform = uniform
        self._seeds: list[Seed] = []
        self.set_seeds(seeds)

    # ------------------------------------------------------------------ links

    def reconcile(self, now: int, members: Iterable[Member]) -> None:
        """Keep an outgoing connection to each of *members*, and disconnect all other nodes. See ``Peers.reconcile``."""
        me = self._identity.me
        wanted = {member.id: member for member in members if member.id != me.id}
        for node in [node for node in self.links if node not in wanted]:
            for connection in (self.links.pop(node).connection, *self._connections.incoming_from(node)):
                # The other node dials again if it has more to send.
                self._connections.disconnect(now, connection, "the node is no longer a peer")
        non_members = [node for node in wanted if not self._callbacks.is_member(node)]
        self._address_book.set_members((me, *wanted.values()), non_members)
        for node in wanted:
            if node not in self.links:
                self.links[node] = PeerLink(node, Backoff(self._uniform), self._on_link_up, self._on_link_down)
                self.dial_link(now, self.links[node])

    def dial_link(self, now: int, link: PeerLink) -> None:
        """Dial a peer, unless a connection exists or is being established."""
        if link.connection is None:
            link.next_dial_at, link.dialed_at = None, now
            link.connection = self.dial(now, self._address_book.lookup(link.expected, link.attempts), link)
            link.attempts += 1

    def redial(self, now: int, link: PeerLink) -> None:
        """Close any existing connection to a peer, and dial it again now."""
        self._connections.disconnect(now, link.connection, "reconnecting")
        self.dial_link(now, link)

    def verify_link(self, now: int, node: NodeId) -> None:
        """Close the connection to *node* unless that peer answers a new one. See ``Peers.verify_link``."""
        link = self.links.get(node)
        if link is not None and link.hello is not None and not link.is_in_doubt:
            link.is_in_doubt = True
            probe = LivenessProbe(node, partial(self._on_link_verified, link, link.connection))
            self.dial(now, self._address_book.lookup(node), probe)

    def _on_link_verified(
        self, link: PeerLink, connection: PeerConnection | None, now: int, hello: Hello | None
    ) -> None:
        link.is_in_doubt = False
        if hello is None:
            self._connections.disconnect(now, connection, "the peer does not answer")

    def _on_link_up(self, now: int, link: PeerLink) -> None:
        assert link.hello is not None
        if not self._clone_detector.is_admitted(link.hello):
            self._clone_detector.admit(link.hello)
        self._connections.report(f"connected to {link.expected} at {link.hello.address}")
        self._callbacks.on_handshake(link.hello)
        self._callbacks.on_peer_reachable(link.expected)
        self.relay.on_link_changed()
        self._record_no_objection(now, link.expected)

    def _on_link_down(self, now: int, link: PeerLink, was_up: bool) -> None:
        if was_up:
            self._connections.report(f"lost the connection to {link.expected}")
            self._callbacks.on_peer_unreachable(link.expected)
            self.relay.on_link_changed()
        self._record_no_objection(now, link.expected)

    def on_process_replaced(self, now: int, node: NodeId) -> None:
        """Close the incoming connections from the previous process of *node*, and report the restart."""
        for older in self._connections.incoming_from(node):
            self._connections.disconnect(now, older, "the peer restarted")
        self._callbacks.on_peer_restarted(node)

    # ------------------------------------------------------------------ probes, seeds and the startup check

    def set_seeds(self, addresses: Iterable[str]) -> None:
        """Look for other nodes at *addresses* from now on."""
        known = {seed.address: seed for seed in self._seeds}
        self._seeds = [
            known.get(address) or Seed(address, Backoff(self._uniform), self._on_seed_hello, self._is_reachable)
            for address in dict.fromkeys(addresses)
        ]

    def probe_liveness(
        self, now: int, node: NodeId, address: str, on_result: Callable[[int, Hello | None], None]
    ) -> None:
        """Check whether *node* is running at *address*; call *on_result* with its ``Hello``, or with None."""
        self.dial(now, address, LivenessProbe(node, on_result), LIVENESS_TIMEOUT_NS)

    def open_side_channel(self, now: int, to: NodeId, on_failure: Callable[[], None]) -> PeerConnection | None:
        """Open a separate connection to the peer *to*, for a bulk transfer. See ``Peers.connect``."""
        return self.dial(now, self._address_book.lookup(to), SideChannel(to, on_failure)) if to in self.links else None

    def start_startup_check(self, now: int, previous_address: str) -> None:
        """Start asking the peers whether this restarted member runs on a copy of its data directory.

        See ``Peers.start_startup_check``.
        """
        me = self._identity.me
        pending = list(self.links)
        if previous_address not in ("", me.address):
            pending.append(me.id)
            self.probe_liveness(now, me.id, previous_address, self._on_previous_address_probed)
        self.startup_check.start(now, pending)
        self.admit_if_ready(now)

    def _on_previous_address_probed(self, now: int, hello: Hello | None) -> None:
        self._record_no_objection(now, self._identity.me.id)

    def _record_no_objection(self, now: int, member: NodeId) -> None:
        """Stop waiting for *member* to approve this node's restart, because *member* has approved or is unreachable."""
        self.startup_check.record_no_objection(member)
        self.admit_if_ready(now)

    def admit_if_ready(self, now: int) -> None:
        """Call ``on_admitted`` once the peers have had their chance to refuse this restarted node, and none has.

        A peer refuses a node that runs on a copy of a member's data directory. The callback is called only once.
        """
        if not self._identity.is_refused and self.startup_check.try_finish(now):
            self._callbacks.on_admitted()

    def _on_seed_hello(self, hello: Hello) -> bool:
        """Handle a ``Hello`` from a configured peer address; return False if this process itself sent it."""
        if self._identity.is_me(hello):
            return False
        if hello.node != self._identity.me.id:
            self._identity.trusted.add_from_seed(hello)
            self._callbacks.on_handshake(hello)
        return True

    def _is_reachable(self, node: NodeId) -> bool:
        link = self.links.get(node)
        return link is not None and link.hello is not None

    def failures(self) -> dict[str, str]:
        """Return why the last connection attempt failed, for each unreachable peer and configured peer address."""
        failures = {}
        for node, link in self.links.items():
            failures[self._address_book.lookup(node)] = (
                f"{member_name(node)} at {self._address_book.lookup(node)}",
                link.failure,
            )
        for seed in self._seeds:
            failures.setdefault(seed.address, (seed.address, seed.failure))
        return {peer: reason for peer, reason in failures.values() if reason}

    # ------------------------------------------------------------------ time

    def deadline(self) -> int | None:
        """Return when ``on_timeout`` is next due, or None if nothing is scheduled.

        It is due when a node must be dialled, or when this restarted node must stop waiting for peers to accept it.
        """
        deadlines = [link.next_dial_at for link in self.links.values()] + [
            seed.next_dial_at for seed in self._seeds if seed.is_needed
        ]
        deadlines.append(self.startup_check.deadline)
        return min((deadline for deadline in deadlines if deadline is not None), default=None)

    def on_timeout(self, now: int) -> None:
        """Dial the peers and configured addresses that are due.

        After a restart, also stop waiting for the peers to accept this node if that wait has timed out.
        """
        for link in self.links.values():
            if link.next_dial_at is not None and link.next_dial_at <= now:
                self.dial_link(now, link)
        for seed in self._seeds:
            if seed.next_dial_at is not None and seed.next_dial_at <= now and seed.is_needed:
                seed.next_dial_at = None
                self.dial(now, seed.address, seed)
        self.admit_if_ready(now)

    # ------------------------------------------------------------------ the handshake

    def dial(self, now: int, address: str, purpose: DialPurpose, timeout_ns: int = DIAL_TIMEOUT_NS) -> PeerConnection:
        """Connect to *address* for *purpose*, and perform the handshake."""
        connection = PeerConnection(address, now + timeout_ns)
        connection.frame_handler = partial(self._handle_handshake_reply, connection, purpose)
        self._connections.dial(connection, purpose)
        return connection

    def on_connected(self, now: int, connection: PeerConnection) -> None:
        """Send this node's ``Hello`` on the newly established *connection*."""
        purpose = self._connections.purpose(connection)
        if purpose is not None:
            hello = self._make_hello(now, connection, purpose)
            nonce = self._auth.start_handshake(connection)
            if nonce is not None:
                hello = attrs.evolve(hello, nonce=nonce)
            self._connections.write(connection, FrameKind.HANDSHAKE, encode_handshake(hello))

    def _make_hello(self, now: int, connection: PeerConnection, purpose: DialPurpose) -> Hello:
        """Return this node's ``Hello`` for *connection*, and record the cluster id that it announces."""
        hello = self._identity.make_hello(now, purpose.expected)
        connection.announced_cluster_id = hello.cluster_id
        return hello

    def _handle_handshake_reply(self, connection: PeerConnection, purpose: DialPurpose, now: int, frame: Frame) -> None:
        """Handle the reply to this node's ``Hello``.

        Raises:
            RemoteError: either node rejects the other.
        """
        message = decode_handshake(expect_payload(frame, FrameKind.HANDSHAKE))
        if isinstance(message, Challenge):
            self._auth.handle_challenge(connection, message)
            sealed = self._auth.seal(connection, HandshakeSide.DIALER, self._make_hello(now, connection, purpose))
            self._connections.write(connection, FrameKind.HANDSHAKE, encode_handshake(sealed))
            return
        hello = (
            self._auth.unseal(connection, HandshakeSide.ACCEPTOR, message)
            if isinstance(message, SignedHandshake)
            else message
        )
        if isinstance(hello, Refusal):
            error = error_from_refusal(hello)
            if connection.is_authenticated or not self._auth.has_secret:
                self._identity.handle_refusal(error)
                if isinstance(error, WrongCluster) and isinstance(purpose, Seed) and connection.announced_cluster_id:
                    self.other_clusters.record(now, connection.address)
            raise error
        if self._auth.has_secret and not connection.is_authenticated:
            raise NotCertified(
                f"{hello.node} did not authenticate, but {self._identity.me.id} requires a secret: start it "
                "with the same peer_secret= as all members"
            )
        self._identity.check_outgoing(now, connection, hello, purpose.expected)
        if isinstance(purpose, PeerLink) and self._clone_detector.is_new_process(hello):
            # The peer will dial this node, and that connection's handshake checks for a copied data directory.
            self._connections.disconnect(now, connection, "the peer restarted and has not reconnected to this node yet")
            return
        connection.deadline = None
        if isinstance(purpose, SideChannel):
            self._connections.detach(Detach(connection))
        elif purpose.on_handshake(now, connection, hello):
            connection.frame_handler = _reject_frame
        else:
            self._connections.finish(connection)
        self.observe_hello(now, hello)

    def observe_hello(self, now: int, hello: Hello) -> None:
        """Record the cluster id in a peer's *hello*. If the peer is in this node's cluster, merge its address list."""
        link = self.links.get(hello.node)
        if link is not None and link.hello is not None and link.hello.cluster_id != hello.cluster_id:
            # The peer has joined a cluster since this node dialled it.
            link.hello = attrs.evolve(link.hello, cluster_id=hello.cluster_id)
            self.relay.on_link_changed()
        if hello.cluster_id is not None and hello.cluster_id == self._callbacks.cluster_id:
            self.merge_addresses(now, hello.node, hello.located, hello.upgrade)

    def merge_addresses(
        self, now: int, sender: NodeId, entries: Iterable[MemberAddress], upgrade: Upgrade | None = None
    ) -> None:
        """If *sender* is a known member, merge the address *entries* and the *upgrade* that it has gossiped."""
        if not self._identity.trusted.record_gossip(sender, entries):
            return
        self._address_book.record_upgrade(upgrade)
        if not self._callbacks.knows_leader:
            self._probe_unknown_members(now, entries)
        for outdated in self._address_book.merge(entries):
            link = self.links.get(outdated.node)
            if link is None or link.hello is not None:
                continue
            if outdated.starts:
                # The gossip shows that the peer has started more often than this node knew, so the peer has restarted.
                # If it is reachable only through another member, no handshake will report that restart.
                self.on_process_replaced(now, outdated.node)
            if self._address_book.lookup(outdated.node, attempt=1) != outdated.address:
                link.attempts = 1  # Try the gossiped address first.
                self.redial(now, link)

    def _probe_unknown_members(self, now: int, entries: Iterable[MemberAddress]) -> None:
        """Contact the members in the gossiped *entries* that this node has no link to.

        This lets the node find its cluster even if all the members that it knows have left.
        """
        for entry in entries:
            if entry.node not in self.links and entry.node != self._identity.me.id and is_address(entry.address):
                self.probe_liveness(now, entry.node, entry.address, self._on_unknown_member_probed)

    def _on_unknown_member_probed(self, now: int, hello: Hello | None) -> None:
        if hello is not None:
            self._callbacks.on_handshake(hello)


def _reject_frame(now: int, frame: Frame) -> None:
    raise FrameError("the peer sent a frame on a one-way connection, on which only this node may send")
