"""Build a cluster that can change its members, and read the outcome of a change."""

from __future__ import annotations

from huton.core.raft.effects import ChangeFinished, FailureReason, RequestRejected
from huton.core.raft.types import MemberRole, NodeId, RequestId
from tests.core.raft.harness import N1
from tests.core.raft.minicluster import Cluster

DATA_VERSION_WITH_CHANGES = 3
"""The first data version that supports membership changes."""


def make_cluster(size: int = 3, spares: int = 2, *, was_admitted: bool = False) -> Cluster:
    """Return a cluster led by N1, in which all members have replied to the leader."""
    cluster = Cluster(
        size,
        spares=spares,
        version=DATA_VERSION_WITH_CHANGES,
        data_version=DATA_VERSION_WITH_CHANGES,
        was_admitted=was_admitted,
    )
    cluster.elect(N1)
    run_heartbeats(cluster)
    return cluster


def run_heartbeats(cluster: Cluster, times: int = 3, *, leader: NodeId = N1) -> None:
    for _ in range(times):
        cluster.timeout(leader)
        cluster.settle()


def roles(cluster: Cluster, id: NodeId = N1) -> dict[NodeId, MemberRole]:
    status = cluster.servers[id].status
    assert status is not None
    return {member.id: member.part for member in status.configuration.members}


def reason(cluster: Cluster, request: RequestId) -> FailureReason | None:
    """Return why *request* was refused, or None."""
    [answer] = cluster.results[request]
    return answer.reason if isinstance(answer, ChangeFinished | RequestRejected) else None


def done(cluster: Cluster, request: RequestId) -> bool:
    return cluster.results[request] == [ChangeFinished(request)]
