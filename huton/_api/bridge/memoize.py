"""Connects memoized functions in threads and in asyncio tasks to the node's trio thread."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from threading import current_thread

import attrs

from huton._api.bridge import asyncio, threads
from huton._api.bridge.trio_thread import Loop
from huton._api.bridge.write_behind import finish_at_exit
from huton._api.memoize.decorator import AsyncRunner, BlockingRunner


def runners(loop: Loop) -> tuple[BlockingRunner, AsyncRunner]:
    """Return the runners for plain and for async functions. ``huton.sync`` and ``huton.aio`` accept both."""
    return _ThreadRunner(loop), _TaskRunner(loop)


@attrs.frozen
class _ThreadRunner:
    loop: Loop

    def caller(self) -> object:
        return current_thread()

    def call_soon(self, function: Callable[[], None]) -> None:
        self.loop.call_soon(function)

    def finish_at_exit(self) -> None:
        finish_at_exit(self.loop)

    def run[T](self, function: Callable[[], Awaitable[T]]) -> T:
        return threads.call(self.loop, None, function)


@attrs.frozen
class _TaskRunner:
    loop: Loop

    def caller(self) -> object:
        return asyncio.current_task()

    def call_soon(self, function: Callable[[], None]) -> None:
        self.loop.call_soon(function)

    def finish_at_exit(self) -> None:
        finish_at_exit(self.loop)

    async def run[T](self, function: Callable[[], Awaitable[T]]) -> T:
        return await asyncio.call(self.loop, function)

    async def checkpoint(self) -> None:
        await asyncio.checkpoint()
