"""Adapters that run trio, asyncio and synchronous programs on virtual time.

They run the user's functions unmodified. Where a real event loop would sleep, they call ``CooperativeThread.wait``.
"""

from __future__ import annotations

import asyncio
import selectors
import sys
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Executor, ThreadPoolExecutor
from contextvars import Context
from functools import cache, partial
from importlib.metadata import entry_points
from math import ceil, inf
from random import Random
from types import ModuleType
from typing import Any, Final, Literal

import attrs
import trio
import trio.testing

from huton.testing.runtime.asyncio_sockets import NetworkLoop
from huton.testing.runtime.cooperative_thread import NEVER, CooperativeThread, Killed, unsimulated
from huton.testing.runtime.socket_patches import find_socket
from huton.testing.runtime.threads import is_busy
from huton.testing.runtime.trio_sockets import use_simulated_network

LoopKind = Literal["trio", "asyncio", "plain"]
"""The event loop of a program; "plain" for a synchronous function."""

WORKER_THREADS_MAX: Final = 32
"""The size of asyncio's default thread pool. The standard size depends on the machine."""

BUSY_ITERATIONS_MAX: Final = 1_000
"""An asyncio loop that has run this many iterations without waiting lets other threads run, for ``BUSY_WAIT_S``."""

SHUTDOWN_ITERATIONS_MAX: Final = 10
"""The same limit for a thread that is terminating."""

BUSY_WAIT_S: Final = 0.001

SHUTDOWN_POLL_S: Final = 0.1


@attrs.frozen
class LoopAdapter:
    """Runs a function on one kind of event loop in a cooperative thread.

    Attributes:
        run: runs the function to completion.
        sleep: the event loop's sleep function.
    """

    run: Callable[[CooperativeThread, Callable[[], Awaitable[None]]], None]
    sleep: Callable[[float], Awaitable[None]]


# ------------------------------------------------------------------ trio


def _run_trio(thread: CooperativeThread, function: Callable[[], Awaitable[None]], **options: Any) -> None:
    clock = trio.testing.MockClock()

    async def main() -> None:
        clock.jump(thread.now / 1e9)
        use_simulated_network(thread)
        with trio.CancelScope() as scope:
            trio.lowlevel.spawn_system_task(_drive_clock, thread, clock, scope)
            thread.in_user_code = True
            try:
                await function()
            finally:
                thread.in_user_code = False

    trio.run(main, **{**options, "clock": clock})


def run_nested_trio[T](
    real: Callable[..., T], thread: CooperativeThread, function: Callable[..., Awaitable[T]], *args: Any, **options: Any
) -> T:
    """Replace ``trio.run`` for blocking programs. A run that brings its own clock is left alone."""
    if options.get("clock") is not None:
        return real(function, *args, **options)
    results: list[T] = []

    async def main() -> None:
        thread.in_user_code = in_user_code
        results.append(await function(*args))

    is_sync, in_user_code = thread.is_sync, thread.in_user_code
    thread.is_sync = thread.in_user_code = False
    try:
        _run_trio(thread, main, **options)
    finally:
        thread.is_sync, thread.in_user_code = is_sync, in_user_code
    if thread.terminating:
        raise Killed
    return results[0]


_has_woken_program: Final = trio.lowlevel.RunVar("has_woken_program", default=False)

_wait_until_idle: Final = partial(trio.testing.wait_all_tasks_blocked)  # The module's attribute is replaced.


async def wait_all_tasks_blocked(thread: CooperativeThread, cushion: float = 0.0) -> None:
    """Replace trio's function, to tell ``_drive_clock`` that the program has woken up together with it."""
    await _wait_until_idle()
    _has_woken_program.set(True)
    if cushion:
        await trio.sleep(cushion)


async def _drive_clock(thread: CooperativeThread, clock: trio.testing.MockClock, scope: trio.CancelScope) -> None:
    """Yield to the scheduler whenever all tasks are blocked, then advance the clock."""
    while True:
        await _wait_until_idle()
        # The program's own calls to wait_all_tasks_blocked woke up too; let them run.
        await trio.lowlevel.checkpoint()
        statistics = trio.lowlevel.current_statistics()
        # The statistics leave out the tasks that run in the same batch as this one.
        if statistics.tasks_runnable or _has_woken_program.get():
            _has_woken_program.set(False)
            continue
        timeout = statistics.seconds_to_next_deadline
        if scope.cancel_called or not thread.terminating:
            thread.wait(NEVER if timeout == inf else thread.now + max(0, ceil(timeout * 1e9)))
        if thread.terminating:
            scope.cancel()
        thread.run_callbacks()
        clock.jump(max(0.0, thread.now / 1e9 - clock.current_time()))


@cache
def trio_scheduler_rng() -> Random:
    """Return the random number generator that orders trio's runnable tasks, so that it can be seeded.

    trio exposes this generator through the plugin that it provides for Hypothesis.
    """
    registered: list[Random] = []
    stub = ModuleType("hypothesis")
    stub.register_random = registered.append  # type: ignore[attr-defined]  # a stub module
    previous = sys.modules.get("hypothesis")
    sys.modules["hypothesis"] = stub
    try:
        for hook in entry_points(group="hypothesis", name="trio"):
            hook.load()()
    finally:
        if previous is None:
            del sys.modules["hypothesis"]
        else:
            sys.modules["hypothesis"] = previous
    return registered[0] if registered else Random()


# ------------------------------------------------------------------ asyncio


class _Selector(selectors.SelectSelector):
    """A selector for simulated sockets. Instead of blocking, it yields to the scheduler."""

    def __init__(self, thread: CooperativeThread) -> None:
        super().__init__()
        self._thread = thread
        self.busy_iterations = 0
        self.task: asyncio.Task[None] | None = None
        # The descriptors that may be ready. Polling all of them would take quadratic time in a busy server.
        self._candidates: dict[int, None] = {}

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        key = super().register(fileobj, events, data)
        self._candidates[key.fd] = None
        return key

    def _on_change(self, fd: int) -> None:
        self._candidates[fd] = None
        self._thread.send()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        thread = self._thread
        self.busy_iterations += 1
        if thread.terminating and self.task is None and timeout is None and (ended := self._poll(is_ending=True)):
            return ended  # A server's cleanup code may wait for its connections to end.
        if timeout != 0 and self._poll():
            timeout = 0
        if timeout == 0 and thread.terminating and self.busy_iterations > SHUTDOWN_ITERATIONS_MAX:
            # anyio keeps the loop busy until its cancelled tasks have ended, and they may be waiting for a worker.
            thread.let_others_run()
            timeout = BUSY_WAIT_S
        elif timeout == 0 and self.busy_iterations > BUSY_ITERATIONS_MAX:
            timeout = BUSY_WAIT_S
        if timeout is None or timeout > 0:
            self.busy_iterations = 0
            if self.task is None or not thread.terminating:
                thread.wait(NEVER if timeout is None else thread.now + ceil(timeout * 1e9))
            if thread.terminating and self.task is not None:
                task, self.task = self.task, None
                task.cancel()
        thread.run_callbacks()
        return self._poll()

    def _poll(self, *, is_ending: bool = False) -> list[tuple[selectors.SelectorKey, int]]:
        """Return the sockets that are ready, or all connections if *is_ending*. Any change wakes this thread."""
        ready, keys = [], self.get_map()
        for fd in keys if is_ending else () if self._thread.terminating else self._candidates:
            if (key := keys.get(fd)) is not None and (sock := find_socket(fd)) is not None:
                sock.on_change = partial(self._on_change, key.fd)
                events = selectors.EVENT_READ * sock.is_readable() | selectors.EVENT_WRITE * sock.is_writable()
                if is_ending:
                    events = key.events if sock.peer_host else 0
                if events & key.events:
                    ready.append((key, events & key.events))
        self._candidates = {key.fd: None for key, _ in ready}
        return ready


class VirtualTimeLoop(NetworkLoop):
    """The standard asyncio event loop, on virtual time."""

    def __init__(self, thread: CooperativeThread) -> None:
        self.selector: Final = _Selector(thread)
        with unsimulated():  # The loop creates a socket pair, which it never uses here.
            super().__init__(self.selector)
        # asyncio runs timers early by the real clock's resolution, which can be 16 ms on Windows.
        self._clock_resolution = 1e-9
        self._thread = thread
        self._workers = ThreadPoolExecutor(WORKER_THREADS_MAX)

    def close(self) -> None:
        self.selector.busy_iterations = 0  # Closing the transports takes a few iterations, which must not wait.
        super().close()

    def time(self) -> float:
        return self._thread.now / 1e9

    def call_soon_threadsafe[*Ts](
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        # No locking is needed: only one cooperative thread runs at a time.
        handle = self.call_soon(callback, *args, context=context)
        self._thread.send()
        return handle

    def run_in_executor[*Ts, T](
        self, executor: Executor | None, func: Callable[[*Ts], T], *args: *Ts
    ) -> asyncio.Future[T]:
        """Call *func* in a simulated thread, even if *executor* is a process pool."""
        pool = executor if isinstance(executor, ThreadPoolExecutor) else self._workers
        return super().run_in_executor(pool, func, *args)

    async def shutdown_default_executor(self, *args: Any, **kwargs: Any) -> None:
        """Wait for the jobs of ``to_thread``, as ``asyncio.run`` does. The test itself ends without waiting."""
        while self._thread.identity is not None and not self._thread.terminating and is_busy(self._workers):  # noqa: ASYNC110  # a crash ends this wait too
            await asyncio.sleep(SHUTDOWN_POLL_S)
        await super().shutdown_default_executor(*args, **kwargs)

    def add_signal_handler[*Ts](self, sig: int, callback: Callable[[*Ts], object], *args: *Ts) -> None:
        """Do nothing: simulated programs receive no signals."""

    def remove_signal_handler(self, sig: int) -> bool:
        return False


def _run_asyncio(thread: CooperativeThread, function: Callable[[], Awaitable[None]]) -> None:
    loop = VirtualTimeLoop(thread)

    async def main() -> None:
        loop.selector.task = asyncio.current_task()
        thread.in_user_code = True
        try:
            await function()
        finally:
            thread.in_user_code = False

    with asyncio.Runner(debug=False, loop_factory=lambda: loop) as runner:
        runner.run(main())


# ------------------------------------------------------------------ synchronous programs


def _run_sync(thread: CooperativeThread, function: Callable[[], Awaitable[None]]) -> None:
    """Run *function*, a coroutine function that makes only blocking calls and never suspends."""
    thread.is_sync = thread.in_user_code = True
    try:
        function().__await__().send(None)
    except StopIteration:
        pass
    finally:
        thread.in_user_code = False


async def _no_sleep(seconds: float) -> None:
    raise NotImplementedError


LOOP_ADAPTERS: Final[Mapping[LoopKind, LoopAdapter]] = {
    "trio": LoopAdapter(_run_trio, trio.sleep),
    "asyncio": LoopAdapter(_run_asyncio, asyncio.sleep),
    "plain": LoopAdapter(_run_sync, _no_sleep),
}
