"""Call the hooks of a ``Tasks`` object."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, Final

import attrs
import trio

import huton
from huton._runtime.runs.records import Call, evolve
from huton._util.exception_groups import leaves
from huton._util.system.annotations import signature_of
from huton.tasks._calls.attempt import Attempt, current_attempt, log
from huton.tasks._calls.connection import Hooks
from huton.tasks._calls.functions import is_async as is_async_function
from huton.tasks._calls.loops import shared_loop
from huton.tasks._calls.runtimes import TRIO, current_runtime
from huton.tasks._calls.supervisor import Supervisor
from huton.tasks._calls.unwinding import Suspended
from huton.tasks.errors import TaskTimeout

__all__ = ["FailedRun", "check_hook", "failure_task", "lifespan", "with_headers", "wrap"]

HEADERS_CHARACTERS_MAX: Final = 16_384

# Any, throughout this module: the hooks, and the results of tasks.


@attrs.frozen
class FailedRun:
    """The argument of a hook of ``Tasks.on_failure``. It has the attributes of ``TaskFailed``, and these.

    Attributes:
        id: the id of the run, for ``Tasks.run``.
        task: the name of its task.
    """

    id: str
    task: str
    error_type: str
    traceback: str


def check_hook(kind: str, hook: Any, *parameters: str) -> None:
    """Raise ``InvalidRequest`` unless the decorator *kind* can call *hook* with *parameters*."""
    is_generator = inspect.isgeneratorfunction(hook) or inspect.isasyncgenfunction(hook)
    expected = {"around": "a generator function", "on_enqueue": "a plain function"}.get(kind, "a function")
    if not callable(hook) or is_generator != (kind == "around") or (kind == "on_enqueue" and is_async_function(hook)):
        raise huton.InvalidRequest(f"{kind} expected {expected}, got {hook!r:.80}")
    with suppress(ValueError):  # Some built-in functions have no signature.
        try:
            signature_of(hook, follow_wrapped=False).bind(*parameters)
        except TypeError as error:
            raise huton.InvalidRequest(f"{kind} calls its hook as hook({', '.join(parameters)}): {error}") from None


def failure_task(hook: Callable[[FailedRun], Any]) -> Callable[..., Any]:
    """Return the function of the task that ``RunStore.finish`` enqueues for *hook*."""

    def call(*fields: str) -> None:
        hook(FailedRun(*fields))

    async def await_hook(*fields: str) -> None:
        await hook(FailedRun(*fields))

    return await_hook if is_async_function(hook) else call


def with_headers(hooks: Hooks, call: Call) -> Call:
    """Return *call* with the headers of the calling task, and those that the hooks add."""
    attempt = current_attempt.get()
    headers: dict[Any, Any] = dict(attempt.run.headers) if attempt is not None and attempt.run is not None else {}
    for hook in hooks.on_enqueue:
        hook(call.name, headers)
    if not headers:
        return call
    for name, value in headers.items():
        if not isinstance(name, str) or not isinstance(value, str):
            raise huton.InvalidRequest(f"the header {name!r:.50} is a {type(value).__name__}: expected str for both")
    if (size := sum(map(len, (*headers, *headers.values())))) > HEADERS_CHARACTERS_MAX:
        raise huton.InvalidRequest(f"expected headers of at most {HEADERS_CHARACTERS_MAX:,} characters, got {size:,}")
    return evolve(call, headers=headers)


# ---------------------------------------------------------------------- around a try


def wrap(
    hooks: Sequence[Callable[..., Any]], attempt: Attempt, call: Callable[[], Any], is_async: bool
) -> Callable[[], Any]:
    """Return *call* within the generators *hooks*. The first is the outermost."""
    for hook in reversed(hooks):
        if is_async:
            call = partial(_await_within, hook, attempt, call)
        elif not inspect.isasyncgenfunction(hook):
            call = partial(_call_within, hook, attempt, call)
    return call


def _call_within(hook: Callable[..., Any], attempt: Attempt, call: Callable[[], Any]) -> Any:
    with _Try(attempt) as it, contextmanager(hook)(attempt.run), it.function():
        it.result = call()
    return it.result


async def _await_within(hook: Callable[..., Any], attempt: Attempt, call: Callable[[], Awaitable[Any]]) -> Any:
    with _Try(attempt) as it:
        if inspect.isasyncgenfunction(hook):
            async with asynccontextmanager(hook)(attempt.run):
                with it.function():
                    it.result = await call()
        else:
            with contextmanager(hook)(attempt.run), it.function():
                it.result = await call()
    return it.result


class _Try:
    """Surrounds a hook. It hides a workflow's wait from the hook, and raises an error that the hook has swallowed."""

    def __init__(self, attempt: Attempt) -> None:
        self.result: Any = None
        self._attempt: Final = attempt
        self._enqueue_once: Final = attempt.enqueue_once
        self._error: BaseException | None = None

    def __enter__(self) -> _Try:
        self._attempt.enqueue_once = None  # What a hook enqueues is no step of the workflow.
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Exception) and self._attempt.waits:
            self._attempt.refusal = error
        if error is None and self._error is not None:
            raise self._error

    @contextmanager
    def function(self) -> Iterator[None]:
        """Surround the task's function."""
        self._attempt.enqueue_once = self._enqueue_once
        try:
            with _raising_timeout(self._attempt):
                yield
        except BaseException as error:
            self._error, attempt = error, self._attempt
            is_waiting = attempt.waits and attempt.refusal is None and not attempt.is_timed_out
            if not is_waiting and not all(isinstance(each, Suspended) for each in leaves(error)):
                raise
        finally:
            self._attempt.enqueue_once = None


@contextmanager
def _raising_timeout(attempt: Attempt) -> Iterator[None]:
    """Raise ``TaskTimeout`` if the try has failed with it, however the function has ended since."""
    cause = None
    try:
        yield
    except BaseException as error:
        if not attempt.is_timed_out or isinstance(error, TaskTimeout | GeneratorExit | KeyboardInterrupt):
            raise
        cause = error
    if attempt.is_timed_out:
        raise TaskTimeout("the task exceeded its time limit") from cause


# ---------------------------------------------------------------------- around a worker


@contextmanager
def lifespan(hooks: Hooks, supervisor: Supervisor) -> Iterator[None]:
    """Call the hooks for the start and the stop of a process that runs tasks. Both block the thread."""

    def call(hook: Callable[[], Any]) -> None:
        if is_async_function(hook):
            (supervisor.loop or shared_loop(supervisor.library)).call(partial(_shielded, hook))
        else:
            hook()

    for hook in hooks.on_start:
        call(hook)
    try:
        yield
    finally:
        supervisor.threads.close()
        for hook in reversed(hooks.on_stop):
            try:
                call(hook)
            except Exception:
                log.exception("a hook has failed at the worker's stop")


async def _shielded(hook: Callable[[], Awaitable[object]]) -> None:
    if current_runtime() is TRIO:
        with trio.CancelScope(shield=True):  # A cancelled worker also stops.
            await hook()
    else:
        await hook()
