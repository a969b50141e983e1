"""How ``LockLease`` handles errors and the passing of time."""

from __future__ import annotations

from collections.abc import Callable

from huton._runtime.backend.leases.lock_lease import RETRY_NS, LockLease, local_lease
from huton._runtime.eventloop.coroutines import CallbackFuture, Coroutine
from huton.core.kv.commands import Acquire
from huton.core.kv.coordination.locks import get_lock
from huton.core.replica import CommandSource
from huton.errors import NoLeader
from tests.runtime.backend.fake_backend import FakeBackend, run_now

S = 1_000_000_000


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
    run_now(lease.release())
    before = len(backend.submitted)
    sleeper.advance_time(100 * S)

    assert len(backend.submitted) == before
    assert get_lock(backend.state(), b"job") is None
