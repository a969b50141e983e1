"""Futures and asyncio tasks that tell their simulated process whether any code has received their error.

asyncio reports such an error only when the garbage collector finds the task, and a thread pool never does.

Their hashes are serial numbers, because the standard library iterates over sets of them.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from itertools import count
from typing import Any

from huton._runtime.backend.simulation_hook import ErrorWatcher, simulated_process


def _own_watcher() -> ErrorWatcher | None:
    process = simulated_process.get()
    return None if process is None else process.errors


def _serial_numbers() -> count[int]:
    return count()


class _Watched:
    """A mixin for the futures of both ``asyncio`` and ``concurrent.futures``."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._watcher = _own_watcher()
        self._is_reported = False
        process = simulated_process.get()
        self._number = object.__hash__(self) if process is None else next(process.local(_serial_numbers))
        super().__init__(*args, **kwargs)

    def __hash__(self) -> int:
        return self._number

    @property
    def _base(self) -> Any:
        return super()

    def _report(self) -> BaseException | None:
        """Return the future's error, if it has one. Report it the first time."""
        error: BaseException | None = None
        if self._base.done() and not self._base.cancelled():
            error = self._base.exception()
        if error is not None and not self._is_reported:
            self._is_reported = True
            if self._watcher is not None:
                self._watcher.on_stored(error)
        return error

    def _receive(self, *, is_raised: bool) -> None:
        if (error := self._report()) is not None and self._watcher is not None:
            self._watcher.on_received(error, is_raised=is_raised)

    def set_exception(self, exception: Any) -> None:
        self._base.set_exception(exception)
        self._report()

    def result(self, *args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        try:
            return self._base.result(*args, **kwargs)
        finally:
            self._receive(is_raised=True)

    def exception(self, *args: Any, **kwargs: Any) -> Any:
        error = self._base.exception(*args, **kwargs)
        self._receive(is_raised=False)
        return error


class WatchedFuture(_Watched, concurrent.futures.Future[Any]):
    """The future of a job in a simulated thread pool."""

    def cancel(self) -> bool:
        self._receive(is_raised=False)  # ``Executor.map`` raises the first error, and cancels the other jobs.
        return super().cancel()


def watch_submission(
    submit: Callable[..., concurrent.futures.Future[Any]], thread: object, /, *args: Any, **kwargs: Any
) -> WatchedFuture:
    """Call *submit*, and return a watched future that mirrors the future which it returns."""
    source, watched = submit(*args, **kwargs), WatchedFuture()

    def copy_outcome(_: object) -> None:
        if source.cancelled():
            watched.cancel()
        if not watched.set_running_or_notify_cancel():
            return
        if (error := source.exception()) is not None:
            watched.set_exception(error)
        else:
            watched.set_result(source.result())

    watched.add_done_callback(lambda _: source.cancel())
    source.add_done_callback(copy_outcome)
    return watched


class _AsyncioFuture(_Watched, asyncio.Future[Any]):
    def __await__(self) -> Generator[Any, None, Any]:
        self._receive(is_raised=True)  # asyncio calls ``result`` only if it has to wait.
        return super().__await__()


class _AsyncioTask(_Watched, asyncio.Task[Any]):
    def __await__(self) -> Generator[Any, None, Any]:
        self._receive(is_raised=True)
        return super().__await__()


def _create_task(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
    task = _AsyncioTask(coroutine, loop=loop, **options)
    task.add_done_callback(_AsyncioTask._report)
    return task


def as_completed(real: Callable[..., Any], thread: object, fs: Iterable[Any], **options: Any) -> Any:
    """Replace ``asyncio.as_completed``, which would start the coroutines *fs* in the order of their addresses."""
    loop = None
    with suppress(RuntimeError):
        loop = asyncio.get_running_loop()
    if loop is not None and not (asyncio.isfuture(fs) or asyncio.iscoroutine(fs)):
        fs = [asyncio.ensure_future(each) for each in dict.fromkeys(fs)]
    return real(fs, **options)


def all_tasks(real: Callable[..., Iterable[Any]], thread: object, /, *args: Any, **kwargs: Any) -> set[Any]:
    """Replace ``asyncio.all_tasks``, whose order would depend on the tasks of earlier runs."""
    return set(sorted(real(*args, **kwargs), key=hash))  # noqa: C414  # the order of insertion decides collisions


class WatchedLoop(asyncio.SelectorEventLoop):
    """An event loop that reports the errors of its tasks, futures and callbacks."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._watcher = _own_watcher()
        self.set_task_factory(_create_task)

    def create_future(self) -> asyncio.Future[Any]:
        return _AsyncioFuture(loop=self)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """A program's own handler receives the errors of callbacks, but must not hide their assertions."""
        error = context.get("exception")
        if "handle" in context and isinstance(error, AssertionError) and self._watcher is not None:
            self._watcher.on_dropped(error)
        super().call_exception_handler(context)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        if (error := context.get("exception")) is not None and self._watcher is not None:
            self._watcher.on_dropped(error)
        super().default_exception_handler(context)
