"""Call the hooks of a ``Tasks`` object."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import (
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import Any, Final

import attrs
import trio

import huton
from huton._runtime.runs.records import Call, evolve
from huton._util.system.annotations import signature_of
from huton.tasks._calls.attempt import Attempt, current_attempt, log, running_step
from huton.tasks._calls.connection import Hooks
from huton.tasks._calls.functions import context_changes, is_in_event_loop
from huton.tasks._calls.functions import is_async as is_async_function
from huton.tasks._calls.loops import Loop, drive, shared_loop
from huton.tasks._calls.runtimes import BLOCKING, TRIO, current_runtime
from huton.tasks._calls.supervisor import POLL_S, Supervisor
from huton.tasks._calls.unwinding import Suspended
from huton.tasks.errors import TaskTimeout

__all__ = ["FailedRun", "StepHooks", "check_hook", "failure_task", "lifespan", "split", "with_headers", "wrap"]


type Hook = Callable[..., Any]
type _Inner = Callable[[], AbstractContextManager[object]]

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


# ---------------------------------------------------------------------- around a try or a step


def around_replays[F: Callable[..., Any]](hook: F) -> F:
    """Let the ``around`` *hook* surround each whole try of a workflow too. It must hold nothing that a step needs."""
    vars(hook)["is_around_replays"] = True
    return hook


def split(hooks: Sequence[Hook], is_workflow: bool) -> tuple[list[Hook], list[Hook]]:
    """Return the ``around`` *hooks* for a try, and those for each step."""
    for_steps = [each for each in hooks if is_workflow and not hasattr(each, "is_around_replays")]
    return [each for each in hooks if each not in for_steps], for_steps


def wrap(hooks: Sequence[Hook], attempt: Attempt, call: Callable[[], Any], is_async: bool) -> Callable[[], Any]:
    """Return *call*, the function of a try, within the generators *hooks*. The first is the outermost."""
    if not hooks:
        return call
    enter = partial(_await_within if is_async else _call_within, attempt=attempt)
    return partial(enter, hooks, call, partial(_reporting, attempt))


class StepHooks:
    """The *hooks* of the steps in one replay. *loop* is the worker's if the workflow is async.

    Hooks always start from the context variables that the replay began with, so they never see their own. A step gets
    what they set, and then what the body has set.
    """

    def __init__(self, hooks: Sequence[Hook], attempt: Attempt, loop: Loop | None = None) -> None:
        self._hooks: Final = hooks
        self._attempt: Final = attempt
        self._loop: Final = loop
        self._outside: Final = copy_context()
        self._body = self._outside

    async def prepare_body(self) -> StepHooks:
        """Enter and leave the hooks, and give the caller the context variables as they were at the ``yield``."""
        context, attempt = self._outside.copy(), self._attempt
        context.run(running_step.set, "")  # What a hook enqueues is no step of the workflow.
        before = context.copy()

        async def capture() -> Context:
            return copy_context()

        if self._loop is None:
            inside = context.run(_call_within, self._hooks, copy_context, nullcontext, attempt)
        else:
            inside = await drive(_await_within(self._hooks, capture, nullcontext, attempt), context.run)
        for variable, value in context_changes(before, inside):
            variable.set(value)
        self._body = copy_context()
        return self

    def around(self, function: Callable[[], Any], *, may_await: bool) -> HookedStep:
        """Return the step whose tries each call *function* within the hooks."""

        def call() -> Any:
            context, inner = self._prepare(step)
            loop = None if is_in_event_loop() else self._loop
            value = context.run(_call_within, self._hooks, function, inner, self._attempt, loop)
            return await_result(lambda: value) if may_await and inspect.isawaitable(value) else value

        async def await_result(start: Callable[[], Awaitable[Any]] = function) -> Any:
            context, inner = self._prepare(step)
            return await drive(_await_within(self._hooks, start, inner, self._attempt), context.run)

        step = HookedStep(await_result if may_await and inspect.iscoroutinefunction(function) else call)
        return step

    def call_in_transaction(self, function: Callable[[], Any]) -> Any:
        """Call *function* within the plain hooks. Async ones cannot wait here, so it gets their variables instead."""
        context, inner = self._prepare(HookedStep(function))
        return context.run(_call_within, self._hooks, function, inner, self._attempt)

    def _prepare(self, step: HookedStep) -> tuple[Context, _Inner]:
        """Return the context for the hooks of the calling *step*, and what surrounds its function within them."""
        changes, context = context_changes(self._body, copy_context()), self._outside.copy()
        context.run(running_step.set, running_step.get())

        @contextmanager
        def inner() -> Iterator[None]:
            fresh = dict(context_changes(self._outside, copy_context()))  # A skipped async hook has set nothing.
            skipped = [each for each in context_changes(self._outside, self._body) if each[0] not in fresh]
            with _setting([*skipped, *changes]):
                yield
            if step.is_abandoned:
                raise TaskTimeout("the step exceeded its time limit")

        return context, inner


@attrs.define
class HookedStep:
    """The *function* of a step, within its hooks. If it *is_abandoned*, nothing saves the result of a running call."""

    function: Callable[[], Any]
    is_abandoned: bool = False


def _call_within(
    hooks: Sequence[Hook], call: Callable[[], Any], inner: _Inner, attempt: Attempt, loop: Loop | None = None
) -> Any:
    """Call *call* within *hooks* and then *inner*. Async hooks run in *loop*, and are skipped without one."""
    ending = _Ending()
    with ExitStack() as stack:
        for hook in hooks:
            if not inspect.isasyncgenfunction(hook):
                ending.enter(stack, contextmanager(hook)(attempt.run))
            elif loop is not None:
                ending.enter(stack, _held_in(loop, hook, attempt))
        stack.enter_context(inner())
        ending.result = call()
    return ending.result


async def _await_within(
    hooks: Sequence[Hook], call: Callable[[], Awaitable[Any]], inner: _Inner, attempt: Attempt
) -> Any:
    ending = _Ending()
    async with AsyncExitStack() as stack:
        for hook in hooks:
            if inspect.isasyncgenfunction(hook):
                stack.push(ending.raise_again)
                await stack.enter_async_context(asynccontextmanager(hook)(attempt.run))
                stack.push(ending.note)
            else:
                ending.enter(stack, contextmanager(hook)(attempt.run))
        stack.enter_context(inner())
        ending.result = await call()
    return ending.result


class _Ending:
    """How a function within hooks has ended. A hook can replace an error, but cannot suppress it."""

    def __init__(self) -> None:
        self.result: Any = None
        self._error: BaseException | None = None

    def enter(self, stack: ExitStack | AsyncExitStack, hook: AbstractContextManager[object]) -> None:
        stack.push(self.raise_again)
        stack.enter_context(hook)
        stack.push(self.note)

    def note(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self._error = error

    def raise_again(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if error is None and self._error is not None:
            raise self._error


@contextmanager
def _held_in(loop: Loop, hook: Hook, attempt: Attempt) -> Iterator[None]:
    """Run the async *hook* in a task of *loop*, around a block of the calling thread."""
    entered, ended, before = Future[Context](), Future[None](), copy_context()

    async def hold() -> None:
        async with asynccontextmanager(hook)(attempt.run):
            entered.set_result(copy_context())
            await loop.runtime.event_of(ended).wait()
            ended.result()

    event = BLOCKING.event_of(entered, held := loop.submit(hold).future)
    while not event.wait(POLL_S):
        if attempt.is_over and held.cancel():  # The loop may have ended.
            raise Suspended
    if not entered.done():
        held.result()
    try:
        with _setting(context_changes(before, entered.result())):
            yield
    except BaseException as error:
        ended.set_exception(error)
    else:
        ended.set_result(None)
    held.result()


@contextmanager
def _setting(changes: Sequence[tuple[ContextVar[Any], Any]]) -> Iterator[None]:
    with ExitStack() as stack:
        for variable, value in changes:
            stack.callback(variable.reset, variable.set(value))
        yield


@contextmanager
def _reporting(attempt: Attempt) -> Iterator[None]:
    """Show the hooks how a try has really ended, whatever its function has raised since."""
    cause = None
    try:
        yield
    except BaseException as error:
        if isinstance(error, TaskTimeout | GeneratorExit | KeyboardInterrupt):
            raise
        if not attempt.is_timed_out and not attempt.waits:
            raise
        cause = error
    if attempt.is_timed_out:
        raise TaskTimeout("the task exceeded its time limit") from cause
    if attempt.refusal is not None:
        raise attempt.refusal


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
