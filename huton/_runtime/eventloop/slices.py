"""Run long computations in slices, between which the event loop serves other work.

A computation first runs directly on the event loop. If it is still running after ``DIRECT_S``, it is interrupted and
started again in a thread. That thread only provides a stack that can be suspended: the event loop waits while the
thread runs, and the thread waits while the event loop runs. They therefore share data without locks, compiled code need
not release the GIL, and a computation that hangs silences its node like any other stall.
"""

from __future__ import annotations

import time  # noqa: TID251  # as below
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from queue import SimpleQueue
from threading import Thread  # noqa: TID251  # never runs at the same time as the event loop
from time import thread_time  # noqa: TID251  # decides when a computation pauses, never its result
from typing import TYPE_CHECKING, Final, cast

import trio

from huton._runtime.eventloop.coroutines import InTask
from huton._util.pacing import CURRENT, Interrupted

if TYPE_CHECKING:
    from huton.core.statemachine import StateReader
    from huton.core.storage.interface import LiveState


DIRECT_S: float = 0.025
"""How long a computation may run directly on the event loop. At most this much work is repeated."""

SLICE_S: float = 0.01
"""The CPU time after which a computation gives the event loop a turn."""

SLICE_ELAPSED_S: Final = 0.15
"""The elapsed time after which it does so on an overloaded machine, where each turn waits for a free core."""

RUNNING_MAX: Final = 4
"""The most long computations for requests that one event loop runs in turns. Further ones wait in order."""

_RUNNING: Final[trio.lowlevel.RunVar[trio.Semaphore]] = trio.lowlevel.RunVar("running_computations")
_LISTENERS: Final[trio.lowlevel.RunVar[tuple[Callable[[], object], ...]]] = trio.lowlevel.RunVar("long_work", ())


class ThreadPacer:
    """The ``Pacer`` of a real node.

    Attributes:
        deadline: when direct work is interrupted. If it is 0, the next check sets it, so short work reads no clock.
    """

    def __init__(self, on_check: Callable[[], object] = lambda: None) -> None:
        self.deadline = 0.0
        self._on_check = on_check

    def check(self) -> None:
        self._on_check()
        self.deadline = self.deadline or time.monotonic() + DIRECT_S
        if time.monotonic() >= self.deadline:
            raise Interrupted

    def start[T](self, work: Callable[[], T]) -> _ThreadComputation[T]:
        return _ThreadComputation(work, self._on_check)


class _ThreadComputation[T]:
    """A ``Computation`` whose stack is a thread."""

    def __init__(self, work: Callable[[], T], on_check: Callable[[], object]) -> None:
        self.result: T
        self._on_check = on_check
        self._errors: list[BaseException] = []
        self._resumed: SimpleQueue[None] = SimpleQueue()
        self._paused: SimpleQueue[None] = SimpleQueue()
        self._deadline = self._cpu_deadline = 0.0
        self._is_done = self._is_closed = False
        self._thread = Thread(target=self._run, args=(work,), name="huton-long-command", daemon=True)
        try:
            self._thread.start()
        except RuntimeError:
            self._work_without_thread = work  # The process has reached its limit on threads or memory.

    def run_slice(self) -> bool:
        if self._thread.ident is None:
            self.result = self._work_without_thread()
            return True
        try:
            self._resumed.put(None)
            self._paused.get()
        except BaseException:  # From a signal handler. The thread must not keep running beside the event loop.
            self.close()
            raise
        if self._errors:
            raise self._errors.pop()
        return self._is_done

    def close(self) -> None:
        self._is_closed, self._deadline = True, 0.0
        if self._thread.is_alive():
            self._resumed.put(None)
            self._thread.join()
        self._errors.clear()

    def _run(self, work: Callable[[], T]) -> None:
        CURRENT.check = self._check
        try:
            self._wait_for_turn()
            self.result = work()
        except BaseException as error:
            self._errors.append(error)
        self._is_done = True
        self._paused.put(None)

    def _check(self) -> None:
        self._on_check()
        if time.monotonic() >= self._deadline or thread_time() >= self._cpu_deadline:
            self._paused.put(None)
            self._wait_for_turn()

    def _wait_for_turn(self) -> None:
        if not self._is_closed:
            self._resumed.get()
        if self._is_closed:
            raise Interrupted
        self._deadline, self._cpu_deadline = time.monotonic() + SLICE_ELAPSED_S, thread_time() + SLICE_S


def try_directly[T](work: Callable[[], T]) -> T:
    """Return the result of *work*, or raise ``Interrupted`` if it takes too long for the event loop."""
    try:
        CURRENT.check = ThreadPacer().check
        return work()
    finally:
        CURRENT.check = None


async def read_in_slices[T](get_state: Callable[[], StateReader], read: Callable[[StateReader], T]) -> T:
    """Call *read* with a point-in-time view of a node's state. The view is current when *read* starts."""
    async with _running():
        with closing(cast("LiveState", get_state()).pin()) as view:
            return await _finish(partial(read, view), get_state)


async def _run_in_slices[T](work: Callable[[], T]) -> T:
    async with _running():
        return await _finish(work, lambda: None)


async def _finish[T](work: Callable[[], T], check_open: Callable[[], object]) -> T:
    with closing(ThreadPacer().start(work)) as computation:
        while not computation.run_slice():
            await _pause()
            check_open()
        return computation.result


async def _pause() -> None:
    report_long_work()
    await trio.lowlevel.checkpoint()


def report_long_work() -> None:
    """Tell the nodes and servers in this event loop that a large request is in progress."""
    for listener in _LISTENERS.get():
        listener()


@contextmanager
def on_long_work(listener: Callable[[], object]) -> Iterator[None]:
    """Within the block, call *listener* whenever a large request makes progress in this event loop."""
    _LISTENERS.set((*_LISTENERS.get(), listener))
    try:
        yield
    finally:
        _LISTENERS.set(tuple([other for other in _LISTENERS.get() if other is not listener]))


def _running() -> trio.Semaphore:
    try:
        return _RUNNING.get()
    except LookupError:
        _RUNNING.set(trio.Semaphore(RUNNING_MAX))
        return _RUNNING.get()


class DirectRunner:
    """Runs the computations of a request. This class, which simulations use, never pauses them.

    A computation must have no side effects, because a subclass may run it twice.
    """

    async def run[T](self, work: Callable[[], T]) -> T:
        """Return the result of *work*, which does not read the node's state."""
        return work()

    async def read[T](self, get_state: Callable[[], StateReader], read: Callable[[StateReader], T]) -> T:
        """Return the result of *read* for the node's state at one moment during this call."""
        return read(get_state())

    async def pause(self) -> None:
        """Give other work a turn."""


class TaskRunner(DirectRunner):
    """Runs the long computations of a trio task in slices."""

    async def run[T](self, work: Callable[[], T]) -> T:
        try:
            return try_directly(work)
        except Interrupted:
            pass
        return await self._wait(partial(_run_in_slices, work))

    async def read[T](self, get_state: Callable[[], StateReader], read: Callable[[StateReader], T]) -> T:
        try:
            return try_directly(partial(read, get_state()))
        except Interrupted:
            pass
        return await self._wait(partial(read_in_slices, get_state, read))

    async def pause(self) -> None:
        await self._wait(_pause)

    def _wait[T](self, function: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        return function()


class ReactorRunner(TaskRunner):
    """The ``TaskRunner`` for a coroutine that ``Reactor.run_coroutine`` has started."""

    def _wait[T](self, function: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        return InTask(function)
