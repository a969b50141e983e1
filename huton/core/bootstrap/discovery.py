"""Track the nodes discovered during bootstrap, and which of them are currently active."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from huton.core.raft.types import DATA_VERSION, Member, NodeId
from huton.core.wire.bootstrap import MEMBERS_MAX
from huton.core.wire.handshake import member_name

FRESH_NS: Final = 2_000_000_000
"""A node counts as active if it was seen within this time."""

EXPIRY_NS: Final = 10_000_000_000
"""A node that has not been seen for this long is no longer dialled."""


@attrs.define
class _Peer:
    """The state of one discovered node.

    Attributes:
        member: the node's id and address.
        seen_at: when the node was last seen directly, or first mentioned by another node, in nanoseconds.
        notice_at: when its last status message (``BootstrapNotice``) arrived; None if none has arrived.
        is_available: whether the node can be an initial member of a new cluster, according to that message.
        data_version: the newest data format version that the node supports, according to that message.
    """

    member: Member
    seen_at: int
    notice_at: int | None = None
    is_available: bool = False
    data_version: int = 1


class KnownNodes:
    """The discovered nodes by id. At most ``MEMBERS_MAX`` are kept; further ones are ignored."""

    def __init__(self) -> None:
        self._peers: dict[NodeId, _Peer] = {}

    def __contains__(self, node: object) -> bool:
        return node in self._peers

    def __len__(self) -> int:
        return len(self._peers)

    def members(self) -> dict[NodeId, Member]:
        """Return all known nodes by id."""
        return {node: peer.member for node, peer in self._peers.items()}

    def add(self, now: int, member: Member) -> bool:
        """Record *member* as seen, replacing any node with the same name; return False if the table is full.

        If a name reappears with a new id, that node's data directory was recreated. The node with the old id no longer
        exists and cannot take part in a bootstrap.
        """
        for same_name in self._peers_with_same_name(member.id):
            del self._peers[same_name.member.id]
        peer = self._peers.get(member.id)
        if peer is not None:
            peer.member, peer.seen_at = member, now
            return True
        if len(self._peers) >= MEMBERS_MAX:
            return False
        self._peers[member.id] = _Peer(member, now)
        return True

    def record_notice(self, now: int, node: NodeId, *, is_available: bool, data_version: int) -> None:
        """Record what *node* has reported about itself: whether it can be an initial member, and its data version."""
        peer = self._peers.get(node)
        if peer is not None:
            peer.notice_at, peer.is_available, peer.data_version = now, is_available, data_version

    def data_version(self, members: Iterable[Member]) -> int:
        """Return the newest data format version that all *members* support. Undiscovered members are ignored."""
        known = [self._peers[member.id].data_version for member in members if member.id in self._peers]
        return min(known, default=DATA_VERSION)

    def exclude(self, node: NodeId) -> None:
        """Do not propose *node* as an initial cluster member until it sends its next status message."""
        peer = self._peers.get(node)
        if peer is not None:
            peer.is_available = False

    def expire(self, now: int) -> None:
        """Forget the nodes that have not been seen for ``EXPIRY_NS``."""
        for node, peer in list(self._peers.items()):
            if now - peer.seen_at > EXPIRY_NS:
                del self._peers[node]

    def recently_active(self, now: int) -> tuple[Member, ...]:
        """Return the nodes that sent a ``BootstrapNotice`` within the last ``FRESH_NS``, sorted by id."""
        return _sorted_members(peer for peer in self._peers.values() if _is_fresh(now, peer.notice_at))

    def available(self, now: int) -> tuple[Member, ...]:
        """Return the nodes that can currently be proposed as initial members of a new cluster, sorted by id."""
        return _sorted_members(
            peer for peer in self._peers.values() if peer.is_available and _is_fresh(now, peer.notice_at)
        )

    def find_same_name(self, now: int, node: NodeId) -> Member | None:
        """Return an active node with the same name as *node* but another data directory, or None."""
        for peer in self._peers_with_same_name(node):
            if _is_fresh(now, peer.seen_at):
                return peer.member
        return None

    def _peers_with_same_name(self, node: NodeId) -> list[_Peer]:
        return [peer for other, peer in self._peers.items() if is_name_conflict(other, node)]


def is_name_conflict(node: NodeId, other: NodeId) -> bool:
    """Return whether *node* and *other* have the same name but different data directories."""
    return node != other and member_name(node) == member_name(other)


def _is_fresh(now: int, moment: int | None) -> bool:
    return moment is not None and now - moment <= FRESH_NS


def _sorted_members(peers: Iterable[_Peer]) -> tuple[Member, ...]:
    return tuple(sorted((peer.member for peer in peers), key=lambda member: member.id))
