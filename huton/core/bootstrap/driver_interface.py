"""The inputs (events) and outputs (effects, or requested actions) of the bootstrap state machines.

There are three state machines. ``protocol`` bootstraps a cluster, and ``join`` joins an existing cluster. ``responder``
runs on members and replies to the other two.
"""

from __future__ import annotations

import attrs

from huton.core.raft.types import Member, MemberRole, NodeId
from huton.core.storage.interface import ClusterInfo
from huton.core.wire.bootstrap import BootstrapMessage

# ---------------------------------------------------------------------- events


@attrs.frozen
class PeerSeen:
    """The event that a handshake with ``member`` succeeded, on an incoming or an outgoing connection.

    The bootstrap protocol responds by sending this node's status to ``member``.

    Attributes:
        cluster_id: the cluster that ``member`` belongs to, or None.
        is_joining: whether ``member`` joins a cluster if it finds one.
    """

    member: Member
    cluster_id: bytes | None = None
    is_joining: bool = False


@attrs.frozen
class AddressProbed:
    """The event that reports which node was found at an address, in response to a ``ProbeAddress`` request.

    Attributes:
        member: the node at ``address``; None if the probe failed.
        cluster_id: the cluster that the node belongs to, or None.
        is_joining: whether the node is trying to join an existing cluster.
        failure: why the probe failed.
    """

    address: str
    member: Member | None
    cluster_id: bytes | None = None
    is_joining: bool = False
    failure: str = ""


@attrs.frozen
class AddressesResolved:
    """The current addresses of the configured peers. A name that could not be resolved is listed itself."""

    addresses: tuple[str, ...]


@attrs.frozen
class DialedAs:
    """A node dialled this node's address, but expected to find a different node there.

    Attributes:
        node: the node that the dialer expected.
        member: the dialer.
        cluster_id: the dialer's cluster.
    """

    node: NodeId
    member: Member
    cluster_id: bytes


@attrs.frozen
class MessageReceived:
    """A message arrived from ``sender``, whose identity the peer layer has checked."""

    sender: NodeId
    message: BootstrapMessage


@attrs.frozen
class Saved:
    """The event that reports that the write requested by ``SavePromise`` or ``SaveClusterInfo`` is synced to disk."""


@attrs.frozen
class BootstrapTimeout:
    """The protocol's ``deadline()`` has passed."""


Event = PeerSeen | AddressProbed | AddressesResolved | DialedAs | MessageReceived | Saved | BootstrapTimeout

# ---------------------------------------------------------------------- effects


@attrs.frozen
class SavePromise:
    """A request to store the bootstrap proposal that this node has accepted.

    ``promise`` is the encoded proposal, or None to delete the stored one. The node writes it with
    ``storage.save_promise`` and then reports a ``Saved`` event. Only one write is pending at a time.
    """

    promise: bytes | None


@attrs.frozen
class SaveClusterInfo:
    """A request to store the id and initial members of this node's cluster.

    The node writes them with ``storage.save_cluster_info`` and then reports a ``Saved`` event. Only one write is
    pending at a time.
    """

    cluster_info: ClusterInfo


@attrs.frozen
class SendMessage:
    """Try to deliver ``message``; it may be lost, delayed, duplicated or reordered."""

    to: NodeId
    message: BootstrapMessage


@attrs.frozen
class ProbeAddress:
    """A request to find out which node is at ``address``. The result arrives as an ``AddressProbed`` event."""

    address: str


@attrs.frozen
class RefuseRequests:
    """Make this node refuse all client requests with this ``reason``, or accept them again if ``reason`` is None."""

    reason: str | None


@attrs.frozen
class Bootstrapped:
    """This node now durably belongs to a cluster, and the protocol has finished.

    Attributes:
        members: the current members. ``cluster_info`` lists only the initial members, so this may include other nodes.
    """

    cluster_info: ClusterInfo
    members: tuple[Member, ...] = ()


@attrs.frozen
class JoinCluster:
    """Stop bootstrapping, and join the existing cluster ``cluster_id`` instead. This node has promised nothing."""

    cluster_id: bytes
    role: MemberRole = MemberRole.LEARNER


@attrs.frozen
class AdmitMember:
    """Ask the cluster to admit ``member``, and send the result to ``member``."""

    member: Member


@attrs.frozen
class BootstrapReport:
    """A log message for the operator.

    Attributes:
        urgent: whether the operator needs to act.
    """

    text: str
    urgent: bool


@attrs.frozen
class Excluded:
    """Stop this node with the error ``text``, because a cluster that does not include this node already exists.

    The node must not bootstrap a second cluster.
    """

    text: str


Effect = (
    SavePromise
    | SaveClusterInfo
    | SendMessage
    | ProbeAddress
    | RefuseRequests
    | Bootstrapped
    | JoinCluster
    | AdmitMember
    | Excluded
    | BootstrapReport
)
