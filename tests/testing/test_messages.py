"""Publish and subscribe in a simulated cluster."""

from __future__ import annotations

import trio

import huton
import huton.sync
from huton.testing import Cluster, simulate


@simulate(seeds=1, faults="")
async def test_subscribers_get_each_message_once_while_the_leader_is_killed(cluster: Cluster) -> None:
    """One subscriber runs on trio, and the other in a thread."""
    on_trio: list[int] = []
    in_thread: list[int] = []

    async def listen(node: huton.Node) -> None:
        async with node.subscribe("news", codec="json") as messages:
            async for message in messages:
                on_trio.append(message.value)

    def listen_in_thread(node: huton.sync.Node) -> None:
        with node.subscribe("news", codec="json") as messages:
            in_thread.extend(messages.next(timeout=10).value for _ in range(20))

    async def talk(node: huton.Node) -> None:
        await trio.sleep(0.5)
        for number in range(20):
            await node.publish("news", number, codec="json")
            await trio.sleep(0.05)

    first, second = [name for name in cluster.names if name != cluster.leader]
    cluster.start(listen, on=first)
    cluster.start(listen_in_thread, on=second)
    cluster.start(talk, on=second)
    await trio.sleep(1)
    assert 0 < len(on_trio) < 20
    cluster.kill(cluster.leader)
    await trio.sleep(5)
    assert on_trio == in_thread == list(range(20))
