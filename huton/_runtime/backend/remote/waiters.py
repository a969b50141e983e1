"""A remote client's place in a node's queue of waiters (``Waiter``): both sides of the long poll."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from huton._runtime.eventloop.coroutines import Coroutine
from huton._runtime.eventloop.thread_guard import Closed
from huton.errors import Overloaded

if TYPE_CHECKING:
    from huton._runtime.backend.remote.connection import RpcConnection
    from huton._runtime.backend.waiting.waiters import Waiter
    from huton._runtime.node.local_node import LocalNode
    from huton._runtime.rpc.server import Reply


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
            if await connection.client.call_node(self._method, arguments):
                return True
            if self.is_expired:
                return False

    def expire(self) -> None:
        self.is_expired = True

    def close(self) -> None:
        with suppress(Closed):  # A closed client has no open handles.
            self._connection.close_handle(self._handle)


class ServedWaiters:
    """The node's side, for the at most *count_max* waiters of one connection.

    The reactor runs the polls, so a turn reaches the client without a pass through trio's scheduler. One task ends
    the polls and claims whose time has passed.
    """

    def __init__(self, node: LocalNode, count_max: int) -> None:
        self._node = node
        self._clock = node.env.clock
        self._count_max = count_max
        self._waiters: dict[bytes, Waiter] = {}
        self._polls: dict[bytes, tuple[Coroutine[bool], Reply]] = {}
        # When each poll or claim ends.
        self._deadlines: dict[bytes, int] = {}
        self._timer_at: int | None = None
        self._timer_scope = trio.CancelScope()

    def poll(self, handle: bytes, join: Callable[[], Waiter], is_expired: bool, wait_ns: int, reply: Reply) -> None:
        """Reply with one byte once the client has a turn. This ends the previous poll or claim of *handle*.

        The reply is empty after *wait_ns*, or, if the client's timeout has passed, once there is certainly no element.
        """
        if handle not in self._waiters:
            if len(self._waiters) >= self._count_max:
                raise Overloaded(
                    f"this client already has {self._count_max} blocking pops and queues, which is the limit"
                )
            self._waiters[handle] = join()
        self._end(handle)
        waiter = self._waiters[handle]
        if is_expired:
            waiter.expire()
        else:
            self._end_after(handle, wait_ns)

        def finish(outcome: bool | Exception) -> None:
            del self._polls[handle]
            if outcome is True:
                self._end_after(handle, round(CLAIM_S * 1e9))
            reply(outcome if isinstance(outcome, Exception) else b"1" if outcome else b"")

        coroutine = Coroutine(waiter.wait_for_turn(), finish, finish)
        self._polls[handle] = coroutine, reply
        coroutine.resume()

    def leave(self, handle: bytes) -> bool:
        """Remove the waiter *handle* from its queues, and return whether there was such a waiter."""
        if handle not in self._waiters:
            return False
        self._end(handle)
        self._waiters.pop(handle).close()
        return True

    def close(self) -> None:
        """Remove all waiters."""
        for handle in list(self._waiters):
            self.leave(handle)
        self._timer_scope.cancel()

    def _end(self, handle: bytes) -> None:
        self._deadlines.pop(handle, None)
        self._waiters[handle].drop_claim()
        if handle in self._polls:
            coroutine, reply = self._polls.pop(handle)
            coroutine.stop()
            reply(b"")

    def _end_after(self, handle: bytes, duration_ns: int) -> None:
        deadline = self._deadlines[handle] = self._clock.now() + duration_ns
        if self._timer_at is None:
            self._timer_at = deadline
            self._node.start_soon(self._run_timer)
        elif deadline < self._timer_at:
            self._timer_scope.cancel()

    async def _run_timer(self) -> None:
        while self._deadlines:
            self._timer_at = min(self._deadlines.values())
            with trio.CancelScope() as self._timer_scope:
                await self._clock.sleep_until(self._timer_at)
            now = self._clock.now()
            for handle in [handle for handle, deadline in self._deadlines.items() if deadline <= now]:
                self._end(handle)
        self._timer_at = None
