"""Keep ``transact`` fair when many callers contend for one key: they take turns to attempt their transactions.

With optimistic retries alone, the caller that is closest to the leader wins every race. So contenders queue instead:

- Within a process, they wait in a FIFO queue for each contended key.
- The processes compete for one replicated lock per key (``huton.core.kv.coordination.turns``). The process that gets
  the lock gives one turn to each caller that is in its queue at that moment. So all callers get turns equally often, no
  matter how they are spread over processes.
- A caller that wins every race never sees a conflict, so it would never queue. Each process therefore polls for the
  locks that other processes have requested, and ``huton._api.retries`` makes local callers queue for those keys too.

Turns only decide when a transaction runs. Its commit still checks that the data it read is unchanged. If the queuing
fails, the waiting callers proceed without a turn.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from huton._runtime.backend.interface import NodeBackend
from huton._runtime.backend.leases.lock_lease import LockLease
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.logs.errors import ErrorLog
from huton._util.system.loggers import get_logger
from huton.core.kv.commands import Acquire
from huton.core.kv.queries import TurnsQuery
from huton.errors import HutonError

LEASE_NS: Final = 1_000_000_000
"""The TTL of a turn lock, which is how long a process that dies during its turn delays the others."""

POLL_INTERVAL_NS: Final = 10_000_000
"""The minimum time between two polls for the turn locks of other processes. Only transactions trigger polls."""

POLL_INTERVAL_ROUND_TRIPS: Final = 10
"""While no key is contended, the next poll waits this many times the last poll's duration, up to ``LINGER_NS``."""

LINGER_NS: Final = 200_000_000
"""How long a lock still counts as contended after the last poll that showed it.

A busy process leaves the lock's queue briefly between two of its calls. That must not end the turns.
"""

POLL_VALID_NS: Final = 1_000_000_000
"""How long a poll's result is used if the process runs no transactions."""


TOKEN_BYTES: Final = 8

LABEL: Final = "transact"
"""The label of a turn lock."""

_error_log: Final = ErrorLog(get_logger("huton.node"))


class Turn:
    """One ``transact`` caller's place in *queue*, where it waits for its turn to update a contended key.

    Attributes:
        granted: set when the caller may proceed.
        scope: the cancel scope in which the queue's task waits during this turn. Cancelling it ends the turn.
        has_failed: whether the turn ended because the key's cluster-wide lock could not be acquired, renewed or
            released.
    """

    def __init__(self, queue: dict[Turn, None]) -> None:
        self.granted: Final = trio.Event()
        self.scope: Final = trio.CancelScope()
        self.has_failed = False
        self._queue = queue
        queue[self] = None

    @property
    def is_over(self) -> bool:
        """Whether the turn has ended or was given up."""
        return self not in self._queue

    def limit(self, seconds: float) -> None:
        """End this caller's turn after *seconds*, so that a caller that hangs does not block the rest of the queue."""
        self.scope.relative_deadline = seconds

    def end(self) -> None:
        """End the turn, or leave the queue. Idempotent."""
        self._queue.pop(self, None)
        self.granted.set()
        self.scope.cancel()


class Turns:
    """The queues in which the ``transact`` callers of *backend* wait for their turn to update a contended key.

    Each queue is identified by the name of a replicated lock. Use this object only in the backend's event loop.
    """

    def __init__(self, backend: NodeBackend) -> None:
        self._backend = backend
        # Identifies this process in the locks' queues; empty until its first request.
        self._token = b""
        # By lock name, the turns that are running or waiting, oldest first. Each queue has a task that serves it.
        self._queues: dict[bytes, dict[Turn, None]] = {}
        # The locks that other processes have recently held or waited for, and when a poll last showed that.
        self._contended_elsewhere: dict[bytes, int] = {}
        # None while a poll is in progress.
        self._next_poll_at: int | None = 0

    @staticmethod
    def of(backend: NodeBackend) -> Turns:
        """Return the ``Turns`` object (the queues for contended keys) of *backend*, and create it on first use.

        Each event loop has its own object. So a forked child gets a new one, as does each trio run that uses an
        unpickled node.
        """
        held_leases = backend.held_leases
        if not isinstance(held_leases.turns, Turns):
            held_leases.turns = Turns(backend)
        return held_leases.turns

    @property
    def are_in_use(self) -> bool:
        """Whether callers, in this process or another, may be queuing for a contended key."""
        return bool(self._queues or self._contended_elsewhere)

    def is_contended(self, name: bytes) -> bool:
        """Return whether any caller, in this process or another, is known to be in the queue for the lock *name*."""
        return bool(self._queues.get(name)) or name in self._contended_elsewhere

    def request(self, name: bytes) -> Turn:
        """Join the queue for the lock *name*. The caller must end the returned turn.

        Raises:
            Closed: the node is closed, so no task would serve the queue.
        """
        self._backend.guard.check_task()
        if name not in self._queues:
            self._token = self._token or self._backend.random.randbytes(TOKEN_BYTES)
            self._queues[name] = {}
            self._backend.start_soon(self._serve, name)
        return Turn(self._queues[name])

    @property
    def is_poll_due(self) -> bool:
        """Whether ``poll_soon`` would start a query. Any thread may read this, and ``are_in_use``."""
        return (due := self._next_poll_at) is not None and self._backend.clock.now() >= due

    def poll_soon(self) -> None:
        """Start a background query for the keys that transactions in other processes are queuing for.

        Do nothing if such a query ran recently.
        """
        now = self._backend.clock.now()
        if self._next_poll_at is not None and now >= self._next_poll_at:
            if now >= self._next_poll_at + POLL_VALID_NS:
                self._contended_elsewhere = {}
            self._next_poll_at = None
            self._backend.start_soon(self._poll)

    # ------------------------------------------------------------------ in the background

    async def _poll(self) -> None:
        names, began_at = [], self._backend.clock.now()
        with _ignore_errors():
            names = await self._backend.query(TurnsQuery(self._token), 0)
        now = self._backend.clock.now()
        recent = {name: seen_at for name, seen_at in self._contended_elsewhere.items() if now < seen_at + LINGER_NS}
        self._contended_elsewhere = recent | dict.fromkeys(names, now)
        if self.are_in_use:
            self._next_poll_at = now + POLL_INTERVAL_NS
        else:
            # With a distant or busy node, a fixed interval would add a request to every transaction.
            self._next_poll_at = now + min(
                max(POLL_INTERVAL_NS, POLL_INTERVAL_ROUND_TRIPS * (now - began_at)), LINGER_NS
            )

    async def _serve(self, name: bytes) -> None:
        """Let the callers in the queue for the lock *name* proceed one at a time, until the queue is empty."""
        queue = self._queues[name]
        try:
            while queue:
                await self._serve_with_lock(name, queue)
        finally:
            del self._queues[name]
            _fail_all(queue)

    async def _serve_with_lock(self, name: bytes, queue: dict[Turn, None]) -> None:
        """Hold the lock *name* while the transactions in *queue* run one at a time.

        If the lock cannot be acquired, renewed or released, let all waiting transactions run at once.
        """
        scope, is_served = trio.CancelScope(), False
        # All requests name the same node, so that several dead waiters in a row delay the queue only once.
        lease = self._backend.new_lease(Acquire(name, self._token, LEASE_NS, "", LABEL, waits=True), scope.cancel)
        try:
            with _ignore_errors(), scope:
                self._backend.held_leases.add(lease, scope)
                await self._acquire(lease, queue)
                async with ProtectedNursery() as nursery:
                    nursery.start_soon(lease.keep_alive)
                    nursery.start_soon(lease.wait_for_expiry)
                    await self._give_turns(name, queue)
                    nursery.cancel_scope.cancel()
                is_served = True
            if not is_served:
                _fail_all(queue)
            with _ignore_errors(), trio.move_on_after(LEASE_NS / 1e9) as releasing:
                await lease.release()
            if releasing.cancelled_caught:
                _fail_all(queue)
        finally:
            self._backend.held_leases.remove(lease)

    async def _acquire(self, lease: LockLease, queue: dict[Turn, None]) -> None:
        """Acquire the lock of *lease* on behalf of the transactions that wait in *queue*.

        To save time, the first of them may start as soon as the lock appears to be free, before the cluster grants it.
        """
        backend, first = self._backend, None
        while not await lease.acquire(wait=False):
            if first is not None:
                first.end()  # The lock was not free after all.
            began_at = backend.clock.now()
            await lease.wait_until_available()
            # A remote client's wait also ends when its long poll times out.
            may_be_timeout = backend.is_remote and backend.clock.now() - began_at >= LEASE_NS
            first = None if may_be_timeout else next(iter(queue), None)
            if first is not None:
                first.granted.set()

    async def _give_turns(self, name: bytes, queue: dict[Turn, None]) -> None:
        """Let the transactions that are now in *queue* run one at a time.

        Then repeat with those that have joined since, unless another process is waiting for the lock *name*.
        """
        while queue:
            for turn in tuple(queue):
                if not turn.is_over:
                    turn.granted.set()
                    with turn.scope:
                        await trio.sleep_forever()
                    turn.end()
            if name in self._contended_elsewhere:
                return


def _fail_all(queue: dict[Turn, None]) -> None:
    for turn in tuple(queue):
        turn.has_failed = True
        turn.end()


@contextmanager
def _ignore_errors() -> Iterator[None]:
    """Suppress errors in the background tasks that queue conflicting transactions, so they cannot stop the node.

    Unexpected errors are logged. Cluster errors, such as a lost quorum, are dropped, because each transaction gets the
    same error from its own requests.
    """
    try:
        yield
    except* HutonError, trio.ClosedResourceError:
        pass
    except* Exception as errors:
        _error_log.report("scheduling transactions", errors)
