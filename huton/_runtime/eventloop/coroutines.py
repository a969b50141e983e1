"""Coroutines that are resumed directly by callbacks, without a trio task.

With a trio task for each of a thousand connections, every request would wake several tasks, which is slow. The
coroutines here instead await a ``CallbackFuture``, whose callback resumes them. The simulator runs the same coroutines
on virtual time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Sequence
from functools import partial
from typing import Any, Final


class CallbackFuture[T]:
    """An awaitable that is completed by a callback.

    Args:
        start: called once per await, with a callback that takes the result or an exception to raise.
    """

    __slots__ = ("start",)

    def __init__(self, start: Callable[[Callable[[T | Exception], None]], object]) -> None:
        self.start: Final = start

    def __await__(self) -> Generator[CallbackFuture[T], T | Exception, T]:
        return _unwrap((yield self))


class InTask[T]:
    """An awaitable that runs *work* in a trio task and returns its result.

    The node's I/O loop (the reactor) runs coroutines without a trio task, so they cannot await trio functions directly.
    They await this object instead. It works only in coroutines that ``Reactor.run_coroutine`` started.
    """

    __slots__ = ("work",)

    def __init__(self, work: Callable[[], Awaitable[T]]) -> None:
        self.work: Final = work

    def __await__(self) -> Generator[InTask[T], T | Exception, T]:
        return _unwrap((yield self))


def _unwrap[T](result: T | Exception) -> T:
    """Return or raise *result*. Throwing into a compiled coroutine instead causes a DeprecationWarning."""
    if not isinstance(result, Exception):
        return result
    try:
        raise result
    finally:
        del result  # Avoid a reference cycle through the traceback.


class Coroutine[T]:
    """Runs one coroutine without a trio task. Callbacks resume the coroutine when its awaited result is ready.

    Args:
        work: the coroutine object.
        on_done: receives its return value.
        on_error: receives its exception. If None, the exception propagates to the caller of ``resume``.
        run_in_task: called when the coroutine awaits an ``InTask``, a request to run a function in a real trio task. It
            receives the ``InTask`` and a callback for the function's result.
    """

    __slots__ = ("_generator", "_on_done", "_on_error", "_run_in_task")

    def __init__(
        self,
        work: Awaitable[T],
        on_done: Callable[[T], object],
        on_error: Callable[[Exception], object] | None = None,
        run_in_task: Callable[[InTask[Any], Callable[[Any], None]], object] | None = None,
    ) -> None:
        # Any: each await has its own result type.
        self._generator: Generator[CallbackFuture[Any] | InTask[Any], Any, T] | None = work.__await__()
        self._on_done = on_done
        self._on_error = on_error
        self._run_in_task = run_in_task

    def resume(self, result: Any = None) -> None:
        """Run the coroutine to its next await. The current one returns *result*, or raises it if it is an exception."""
        generator = self._generator
        if generator is None:
            return  # The coroutine was stopped while it waited.
        try:
            awaited = generator.send(result)
        except StopIteration as stop:
            self._generator = None
            self._on_done(stop.value)
        except Exception as error:
            self._generator = None
            if self._on_error is None:
                raise
            self._on_error(error)
        else:
            if isinstance(awaited, CallbackFuture):
                awaited.start(self.resume)
            elif self._run_in_task is not None:
                self._run_in_task(awaited, self.resume)
            else:
                self.resume(RuntimeError("cannot await InTask: this coroutine has no task"))

    def stop(self) -> None:
        """Close the coroutine. Later calls to ``resume`` do nothing."""
        generator, self._generator = self._generator, None
        if generator is not None:
            generator.close()


def start_coroutine[T](work: Awaitable[T], on_done: Callable[[T], object]) -> Coroutine[T]:
    """Run the coroutine *work* until it first suspends, and return the object that can stop it.

    From then on, callbacks resume the coroutine. When it finishes, *on_done* receives its return value.
    """
    coroutine = Coroutine(work, on_done)
    coroutine.resume()
    return coroutine


def call_when_done(work: Awaitable[Any], on_done: Callable[[Any], None]) -> None:
    """Start *work* like ``start_coroutine``, and call *on_done* with its return value or its exception."""
    if isinstance(work, CallbackFuture):
        work.start(on_done)
    else:
        Coroutine(work, on_done, on_done).resume()


def append_and_call[T](results: list[T], wake: Callable[[], object], result: T) -> None:
    """Append *result* to *results*, and call *wake*. With ``partial``, this is a callback that wakes a trio task."""
    results.append(result)
    wake()


async def gather_in_order(functions: Sequence[Callable[[], Awaitable[None]]]) -> None:
    """Run *functions* concurrently, and wait until all of them have finished.

    The functions start in order: each starts when the previous function first suspends. If any of them fail, the first
    error is raised after all have finished.
    """
    await CallbackFuture[None](partial(_start_all, functions))


def _start_all(functions: Sequence[Callable[[], Awaitable[None]]], resume: Callable[[Exception | None], None]) -> None:
    on_done = _Gathering(len(functions), resume).on_done
    for function in functions:
        Coroutine(function(), on_done, on_done).resume()


class _Gathering:
    """Calls *resume* with the first error, if any, once *count* coroutines have finished."""

    def __init__(self, count: int, resume: Callable[[Exception | None], None]) -> None:
        self._remaining = count
        self._resume = resume
        self._first_error: Exception | None = None

    def on_done(self, error: Exception | None) -> None:
        if self._first_error is None:
            self._first_error = error
        self._remaining -= 1
        if not self._remaining:
            self._resume(self._first_error)
