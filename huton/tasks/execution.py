"""Run the job of a task, and store how it ended.

This needs only the job's token, so it can run in a child of the process that holds the lease. The holder then calls
``settle``. If it dies first, the job is delivered again, and the run's state shows that the job is obsolete.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, Literal, Protocol

import attrs
import trio

import huton
import huton.aio
import huton.sync
from huton.runs.records import Call, State, Step, describe_error, parse_job_value, run_info
from huton.runs.store import RunStore
from huton.tasks.attempt import Attempt, current_attempt, log
from huton.tasks.connection import Connection, worker_name
from huton.tasks.context import AsyncContext, Context
from huton.tasks.errors import EventTimeout, StepFailed, TaskTimeout, WorkerLost
from huton.tasks.runtimes import ASYNCIO, BLOCKING, TRIO, Runtime, call_within, complete, current_runtime
from huton.tasks.task import Task, derive_id
from huton.tasks.values import dump, load

__all__ = ["SCHEDULED", "Delivery", "Outcome", "Registry", "abandon", "aexecute", "asettle", "execute", "settle"]

SCHEDULED: Final = b"@"
"""The job of a schedule has this prefix and the task's name as its value. It enqueues a run."""

UNKNOWN_DELAY_S: Final = (1.0, 60.0)
"""The bounds on how long a worker postpones a task that it does not know. Between them, a tenth of the run's age."""

REFUSALS: Final = (huton.NoLeader, huton.NotUpgraded, huton.Overloaded, huton.StorageFull)

# Any, throughout this module: the arguments and results of tasks, and the jobs of either API.

_Invoke = Callable[[Task[..., Any], Callable[[], Any]], Awaitable[Any]]


class Registry(Protocol):
    """The part of ``Tasks`` that workers use."""

    @property
    def _connection(self) -> Connection: ...

    @property
    def registered(self) -> Mapping[str, Task[..., Any]]: ...

    @property
    def queues(self) -> list[str]: ...

    @property
    def bucket(self) -> str: ...

    @property
    def node(self) -> huton.sync.Node: ...


@attrs.frozen
class Delivery:
    """The picklable attributes of a ``Job``."""

    data: bytes
    key: str | None
    token: huton.JobToken
    attempt: int
    tries: int

    @classmethod
    def of(cls, job: huton.sync.Job[bytes] | huton.aio.Job[bytes] | huton.Job[bytes]) -> Delivery:
        return cls(job.data, job.key, job.token, job.attempt, job.tries)


@attrs.frozen
class Outcome:
    """What ``settle`` must do with a job. "reject" leaves it dead. "fail" also deletes it, as the run has the error."""

    action: Literal["ack", "retry", "fail", "reject", "release", "postpone"]
    reason: str = ""
    delay: float | None = None


def execute(
    tasks: Registry,
    delivery: Delivery,
    *,
    loop: Literal["asyncio", "trio"] = "asyncio",
    time_limit: Callable[[float | None, Callable[[], Any]], Any] | None = None,
) -> Outcome:
    """Run a job in this thread. An async function gets its own event *loop*.

    Args:
        time_limit: replaces ``call_within``, if another process enforces the limit.
    """

    async def invoke(task: Task[..., Any], function: Callable[[], Any]) -> Any:
        timeout = task.options.timeout
        if not task.is_async:
            return (time_limit or call_within)(timeout, function)

        def run(limit: float | None = None) -> Any:
            if loop == "trio":
                return trio.run(TRIO.within, limit, function)
            return asyncio.run(ASYNCIO.within(limit, function))

        return run(timeout) if time_limit is None else time_limit(timeout, run)

    return complete(_execute(tasks, delivery, BLOCKING, invoke))


async def aexecute(tasks: Registry, delivery: Delivery) -> Outcome:
    """Run a job in this task of asyncio or trio. A plain function gets its own thread."""
    runtime = current_runtime()

    async def invoke(task: Task[..., Any], function: Callable[[], Any]) -> Any:
        return await runtime.within(
            task.options.timeout, function if task.is_async else partial(runtime.offload, function)
        )

    return await _execute(tasks, delivery, runtime, invoke)


def abandon(tasks: Registry, delivery: Delivery, error: BaseException | None) -> Outcome:
    """Record that ``execute`` will not return. An *error* uses a try. Without one, the job may be released already."""
    if (parsed := parse_job_value(delivery.data)) is None:
        return Outcome("release") if error is None else Outcome("retry", _summary(error))
    execution = _Execution(tasks, delivery, BLOCKING, *parsed)
    if error is not None:
        return complete(execution.fail(error))
    with suppress(huton.RequestError):
        complete(tasks._connection.transact(BLOCKING, execution.make_ready))
    return Outcome("release")


def settle(connection: Connection, job: huton.sync.Job[bytes], outcome: Outcome) -> None:
    """End *job*. This must be the last call in the function of ``Queue.work``, or in the job's block."""
    complete(_settle(connection, BLOCKING, job, outcome))


async def asettle(connection: Connection, job: huton.aio.Job[bytes], outcome: Outcome) -> None:
    """Like ``settle``, on asyncio."""
    await _settle(connection, ASYNCIO, job, outcome)


async def _settle(connection: Connection, runtime: Runtime, job: Any, outcome: Outcome) -> None:
    if outcome.action == "postpone":
        raise huton.Overloaded(outcome.reason)  # After a refusal, the queue delays the job without using a try.
    with suppress(huton.RequestError):  # The lease then expires, or has ended already.
        if outcome.action == "retry":
            await runtime.call(job.retry, outcome.delay, reason=outcome.reason)
        elif outcome.action == "release":
            await runtime.call(job.release)
        elif outcome.action != "ack":
            await runtime.call(job.fail, outcome.reason)
            if outcome.action == "fail":
                await runtime.call((await connection.node_for(runtime)).queue(job.queue).delete, job.id)


async def _execute(tasks: Registry, delivery: Delivery, runtime: Runtime, invoke: _Invoke) -> Outcome:
    try:
        if delivery.data.startswith(SCHEDULED):
            return await _enqueue_scheduled(tasks, delivery, runtime)
        if (parsed := parse_job_value(delivery.data)) is None:
            return Outcome("reject", f"expected the job of a task, got {delivery.data[:50]!r}")
        return await _Execution(tasks, delivery, runtime, *parsed).run(invoke)
    except huton.LeaseLost:
        return Outcome("release")  # If the job is obsolete, its next worker acknowledges it.


async def _enqueue_scheduled(tasks: Registry, delivery: Delivery, runtime: Runtime) -> Outcome:
    name = delivery.data.removeprefix(SCHEDULED).decode(errors="replace")
    if (task := tasks.registered.get(name)) is None:
        return Outcome("postpone", f"this worker does not know the task {name!r}")
    key = derive_id(delivery.key, delivery.token.id)
    attempt = Attempt(tasks._connection, task.run(key=key).id, delivery.token, name)
    await attempt.commit(runtime, lambda store: task.using(key=key, transaction=store.transaction).enqueue())
    return Outcome("ack")


class _Execution:
    """One delivery of the job of the run *run_id* for *turn*."""

    def __init__(self, tasks: Registry, delivery: Delivery, runtime: Runtime, run_id: str, turn: int) -> None:
        self._tasks: Final = tasks
        self._delivery: Final = delivery
        self._runtime: Final = runtime
        self._id: Final = run_id
        self._turn: Final = turn
        self._attempt: Final = Attempt(tasks._connection, run_id, delivery.token)

    async def run(self, invoke: _Invoke) -> Outcome:
        attempt, runtime = self._attempt, self._runtime
        if (begun := await attempt.commit(runtime, self._begin)) is None:
            return Outcome("ack")
        state, call = begun
        task = self._tasks.registered[call.path]
        context = [await self._context(task, state)] if task.is_workflow else []
        log.info("%s started (attempt %d)", attempt, self._delivery.attempt)
        value = failure = None
        attempt.was_delayed = False  # The time limit starts now.
        outer = current_attempt.get()
        current_attempt.set(attempt)
        try:
            args, kwargs = task._convert(load, call.args, call.kwargs)
            value = await invoke(task, partial(task.function, *context, *args, **kwargs))
        except BaseException as error:
            if any(_interrupts_worker(runtime, each) for each in _leaves(error)):
                raise
            failure = error
        finally:
            attempt.is_over = True
            current_attempt.set(outer)
        if attempt.is_lost:
            return Outcome("release")
        if attempt.wait is not None:
            await attempt.commit(runtime, self._suspend)
            log.info("%s waits at the step %r", attempt, attempt.wait[1])
            return Outcome("ack")
        return await (self._succeed(task, value) if failure is None else self.fail(failure))

    def _begin(self, store: RunStore) -> tuple[State, Call] | None:
        """Mark the run as running. Return None if this worker has nothing to do."""
        delivery, found = self._delivery, store.state_and_call(self._id)
        if found is None or found[0].turn != self._turn or found[0].is_finished:
            return None
        before, call = found
        self._attempt.name = call.path
        if before.fence == delivery.token.fence:
            return found  # An earlier request has committed without a reply.
        if (task := self._tasks.registered.get(call.path)) is None:
            delay = min(max(UNKNOWN_DELAY_S[0], (store.now - call.enqueued_at) / 10), UNKNOWN_DELAY_S[1])
            log.warning("this worker does not know the task %r, and postpones it for %.0f s", call.path, delay)
            after = before if before.waiting else before.ready()
            store.next_turn(self._id, before, after, delay, delivery.tries - delivery.attempt + 1)
            return None
        state = before
        if before.waiting is not None:  # Nothing has woken the run, so this job is its timer.
            kind, name = before.waiting
            error = None if kind == "sleep" else describe_error(EventTimeout("the event did not arrive in time"))
            store.save_step(self._id, Step(kind=kind, name=name, at=store.now, error=error))
        elif before.status == "RUNNING" and delivery.attempt > before.delivery:
            state = state.with_error(WorkerLost(f"the worker {state.worker_ids[-1]} did not finish its try"))
        state = attrs.evolve(
            state.started(worker_name(), delivery.attempt, store.now),
            job=delivery.token.id,
            fence=delivery.token.fence,
            timeout=task.options.timeout,
            waiting=None,
            wakes_at=None,
        )
        store.save(self._id, before, state)
        return state, call

    async def _context(self, task: Task[..., Any], state: State) -> Context | AsyncContext:
        attempt, steps = self._attempt, []
        if len(state.worker_ids) > 1:  # At first there can only be events, which ``_suspend`` finds.
            records = await attempt.persist(self._runtime, partial(attempt.connection.records, self._runtime, self._id))
            if (info := run_info(self._id, records)) is None:
                raise huton.LeaseLost(f"{attempt} was deleted")
            steps = info.steps
        return (AsyncContext if task.is_async else Context)(attempt, state.enqueued_at, steps, task.options.codec)

    def _suspend(self, store: RunStore) -> None:
        assert self._attempt.wait is not None
        kind, name, seconds = self._attempt.wait
        stored, step = store.state_and_step(self._id, kind, name)
        state = self._attempt.own(stored)
        if step is not None:
            store.wake(self._id, state)
            return
        waiting = attrs.evolve(
            state,
            status="SLEEPING" if kind == "sleep" else "WAITING",
            waiting=[kind, name],
            wakes_at=None if seconds is None else store.now + seconds,
        )
        store.next_turn(self._id, state, waiting, seconds)

    async def _succeed(self, task: Task[..., Any], value: object) -> Outcome:
        def change(store: RunStore) -> None:
            state = self._attempt.own(store.state_to_finish(self._id))
            store.finish(self._id, state, state.succeeded(data, store.now))

        try:
            data = task._convert_result(dump, value)
            await self._attempt.commit(self._runtime, change)
        except (huton.InvalidRequest, huton.ValueTooLarge) as error:
            error.add_note("The task returned, but its result cannot be stored.")
            self._attempt.final_errors.append((error, None))
            return await self.fail(error)
        log.info("%s succeeded", self._attempt)
        return Outcome("ack")

    async def fail(self, error: BaseException) -> Outcome:
        """Store that this try has ended with *error*."""
        attempt, delivery = self._attempt, self._delivery
        causes = [step for final, step in attempt.final_errors if any(final is each for each in _leaves(error))]
        is_last = bool(causes) or delivery.attempt >= delivery.tries
        if isinstance(error, StepFailed) and error.__cause__ is not None:
            error.__cause__.add_note(f"In {error.args[0]}.")
            error = error.__cause__
        kinds = (*REFUSALS, huton.OutcomeUnknown) if is_last else REFUSALS

        def is_excused() -> bool:
            # A parent that has killed its child learns of a delay only when its own commit is refused.
            is_late = isinstance(error, TaskTimeout) and attempt.was_delayed
            return delivery.tries > 1 and (is_late or all(_is_caused_by(each, kinds) for each in _leaves(error)))

        def change(store: RunStore) -> None:
            state = attempt.own(store.state(self._id))
            attempt.name = state.name
            if is_excused() or not is_last:
                store.save(self._id, state, (state if is_excused() else state.with_error(error)).ready())
                return
            for step in filter(None, causes):  # After ``Run.retry``, the workflow waits for these again.
                store.delete_step(self._id, step)
            store.finish(self._id, state, state.with_error(error).failed(store.now))

        try:
            await attempt.commit(self._runtime, change)
        except huton.LeaseLost:
            is_last = False  # The run may be unfinished, so a dead job must stay until ``upkeep`` has seen it.
        if is_excused():
            return Outcome("postpone", _summary(error))
        log.error("%s failed in attempt %d of %d", attempt, delivery.attempt, delivery.tries, exc_info=error)
        return Outcome("fail" if is_last else "retry", _summary(error))

    def make_ready(self, store: RunStore) -> None:
        state = self._attempt.own(store.state(self._id))
        store.save(self._id, state, state.ready())


def _leaves(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for each in error.exceptions for leaf in _leaves(each)]
    return [error]


def _interrupts_worker(runtime: Runtime, error: BaseException) -> bool:
    """Return whether *error* is meant for the worker. A function that awaits a cancelled future has merely failed."""
    if isinstance(error, asyncio.CancelledError):
        worker = asyncio.current_task() if runtime is ASYNCIO else None
        return worker is not None and worker.cancelling() > 0
    return isinstance(error, KeyboardInterrupt | GeneratorExit | trio.Cancelled)


def _is_caused_by(error: BaseException, kinds: tuple[type[Exception], ...]) -> bool:
    return isinstance(error, kinds) or isinstance(error.__cause__, kinds)


def _summary(error: BaseException) -> str:
    with suppress(Exception):  # ``__str__`` is the application's code.
        return f"{type(error).__name__}: {error!s:.500}"
    return type(error).__name__
