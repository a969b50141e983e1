"""Join an existing cluster by sending a request to every member that the node discovers. No I/O.

The cluster commits the membership change before it replies. The joining node then starts with an empty log and the
cluster's initial configuration, just as the initial members did, and catches up with the leader.
"""

from __future__ import annotations

from typing import Final

from huton.core.bootstrap.discovery import KnownNodes, is_name_conflict
from huton.core.bootstrap.driver_interface import (
    Bootstrapped,
    BootstrapReport,
    BootstrapTimeout,
    Effect,
    Event,
    MessageReceived,
    PeerSeen,
    SaveClusterInfo,
    Saved,
    SendMessage,
)
from huton.core.bootstrap.force_new_cluster import has_replaced
from huton.core.bootstrap.survey import CLUSTER_GONE, PeerSurvey
from huton.core.raft.types import Configuration, Member, NodeId
from huton.core.storage.interface import ClusterInfo
from huton.core.wire.bootstrap import JoinAccepted, JoinRefused, JoinRequest
from huton.core.wire.handshake import member_name

JOIN_INTERVAL_NS: Final = 500_000_000
"""How often the join request is repeated."""


class JoinProtocol:
    """The state machine of a joining node. It ends with ``Bootstrapped``.

    Args:
        me: this node, with the role that it requests: JOINING to become a voter, or LEARNER.
        cluster_id: the cluster to join; by default any. If an operator recovers it, the node joins the result.
        is_pinned: whether the operator has configured *cluster_id*, so that no other id is acceptable.
        survey: if given, the node follows the cluster at its configured addresses, and waits while there are several.
    """

    has_promised: Final = False
    may_join: Final = True

    def __init__(
        self, me: Member, cluster_id: bytes | None = None, *, is_pinned: bool = False, survey: PeerSurvey | None = None
    ) -> None:
        self._me = me
        self._cluster_id = cluster_id
        self._is_pinned = is_pinned
        self._survey = survey
        self._is_waiting = survey is not None
        self._other_cluster_id: bytes | None = None
        self._members = KnownNodes()
        # The cluster of each node in ``_members``.
        self._clusters: dict[NodeId, bytes | None] = {}
        self._next_request_at = 0
        # The result to report once the cluster info has been saved. It is set when the cluster accepts the join
        # request.
        self._bootstrapped: Bootstrapped | None = None
        self._last_refusal = ""

    @property
    def survey(self) -> PeerSurvey | None:
        """What this node has found at its configured addresses, if it follows them."""
        return self._survey

    def peers(self) -> tuple[Member, ...]:
        """Return the nodes that this node must keep connections to, sorted by id."""
        members = self._members.members()
        return tuple([members[node] for node in sorted(members) if self._accepts(self._clusters[node])])

    def deadline(self) -> int:
        """Return when ``BootstrapTimeout`` is due, in nanoseconds."""
        return self._next_request_at

    def name_conflict(self, now: int, node: NodeId) -> str | None:
        """Return an error message if *node* is a different node with this node's name, otherwise None."""
        if not is_name_conflict(node, self._me.id):
            return None
        return f"the name {member_name(node)!r} is taken by the node at {self._me.address}"

    def describe_obstacle(self, now: int) -> str | None:
        """Return what this node is waiting for, or None if it has found no cluster yet."""
        if self._survey is not None and (conflict := self._survey.describe_conflict()) is not None:
            return conflict
        if self._cluster_id is None:
            return None
        text = f"cluster {self._cluster_id.hex()} to admit this node"
        if self._other_cluster_id is not None:
            text += f"; ignoring cluster {self._other_cluster_id.hex()}"
            if has_replaced(self._other_cluster_id, self._cluster_id):
                text += ", which was recovered from it and has a new id"
        if self.peers():
            return f"{text}. That needs a quorum: if most voters have lost their disks, run huton recover on a survivor"
        if self._survey is not None:
            return f"{text}. {CLUSTER_GONE}"
        remedy = "change or remove cluster_id" if self._is_pinned else "start this node with a new data directory"
        return f"{text}. If its own cluster is gone for good, {remedy}"

    def step(self, now: int, event: Event) -> list[Effect]:
        """Process *event* at *now* (monotonic nanoseconds), and return the actions to execute in order."""
        was_waiting = self._is_waiting
        self._update_target(now, event)
        if isinstance(event, PeerSeen):
            if not self._accepts(event.cluster_id):
                self._other_cluster_id = event.cluster_id or self._other_cluster_id
            elif event.member.id != self._me.id and self._members.add(now, event.member):
                self._clusters[event.member.id] = event.cluster_id
                return [] if self._is_waiting else [self._join_request(event.member.id)]
        elif isinstance(event, MessageReceived):
            return self._handle_message(event)
        elif isinstance(event, Saved):
            assert self._bootstrapped is not None, "the cluster info is the only write"
            return [self._bootstrapped]
        elif isinstance(event, BootstrapTimeout) and now >= self._next_request_at:
            self._next_request_at = now + JOIN_INTERVAL_NS
            self._members.expire(now)
            self._clusters = {node: id for node, id in self._clusters.items() if node in self._members}
            return [*self._join_requests(), *(() if self._survey is None else self._survey.probe_addresses(now))]
        return self._join_requests() if was_waiting else []

    def _update_target(self, now: int, event: Event) -> None:
        """Decide which cluster to join, and whether to wait, in the light of *event*."""
        target = self._cluster_id
        if self._survey is not None:
            self._survey.observe(now, event)
            self._is_waiting = not self._survey.may_join(now)
            found = self._survey.choose_cluster(now)
            if found is not None and (target is None or not has_replaced(target, found)):
                target = found
        seen = event.cluster_id if isinstance(event, PeerSeen) else None
        if seen is not None and target is not None and not self._is_pinned and has_replaced(seen, target):
            target = seen
        if target == self._other_cluster_id:
            self._other_cluster_id = None
        self._cluster_id = target

    def _accepts(self, cluster_id: bytes | None) -> bool:
        return self._cluster_id in (None, cluster_id)

    def _join_requests(self) -> list[Effect]:
        if self._is_waiting or self._bootstrapped is not None:
            return []
        return [self._join_request(member.id) for member in self.peers()]

    def _join_request(self, node: NodeId) -> SendMessage:
        return SendMessage(node, JoinRequest(member=self._me))

    def _handle_message(self, event: MessageReceived) -> list[Effect]:
        reply = event.message
        if isinstance(reply, JoinRefused) and reply.reason != self._last_refusal:
            self._last_refusal = reply.reason
            return [BootstrapReport(f"{event.sender} cannot admit this node yet: {reply.reason}", urgent=True)]
        if isinstance(reply, JoinAccepted) and self._bootstrapped is None and self._accepts(reply.cluster_id):
            cluster_info = ClusterInfo(reply.cluster_id, Configuration(reply.founders, reply.data_version))
            self._bootstrapped = Bootstrapped(cluster_info, reply.members)
            return [SaveClusterInfo(cluster_info)]
        return []
