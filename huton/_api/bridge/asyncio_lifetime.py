"""Open and close the nodes of ``huton.aio``, as ``huton._api.bridge.lifetime`` describes."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Generator
from contextlib import suppress
from functools import partial
from math import inf
from types import TracebackType
from typing import Any, Self

from huton._api.bridge import asyncio as from_asyncio
from huton._api.bridge import trio_thread
from huton._api.bridge.closable import Closable, find_closed_state
from huton._api.bridge.forks import NodeLoop
from huton._api.bridge.late_modules import CLIENT_MODULES
from huton._api.bridge.lifecycle import NodeRunner, enter_loop
from huton._api.bridge.lifetime import BaseContext, release_runner
from huton._api.bridge.trio_thread import delivery_delays
from huton._api.node import Node
from huton._api.open import open_or_connect
from huton._runtime.eventloop.thread_guard import Closed
from huton._util.system.imports import import_late
from huton.config import DirectoryConfig
from huton.errors import ConfigError, InvalidRequest, WrongProcess


class AsyncNodeContext[N](BaseContext[N]):
    """The context manager that opens a node for asyncio.

    If the node fails, the body of the ``async with`` statement is cancelled, and the statement raises the node's error.

    A caller can also await this object instead of using ``async with``. It must then close the node itself.
    """

    _usage = "write `async with ... as node` or `node = await ...`; without an event loop, use huton.sync"
    _task: asyncio.Task[object] | None = None
    _cancelled: asyncio.Task[object] | None = None

    def __await__(self) -> Generator[Any, None, N]:  # Any: asyncio's futures
        return self._open().__await__()

    async def __aenter__(self) -> N:
        node = await self._open()
        self._task = asyncio.current_task()
        return node

    async def _open(self) -> N:
        self._check_unused()
        config = self._config()
        from_asyncio._check_asyncio()
        # The loop holds this callback, which therefore must not keep the node referenced.
        on_failure = partial(_call_soon_if_alive, asyncio.get_running_loop(), weakref.WeakMethod(self._cancel_block))
        if isinstance(config, DirectoryConfig) and (state := find_closed_state(config.data_dir, config.given)):
            import_late(*CLIENT_MODULES)
            from huton._api.bridge.deferred_start import DeferredAttachment

            await from_asyncio.checkpoint()
            attachment = DeferredAttachment(state, on_failure)
            return self._adopt(attachment.node, attachment)
        runner = NodeRunner(open_or_connect, config, enter_loop(config), on_failure)
        try:
            node = await from_asyncio.call(runner.loop, runner.open)
            await _deliver_log(trio_thread.OPEN_NODE_LOG_S)
            return self._attach(node, config, runner)
        except BaseException as error:
            self._detach()
            release_runner(runner)
            if isinstance(error, Exception):
                await _deliver_log(trio_thread.OPEN_NODE_LOG_S)
            if isinstance(error, ConfigError):
                error.__traceback__ = None  # The caller's argument is wrong, so the node's frames do not help.
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        runner, cancelled = self._detach(), self._cancelled
        self._task = self._cancelled = None
        try:
            await _aclose_and_release(runner)
        finally:
            if cancelled is not None:
                cancelled.uncancel()

    def _cancel_block(self) -> None:
        if self._task is not None and self._task.cancel():
            self._cancelled = self._task


class AsyncClosable:
    """The base class of ``huton.aio.Node``, which adds ``from_sync``, ``close`` and ``async with``."""

    _inner: Node
    _loop: NodeLoop
    _loop_for = staticmethod(Closable._loop_for)

    @classmethod
    def from_sync(cls, node: Closable) -> Self:
        """Return the asyncio API of *node*, a ``huton.sync.Node``. Closing either object closes both.

        A program with both threads and coroutines can use this method instead of opening its node twice.
        """
        if not isinstance(node, Closable):
            raise InvalidRequest(f"node: expected a huton.sync.Node, got {type(node).__module__}.{type(node).__name__}")
        converted = cls.__new__(cls)
        converted._inner, converted._loop = node._inner, node._loop
        return converted

    def __copy__(self) -> Self:
        node = object.__new__(type(self))
        vars(node).update(vars(self))
        return node

    async def close(self) -> None:
        """Close the node and release its locks. Later calls raise ``Closed``. Closing again does nothing.

        If the node has failed, this method raises its error.
        """
        from_asyncio._check_asyncio()
        await _aclose_and_release(self._loop.attachment.detach())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()


async def _aclose_and_release(runner: NodeRunner | None) -> None:
    if runner is not None:
        try:
            await _deliver_log(trio_thread.OPEN_NODE_LOG_S)  # A handler can still write to the node.
            with suppress(Closed, WrongProcess):
                await from_asyncio.call(runner.loop, runner.close)
            await _deliver_log()
        finally:
            release_runner(runner)


async def _deliver_log(timeout_s: float = inf) -> None:
    for delay in delivery_delays(timeout_s):
        await asyncio.sleep(delay)


def _call_soon_if_alive(event_loop: asyncio.AbstractEventLoop, method: weakref.WeakMethod[Callable[[], None]]) -> None:
    """Schedule *method* in *event_loop*, unless the method's object was garbage collected or the loop is closed."""
    if (bound := method()) is not None:
        with suppress(RuntimeError):
            event_loop.call_soon_threadsafe(bound)
