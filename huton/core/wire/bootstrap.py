"""The messages with which nodes bootstrap a new cluster or join an existing one.

Each message states a fact that never becomes false, so messages can safely be lost, duplicated or delayed.
``huton.core.bootstrap`` implements the protocols.
"""

from __future__ import annotations

from typing import Annotated, Final

import attrs
import msgspec

from huton._util.address import is_address
from huton.core.raft.configurations import is_valid_configuration
from huton.core.raft.types import Configuration, Member, MemberRole
from huton.core.raft.validation import COUNT_BITS
from huton.core.wire.codec import Codec
from huton.core.wire.handshake import ClusterId, DataVersion, ValidNodeId, is_valid_member

MEMBERS_MAX: Final = 64
"""The maximum number of initial members, and of nodes listed in a ``BootstrapNotice``."""

_Members = Annotated[tuple[Member, ...], msgspec.Meta(max_length=MEMBERS_MAX)]


@attrs.frozen(kw_only=True)
class BootstrapNotice:
    """Announces a node that does not belong to a cluster yet.

    Attributes:
        member: the sender.
        expect: the number of initial members that the sender expects.
        known: the nodes that the sender has heard from directly. This lets all nodes discover each other, even if each
            starts with only one node's address.
        pledged: the id of the proposed cluster that the sender has durably promised to join, or None.
        proposer: the node that proposed that cluster, or None.
        data_version: the newest data version that the sender can read.
        follows_peers: True if the sender has no ``expect`` of its own, and adopts that of its peers; otherwise omitted.
    """

    member: Member
    expect: int
    known: _Members
    pledged: ClusterId | None
    proposer: ValidNodeId | None
    data_version: DataVersion = 1
    follows_peers: bool | msgspec.UnsetType = msgspec.UNSET


@attrs.frozen(kw_only=True)
class BootstrapProposal:
    """A proposal to bootstrap a cluster. A node promises to join by storing the encoded proposal durably.

    Attributes:
        cluster_id: 16 random bytes that identify the proposal. They become the cluster's id if the proposal succeeds.
        proposer: the node that made the proposal. Only this node may declare it successful or abort it.
        members: the initial members, sorted by id.
        data_version: the cluster's initial data version, which every initial member can read.
    """

    cluster_id: ClusterId
    proposer: ValidNodeId
    members: _Members
    data_version: DataVersion = 1


@attrs.frozen(kw_only=True)
class BootstrapAborted:
    """Sent by the node that proposed a new cluster, to say that the abandoned proposal will never take effect."""

    cluster_id: ClusterId


@attrs.frozen(kw_only=True)
class BootstrapDecided:
    """Sent by a member: all initial members promised to join the proposed cluster, so the cluster now exists."""

    cluster_id: ClusterId
    members: _Members
    data_version: DataVersion = 1


@attrs.frozen(kw_only=True)
class BootstrapExcluded:
    """Sent by a member to tell a node that the cluster was bootstrapped without that node."""

    cluster_id: ClusterId


@attrs.frozen(kw_only=True)
class JoinRequest:
    """Sent by a node without a cluster to ask to join the receiver's cluster.

    Attributes:
        member: the sender. Its role is JOINING, or LEARNER if it does not want to become a voter.
    """

    member: Member


@attrs.frozen(kw_only=True)
class JoinAccepted:
    """Tells a node that asked to join the cluster that the configuration change that adds it is committed.

    Attributes:
        cluster_id, founders, data_version: the cluster's id, initial members and initial data version, which form the
            start of its log.
        members: the current members.
    """

    cluster_id: ClusterId
    founders: _Members
    data_version: DataVersion
    members: _Members


@attrs.frozen(kw_only=True)
class JoinRefused:
    """Sent by a member: the joining node has not been added. *reason* is a human-readable explanation."""

    reason: Annotated[str, msgspec.Meta(max_length=1000)]


BootstrapMessage = (
    BootstrapNotice
    | BootstrapProposal
    | BootstrapAborted
    | BootstrapDecided
    | BootstrapExcluded
    | JoinRequest
    | JoinAccepted
    | JoinRefused
)


def _notice_in_range(notice: BootstrapNotice) -> bool:
    # Validate the sender's own address fully, because the sender chose it. The other addresses are only passed on.
    return (
        1 <= notice.expect < 1 << COUNT_BITS
        and _is_valid_sender(notice.member)
        and all(map(is_valid_member, notice.known))
    )


def _is_valid_sender(member: Member) -> bool:
    return is_valid_member(member) and is_address(member.address)


def _is_valid_initial_configuration(members: tuple[Member, ...], data_version: int) -> bool:
    """Return whether *members* and *data_version* are a valid initial configuration that this version supports."""
    return all(map(is_valid_member, members)) and is_valid_configuration(Configuration(members, data_version))


_CODEC: Final[Codec[BootstrapMessage]] = Codec(
    "bootstrap message",
    {
        1: BootstrapNotice,
        2: BootstrapProposal,
        3: BootstrapAborted,
        4: BootstrapDecided,
        5: BootstrapExcluded,
        6: JoinRequest,
        7: JoinAccepted,
        8: JoinRefused,
    },
    {
        BootstrapNotice: _notice_in_range,
        BootstrapProposal: lambda proposal: _is_valid_initial_configuration(proposal.members, proposal.data_version),
        BootstrapDecided: lambda decided: _is_valid_initial_configuration(decided.members, decided.data_version),
        JoinRequest: lambda request: _is_valid_sender(request.member) and request.member.part >= MemberRole.LEARNER,
        JoinAccepted: lambda joined: (
            _is_valid_initial_configuration(joined.founders, joined.data_version)
            and all(map(is_valid_member, joined.members))
        ),
    },
)


def encode_bootstrap(message: BootstrapMessage) -> bytes:
    """Encode *message*, to send in a BOOTSTRAP frame or to store on disk as a promise to join a cluster."""
    return _CODEC.encode(message)


def decode_bootstrap(data: bytes) -> BootstrapMessage:
    """Decode a bootstrap message.

    Raises:
        FrameError: *data* is malformed.
    """
    return _CODEC.decode(data)
