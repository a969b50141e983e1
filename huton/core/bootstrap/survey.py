"""Decide whether an empty node with autopilot joins a cluster, helps to form one, or waits. No I/O.

The node probes every address of its ``peers``. If they belong to one cluster, the node joins it. If they belong to
several, it waits until only one is left. While an address is silent, the node takes no part in a bootstrap, because a
cluster may be hidden there. If all are empty, but a cluster dials the node as a member of its name, the node has lost
its disk, and joins that cluster.

More than ``expect`` empty nodes may start at once, and must still form only one cluster. A node therefore proposes one
only if every other node that it knows has a larger id and *yields* to it: that node has no silent address either, has
promised nothing, and lists the proposer in its ``BootstrapNotice``. So two clusters can form only if two groups of
nodes do not know each other's addresses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from huton.core.bootstrap.discovery import FRESH_NS, is_name_conflict
from huton.core.bootstrap.driver_interface import (
    AddressesResolved,
    AddressProbed,
    DialedAs,
    Effect,
    Event,
    MessageReceived,
    ProbeAddress,
)
from huton.core.bootstrap.force_new_cluster import has_replaced
from huton.core.bootstrap.single_node import NO_PEERS_WAIT_NS
from huton.core.raft.types import NodeId
from huton.core.wire.bootstrap import MEMBERS_MAX, BootstrapNotice
from huton.core.wire.handshake import member_name

PROBE_INTERVAL_NS: Final = 500_000_000
"""The pause between two probes of one address."""

REPLY_TTL_NS: Final = 5_000_000_000
"""An address counts as silent if its last reply is older than this."""

SECOND_CLUSTER_WAIT_NS: Final = 2_000_000_000
"""After a cluster is found, the other addresses have this long to show a second one."""

FORGET_CLUSTER_NS: Final = 20_000_000_000
"""An address no longer belongs to its cluster once it has been silent for this long, while another cluster replied."""

CLUSTER_GONE: Final = "If that cluster is gone for good, restart this node"


class PeerSurvey:
    """What the empty node *me* has found at the addresses of its peers, and at the further addresses *unlisted*."""

    def __init__(self, me: NodeId, unlisted: tuple[str, ...] = ()) -> None:
        self._me = me
        self._addresses: tuple[str, ...] = ()
        self._resolved_at = 0
        self._probing: dict[str, None] = {}
        # The end of the last probe of each address, and the node that replied to it.
        self._results: dict[str, tuple[int, NodeId | None]] = {}
        self._yielded_at: dict[NodeId, int] = {}
        # The cluster of the last reply from each address. It outlasts a short outage, so that decides no conflict.
        self._clusters: dict[str, bytes | None] = {}
        # Since when each of these addresses has been silent while another cluster replied.
        self._silent_since: dict[str, int] = {}
        self._found_at: int | None = None
        # The last time that a member of a cluster expected another node at this node's address.
        self._dialed: tuple[int, DialedAs] | None = None
        # The addresses of the members of this node's cluster that are not among the peers.
        self._unlisted = unlisted

    @property
    def has_found_cluster(self) -> bool:
        """Whether any address has belonged to a cluster. This process then never forms one."""
        return self._found_at is not None

    def observe(self, now: int, event: Event) -> None:
        """Record what *event* says about the other nodes."""
        if isinstance(event, AddressesResolved):
            if not self._addresses:
                self._resolved_at = now
            self._addresses = event.addresses
            self._addresses += tuple(address for address in self._unlisted if address not in event.addresses)
            self._results = {address: found for address, found in self._results.items() if address in self._addresses}
            self._clusters = {address: id for address, id in self._clusters.items() if address in self._addresses}
        elif isinstance(event, AddressProbed):
            self._probing.pop(event.address, None)
            if event.address in self._addresses:
                self._results[event.address] = now, None if event.member is None else event.member.id
                if event.member is not None:
                    self._clusters[event.address] = event.cluster_id
                self._forget_stopped_clusters(now)
                if event.cluster_id is not None and self._found_at is None:
                    self._found_at = now
        elif isinstance(event, MessageReceived) and isinstance(notice := event.message, BootstrapNotice):
            self._yielded_at = {
                node: at for node, at in self._yielded_at.items() if node != event.sender and now - at <= FRESH_NS
            }
            if notice.pledged is None and self._me in [member.id for member in notice.known]:
                self._yielded_at[event.sender] = now
        elif isinstance(event, DialedAs):
            # A cluster that expects another name must not hide the node's own cluster.
            last = self._recent_dial(now)
            if last is None or is_name_conflict(event.node, self._me) or not is_name_conflict(last.node, self._me):
                self._dialed = now, event
        self._follow_former_cluster(now)

    def _follow_former_cluster(self, now: int) -> None:
        """Count a member that dials this node as one of the peers, if they have no cluster and it expects this name."""
        dialed = self._recent_dial(now)
        if dialed is None or not is_name_conflict(dialed.node, self._me):
            return
        address = dialed.member.address
        is_new = address not in self._addresses
        # The member that dialed first may stop before it has admitted this node.
        is_followed = any(self._clusters.get(each) == dialed.cluster_id for each in self._unlisted)
        if self.is_clear(now) or (is_new and is_followed and len(self._unlisted) < MEMBERS_MAX):
            if is_new:
                self._unlisted += (address,)
                self._addresses += (address,)
            self.observe(now, AddressProbed(address, dialed.member, dialed.cluster_id))

    def _recent_dial(self, now: int) -> DialedAs | None:
        return self._dialed[1] if self._dialed is not None and now - self._dialed[0] <= REPLY_TTL_NS else None

    def _forget_stopped_clusters(self, now: int) -> None:
        """Let the operator end a split by stopping one cluster. An outage of all may be this node's own fault."""
        known = {address: id for address, id in self._clusters.items() if id is not None}
        running = [id for address, id in known.items() if self._results[address][1] is not None]
        stopped = [address for address, id in known.items() if running and id not in running]
        self._silent_since = {address: self._silent_since.get(address, now) for address in stopped}
        for address, since in self._silent_since.items():
            if now - since >= FORGET_CLUSTER_NS:
                del self._clusters[address]

    def probe_addresses(self, now: int) -> list[Effect]:
        """Return the probes that are due."""
        recent = [address for address, (at, _) in self._results.items() if now - at < PROBE_INTERVAL_NS]
        due = [address for address in self._addresses if address not in self._probing and address not in recent]
        self._probing.update(dict.fromkeys(due))
        return [ProbeAddress(address) for address in due]

    def clusters(self) -> dict[bytes, str]:
        """Return the clusters at the addresses, each with one address. A recovered cluster hides its predecessors."""
        found = {id: address for address, id in self._clusters.items() if id is not None}
        return {id: found[id] for id in sorted(found) if not any(has_replaced(other, id) for other in found)}

    def may_join(self, now: int) -> bool:
        """Return whether every address has had its chance to reply, and they belong to at most one cluster."""
        is_complete = bool(self._addresses) and all(address in self._results for address in self._addresses)
        has_waited = self._found_at is not None and now - self._found_at >= SECOND_CLUSTER_WAIT_NS
        return (is_complete or has_waited) and len(self.clusters()) <= 1

    def choose_cluster(self, now: int) -> bytes | None:
        """Return the cluster to join, or None if there is none or the node must wait."""
        return next(iter(self.clusters()), None) if self.may_join(now) else None

    def is_clear(self, now: int) -> bool:
        """Return whether a node without a cluster replies at every address."""
        # The wait lets the members of a cluster that the names do not list yet reach this node.
        has_waited = bool(self._addresses) and now - self._resolved_at >= NO_PEERS_WAIT_NS
        return has_waited and not self.has_found_cluster and not self._silent(now)

    def may_propose(self, now: int, known: Iterable[NodeId]) -> bool:
        """Return whether this node may propose a cluster. *known* are the nodes that it has recently heard of."""
        return self.is_clear(now) and not self._rivals(now, known)

    def describe_conflict(self) -> str | None:
        """Return what this node is waiting for if the addresses belong to several clusters, otherwise None."""
        found = [f"{id.hex()} at {address}" for id, address in self.clusters().items()]
        if len(found) < 2:
            return None
        return (
            f"an operator to choose between the clusters {' and '.join(found)}: set cluster_id, list only one "
            f"cluster in peers, or stop one of them. A stopped cluster counts for {FORGET_CLUSTER_NS // 10**9} s"
        )

    def describe_obstacle(self, now: int, known: Collection[NodeId], expect: int) -> str:
        """Return what this node is waiting for, and what an operator can do about it."""
        if self.has_found_cluster:
            return self.describe_conflict() or f"the cluster that it has found at peers. {CLUSTER_GONE}"
        if silent := self._silent(now):
            return (
                f"a reply from {', '.join(silent)}, where a cluster may already exist. Start a node there and open its "
                "port, or remove the address from peers"
            )
        if (dialed := self._recent_dial(now)) is not None:
            return (
                f"an operator, because cluster {dialed.cluster_id.hex()} expects its member {member_name(dialed.node)} "
                f"at this address. To join it, add {dialed.member.address} to peers; otherwise remove that member"
            )
        if len(known) + 1 < expect:
            return f"{expect} nodes to form a cluster, of which {len(known) + 1} replied. Start more, or lower expect"
        if rivals := self._rivals(now, known):
            return (
                f"{', '.join(map(member_name, rivals))} to agree on a new cluster. If that takes long, give all nodes "
                "the same peers and expect, and read their logs"
            )
        return "the other initial members, to bootstrap the cluster"

    def _silent(self, now: int) -> list[str]:
        replied = [address for address, (at, node) in self._results.items() if node and now - at <= REPLY_TTL_NS]
        return [address for address in self._addresses if address not in replied]

    def _rivals(self, now: int, known: Iterable[NodeId]) -> list[NodeId]:
        """Return the nodes that may be part of another cluster or proposal."""
        found = [node for _, node in self._results.values() if node is not None and node != self._me]
        yielding = [node for node, at in self._yielded_at.items() if node > self._me and now - at <= FRESH_NS]
        return [node for node in dict.fromkeys([*found, *known]) if node not in yielding]
