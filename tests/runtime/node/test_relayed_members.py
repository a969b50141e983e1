"""A member that reaches the leader only through a relay, with real nodes on loopback."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton.core.replica.requests import router
from tests.runtime.node.cluster import local_cluster

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.mark.slow
async def test_relayed_member_receives_large_results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader omits a result of this size from its reply, so the member must look the result up itself."""
    # Disable follower commit, as under load. Otherwise the member may find the result without the leader's reply.
    monkeypatch.setattr(router, "FOLLOWER_COMMIT_WRITES_MAX", 0)
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop("n1", "n2")
        for name, other in (("n1", "n2"), ("n2", "n1")):
            env = cluster.clock.env(cluster.configs[name])

            async def connect(host, port, *, connect=env.network.connect, blocked=cluster.configs[other].bind.port):
                if port == blocked:
                    raise ConnectionRefusedError
                return await connect(host, port)

            monkeypatch.setattr(env.network, "connect", connect)
            await cluster.start(name, env=env)
        await cluster.ready()
        if await cluster.leader() == "n2":
            leader, relayed = "n2", "n1"
        else:
            leader, relayed = "n1", "n2"
            await cluster.node("n3").transfer_leadership(leader)
        value = b"x" * (1 << 20)
        await cluster.node(leader).bucket("b").as_deque("large").append(value)

        assert await cluster.node(relayed).bucket("b").as_deque("large").popleft() == value
