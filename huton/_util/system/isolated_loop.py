"""``IsolatedLoop``: an asyncio event loop without a clock, I/O or an executor, whose tasks run in a fixed order.

It is *at rest* exactly when its queue of callbacks is empty. It has a thread of its own, in which the asyncio or trio
loop of its *host* is out of reach. The two take turns: one blocks while the other runs, so they can share state without
locks.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, copy_context
from itertools import count
from queue import SimpleQueue
from typing import Any, ClassVar, Final, NoReturn, cast

CALLBACKS_MAX: Final = 1_000_000
"""Tasks that run this many callbacks without coming to rest are polling with ``sleep(0)``."""

UNWINDS_MAX: Final = 10
"""How often ``end`` cancels the remaining tasks."""

# Any, throughout this module: the results of tasks, and the arguments of callbacks.


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def is_isolated() -> bool:
    """Return whether the caller runs in an ``IsolatedLoop``."""
    return isinstance(running_loop(), IsolatedLoop)


class IsolatedLoop(asyncio.AbstractEventLoop, ABC):
    """A subclass says what follows a *misuse*, which is the name of a method that this loop lacks, or one of these.

    - "foreign loop": a task awaits a future of another loop, or another thread completes a future of this one.
    - "foreign await": a task awaits something that is no part of asyncio.
    - "polling": see ``CALLBACKS_MAX``.
    - "as_completed": that function has got coroutines, which it starts in the order of their addresses.
    - "unnumbered": a callback signals the end of a future that is neither a task nor from ``create_future``.

    Attributes:
        interruption: unwinds a task without looking like a cancellation.
        unordered: the names of the coroutines whose order does not matter.
        ending: what ``end`` raises in the tasks, once it has been called.
        errors: grows whenever a task fails, or is cancelled by code that handles an error.
        cancellations: grows whenever a task is cancelled.
    """

    interruption: ClassVar[type[BaseException]]
    unordered: ClassVar[tuple[str, ...]] = ()

    def __init__(self) -> None:
        self.ending: type[BaseException] | None = None
        self.errors = self.cancellations = 0
        self._tasks: Final[dict[_Task, None]] = {}
        self._task_numbers: Final = count()
        self._future_numbers: Final = count()
        self._watchers: Final[dict[int, object]] = {}  # By id, the callbacks that have got a future without a number.
        self._watches_unnumbered = False  # Whether one of those is running.
        self._ready: Final[deque[tuple[asyncio.Handle, Context, Callable[..., object], tuple[Any, ...]]]] = deque()
        self._to_loop: Final[SimpleQueue[Future[Any] | None]] = SimpleQueue()
        self._to_host: Final[SimpleQueue[Callable[[], Awaitable[Any]] | BaseException | None]] = SimpleQueue()
        self._has_ended: Final = threading.Event()

    # ------------------------------------------------------------------ for a subclass

    @abstractmethod
    def on_misuse(self, misuse: str) -> None:
        """Note *misuse*, in any thread. This must raise nothing."""

    @abstractmethod
    def on_error(self, error: BaseException) -> None:
        """Note that *error* is ending a task."""

    @abstractmethod
    def on_rest(self) -> bool:
        """Schedule further callbacks, or return False to end ``run``."""

    @abstractmethod
    def is_halted(self) -> bool:
        """Return whether no callback may run before ``end``."""

    @abstractmethod
    def refuse(self, misuse: str) -> NoReturn:
        """Note *misuse*, and unwind the calling task."""

    # ------------------------------------------------------------------ in the host

    def start[T](self, main: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Return the task for *main*, which begins in ``run``. Call ``end`` afterwards."""
        task = Future[asyncio.Task[T]]()
        arguments = (self._serve, main, task)
        threading.Thread(target=copy_context().run, args=arguments, name="huton-workflow", daemon=True).start()
        return task.result()

    async def run(self) -> None:
        """Run the tasks until they stay at rest."""
        self._to_loop.put(None)
        while (operation := self._to_host.get()) is not None:
            if isinstance(operation, BaseException):
                raise operation
            outcome = Future[Any]()
            try:
                outcome.set_result(await operation())
            except (Exception, self.interruption) as error:
                outcome.set_exception(error)
            self._to_loop.put(outcome)

    def end(self, error: type[BaseException], *, waits: bool = True) -> None:
        """Raise *error*, which is ``interruption`` or ``CancelledError``, in the remaining tasks. End the thread."""
        self.ending = error
        self._to_loop.put(None)
        if waits:
            self._has_ended.wait()

    # ------------------------------------------------------------------ in the loop

    @property
    def is_idle(self) -> bool:
        """Whether the loop would be at rest if the calling task waited."""
        return not self._ready and (task := asyncio.current_task()) is not None and not task.cancelling()

    @property
    def cancelled_at(self) -> int:
        """``cancellations`` after the latest one of the calling task, or of the task whose cleanup has started it."""
        if isinstance(task := asyncio.current_task(self), _Task):
            return task.cancelled_at
        # ``asyncio.Task(...)`` makes a task whose cancellation nothing counts, so it may have come just now.
        return self.cancellations + 1 if task is not None and task.cancelling() else 0

    def call_in_host[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Run *operation* in the host's loop. All tasks are paused, so its duration changes no order."""
        if self.ending is None:
            self._to_host.put(operation)
            if (outcome := self._to_loop.get()) is not None:
                result: T = outcome.result()
                return result
        raise self.interruption

    def _serve[T](self, main: Coroutine[Any, Any, T], task: Future[asyncio.Task[T]]) -> None:
        # asyncio exports this for the authors of event loops. Only its own loops, which have a clock and sockets, can
        # become the running loop without it.
        asyncio._set_running_loop(self)
        sys.set_asyncgen_hooks(None, self._close_generator)
        try:
            task.set_result(self.create_task(main))
            self._to_loop.get()
            while not self._is_ending():
                failure = None
                try:
                    self._run_callbacks(lambda: self._is_ending() or self.is_halted())
                    if self._is_ending() or self.on_rest():
                        continue
                except BaseException as error:
                    failure = error
                if not self._is_ending():
                    self._to_host.put(failure)
                    self._to_loop.get()
            for _ in range(UNWINDS_MAX):
                for each in list(self._tasks):
                    each.cancel()
                self._run_callbacks(lambda: False)
        finally:
            self._has_ended.set()

    def _is_ending(self) -> bool:
        return self.ending is not None

    def _run_callbacks(self, must_halt: Callable[[], bool]) -> None:
        for _ in range(CALLBACKS_MAX):
            if not self._ready or must_halt():
                return
            handle, context, callback, args = self._ready.popleft()
            self._watches_unnumbered = id(callback) in self._watchers
            try:
                if not handle.cancelled():
                    context.run(callback, *args)
            except self.interruption, SystemExit, KeyboardInterrupt:  # A task keeps the last two as its outcome.
                pass
            except (Exception, asyncio.CancelledError) as error:
                self.call_exception_handler({"message": "a callback has failed", "exception": error})
            self._watches_unnumbered = False
        self.on_misuse("polling")

    def _close_generator(self, generator: Any) -> None:
        if running_loop() is self:  # The garbage collector can call this in any thread.
            self.create_task(generator.aclose())

    # ------------------------------------------------------------------ asyncio's interface

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]  # any arguments
        handle = asyncio.Handle(callback, args, self, context := copy_context() if context is None else context)
        if running_loop() is not self:
            self.on_misuse("foreign loop")  # An error could end a thread of another library.
        is_wakeup = isinstance(getattr(callback, "__self__", None), asyncio.Task)
        if args and not is_wakeup and isinstance(args[0], asyncio.Future) and not isinstance(args[0], _Numbered):
            self._watchers[id(callback)] = callback
        self._ready.append((handle, context, callback, args))
        return handle

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]  # any arguments
        self.on_misuse("call_soon_threadsafe")
        return asyncio.Handle(callback, args, self, context)

    def create_future(self) -> asyncio.Future[Any]:
        return _Future(next(self._future_numbers), loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        if not asyncio.iscoroutine(coro):
            raise TypeError(f"a coroutine was expected, got {coro!r}")
        self._tasks[task := _Task(next(self._task_numbers), _Guarded(self, coro), loop=self, **options)] = None
        task.add_done_callback(self._tasks.pop)
        task.cancelled_at = self.cancelled_at
        return task

    def get_debug(self) -> bool:
        return False

    def get_task_factory(self) -> None:
        return None

    def is_closed(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True


def _refusing(method: str) -> Callable[..., NoReturn]:
    return lambda loop, *_args, **_kwargs: loop.refuse(method)


for _method in vars(asyncio.AbstractEventLoop).keys() - vars(IsolatedLoop).keys():
    if not _method.startswith("_"):
        setattr(IsolatedLoop, _method, _refusing(_method))


class _Numbered:
    """``asyncio.wait`` and task groups keep futures in sets, whose order must be the same in each replay."""

    def __init__(self, number: int, *args: Any, **options: Any) -> None:
        self._number = number
        super().__init__(*args, **options)

    def __hash__(self) -> int:
        return self._number


class _Future(_Numbered, asyncio.Future[Any]):
    """A future of the loop.

    ``asyncio.gather`` makes its own, which has no number. Its result may go to a task, or on to another future. But a
    callback that only signals its end, as that of ``asyncio.wait`` does, leaves it to a set whose order is arbitrary.
    """

    def set_result(self, result: Any, /) -> None:
        if result is None and (loop := cast("IsolatedLoop", self.get_loop()))._watches_unnumbered:
            loop.on_misuse("unnumbered")
        super().set_result(result)


class _Task(_Numbered, asyncio.Task[Any]):
    """A task of the loop."""

    cancelled_at = 0
    _was_asked = False

    def cancel(self, msg: Any = None) -> bool:
        loop = cast("IsolatedLoop", super().get_loop())
        if isinstance(sys.exception(), Exception):  # As in a task group whose own block has failed.
            loop.errors += 1
        self.cancelled_at = loop.cancellations = loop.cancellations + 1
        return super().cancel(msg)

    def get_loop(self) -> asyncio.AbstractEventLoop:
        self._was_asked = True
        return super().get_loop()

    def add_done_callback(self, callback: Any, /, *, context: Context | None = None) -> None:
        # ``as_completed`` starts coroutines in the order of their addresses, and asks only existing tasks for a loop.
        # Its calls are those of a correct program that adds one callback to a list of tasks, so only the name tells.
        is_unordered = "ascompleted" in getattr(callback, "__qualname__", "").lower().replace("_", "")
        if is_unordered and not self._was_asked:
            loop = cast("IsolatedLoop", self.get_loop())
            if getattr(self.get_coro(), "__qualname__", "") not in loop.unordered:
                loop.refuse("as_completed")
        super().add_done_callback(callback, context=copy_context() if context is None else context)


async def gather_or_cancel[T](awaitables: Iterable[Awaitable[T]]) -> list[T]:
    """Like ``asyncio.gather``, but before it raises an error, it cancels the other tasks and waits for their end."""
    if not (tasks := [_as_task(each) for each in awaitables]):
        return []
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
    finally:
        if [each for each in tasks if each.cancel()]:
            await asyncio.gather(*tasks, return_exceptions=True)
    return [each.result() for each in tasks if each in done]


def _as_task[T](awaitable: Awaitable[T]) -> asyncio.Task[T]:
    """Return a task of the running loop for *awaitable*. Unlike other futures, it has a fixed place in a set."""

    async def relay() -> T:
        return await awaitable

    if isinstance(awaitable, _Task):
        return awaitable
    return asyncio.create_task(awaitable if asyncio.iscoroutine(awaitable) else relay())


class _Guarded:
    """The *coroutine* of a task. It may await only what belongs to *loop*."""

    def __init__(self, loop: IsolatedLoop, coroutine: Any) -> None:
        self._loop: Final = loop
        self._coroutine: Final = coroutine

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)

    def __await__(self) -> Generator[Any, None, Any]:
        raise RuntimeError("the coroutine belongs to a task")

    def send(self, value: Any, /) -> Any:
        return self._step(self._coroutine.send, value)

    def throw(self, error: Any, /, *_: Any) -> Any:
        interruption = self._loop.interruption  # It also replaces the errors of the tasks that this one awaits.
        is_interrupted = self._loop.ending is interruption and not isinstance(error, GeneratorExit)
        return self._step(self._coroutine.throw, interruption() if is_interrupted else error)

    def close(self) -> None:
        self._coroutine.close()

    def _step(self, resume: Callable[[Any], Any], value: object) -> Any:
        loop = self._loop
        try:
            awaited = resume(value)
            if awaited is not None and not (asyncio.isfuture(awaited) and awaited.get_loop() is loop):
                loop.on_misuse("foreign loop" if asyncio.isfuture(awaited) else "foreign await")
                with suppress(StopIteration):
                    self._coroutine.throw(loop.interruption())
                raise loop.interruption
        except StopIteration:
            raise
        except BaseException as error:
            loop.on_error(error)
            if isinstance(error, Exception):
                loop.errors += 1
            raise
        return awaited
