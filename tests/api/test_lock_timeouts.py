"""What ``acquire`` returns and raises: ``LockTaken`` only if the cluster has confirmed that the lock is held."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from math import inf

import pytest
import trio

import huton
from huton._runtime.backend.leases.client_locks import ClientLockService
from huton.core.kv.commands import Acquire
from huton.testing import Cluster, simulate

AcquireFunction = Callable[[huton.Node, float], Awaitable[object]]


async def by_lock(node: huton.Node, seconds: float) -> None:
    assert await node.lock("job", timeout=seconds).acquire() is True


async def by_acquire(node: huton.Node, seconds: float) -> None:
    assert await node.lock("job").acquire(timeout=seconds) is True


async def by_http(node: huton.Node, seconds: float) -> None:
    """Acquire the lock as ``PUT /v1/locks/job?wait=`` does."""
    command = Acquire(b"job", b"token", 600 * 10**9, node.name, "", seconds > 0)
    await ClientLockService(node._backend._node, node._backend.replica).acquire(command, seconds, trio.sleep_forever)


ACQUIRE_METHODS = pytest.mark.parametrize("acquire", [by_lock, by_acquire, by_http])


async def attempt(
    node: huton.Node, acquire: AcquireFunction, after: float, seconds: float, outcomes: list[type | None]
) -> None:
    await trio.sleep(after)
    try:
        await acquire(node, seconds)
        outcomes.append(None)
    except huton.HutonError as error:
        outcomes.append(type(error))


async def hold(node: huton.Node) -> None:
    async with node.lock("job", ttl=600):
        await trio.sleep_forever()


@ACQUIRE_METHODS
@pytest.mark.parametrize("seconds", [0, 1e-9, 1])
def test_a_free_lock_is_acquired_however_short_the_timeout(acquire: AcquireFunction, seconds: float) -> None:
    outcomes: list[type | None] = []

    @simulate(seeds=1, faults="")
    async def run(cluster: Cluster) -> None:
        cluster.start(attempt, acquire, 0, seconds, outcomes, on="n1")
        await trio.sleep(3)

    run()
    assert set(outcomes) == {None}


@ACQUIRE_METHODS
@pytest.mark.parametrize("queued", [False, True], ids=["before", "while queued"])
def test_without_a_quorum_a_timeout_is_not_lock_taken(acquire: AcquireFunction, queued: bool) -> None:
    outcomes: list[type | None] = []

    @simulate(seeds=1, faults="")
    async def run(cluster: Cluster) -> None:
        if queued:
            cluster.start(hold, on="n2")
        cluster.start(attempt, acquire, 1 if queued else 3, 4, outcomes, on="n1")
        await trio.sleep(2)
        cluster.kill("n2")
        cluster.kill("n3")
        await trio.sleep(12)

    run()
    assert outcomes
    assert set(outcomes) <= {huton.NoLeader, huton.OutcomeUnknown}


@simulate(seeds=1, faults="")
async def test_the_shorter_of_two_timeouts_applies(cluster: Cluster) -> None:
    async def program(node: huton.Node) -> None:
        await node.lock("job").acquire()
        for first, second in ((0.5, 600), (600, 0.5), (inf, 0)):
            with trio.fail_after(2), pytest.raises(huton.LockTaken):
                await node.lock("job", timeout=first).acquire(timeout=second)
        with pytest.raises(huton.InvalidRequest, match="timeout"):
            await node.lock("job").acquire(timeout=-1)
        done.append(True)

    done: list[bool] = []
    cluster.start(program, on="n1")
    await trio.sleep(5)
    assert done


@simulate(seeds=1, faults="")
async def test_a_lock_is_held_although_its_reply_took_longer_than_the_ttl(cluster: Cluster) -> None:
    async def program(node: huton.Node) -> None:
        await trio.sleep(2)
        async with node.lock("job", ttl=1, timeout=0) as lock:
            lock.check()
            await trio.sleep(2)
        done.append(True)

    done: list[bool] = []
    cluster.start(program, on="n1")
    await trio.sleep(1.9)
    cluster.pause("n2", 1.5)
    cluster.pause("n3", 1.5)
    await trio.sleep(10)
    assert done


@simulate(seeds=1, faults="")
async def test_lease_expires_without_a_quorum(cluster: Cluster) -> None:
    """Renewals fail, so the holder gives up the lock before another caller could acquire it."""

    async def program(node: huton.Node) -> None:
        started = trio.current_time()
        with pytest.raises(huton.LockLost, match="could not be renewed"):
            async with node.lock("job", ttl=6):
                try:
                    await trio.sleep_forever()
                finally:
                    assert 5 < trio.current_time() - started < 6

    await cluster.bucket("b").set("ready", b"")
    cluster.start(program, on="n1")
    await cluster.sleep(1)
    cluster.kill(["n2", "n3"])
    await cluster.finished()
