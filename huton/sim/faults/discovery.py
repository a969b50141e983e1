"""The ``discover`` fault: the ``bootstrap`` simulation for nodes with autopilot, which share one DNS name.

Often there are enough nodes for two clusters. They start in two groups, which a partition may separate. The name lists
each node from its first start, but running nodes see a cached answer. Exactly one cluster must form, and every node
must end up in it, even if its initial members are replaced.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import ClassVar

import attr

from huton.core.bootstrap.driver_interface import (
    AddressesResolved,
    AddressProbed,
    Effect,
    Excluded,
    JoinCluster,
    ProbeAddress,
    SaveClusterInfo,
    SavePromise,
)
from huton.core.bootstrap.join import JoinProtocol
from huton.core.bootstrap.protocol import BootstrapProtocol
from huton.core.bootstrap.responder import BootstrapResponder
from huton.core.raft.types import MemberRole
from huton.core.storage.interface import ClusterInfo
from huton.sim.faults.bootstrap import BootstrapNode, BootstrapRun
from huton.sim.options import MS, SECOND
from huton.sim.violation import Violation


class DiscoveryRun(BootstrapRun):
    """One bootstrap with autopilot under faults.

    Attributes:
        cluster: the cluster that has formed, or None.
        replaced: the initial members that have left for good.
    """

    autopilot: ClassVar[bool] = True
    expect_choices: ClassVar[tuple[int, ...]] = (1, 2, 2, 3)
    extra_choices: ClassVar[tuple[int, ...]] = (0, 1, 2, 3, 3)

    def __init__(self, seed: int, log: Callable[[str], object] = lambda text: None) -> None:
        super().__init__(seed, log)
        self.cluster: ClusterInfo | None = None
        self.replaced: list[BootstrapNode] = []
        self._listed: dict[str, BootstrapNode] = {}
        nodes = list(self.nodes.values())
        self._first_group = self._rng.choice((nodes[: self.expect], nodes[-self.expect :], nodes[::2]), "group")
        self._second_start_ns = self._rng.choice((0, 0, 1000, 2000, 2500), "second start") * MS
        self._split_at = self._rng.choice((0, 2 * SECOND, self._heal_at, self._heal_at), "split at")
        self._cache_ns = self._rng.choice((1, 5), "cache") * SECOND
        # An initial member that is cut off from the moment of the decision, and until when.
        self._absent: tuple[BootstrapNode | None, int] = None, 0

    def _unfinished(self) -> list[str]:
        left = [node for node in self.nodes.values() if not isinstance(node.process, BootstrapResponder)]
        return [node.member.address for node in left]

    def _first_start_ns(self, node: BootstrapNode) -> int:
        return self._draw_ns(300 * MS) + (0 if node in self._first_group else self._second_start_ns)

    def _publish(self, node: BootstrapNode) -> None:
        if node not in self.replaced:
            self._listed[node.member.address] = node

    def _start(self, node: BootstrapNode) -> None:
        self._publish(node)
        super()._start(node)
        self._resolve(node)

    def _resolve(self, node: BootstrapNode) -> None:
        if isinstance(node.process, BootstrapProtocol | JoinProtocol):
            self._step(node, AddressesResolved(tuple(self._listed)))
            self._call_in_process(node, self._cache_ns, self._resolve)

    def _is_connected(self, node: BootstrapNode, other: BootstrapNode) -> bool:
        is_across = (node in self._first_group) != (other in self._first_group)
        if is_across and self._split_at <= self._now < self._heal_at:
            return False
        if self._absent[0] in (node, other) and self._now < self._absent[1]:
            return False
        return node not in self.replaced and other not in self.replaced and super()._is_connected(node, other)

    def _execute(self, node: BootstrapNode, effect: Effect) -> None:
        if isinstance(effect, ProbeAddress):
            other = next((each for each in self.nodes.values() if each.member.address == effect.address), None)
            result = AddressProbed(effect.address, None)
            if other is not None and self._is_connected(node, other) and not self._fails(self._loss / 4):
                cluster_id = None if other.cluster_info is None else other.cluster_info.cluster_id
                result = AddressProbed(effect.address, other.member, cluster_id)
                self._on_probed(node, other, cluster_id)
            delay_ns = self._draw_ns(3 * SECOND if self._fails(self._straggle) else 20 * MS)
            self._call_in_process(node, delay_ns, partial(self._step, event=result))
        elif isinstance(effect, JoinCluster):
            if node.promise is not None or node.write is not None:
                raise Violation("bootstrap-once", self._describe(node, "joins a cluster although it has promised"))
            assert isinstance(node.process, BootstrapProtocol)
            learner = attr.evolve(node.member, part=MemberRole.LEARNER)
            node.process = JoinProtocol(learner, effect.cluster_id, survey=node.process.survey)
        elif isinstance(effect, Excluded):
            raise Violation("bootstrap-ends", self._describe(node, "gives up instead of joining"))
        else:
            super()._execute(node, effect)

    def _on_probed(self, node: BootstrapNode, other: BootstrapNode, cluster_id: bytes | None) -> None:
        """Handle the handshake of a probe. Here, ``_dial`` already introduces all nodes to each other."""

    def _store(self, node: BootstrapNode, write: SavePromise | SaveClusterInfo) -> None:
        super()._store(node, write)
        if isinstance(write, SaveClusterInfo):
            if self.cluster not in (None, write.cluster_info):
                raise Violation("bootstrap-once", self._describe(node, "forms a second cluster"))
            if self.cluster is None and self.expect > 1 and self._draw() < 0.7:
                self._absent = self.nodes[write.cluster_info.configuration.members[-1].id], self._now + 4 * SECOND
            self.cluster = write.cluster_info
            self._replace_initial_members(write.cluster_info)

    def _replace_initial_members(self, cluster: ClusterInfo) -> None:
        """Once all other nodes have joined, leave only them to an initial member that has missed the decision."""
        initial = [self.nodes[member.id] for member in cluster.configuration.members]
        others = [node for node in self.nodes.values() if node not in initial]
        if others and not self.replaced and all(node.cluster_info is not None for node in others):
            self.replaced = [node for node in initial if node.cluster_info is not None]
            for node in self.replaced:
                del self._listed[node.member.address]
