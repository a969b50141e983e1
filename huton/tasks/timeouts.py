"""Keep the timeouts of asyncio and trio running while a workflow is suspended.

A suspension unwinds the function, and with it each ``asyncio.timeout`` or cancel scope. So the run gets a timer for
each of them, which is stored like the timeout of an event. Its name contains the *point*, in the ``Order`` of outcomes,
at which it was found. When a replay passes that point, it finds the same timeouts again. If the timer has fired, the
replay makes the timeout expire in the timer's turn.

While another branch runs a step, a timeout around a wait can also expire by itself. That leaves the same record.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import pairwise
from math import inf
from types import FunctionType, MethodType
from typing import Any, Final

import attrs
import trio

from huton.runs.records import TIMEOUT_NAME, Step
from huton.runs.store import EVENT_TIMEOUT, Waits
from huton.tasks.attempt import Attempt
from huton.tasks.history import LAST, History, Order
from huton.tasks.runtimes import TRIO, current_runtime
from huton.tasks.subtasks import is_busy, is_huton

__all__ = ["Timeouts"]

EXPIRED_MAX: Final = 500
"""How many timeouts may wake one run. Each leaves a record, and a loop could poll for ever without using a step."""

SUSPENSION: Final = 2
"""The middle of a suspension's ``Order``."""

CLOCK_RESOLUTION_S: Final = 0.02

EXITS: Final = ("__exit__", "__aexit__")

# Any, throughout this module: coroutines, generators and context managers.


@attrs.frozen
class _Timeout:
    """A timeout with a *deadline* on the event loop's clock. *subject* identifies it within one replay."""

    subject: object
    deadline: float
    has_ended: Callable[[], bool]
    expire: Callable[[], object]


class Timeouts:
    """The timeouts of one replay. A method that takes the *coroutines* of its branches needs them to be at rest.

    Attributes:
        turn: when the replay must call ``advance``, or ``LAST``.
    """

    def __init__(self, attempt: Attempt, history: History, timers: Iterable[str]) -> None:
        self.turn = LAST
        self._attempt: Final = attempt
        self._history: Final = history
        self._stored: Final = {*timers, *history.timeouts}
        matches = filter(None, map(TIMEOUT_NAME.fullmatch, self._stored))
        points = {(int(each[1]), 1, float(each[2])) if each[2] else (int(each[1]), SUSPENSION, 0) for each in matches}
        self._points: Final[list[Order]] = sorted(points, reverse=True)
        self._names: dict[object, str] = {}
        self._watched: list[tuple[str, _Timeout, Order]] = []
        self._noted = 0
        self.update()

    def update(self) -> None:
        """Compute ``turn`` again, because the history may have changed."""
        self.turn = min(self._first_expired()[0] or LAST, self._points[-1] if self._points else LAST)

    def advance(self, coroutines: Iterable[Any]) -> None:
        """Find the timeouts that an earlier replay has named at this point, or make one expire."""
        timeouts = self._find(coroutines, self._points.pop() if self._points[-1:] == [self.turn] else LAST)
        self._names = {timeout.subject: name for name, timeout in timeouts.items() if name in self._stored}
        order, step = self._first_expired()
        if step is not None and order == self.turn:  # Otherwise the workflow has left that block.
            del self._names[(timeout := timeouts[step.name]).subject]
            self._attempt.raised.append((TimeoutError(), step))  # Unless it is handled, ``Run.retry`` forgets it.
            timeout.expire()
        self.update()

    def waits(self, coroutines: Iterable[Any]) -> Waits:
        """Return the timers for a suspension. The store keeps the deadlines of those that it has already."""
        timeouts = self._find(coroutines, (self._history.revision, SUSPENSION, 0))
        if timeouts and not self._has_room():
            message = "%s has had %d timeouts, and further ones do not wake it: pass timeout= to context.first"
            self._attempt.logger.warning(message, self._attempt, EXPIRED_MAX)
            return {}
        return {("event", name): time.time() + timeout.deadline - _now() for name, timeout in timeouts.items()}

    def watch(self, coroutines: Iterable[Any], next_order: Order) -> None:
        """Prepare for timeouts that expire by themselves before the outcome *next_order*, while steps are running."""
        order = next_order[0], 1, round(next_order[2] - 1 / (self._noted + 2), 9)  # After those that are noted already.
        self._watched = [(name, timeout, order) for name, timeout in self._find(coroutines, order).items()]

    def note(self) -> None:
        """Record which timeouts have expired since ``watch``. They are saved like the failures of steps."""
        for name, timeout, order in self._watched:
            if timeout.has_ended() and timeout.deadline < _now() + CLOCK_RESOLUTION_S and self._has_room():
                step = Step(kind="event", name=name, at=time.time(), error=list(EVENT_TIMEOUT), order=[*order[::2]])
                self._attempt.failures.append(step)
                self._names.pop(timeout.subject, None)
                self._noted += 1
        self._watched = []

    def _has_room(self) -> bool:
        return len(self._history.timeouts) + self._noted < EXPIRED_MAX

    def _first_expired(self) -> tuple[Order, Step] | tuple[None, None]:
        return self._history.first(("event", name) for name in self._names.values())

    def _find(self, coroutines: Iterable[Any], point: Order) -> dict[str, _Timeout]:
        """Return the running timeouts by name. New ones are named after their function and *point*."""
        found, counts = {}, Counter[str]()
        place = f"{point[0]}/{point[2]}" if point[1] == 1 else point[0]
        for coroutine in coroutines:
            for function, timeout in () if is_busy(coroutine) else _timeouts_in(coroutine):
                if timeout.deadline < inf and not timeout.has_ended():
                    counts[function] += 1
                    name = f"<timeout {counts[function]} in {function:.100} at {place}>"
                    found[self._names.get(timeout.subject, name)] = timeout
        return found


def _timeouts_in(coroutine: Any) -> Iterator[tuple[str, _Timeout]]:
    """Yield the timeouts of a suspended *coroutine* and of those that it awaits, each with the name of its function."""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None and not is_huton(frame):
        function = frame.f_code.co_name
        for each in _open_blocks(coroutine):
            if isinstance(each, asyncio.Timeout):
                yield function, _Timeout(each, each.when() or inf, each.expired, partial(each.reschedule, -inf))
            elif type(each).__name__ == "CancelScope":  # That of trio or anyio.
                has_ended = partial(getattr, each, "cancel_called")
                yield function, _Timeout(each, each.deadline, has_ended, partial(_expire_scope, each))
        if frame.f_globals.get("__name__") == "asyncio.tasks":  # ``wait``, and ``wait_for`` in Python 3.11.
            handle, waiter = frame.f_locals.get("timeout_handle"), frame.f_locals.get("waiter")
            if handle is not None and waiter is not None:
                yield function, _Timeout(waiter, handle.when(), waiter.done, partial(waiter.set_result, None))
        coroutine = coroutine.cr_await


def _open_blocks(suspended: Any) -> Iterator[Any]:
    """Yield the context managers of the ``with`` blocks that a coroutine or generator is in, also within them.

    Its stack holds the exit method of each. Since Python 3.14, that is a function followed by its object.
    """
    for earlier, each in pairwise([None, *gc.get_referents(suspended)]):
        if type(each) is MethodType and getattr(each, "__name__", "") in EXITS:
            manager = each.__self__
        elif type(earlier) is FunctionType and earlier.__name__ in EXITS:
            manager = each
        else:
            continue
        yield manager
        if type(manager).__module__ == "contextlib" and hasattr(manager, "gen"):  # As in ``trio.fail_after``.
            yield from _open_blocks(manager.gen)


def _expire_scope(scope: Any) -> None:
    scope.deadline = _now()  # The ``fail_after`` of anyio raises only after the deadline.
    scope.cancel()


def _now() -> float:
    return trio.current_time() if current_runtime() is TRIO else asyncio.get_running_loop().time()
