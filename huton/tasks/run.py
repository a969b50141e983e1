"""``Run``: the handle of one enqueued call."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing, suppress
from contextvars import ContextVar
from functools import partial
from math import inf
from typing import Final

import attrs

import huton
from huton._runtime.backend.simulation_hook import report_failure_read
from huton._runtime.runs import trees
from huton._runtime.runs.records import (
    RUN_ID,
    Exact,
    RunInfo,
    State,
    Step,
    debounce_key,
    describe_error,
    keys_of,
    run_info,
)
from huton._runtime.runs.store import RunStore
from huton.tasks._calls.attempt import current_attempt
from huton.tasks._calls.connection import RETRY_INTERVAL_S, TEMPORARY_ERRORS, Connection
from huton.tasks._calls.deadlocks import DeadlockCheck
from huton.tasks._calls.runtimes import BLOCKING, WAIT_MIN_S, Runtime, complete, current_runtime
from huton.tasks._calls.values import dump, refuses_hidden_field
from huton.tasks.errors import TaskCancelled, TaskFailed, UnknownRun, WorkerLost
from huton.tasks.options import Seconds, check_flag, check_name, to_seconds

__all__ = ["DEAD_CHECK_S", "Run", "dead_check_interval", "why_lost"]


DEAD_CHECK_S: Final = 5.0
"""How often workers and waiting callers look for dead jobs, which no watch reports.

They act on the second sighting, because a worker that reconnects after an outage undoes the expiry of its leases.
"""

dead_check_interval: Final = ContextVar("dead_check_interval", default=DEAD_CHECK_S)
"""That interval for waiting callers. A test that skips time leaves the check to its workers."""


class Run[R_co]:
    """One enqueued call of a task. Returned by ``Task.enqueue``, ``Task.run`` and ``Tasks.run``.

    Each method has a version for asyncio and trio, whose name starts with "a".

    Attributes:
        id: identifies the run. Store it to get the handle again in any process.
    """

    _exact_tasks: Sequence[str] = ()  # A pickle of an earlier release lacks it.

    def __init__(
        self,
        connection: Connection,
        id: object,
        load: Callable[[State], R_co],
        *,
        codecs: Mapping[str, str] | None = None,
        by_key: bool = False,
    ) -> None:
        if not isinstance(id, str) or not RUN_ID.fullmatch(id):
            raise UnknownRun(f"expected a run's id of 32 hexadecimal digits, got {id!r:.50}")
        self.id: str = id
        self._by_key = by_key
        self._connection: Final = connection
        self._load: Final = load
        self._plain_tasks: Final = [name for name, codec in (codecs or {}).items() if codec == "plain-json"]
        self._exact_tasks = [name for name, codec in (codecs or {}).items() if codec in ("exact-json", "pickle")]

    def __repr__(self) -> str:
        return f"<huton run {self.id}>"

    def result(self, timeout: Seconds | None = None) -> R_co:
        """Wait until the run has finished, also through outages, and return what the task returned.

        A task that calls this holds its worker meanwhile, unlike a workflow in ``Context.result``.

        Raises:
            TaskFailed: its last try raised an exception, exceeded the time limit or lost its worker.
            TaskCancelled: it was cancelled.
            UnknownRun: it does not exist.
            InvalidRequest: the caller is a task, and every worker or every slot of a limit that this run needs belongs
                to a task that waits in the same way. This takes about 10 seconds to detect. If one of several slots
                may still come free at a timeout, as that of an async task can, the worker only logs a warning.
            TimeoutError: it has not finished within *timeout*, and continues. In an outage, the call can take the
                node's ``request_timeout`` longer.
        """
        return complete(self._result(BLOCKING, timeout))

    async def aresult(self, timeout: Seconds | None = None) -> R_co:
        """See ``result``."""
        return await self._result(current_runtime(), timeout)

    def info(self) -> RunInfo:
        """Return the run's status, progress, steps and errors. Raises ``UnknownRun`` if it does not exist."""
        return complete(self._info(BLOCKING))

    async def ainfo(self) -> RunInfo:
        """See ``info``."""
        return await self._info(current_runtime())

    def send(self, event: str, value: object = None) -> bool:
        """Send the workflow an event, which is kept until it calls ``Context.event`` with that name.

        If this process declares the workflow, its ``codec`` decides whether the hidden fields of *value* are refused,
        omitted or kept. Otherwise they are refused.

        Returns:
            True if the event was stored, which does not mean that the workflow will use it. In particular, an event
            that is too late for a ``Context.timeout`` block or for ``Context.first`` is stored for a later wait. False
            if the run has finished or has this event already, or if the *timeout* of ``Context.event`` has passed.

        Raises:
            UnknownRun: the run does not exist.
        """
        return complete(self._send(BLOCKING, event, value))

    async def asend(self, event: str, value: object = None) -> bool:
        """See ``send``."""
        return await self._send(current_runtime(), event, value)

    def cancel(self) -> bool:
        """Cancel the run and its descendants. Return False if it has finished or does not exist.

        Once this has returned, none of them starts or saves a result. A step that is running is still saved if it
        succeeds. If the call is interrupted after it has cancelled the run, workers cancel the remaining descendants.
        """
        return complete(self._change(BLOCKING, trees.cancel))

    async def acancel(self) -> bool:
        """See ``cancel``."""
        return await self._change(current_runtime(), trees.cancel)

    def retry(self, *, force: bool = False) -> bool:
        """Resume a failed or cancelled run after its saved steps, with all its tries. Return False for any other.

        This repeats the step that has failed the run, and resumes the children whose results it lacks.

        Args:
            force: retry regardless. A run that then skips a saved step continues, with one of ``RunInfo.warnings``.

        Raises:
            InvalidRequest: the run, or such a child, has saved a step after its failure, which may have undone an
                earlier step. Or a retry would repeat a function that has returned a result that could not be stored.
        """
        return complete(self._retry(BLOCKING, force))

    async def aretry(self, *, force: bool = False) -> bool:
        """See ``retry``."""
        return await self._retry(current_runtime(), force)

    def delete(self) -> bool:
        """Delete a finished run before its retention ends, even on a full store. Return False for any other run.

        A child stays if a retry of its parent would need it.
        """
        return complete(self._change(BLOCKING, trees.delete))

    async def adelete(self) -> bool:
        """See ``delete``."""
        return await self._change(current_runtime(), trees.delete)

    def _unknown(self) -> UnknownRun:
        return UnknownRun(f"there is no run {self.id} in the bucket {self._connection.bucket!r}; it may have expired")

    async def _find(self, runtime: Runtime) -> None:
        """If the handle's key has no run of its own, switch to the latest one that was debounced with that key."""
        if self._by_key:
            bucket = (await self._connection.node_for(runtime)).bucket(self._connection.bucket)
            own, debounced = await runtime.call(bucket.get_many, [keys_of(self.id)[1], debounce_key(self.id)])
            if own is None and debounced is not None:
                self.id = debounced.value.decode()
            self._by_key = own is None and debounced is None

    async def _change(
        self, runtime: Runtime, change: Callable[[trees.Access, list[str]], Awaitable[list[str]]]
    ) -> bool:
        await self._find(runtime)
        return bool(await change(self._connection.access(runtime), [self.id]))

    async def _retry(self, runtime: Runtime, force: object) -> bool:
        return await self._change(runtime, partial(trees.retry, force=check_flag("force", force)))

    async def _info(self, runtime: Runtime) -> RunInfo:
        await self._find(runtime)
        if (info := run_info(self.id, records := await self._connection.records(runtime, self.id))) is None:
            raise self._unknown()
        if info.status == "ready":
            stored = next(State.decode(each.value) for each in records if each.key == keys_of(self.id)[1].encode())
            if (
                shown := await self._connection.shown_state(runtime, self.id, stored)
            ).waiting and shown.is_in_wait_queue:
                info = attrs.evolve(info, status="waiting", waiting_for=shown.waiting[1])
        if info.errors or any(step.error for step in info.steps):
            self._report_read()
        return info

    def _report_read(self) -> None:
        if current_attempt.get() is None:  # Another task could hide the failure from a simulated test.
            report_failure_read(self.id)

    async def _send(self, runtime: Runtime, event: str, value: object) -> bool:
        name = check_name("event", event)
        await self._find(runtime)
        data, patch = Exact.split(await self._dump_event(runtime, f"the event {name!r}", value))
        step = Step(kind="event", name=name, at=time.time(), value=data, exact=patch)
        if (is_saved := await self._connection.transact(runtime, lambda store: store.deliver(self.id, step))) is None:
            raise self._unknown()
        return is_saved

    async def _dump_event(self, runtime: Runtime, subject: str, value: object) -> object:
        """An event is never pickled, because its sender need not know the workflow's codec."""
        encode = partial(dump, subject, value, type(value))
        if not self._plain_tasks:
            try:
                return encode(mode="json")
            except huton.InvalidRequest as error:
                if not refuses_hidden_field(error):
                    raise
        bucket = (await self._connection.node_for(runtime)).bucket(self._connection.bucket)
        state = self._decode(await runtime.call(bucket.get, keys_of(self.id)[1]))
        if state.name in self._plain_tasks:
            return encode("plain-json", is_guarded=bool(state.guarded))
        codec = "exact-json" if state.name in self._exact_tasks else "json"
        return encode(codec, "json", is_guarded=bool(state.guarded))

    async def _result(self, runtime: Runtime, timeout: Seconds | None) -> R_co:
        deadline = inf if timeout is None else time.monotonic() + to_seconds("timeout", timeout)
        if self._by_key:
            await self._persist(runtime, deadline, partial(self._find, runtime))
        wait = partial(self._wait, runtime, deadline)
        if (attempt := current_attempt.get()) is None or attempt.is_over:
            return self._result_in(await self._persist(runtime, deadline, wait))
        may_deadlock = timeout is None and attempt.connection is self._connection
        deadlock = DeadlockCheck(attempt, runtime, self.id) if may_deadlock else None
        attempt.awaits_run = runtime is BLOCKING
        try:
            return self._result_in(await self._persist(runtime, deadline, partial(wait, deadlock)))
        except TaskFailed as error:
            if self.id in attempt.enqueued:
                attempt.failed_runs.append((error, self.id))
            raise
        finally:
            attempt.awaits_run = False
            if deadlock is not None:
                deadlock.end()

    async def _persist[T](self, runtime: Runtime, deadline: float, request: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                return await request()
            except TEMPORARY_ERRORS as error:
                if (left := deadline - time.monotonic()) <= 0:
                    raise TimeoutError(f"cannot read the run {self.id}: {error}") from error
            await runtime.sleep(min(left + WAIT_MIN_S, RETRY_INTERVAL_S))

    def _result_in(self, state: State) -> R_co:
        subject = f"{state.name}[{self.id}]"
        if state.status == "SUCCESSFUL":
            return self._load(state)
        if state.status == "FAILED":
            self._report_read()
            raise TaskFailed(subject, *state.errors[-1])
        if state.status == "CANCELLED":
            raise TaskCancelled(f"{subject} was cancelled")
        hint = "; is a worker running that knows this task?" if state.started_at is None else ""
        if state.waiting and state.is_in_wait_queue:
            hint = f" for {state.waiting[1]}"
        raise TimeoutError(f"{subject} is still {state.status.lower()}{hint}")

    async def _wait(self, runtime: Runtime, deadline: float, deadlock: DeadlockCheck | None = None) -> State:
        """Return the run's final state, or its state at *deadline*."""
        node = await self._connection.node_for(runtime)
        bucket, key = node.bucket(self._connection.bucket), keys_of(self.id)[1].encode()
        known = {key: await runtime.call(bucket.get, key)}
        state, suspected = self._decode(known[key]), None
        if state.is_finished:
            return state
        if (final := await self._connection.poll(runtime, key, deadline)) is not None:
            return final
        with closing(bucket.watch(key)) as watch:
            await runtime.open_watch(watch)
            check_at = time.monotonic() + dead_check_interval.get()
            while not state.is_finished and (now := time.monotonic()) < deadline:
                if now >= check_at:
                    reason = await why_lost(runtime, self._connection, self.id, state, {})
                    if reason and suspected == state:
                        job, error = (self.id, state.turn, state.job), describe_error(WorkerLost(reason))
                        await self._connection.transact(runtime, partial(_lose, *job, error))
                    if deadlock is not None:
                        await deadlock.check(node, await self._connection.shown_state(runtime, self.id, state))
                    suspected, check_at = state if reason else None, time.monotonic() + dead_check_interval.get()
                with suppress(TimeoutError):
                    batch = await runtime.next_batch(watch, max(min(deadline, check_at) - now, WAIT_MIN_S))
                    batch.update(known)
                    if batch.complete:
                        state = self._decode(known.get(key))
        return await self._connection.shown_state(runtime, self.id, state)

    def _decode(self, data: bytes | None) -> State:
        if data is None:
            raise self._unknown()
        return State.decode(data)


async def why_lost(
    runtime: Runtime, connection: Connection, run_id: str, state: State, cache: dict[str, huton.QueueCounts]
) -> str | None:
    """Return why no worker will get the run's current job, if that is certain.

    Args:
        cache: the counts of queues. They must be newer than *state*.
    """
    if not state.queue or (state.status == "WAITING" and state.wakes_at is None):
        return None
    queue = (await connection.node_for(runtime)).queue(state.queue)
    if not state.job:
        if (counts := cache.get(state.queue)) is None:
            counts = cache[state.queue] = await runtime.call(queue.counts)
        may_have_job = counts.ready + counts.delayed + counts.leased > counts.blocked
        if counts.blocked and not may_have_job:  # The blocked jobs may wait for this run, so they never drain.
            may_have_job = await runtime.offload(partial(connection.has_limited_job, state.queue, run_id))
        return None if may_have_job else "the run's job is dead or was deleted"
    if (job := await runtime.call(queue.get, state.job)) is None:
        return "the run's job was deleted"
    return f"the run's job is dead: {job.reason}" if job.state == "dead" else None


def _lose(run_id: str, turn: int, job_id: int, error: list[str], store: RunStore) -> None:
    store.lose(run_id, turn, job_id, error)
