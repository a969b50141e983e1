"""``BodyLoop``: the event loop of an async workflow's body. It has no clock, no I/O and no executor.

So the body depends only on the outcomes that ``Branches`` gives it, and on their order. It is *at rest* exactly when
the queue of callbacks is empty.

The loop has a thread of its own, in which the worker's asyncio or trio loop is out of reach. The two take turns: one
blocks while the other runs, so they share the state of a replay without locks.
"""

from __future__ import annotations

import asyncio
import itertools
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any, Final, NoReturn, TypeVar, cast

import trio

import huton
from huton._api.bridge.asyncio import IsolatedLoop
from huton._util.exception_groups import leaves
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.runtimes import start_thread
from huton.tasks._calls.unwinding import Suspended, unwind
from huton.tasks.errors import ReplayMismatch

T = TypeVar("T")

CALLBACKS_MAX: Final = 1_000_000
"""A body that runs this many callbacks without coming to rest is polling with ``sleep(0)``."""

UNWINDS_MAX: Final = 10
"""How often the remaining tasks are cancelled at the end of a replay."""

TIMER: Final = "uses a sleep, a timeout or the clock of asyncio outside a step: use context.sleep or context.timeout"
THREAD: Final = "uses a thread outside a step: pass the function to context.step, which runs it in a thread"
TRIO_CALL: Final = (
    "calls trio outside a step: use context.gather, context.sleep and context.timeout, and put other calls in a step"
)
OTHER_LOOP: Final = (
    "uses another event loop or thread outside a step: move that work into a step, share no lock, queue or future "
    "with steps or other runs, and remove any decorator that runs the workflow in a loop of its own"
)
POLLING: Final = "polls with asyncio.sleep(0): await the task itself, or use asyncio.wait"
UNORDERED: Final = (
    "passes coroutines to asyncio.as_completed, which starts them in an arbitrary order: "
    "wrap each in asyncio.create_task"
)

MISUSES: Final = {
    "must be called from async context": TRIO_CALL,
    "'RunContext' object has no attribute": TRIO_CALL,
    "bound to a different event loop": OTHER_LOOP,
    "cannot be called from a running event loop": OTHER_LOOP,
    "in the same thread as an async event loop": OTHER_LOOP,
}
"""The messages with which trio, asyncio and asgiref refuse a call that never reaches this loop."""

BARE_STEPS: Final = ("AsyncContext.step", "AsyncSteps.step")
"""These coroutines run no code of the body, so they may start in any order."""

# Any, throughout this module: the results of tasks, and the arguments of callbacks.


class BodyLoop(IsolatedLoop):
    """The loop of one replay of *attempt*. At rest, it calls *resume*, which returns whether it has given it work."""

    def __init__(self, attempt: Attempt, resume: Callable[[], bool]) -> None:
        self._attempt: Final = attempt
        self._resume: Final = resume
        self._tasks: Final[dict[asyncio.Task[Any], None]] = {}
        self._task_numbers: Final = itertools.count()
        self._future_numbers: Final = itertools.count()
        self._ready: Final[deque[tuple[asyncio.Handle, Context, Callable[..., object], tuple[Any, ...]]]] = deque()
        self._to_body: Final[SimpleQueue[Future[Any] | None]] = SimpleQueue()
        self._to_worker: Final[SimpleQueue[Callable[[], Awaitable[Any]] | None]] = SimpleQueue()
        self._thread: Future[None] | None = None
        self._ending: type[BaseException] | None = None

    # ------------------------------------------------------------------ in the worker's loop

    def start(self, main: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Return the task for *main*, which begins in ``run``. Call ``end`` afterwards."""
        task = Future[asyncio.Task[T]]()
        self._thread = start_thread(partial(self._serve, main, task))
        return task.result()

    async def run(self) -> None:
        """Run the body until it is at rest."""
        self._to_body.put(None)
        while (operation := self._to_worker.get()) is not None:
            outcome = Future[Any]()
            try:
                outcome.set_result(await operation())
            except (Exception, Suspended) as error:
                outcome.set_exception(error)
            self._to_body.put(outcome)

    def end(self, error: type[BaseException], *, waits: bool = True) -> None:
        """Raise *error* in the remaining tasks, and end the thread."""
        self._ending = error
        self._to_body.put(None)
        if waits and self._thread is not None:
            self._thread.result()

    # ------------------------------------------------------------------ in the body

    @property
    def is_current(self) -> bool:
        return asyncio._get_running_loop() is self and not trio.lowlevel.in_trio_run()

    @property
    def is_idle(self) -> bool:
        """Whether the loop would be at rest if the calling task waited."""
        return not self._ready and (task := asyncio.current_task()) is not None and not task.cancelling()

    def call_in_worker(self, operation: Callable[[], Awaitable[T]]) -> T:
        """Run *operation* in the worker's loop. The whole body stands still, so its duration changes no order."""
        if not self.is_current:
            self.refuse(OTHER_LOOP)
        if self._ending is None:
            self._to_worker.put(operation)
            if (outcome := self._to_body.get()) is not None:
                result: T = outcome.result()
                return result
        raise Suspended

    def refuse(self, activity: str) -> NoReturn:
        """Stop the run, because the workflow does *activity*."""
        self.stop_run(activity)
        unwind()

    def stop_run(self, activity: str) -> None:
        """Like ``refuse``, but raise nothing."""
        if self._ending is None:
            advice = "The run continues once a worker has the corrected code"
            self._attempt.refuse(ReplayMismatch(f"the workflow {activity}. {advice}"))

    def check_error(self, error: BaseException | None) -> None:
        """Stop the run if *error* shows that the body has tried to reach another event loop."""
        for each in () if error is None else leaves(error):
            if isinstance(each, huton.WrongThread):
                self.stop_run(OTHER_LOOP)
            for message, activity in MISUSES.items() if type(each) in (RuntimeError, AttributeError) else ():
                if message in str(each):
                    self.stop_run(activity)

    def _serve(self, main: Coroutine[Any, Any, T], task: Future[asyncio.Task[T]]) -> None:
        asyncio._set_running_loop(self)
        sys.set_asyncgen_hooks(None, self._close_generator)
        try:
            task.set_result(self.create_task(main))
            self._to_body.get()
            while not self._is_ending():
                self._run_callbacks()
                if not self._is_ending() and (self._attempt.is_over or not self._resume()):
                    self._to_worker.put(None)
                    self._to_body.get()
            for _ in range(UNWINDS_MAX):
                for each in list(self._tasks):
                    each.cancel()
                self._run_callbacks()
        finally:
            asyncio._set_running_loop(None)
            self._to_worker.put(None)

    def _is_ending(self) -> bool:
        return self._ending is not None

    def _run_callbacks(self) -> None:
        ending = self._ending
        for _ in range(CALLBACKS_MAX):
            if not self._ready or (ending is None and (self._ending or self._attempt.refusal)):
                return
            handle, context, callback, args = self._ready.popleft()
            try:
                if not handle.cancelled():
                    context.run(callback, *args)
            except (Suspended, SystemExit, KeyboardInterrupt):  # A task keeps the last two as its outcome.
                pass
            except (Exception, asyncio.CancelledError) as error:
                self.call_exception_handler({"message": "a callback has failed", "exception": error})
        self.stop_run(POLLING)

    def _close_generator(self, generator: Any) -> None:
        if self.is_current:  # The garbage collector can call this in any thread.
            self.create_task(generator.aclose())

    # ------------------------------------------------------------------ asyncio's interface

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]  # any arguments
        handle = asyncio.Handle(callback, args, self, context := copy_context() if context is None else context)
        if asyncio._get_running_loop() is not self:
            self.stop_run(OTHER_LOOP)  # An error would hit a step, or a thread of another library.
        self._ready.append((handle, context, callback, args))
        return handle

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]  # any arguments
        self.stop_run(THREAD)
        return asyncio.Handle(callback, args, self, context)

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(next(self._future_numbers), loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        if not asyncio.iscoroutine(coro):
            raise TypeError(f"a coroutine was expected, got {coro!r}")
        self._tasks[task := _Task(next(self._task_numbers), _Guarded(self, coro), loop=self, **options)] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if error is not None and any(isinstance(each, Exception) for each in leaves(error)):
            self._attempt.logger.error("%s: %s", self._attempt, context["message"], exc_info=error)

    def get_debug(self) -> bool:
        return False

    def get_task_factory(self) -> None:
        return None

    def is_closed(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True


def _refusing(method: str) -> Callable[..., NoReturn]:
    known = {"time": TIMER, "call_at": TIMER, "call_later": TIMER, "run_in_executor": THREAD}
    activity = known.get(method, f"does I/O outside a step (loop.{method}): move that call into context.step")
    return lambda loop, *_args, **_kwargs: loop.refuse(activity)


for _method in vars(asyncio.AbstractEventLoop).keys() - vars(BodyLoop).keys():
    if not _method.startswith("_"):
        setattr(BodyLoop, _method, _refusing(_method))


class _Numbered:
    """``asyncio.wait`` and task groups keep futures in sets, whose order must be the same in each replay."""

    def __init__(self, number: int, *args: Any, **options: Any) -> None:
        self._number = number
        super().__init__(*args, **options)

    def __hash__(self) -> int:
        return self._number


class _Future(_Numbered, asyncio.Future[Any]):
    pass


class _Task(_Numbered, asyncio.Task[Any]):
    """``as_completed`` starts coroutines in the order of their addresses. It asks only existing tasks for a loop."""

    _was_asked = False

    def get_loop(self) -> asyncio.AbstractEventLoop:
        self._was_asked = True
        return super().get_loop()

    def add_done_callback(self, callback: Any, /, *, context: Context | None = None) -> None:
        is_unordered = "ascompleted" in getattr(callback, "__qualname__", "").lower().replace("_", "")
        if is_unordered and not self._was_asked and getattr(self.get_coro(), "__qualname__", "") not in BARE_STEPS:
            cast("BodyLoop", self.get_loop()).refuse(UNORDERED)
        super().add_done_callback(callback, context=copy_context() if context is None else context)


class _Guarded(Coroutine[Any, Any, Any]):
    """The *coroutine* of a task. It may await only what belongs to *loop*."""

    def __init__(self, loop: BodyLoop, coroutine: Any) -> None:
        self._loop: Final = loop
        self._coroutine: Final = coroutine

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)

    def __await__(self) -> Generator[Any, None, Any]:
        raise RuntimeError("the coroutine belongs to a task")

    def send(self, value: Any, /) -> Any:
        return self._step(self._coroutine.send, value)

    def throw(self, error: Any, /, *_: Any) -> Any:
        # A suspension must not look like a cancellation, nor like a failure of another branch.
        is_suspended = self._loop._ending is Suspended and not isinstance(error, GeneratorExit)
        return self._step(self._coroutine.throw, Suspended() if is_suspended else error)

    def close(self) -> None:
        self._coroutine.close()

    def _step(self, resume: Callable[[Any], Any], value: object) -> Any:
        loop, attempt = self._loop, self._loop._attempt
        try:
            awaited = resume(value)
            if awaited is not None and not (asyncio.isfuture(awaited) and awaited.get_loop() is loop):
                loop.stop_run(OTHER_LOOP if asyncio.isfuture(awaited) else TRIO_CALL)
                with suppress(StopIteration):
                    self._coroutine.throw(Suspended())
                raise Suspended
        except StopIteration:
            raise
        except BaseException as error:
            loop.check_error(error)
            if attempt.refusal is not None and attempt.refusal.__traceback__ is None and loop._ending is None:
                attempt.refusal.__traceback__ = error.__traceback__  # This shows the line to correct.
            raise
        return awaited
