"""Acquire locks for the clients of the HTTP server."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import attrs
import trio

from huton._runtime.backend.leases.lock_lease import LockLease, local_lease
from huton._runtime.backend.leases.lock_tasks import TOKEN_BYTES, TaskSleeper, acquire_within
from huton._runtime.backend.submit import WatchBackend
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.local_node import LocalNode
from huton._util.text import quote_bytes
from huton.core.kv.commands import Acquire, AcquireAttempt
from huton.errors import LockTaken, RequestError


@attrs.frozen
class ClientLockService:
    """Acquires locks on behalf of network clients, which renew the locks themselves.

    A client may abandon a request and retry it, on this node or another. The retry can reach the cluster before the
    first request has been withdrawn. So each request gets a unique attempt id, which lets the state machine withdraw
    the first request without undoing the retry.

    Attributes:
        core, backend: the node that serves the clients.
    """

    node: LocalNode
    backend: WatchBackend

    async def acquire(
        self, command: Acquire, wait_s: float, wait_for_disconnect: Callable[[], Awaitable[object]]
    ) -> int:
        """Acquire the lock that *command* requests, waiting at most *wait_s* seconds, and return the fencing token.

        Args:
            wait_for_disconnect: an async function that returns when the client disconnects. This request is then
                withdrawn. That frees the lock or the client's place in the queue, unless the client has sent another
                request for the lock.

        Raises:
            BrokenResourceError: the client disconnected.
            LockTaken: another caller holds the lock.
            RequestError: see ``LockLease.acquire``.
        """
        command = AcquireAttempt.from_acquire(command, self.node.env.random.randbytes(TOKEN_BYTES))
        lease = local_lease(self.backend, TaskSleeper(self.backend, self.node.env.clock), command)
        errors: list[Exception] = []
        disconnected = trio.Event()

        async def watch_disconnect(scope: trio.CancelScope) -> None:
            await wait_for_disconnect()
            disconnected.set()
            scope.cancel()

        try:
            async with ProtectedNursery() as nursery:
                nursery.start_soon(watch_disconnect, nursery.cancel_scope)
                try:
                    await acquire_within(
                        lease, self.node.env.clock, wait_s if command.waits else 0, self._was_delayed_since
                    )
                except Exception as error:
                    errors.append(error)  # The nursery would wrap it in an exception group.
                nursery.cancel_scope.cancel()
        finally:
            if disconnected.is_set() or not lease.fence:
                self.node.start_soon(self._release, lease)
        if disconnected.is_set():
            raise trio.BrokenResourceError("the client disconnected")
        if errors:
            raise errors[0]
        if not lease.fence:
            raise LockTaken(f"the lock {quote_bytes(command.name)} is held by another caller")
        return lease.fence

    def _was_delayed_since(self, time: int) -> bool:
        driver = self.node.driver
        return driver is not None and driver.replica.long_entries.was_delayed_since(time)

    async def _release(self, lease: LockLease) -> None:
        with suppress(trio.ClosedResourceError, RequestError):
            await lease.release()
