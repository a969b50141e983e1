"""``Supervisor``: calls the functions of a worker's tasks, and stops them at their time limit or when they are lost.

Python cannot stop a thread. A function that outlives its try runs on in an *abandoned thread*. The run's record
``busy`` delays its next try in every worker, keeps its slot of a limit, and holds back a schedule without overlap. The
supervisor renews that record, and the run's call, until the thread has ended.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Final

import attrs
import trio

import huton
import huton.sync
from huton._runtime.runs.records import State, busy_key, evolve
from huton._util.exception_groups import leaves
from huton.tasks._calls.attempt import Attempt, current_attempt
from huton.tasks._calls.loops import Loop, Running, shared_loop, start_alone
from huton.tasks._calls.runtimes import BLOCKING, WAIT_MIN_S, AsyncRuntime, Runtime, start_thread
from huton.tasks._calls.unwinding import restore_trace
from huton.tasks.errors import TaskTimeout

POLL_S: Final = 0.2
"""How often a waiting thread checks for events that cannot wake it, such as a lost lease or another thread's signal."""

CANCELLATION_S: Final = 1.0
"""How long a cancelled async function has to end, before it counts as abandoned."""

MONITOR_S: Final = 0.3
"""How often abandoned threads are checked. This is less than a third of the shortest lease."""

HANDOVER_S: Final = 10.0
"""How long a worker that has released a job has to report whether its function is still running."""

EXIT_S: Final = 1.0
"""How long the record ``busy`` outlives a worker that exits. Only that exit ends the function."""

ABANDONED_THREADS_MIN: Final = 16
"""A worker gives up once it has more abandoned threads than this, and than its concurrency."""

BLOCKED_MAX_S: Final = 20.0
"""It also gives up if a task still blocks the shared event loop this long after its time limit."""

# Any, throughout this module: the results of tasks.

_Ending = tuple[Any, BaseException | None]


@attrs.frozen
class Function:
    """A task's function with its arguments. If it is async, *own_loop* keeps it out of the shared event loop."""

    call: Callable[[], Any]
    is_async: bool
    own_loop: bool = False


@attrs.define
class _Watched:
    attempt: Attempt
    state: State
    node: huton.sync.Node  # After ``Tasks.use``, the connection would open another one.
    loop: Loop | None = None
    is_dismissed: bool = False
    renewed_at: float = -inf


class Supervisor:
    """Runs async functions on *library*. Any thread may use it.

    Args:
        give_up: called with the reason if only a new process can get rid of too many abandoned threads, or of a blocked
            loop.
        report_limit: if another process enforces the time limits, tells it the current one.

    Attributes:
        loop: the event loop of the worker's caller, if all functions must run in it or in its threads.
    """

    def __init__(
        self,
        library: AsyncRuntime,
        *,
        abandoned_max: int = ABANDONED_THREADS_MIN,
        give_up: Callable[[str], None] = lambda _: None,
        report_limit: Callable[[float], None] | None = None,
    ) -> None:
        self.loop: Loop | None = None
        self.library: Final = library
        self._abandoned_max: Final = abandoned_max
        self._give_up: Final = give_up
        self._report_limit: Final = report_limit
        self._lock: Final = threading.Lock()
        self._renewing: Final = threading.Lock()  # A renewal must not overtake that of ``prepare_exit``.
        self._watched: Final[dict[str, _Watched]] = {}
        self._is_monitoring = False

    def is_running(self, run_id: str) -> bool:
        """Return whether the function of an earlier try is still running in this worker."""
        return (watched := self._watched.get(run_id)) is not None and watched.attempt.is_active

    async def call(self, runtime: Runtime, attempt: Attempt, state: State, function: Function) -> _Ending:
        """Return the result of *function*, or its error, such as ``TaskTimeout``. Call ``dismiss`` after storing it."""
        attempt.is_async, attempt.is_killable = function.is_async, self._report_limit is not None
        watched = _Watched(attempt, state, attempt.connection.node())
        timeout = inf if state.timeout is None else state.timeout
        with self._lock:
            self._watched[attempt.id] = watched
            if not self._is_monitoring:
                threading.Thread(target=self._monitor, name="huton-tasks-monitor", daemon=True).start()
                self._is_monitoring = True
        report = self._report_limit if timeout < inf else None
        outer = current_attempt.set(attempt)
        try:
            if report is not None:
                report(timeout)
            return await self._call(runtime, watched, function, timeout if report is None else inf)
        finally:
            attempt.is_over = True
            with suppress(ValueError):  # The garbage collector closes an abandoned coroutine in any context.
                current_attempt.reset(outer)
            if report is not None:
                report(inf)  # Storing the outcome may have to wait for an outage to end.

    def dismiss(self, attempt: Attempt) -> None:
        """Record that *attempt* has ended, although its function may not have."""
        if (watched := self._watched.get(attempt.id)) is not None and watched.attempt is attempt:
            if attempt.is_lost or attempt.is_timed_out or attempt.has_abandoned_step:
                watched.is_dismissed = True
            else:
                self._forget(watched)

    def wait_for_functions(self) -> bool:
        """Give the remaining functions the time to notice a cancellation. Return whether all have ended."""
        deadline = time.monotonic() + POLL_S + CANCELLATION_S
        while any(map(self.is_running, list(self._watched))):
            if time.monotonic() >= deadline:
                return False
            time.sleep(POLL_S / 10)
        return True

    def release_runs(self) -> None:
        """Let the runs of the abandoned threads that have ended continue."""
        for watched in list(self._watched.values()):
            attempt = watched.attempt
            if watched.is_dismissed and not attempt.is_active:
                with suppress(huton.HutonError):  # The record then expires.
                    watched.node.transact(partial(_clear_busy, attempt))
                self._forget(watched)

    def prepare_exit(self) -> None:
        """Let the runs of all abandoned threads continue soon after this process ends, not after their leases."""
        self.release_runs()
        for watched in list(self._watched.values()):
            watched.state = evolve(watched.state, lease=EXIT_S)
            self._renew(watched)

    async def _call(self, runtime: Runtime, watched: _Watched, function: Function, timeout: float) -> _Ending:
        attempt = watched.attempt
        if not function.is_async and self.loop is None and timeout == inf:
            try:
                return _call_plain(attempt, function.call), None
            except BaseException as error:
                return None, error
        deadline = time.monotonic() + timeout
        running, blocked_s = self._start(watched, function)
        done = runtime.event_of(running.future)
        try:
            while not running.future.done():
                if (left := deadline + blocked_s() - time.monotonic()) <= 0:
                    attempt.is_timed_out = True
                    break
                await runtime.wait(done, max(WAIT_MIN_S, min(left, POLL_S if runtime is BLOCKING else inf)))
                if not running.future.done() and has_lost_lease(attempt):
                    attempt.is_lost = True
                    break
                holder = watched.loop and watched.loop.holder
                if holder and holder[0].awaits_run and running.future.cancel():  # The holder may wait for this run.
                    running, blocked_s = self._start(watched, attrs.evolve(function, own_loop=True))
                    done = runtime.event_of(running.future)
        except BaseException:
            attempt.is_over = attempt.is_lost = True
            running.cancel()
            raise
        attempt.blocked_s = blocked_s()
        if attempt.is_timed_out or attempt.is_lost:
            attempt.is_over = True
            running.cancel()
            await runtime.wait(done, CANCELLATION_S if function.is_async else 0)
            return None, _timed_out(running.future, timeout)
        return _ending_of(attempt, running.future)

    def _start(self, watched: _Watched, function: Function) -> tuple[Running, Callable[[], float]]:
        """Start *function*. See ``Loop.start`` for the result."""
        attempt, library = watched.attempt, self.library if self.loop is None else self.loop.runtime
        plain = partial(_call_plain, attempt, function.call)

        async def call() -> Any:
            with attempt.activity:
                try:
                    return await (function.call() if function.is_async else library.offload(plain))
                finally:
                    restore_trace()

        if function.is_async and function.own_loop:
            watched.loop = None
            return start_alone(library, attempt, call), lambda: 0.0
        if not function.is_async and self.loop is None:
            start_thread(plain, (running := Running()).future)
            return running, lambda: 0.0
        watched.loop = self.loop or shared_loop(library)
        return watched.loop.start(attempt, call)

    def _forget(self, watched: _Watched) -> None:
        with self._lock:
            if self._watched.get(watched.attempt.id) is watched:
                del self._watched[watched.attempt.id]

    def _monitor(self) -> None:
        while True:
            time.sleep(MONITOR_S)
            self.release_runs()
            with self._lock:
                if not (all_watched := list(self._watched.values())):
                    self._is_monitoring = False
                    return
            active = [each for each in all_watched if each.attempt.is_active]
            if (count := sum(each.is_dismissed for each in active)) > self._abandoned_max:
                self._give_up(f"{count} functions are still running after their time limit or cancellation")
            for watched in active:
                self._check(watched)

    def _check(self, watched: _Watched) -> None:
        attempt, state, now = watched.attempt, watched.state, time.monotonic()
        holder = watched.loop and watched.loop.holder
        if holder and holder[0] is attempt and now - holder[1] > (state.timeout or inf) + BLOCKED_MAX_S:
            self._give_up(f"{attempt} still blocks the event loop {BLOCKED_MAX_S:g} s after its time limit")
        is_due = now - watched.renewed_at > min(state.lease, HANDOVER_S) / 4
        if is_due and (watched.is_dismissed or has_lost_lease(attempt)):
            self._renew(watched)

    def _renew(self, watched: _Watched) -> None:
        attempt, watched.renewed_at = watched.attempt, time.monotonic()
        with self._renewing, suppress(huton.HutonError):
            lease = watched.state.lease
            if watched.node.bucket(attempt.connection.bucket).expire(busy_key(attempt.id), lease):
                watched.node.transact(lambda each: attempt.connection.store(each).keep_call(attempt.id, lease))


def _call_plain(attempt: Attempt, function: Callable[[], Any]) -> Any:
    with attempt.activity:
        try:
            return function()
        finally:
            restore_trace()


def _clear_busy(attempt: Attempt, transaction: huton.sync.Transaction) -> None:
    attempt.connection.store(transaction).clear_busy(attempt.id, attempt.token.fence)


def has_lost_lease(attempt: Attempt) -> bool:
    try:
        attempt.check()
    except huton.HutonError:
        return True
    return False


def _ending_of(attempt: Attempt, future: Future[Any]) -> _Ending:
    if future.cancelled() or _is_interrupted(attempt, future.exception()):
        attempt.is_lost = True
        return None, None
    failure = future.exception()
    return future.result() if failure is None else None, failure


def _is_interrupted(attempt: Attempt, error: BaseException | None) -> bool:
    """Return whether the worker's end has caused *error*. A function that awaits a cancelled future has failed."""
    errors = [] if error is None else leaves(error)
    if any(isinstance(each, asyncio.CancelledError) for each in errors):
        return has_lost_lease(attempt)
    return any(isinstance(each, trio.Cancelled) for each in errors)


def _timed_out(cancelled: Future[Any], timeout: float) -> TaskTimeout:
    error = TaskTimeout(f"the task exceeded its time limit of {timeout:g} s")
    if cancelled.done() and not cancelled.cancelled():
        error.__cause__ = cancelled.exception()  # This shows where the function was.
    return error
