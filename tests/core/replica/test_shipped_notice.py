"""Members tell each other what they have shipped."""

import pytest

from tests.core.replica.cluster import Cluster


@pytest.mark.parametrize("version", [10, 11])
def test_other_members_get_the_notice_once_all_accept_it(version):
    cluster = Cluster(3, versions=(version, version))
    leader = cluster.nodes[cluster.elect()]

    leader.announce_shipped("segment")
    cluster.tick(200)
    cluster.deliver()

    expected = (leader.config.raft.id, "segment") if version == 11 else None
    assert [node.shipped for node in cluster.nodes.values() if node is not leader] == [expected] * 2
    assert leader.shipped is None
