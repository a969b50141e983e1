"""Let code in the program's own ``trio.run`` use a connection that runs in huton's background trio thread.

A node or bucket that was unpickled in a trio program needs this. Normally, the connection runs in the ``async with``
block that opened the node. An unpickled object has no such block, so its connection runs in the background thread.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

import attrs
import trio

from huton._api.bridge.trio_thread import LoopCall, TrioLoop
from huton._runtime.backend.leases.lock_tasks import HeldLeases
from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.eventloop.wakeup import TaskWaiter
from huton._runtime.rpc.client import RpcClient
from huton.core.wire.rpc import ClientWelcome

_backends: Final[trio.lowlevel.RunVar[dict[RpcBackend, RpcBackend]]] = trio.lowlevel.RunVar("huton backends")
"""The forwarding backends of the current trio run, by the backend that they forward to."""


def backend_for_caller(backend: RpcBackend, loop: TrioLoop) -> RpcBackend:
    """Return a version of *backend* that the caller can use.

    *backend* runs in the background trio thread *loop*. If the caller is in a different ``trio.run``, return a proxy
    that forwards calls to that thread. Otherwise return *backend* itself.
    """
    if loop.guard.in_loop_thread:
        return backend
    try:
        backends = _backends.get()
    except RuntimeError:  # The caller does not run in trio.
        return backend
    except LookupError:
        _backends.set(backends := {})
    if backend not in backends:
        backends[backend] = _ForwardingBackend(backend, loop)
    return backends[backend]


class _ForwardingBackend(RpcBackend):
    """A proxy through which the program's own ``trio.run`` uses an ``RpcBackend`` in huton's background trio thread.

    The proxy starts its background tasks as trio system tasks, so they end when that ``trio.run`` ends.
    """

    def __init__(self, backend: RpcBackend, loop: TrioLoop) -> None:
        client = _ForwardingClient(backend.connection.client, loop)
        super().__init__(attrs.evolve(backend.connection, client=client, held_leases=HeldLeases()))
        self.start_soon(client.close_with_run, self.held_leases.revoke_all)

    def start_soon(self, work: Callable[..., Awaitable[object]], *args: object) -> None:
        if self.guard.is_open:
            trio.lowlevel.spawn_system_task(work, *args)


class _ForwardingClient(RpcClient):
    """Passes the calls of the current trio run to *client*, which runs in *loop*."""

    def __init__(self, client: RpcClient, loop: TrioLoop) -> None:
        super().__init__(client._clock, client.timeout_s)
        self.calls = client.calls  # type: ignore[misc]  # both clients have the same session
        self._client = client
        self._loop = loop

    @property
    def welcome(self) -> ClientWelcome:  # type: ignore[override]  # only the client that connects sets it
        return self._client.welcome

    @property
    def is_connected(self) -> bool:
        return self._client.is_connected

    async def close_with_run(self, on_rollback: Callable[[], None]) -> None:
        """Report rollbacks until the trio run ends, and then refuse further calls."""
        token = trio.lowlevel.current_trio_token()

        def report() -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(on_rollback)

        self.calls.on_rollback.append(report)
        try:
            await trio.sleep_forever()
        finally:
            self.calls.on_rollback.remove(report)
            self.guard.close()

    async def _stay_connected(self, started: Callable[[], object]) -> NoReturn:
        raise AssertionError("the other client keeps the connection")

    def notify_node(self, method: str, arguments: bytes) -> None:
        def notify() -> None:
            with suppress(Closed):
                self._client.notify_node(method, arguments)

        self._loop.call_soon(notify)

    async def _call(self, start: Callable[[TaskWaiter], int]) -> bytes:
        await trio.lowlevel.checkpoint_if_cancelled()
        self.guard.check_task()
        token, done = trio.lowlevel.current_trio_token(), trio.Event()

        def wake() -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(done.set)

        pending = LoopCall(partial(self._client._call, start), wake)
        try:
            self._loop.submit(pending)
            await done.wait()
        except BaseException:
            self._loop.cancel(pending)
            raise
        return pending.result()
