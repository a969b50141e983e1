"""Helpers for the trio tasks that acquire and renew locks: a timer, and the release of locks when the node closes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

import trio

from huton._runtime.backend.leases.lock_lease import LockLease
from huton._runtime.backend.submit import WatchBackend
from huton._runtime.backend.write_behind import WriteBehind
from huton._runtime.eventloop.env import Clock
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.rpc.client_protocol import ROLLED_BACK_MESSAGE
from huton.core.replica.watchers import Watcher

if TYPE_CHECKING:
    from huton._runtime.backend.leases.job_ledger import Ledger


TOKEN_BYTES: Final = 16

RELEASE_TIMEOUT_S: Final = 1.0
"""How long ``Lock.release`` waits for the cluster to confirm. After that, the release continues in the background."""

LOST_LOCKS_MAX: Final = 1_024
"""A rollback also revokes this many locks that were lost before, because their holders may still be running."""

NODE_CLOSED_REASON: Final = "the node was closed"


class _Consumer(Protocol):
    @property
    def ledger(self) -> Ledger: ...

    def close(self) -> None: ...


class PopUndo:
    """The reversal of a blocking pop; see ``huton._runtime.backend.blocking``.

    Attributes:
        keys: the bucket and the keys of the pop.
        waiters: an event for each pop that waits for the reversal, in order of arrival.
    """

    def __init__(self, keys: tuple[bytes, ...]) -> None:
        self.keys: Final = keys
        self.waiters: Final[dict[trio.Event, None]] = {}

    def wake(self) -> None:
        """Wake the first waiter, which wakes the next. trio would run them in random order if all woke at once."""
        if self.waiters:
            next(iter(self.waiters)).set()


class HeldLeases:
    """The locks, turns and jobs that are held or awaited through one node. Closing the node releases them.

    Attributes:
        turns: the queues in which conflicting transactions wait (``huton._runtime.backend.transactions.turns.Turns``).
            These queues use locks, which are registered here too. None until ``transact`` first needs the queues.
        lanes: the objects that merge small transactions (``huton._runtime.backend.transactions.groups``).
        consumers: the objects that hold the leases of jobs (``huton._api.queues.consumer``), by the name of the queue.
        release_counts: see ``huton._runtime.backend.leases.job_ledger.Ledger``. An idle consumer ends, but its counts
            stay.
        pop_undos: the abandoned blocking pops whose elements are not back yet.
        write_behind: the cache writes that must finish before the locks are released.
        is_cache_down: whether memoized functions with ``fail_open`` skip the cache, because the cluster has no quorum.
        revoked: the fencing tokens that this process held before a rollback. The cluster may issue them again.
        rollbacks: the number of rollbacks that this process has noticed.
    """

    def __init__(self) -> None:
        self.turns: object = None
        self.lanes: Final[dict[tuple[bytes, bool], object]] = {}
        self.consumers: dict[bytes, _Consumer] = {}
        self.release_counts: Final[dict[int, int]] = {}
        self.pop_undos: Final[dict[PopUndo, None]] = {}
        self.write_behind: Final = WriteBehind()
        self.is_cache_down = False
        self.revoked: Final[set[int]] = set()
        self.rollbacks = 0
        self._lost_fences: deque[int] = deque(maxlen=LOST_LOCKS_MAX)
        self._leases: dict[LockLease, tuple[trio.CancelScope, trio.Event]] = {}
        self._writes: dict[trio.Event, None] = {}
        self._closing = False

    def check_open(self) -> None:
        """Check that the node is not closing.

        Raises:
            Closed: the node is closing or closed.
        """
        if self._closing:
            raise Closed("this node is closed")

    def add(self, lease: LockLease, cancel_scope: trio.CancelScope) -> None:
        """Register *lease*, whose task runs in *cancel_scope*. Raises ``Closed`` if the node is closing."""
        self.check_open()
        lease.revoked = self.revoked
        self._leases[lease] = cancel_scope, trio.Event()

    def remove(self, lease: LockLease) -> None:
        """Unregister *lease* after it has been released."""
        if lease in self._leases:
            self._leases.pop(lease)[1].set()
            if lease.fence and lease.loss_reason:
                self._lost_fences.append(lease.fence)

    def revoke_all(self) -> None:
        """Lose all locks and jobs, because the cluster's data was rolled back. Waiters keep waiting."""
        self.rollbacks += 1
        self.revoked.update(self._lost_fences)
        for lease, (cancel_scope, _) in tuple(self._leases.items()):
            if lease.fence:
                self.revoked.add(lease.fence)
                cancel_scope.cancel()
                lease.mark_lost(ROLLED_BACK_MESSAGE)
        for consumer in tuple(self.consumers.values()):
            consumer.ledger.revoke_all(ROLLED_BACK_MESSAGE)

    def delay_close(self) -> Callable[[], None]:
        """Make ``release_all`` wait for a background write too. Return the function to call when the write ends."""
        done = trio.Event()
        self._writes[done] = None

        def finish() -> None:
            del self._writes[done]
            done.set()

        return finish

    async def release_all(self, has_leader: Callable[[], object]) -> None:
        """Release all locks and jobs, even if the calling task is cancelled.

        Stop waiting for the releases after ``RELEASE_TIMEOUT_S``, or if the cluster has no leader. A second call
        waits again.
        """
        await self.write_behind.finish()
        if not self._closing:
            self._closing = True
            for lease, (cancel_scope, _) in tuple(self._leases.items()):
                cancel_scope.cancel()
                lease.mark_lost(NODE_CLOSED_REASON)
            for consumer in tuple(self.consumers.values()):
                consumer.close()
            for undo in self.pop_undos:
                undo.wake()  # The pops that wait for it now raise Closed.
        with trio.move_on_after(RELEASE_TIMEOUT_S, shield=True):
            while self._leases and has_leader():
                await next(iter(self._leases.values()))[1].wait()
            while self._writes and has_leader():
                await next(iter(self._writes)).wait()


class TaskSleeper:
    """The ``Sleeper`` for leases that run in trio tasks. *backend* is None if the node is in another process."""

    def __init__(self, backend: WatchBackend | None, clock: Clock) -> None:
        self.now: Final = clock.now
        self._backend = backend
        self._clock = clock

    @property
    def loop(self) -> object:
        return trio.lowlevel.current_trio_token()

    async def wake_at(self, deadline_ns: int, watcher: Watcher | None = None) -> None:
        if watcher is None:
            await self._clock.sleep_until(deadline_ns)
        else:
            assert self._backend is not None, "only a node in this process has watchers"
            with trio.move_on_after(max(0, deadline_ns - self.now()) / 1e9):
                await self._backend.wait_for_wakeup(watcher)


async def acquire_within(
    lease: LockLease, clock: Clock, wait_s: float, was_delayed_since: Callable[[int], bool]
) -> None:
    """Try to acquire the lock, waiting in its queue for at most *wait_s* seconds.

    This function requests the lock before and after that wait. The timeout does not apply to those requests, because
    only a reply can show that the lock is taken. So if the function returns without the lock, the cluster has just
    confirmed that another caller holds it. If a long command has used up the new lease, the request is repeated.

    Raises:
        RequestError: see ``LockLease.acquire``.
    """
    started = clock.now()
    while True:
        requested_at = clock.now()
        await _request_and_wait(lease, clock, wait_s - (requested_at - started) / 1e9)
        if not (was_delayed_since(requested_at) and lease.discard_late_grant()):
            return


async def _request_and_wait(lease: LockLease, clock: Clock, wait_s: float) -> None:
    started = clock.now()
    if await lease.acquire(wait=False):
        return
    remaining_s = wait_s - (clock.now() - started) / 1e9
    if remaining_s <= 0:
        return
    with trio.move_on_after(remaining_s):
        await lease.wait_in_queue()
    if not lease.fence:
        await lease.acquire(wait=False)
