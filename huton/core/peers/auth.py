"""Peer authentication with a shared secret and an allowlist of member names.

The secret is never sent. The dialer and the acceptor each generate a nonce. Each handshake message is then signed with
a MAC over both nonces, the sender's role (dialer or acceptor) and the message. So a message cannot be replayed on
another connection, reflected or modified in transit. See docs/internals/formats.md, "HANDSHAKE", for the message
layout.
"""

from __future__ import annotations

import enum
import hmac
from collections.abc import Callable, Iterable
from typing import Final

from huton.core.peers.connection import PeerConnection
from huton.core.raft.types import NodeId
from huton.core.wire.handshake import (
    NONCE_BYTES,
    Challenge,
    Hello,
    Refusal,
    SignedHandshake,
    decode_handshake,
    encode_handshake,
    member_name,
)
from huton.errors import FrameError, NotCertified


class HandshakeSide(enum.Enum):
    """The role of a node in a handshake. The values are part of the MAC input."""

    DIALER = b"dials"
    ACCEPTOR = b"answers"


class PeerAuth:
    """Checks that peers know the shared secret and have an allowed name.

    Args:
        secret: the shared secret; None if none is required.
        allowed_names: the allowed member names; empty allows any name.
        member_san: a DNS name that each peer's certificate must contain; None if none is required.
        refuses_members: refuse every other node, because the clients need a secret and the members have none.
        randbytes: returns the given number of random bytes. They must be unique, but need not be secret.
    """

    def __init__(
        self,
        secret: str | None = None,
        allowed_names: Iterable[str] = (),
        *,
        member_san: str | None = None,
        refuses_members: bool = False,
        randbytes: Callable[[int], bytes] = bytes,
    ) -> None:
        self.refuses_members: Final = refuses_members
        self._key: Final = None if secret is None else secret.encode()
        self._allowed_names: Final = frozenset(allowed_names)
        self._member_san: Final = member_san
        self._randbytes = randbytes

    @property
    def has_secret(self) -> bool:
        """Whether peers must prove that they know the shared secret."""
        return self._key is not None

    def allows(self, node: NodeId) -> bool:
        """Return whether the allowlist of member names permits the name of *node*."""
        return not self._allowed_names or member_name(node) in self._allowed_names

    def check_name(self, node: NodeId) -> None:
        """Check that the allowlist of member names permits the name of *node*.

        Raises:
            NotCertified: the name is not on the allowlist.
        """
        if not self.allows(node):
            raise NotCertified(f"{member_name(node)!r} is not an allowed member name (allow_members=)")

    def check_member_san(self, connection: PeerConnection, node: NodeId) -> None:
        """Check that the certificate that *node* presented on *connection* is one for members.

        Raises:
            NotCertified: the certificate lacks the DNS name that marks a member's certificate.
        """
        required = self._member_san
        if required is not None and required.lower() not in map(str.lower, connection.certificate_names or ()):
            raise NotCertified(
                f"the certificate of {member_name(node)!r} is not for members: it lacks the DNS name {required} "
                "(member_san=)"
            )

    # ------------------------------------------------------------------ dialer

    def start_handshake(self, connection: PeerConnection) -> bytes | None:
        """Return the nonce for the first ``Hello`` on an outgoing *connection*; None if no shared secret is set."""
        if self._key is None:
            return None
        connection.nonces = (self._new_nonce(), b"")
        return connection.nonces[0]

    def handle_challenge(self, connection: PeerConnection, challenge: Challenge) -> None:
        """Record the acceptor's nonce.

        Raises:
            FrameError: this node did not expect a challenge.
        """
        dialer_nonce, acceptor_nonce = connection.nonces
        if not dialer_nonce or acceptor_nonce:
            raise FrameError("received an unexpected authentication challenge")
        connection.nonces = (dialer_nonce, challenge.nonce)

    # ------------------------------------------------------------------ acceptor

    def make_challenge(self, connection: PeerConnection, hello: Hello, me: NodeId) -> Challenge | None:
        """Return the challenge that this node (*me*) sends in reply to an unsigned *hello*; None if no secret is set.

        Raises:
            NotCertified: only one of the two nodes has a secret, or this node refuses all others.
        """
        if self.refuses_members and hello.node != me:
            raise NotCertified(
                "the existing node has credentials for clients, but no secret for members, so it admits none: give "
                "both nodes a cluster key or a peer secret"
            )
        if self._key is None:
            if hello.nonce is None:
                return None
            raise NotCertified(
                f"{hello.node} has a secret (peer_secret=), but {me} has none: use the same secret on all members"
            )
        if hello.nonce is None:
            raise NotCertified(
                f"{me} has a secret (peer_secret=), but {hello.node} has none: use the same secret on all members"
            )
        connection.nonces = (hello.nonce, self._new_nonce())
        return Challenge(connection.nonces[1])

    # ------------------------------------------------------------------ both sides

    def seal(self, connection: PeerConnection, side: HandshakeSide, message: Hello | Refusal) -> SignedHandshake:
        """Sign the handshake *message* with the shared secret. *side* says whether this node dialled or accepted."""
        data = encode_handshake(message)
        return SignedHandshake(data, self._mac(side, connection, data))

    def unseal(self, connection: PeerConnection, side: HandshakeSide, sealed: SignedHandshake) -> Hello | Refusal:
        """Verify *sealed*, mark *connection* as authenticated and return the message. *side* is the peer's role.

        Raises:
            NotCertified: the peer has a different secret.
            FrameError: the message is unexpected or malformed.
        """
        if self._key is None or not all(connection.nonces):
            raise FrameError("received an unexpected signed handshake")
        if not hmac.compare_digest(sealed.mac, self._mac(side, connection, sealed.said)):
            raise NotCertified(
                "the two nodes have different secrets (peer_secret=): use the same secret on all members"
            )
        connection.is_authenticated = True
        message = decode_handshake(sealed.said)
        if not isinstance(message, Hello | Refusal):
            raise FrameError(f"expected a signed Hello or Refusal, got a {type(message).__name__}")
        return message

    def _new_nonce(self) -> bytes:
        """Return a new nonce that cannot be predicted without the secret."""
        assert self._key is not None
        return hmac.digest(self._key, b"huton nonce:" + self._randbytes(NONCE_BYTES), "sha256")[:NONCE_BYTES]

    def _mac(self, side: HandshakeSide, connection: PeerConnection, message: bytes) -> bytes:
        assert self._key is not None
        return hmac.digest(self._key, b"huton " + side.value + b":" + b"".join(connection.nonces) + message, "sha256")
