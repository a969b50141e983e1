"""Decide which peers are trusted as cluster members.

Any peer can claim to belong to the cluster, and without TLS nothing proves the claim. A node therefore trusts the
members in its own configuration. After a long time offline, that list is out of date. So the node also trusts the nodes
that known members list in their handshakes, and the members found at the seed addresses that the operator configured.
"""

from __future__ import annotations

from collections.abc import Iterable

from huton.core.peers.auth import PeerAuth
from huton.core.peers.driver_interface import PeerCallbacks
from huton.core.raft.types import NodeId
from huton.core.wire.handshake import Hello, MemberAddress


class TrustedMembers:
    """The nodes that this node accepts as members of its cluster.

    Args:
        callbacks: the callbacks into the node.
        auth: provides the allowed member names.
    """

    def __init__(self, callbacks: PeerCallbacks, auth: PeerAuth) -> None:
        self._callbacks = callbacks
        self._auth = auth
        # Members found at the configured seed addresses.
        self._found_at_seeds: dict[NodeId, None] = {}
        # The nodes that each member listed in its latest gossip.
        self._vouched_by: dict[NodeId, tuple[NodeId, ...]] = {}

    def is_trusted(self, node: NodeId) -> bool:
        """Return whether this node accepts *node* as a member of its cluster.

        The name of *node* must be allowed. In addition, *node* must be a known member, or must appear in the member
        list that a known member has sent (gossip).
        """
        if not self._auth.allows(node):
            return False
        if self._is_known(node):
            return True
        return any(node in vouched and self._is_known(sender) for sender, vouched in self._vouched_by.items())

    def _is_known(self, node: NodeId) -> bool:
        return node in self._found_at_seeds or self._callbacks.is_member(node)

    def add_from_seed(self, hello: Hello) -> None:
        """Trust the sender of *hello* if it is in this node's cluster.

        The sender is a node that answered at one of the peer addresses that the operator configured.
        """
        if hello.cluster_id is not None and hello.cluster_id == self._callbacks.cluster_id:
            self._found_at_seeds[hello.node] = None

    def record_gossip(self, sender: NodeId, entries: Iterable[MemberAddress]) -> bool:
        """Record the members that *sender* lists in its gossip (*entries*), and return True.

        If *sender* is not a known member itself, record nothing and return False.
        """
        known = self._is_known(sender)
        if known:
            self._vouched_by[sender] = tuple([entry.node for entry in entries])
        return known
