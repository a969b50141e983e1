"""An unreachable cluster delays the end of a cancelled block only briefly. These tests run on virtual time."""

from __future__ import annotations

import pytest
import trio

import huton
from huton._runtime.backend.leases.lock_tasks import RELEASE_TIMEOUT_S
from tests.guarantees.promises.real_nodes import CLIENT, RealCluster

pytestmark = pytest.mark.slow


def test_a_client_that_has_not_connected_ends_at_once():
    async def main():
        cluster.partition(CLIENT, seconds=60)
        with trio.move_on_after(0.5) as scope:
            async with huton.connect(cluster.address("n1")):
                pytest.fail("the client has connected")
        assert cluster.now == pytest.approx(scope.deadline)

    (cluster := RealCluster(seed=1)).run(main, has_servers=False)


@pytest.mark.parametrize(
    ("cut_off", "noticed_s", "limit_s"),
    [(("n1", CLIENT), 5, 0.01), (("n1", CLIENT), 0, RELEASE_TIMEOUT_S + 0.01), (CLIENT, 5, RELEASE_TIMEOUT_S + 0.01)],
    ids=["no-leader", "leader-just-lost", "no-reply"],
)
def test_a_client_waits_as_long_as_an_embedded_node(cut_off, noticed_s, limit_s):
    """An embedded node waits ``RELEASE_TIMEOUT_S`` for its releases, unless it knows that there is no leader."""

    async def main():
        with trio.CancelScope() as scope:
            async with huton.connect(cluster.address("n1")) as node, node.lock("lock", ttl=60):
                cluster.partition(cut_off, seconds=60)
                await trio.sleep(noticed_s)
                scope.deadline = cluster.now
                await trio.sleep_forever()
        assert scope.cancelled_caught
        assert cluster.now - scope.deadline < limit_s

    (cluster := RealCluster(seed=1)).run(main, has_servers=False)
