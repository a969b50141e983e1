"""What a node does with its locks and jobs when it closes, and after a rollback of the cluster's data."""

from __future__ import annotations

import pytest
import trio

from huton import Closed, LeaseLost, LockLost, PermissionDenied
from huton._runtime.backend.leases.lock_tasks import RELEASE_TIMEOUT_S
from huton.core.kv.commands import Release, Renew
from huton.core.kv.queues.commands import SettleJobs
from tests.runtime.backend.fake_cluster import on_fake_cluster, takes


@on_fake_cluster
async def test_a_rollback_revokes_what_was_held_but_keeps_the_waiters(cluster):
    node, other = cluster.node(), cluster.node().lock("taken")
    held = node.backend.held_leases
    released, lost, lock = (node.lock(name) for name in "abc")
    async with released:
        pass
    node.fail(PermissionDenied, Renew)
    await lost.acquire()
    await trio.sleep(4)
    await lock.acquire()
    await other.acquire()
    waiter = cluster.start(node.lock("taken").acquire)
    await node.queue("q").put(b"")
    job = await node.queue("q").take()
    assert held.rollbacks == 0

    held.revoke_all()

    with pytest.raises(LockLost, match="rolled back"):
        lock.check()
    with pytest.raises(LeaseLost, match="rolled back"):
        job.check()
    assert (held.rollbacks, held.revoked) == (1, {lost.fence, lock.fence, job.token.fence})
    await other.release()
    assert await waiter.result()


@on_fake_cluster
async def test_a_revoked_fencing_token_is_not_used_again(cluster):
    """Otherwise the cluster would accept the writes of the holder from before the rollback."""
    node = cluster.node()
    await node.queue("q").put(b"")
    node.backend.held_leases.revoked.update(range(8))
    async with node.lock("job", timeout=0) as lock:
        assert lock.fence >= 8
    node.backend.held_leases.revoked.update(range(16))
    job = await node.queue("q").take()

    assert (job.token.fence >= 16, job.attempt) == (True, 1)


@pytest.mark.parametrize(("slow", "delay"), [(Release, 0.3), (SettleJobs, 0.3), (SettleJobs, 60)])
@on_fake_cluster
async def test_closing_waits_for_the_releases_even_if_it_is_cancelled(cluster, slow, delay):
    node, other = cluster.node(), cluster.node()
    held = node.backend.held_leases
    await node.lock("job").acquire()
    await node.queue("q").put(b"")
    job = await node.queue("q").take()
    node.delay(delay, slow)
    with takes(min(delay, RELEASE_TIMEOUT_S)), trio.move_on_after(0.1):
        await held.release_all(lambda: True)
    for call in (node.lock("other").acquire, node.queue("q").take):
        with pytest.raises(Closed):
            await call()
    await node.kill()

    assert await other.lock("job").acquire(timeout=0)
    assert (await other.queue("q").get(job.id)).state == ("ready" if delay < RELEASE_TIMEOUT_S else "leased")


@on_fake_cluster
async def test_closing_does_not_wait_for_a_write_without_a_leader(cluster):
    held = cluster.node().backend.held_leases
    held.delay_close()
    with takes(0):
        await held.release_all(lambda: False)
