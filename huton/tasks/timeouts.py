"""Keep the timeouts of asyncio and trio running while a workflow is suspended.

A suspension unwinds the function, and with it each ``asyncio.timeout`` or cancel scope. So the run gets a timer for
each of them, which is stored like the timeout of an event. Its name contains the *point*, in the ``Order`` of outcomes,
at which it was found. When a replay passes that point, it finds the same timeouts again. If the timer has fired, the
replay makes the timeout expire in the timer's turn.

While another branch runs a step, a timeout around a wait can also expire by itself. That leaves the same record.

A replay restarts each timeout, so the deadline on the event loop's clock is later than the timer's. That keeps it
from expiring at the wrong point, but the workflow may compute a new deadline from it. So after each outcome, and until
the next call of the context, a timeout *shows* the time that was left at that outcome. If the workflow moves the
deadline, the timer is obsolete, and the next suspension stores a new one.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, suppress
from functools import cache, partial
from itertools import islice, pairwise
from math import inf
from types import FunctionType, GeneratorType, MethodType
from typing import Any, Final

import attrs
import trio

from huton.errors import InvalidRequest
from huton.runs.records import TIMEOUT_NAME, Step
from huton.runs.store import EVENT_TIMEOUT, Waits
from huton.tasks.attempt import Attempt
from huton.tasks.history import LAST, History, Order
from huton.tasks.runtimes import TRIO, current_runtime
from huton.tasks.subtasks import is_busy, is_huton

__all__ = ["Timeouts"]

EXPIRED_MAX: Final = 500
"""How many timeouts may expire in a run that waits again. Each leaves a record, and a loop could poll forever."""

SUSPENSION: Final = 2
"""The middle of a suspension's ``Order``."""

CLOCK_RESOLUTION_S: Final = 0.02

SHOWN_MIN_S: Final = 1.0
"""A timeout that showed less time than this could expire while the workflow reacts to an outcome."""

SHOWN_MAX: Final = 20
"""How many timeouts show their time, the outermost first. Each costs two changes of its deadline for each outcome."""

EXITS: Final = ("__exit__", "__aexit__")

# Any, throughout this module: coroutines, generators and context managers.


@attrs.frozen
class _Timeout:
    """A timeout with a *deadline* on the event loop's clock. *subject* identifies it within one replay."""

    subject: object
    deadline: Callable[[], float]
    has_ended: Callable[[], bool]
    expire: Callable[[], object]
    move: Callable[[float], object] = lambda _: None


@attrs.define
class _Timer:
    """The stored timer *name* of a *timeout*.

    Attributes:
        stored_at, ends_at: its stored deadline, and that after the workflow's moves, as POSIX timestamps.
        seen: the timeout's deadline at the latest look. It is compared by identity, because on a coarse clock a
            timeout that is reset can get an equal deadline.
    """

    name: str
    timeout: _Timeout
    stored_at: float
    ends_at: float
    seen: float
    is_moved: bool = False

    def set(self, deadline: float) -> None:
        with suppress(RuntimeError):  # The workflow has left the block.
            self.timeout.move(deadline)
        self.seen = self.timeout.deadline()


class Timeouts:
    """The timeouts of one replay. A method that takes the *coroutines* of its branches needs them to be at rest.

    Attributes:
        turn: when the replay must call ``advance``, or ``LAST``.
    """

    def __init__(self, attempt: Attempt, history: History, timers: Mapping[str, float]) -> None:
        self.turn = LAST
        self._attempt: Final = attempt
        self._history: Final = history
        self._latest: Final = timers  # Those of the latest suspension.
        self._stored: Final = {*timers, *history.timeouts}
        matches = filter(None, map(TIMEOUT_NAME.fullmatch, self._stored))
        points = {(int(each[1]), 1, float(each[2])) if each[2] else (int(each[1]), SUSPENSION, 0) for each in matches}
        self._points: Final[list[Order]] = sorted(points, reverse=True)
        self._timers: dict[object, _Timer] = {}
        self._shown: list[tuple[_Timer, float]] = []  # With the deadline to restore.
        self._clock = -inf  # The time of the latest outcome.
        self._offset = 0.0  # That time minus the event loop's, when the workflow saw the outcome.
        self._watched: list[tuple[str, _Timeout, Order]] = []
        self._noted = 0
        self.update()

    def update(self) -> None:
        """Compute ``turn`` again, because the history may have changed."""
        self.turn = min(self._first_expired()[0] or LAST, self._points[-1] if self._points else LAST)

    def advance(self, coroutines: Iterable[Any]) -> None:
        """Find the timeouts that an earlier replay has named at this point, or make one expire."""
        timeouts = self._find(coroutines, self._points.pop() if self._points[-1:] == [self.turn] else LAST)
        earlier, self._timers = self._timers, {}
        for name, timeout in timeouts.items():
            if name in self._stored:
                found = self._history.find("event", name)
                at = self._latest[name] if found is None else found[1].at
                self._timers[timeout.subject] = _Timer(name, timeout, at, at, timeout.deadline())
            elif timeout.subject in earlier:
                self._timers[timeout.subject] = earlier[timeout.subject]
        order, step = self._first_expired()
        if step is not None and order == self.turn:  # Otherwise the workflow has left that block, or moved its end.
            del self._timers[(timeout := timeouts[step.name]).subject]
            self._attempt.raised.append((TimeoutError(), step))  # Unless it is handled, ``Run.retry`` forgets it.
            self.show(step.at)
            timeout.expire()
        self.update()

    def show(self, at: float) -> None:
        """Until ``note``, let the timeouts show the time that was left *at* the outcome whose turn has come."""
        self._clock = max(self._clock, at)
        if not self._timers:
            return
        self._hide()
        self._offset = self._clock - (now := _now())
        for timer in islice(self._timers.values(), SHOWN_MAX):
            self._follow(timer, time.time() - now)
            if now < timer.seen < inf:
                self._shown.append((timer, timer.seen))
                timer.set(max(timer.ends_at - self._offset, min(timer.seen, now + SHOWN_MIN_S)))

    def waits(self, coroutines: Iterable[Any]) -> Waits:
        """Return the timers for a suspension. The store keeps the deadlines of those that it has already."""
        timeouts = self._find(coroutines, (self._history.revision, SUSPENSION, 0))
        if timeouts and not self._has_room():
            message = f"a run has at most {EXPIRED_MAX} expired timeouts: pass timeout= to context.first instead"
            self._attempt.refusal = self._attempt.final(InvalidRequest(message))
        # After ``Run.retry``, no timer is among the latest, so each timeout starts again.
        ends = {subject: timer.ends_at for subject, timer in self._timers.items() if timer.name in self._latest}
        offset = time.time() - _now()
        return {("event", name): ends.get(each.subject, each.deadline() + offset) for name, each in timeouts.items()}

    def watch(self, coroutines: Iterable[Any], next_order: Order) -> None:
        """Prepare for timeouts that expire by themselves before the outcome *next_order*, while steps are running."""
        order = next_order[0], 1, round(next_order[2] - 1 / (self._noted + 2), 9)  # After those that are noted already.
        self._watched = [(name, timeout, order) for name, timeout in self._find(coroutines, order).items()]

    def note(self) -> None:
        """Record which timeouts have expired since ``watch``. They are saved like the failures of steps."""
        if self._shown:
            self._hide()
        for name, timeout, order in self._watched:
            if timeout.has_ended() and timeout.deadline() < _now() + CLOCK_RESOLUTION_S and self._has_room():
                step = Step(kind="event", name=name, at=time.time(), error=list(EVENT_TIMEOUT), order=[*order[::2]])
                self._attempt.failures.append(step)
                self._timers.pop(timeout.subject, None)
                self._noted += 1
        self._watched = []

    def _hide(self) -> None:
        """Reverse ``show``, except for the deadlines that the workflow has moved."""
        for timer, deadline in self._shown:
            if not self._follow(timer, self._offset):
                timer.set(deadline)
            elif timer.seen <= _now() and self._history.find("event", timer.name) is None:
                # It expires by itself. Later replays need the old deadline to do the same.
                step = Step(kind="event", name=timer.name, at=timer.stored_at, error=list(EVENT_TIMEOUT))
                self._attempt.failures.append(step)
        self._shown = []

    def _follow(self, timer: _Timer, offset: float) -> bool:
        """Return whether the workflow has just moved the deadline. *offset* turns that into a POSIX timestamp."""
        if (deadline := timer.timeout.deadline()) is timer.seen:
            return False
        timer.seen, timer.ends_at, timer.is_moved = deadline, deadline + offset, True
        return True

    def _has_room(self) -> bool:
        return len(self._history.timeouts) + self._noted <= EXPIRED_MAX

    def _first_expired(self) -> tuple[Order, Step] | tuple[None, None]:
        return self._history.first(("event", timer.name) for timer in self._timers.values() if not timer.is_moved)

    def _find(self, coroutines: Iterable[Any], point: Order) -> dict[str, _Timeout]:
        """Return the running timeouts by name. New and moved ones are named after their function and *point*."""
        self._hide()
        for timer in self._timers.values():
            self._follow(timer, time.time() - _now())
        names = {subject: timer.name for subject, timer in self._timers.items() if not timer.is_moved}
        found, counts = dict[object, tuple[str, _Timeout]](), Counter[str]()
        place = f"{point[0]}/{point[2]}" if point[1] == 1 else point[0]
        for coroutine in coroutines:
            for function, timeout in () if is_busy(coroutine) else _timeouts_in(coroutine):
                if timeout.subject not in found and timeout.deadline() < inf and not timeout.has_ended():
                    counts[function] += 1
                    name = f"<timeout {counts[function]} in {function:.100} at {place}>"
                    found[timeout.subject] = names.get(timeout.subject, name), timeout
        return dict(found.values())


def _timeouts_in(coroutine: Any) -> Iterator[tuple[str, _Timeout]]:
    """Yield the timeouts of a suspended *coroutine* and of those that it awaits, each with the name of its function."""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None and not is_huton(frame):
        function = frame.f_code.co_name
        closing = _within(frame.f_locals.get("self")) if function == "__aexit__" else ()  # A nursery waits there.
        for each in (*closing, *_open_blocks(coroutine)):
            if isinstance(each, asyncio.Timeout):
                expire = partial(each.reschedule, -inf)
                yield function, _Timeout(each, partial(_when, each), each.expired, expire, each.reschedule)
            elif type(each).__name__ == "CancelScope":  # That of trio or anyio.
                deadline, has_ended = partial(getattr, each, "deadline"), partial(getattr, each, "cancel_called")
                move = partial(setattr, each, "deadline")
                yield function, _Timeout(each, deadline, has_ended, partial(_expire_scope, each), move)
        yield from ((function, timeout) for timeout in map(_as_completed, gc.get_referents(coroutine)) if timeout)
        if frame.f_globals.get("__name__") == "asyncio.tasks":  # ``wait``, and ``wait_for`` in Python 3.11.
            handle, waiter = frame.f_locals.get("timeout_handle"), frame.f_locals.get("waiter")
            if handle is not None and waiter is not None:
                yield function, _Timeout(waiter, cache(handle.when), waiter.done, partial(waiter.set_result, None))
        coroutine = coroutine.cr_await


def _as_completed(iterator: Any) -> _Timeout | None:
    """Return the timeout of *iterator* if it comes from ``asyncio.as_completed``, a generator before Python 3.13."""
    if type(iterator).__name__ == "_AsCompletedIterator":
        handle, left, expire = iterator._timeout_handle, iterator._todo, iterator._handle_timeout
    elif type(iterator) is GeneratorType and iterator.gi_code is asyncio.as_completed.__code__ and iterator.gi_frame:
        handle, left, expire = map(iterator.gi_frame.f_locals.get, ("timeout_handle", "todo", "_on_timeout"))
    else:
        return None
    return None if handle is None else _Timeout(iterator, cache(handle.when), lambda: not left, expire)


def _open_blocks(suspended: Any) -> Iterator[Any]:
    """Yield the context managers of the ``with`` blocks that a coroutine or generator is in, also within them.

    Its stack holds the exit method of each. Since Python 3.14, that is a function followed by its object.
    """
    for earlier, each in pairwise([None, *gc.get_referents(suspended)]):
        if type(each) is MethodType and getattr(each, "__name__", "") in EXITS:
            yield from _within(each.__self__)
        elif type(earlier) is FunctionType and earlier.__name__ in EXITS:
            yield from _within(each)


def _within(manager: Any) -> Iterator[Any]:
    """Yield a context *manager*, and those that it has entered."""
    yield manager
    if isinstance(manager, ExitStack | AsyncExitStack):
        for _, callback in getattr(manager, "_exit_callbacks", ()):
            yield from _within(getattr(callback, "__self__", None))
    elif type(manager).__name__ == "NurseryManager":
        yield getattr(manager, "_scope", None)
    elif type(manager).__module__ == "contextlib" and hasattr(manager, "gen"):  # As in ``trio.fail_after``.
        yield from _open_blocks(manager.gen)


def _when(timeout: asyncio.Timeout) -> float:
    return inf if (deadline := timeout.when()) is None else deadline


def _expire_scope(scope: Any) -> None:
    scope.deadline = _now()  # The ``fail_after`` of anyio raises only after the deadline.
    scope.cancel()


def _now() -> float:
    return trio.current_time() if current_runtime() is TRIO else asyncio.get_running_loop().time()
