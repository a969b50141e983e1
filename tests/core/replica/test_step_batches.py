"""Requests that arrive in one turn of the driver are routed together."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton.core.raft.effects import Persist, Send
from huton.core.raft.messages import AppendEntries
from huton.core.raft.types import RequestId
from huton.core.replica import Submit
from huton.sim.model.member import END_OF_BATCH
from tests.core.replica.cluster import Cluster
from tests.runtime.node.cluster import local_cluster


def cluster_with_forwarded_writes():
    """Return a cluster, its leader, and the undelivered writes that both followers have forwarded."""
    cluster = Cluster(3)
    leader = cluster.elect()
    cluster.open_sessions()
    for name in cluster.names:
        if name != leader:
            cluster.submit(name, 1, name.encode())
    forwarded, cluster.queue = [event for _, event in cluster.queue], []
    assert len(forwarded) == 2
    return cluster, leader, forwarded


def test_requests_of_one_turn_share_one_write_and_one_message_per_follower() -> None:
    cluster, leader, forwarded = cluster_with_forwarded_writes()
    replica = cluster.nodes[leader]

    assert [replica.step(cluster.now, event, more=True) for event in forwarded] == [[], []]
    effects = replica.step(cluster.now, Submit(((RequestId(1), b"own"),)))

    assert [type(effect) for effect in effects] == [Persist, Send, Send]
    assert all(isinstance(send.message, AppendEntries) and len(send.message.entries) == 3 for send in effects[1:])


def test_last_step_of_a_turn_routes_the_held_requests() -> None:
    cluster, leader, forwarded = cluster_with_forwarded_writes()
    for event in forwarded:
        cluster.nodes[leader].step(cluster.now, event, more=True)

    cluster.step(leader, END_OF_BATCH)
    cluster.deliver()

    assert all(isinstance(cluster.result(name, 1), bytes) for name in cluster.names if name != leader)


@pytest.mark.anyio
async def test_node_passes_more_for_all_steps_of_a_turn_but_the_last(tmp_path: Path, monkeypatch) -> None:
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        driver = cluster.node("n1")._backend.core.driver
        step, messages = driver.replica.step, []

        def note(now, event, *, more=False):
            messages.append((event, more))
            return step(now, event, more=more)

        monkeypatch.setattr(driver.replica, "step", note)
        events = [Submit(()) for _ in range(3)]
        driver._process_events(*events)

    assert [more for event, more in messages if any(event is one for one in events)] == [True, True, False]
