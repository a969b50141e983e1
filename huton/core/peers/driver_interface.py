"""The interface between the peer layer, which performs no I/O, and the rest of the node.

It consists of callbacks into the node, and of effects: actions that the peer layer asks the node's I/O code to execute.
"""

from __future__ import annotations

from typing import Protocol

import attrs

from huton.core.peers.connection import PeerConnection
from huton.core.raft.fast_struct import fast_struct
from huton.core.raft.types import NodeId
from huton.core.wire.admin import AdminMessage
from huton.core.wire.bootstrap import BootstrapMessage
from huton.core.wire.forwarding import PeerMessage
from huton.core.wire.frames import Frame
from huton.core.wire.handshake import DurableState, Hello
from huton.errors import RemoteError


class PeerCallbacks(Protocol):
    """The callbacks from the peer layer into its node. None of them may block."""

    @property
    def cluster_id(self) -> bytes | None:
        """The id of this node's cluster, or None."""
        ...

    @property
    def is_joining(self) -> bool:
        """Whether this node has no cluster yet and is trying to join an existing one."""
        ...

    @property
    def knows_leader(self) -> bool:
        """Whether this node knows its cluster's leader. Also true while the node's Raft replica is not running."""
        ...

    def is_member(self, node: NodeId) -> bool:
        """Return whether *node* is or recently was a member, according to this node's own configuration."""
        ...

    def durable_state(self) -> DurableState | None:
        """Return this node's term, vote and last log index, or None if it has no cluster."""
        ...

    def check_hello(self, hello: Hello) -> None:
        """Check that this node may communicate with the sender of *hello*.

        Raises:
            WrongCluster: the sender belongs to another cluster.
            NameTaken: another node has the sender's name.
        """
        ...

    def on_handshake(self, hello: Hello) -> None:
        """Handle a successful handshake with another node."""
        ...

    def on_refused(self, error: RemoteError) -> None:
        """Handle a peer's refusal to accept this node."""
        ...

    def on_admitted(self) -> None:
        """Let this restarted node participate in its cluster.

        This is called once the peers have had a chance to refuse the node, and no reachable peer has found that it runs
        on a duplicate or outdated copy of a data directory.
        """
        ...

    def receive(self, sender: NodeId, message: PeerMessage) -> None:
        """Handle a message from a member of this node's cluster."""
        ...

    def on_peer_restarted(self, peer: NodeId) -> None:
        """Handle a restart of *peer*. The connections of its previous process are already closed.

        May be called twice for the same process.
        """
        ...

    def receive_bootstrap(self, sender: NodeId, message: BootstrapMessage) -> None:
        """Handle a bootstrap or join message."""
        ...

    def receive_admin(self, sender: NodeId, message: AdminMessage) -> None:
        """Handle an admin request or reply from a member."""
        ...

    def on_peer_reachable(self, peer: NodeId) -> None:
        """Handle a new connection to *peer*, to which messages can now be sent."""
        ...

    def on_peer_unreachable(self, peer: NodeId) -> None:
        """Handle the loss of the connection to *peer*. Messages in flight are probably lost."""
        ...


@attrs.frozen
class Dial:
    """A request to connect to ``connection.address``.

    The I/O layer then calls ``on_connected`` on success, or ``on_closed`` on failure.
    """

    connection: PeerConnection


@fast_struct
class Flush:
    """Send the data from ``connection.drain()``."""

    connection: PeerConnection


@attrs.frozen
class Close:
    """Send the remaining data from ``connection.drain()``, and close the connection without calling ``on_closed``."""

    connection: PeerConnection


@attrs.frozen
class Detach:
    """Hand the connection, with the data buffered in its ``reader``, to a snapshot transfer or a remote client handler.

    Attributes:
        sender: the node that opened the connection; None for a remote client or an outgoing connection.
        first_frame: the first frame of an incoming connection; None for an outgoing one.
    """

    connection: PeerConnection
    sender: NodeId | None = None
    first_frame: Frame | None = None


@attrs.frozen
class SaveAddresses:
    """A request to write ``record``, the encoded peer addresses, with ``storage.save_peers`` in the background.

    A later ``SaveAddresses`` request supersedes this one.
    """

    record: bytes


@attrs.frozen
class PeerReport:
    """A log message for the operator.

    Attributes:
        urgent: whether the operator needs to act.
    """

    text: str
    urgent: bool


Effect = Dial | Flush | Close | Detach | SaveAddresses | PeerReport
