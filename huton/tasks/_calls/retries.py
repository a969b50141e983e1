"""When to try a task or a step again, and ``StepTries``, which gives a step its own tries and time limit.

For example, ``context.using(tries=3, timeout=10).step("charge", charge)`` calls a plain function that is slow:

1. After 10 s, the first try fails with ``TaskTimeout``. Python cannot stop a thread, so ``charge`` keeps running.
2. After a backoff, the second try waits for that same call, because another call could charge twice. If the call
   returns within this try, its result is the step's result.
3. If the call raises instead, the third try calls ``charge`` again, unless ``may_retry`` rejects the error.

An async function is cancelled at its time limit, so each try calls it again. The tries of a step wait for their
backoffs in the worker, and the deadline of an enclosing ``Context.timeout`` ends them early.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from math import inf
from typing import Any, Final

import attrs
import trio

from huton._runtime.runs.records import derive_id, describe_error
from huton._util.exception_groups import leaves
from huton.tasks._calls.attempt import Attempt, report_error, running_step
from huton.tasks._calls.runtimes import ASYNCIO, BLOCKING, WAIT_MIN_S, current_runtime, start_thread
from huton.tasks._calls.supervisor import POLL_S, has_lost_lease
from huton.tasks.errors import Fail, Retry, StepFailed, TaskTimeout, WorkerLost, raised_cause
from huton.tasks.options import (
    DURATION_MAX_S,
    TRIES_MAX,
    RetryIf,
    check_integer,
    check_retry_if,
    to_backoff,
    to_seconds,
)

JITTER: Final = 0.25
"""A delay is longer than its backoff by up to this share."""

# Any, throughout this module: the results of steps.


def fraction(*parts: object) -> float:
    """Return a number from 0 to 1 that looks random. It leaves the application's random generator alone."""
    return int(derive_id(*parts)[:8], 16) / 2**32


def backoff_delay(backoff: Sequence[float], number: int, run_id: str) -> float:
    """Return the delay after the try *number*. Runs that have failed together get different ones."""
    delay = min(backoff[0] * 2.0 ** min(number - 1, 100), backoff[1])
    return min(delay * (1 + JITTER * fraction(run_id, number)), DURATION_MAX_S)


def unwrapped(error: BaseException) -> list[BaseException]:
    """Return the ``leaves`` of *error*, with the exception of each failed step in place of its ``StepFailed``."""
    found = [raised_cause(each) or each if isinstance(each, StepFailed) else each for each in leaves(error)]
    return [leaf for each in found for leaf in leaves(each)]


def requested_retry(error: BaseException) -> Retry | None:
    return next((each for each in unwrapped(error) if isinstance(each, Retry)), None)


def may_retry(error: BaseException, retry_if: RetryIf | None, attempt: Attempt) -> bool:
    """Return whether a try that has ended with *error* may have a successor."""
    errors = [each for each in unwrapped(error) if not isinstance(each, Retry | TaskTimeout | WorkerLost)]
    if any(isinstance(each, Fail) for each in errors):
        return False
    if retry_if is None:
        return True
    if isinstance(retry_if, type | tuple):
        return all(isinstance(each, retry_if) for each in errors)
    try:
        return all(map(retry_if, errors))
    except Exception:
        attempt.logger.exception("retry_if has failed for %s, which therefore keeps its tries", attempt)
        return True


class DeadlinePassed(Exception):
    """A step gets no further try, because it is cancelled or a ``Context.timeout`` is due. No workflow sees this."""


@attrs.frozen
class StepTries:
    """The arguments of ``Context.using``. Without *tries*, a failed step is left to the tries of its workflow.

    Attributes:
        time_left: returns for how many more seconds another try may begin.
    """

    attempt: Attempt
    tries: int | None
    backoff: list[float]
    timeout: float | None
    retry_if: RetryIf | None
    time_left: Callable[[], float] = attrs.field(default=lambda: inf)

    @classmethod
    def parse(
        cls, attempt: Attempt, tries: object, backoff: object, timeout: object, retry_if: RetryIf | None
    ) -> StepTries:
        """Raises ``InvalidRequest``."""
        return cls(
            attempt,
            None if tries is None else check_integer("tries", tries, 1, TRIES_MAX),
            to_backoff(backoff),
            None if timeout is None else to_seconds("timeout", timeout, 0.001),
            check_retry_if(retry_if),
        )

    def call(self, function: Callable[[], Any]) -> Any:
        """Return the result of *function*, or a coroutine for it if *function* returns an awaitable."""
        if inspect.iscoroutinefunction(function):
            return self._await(function, None, 1)
        number, running, called_in = 1, Future[Any](), 1
        while True:
            try:
                if self.timeout is None:
                    value = function()
                else:
                    # A thread cannot be stopped, so the next try waits for the same call.
                    if number == 1 or not _may_succeed(running):
                        running, called_in = start_thread(self.attempt.activity(function)), number
                    value = self._result(running)
                return self._await(function, value, number) if inspect.isawaitable(value) else value
            except Exception as error:
                is_hung = self.timeout and not running.done()
                if number == self.tries and is_hung and self._may_repeat(number - called_in):
                    raise
                self._back_off(self._delay(error, number), running)
                if self._is_over():
                    raise
            number += 1

    def _back_off(self, delay: float, running: Future[Any]) -> None:
        end = time.monotonic() + delay
        while not self._is_over():
            # A try that only waits for the *running* call begins nothing.
            limit = inf if self.timeout and _may_succeed(running) else self._check_deadline()
            if (now := time.monotonic()) >= end:
                return
            deadline = min(end, now + limit)  # The fixture ``huton_tasks`` skips to this time.
            left = deadline - now
            time.sleep(max(WAIT_MIN_S, min(left, POLL_S)))

    async def _back_off_async(self, delay: float) -> None:
        while (limit := max(WAIT_MIN_S, self._check_deadline())) < delay:
            await current_runtime().sleep(limit)
            delay -= limit
        await current_runtime().sleep(delay)
        self._check_deadline()

    def _check_deadline(self) -> float:
        """Return ``time_left``, or raise ``DeadlinePassed``."""
        if (left := self.time_left()) <= 0:
            raise DeadlinePassed
        return left

    def _may_repeat(self, waits: int) -> bool:
        """Return whether the workflow's next try should repeat a hung call, for which *waits* tries only waited."""
        return self.attempt.is_killable and self.attempt.run is not None and self.attempt.run.attempt <= waits

    def _result(self, running: Future[Any]) -> Any:
        if not BLOCKING.event_of(running).wait(self.timeout):
            raise self._timed_out()
        return running.result()

    async def _await(self, function: Callable[[], Any], first: Awaitable[Any] | None, number: int) -> Any:
        while True:
            try:
                return await self._limit(function() if first is None else first)
            except Exception as error:
                await self._back_off_async(self._delay(error, number))
            first, number = None, number + 1

    async def _limit(self, awaitable: Awaitable[Any]) -> Any:
        if self.timeout is None:
            return await awaitable
        if current_runtime() is ASYNCIO:
            scope = asyncio.timeout(self.timeout)
            try:
                async with scope:
                    return await awaitable
            except TimeoutError:
                if not scope.expired():
                    raise
        else:
            with trio.move_on_after(self.timeout):
                return await awaitable
        raise self._timed_out()

    def _timed_out(self) -> TaskTimeout:
        self.attempt.has_abandoned_step = True  # An async function may have started a thread too.
        return TaskTimeout(f"the step exceeded its time limit of {self.timeout:g} s")

    def _is_over(self) -> bool:
        return self.attempt.is_over or has_lost_lease(self.attempt)

    def _delay(self, error: Exception, number: int) -> float:
        """Return the delay after the try *number*, or raise its *error* if it was the last."""
        report_error(error)
        retry = requested_retry(error)
        if retry is not None and not retry.use_try:
            raise error
        if number == self.tries or not may_retry(error, self.retry_if, self.attempt):
            raise self.attempt.final(error)
        if self.tries is None:
            raise error
        self.attempt.logger.warning("a step of %s failed in try %d of %d: %r", self.attempt, number, self.tries, error)
        if retry is not None and retry.after is not None:
            return retry.after
        return backoff_delay(self.backoff, number, self.attempt.id)


def _may_succeed(running: Future[Any]) -> bool:
    return not running.done() or running.exception() is None


class Inside:
    """Surrounds the function of the step *name*. If it *reports*, it turns an exception into ``StepFailed``."""

    def __init__(self, name: str, *, reports: bool = False) -> None:
        self._name: Final = name
        self._reports: Final = reports

    def __enter__(self) -> None:
        self._outer = running_step.set(self._name)

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, DeadlinePassed):
            error = None  # The step has not failed.
        if error is not None:
            report_error(error)
        with suppress(ValueError):  # The garbage collector closes an abandoned coroutine in any context.
            running_step.reset(self._outer)
        if self._reports and isinstance(error, Exception):
            raise step_failed(self._name, error) from error


def step_failed(name: str, error: Exception) -> StepFailed:
    return StepFailed(f"the step {name!r}", *describe_error(error))
