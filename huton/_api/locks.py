"""Distributed locks, semaphores and leader election. Only one caller in the cluster holds a lock at a time."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from contextvars import ContextVar
from math import inf
from types import TracebackType
from typing import Final, Protocol
from weakref import WeakSet, ref

import trio

from huton._api.arguments import Seconds, check_timeout
from huton._api.interrupt_cleanup import current_guard, guard_exit
from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.leases.lock_lease import TRANSIENT_ERRORS, LockLease
from huton._runtime.backend.leases.lock_tasks import RELEASE_TIMEOUT_S, TOKEN_BYTES, acquire_within
from huton._runtime.eventloop.interrupts import ProtectedNursery, protected_methods
from huton._runtime.eventloop.thread_guard import Closed, ThreadGuard
from huton._runtime.node.logs.errors import ErrorLog
from huton._util.exception_groups import is_only
from huton._util.public import public
from huton._util.system.loggers import get_logger
from huton._util.text import quote_bytes
from huton.core.kv.commands import Acquire, TransactionCommand
from huton.core.kv.coordination.semaphores import AcquirePermit
from huton.errors import InvalidRequest, LockLost, LockTaken

ELECTION_RETRY_S: Final = 0.5
"""How long a caller of ``Node.lead`` waits after a transient error before it requests the lock again."""

_error_log: Final = ErrorLog(get_logger("huton.node"))

_entered_blocks: Final[ContextVar[tuple[ref[LockBlock], ...]]] = ContextVar("huton_lock_blocks", default=())
"""The locks' ``with`` blocks that are open in the current ``contextvars`` context.

Child tasks inherit this variable, so each block records which thread or task entered it.
"""


class LockAcquisition:
    """One attempt to acquire a lock, from the call until the lock is released.

    The caller creates this object before sending any request, so that the caller can withdraw exactly this attempt at
    any point.

    Attributes:
        caller: the thread or task that acquires the lock.
        timeout: how many seconds to wait in the lock's queue.
        transaction: see ``LockLease.transaction``.
        lease, guard: the lease, and the guard that checks access to its event loop; None until the attempt starts.
        dropped: whether the caller has released the lock, or stopped waiting for it.
        error: why the attempt failed.
        on_loss: called in the node's event loop when the lock is lost.
        scope: cancelled to stop waiting or renewing.
        settled: set when the attempt has succeeded or failed.
        released: set when other callers can acquire the lock again.
    """

    def __init__(self, caller: object, timeout: float, transaction: TransactionCommand | None = None) -> None:
        self.caller: Final = caller
        self.transaction: Final = transaction
        self.timeout: Final = timeout
        self.lease: LockLease | None = None
        self.guard: ThreadGuard | None = None
        self.dropped = False
        self.error: Exception | None = None
        self.on_loss: Callable[[], object] | None = None
        self.scope: Final = trio.CancelScope()
        self.settled: Final = trio.Event()
        self.released: Final = trio.Event()

    @property
    def is_inherited(self) -> bool:
        """Whether this attempt was inherited from the parent process through a fork."""
        return self.guard is not None and self.guard.is_forked

    @property
    def is_held(self) -> bool:
        """Whether this process holds the lock at this moment."""
        return self.lease is not None and self.lease.is_held and not self.is_inherited

    def check_process(self) -> None:
        """Raise ``WrongProcess`` if this attempt was inherited through a fork."""
        if self.guard is not None:
            self.guard.check_process()

    def on_lease_lost(self) -> None:
        """Stop renewing the lease, and notify the ``with`` block."""
        self.scope.cancel()
        if self.on_loss is not None:
            self.on_loss()

    def set_loss_callback(self, on_loss: Callable[[], object]) -> None:
        """Call *on_loss* when the lock is lost, or immediately if it is already lost. Runs in the node's event loop."""
        self.on_loss = on_loss
        if self.lease is None or self.lease.ended:
            on_loss()


@public("huton")
@guard_exit
@protected_methods
class Lock:
    """A named lock that only one caller in the cluster holds at a time. Returned by ``Node.lock``.

    ``async with`` waits for the lock in arrival order, and renews it while the block runs. If the lock is lost, the
    block is cancelled and raises ``LockLost``.

    The holder detects a loss before another caller can acquire the lock, unless the holder's process is paused. To be
    safe against pauses too, pass ``holding=lock`` to writes: the cluster then checks the lock when it applies them.

    A ``Lock`` object serves one holder at a time. Each call to ``Node.lock`` returns a new object.

    Locks are not re-entrant. If a thread or task is inside a lock's block and requests the same lock without a timeout,
    it gets ``InvalidRequest`` instead of a deadlock.

    ``Node.semaphore`` returns this class too. The object then stands for one of the semaphore's permits.

    huton does not detect a deadlock on a lock that was taken with ``acquire``, because another thread may release it.
    Any exception in the block releases the lock, even one that a signal handler raises while the block is being entered
    or left. If the reply that grants the lock takes more than two thirds of the TTL, huton requests the lock once more,
    so that it is not about to expire when the block starts.
    """

    def __init__(
        self, backend: NodeBackend, name: bytes, *, ttl_ns: int, label: str, timeout: float | None, permits: int = 0
    ) -> None:
        self._backend = backend
        self._name = name
        self._ttl_ns = ttl_ns
        self._label = label
        self._timeout = timeout
        # The semaphore's number of permits, or 0 for a plain lock.
        self._permits = permits
        self._kind = "semaphore" if permits else "lock"
        # The subject of error messages.
        self._description = f"the {'permit of the semaphore' if permits else 'lock'} {quote_bytes(name)}"
        self._fence = 0
        # Whether this lock came from ``Node.lead``; see ``as_leadership_term``.
        self._is_leadership_term = False
        # The attempt that holds or waits for the lock, and the reason why the previous attempt ended.
        self._acquisition: LockAcquisition | None = None
        self._not_held_reason = "it was not acquired"
        # Threads and tasks whose last attempt failed: their ``release`` must not end another caller's hold.
        self._failed_callers: WeakSet[object] = WeakSet()
        self._blocks: list[LockBlock] = []

    def __repr__(self) -> str:
        return f"<huton {self._kind} {quote_bytes(self._name)}>"

    @property
    def name(self) -> bytes:
        """The lock's name."""
        return self._name

    @property
    def fence(self) -> int:
        """The fencing token: the revision at which the lock was acquired, or 0 if it has not been acquired yet.

        Each new holder gets a higher token than the previous holder.
        """
        return self._fence

    def check(self) -> None:
        """Check that the lock is still held. This is a local check that does not wait.

        Raises:
            LockLost: the lock is not held.
        """
        acquisition = self._acquisition
        if acquisition is not None:
            acquisition.check_process()
        lease = None if acquisition is None else acquisition.lease
        if lease is None or not lease.is_held:
            reason = (
                self._not_held_reason if lease is None or not lease.fence else lease.loss_reason or "it has expired"
            )
            raise LockLost(f"{self._description} is not held: {reason}")

    async def acquire(self, *, timeout: Seconds | None = None) -> bool:  # noqa: ASYNC109  # the timeout raises LockTaken
        """Acquire the lock, and keep renewing it until ``release`` is called. ``async with`` calls both methods.

        Returns True; a failure always raises.

        Args:
            timeout: how many seconds to wait for other holders; 0 does not wait. If ``Node.lock`` was given a timeout
                too, the shorter timeout applies. If the cluster has no quorum, the call can exceed the timeout by up to
                ``request_timeout``. That delay can double if the lock is granted too late to be renewed, because the
                call then requests the lock again.

        Raises:
            LockTaken: at the end of the timeout, another caller holds the lock or is first in its queue.
            InvalidRequest: this object already holds the lock or waits for it, or the caller would wait for itself.
            NoLeader, Overloaded, OutcomeUnknown: the cluster does not reply, or 1,000 callers are already waiting.
        """
        self._backend.guard.check_task()
        acquisition = self._new_acquisition(trio.lowlevel.current_task(), timeout)
        try:
            return await self._acquire(acquisition)
        except BaseException:
            self._abandon(acquisition)
            raise

    async def release(self) -> None:
        """Release the lock, if it is held.

        If the calling thread or task failed in its last ``acquire``, this call does nothing to a lock that another
        thread or task holds through the same object.
        """
        if not self._backend.guard.is_closed:
            self._backend.guard.check_task()
        await self._release_for(trio.lowlevel.current_task())

    async def __aenter__(self) -> Lock:
        self._backend.guard.check_task()
        guard, block = current_guard(self), _TrioBlock(self, trio.lowlevel.current_task())
        try:
            guard.cleanup = block.abort
            await block.enter()
            return self  # noqa: TRY300  # an interrupt can arrive on this line too
        except BaseException:
            guard.fire()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        block = self._find_block(trio.lowlevel.current_task())
        return isinstance(block, _TrioBlock) and await block.exit_block(error)

    # ------------------------------------------------------------------ in the caller's thread

    def _new_acquisition(self, caller: object, timeout: Seconds | None = None) -> LockAcquisition:
        """Return an attempt for *caller* that has not started yet.

        Raises:
            InvalidRequest: the timeout is invalid, or the attempt could never succeed.
        """
        seconds = min([given for given in (check_timeout(timeout), self._timeout) if given is not None], default=inf)
        if seconds == inf:
            self._check_deadlock(caller)
        return LockAcquisition(caller, seconds)

    def _check_deadlock(self, caller: object) -> None:
        """Raise ``InvalidRequest`` if the ``with`` blocks of *caller* hold this lock, or all of these permits."""
        held = [block.lock for block in _open_blocks() if block.holds(self, caller)]
        if held and not self._permits:
            raise InvalidRequest(
                f"{self._description} is in use by this thread or task, which would wait for itself: "
                "locks are not re-entrant"
            )
        if held and len(held) >= min([lock._permits for lock in (self, *held)]):
            raise InvalidRequest(
                f"this thread or task holds all permits of the semaphore {quote_bytes(self._name)}, so it would wait "
                "for itself"
            )

    def _find_block(self, caller: object) -> LockBlock | None:
        """Return the record of the ``with lock`` block that *caller*, a thread or task, is leaving.

        Another thread may have entered that block, because some frameworks enter and leave a block in different
        threads.
        """
        blocks = self._blocks[::-1]
        return next((block for block in blocks if block.caller is caller), blocks[0] if blocks else None)

    # ------------------------------------------------------------------ in the node's event loop

    async def _acquire_in_task(self, acquisition: LockAcquisition) -> LockLease:
        """Like ``_acquire``, but abandon a failed attempt. Return the lease."""
        try:
            await self._acquire(acquisition)
            assert acquisition.lease is not None
            return acquisition.lease  # noqa: TRY300  # an interrupt can arrive on this line too
        except BaseException:
            self._abandon(acquisition)
            raise

    async def _acquire(self, acquisition: LockAcquisition) -> bool:
        """Start *acquisition*, and return True once the lock is held.

        If this raises, the caller must call ``_abandon``.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        backend, current = self._backend, self._acquisition
        backend.guard.check_task()
        self._backend.held_leases.check_open()
        if current is acquisition:  # ``leadership_terms`` already acquired the lock for this block.
            await trio.lowlevel.cancel_shielded_checkpoint()
            return True
        if current is not None and not current.is_inherited:
            raise InvalidRequest(f"{self!r} is already in use: call node.{self._kind}() once for each holder")
        token, node = backend.random.randbytes(TOKEN_BYTES), backend.name
        fields = (self._name, token, self._ttl_ns, node, self._label, acquisition.timeout != 0)
        command = AcquirePermit(*fields, self._permits) if self._permits else Acquire(*fields)
        lease = backend.new_lease(command, acquisition.on_lease_lost)
        lease.transaction = acquisition.transaction
        acquisition.lease, acquisition.guard = lease, backend.guard
        self._acquisition = acquisition
        # All requests run in the background, where no exception in the caller's task can interrupt them.
        backend.start_soon(self._run_lease, acquisition, lease)
        await acquisition.settled.wait()
        if acquisition.error is not None or not lease.fence:
            self._drop(acquisition)
            raise acquisition.error or Closed("this node is closed")
        self._fence = lease.fence
        self._failed_callers.discard(acquisition.caller)
        return True

    async def _release_for(self, caller: object) -> None:
        """Implement ``release`` for the thread or task *caller*."""
        acquisition, failed = self._acquisition, caller in self._failed_callers
        self._failed_callers.discard(caller)
        if acquisition is not None:
            acquisition.check_process()
        if acquisition is None or not acquisition.settled.is_set() or (failed and acquisition.caller is not caller):
            await trio.lowlevel.checkpoint()
        else:
            await self._release(acquisition)

    async def _release(self, acquisition: LockAcquisition) -> None:
        """End *acquisition*, and wait briefly for the cluster to confirm the release."""
        self._drop(acquisition)
        with trio.move_on_after(RELEASE_TIMEOUT_S):
            await acquisition.released.wait()

    def _abandon(self, acquisition: LockAcquisition) -> None:
        """End the attempt to acquire the lock, *acquisition*, because its caller was interrupted by an exception."""
        self._failed_callers.add(acquisition.caller)
        self._drop(acquisition)

    def _drop(self, acquisition: LockAcquisition) -> None:
        """End the attempt *acquisition* without waiting, whether it is still queued or already holds the lock.

        This method is idempotent, and does not affect other attempts.
        """
        if acquisition.is_inherited:
            return
        acquisition.dropped, acquisition.on_loss = True, None
        lease = acquisition.lease
        if lease is not None:
            lease.end()
        acquisition.scope.cancel()
        if self._acquisition is acquisition:
            if lease is not None and lease.fence:
                self._not_held_reason = lease.loss_reason or "it was released"
            self._acquisition = None

    # ------------------------------------------------------------------ in the background

    async def _run_lease(self, acquisition: LockAcquisition, lease: LockLease) -> None:
        """Acquire the lock, renew it until it is lost or no longer needed, and then release it."""
        try:
            with acquisition.scope:
                await self._acquire_lease(acquisition, lease)
                acquisition.settled.set()
                if lease.fence:
                    async with ProtectedNursery() as nursery:
                        nursery.start_soon(lease.keep_alive)
                        await lease.wait_for_expiry()
                        nursery.cancel_scope.cancel()
            acquisition.settled.set()
            await lease.release()
        except* trio.ClosedResourceError:
            pass
        except* Exception as error:
            _error_log.report(f"renewing {self._description}", error)
        finally:
            # The node may have been closed.
            lease.mark_lost("it is no longer being renewed")
            self._backend.held_leases.remove(lease)
            acquisition.settled.set()
            acquisition.released.set()

    async def _acquire_lease(self, acquisition: LockAcquisition, lease: LockLease) -> None:
        """Acquire the lock, or store the failure in ``acquisition.error``.

        If the lock came from ``Node.lead``, transient errors are retried.
        """
        clock = self._backend.clock
        started = clock.now()
        while not (lease.fence or acquisition.error or acquisition.dropped):
            try:
                self._backend.held_leases.add(lease, acquisition.scope)
                await acquire_within(lease, clock, acquisition.timeout, self._backend.was_delayed_since)
                # If the lock was granted too late, retry only once: a TTL shorter than a round trip would loop forever.
                if lease.discard_late_grant():
                    remaining_s = acquisition.timeout - (clock.now() - started) / 1e9
                    await acquire_within(lease, clock, remaining_s, self._backend.was_delayed_since)
            except Exception as error:
                if self._is_leadership_term and isinstance(error, TRANSIENT_ERRORS):
                    await trio.sleep(ELECTION_RETRY_S)
                else:
                    acquisition.error = error
            else:
                if not lease.fence:
                    reason = "has no free permit" if self._permits else "is held by another caller"
                    acquisition.error = LockTaken(f"the {self._kind} {quote_bytes(self._name)} {reason}")


class LockBlock:
    """Tracks one ``with`` block on *lock*, entered by the thread or task *caller*.

    There is one subclass each for trio, asyncio and threads.

    Attributes:
        acquisition: the attempt to acquire the lock. Normally the block starts a new attempt. A lock from ``Node.lead``
            is already acquired, so the block uses the existing attempt.
    """

    def __init__(self, lock: Lock, caller: object) -> None:
        self.lock: Final = lock
        self.caller: Final = caller
        self.acquisition: Final = (lock._acquisition if lock._is_leadership_term else None) or lock._new_acquisition(
            caller
        )

    def holds(self, lock: Lock, caller: object) -> bool:
        """Return whether *caller* holds the same lock as *lock*, or a permit of the same semaphore, in this block."""
        same = self.lock._backend is lock._backend and (self.lock._kind, self.lock.name) == (lock._kind, lock.name)
        return same and self.caller is caller and self.acquisition.is_held

    def register(self) -> None:
        """Record that the caller has entered this block."""
        self.lock._blocks.append(self)
        _entered_blocks.set(tuple([ref(block) for block in (*_open_blocks(), self)]))

    def unregister(self) -> None:
        """Record that the caller has left this block. Idempotent."""
        if self in self.lock._blocks:
            self.lock._blocks.remove(self)

    def resolve_exit(self, error: BaseException | None, *, cancelled: bool = False) -> bool:
        """Return whether the lock's ``with`` statement should suppress *error*, the exception that ended its block.

        Args:
            cancelled: whether *error* is the cancellation caused by losing the lock.

        Raises:
            LockLost: the lock was lost, and the block raised no other error. This is not raised for a lock that came
                from ``Node.lead``; its block ends normally, also if child tasks have raised ``LockLost``.
        """
        if self.lock._is_leadership_term:
            if isinstance(error, BaseExceptionGroup):
                losses, others = error.split(LockLost)
                if losses is not None and others is not None:
                    raise others from None
            return cancelled or is_only(error, LockLost)
        lease = self.acquisition.lease
        if lease is not None and lease.loss_reason and (cancelled or error is None):
            raise LockLost(f"{self.lock._description} was lost: {lease.loss_reason}")
        return cancelled


def _open_blocks() -> list[LockBlock]:
    """Return the ``with lock`` blocks that were entered in the current ``contextvars`` context and are still open."""
    blocks = [reference() for reference in _entered_blocks.get()]
    return [block for block in blocks if block is not None and block in block.lock._blocks]


class _TrioBlock(LockBlock):
    """The ``async with`` block of a lock in a trio task. Losing the lock cancels the block."""

    def __init__(self, lock: Lock, caller: object) -> None:
        super().__init__(lock, caller)
        self._scope = trio.CancelScope()

    async def enter(self) -> None:
        await self.lock._acquire(self.acquisition)
        self.register()
        self._scope.__enter__()
        self.acquisition.set_loss_callback(self._scope.cancel)

    async def exit_block(self, error: BaseException | None) -> bool:
        try:
            self.unregister()
            cancelled = self._scope.__exit__(None if error is None else type(error), error, None)
        except BaseExceptionGroup as others:  # The scope has removed its cancellations from the group *error*.
            if self.resolve_exit(others):
                return True
            raise
        finally:
            if not self.acquisition.is_inherited:
                await self.lock._release(self.acquisition)
        return self.resolve_exit(error, cancelled=error is not None and bool(cancelled))

    def abort(self) -> None:
        self.lock._abandon(self.acquisition)
        self.unregister()
        with suppress(RuntimeError):  # The scope was not entered, or has been left already.
            self._scope.__exit__(None, None, None)


# ---------------------------------------------------------------------- elections


class _AsyncLock(Protocol):
    """A lock, on trio or on asyncio."""

    async def acquire(self) -> bool: ...

    async def release(self) -> None: ...


def as_leadership_term(lock: Lock) -> Lock:
    """Mark *lock* as a lock that ``Node.lead`` yields, which represents one term as leader, and return *lock*.

    Acquiring such a lock retries transient errors. Losing it ends the ``with`` block without raising ``LockLost``.
    """
    lock._is_leadership_term = True
    return lock


async def leadership_terms[L: _AsyncLock](make_lock: Callable[[], L]) -> AsyncGenerator[L]:
    """Repeatedly create a lock with *make_lock*, acquire it, yield it and release it."""
    while True:
        lock = make_lock()
        try:
            await lock.acquire()
            yield lock
        finally:
            await lock.release()
