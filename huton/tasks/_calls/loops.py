"""``Loop``: an event loop that the async functions of several tasks share, and who has blocked it for how long."""

from __future__ import annotations

import asyncio
import os
import threading
import time
import types
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, Final

import attrs

import huton
from huton.tasks._calls.attempt import Attempt, current_attempt
from huton.tasks._calls.runtimes import ASYNCIO, AsyncRuntime, Spawn, call_into, current_runtime, start_thread

BLOCKED_S: Final = 0.05
"""A task that keeps the loop for longer than this has blocked it."""

WARNING_S: Final = 1.0

THREADS_MAX: Final = 32
"""How many threads ``asyncio.to_thread`` gives one task."""

handles_signals: Final = threading.Event()
"""Set while the worker command handles Ctrl-C. A ``KeyboardInterrupt`` is then the error of the task that raises it."""

# Any, throughout this module: the arguments and results of tasks, and what coroutines yield.


class Running:
    """One call of an async function, whose outcome any thread can wait for."""

    def __init__(self) -> None:
        self.future: Final[Future[Any]] = Future()
        self.is_cancelled = False
        self._cancel: Callable[[], object] | None = None

    def cancel(self) -> None:
        """Cancel the function, from any thread."""
        self.is_cancelled = True
        if not self.future.cancel() and self._cancel is not None:
            self._cancel()

    async def run(self, function: Callable[[], Awaitable[Any]]) -> None:
        """Call *function* as the rest of the current task, unless the call has been cancelled."""
        if not self.future.set_running_or_notify_cancel():
            return
        runtime = current_runtime()
        with runtime.cancel_scope() as cancel:
            self._cancel = partial(runtime.portal(), cancel)
            if self.is_cancelled:
                cancel()
            try:
                self.future.set_result(await _metered(function()))
            except BaseException as error:
                self.future.set_exception(error)
                gets_ctrl_c = threading.current_thread() is threading.main_thread() and not handles_signals.is_set()
                if isinstance(error, GeneratorExit) or (gets_ctrl_c and isinstance(error, KeyboardInterrupt)):
                    raise


class Loop:
    """The running event loop, in which *spawn* starts tasks.

    Attributes:
        holder: the attempt whose code the loop is running, and since when.
    """

    def __init__(self, spawn: Spawn) -> None:
        self.runtime: Final = current_runtime()
        self.holder: tuple[Attempt, float] | None = None
        self._spawn: Final = spawn
        self._portal: Final = self.runtime.portal()
        self._blocked_s = 0.0
        self._warned: Final[set[str]] = set()

    def start(self, attempt: Attempt, function: Callable[[], Awaitable[Any]]) -> tuple[Running, Callable[[], float]]:
        """Start *function* from any thread. Also return a function that says for how long others have blocked it."""
        context, share = copy_context(), _Share(self, attempt, self._total_blocked_s())
        context.run(_share.set, share)

        def blocked_s() -> float:
            holder = self.holder
            return (self._blocked_s if holder and holder[0] is attempt else self._total_blocked_s()) - share.excluded_s

        return context.run(self.submit, function), blocked_s

    def submit(self, function: Callable[[], Awaitable[Any]]) -> Running:
        """Start *function* from any thread, with a copy of the caller's context."""
        running, context = Running(), copy_context()

        def spawn() -> None:
            try:
                context.run(self._spawn, partial(running.run, function))
            except RuntimeError:  # The worker has stopped.
                running.cancel()

        self._portal(spawn)
        return running

    def call(self, function: Callable[[], Awaitable[Any]]) -> None:
        """Run *function*, which is part of no attempt, and block the calling thread until it has ended."""
        running = Running()
        self._portal(partial(self._spawn, partial(running.run, function)))
        running.future.result()

    def _total_blocked_s(self) -> float:
        current = 0 if (holder := self.holder) is None else time.monotonic() - holder[1]
        return self._blocked_s + (current if current > BLOCKED_S else 0)

    def _step(self, share: _Share, resume: Callable[[Any], Any], value: object) -> Any:
        """Resume a coroutine of *share*, and record for how long it keeps the loop."""
        if self.holder is not None:  # An outer coroutine is being measured.
            return resume(value)
        attempt, began = self.holder = share.attempt, time.monotonic()
        try:
            return resume(value)
        finally:
            if (seconds := time.monotonic() - began) > BLOCKED_S:
                self._blocked_s += seconds
                share.excluded_s += seconds
            self.holder = None
            if seconds > WARNING_S and attempt.name not in self._warned:
                self._warned.add(attempt.name)
                advice = "make it a plain function, or give it the option own_loop"
                attempt.logger.warning("%s has blocked the shared event loop for %.1f s: %s", attempt, seconds, advice)


@attrs.define
class _Share:
    """An *attempt* in a *loop*. It gets no allowance for *excluded_s*: earlier blocking, and its own."""

    loop: Loop
    attempt: Attempt
    excluded_s: float


_share: Final[ContextVar[_Share | None]] = ContextVar("share", default=None)


def _metered(awaitable: Awaitable[Any]) -> Awaitable[Any]:
    return awaitable if (share := _share.get()) is None else drive(awaitable, partial(share.loop._step, share))


@types.coroutine
def drive(awaitable: Awaitable[Any], step: Callable[..., Any]) -> Generator[Any, Any, Any]:
    """Await *awaitable*, and resume it each time through ``step(resume, value)``."""
    steps = awaitable.__await__()
    resume: Callable[[Any], Any] = steps.send
    value: object = None
    while True:
        try:
            request = step(resume, value)
        except StopIteration as stop:
            return stop.value
        try:
            resume, value = steps.send, (yield request)
        except BaseException as error:
            resume, value = steps.throw, error


class AttemptExecutor(ThreadPoolExecutor):
    """Gives each attempt its own threads, which count as its activity. Hung threads thus delay no other task."""

    def __init__(self) -> None:
        super().__init__()
        self._lock: Final = threading.Lock()
        self._calls: Final[dict[Attempt | None, deque[tuple[Future[Any], Callable[[], Any]]]]] = {}
        self._counts: Final = Counter[Attempt | None]()

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        """See ``Executor.submit``."""
        attempt, future = current_attempt.get(), Future[Any]()
        with self._lock:
            self._calls.setdefault(attempt, deque()).append((future, partial(function, *args, **kwargs)))
            if self._counts[attempt] < THREADS_MAX:
                start_thread(partial(self._serve, attempt))
                self._counts[attempt] += 1
        return future

    def _serve(self, attempt: Attempt | None) -> None:
        while True:
            with self._lock:
                if not self._calls[attempt]:
                    self._counts[attempt] -= 1
                    if not self._counts[attempt]:
                        del self._counts[attempt], self._calls[attempt]
                    return
                future, call = self._calls[attempt].popleft()
            if future.set_running_or_notify_cancel():
                call_into(future, call if attempt is None else attempt.activity(call))


def adopt_running_loop() -> None:
    """Extend the accounts of the running asyncio loop, which must belong to huton, to subtasks and ``to_thread``."""
    loop = asyncio.get_running_loop()
    loop.set_default_executor(AttemptExecutor())
    loop.set_task_factory(_create_task)


def _create_task(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
    if current_attempt.get() is None or not isinstance(coroutine, types.CoroutineType):
        return asyncio.Task(coroutine, loop=loop, **options)

    async def run() -> Any:
        return await _metered(coroutine)

    def close(_task: object) -> None:
        with suppress(RuntimeError, ValueError):
            coroutine.close()  # It never began if the task was cancelled at once.

    (task := asyncio.Task(run(), loop=loop, **options)).add_done_callback(close)
    return task


def start_alone(runtime: AsyncRuntime, attempt: Attempt, function: Callable[[], Awaitable[Any]]) -> Running:
    """Start *function* in an event loop of its own."""
    running = Running()

    def run() -> None:
        with attempt.activity:  # Closing the loop waits for the threads that the function has started.
            _share.set(None)
            runtime.run(partial(running.run, function))

    start_thread(run)
    return running


_loops: Final[Callable[[], dict[tuple[int, AsyncRuntime], Future[Loop]]]] = huton.process_local(lambda: {})  # noqa: PIE807  # the factory identifies the value


def shared_loop(runtime: AsyncRuntime) -> Loop:
    """Return this process's loop. It outlives each worker, as the clients of the application's modules do."""
    new: Future[Loop] = Future()

    async def main() -> None:
        if runtime is ASYNCIO:
            adopt_running_loop()
        async with runtime.spawner() as spawn:
            new.set_result(Loop(spawn))
            await runtime.idle()

    def run() -> None:
        try:
            runtime.run(main)
        except Exception as error:  # For example, the process has no file descriptor left.
            del loops[key]
            new.set_exception(error)

    loops, key = _loops(), (os.getpid(), runtime)
    if (loop := loops.setdefault(key, new)) is new:
        threading.Thread(target=run, name="huton-tasks-loop", daemon=True).start()
    return loop.result()
