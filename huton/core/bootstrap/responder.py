"""A cluster member's replies to nodes that are still bootstrapping or want to join. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from huton.core.bootstrap.discovery import KnownNodes
from huton.core.bootstrap.driver_interface import (
    AdmitMember,
    BootstrapTimeout,
    DialedAs,
    Effect,
    Event,
    MessageReceived,
    PeerSeen,
    SendMessage,
)
from huton.core.bootstrap.force_new_cluster import has_replaced
from huton.core.bootstrap.protocol import decision_message
from huton.core.bootstrap.stale_identity import StaleIdentityCheck
from huton.core.raft.types import Configuration, Member, NodeId
from huton.core.storage.interface import ClusterInfo
from huton.core.wire.bootstrap import (
    BootstrapAborted,
    BootstrapDecided,
    BootstrapExcluded,
    BootstrapNotice,
    JoinAccepted,
    JoinRefused,
    JoinRequest,
)
from huton.core.wire.handshake import member_name

EXPIRY_INTERVAL_NS: Final = 1_000_000_000
"""How often a member checks for non-members that it has not seen recently, in order to forget them."""


class BootstrapResponder:
    """Holds a member's cluster info and member list, and answers bootstrap and join messages.

    Args:
        me: this node.
        cluster_info: the cluster id and the initial configuration.
        members: the last known members. If this lists no node besides *me*, the initial members are used.
        take_over: if true, keep serving requests and only warn when another cluster mistakes this node for one of its
            members. See ``StaleIdentityCheck``.
    """

    has_promised: Final = False
    may_join: Final = False

    def __init__(
        self, me: Member, cluster_info: ClusterInfo, members: Iterable[Member] = (), *, take_over: bool = False
    ) -> None:
        self.cluster_info: Final = cluster_info
        self._me = me
        others = [member for member in members if member.id != me.id]
        self._members = {member.id: member for member in (me, *(others or cluster_info.configuration.members))}
        # The nodes that are not on this node's member list. Such a node has no cluster yet, was removed, or was added
        # so recently that this node does not know it.
        self._non_members = KnownNodes()
        self._stale_identity = StaleIdentityCheck(me, take_over=take_over)
        self._next_expiry_at = 0

    def set_configuration(self, now: int, configuration: Configuration) -> None:
        """Update the member list from *configuration*.

        Removed members stay connected for a while, so that they can learn of their removal. If this node itself is not
        in *configuration*, it is still catching up or was removed. In that case, members are only added to the list,
        never dropped.
        """
        members = {member.id: member for member in configuration.members}
        if self._me.id not in members:
            self._members |= members
            return
        for member in self._members.values():
            if member.id not in members:
                self._non_members.add(now, member)
        self._members = members

    def peers(self) -> tuple[Member, ...]:
        """Return the nodes that this node must keep connections to, sorted by id."""
        peers = self._members | self._non_members.members()
        return tuple([peers[node] for node in sorted(peers) if node != self._me.id])

    def is_member(self, node: NodeId) -> bool:
        """Return whether *node* belongs to the cluster, as far as this node knows."""
        return node in self._members

    def deadline(self) -> int | None:
        """Return when ``BootstrapTimeout`` is due, in nanoseconds, or None."""
        return self._next_expiry_at if self._non_members or self._stale_identity.cluster_id else None

    def name_conflict(self, now: int, node: NodeId) -> str | None:
        """Return an error message if a member already has the name of the non-member *node*, otherwise None."""
        same_name = self.find_same_name(node)
        if same_name is None:
            return None
        return (
            f"the name {member_name(node)!r} is taken: cluster {self.cluster_info.cluster_id.hex()} has a "
            f"member of this name with another incarnation ({same_name.id}, last known at "
            f"{same_name.address}), and this data directory belongs to {node}. If the member's own data "
            "directory still exists, start the member with it. If it is lost, start this node with "
            "autopilot=True or join= to replace the member. If this is a different node, give it another name"
        )

    def find_same_name(self, node: NodeId) -> Member | None:
        """Return the member that has the same name as *node* but a different id, or None."""
        name = member_name(node)
        same = (member for member in (self._me, *self._members.values()) if member_name(member.id) == name)
        return next((member for member in same if member.id != node), None)

    def step(self, now: int, event: Event) -> list[Effect]:
        """Process *event* at *now* (monotonic nanoseconds), and return the actions to execute in order."""
        effects: list[Effect] = []
        if isinstance(event, PeerSeen):
            if event.member.id not in self._members and event.member.id != self._me.id:
                self._non_members.add(now, event.member)
        elif isinstance(event, MessageReceived):
            if isinstance(event.message, BootstrapNotice) and event.message.member.id == event.sender:
                effects += [SendMessage(event.sender, reply) for reply in self._notice_replies(event.message)]
            elif isinstance(event.message, JoinRequest) and event.message.member.id == event.sender:
                effects.append(AdmitMember(event.message.member))
        elif isinstance(event, DialedAs) and not has_replaced(self.cluster_info.cluster_id, event.cluster_id):
            self._stale_identity.on_dialed(now, event, self.cluster_info.cluster_id)
        elif isinstance(event, BootstrapTimeout) and now >= self._next_expiry_at:
            self._next_expiry_at = now + EXPIRY_INTERVAL_NS
            self._non_members.expire(now)
        return effects + self._stale_identity.update(now, alone=len(self._members) == 1)

    def join_reply(self, refusal: str | None) -> JoinAccepted | JoinRefused:
        """Return the reply to a join request: accepted if *refusal* is None, otherwise refused."""
        if refusal is not None:
            return JoinRefused(reason=refusal)
        initial = self.cluster_info.configuration
        return JoinAccepted(
            cluster_id=self.cluster_info.cluster_id,
            founders=initial.members,
            data_version=initial.version,
            members=tuple([self._members[node] for node in sorted(self._members)]),
        )

    def _notice_replies(
        self, notice: BootstrapNotice
    ) -> Iterable[BootstrapAborted | BootstrapDecided | BootstrapExcluded]:
        """Yield the replies to a *notice* from a node that is still bootstrapping."""
        if notice.proposer == self._me.id and notice.pledged not in (None, self.cluster_info.cluster_id):
            # This node already has a cluster, so its earlier proposal can never be decided.
            assert notice.pledged is not None
            yield BootstrapAborted(cluster_id=notice.pledged)
        if notice.member.id in self.cluster_info.configuration.voters:
            yield decision_message(self.cluster_info)
        else:
            yield BootstrapExcluded(cluster_id=self.cluster_info.cluster_id)
