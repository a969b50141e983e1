"""Build this node's handshake message (``Hello``), and verify the identity of peers."""

from __future__ import annotations

from typing import Final

import attrs

from huton._util.address import parse_address
from huton.core.peers.addresses import AddressBook
from huton.core.peers.auth import PeerAuth
from huton.core.peers.clone_detection import CloneDetector, must_yield
from huton.core.peers.connection import PeerConnection
from huton.core.peers.driver_interface import PeerCallbacks
from huton.core.peers.trusted_members import TrustedMembers
from huton.core.raft.types import DATA_VERSION, Member, NodeId
from huton.core.wire.handshake import Hello, ProcessId, common_version
from huton.errors import ConfigError, DuplicateMember, OutdatedCopy, RemoteError


class IdentityCheck:
    """The identity checks shared by incoming and outgoing handshakes.

    Args:
        callbacks: the callbacks into the node.
        me: this node's id and address.
        process_id: identifies this process.
        started_at: when this process started.
        address_book: the member addresses.
        auth: the peer authentication.

    Attributes:
        clone_detector: tracks the current process of each member.
        trusted: decides which peers count as members.
        is_refused: whether this node was found to be a clone or an outdated copy, and is stopping.
    """

    def __init__(
        self,
        callbacks: PeerCallbacks,
        me: Member,
        *,
        process_id: ProcessId,
        started_at: int,
        address_book: AddressBook,
        auth: PeerAuth,
    ) -> None:
        self.me: Final = me
        self.auth: Final = auth
        self.clone_detector: Final = CloneDetector(me.id)
        self.trusted: Final = TrustedMembers(callbacks, auth)
        self.is_refused = False
        self._callbacks = callbacks
        self._process_id = process_id
        self._started_at = started_at
        self._address_book = address_book

    def make_hello(self, now: int, expected: NodeId | None, to: Hello | None = None) -> Hello:
        """Return this node's ``Hello``.

        Args:
            expected: the node that is being dialled, or None.
            to: the ``Hello`` that this one replies to, or None if this node is dialling.
        """
        cluster_id = self._callbacks.cluster_id
        knows_cluster = expected is not None if to is None else to.cluster_id == cluster_id
        return Hello(
            cluster_id=cluster_id,
            node=self.me.id,
            expected=expected,
            address=self.me.address,
            run=self.process_id(now),
            standing=self._callbacks.durable_state(),
            located=self._address_book.gossip_entries() if cluster_id is not None and knows_cluster else (),
            data_version=DATA_VERSION,
            upgrade=self._address_book.upgrade if cluster_id is not None and knows_cluster else None,
            joins=self._callbacks.is_joining,
        )

    def process_id(self, now: int) -> ProcessId:
        """Return this process's ``ProcessId``, with ``age_ns`` set to how long the process has been running."""
        return attrs.evolve(self._process_id, age_ns=now - self._started_at)

    def is_me(self, hello: Hello) -> bool:
        """Return whether *hello* came from this process, which happens if the node dials its own address."""
        return hello.node == self.me.id and (hello.run is None or hello.run.draw == self._process_id.draw)

    def check_incoming(self, now: int, connection: PeerConnection, hello: Hello) -> None:
        """Check the *hello* of an incoming connection.

        Raises:
            RemoteError: the peer is rejected. The error is sent to the peer.
        """
        common_version(hello)
        _check_address(hello)
        self._check_name(connection, hello)
        if hello.node != self.me.id:
            self._callbacks.check_hello(hello)
            self._check_durable_state(hello)
        elif not self.is_me(hello):
            if self.auth.refuses_members:
                raise _clone_error(hello, self.me.address)  # The sender has shown no secret, so it cannot take over.
            self.resolve_local_clone(now, hello)

    def _check_name(self, connection: PeerConnection, hello: Hello) -> None:
        """Check the name in *hello* against the peer's certificate and the allowlist.

        Raises:
            NotCertified: the name is rejected.
        """
        connection.check_certificate(hello)
        self.auth.check_member_san(connection, hello.node)
        self.auth.check_name(hello.node)

    def _check_durable_state(self, hello: Hello) -> None:
        lost_state = self.clone_detector.find_lost_state(hello)
        if lost_state is not None and not (hello.run is not None and hello.run.takes_over):
            raise OutdatedCopy(
                f"the data directory of {hello.node} at {hello.address} is an old copy: {lost_state}. Start "
                "the member with its own directory; if that is lost, see docs/operate/backup.md"
            )

    def resolve_local_clone(self, now: int, hello: Hello) -> None:
        """Decide whether this process or another one must stop, because both claim to be the same node.

        *hello* is the handshake message from the other process.

        Raises:
            DuplicateMember: the other process must stop.
        """
        assert hello.run is not None
        if must_yield(hello.run, self.process_id(now)):
            raise _clone_error(hello, self.me.address)
        self.handle_refusal(_clone_error(self.make_hello(now, None), hello.address))

    def handle_refusal(self, error: RemoteError) -> None:
        """Notify the node that a peer refused it with *error*."""
        self.is_refused = self.is_refused or isinstance(error, DuplicateMember | OutdatedCopy)
        self._callbacks.on_refused(error)

    def resolve_peer_clone(self, hello: Hello, other: Hello | None) -> None:
        """Decide which of two processes that claim to be the same member may keep running.

        One process sent *hello*. The other process sent *other*, when this node probed the member's previous address.
        *other* is None if that probe got no reply.

        Raises:
            DuplicateMember: the sender of *hello* is the duplicate and must stop.
        """
        if other is None or other.node != hello.node or other.run is None or hello.run is None:
            return
        if other.run.draw != hello.run.draw and must_yield(hello.run, other.run):
            raise _clone_error(hello, other.address)

    def check_outgoing(self, now: int, connection: PeerConnection, hello: Hello, expected: NodeId | None) -> None:
        """Check the *hello* that was received in reply to dialling *expected*.

        Raises:
            RemoteError: the peer is rejected.
        """
        common_version(hello)
        if expected is not None and hello.node != expected:
            raise RemoteError(f"expected {expected} at this address, found {hello.node}")
        _check_address(hello)
        self._check_name(connection, hello)
        if hello.node != self.me.id:
            self._callbacks.check_hello(hello)
        elif not self.is_me(hello):
            self.resolve_local_clone(now, hello)


def _check_address(hello: Hello) -> None:
    """Check that the address in *hello* is valid, because all members would store and gossip it.

    Raises:
        RemoteError: the address is invalid.
    """
    try:
        parse_address(hello.address, setting="advertise")
    except ConfigError as error:
        raise RemoteError(f"{hello.node} advertises an invalid address: {error}") from None


def _clone_error(hello: Hello, address: str) -> DuplicateMember:
    return DuplicateMember(
        f"{hello.node} at {hello.address} is refused: the same member runs at {address}, so one of "
        "the two data directories is a copy of the other. See docs/operate/backup.md to choose "
        "between them"
    )
