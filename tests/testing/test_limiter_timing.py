"""Refills, retry times and the handover of permits, measured on virtual time."""

from __future__ import annotations

import pytest
import trio

import huton
from huton.testing import Cluster, simulate
from tests.testing.lock_timing import TTL, reach


async def hold(node: huton.Node, number: int, seconds: float, held: list[int]) -> None:
    async with node.semaphore("pool", 2, ttl=TTL) as permit:
        held.append(number)
        await trio.sleep(seconds)
        await node.bucket("done").set(node.name, b"", holding=permit)


@pytest.mark.slow
@simulate(seeds=1, faults="")
async def test_waiters_get_a_crashed_holders_permit_in_arrival_order(cluster: Cluster) -> None:
    """The other holder renews its permit meanwhile, so the waiters take turns on one permit."""
    held: list[int] = []
    doomed, other = [name for name in cluster.names if name != cluster.leader]
    for number, name in enumerate([doomed, other, cluster.leader, other, cluster.leader]):
        cluster.start(hold, number, 100 if number < 2 else 0.1, held, on=name)
        await trio.sleep(0.3)
    await trio.sleep(2 * TTL)
    assert held == [0, 1]
    cluster.kill(doomed)
    died_at = cluster.now
    await reach(held, 5)
    assert held == [0, 1, 2, 3, 4]
    assert cluster.now - died_at < TTL + 1


@simulate(seeds=1, faults="")
async def test_a_limiter_refills_while_the_cluster_is_idle(cluster: Cluster) -> None:
    """Each hit is one write, and a hit that waits for ``retry_after`` is allowed."""
    hits: list[huton.RateLimitResult] = []

    async def crawl(node: huton.Node) -> None:
        for _ in range(2):
            before = await node.bucket("b").set("k", b"")
            hits.extend([await node.rate_limit("api", 2, per=4, cost=2) for _ in range(2)])
            assert await node.bucket("b").set("k", b"") == before + 3
            await trio.sleep(hits[-1].retry_after)

    cluster.start(crawl, on=next(name for name in cluster.names if name != cluster.leader))
    await trio.sleep(9)
    assert [hit.allowed for hit in hits] == [True, False, True, False]
    assert hits[1].retry_after == pytest.approx(4, abs=0.2)
