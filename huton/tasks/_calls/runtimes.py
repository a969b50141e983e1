"""What differs between threads, asyncio and trio.

The rest of the package writes each operation once, as a coroutine that waits only through a ``Runtime``. With
``BLOCKING`` such a coroutine never suspends, so ``complete`` runs it without an event loop.
"""

from __future__ import annotations

import asyncio
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from contextvars import copy_context
from functools import partial
from math import inf
from typing import Any, Final
from weakref import WeakSet

import trio

import huton.aio
import huton.sync

WAIT_MIN_S: Final = 0.001
"""The shortest wait. What rounding leaves of a deadline may be too small to advance a simulated clock."""

# Any, throughout this module: the objects of either ``huton.sync`` or ``huton.aio``, and the events of any runtime.

type Spawn = Callable[[Callable[[], Coroutine[Any, Any, None]]], object]
"""Starts a task, with a copy of the caller's context."""


class Runtime:
    """Blocks the calling thread. The subclasses suspend the calling task instead."""

    def adapt(self, node: huton.sync.Node) -> Any:
        """Return the API of *node* whose methods ``call`` accepts."""
        return node

    async def call(self, method: Callable[..., Any], /, *args: object, **kwargs: object) -> Any:
        """Call a *method* of huton that waits."""
        return await self.offload(partial(method, *args, **kwargs))

    async def offload[T](self, function: Callable[[], T]) -> T:
        """Call a *function* that blocks. If the caller is cancelled, the function keeps running."""
        return function()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251  # there is no event loop

    def event(self) -> Any:
        return threading.Event()

    async def wait(self, event: Any, timeout: float = inf) -> None:
        """Return once *event* is set, or after *timeout*."""
        event.wait(None if timeout == inf else timeout)

    def portal(self) -> Callable[[Callable[[], object]], None]:
        """Return a function with which any thread can make a call in the caller's event loop, while that is open."""

        def call(function: Callable[[], object]) -> None:
            function()

        return call

    def event_of(self, *futures: Future[Any]) -> Any:
        """Return an event that is set once one of *futures* is done."""
        event, portal = self.event(), self.portal()
        for future in futures:
            future.add_done_callback(lambda _: portal(event.set))
        return event

    async def open_watch(self, watch: Any) -> None:
        await self.call(watch.__enter__)

    async def next_batch(self, watch: Any, timeout: float) -> Any:
        return await self.call(watch.next, timeout=timeout)


class AsyncRuntime(Runtime, ABC):
    """asyncio or trio."""

    @abstractmethod
    def run(self, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run *main* in a new event loop."""

    @abstractmethod
    async def idle(self) -> None:
        """Wait until ``run`` closes the event loop, as it does when ``huton.testing`` ends a process."""

    @abstractmethod
    def spawner(self) -> AbstractAsyncContextManager[Spawn]:
        """Provide a way to start tasks. The end of the block cancels them, and waits for them."""

    @abstractmethod
    def cancel_scope(self) -> AbstractContextManager[Callable[[], object]]:
        """Provide a function that cancels the block, which must be the rest of its task."""


class _Asyncio(AsyncRuntime):
    _closing: Final = WeakSet[asyncio.AbstractEventLoop]()

    def adapt(self, node: huton.sync.Node) -> Any:
        return huton.aio.Node.from_sync(node)

    async def call(self, method: Callable[..., Any], /, *args: object, **kwargs: object) -> Any:
        return await method(*args, **kwargs)

    async def offload[T](self, function: Callable[[], T]) -> T:
        # Not the default executor, which has few threads, and waits for hung ones at exit.
        future = start_thread(function)
        await self.event_of(future).wait()
        return future.result()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def event(self) -> Any:
        return asyncio.Event()

    async def wait(self, event: Any, timeout: float = inf) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(None if timeout == inf else timeout):
                await event.wait()

    def portal(self) -> Callable[[Callable[[], object]], None]:
        return partial(_call_if_open, asyncio.get_running_loop().call_soon_threadsafe)

    async def open_watch(self, watch: Any) -> None:
        await watch.__aenter__()

    async def next_batch(self, watch: Any, timeout: float) -> Any:
        async with asyncio.timeout(timeout):
            return await watch.next()

    def run(self, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        with asyncio.Runner() as runner:
            loop = runner.get_loop()
            task = loop.create_task(main())
            try:
                while not task.done():
                    with suppress(SystemExit, KeyboardInterrupt):  # These stop the loop, but concern only their task.
                        loop.run_until_complete(task)
            finally:
                self._closing.add(loop)

    async def idle(self) -> None:
        while asyncio.get_running_loop() not in self._closing:
            with suppress(asyncio.CancelledError):  # A task has cancelled all tasks of what it took for its loop.
                await asyncio.Event().wait()

    @asynccontextmanager
    async def spawner(self) -> AsyncIterator[Spawn]:
        tasks: dict[asyncio.Task[None], None] = {}

        def spawn(function: Callable[[], Coroutine[Any, Any, None]]) -> None:
            tasks[task := asyncio.create_task(function())] = None
            task.add_done_callback(tasks.pop)

        try:
            yield spawn
        except GeneratorExit:  # The loop has gone.
            tasks = {}
            raise
        finally:
            for task in tasks:
                task.cancel()
            for task in list(tasks):
                await asyncio.wait([task])

    @contextmanager
    def cancel_scope(self) -> Iterator[Callable[[], object]]:
        task = asyncio.current_task()
        assert task is not None
        yield task.cancel


class _Trio(AsyncRuntime):
    """Uses ``huton.sync`` in threads, because a node of the trio API cannot outlive a block."""

    async def offload[T](self, function: Callable[[], T]) -> T:
        # Long waits must not use up the program's default limiter.
        limiter = trio.CapacityLimiter(1)
        # The list hides a result that is a coroutine, which trio would refuse.
        return (await trio.to_thread.run_sync(lambda: [function()], abandon_on_cancel=True, limiter=limiter))[0]

    async def sleep(self, seconds: float) -> None:
        await trio.sleep(seconds)

    def event(self) -> Any:
        return trio.Event()

    async def wait(self, event: Any, timeout: float = inf) -> None:
        with trio.move_on_after(timeout):
            await event.wait()

    def portal(self) -> Callable[[Callable[[], object]], None]:
        return partial(_call_if_open, trio.lowlevel.current_trio_token().run_sync_soon)

    def run(self, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        trio.run(main)

    async def idle(self) -> None:
        await trio.sleep_forever()

    @asynccontextmanager
    async def spawner(self) -> AsyncIterator[Spawn]:
        try:
            async with trio.open_nursery() as nursery:
                yield nursery.start_soon
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            error = group.exceptions[0]
        else:
            return
        raise error

    @contextmanager
    def cancel_scope(self) -> Iterator[Callable[[], object]]:
        with trio.CancelScope() as scope:
            yield scope.cancel


BLOCKING: Final = Runtime()
ASYNCIO: Final = _Asyncio()
TRIO: Final = _Trio()


def current_runtime() -> AsyncRuntime:
    """Return the runtime of the calling async task."""
    try:
        return TRIO if asyncio.current_task() is None else ASYNCIO
    except RuntimeError:
        return TRIO


def complete[T](operation: Coroutine[Any, Any, T]) -> T:
    """Run an *operation* that uses ``BLOCKING``."""
    try:
        operation.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("a blocking operation does not suspend")


def start_thread[T](function: Callable[[], T], future: Future[T] | None = None) -> Future[T]:
    """Call *function* in a daemon thread, with a copy of the caller's context. It cannot be cancelled."""
    future = Future() if future is None else future
    future.set_running_or_notify_cancel()
    arguments = (call_into, future, function)
    threading.Thread(target=copy_context().run, args=arguments, name="huton-task", daemon=True).start()
    return future


def call_into[T](future: Future[T], function: Callable[[], T]) -> None:
    """Call *function*, and store its outcome in *future*."""
    try:
        future.set_result(function())
    except BaseException as error:
        future.set_exception(error)


def _call_if_open(call_soon: Callable[[Callable[[], object]], object], function: Callable[[], object]) -> None:
    with suppress(RuntimeError):  # The loop is closed.
        call_soon(function)
