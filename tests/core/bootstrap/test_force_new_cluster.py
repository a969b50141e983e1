"""Cluster ids show which cluster has replaced which."""

from __future__ import annotations

from itertools import pairwise

import pytest

from huton.core.bootstrap.force_new_cluster import has_replaced, next_cluster_info
from huton.core.raft.types import Configuration, Member, NodeId
from huton.core.storage.interface import ClusterInfo

ME = Member(NodeId("a#01"), "localhost:1")


@pytest.mark.parametrize("first", [bytes(16), b"\xff" * 16], ids=["from zero", "with wraparound"])
def test_each_cluster_has_replaced_its_predecessors(first: bytes) -> None:
    """This holds for any starting generation, but not between siblings or unrelated clusters."""
    cluster_infos = [ClusterInfo(first, Configuration((ME, Member(NodeId("b#02"), "localhost:2"))))]
    for number in range(4):
        cluster_infos.append(
            next_cluster_info(cluster_infos[-1], ME, lambda count, number=number: bytes([number] * count))
        )
        assert cluster_infos[-1].configuration.members == (ME,)
    beside = next_cluster_info(cluster_infos[0], ME, lambda count: b"?" * count)

    for previous, later in pairwise(cluster_infos):
        assert has_replaced(later.cluster_id, previous.cluster_id)
        assert has_replaced(later.cluster_id, cluster_infos[0].cluster_id)
        assert not has_replaced(previous.cluster_id, later.cluster_id)
    assert not has_replaced(beside.cluster_id, cluster_infos[1].cluster_id)
    assert not has_replaced(cluster_infos[1].cluster_id, beside.cluster_id)
    assert not has_replaced(cluster_infos[1].cluster_id, cluster_infos[1].cluster_id)
    assert not has_replaced(b"another cluster.", first)
