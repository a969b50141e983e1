"""Part of the ``discover`` fault: members with autopilot lose their disks, and must rejoin their cluster.

Their peers may list only each other. They then learn of the cluster because its members dial their former identities.
Another cluster may dial them too, because it once had members at their addresses.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, ClassVar, Final

import attrs

from huton.core.bootstrap.driver_interface import DialedAs, Effect, JoinCluster, PeerSeen, SaveClusterInfo, SavePromise
from huton.core.peers.dialer import BACKOFF_MAX_NS
from huton.core.raft.types import Configuration, Member
from huton.core.storage.interface import ClusterInfo, Identity
from huton.core.wire.handshake import member_name
from huton.sim.fault_kinds import Fault
from huton.sim.faults.bootstrap import BootstrapNode, run_bootstrap
from huton.sim.faults.discovery import DiscoveryRun
from huton.sim.violation import Violation

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld


REJOINS: Final = 4
"""Together they take about as many events as one bootstrap."""

OWN_CLUSTER: Final = b"1" * 16
OTHER_CLUSTER: Final = b"2" * 16
FOREIGN_MEMBER: Final = Member(Identity("stranger", bytes(16)).node_id, "stranger:7420")


def run_discovery(world: BaseWorld, fault: Fault) -> bool:
    """Simulate one bootstrap and a few rejoins with autopilot. Raise ``Violation`` if a check fails."""
    for number in range(REJOINS):
        run_bootstrap(world, attrs.evolve(fault, id=f"{fault.id}.{number}"), RejoinRun)
    return run_bootstrap(world, fault, DiscoveryRun)


class RejoinRun(DiscoveryRun):
    """One rejoin under faults. No empty node may form a cluster, or choose the other one.

    Attributes:
        survivors: the members that have kept their disks.
        is_hidden: whether the peers omit the survivors, so that all peers are empty.
    """

    extra_choices: ClassVar[tuple[int, ...]] = (1, 2, 3)

    def __init__(self, seed: int, log: Callable[[str], object] = lambda text: None) -> None:
        super().__init__(seed, log)
        nodes = list(self.nodes.values())
        empty = nodes[: self._rng.between(1, len(nodes) - 1, "empty")]
        self.survivors = nodes[len(empty) :]
        self.is_hidden = self._rng.chance(0.6, "hidden")
        self._listed = {node.member.address: node for node in (empty if self.is_hidden else nodes)}
        self.cluster = ClusterInfo(OWN_CLUSTER, Configuration(tuple([node.member for node in self.survivors])))
        # Enough empty peers form a cluster unless their own reaches them in time, so those calls must arrive.
        self._loses_calls = not self.is_hidden or len(empty) < self.expect
        first_call_ns = self._rng.choice((0, self._heal_at), "first call") if self._loses_calls else 0
        for survivor in self.survivors:
            survivor.cluster_info = self.cluster
        for node in empty:
            former = Identity(member_name(node.member.id), bytes(16)).node_id
            calls = [DialedAs(former, survivor.member, OWN_CLUSTER) for survivor in self.survivors]
            if self._draw() < 0.8:
                # Only the peers can tell two clusters apart that expect the same name.
                expected = Identity("other", bytes(16)).node_id if self.is_hidden else former
                calls.append(DialedAs(expected, FOREIGN_MEMBER, OTHER_CLUSTER))
            for call in calls:
                start_ns = 0 if call.member == FOREIGN_MEMBER else first_call_ns
                self._call_later(start_ns + self._draw_ns(BACKOFF_MAX_NS), partial(self._redial, node, call))

    def _redial(self, node: BootstrapNode, call: DialedAs) -> None:
        caller = self.nodes.get(call.member.id)
        if node.cluster_info is None and caller not in self.replaced:
            if caller is None or not self._loses_calls or self._is_connected(node, caller):
                self._step(node, call)
            self._call_later(BACKOFF_MAX_NS, partial(self._redial, node, call))

    def _publish(self, node: BootstrapNode) -> None:
        """Do nothing: the peers are a fixed list."""

    def _dial(self, node: BootstrapNode) -> None:
        """Do nothing: a node meets only the nodes that it probes."""

    def _on_probed(self, node: BootstrapNode, other: BootstrapNode, cluster_id: bytes | None) -> None:
        """Let *other* connect to the node that has probed it."""
        self._call_in_process(node, 0, partial(self._step, event=PeerSeen(other.member, cluster_id)))

    def _execute(self, node: BootstrapNode, effect: Effect) -> None:
        if isinstance(effect, JoinCluster):
            if effect.cluster_id != OWN_CLUSTER:
                raise Violation("bootstrap-once", self._describe(node, "chooses a cluster that is not its own"))
            if self._fails(0.7):
                self.replaced = self.survivors[1:]  # They may include the member that the node has found.
        super()._execute(node, effect)

    def _problem_with(self, node: BootstrapNode, write: SavePromise | SaveClusterInfo) -> str:
        return "starts a new cluster, although its own still runs" if isinstance(write, SavePromise) else ""

    def _replace_initial_members(self, cluster: ClusterInfo) -> None:
        """Do nothing: no node waits for the decision of a bootstrap."""
