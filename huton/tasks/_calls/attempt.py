"""``Attempt``: one call of a task's function in a worker, and the fenced writes that it makes."""

from __future__ import annotations

import dis
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ContextDecorator
from contextvars import ContextVar
from datetime import datetime
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

import attrs

import huton
from huton._runtime.backend.simulation_hook import report_try
from huton._runtime.runs.limiters import Limiter
from huton._runtime.runs.records import Call, State, Step, StepKind, busy_key, pause_key
from huton._runtime.runs.store import RunStore
from huton._util.exception_groups import leaves
from huton._util.public import public
from huton._util.system.isolated_loop import is_isolated
from huton._util.system.loggers import get_logger
from huton.tasks._calls.connection import RETRY_INTERVAL_S, TEMPORARY_ERRORS, Connection, Known
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._calls.runtimes import Runtime, start_thread
from huton.tasks._calls.unwinding import Suspended
from huton.tasks.options import RetryIf

log: Final = get_logger("huton.tasks")


CAUSES_MAX: Final = 20
"""How many links of a chain of exceptions are followed. A chain can be circular."""


@public("huton.tasks")
@attrs.frozen(kw_only=True)
class CurrentRun:
    """The run that the calling code is part of. Returned by ``Tasks.current``.

    Attributes:
        task: the name of its task.
        attempt: the number of this try, from 1.
        is_last: whether the run fails if this try does. A workflow gets further tries by saving a step.
        slot: the time in UTC for which a schedule has enqueued the run, or None.
        idempotency_key: the same in every try, and different in every other run, even one with the same key and id.
        headers: what the hooks of ``Tasks.on_enqueue`` have added, also to the run that has enqueued this one.
        token: pass it as ``holding=`` to write to huton only while this worker has the run.
    """

    id: str
    task: str
    attempt: int
    is_last: bool
    slot: datetime | None
    idempotency_key: str
    headers: Mapping[str, str]
    token: huton.JobToken


class Activity(ContextDecorator):
    """Counts the blocks and decorated calls that are running, in any thread."""

    def __init__(self) -> None:
        self.blocks: Final[list[None]] = []

    def __enter__(self) -> None:
        self.blocks.append(None)

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.blocks.pop()
        if error is not None:
            report_error(error)


def is_guarded() -> bool:
    """Return False only within a run that is not ``State.guarded``."""
    return (attempt := current_attempt.get()) is None or attempt.is_guarded


def report_error(error: BaseException) -> None:
    """Tell the simulation, if any, that the running step or task has raised *error*."""
    if (attempt := current_attempt.get()) is not None:
        report_try(attempt.id, running_step.get(), error)


@attrs.define(eq=False)
class Attempt:
    """The worker's side of the run *id*, while it holds the lease *token*.

    Attributes:
        check: raises ``LeaseLost`` once the worker knows that the lease has ended.
        tries_left: how many tries the run has after this one.
        run: what the function knows of its run; None in Django.
        is_strict: see the option ``strict``.
        is_guarded: see ``State.guarded``. The runs that this one enqueues inherit it.
        is_over: whether the function must do nothing more.
        is_lost: whether the run was cancelled, or the lease has ended.
        is_timed_out: whether the function has exceeded its time limit.
        has_abandoned_step: whether a step has exceeded its own time limit, and may have left a thread behind.
        is_async: whether the function is a coroutine function.
        is_killable: whether another process kills such a thread after the try.
        was_delayed: whether a request had to be repeated because huton was unavailable or full.
        blocked_s: for how long other tasks have blocked the function's event loop.
        awaits_run: whether the function is blocked in ``Run.result``.
        final_errors: the errors that every try would raise again.
        waits: what a workflow must wait for; see ``Waits``.
        refusal: why the workflow, which has unwound, must fail or stop instead of waiting.
        replay_log: None outside a workflow.
        deadlines: each error that has left a block of ``Context.timeout``, with the deadline of that block.
        new_steps: in a dry run, the steps that it would have begun. Otherwise None.
        deliveries: how many events and results the workflow knows of.
        has_children: whether the workflow has started any.
        failures: the steps that have failed. They are saved only if the function carries on regardless.
        raised: each error that reports a failed step, child or wait, with that step.
        reactions: see ``State.reactions``; None outside a workflow.
        handled: how many of *raised* the workflow has reacted to, by beginning another step.
        enqueued: the ids of the runs that the workflow has enqueued, and gets again in each replay.
        failed_runs: each error that reports the failure of one of those, with its id.
        enqueue_once: see ``Task.enqueue``; None outside a workflow.
        call_in_worker: in an async workflow, runs an operation of its body in the worker's event loop.
        cancelled_children: by the name of an expiry, the names of the children that it has cancelled.
        known: the run's records as of this attempt's last commit.
        activity: makes ``is_active`` true within its block.
    """

    connection: Connection
    id: str
    token: huton.JobToken
    logger: logging.Logger = log
    check: Callable[[], None] = lambda: None
    name: str = "task"
    tries_left: int = 0
    run: CurrentRun | None = None
    retry_if: RetryIf | None = None
    limiter: Limiter | None = None
    is_strict: bool = False
    is_guarded: bool = True
    is_over: bool = False
    is_lost: bool = False
    is_timed_out: bool = False
    has_abandoned_step: bool = False
    is_async: bool = False
    is_killable: bool = False
    was_delayed: bool = False
    blocked_s: float = 0
    awaits_run: bool = False
    final_errors: list[BaseException] = attrs.Factory(list)
    waits: dict[tuple[StepKind, str], float | None] = attrs.Factory(dict)
    refusal: Exception | None = None
    replay_log: ReplayLog | None = None
    deadlines: list[tuple[BaseException, float]] = attrs.Factory(list)
    new_steps: list[str] | None = None
    deliveries: int = 0
    has_children: bool = False
    failures: list[Step] = attrs.Factory(list)
    raised: list[tuple[BaseException, Step]] = attrs.Factory(list)
    reactions: list[str] | None = None
    handled: int = 0
    enqueued: set[str] = attrs.Factory(set)
    failed_runs: list[tuple[BaseException, str]] = attrs.Factory(list)
    # Any: a ``Task``, which is defined on top of this module.
    enqueue_once: Callable[[Runtime, Any, Call], Awaitable[str]] | None = None
    call_in_worker: Callable[[Callable[[Runtime], Awaitable[Any]]], Any] | None = None
    cancelled_children: dict[str, list[str]] = attrs.Factory(dict)
    known: Known = attrs.field(init=False)
    activity: Activity = attrs.Factory(Activity)

    def __attrs_post_init__(self) -> None:
        self.known = Known(f"{self.id}/", [busy_key(self.id), pause_key(self.token.name.decode())])

    def __str__(self) -> str:
        return f"{self.name}[{self.id}]"

    @property
    def is_active(self) -> bool:
        """Whether the function, or a thread that it has started through its event loop, is still running."""
        return bool(self.activity.blocks)

    def finish_in_thread(self, function: Callable[[], object]) -> None:
        """Call *function* in the background. ``is_active`` is true from now until it has ended."""
        self.activity.__enter__()
        start_thread(function).add_done_callback(lambda _: self.activity.__exit__(None, None, None))

    def own(self, state: State | None) -> State:
        """Return the stored *state* if this attempt may change it. Otherwise raise ``LeaseLost``."""
        if state is None or state.status != "RUNNING" or state.fence != self.token.fence:
            raise huton.LeaseLost(f"{self} no longer runs in this worker")
        return state

    def final(self, error: Exception) -> Exception:
        """Return *error*, which fails the run without further tries unless the function catches it."""
        self.final_errors.append(error)
        return error

    def refuse(self, error: Exception) -> None:
        """End a workflow with an *error* that it cannot catch. The caller must unwind it, as for a wait."""
        self.refusal, self.is_over = self.refusal or self.final(error), True
        self.waits["sleep", "<refused>"] = None

    def causes(self, error: BaseException, depth: int = CAUSES_MAX) -> list[Step]:
        """Return the failed steps, children and waits that *error* reports, or that it has replaced."""
        steps = []
        for leaf in leaves(error):
            if found := [step for raised, step in self.raised if raised is leaf]:
                steps += found
            elif depth and (earlier := leaf.__cause__ or _replaced_by(leaf)) is not None:
                steps += self.causes(earlier, depth - 1)
        return steps

    def is_fresh(self, error: BaseException) -> bool:
        """Return whether *error* only reports failures that no other step has followed, and replaces no other error."""
        fresh = [raised for raised, _ in self.raised[self.handled :]]
        return all(
            any(leaf is each for each in fresh) and leaf.__context__ in (None, leaf.__cause__) for leaf in leaves(error)
        )

    async def persist[T](self, runtime: Runtime, request: Callable[[], Awaitable[T]]) -> T:
        """Repeat *request* until huton answers it, because an outage must not fail the task."""
        last_kind = None
        while True:
            try:
                return await request()
            except TEMPORARY_ERRORS as error:
                if type(error) is not last_kind:
                    self.logger.warning("%s is waiting for huton: %s", self, error)
                last_kind = type(error)
                self.was_delayed |= not isinstance(error, huton.Conflict)
            await runtime.sleep(RETRY_INTERVAL_S)

    async def commit[T](self, runtime: Runtime, change: Callable[[RunStore], T], *, may_speculate: bool = True) -> T:
        """Commit *change*, which must be idempotent, or raise ``LeaseLost``. See ``Connection.transact``."""
        known = self.known if may_speculate else None
        request = partial(self.connection.transact, runtime, change, self.token, known)
        try:
            return await self.persist(runtime, request)
        finally:
            if not may_speculate:
                self.known.forget()

    async def commit_from_task[T](
        self, runtime: Runtime, change: Callable[[RunStore], T], *, may_speculate: bool = True
    ) -> T:
        """Like ``commit``, but unwind the task's function if the run is lost."""
        try:
            return await self.commit(runtime, change, may_speculate=may_speculate)
        except huton.LeaseLost:
            self.is_over = self.is_lost = True
            raise Suspended from None

    def access(self, runtime: Runtime) -> Any:  # Any: a ``huton._runtime.runs.trees.Access``
        """Return requests that unwind the task's function once the run is lost."""
        transact = partial(self.commit_from_task, runtime, may_speculate=False)
        return SimpleNamespace(transact=transact, delete_job=self.connection.access(runtime).delete_job)

    async def update(self, runtime: Runtime, **fields: Any) -> None:  # Any: the fields of a ``State``
        """Change the run's state from within its function."""

        def change(store: RunStore) -> None:
            state = self.own(store.state(self.id))
            store.save(self.id, state, attrs.evolve(state, **fields))

        async def commit(runtime: Runtime) -> None:
            with huton.outside_transaction():
                await self.commit_from_task(runtime, change)

        if self.call_in_worker is not None and is_isolated():
            self.call_in_worker(commit)
        else:
            await commit(runtime)


def _replaced_by(error: BaseException) -> BaseException | None:
    """Return the exception whose handler has raised *error* with a statement, and not through a bug of its own."""
    earlier, last = error.__context__, error.__traceback__
    while last is not None and last.tb_next is not None:
        last = last.tb_next
    if earlier is None or earlier.__traceback__ is None or last is None:
        return None
    is_statement = dis.opname[last.tb_frame.f_code.co_code[last.tb_lasti]] == "RAISE_VARARGS"
    return earlier if is_statement and last.tb_frame is earlier.__traceback__.tb_frame else None


current_attempt: Final[ContextVar[Attempt | None]] = ContextVar("current_attempt", default=None)
"""The attempt that the calling code is part of."""

running_step: Final[ContextVar[str | None]] = ContextVar("running_step", default=None)
"""The name of the step that the calling code is part of."""
