"""Lock handover times after crashes, and the write cost of waiting, measured on virtual time."""

from __future__ import annotations

import pytest
import trio

import huton
from huton.core.kv.coordination.locks import get_lock
from huton.testing import Cluster, simulate
from tests.testing.lock_timing import TTL, reach


async def hold(node: huton.Node, seconds: float, held: list[str]) -> None:
    async with node.lock("job", ttl=TTL) as lock:
        held.append(node.name)
        await trio.sleep(seconds)
        await node.bucket("done").set(node.name, b"", holding=lock)


@pytest.mark.slow
def test_outage_counts_toward_ttls_and_every_waiter_still_gets_the_lock() -> None:
    @simulate(seeds=1, faults="")
    async def run(cluster: Cluster) -> None:
        held: list[str] = []
        await cluster.bucket("b").set("key", b"", ttl=9)
        cluster.start(hold, 100, held, on="n1")
        await reach(held, 1)
        for name in ("n2", "n3"):
            cluster.start(hold, 0, held, on=name)
        await trio.sleep(0.5)
        cluster.kill("n1")
        cluster.partition(["n2"], ["n3"], seconds=10)
        with trio.fail_after(20):
            await reach(held, 3)
        assert await cluster.bucket("b").get("key") is None

    run()


@pytest.mark.slow
@pytest.mark.parametrize("leads", [False, True])
def test_crashed_holders_lock_is_handed_over_after_ttl(leads: bool) -> None:
    """The handover takes at most the TTL plus 0.5 s, even if the holder was also the leader."""

    @simulate(seeds=1, faults="")
    async def run(cluster: Cluster) -> None:
        held: list[str] = []
        holder = next(name for name in cluster.names if (name == cluster.leader) == leads)
        other = next(name for name in cluster.names if name not in (holder, cluster.leader))
        cluster.start(hold, 100, held, on=holder)
        await reach(held, 1)
        cluster.start(hold, 0, held, on=other)
        await trio.sleep(2)
        cluster.kill(holder)
        died_at = cluster.now
        await reach(held, 2)
        assert cluster.now - died_at < TTL + 0.5

    run()


@pytest.mark.slow
@simulate(seeds=1, faults="")
async def test_holder_keeps_lock_across_leader_failover(cluster: Cluster) -> None:
    """The holder's fenced write succeeds, and the waiter waits until the holder has finished."""
    held: list[str] = []
    leader = cluster.leader
    holder, other = (name for name in cluster.names if name != leader)
    cluster.start(hold, 2 * TTL, held, on=holder)
    await reach(held, 1)
    cluster.start(hold, 0, held, on=other)
    begun_at = cluster.now
    cluster.kill(leader)
    await reach(held, 2)

    assert cluster.now - begun_at > 1.9 * TTL
    assert await cluster.bucket("done").get(holder) is not None


async def measure_waiter_writes(node: huton.Node, written: list[int]) -> None:
    """Queue 100 waiters on a held lock, and record the number of writes in the next 10 seconds."""

    def waiting() -> int:
        lock = get_lock(node._backend.replica.state(), b"job")
        return 0 if lock is None else len(lock.queue)

    async with node.lock("job", ttl=TTL), trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(node.lock("job", ttl=TTL).acquire)
        while waiting() < 100:
            await trio.sleep(0.1)
        before = node._backend.replica.revision
        await trio.sleep(10)
        written.append(node._backend.replica.revision - before)
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@simulate(seeds=1, faults="")
async def test_lock_waiters_cause_no_writes(cluster: Cluster) -> None:
    """The only writes are the holder's renewals, three per TTL."""
    written: list[int] = []
    cluster.start(measure_waiter_writes, written, on="n1")
    await cluster.finished()

    assert 9 <= written[0] <= 11
