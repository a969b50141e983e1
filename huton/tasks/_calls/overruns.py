"""Enforce the time limit of a plain step that must run in its workflow's thread.

An ``around`` hook can set state that only its own thread sees, such as a tenant's database connection. So the step
stays in that thread, and a watchdog keeps the time. At the limit, the worker leaves the thread to the step, and
continues the same try with a replay in another one. There, the step takes over the running call, which has timed out.

The old thread keeps its locks until the step ends. If the replay needs one, it waits for that. A process pool instead
kills the child, and continues the try in another one.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sized
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from math import inf
from queue import Queue
from typing import Any, Final, TypeVar

import attrs

from huton._util.public import public
from huton.tasks._calls.runtimes import BLOCKING, call_into, start_thread
from huton.tasks._calls.unwinding import Suspended
from huton.tasks.errors import TaskTimeout

T = TypeVar("T")

REPLAY_S: Final = 2.0
"""A replay that takes this much longer than the first time to reach the step is probably waiting for a lock."""

DRAIN_S: Final = 0.05

# Any, throughout this module: the results of steps and tasks.


@attrs.frozen
class Overrun:
    """The *call* of *step* has exceeded its time limit in the try *number*. A replay should reach it by *deadline*."""

    step: str | None
    number: int
    call: Future[Any]
    deadline: float

    def blocks_replay(self) -> bool:
        return not self.call.done() and time.monotonic() >= self.deadline


@public("huton.tasks.overruns")  # The parent process may still run 0.8, which sends this name.
@attrs.frozen
class KilledStep:
    """What another process needs to take over an ``Overrun``. The try has used *spent_s* of its time limit."""

    step: str | None
    number: int
    spent_s: float

    def to_overrun(self) -> Overrun:
        (call := Future[Any]()).set_exception(TaskTimeout("the step's process was killed"))
        return Overrun(self.step, self.number, call, inf)


class Watchdog:
    """Watches one call of a workflow's function. *operations* are its running steps, in any thread.

    Attributes:
        thread: the thread of the function and its hooks.
        expired: done once the workflow must continue in another thread.
    """

    def __init__(self, operations: Sized) -> None:
        self.thread: threading.Thread | None = None
        self.expired: Final[Future[Overrun]] = Future()
        self._operations: Final = operations
        self._began: Final = time.monotonic()

    def run(self, workflow: Callable[[], T]) -> T:
        self.thread = threading.current_thread()
        return workflow()

    def call(
        self, function: Callable[[], T], timeout: float, step: str | None, number: int, on_expiry: Callable[[], object]
    ) -> Future[T]:
        """Call *function* in this thread. If that takes longer than *timeout*, unwind the workflow afterwards."""
        call, replay_s = Future[T](), time.monotonic() - self._began + REPLAY_S

        def watch() -> bool:
            if BLOCKING.event_of(call).wait(timeout):
                return False
            on_expiry()
            while len(self._operations) > 1:  # The replay would repeat the steps that other threads are running.
                time.sleep(DRAIN_S)
            self.expired.set_result(Overrun(step, number, call, time.monotonic() + replay_s))
            return True

        has_expired = start_thread(watch)
        copy_context().run(call_into, call, function)
        if has_expired.result():
            raise Suspended
        return call


@attrs.define
class _Thread:
    calls: Queue[Callable[[], object] | None] = attrs.Factory(Queue)
    is_busy: bool = False

    def serve(self) -> None:
        while (call := self.calls.get()) is not None:
            call()
            del call  # An idle thread must not keep a task's arguments and result.


class ReusedThreads:
    """Threads that keep their thread-local state between calls. Unlike an executor's, a hung one delays no exit.

    Attributes:
        has_main: whether the main thread is the first of them.
    """

    def __init__(self) -> None:
        self.has_main = False
        self._lock: Final = threading.Lock()
        self._threads: Final[list[_Thread]] = []

    def start(self, function: Callable[[], T], future: Future[T]) -> None:
        """Like ``start_thread``, but use the oldest idle thread."""
        with self._lock:
            if (thread := next((each for each in self._threads if not each.is_busy), None)) is None:
                thread = _Thread()
                threading.Thread(target=thread.serve, name="huton-task", daemon=True).start()
                self._threads.append(thread)
            thread.is_busy = True

        def call() -> T:
            try:
                return function()
            finally:
                thread.is_busy = False

        future.set_running_or_notify_cancel()
        thread.calls.put(partial(copy_context().run, call_into, future, call))

    def lend_main(self, function: Callable[[], None]) -> None:
        """Call *function* in a new thread. Meanwhile the caller, which is the main thread, serves ``start``."""
        self.has_main = True
        self._threads.append(main := _Thread())
        (future := start_thread(function)).add_done_callback(lambda _: self.close())
        main.serve()
        future.result()

    def close(self) -> None:
        """Let each thread end after its current call."""
        with self._lock:
            while self._threads:
                self._threads.pop().calls.put(None)
