"""Keep a node open in the trio thread on behalf of a caller in another thread."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext, suppress
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import attrs
import trio

from huton._api.bridge.late_modules import CLIENT_MODULES, EMBEDDED_MODULES, READ_ONLY_MODULES
from huton._api.bridge.trio_thread import START_TIMEOUT_S, LoopCall, TrioLoop, run_in_task
from huton._api.node import Node
from huton._runtime.backend.simulation_hook import simulated_process
from huton._runtime.eventloop.env import Env, Offload
from huton._runtime.eventloop.thread_guard import Closed
from huton._runtime.node.system import system_env
from huton._runtime.rpc.client_config import ClientConfig
from huton._util.system.imports import import_late
from huton.config import Config, DirectoryConfig
from huton.errors import NoLeader

if TYPE_CHECKING:
    from huton._runtime.backend.remote.backend import RpcBackend
    from huton._runtime.rpc.client import RpcClient


Opener = Callable[[Config | ClientConfig, Env], AbstractAsyncContextManager[Node]]

_PLACEHOLDER_CONFIG: Final = Config(name="none", data_dir="none")
"""A dummy ``Config`` to pass to ``system_env`` for a remote client, which has no node configuration."""


class NodeRunner:
    """Runs one node from ``open`` until ``close``. Both methods must run in *loop*.

    Args:
        opener: opens the node for the duration of a block.
        config: the node's or remote client's settings.
        loop: the trio thread. The caller has already called ``enter_loop`` for this node.
        on_failure: called in the trio thread if the node fails.

    Attributes:
        suspend_own_reads: that method of the node's ``ThreadGuard``.
        failure: the error that stopped the node, if any.
        loop: the trio thread.
    """

    def __init__(
        self,
        opener: Opener,
        config: Config | ClientConfig,
        loop: TrioLoop,
        on_failure: Callable[[], None] = lambda: None,
    ) -> None:
        self.failure: BaseException | None = None
        self.suspend_own_reads: Callable[[], AbstractContextManager[None]] = nullcontext
        self._opener = opener
        self._config = config
        self.loop = loop
        self._on_failure = on_failure
        self._stop: trio.Event | None = None
        self._closed: trio.Event | None = None

    async def open(self) -> Node:
        """Open the node and return it. Raises the errors of ``open_node``."""
        self._stop, self._closed = trio.Event(), trio.Event()
        try:
            node: Node = await self.loop.node_nursery.start(self._run)
        except BaseException:
            self._closed.set()
            raise
        return node

    async def close(self) -> None:
        """Close the node and wait until it is closed. Safe to call if it was never opened."""
        if self._stop is not None and self._closed is not None:
            self._stop.set()
            await self._closed.wait()

    def release(self) -> None:
        """Start closing the node, and unregister it from the trio loop. The loop stops when it has no nodes left."""
        if self.loop.guard.is_open:
            with suppress(Closed):
                self.loop.submit(LoopCall(self.close, lambda: None))
            self.loop.release()

    async def _run(self, *, task_status: trio.TaskStatus[Node]) -> None:
        assert self._stop is not None
        assert self._closed is not None
        opened = False
        # Callers run in other threads, so this loop may block briefly on a fast disk.
        env = system_env(self._config if isinstance(self._config, Config) else _PLACEHOLDER_CONFIG, may_block=True)
        env = attrs.evolve(env, offload=_ExitSafeOffload(env.offload))
        try:
            async with self._opener(self._config, env) as node:
                opened, self.suspend_own_reads = True, node._backend.guard.suspend_own_reads
                if isinstance(self._config, ClientConfig) and node._backend.is_remote:
                    connection = cast("RpcBackend", node._backend).connection
                    connection.blocking_client.when_busy = partial(self._query_in_loop, connection.client)
                task_status.started(node)
                await self._stop.wait()
        except Exception as error:
            if not opened:
                raise
            self.failure = error
            self._on_failure()
        finally:
            self._closed.set()

    def _query_in_loop(self, client: RpcClient, query: bytes, since: int | None) -> bytes | None:
        """Send a thread's query on the connection of the event loop, which carries any number of them at once.

        A pool of blocking connections would count against the member's limit on clients.
        """
        if self.loop.guard.in_loop_thread or not self.loop.guard.is_open:
            return None
        return run_in_task(self.loop, partial(client.query, query, since=since), None, None)


def enter_loop(config: Config | ClientConfig) -> TrioLoop:
    """Import what the trio thread needs to open *config*, and call ``TrioLoop.enter``."""
    # The opener reports a *config* of the wrong type.
    if simulated_process.get() is None and isinstance(config, Config | ClientConfig):
        import_late(*(CLIENT_MODULES if config.shared else EMBEDDED_MODULES))
        if isinstance(config, DirectoryConfig) and config.read_only:
            import_late(*READ_ONLY_MODULES)
    return TrioLoop.enter()


def open_runner(
    opener: Opener,
    config: Config | ClientConfig,
    on_failure: Callable[[], None] = lambda: None,
    timeout: float | None = None,
) -> tuple[NodeRunner, RpcBackend]:
    """Connect to the node in another process that *config* describes, and block until the connection is open.

    Raises:
        TimeoutError: the node was not ready within *timeout*, or within its ``request_timeout`` if that is longer.
        NoLeader: there is no *timeout*, and the node was not ready within ``START_TIMEOUT_S``.
    """
    seconds = min(max(START_TIMEOUT_S if timeout is None else timeout, config.request_timeout), threading.TIMEOUT_MAX)
    runner = NodeRunner(opener, config, enter_loop(config), on_failure)
    opened = threading.Event()
    pending = LoopCall(runner.open, opened.set)
    try:
        runner.loop.submit(pending)
        if not opened.wait(seconds):
            kind = NoLeader if timeout is None else TimeoutError
            raise kind(
                f"the node was not ready within {seconds:g} s, so this call had no effect"
            )  # needs the same cleanup
        backend = pending.result()._backend
    except BaseException:
        runner.loop.cancel(pending)
        runner.release()
        raise
    from huton._runtime.backend.remote.backend import RpcBackend

    assert isinstance(backend, RpcBackend), "the node runs in another process"
    return runner, backend


class _ExitSafeOffload:
    """Runs blocking calls in worker threads through *offload*, except during interpreter exit.

    An exiting interpreter can no longer start threads, so the calls then run in the calling thread. The calls get the
    loop's context, so that they defer their log records too.
    """

    def __init__(self, offload: Offload) -> None:
        self._offload = offload

    @property
    def may_run_inline(self) -> bool:
        return self._offload.may_run_inline

    def run_timed[T](self, function: Callable[[], T]) -> T:
        return self._offload.run_timed(function)

    def start[T](self, function: Callable[[], T], on_done: Callable[[T], object]) -> None:
        self._offload.start(partial(copy_context().run, function), on_done)

    async def run_sync[T](self, function: Callable[[], T]) -> T:
        started = False

        def run() -> T:
            nonlocal started
            started = True
            return function()

        try:
            return await self._offload.run_sync(partial(copy_context().run, run))
        except RuntimeError:
            if started:
                raise
            return function()
