"""A remote client's place in a node's queue of waiters (``Waiter``): both sides of the long poll."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from huton.backend.waiting.waiters import Waiter
from huton.eventloop.thread_guard import Closed

if TYPE_CHECKING:
    from huton.backend.remote.connection import RpcConnection
    from huton.node.core import NodeCore

__all__ = ["RpcWaiter", "ServedWaiter"]

WAITERS_MIN_VERSION: Final = 3

CLAIM_S: Final = 1.0
"""How long the node reserves an element for a client that it has given a turn. The client may have stopped."""


class RpcWaiter:
    """The client's side. Its handle keeps its place between polls; after a failover it joins another node's queue.

    Args:
        method, subject: the node's handler, and its arguments that say what to wait for.
    """

    def __init__(self, connection: RpcConnection, method: str, subject: tuple[object, ...]) -> None:
        self.is_expired = False
        self._connection = connection
        self._handle = connection.new_handle()
        self._method = method
        self._arguments = (self._handle, *subject)

    async def wait_for_turn(self) -> bool:
        connection = self._connection
        while True:
            arguments = msgspec.msgpack.encode((*self._arguments, self.is_expired, connection.long_poll_ns))
            if await connection.client.call_node(self._method, arguments, WAITERS_MIN_VERSION):
                return True
            if self.is_expired:
                return False

    def expire(self) -> None:
        self.is_expired = True

    def close(self) -> None:
        with suppress(Closed):  # A closed client has no open handles.
            self._connection.close_handle(self._handle)


class ServedWaiter:
    """The node's side. A new poll from the client cancels any earlier poll that is still waiting."""

    def __init__(self, core: NodeCore, waiter: Waiter) -> None:
        self._core = core
        self._waiter = waiter
        self._lock = trio.Lock()
        self._scope = trio.CancelScope()

    async def poll(self, is_expired: bool, wait_ns: int) -> bool:
        """Return whether the client has a turn. Wait for at most *wait_ns*, unless the client's timeout has passed."""
        self._scope.cancel()
        scope = self._scope = trio.CancelScope()
        with scope:
            async with self._lock:
                if is_expired:
                    self._waiter.expire()
                with trio.CancelScope() if is_expired else trio.move_on_after(wait_ns / 1e9):
                    if await self._waiter.wait_for_turn():
                        if self._scope is scope:
                            self._scope = trio.CancelScope()
                            self._core.start_soon(self._limit_claim, self._scope)
                        return True
        return False

    async def _limit_claim(self, scope: trio.CancelScope) -> None:
        with scope:
            await trio.sleep(CLAIM_S)
            self._waiter.drop_claim()

    def close(self) -> None:
        """Leave the queue, and end a pending poll."""
        self._scope.cancel()
        self._waiter.close()
