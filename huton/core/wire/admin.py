"""Admin requests and replies. A follower forwards an operator's request to the leader, which replies.

The same frames carry the announcements of Redis ports, and requests to compact a member's files.
"""

from __future__ import annotations

from typing import Annotated, Final

import attrs
import msgspec

from huton._util.address import is_address
from huton.core.raft.types import Index, Member, MemberRole
from huton.core.wire.codec import Codec
from huton.core.wire.frames import MEMBER_ADDRESSES_MAX
from huton.core.wire.handshake import ValidNodeId, is_valid_member

_NUMBER: Final = msgspec.Meta(ge=0, le=(1 << 63) - 1)
_Id = Annotated[int, _NUMBER]
_Index = Annotated[Index, _NUMBER]


@attrs.frozen(kw_only=True)
class AdminChangeMembers:
    """A request to change the cluster's membership.

    Attributes:
        id: the request id, chosen by the sender and repeated in the reply.
        put, remove: the members to add or update, and those to remove; see the Raft core's ``ChangeMembers``.
        data_version: if not 0, the data version to rise to.
    """

    id: _Id
    put: Annotated[tuple[Member, ...], msgspec.Meta(max_length=MEMBER_ADDRESSES_MAX)] = ()
    remove: Annotated[tuple[ValidNodeId, ...], msgspec.Meta(max_length=MEMBER_ADDRESSES_MAX)] = ()
    data_version: _Id = 0


@attrs.frozen(kw_only=True)
class AdminTransferLeadership:
    """A request to transfer leadership to the member ``to``, or to the most up-to-date member if that is None."""

    id: _Id
    to: ValidNodeId | None = None


@attrs.frozen(kw_only=True)
class AdminQueryProgress:
    """A request for each member's replication progress and time of last contact."""

    id: _Id


@attrs.frozen(kw_only=True)
class AdminReply:
    """The leader's reply to an admin request.

    Attributes:
        id: the request's id.
        reason: why the request failed, as a value of the Raft core's ``FailureReason``, or "" on success.
        matched: for a progress query, the index up to which each member has durably stored the leader's log.
        commit_index: for a progress query, the index of the last committed entry.
        silent: the nanoseconds since the leader last heard from each of certain members. The reply to a progress query
            lists all followers. The reply to a membership
            change that lacks a quorum lists the unresponsive voters.
        full: for a progress query, the members whose disk or quota is full.
    """

    id: _Id
    reason: Annotated[str, msgspec.Meta(max_length=200)] = ""
    matched: Annotated[tuple[tuple[ValidNodeId, _Index], ...], msgspec.Meta(max_length=MEMBER_ADDRESSES_MAX)] = ()
    commit_index: _Index = Index(0)
    silent: Annotated[tuple[tuple[ValidNodeId, _Id], ...], msgspec.Meta(max_length=MEMBER_ADDRESSES_MAX)] = ()
    full: Annotated[tuple[ValidNodeId, ...], msgspec.Meta(max_length=MEMBER_ADDRESSES_MAX)] = ()


@attrs.frozen(kw_only=True)
class RedisPort:
    """Announces that the sender can serve Redis clients now.

    Attributes:
        address: the ``host:port`` at which clients reach it.
        has_sentinel_clients: whether the sender has named itself to a Sentinel client.
    """

    address: Annotated[str, msgspec.Meta(max_length=300)]
    has_sentinel_clients: bool = False


COMPACTION_SINCE: Final = 11
"""The first data version at which all members know ``Compact``. An older member would disconnect."""

ERROR_CHARACTERS_MAX: Final = 500


@attrs.frozen(kw_only=True)
class Compact:
    """Asks the recipient to compact its files. The sender repeats it with the same random ``id`` until that is done."""

    id: _Id


@attrs.frozen(kw_only=True)
class CompactionStatus:
    """The reply to each ``Compact``. Once ``is_done``, it has an ``error`` or the sizes of the member's files."""

    id: _Id
    is_done: bool = False
    error: Annotated[str, msgspec.Meta(max_length=ERROR_CHARACTERS_MAX)] = ""
    bytes_before: _Id = 0
    bytes_after: _Id = 0


ASSIGNABLE_ROLES: Final = (MemberRole.VOTER, MemberRole.LEARNER, MemberRole.JOINING)
"""The member roles that an admin request may assign.

The other roles exist only during a joint-consensus change of voters.
"""

AdminRequest = AdminChangeMembers | AdminTransferLeadership | AdminQueryProgress
AdminMessage = AdminRequest | AdminReply | RedisPort | Compact | CompactionStatus

_CODEC: Final = Codec[AdminMessage](
    "admin message",
    {
        1: AdminChangeMembers,
        2: AdminTransferLeadership,
        3: AdminQueryProgress,
        4: AdminReply,
        5: RedisPort,
        6: Compact,
        7: CompactionStatus,
    },
    {
        AdminChangeMembers: lambda change: all(is_valid_member(m) and m.part in ASSIGNABLE_ROLES for m in change.put),
        RedisPort: lambda port: is_address(port.address) and port.address == port.address.strip(),
    },
)


def encode_admin(value: AdminMessage) -> bytes:
    """Encode *value* as the payload of an ADMIN frame."""
    return _CODEC.encode(value)


def decode_admin(payload: bytes) -> AdminMessage:
    """Decode the payload of an ADMIN frame.

    Raises:
        FrameError: the payload is malformed.
    """
    return _CODEC.decode(payload)
