"""How ``LockLease`` handles errors and the passing of time."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

import pytest
import trio

from huton._runtime.backend.leases.lock_lease import RETRY_NS, TRANSIENT_ERRORS, LockLease, local_lease
from huton._runtime.eventloop.coroutines import CallbackFuture, Coroutine
from huton.core.kv.commands import Acquire, Release, Renew, Set, TransactionCommand, encode_command
from huton.core.kv.conditions import AtRevision
from huton.core.kv.coordination.locks import QUEUE_FULL, AcquirePart, ReleasePart, get_lock
from huton.core.replica import CommandSource
from huton.errors import CommandFailed, NoLeader, NotUpgraded, Overloaded, PermissionDenied
from tests.runtime.backend.fake_backend import FakeBackend, run_now
from tests.runtime.backend.fake_cluster import TRANSIENT, S, about, on_fake_cluster, settle, takes


class PartitionableBackend(FakeBackend):
    """A backend that can be partitioned from its cluster."""

    is_partitioned = False

    async def submit(self, source: CommandSource) -> bytes:
        if self.is_partitioned:
            raise NoLeader("away")
        return await super().submit(source)


class FakeSleeper:
    """A manual clock that advances both the lease's local time and the cluster time."""

    def __init__(self, backend: PartitionableBackend) -> None:
        self.time = 100 * S
        self._backend = backend
        self._waiting: list[tuple[int, Callable[[None], None]]] = []

    def now(self) -> int:
        return self.time

    def wake_at(self, deadline_ns: int, watcher: object = None) -> CallbackFuture[None]:
        return CallbackFuture(lambda resume: self._waiting.append((deadline_ns, resume)))

    def advance_time(self, time: int) -> None:
        end = self.time + time
        while self._waiting and min(due for due, _ in self._waiting) <= end:
            first = min(self._waiting, key=lambda one: one[0])
            self._waiting.remove(first)
            self._set_time(max(first[0], self.time))
            first[1](None)
        self._set_time(end)

    def _set_time(self, time: int) -> None:
        self._backend.advance_time(time - self.time)
        self.time = time


def acquire_lease() -> tuple[PartitionableBackend, FakeSleeper, LockLease]:
    """Acquire a lock with a TTL of 10 s, and start renewing it."""
    backend = PartitionableBackend(5)
    sleeper = FakeSleeper(backend)
    lease = local_lease(backend, sleeper, Acquire(b"job", b"me", 10 * S, "n", ""))  # type: ignore[arg-type]  # no watchers needed
    assert run_now(lease.acquire())
    Coroutine(lease.keep_alive(), lambda _: None).resume()
    Coroutine(lease.wait_for_expiry(), lambda _: None).resume()
    return backend, sleeper, lease


def test_failed_renewal_is_retried_until_the_lease_expires() -> None:
    """L9: a leader failover does not cost the holder its lock."""
    backend, sleeper, lease = acquire_lease()
    backend.is_partitioned = True
    sleeper.advance_time(8 * S)
    assert lease.is_held
    backend.is_partitioned = False
    sleeper.advance_time(2 * RETRY_NS)
    backend.is_partitioned = True
    sleeper.advance_time(9 * S)
    assert lease.is_held

    sleeper.advance_time(S * 8 // 10)

    assert not lease.is_held
    assert lease.loss_reason == "it could not be renewed in time"
    lock = get_lock(backend.state(), b"job")
    assert lock is not None
    assert backend.cluster_time < lock.until


def test_lease_is_renewed_indefinitely() -> None:
    """Renewing takes one write per third of the TTL."""
    backend, sleeper, lease = acquire_lease()
    sleeper.advance_time(100 * S)

    assert lease.is_held
    assert len(backend.submitted) in range(30, 32)


def test_released_lease_is_not_renewed() -> None:
    """L10: otherwise the lock would stay held forever."""
    backend, sleeper, lease = acquire_lease()
    sleeper.advance_time(5 * S)
    lease.end()
    assert not lease.is_held
    run_now(lease.release())
    before = len(backend.submitted)
    sleeper.advance_time(100 * S)

    assert len(backend.submitted) == before
    assert get_lock(backend.state(), b"job") is None


# ------------------------------------------------------------------- each reply to each request


def new_lease(node, *, ttl=3, waits=False, on_lost=lambda: None):
    return node.backend.new_lease(Acquire(b"job", node.name.encode(), int(ttl * S), node.name, "", waits), on_lost)


def test_the_table_of_transient_errors_is_complete() -> None:
    assert set(TRANSIENT) == set(TRANSIENT_ERRORS)


@pytest.mark.parametrize("error", TRANSIENT)
@on_fake_cluster
async def test_waiting_renewing_and_releasing_outlast_a_transient_error(cluster, error):
    node, holder = cluster.node(), new_lease(cluster.node())
    lease = new_lease(node, waits=True)
    assert await holder.acquire()
    assert not await lease.acquire(wait=False)
    waiter = cluster.start(lease.acquire)
    await settle()
    for kind in (Acquire, Renew, Release):
        node.fail(error, kind, times=2)
    await holder.release()
    with takes(2 * RETRY_NS / S):
        assert await waiter.result() is True
    cluster.start(lease.keep_alive)
    await trio.sleep(3.5)
    assert lease.is_held
    first = node.times(Acquire)[-1] + 1
    assert node.times(Renew) == [about(first + delay) for delay in (0, 0.1, 0.2, 1.2, 2.2)]
    with takes(2 * RETRY_NS / S):
        await lease.release()

    assert not lease.is_held
    assert await new_lease(cluster.node()).acquire()


@on_fake_cluster
async def test_a_lease_counts_from_its_request_and_ends_before_the_cluster_ends_it(cluster):
    for renewals in (0, 1):
        node, losses = cluster.node(), []
        lease = new_lease(node, ttl=30, on_lost=lambda losses=losses: losses.append(trio.current_time()))
        node.delay(2, times=1 + renewals, applied=True)
        node.delay(inf, Renew)
        with takes(10 * renewals + 29.7):
            await lease.acquire()
            cluster.start(lease.keep_alive)
            await lease.wait_for_expiry()
        lease.mark_lost("again")
        assert (lease.is_held, len(losses)) == (False, 1)
        assert not await new_lease(cluster.node()).acquire()
        await trio.sleep(1)


@pytest.mark.parametrize("cause", ["released", "denied"])
@on_fake_cluster
async def test_a_refused_renewal_is_a_loss(cluster, cause):
    node, losses = cluster.node(), []
    lease = new_lease(node, on_lost=lambda: losses.append(cause))
    await lease.acquire()
    if cause == "denied":
        node.fail(PermissionDenied, times=inf)
    else:
        await cluster.apply(encode_command(Release(b"job", node.name.encode())))
    with takes(1):
        await lease.keep_alive()
        await lease.wait_for_expiry()
        await lease.release()

    assert (lease.is_held, losses) == (False, [cause])


@on_fake_cluster
async def test_a_short_lease_is_retried_in_time_and_its_release_gives_up_when_it_has_expired(cluster):
    node = cluster.node()
    lease = new_lease(node, ttl=0.09)
    await lease.acquire()
    node.fail(NoLeader, Renew)
    cluster.start(lease.keep_alive)
    await trio.sleep(0.1)
    assert lease.is_held
    node.fail(NoLeader, Release, times=inf)
    await lease.release()

    assert len(node.sent(Release)) == 2


@pytest.mark.parametrize(
    ("error", "raised"),
    [(CommandFailed(QUEUE_FULL, ""), Overloaded), (CommandFailed("other", ""), CommandFailed), (NotUpgraded,) * 2],
)
@on_fake_cluster
async def test_a_refused_request_needs_a_release_only_if_an_earlier_one_was_queued(cluster, error, raised):
    await new_lease(cluster.node()).acquire()
    for earlier in (0, 1):
        node = cluster.node()
        lease = new_lease(node, waits=True)
        if earlier:
            await lease.acquire(wait=False)
        node.fail(error, Acquire)
        with pytest.raises(raised):
            await lease.acquire()
        await lease.release()
        assert len(node.sent(Release)) == earlier


# ------------------------------------------------------------------- transactions that acquire and release


def set_if_absent(key):
    return TransactionCommand((AtRevision(b"b", key, (0,)),), (Set(b"b", key, b"new", None),))


@pytest.mark.parametrize("version", [AcquirePart.since - 1, AcquirePart.since])
@on_fake_cluster
async def test_the_first_transaction_runs_only_together_with_the_grant(cluster, version):
    cluster.store.data_version = version
    is_supported, bucket = version >= AcquirePart.since, cluster.node().bucket("b")

    async def acquire(key, error=None):
        node = cluster.node()
        node.backend.replica.data_version = 0
        if error:
            node.fail(error)
        lease = new_lease(node)
        lease.transaction = set_if_absent(key)
        assert await lease.acquire() == lease.is_held
        return lease

    with pytest.raises(CommandFailed):
        await acquire(b"failed", CommandFailed("other", ""))
    await bucket.set("present", b"old")
    unmet = await acquire(b"present")
    refused = await acquire(b"refused")
    assert (unmet.is_held, unmet.transaction_revision, refused.fence, refused.transaction_revision) == (True, 0, 0, 0)
    await unmet.release()
    met = await acquire(b"absent")

    assert (met.is_held, met.transaction_revision) == (True, met.fence if is_supported else 0)
    assert await bucket.get("absent") == (b"new" if is_supported else None)
    assert (await bucket.get("present"), await bucket.get("refused")) == (b"old", None)


@pytest.mark.parametrize("version", [ReleasePart.since - 1, ReleasePart.since])
@pytest.mark.parametrize("is_met", [False, True])
@on_fake_cluster
async def test_the_last_transaction_releases_the_lock_if_it_commits(cluster, version, is_met):
    cluster.store.data_version = version
    node, releases = cluster.node(), is_met and version >= ReleasePart.since
    await node.bucket("b").set("present", b"")
    lease = new_lease(node)
    await lease.acquire()

    assert await lease.finish_with(set_if_absent(b"absent" if is_met else b"present")) == is_met
    assert await node.bucket("b").count() == 1 + is_met
    assert (lease.is_held, await new_lease(cluster.node()).acquire()) == (not releases, releases)
    await lease.release()
    assert len(node.sent(Release)) == (not releases)
