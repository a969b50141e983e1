"""Check unfinished runs against the current code, for ``huton tasks replay``.

A *dry run* replays a workflow with its real context. It calls no step, and each branch ends at its first step that is
not saved. The code between the steps does run. Of the hooks, only those of ``around`` do, as before any replay.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from typing import Any, Final, Literal, NoReturn

import attrs

import huton
from huton._runtime.runs.records import UNFINISHED, Call, State, index_prefix, is_replay_log, is_timeout, refusal_name
from huton._util.exception_groups import leaves
from huton.tasks._calls.attempt import Attempt, current_attempt
from huton.tasks._calls.loops import start_alone
from huton.tasks._calls.runtimes import BLOCKING, AsyncRuntime, Runtime, complete, start_thread
from huton.tasks._worker.registered import RegisteredTasks, current_run
from huton.tasks._workflows.history import History
from huton.tasks._workflows.steps import BaseContext
from huton.tasks.app import Tasks
from huton.tasks.context import AsyncContext, Context
from huton.tasks.errors import Retry
from huton.tasks.hooks import Hook, split
from huton.tasks.task import Task

PAGE_RUNS: Final = 500

HUNG_MAX: Final = 3
"""After this many replays of one task have exceeded the time limit, its other runs are skipped. Each keeps a thread."""

_silent: Final = logging.Logger(__name__, logging.CRITICAL)  # noqa: LOG001  # no configuration may enable it

Verdict = Literal["same", "new step", "unused records", "unchecked", "broken"]

# Any, throughout this module: the arguments and results of tasks.


@attrs.frozen
class Finding:
    """What the current code would do to a run of *task*.

    Attributes:
        names: the steps, waits or timeouts that differ. For "unchecked", the task comes first. An unread event lists
            nothing, because unchanged code must pass.
        reason: why the run is broken or unchecked.
    """

    task: str
    verdict: Verdict
    names: tuple[str, ...] = ()
    reason: str = ""


class _DryAttempt(Attempt):
    async def commit(self, *_args: object, **_kwargs: object) -> NoReturn:
        raise huton.ReadOnly("a dry run writes nothing")

    async def update(self, runtime: Runtime, **fields: Any) -> None:
        """Ignore a report of progress."""


class Replayer:
    """Makes dry runs of *tasks*, each for at most *timeout* seconds. Async workflows run on *library*."""

    def __init__(self, tasks: Tasks, library: AsyncRuntime, timeout: float) -> None:
        self._connection: Final = tasks._connection
        self._application: Final = RegisteredTasks(tasks._connection, tasks.registered, library)
        self._timeout: Final = timeout
        self._hung: Final = Counter[str]()

    def unfinished(self) -> Iterator[str]:
        """Yield the id of each unfinished run once, the oldest first."""
        bucket, start = self._connection.node().bucket(self._connection.bucket), ""
        while True:
            keys: set[str] = set()
            for prefix in map(index_prefix, UNFINISHED * 2):  # A run can change its status between two scans.
                entries = bucket.scan(prefix, start=prefix + start, limit=PAGE_RUNS)
                keys.update(entry.key.decode().removeprefix(prefix) for entry in entries)
            page = sorted(keys)[:PAGE_RUNS]
            yield from (key.partition("/")[2] for key in page)
            if len(page) < PAGE_RUNS:
                return
            start = page[-1] + "\0"

    def check(self, run_id: str, task_name: str | None = None) -> Finding | None:
        """Return None if the run is missing or finished, or belongs to another task than *task_name*."""
        history, name = History(complete(self._connection.records(BLOCKING, run_id))), "-"
        try:
            if (state := history.state()) is None or state.is_finished:
                return None
            call = Call.decode(history.records["call", ""][1]).join()
            if task_name not in (None, name := call.path):
                return None
            if self._application.queue_of(call) is None:
                return Finding(name, "broken", reason="the task is unknown, so workers would postpone the run")
            return self._replay(run_id, call, state, history, split(self._connection.hooks.around, True)[1])
        except (huton.InvalidRequest, KeyError, ValueError) as error:  # A value does not fit, or a record is damaged.
            return Finding(name, "broken", reason=_describe(error))

    def _replay(self, run_id: str, call: Call, state: State, history: History, hooks: Sequence[Hook]) -> Finding:
        task = self._application._task_of(call)
        args, kwargs = task._parameters.load(call.args, call.kwargs)
        if not task.is_workflow:
            return Finding(call.path, "same")
        token = huton.JobToken(state.queue.encode(), state.fence, state.job)
        attempt = _DryAttempt(self._connection, run_id, token, _silent, name=call.path, new_steps=[])
        attempt.tries_left, attempt.is_strict = state.tries - 1, task.options.strict
        attempt.run, attempt.is_guarded = current_run(attempt, call, state), bool(state.guarded)
        context = (AsyncContext if task.is_async else Context)(attempt, state, history, task.options.codec)
        body = partial(context._run, lambda it: task.function(it, *args, **kwargs), hooks)
        if (ending := copy_context().run(self._call, task, attempt, body)) is None:
            return Finding(task.name, "unchecked", (task.name,), f"its replay takes more than {self._timeout:g} s")
        if hooks and context._hooks is None and (error := ending.exception()):  # It may need a worker, or a write.
            bare = self._replay(run_id, call, state, history, ())
            reason = f"a hook raises {_describe(error)}. Without hooks: {bare.verdict} {bare.reason}".rstrip()
            return Finding(task.name, "unchecked", (task.name,) if bare.verdict == "broken" else bare.names, reason)
        return self._judge(task, context, state, ending)

    def _judge(self, task: Task[..., Any], context: BaseContext, state: State, ending: Future[Any]) -> Finding:
        attempt, history = context._attempt, context._history
        unreached, new = _unreached(context, state, history), attempt.new_steps
        if attempt.refusal is not None:
            if context._path.may_need_hook and self._connection.hooks.on_enqueue:
                reason = f"unless a hook of on_enqueue raises an error, it stops with {_describe(attempt.refusal)}"
                return Finding(task.name, "unchecked", (task.name,), reason)
            if not (new and unreached):  # Otherwise the step that did not run may be the reason.
                return Finding(task.name, "broken", reason=_describe(attempt.refusal))
        elif not attempt.waits and (error := ending.exception()) is not None:
            for each in leaves(error):
                if isinstance(each, huton.ReadOnly):
                    return Finding(task.name, "unchecked", (task.name,), "it writes to huton outside its steps")
                # A failed child or an expired timeout that the run has yet to see would fail it with any code.
                is_due = bool(attempt.causes(each)) and not unreached and not isinstance(each, huton.InvalidRequest)
                if not is_due and not isinstance(each, Retry):
                    return self._failure(task.name, attempt, each)
        elif not attempt.waits:
            task._dump_result(ending.result(), attempt.is_guarded)
        finding = _difference(task.name, context, state, unreached)
        return _with_unread(finding, context, history) if attempt.waits else finding

    def _failure(self, task: str, attempt: Attempt, error: BaseException) -> Finding:
        """Return the finding for *error*. A hook could prevent it, unless a stored value does not fit."""
        is_misfit = isinstance(error, huton.InvalidRequest) and (
            error not in attempt.final_errors or bool(attempt.causes(error))
        )
        if is_misfit or not self._connection.hooks.on_start:
            return Finding(task, "broken", reason=_describe(error))
        return Finding(task, "unchecked", (task,), f"without the hooks of on_start, it raises {_describe(error)}")

    def _call(self, task: Task[..., Any], attempt: Attempt, body: Callable[[], Any]) -> Future[Any] | None:
        """Return the outcome of *body*, or None if it takes too long."""
        if self._hung[task.name] >= HUNG_MAX:
            return None
        current_attempt.set(attempt)
        future = start_alone(self._application.library, attempt, body).future if task.is_async else start_thread(body)
        has_ended = BLOCKING.event_of(future).wait(self._timeout)
        attempt.is_over = True
        self._hung[task.name] += not has_ended
        return future if has_ended else None


def _difference(task: str, context: BaseContext, state: State, unreached: list[str]) -> Finding:
    """Return the finding for a replay that has neither failed nor stopped."""
    attempt, new = context._attempt, context._attempt.new_steps
    if context._blocks.held_up and not new:
        return Finding(task, "unused records", tuple(dict.fromkeys(context._blocks.held_up)))
    if not unreached:
        warning = context._path.warning  # A cancelled call can differ although the replay has reached it.
        return Finding(task, "same") if warning is None else Finding(task, "unused records", (task,), warning)
    waits = [name for _, name in attempt.waits if not is_timeout(name)]
    if not new and (awaited := _awaited(state)) is not None and awaited not in waits:
        new = waits
    return Finding(task, "new step" if new else "unused records", tuple(new or unreached))


def _with_unread(finding: Finding, context: BaseContext, history: History) -> Finding:
    """Correct the *finding* of a waiting run for the stored values that it has yet to read.

    Nothing tells whether the workflow will read a child's result, and only the wait for an event declares its type.
    """
    for name, child in context._children.items():
        if (found := history.find("result", name)) is not None and found[1].error is None:
            try:
                child._task._load_result(found[1].value, found[1].exact)
            except huton.InvalidRequest as error:
                reason = f"it fails if it reads the result of the child {name!r}: {_describe(error)}"
                return Finding(finding.task, "unchecked", (finding.task, *finding.names), reason)
    for kind, name in history.records if finding.verdict == "same" else ():
        if kind == "event" and not is_timeout(name) and name not in context._used:
            return Finding(finding.task, "unchecked", (), f"it has yet to read the event {name!r}, which may not fit")
    return finding


def _awaited(state: State) -> str | None:
    """Return the name of a wait at which the run is suspended."""
    wait = state.waiting_for or state.waiting
    return wait[1] if wait and wait[0] in ("sleep", "event", "result") and not is_timeout(wait[1]) else None


def _unreached(context: BaseContext, state: State, history: History) -> list[str]:
    """Return the names of the steps, waits and timeouts that earlier replays have reached, but not this one."""
    attempt, names = context._attempt, []
    reached = {*context._used, *context._enqueues.repeated, *(name for _, name in attempt.waits)}
    reached.update([*map(refusal_name, reached)])
    for kind, name in history.records:
        if kind in ("step", "transact", "start", "sleep", "rejected") and name not in reached:
            found = history.find("sleep", name)
            names += [] if found and is_replay_log(found[1]) else [name]
    if (awaited := _awaited(state)) is not None and awaited not in reached:
        names.append(awaited)
    return list(dict.fromkeys([*names, *context._replay_log.unrepeated()]))


def _describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error!s:.500}"
