"""The lease on a lock or permit: acquiring it, renewing it and detecting its loss. The simulator runs this code too.

The holder times the lease on its own clock, starting just before it sends the request, and ends the lease slightly
earlier than the cluster does. So the holder sees the lease expire before another caller can acquire the lock, unless
the holder's process is paused. The fencing token protects against such a pause: the cluster rejects writes that carry
the token of an expired lease.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterable
from functools import partial
from itertools import count
from typing import Final, Protocol

from msgspec.structs import astuple, replace

from huton._runtime.backend.submit import WatchBackend, WriteBackend, submit, submit_transaction
from huton.core.kv.commands import Acquire, AcquireAttempt, Release, Renew, TransactionCommand, Withdraw
from huton.core.kv.coordination.locks import (
    LOCK_NAMESPACE,
    LOCK_TAKEN,
    QUEUE_FULL,
    AcquirePart,
    ReleasePart,
    lock_waiter_times,
)
from huton.core.kv.coordination.semaphores import AcquirePermit, ReleasePermit, RenewPermit, permit_waiter_times
from huton.core.kv.results import ChangeResult, LockResult
from huton.core.replica.watchers import Watcher, Watchers
from huton.errors import CommandFailed, NoLeader, NotUpgraded, OutcomeUnknown, Overloaded, PermissionDenied, StorageFull

CLOCK_DRIFT_DIVISOR: Final = 100
"""The holder shortens its lease by 1 %, to tolerate that much drift between its clock and the leader's."""

RENEWALS_PER_TTL: Final = 3
"""How many times a lock is renewed within one TTL."""

RETRY_NS: Final = 100_000_000
"""The delay before retrying after a transient error."""

IDLE_NS: Final = 3_600_000_000_000
"""The timeout of a waiter that relies on another one to wake it."""

TRANSIENT_ERRORS: Final = (NoLeader, OutcomeUnknown, Overloaded, StorageFull)
"""Errors that are worth a retry. They do not mean that the lock is lost."""


class Sleeper(Protocol):
    """The clock and timer that a ``LockLease`` uses."""

    @property
    def loop(self) -> object:
        """Identifies the event loop. If one caller in a loop can run, so can the others."""
        ...

    def now(self) -> int:
        """Return the current time in nanoseconds."""
        ...

    def wake_at(self, deadline_ns: int, watcher: Watcher | None = None) -> Awaitable[object]:
        """Wait until ``now() >= deadline_ns``, or until *watcher* is woken."""
        ...


class LockLease:
    """One request for a lock, from acquisition to release or loss.

    Args:
        backend: the node to send commands to.
        sleeper: the clock and timer.
        command: the command that requests the lock, or an ``AcquirePermit`` that requests a permit of a semaphore.
        wait_for_lock: given the lock's name and the request's token, waits until the request may be able to succeed.
        on_lost: called once if the lock is lost.

    Attributes:
        fence: the revision at which the lock was acquired; 0 until then.
        loss_reason: why the lock was lost; "" if it was not.
        requested: whether the cluster may have recorded this request.
        ended: whether the lock was lost or the caller no longer needs it.
        revoked: the fencing tokens that the caller must not get; see ``HeldLeases``.
        transaction: runs atomically with the first request, if that gets the lock. It is skipped unless the cluster
            supports ``AcquirePart``. Only for a plain lock that does not wait.
        transaction_revision: the revision of that transaction if it ran and its conditions held, and otherwise 0.
    """

    def __init__(
        self,
        backend: WriteBackend,
        sleeper: Sleeper,
        command: Acquire,
        wait_for_lock: Callable[[bytes, bytes], Awaitable[object]],
        on_lost: Callable[[], object],
    ) -> None:
        self.fence = 0
        self.loss_reason = ""
        self.requested = False
        self.revoked: Container[int] = ()
        self.transaction: TransactionCommand | None = None
        self.transaction_revision = 0
        self._backend = backend
        self._sleeper = sleeper
        self._command = command
        self._wait_for_lock = wait_for_lock
        self._on_lost = on_lost
        self.ended = False
        # The local time at which the last successful acquire or renew command was sent.
        self._renewed_at = 0

    @property
    def is_held(self) -> bool:
        """Whether the lock is currently held, so that no other caller can hold it."""
        return bool(self.fence) and not self.ended and self._sleeper.now() < self.expires_at

    @property
    def expires_at(self) -> int:
        """The local time at which the lease expires unless it is renewed."""
        return self._renewed_at + self._command.ttl - self._command.ttl // CLOCK_DRIFT_DIVISOR

    def discard_late_grant(self) -> bool:
        """Discard a lock that was granted so late that there is no time left to renew its lease.

        Return True if the lock was discarded. The caller must then request the lock again. The new request renews the
        lease or, if the lease has expired, joins the queue of waiters.
        """
        is_late = bool(self.fence) and self.expires_at - self._sleeper.now() < self._command.ttl // RENEWALS_PER_TTL
        if is_late:
            self.fence = 0
        return is_late

    async def acquire(self, *, wait: bool = True) -> bool:
        """Request the lock, and return whether it was acquired.

        If the lock is taken, this call waits in the lock's queue, provided that the lease was created with an
        ``Acquire`` command that has ``waits=True``.

        Args:
            wait: if False, return after one request even if ``waits`` is set. The request keeps its place in the
                lock's queue of waiters.

        Raises:
            RequestError: as for every write. Once the request is in the queue, ``TRANSIENT_ERRORS`` are retried instead
                of raised.
        """
        if await self._try_acquire() or not (wait and self._command.waits):
            return bool(self.fence)
        await self.wait_in_queue()
        return True

    async def wait_in_queue(self) -> None:
        """Wait in the lock's queue until the lock is acquired. Keep waiting even while the cluster has no quorum."""
        while not self.fence:
            try:
                await self.wait_until_available()
                await self._try_acquire()
            except TRANSIENT_ERRORS:
                await self._sleeper.wake_at(self._sleeper.now() + RETRY_NS)

    async def wait_until_available(self) -> None:
        """Wait until it is worth requesting the lock again. An earlier request must have joined the lock's queue."""
        await self._wait_for_lock(self._command.name, self._command.token)

    async def _try_acquire(self) -> bool:
        """Request the lock once, and return whether it was acquired."""
        sent_at, was_requested = self._sleeper.now(), self.requested
        self.requested = True
        try:
            fence = await self._request()
        except (CommandFailed, NotUpgraded) as error:
            self.requested = was_requested
            if isinstance(error, CommandFailed) and error.code == QUEUE_FULL:
                raise Overloaded(str(error)) from None
            raise
        if fence in self.revoked:
            await submit(self._backend, self._release_command(), ChangeResult)
            return await self._try_acquire()
        self.fence, self._renewed_at = fence, sent_at
        self.requested = bool(fence) or self._command.waits
        return bool(fence)

    async def _request(self) -> int:
        """Send the request, and return the fencing token, or 0 if the lock is unavailable."""
        transaction, self.transaction = self.transaction, None
        if transaction is not None and not self._backend.data_version:
            await self._backend.wait_for_cluster()
        if transaction is None or self._backend.data_version < AcquirePart.since:
            return (await submit(self._backend, self._command, LockResult)).fence
        acquire = AcquirePart(*astuple(self._command))
        try:
            result = await submit_transaction(
                self._backend, replace(transaction, then=(acquire, *transaction.then), otherwise=(acquire,))
            )
        except CommandFailed as error:
            if error.code != LOCK_TAKEN:
                raise
            return 0
        self.transaction_revision = result.revision if result.unmet is None else 0
        assert isinstance(result.results[0], LockResult)
        return result.results[0].fence

    # ------------------------------------------------------------------ while the lock is held

    async def keep_alive(self) -> None:
        """Renew the lease periodically until the lock is lost or released."""
        renew = RenewPermit if isinstance(self._command, AcquirePermit) else Renew
        command, sleeper = renew(self._command.name, self._command.token, self.fence), self._sleeper
        next_at = self._renewed_at + self._command.ttl // RENEWALS_PER_TTL
        while not self.ended:
            await sleeper.wake_at(next_at)
            sent_at = sleeper.now()
            if self.ended:
                return
            try:
                result = await submit(self._backend, command, LockResult)
            except TRANSIENT_ERRORS:
                next_at = sleeper.now() + min(RETRY_NS, self._command.ttl // RENEWALS_PER_TTL)
                continue
            except PermissionDenied as error:
                self.mark_lost(str(error))
                return
            if not result.fence:
                self.mark_lost("another client released it, or it could not be renewed in time")
            elif not self.ended:
                self._renewed_at = sent_at
                next_at = sent_at + self._command.ttl // RENEWALS_PER_TTL

    async def wait_for_expiry(self) -> None:
        """Wait until the lease expires, the lock is lost for another reason, or the lock is released."""
        while not self.ended and self._sleeper.now() < self.expires_at:
            await self._sleeper.wake_at(self.expires_at)
        self.mark_lost("it could not be renewed in time")

    def mark_lost(self, reason: str) -> None:
        """Record that the lock is lost, and call ``on_lost``. Does nothing if the lease has already ended."""
        if not self.ended:
            self.ended, self.loss_reason = True, reason
            self._on_lost()

    # ------------------------------------------------------------------ release

    def end(self) -> None:
        """Mark the lease as no longer needed. The caller must still call ``release``."""
        self.ended = True

    def _release_command(self) -> Release | Withdraw:
        request = self._command
        command: Release | Withdraw = Release(request.name, request.token)
        if isinstance(request, AcquireAttempt):
            # Withdraw only this attempt: the client may have sent the same token to other nodes.
            command = Withdraw(request.name, request.attempt)
        elif isinstance(request, AcquirePermit):
            command = ReleasePermit(request.name, request.token)
        return command

    async def finish_with(self, transaction: TransactionCommand) -> bool:
        """Run the last *transaction* of a plain lock's holder, and return whether its conditions held.

        If they did, and the cluster supports ``ReleasePart``, the same write has released the lock. The caller must
        still call ``release``, which then sends nothing.
        """
        if releases := self._backend.data_version >= ReleasePart.since:
            release = ReleasePart(self._command.name, self._command.token)
            transaction = replace(transaction, then=(*transaction.then, release))
        is_done = (await submit_transaction(self._backend, transaction)).unmet is None
        if is_done and releases:
            self.ended, self.requested = True, False
        return is_done

    async def release(self) -> None:
        """Release the lock or leave its queue, so that other callers need not wait for the TTL."""
        self.ended = True
        sleeper, command = self._sleeper, self._release_command()
        deadline = sleeper.now() + self._command.ttl
        while self.requested:
            try:
                await submit(self._backend, command, ChangeResult)
            except TRANSIENT_ERRORS:
                self.requested = sleeper.now() < deadline
                await sleeper.wake_at(sleeper.now() + RETRY_NS)
            except PermissionDenied:
                self.requested = False  # Any earlier request expires after its TTL.
            else:
                self.requested = False


def local_lease(
    backend: WatchBackend, sleeper: Sleeper, command: Acquire, on_lost: Callable[[], object] = lambda: None
) -> LockLease:
    """Return a lease that waits for its lock by watching the local state of *backend*."""
    return LockLease(backend, sleeper, command, partial(wait_until_available, backend, sleeper), on_lost)


async def wait_until_available(backend: WatchBackend, sleeper: Sleeper, name: bytes, token: bytes) -> None:
    """Wait until the node's local state suggests that the waiter with *token* can acquire the lock *name*.

    If the waiter is in the queue of the semaphore *name* instead, wait until it can acquire a permit.
    """
    if not await _wait_for_turn(backend, sleeper, name, token):
        # The waiter missed its turn, or the local state is stale.
        watchers = backend.watchers
        watcher = watchers.add(LOCK_NAMESPACE, name)
        try:
            await sleeper.wake_at(sleeper.now() + RETRY_NS, watcher)
        finally:
            watchers.remove(watcher)


async def _wait_for_turn(backend: WatchBackend, sleeper: Sleeper, name: bytes, token: bytes) -> bool:
    """Return True once it is the turn of the waiter with *token*, or False as soon as it is not in the queue."""
    watchers, waited_for = backend.watchers, -1
    # Tokens are unique, so a waiter is in at most one of the two queues.
    is_lock = token in lock_waiter_times(backend.state(), name)
    read_times = lock_waiter_times if is_lock else permit_waiter_times
    key = sleeper.loop, name, is_lock
    waiters: _LocalWaiters = watchers.lock_waiters.get(key) or _LocalWaiters(watchers, key)
    signal = waiters.join(token)
    try:
        while token in (times := read_times(backend.state(), name)):
            if watchers.in_contact and waiters.defer_to_first(signal, times):
                await sleeper.wake_at(sleeper.now() + IDLE_NS, signal)
                continue
            free_at, cluster_time = times[token], backend.cluster_time
            # Waiters can leave a held lock's queue without a notification, so check again when the lease ends, which is
            # the time of the queue's first waiter. A semaphore notifies whenever its queue advances.
            until = next(iter(times.values())) if is_lock else free_at
            check_at = free_at if cluster_time >= until else until
            # Cluster time (the replicated clock) stalls on a partitioned node, so also return once the expected wait
            # has passed on the local clock.
            if cluster_time >= free_at or check_at == free_at == waited_for:
                return True
            deadline = sleeper.now() + max(check_at - cluster_time, RETRY_NS if check_at == waited_for else 0)
            await sleeper.wake_at(deadline, signal)
            waited_for = check_at if sleeper.now() >= deadline else -1
        return False
    finally:
        waiters.leave(signal)


class _LocalWaiters:
    """The callers in one event loop that wait for the same lock or semaphore.

    Only the first of them in the replicated queue sets a timer and is woken by releases. The others sleep until it has
    left, so a release wakes one caller, however many wait. While the node has no contact with its cluster, each caller
    keeps its own timer.

    Invariant: ``_first`` has a pending wake-up, or no caller was ahead of it when it last read the queue.
    """

    def __init__(self, watchers: Watchers, key: tuple[object, bytes, bool]) -> None:
        self._watchers = watchers
        self._key = key
        self._tokens: dict[Watcher, bytes] = {}
        self._first: Watcher | None = None
        self._watcher = watchers.add(LOCK_NAMESPACE, key[1])
        self._watcher.wait(self._on_change)
        watchers.lock_waiters[key] = self

    def join(self, token: bytes) -> Watcher:
        """Add the caller with *token*, and return the signal that wakes it. The caller must ``leave``."""
        signal = self._watchers.new_signal()
        self._tokens[signal] = token
        self._first = self._first or signal
        return signal

    def defer_to_first(self, signal: Watcher, queue: Iterable[bytes]) -> bool:
        """Return whether another caller is ahead in *queue*, a list of tokens. If so, wake the first of them."""
        if len(self._tokens) == 1:
            return False
        positions = dict(zip(queue, count()))
        # A caller that has been dropped from the queue comes first, because it must request the lock again.
        turns = [positions.get(token, -1) for token in self._tokens.values()]
        first = self._first = list(self._tokens)[turns.index(min(turns))]
        if first is not signal:
            first.wake()
        return first is not signal

    def leave(self, signal: Watcher) -> None:
        del self._tokens[signal]
        if not self._tokens:
            del self._watchers.lock_waiters[self._key]
            self._watchers.remove(self._watcher)
        elif signal is self._first:
            # The caller that has waited longest is usually next. Otherwise it defers to the one that is.
            self._first = next(iter(self._tokens))
            self._first.wake()

    def _on_change(self) -> None:
        self._watcher.reset()
        self._watcher.wait(self._on_change)
        if self._first is not None and self._watchers.in_contact:
            self._first.wake()
        else:
            for signal in self._tokens:
                signal.wake()
