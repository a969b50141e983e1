"""Keep the timeouts of asyncio and trio running while a workflow is suspended.

A suspension unwinds the function, and with it each ``asyncio.timeout`` or cancel scope. So the run gets a timer for
each of them, which is stored like the timeout of an event. Its name contains the *point*, in the ``Order`` of outcomes,
at which it was found. When a replay passes that point, it finds the same timeouts again. If the timer has fired, the
replay makes the timeout expire in the timer's turn.

While a step is running, a timeout can also expire by itself. That leaves the same record.

The replay log has a snapshot of the timeouts at each point, so that a replay of changed code can tell where it is, and
which timeout is which; see ``huton.tasks._workflows.timeout_snapshots``. Version 0.5 stored only the names. Do not
extend the search of frames to further kinds of timeouts: ``huton.tasks._workflows.unfollowed`` refuses those.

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

from huton._runtime.runs.records import TIMEOUT_NAME, Step
from huton._runtime.runs.store import EVENT_TIMEOUT, Waits
from huton.errors import InvalidRequest
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._calls.runtimes import TRIO, current_runtime
from huton.tasks._calls.subtasks import is_busy, is_huton, lineage
from huton.tasks._workflows.history import LAST, STEP, SUSPENSION, History, Order
from huton.tasks._workflows.outcomes import RecordedOutcome, mismatch
from huton.tasks._workflows.timeout_snapshots import WAITS_MAX, TimeoutSnapshot, places_in_branches

EXPIRED_MAX: Final = 500
"""How many timeouts may expire in a run that waits again. Each leaves a record, and a loop could poll forever."""

AT_WAITS: Final = "at waits"
BEFORE_STEPS: Final = "before steps"
TOO_LATE: Final = "too late"
"""What the replay log says of an expiry: all branches were waiting, some had steps, or its block had ended."""

CLOCK_RESOLUTION_S: Final = 0.02

SHOWN_MIN_S: Final = 1.0
"""A timeout that showed less time than this could expire while the workflow reacts to an outcome."""

SHOWN_MAX: Final = 20
"""How many timeouts show their time, the outermost first. Each costs two changes of its deadline for each outcome."""

EXITS: Final = ("__exit__", "__aexit__")

# Any, throughout this module: coroutines, generators and context managers.


@attrs.frozen
class _Timeout:
    """A timeout with a *deadline* on the event loop's clock. *subject* identifies it within one replay.

    Attributes:
        branch: in a subtask, the key of a wait in or below that task.
    """

    subject: object
    deadline: Callable[[], float]
    has_ended: Callable[[], bool]
    expire: Callable[[], object]
    move: Callable[[float], object] = lambda _: None
    branch: str | None = None

    def has_expired(self) -> bool:
        """Return whether it has expired. After its deadline, an ``asyncio.wait`` that ended in time looks the same."""
        return self.has_ended() and self.deadline() < loop_time() + CLOCK_RESOLUTION_S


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
        open_waits: the waits in progress by their keys, the oldest first.
    """

    def __init__(self, attempt: Attempt, history: History, replay_log: ReplayLog, timers: Mapping[str, float]) -> None:
        self.turn = LAST
        self.open_waits: Final[dict[str, RecordedOutcome]] = {}
        self._lineages: Final[dict[str, list[object]]] = {}  # By the keys of ``open_waits``.
        self._attempt: Final = attempt
        self._replay_log: Final = replay_log
        self._history: Final = history
        self._latest: Final = timers  # Those of the latest suspension.
        self._stored: Final[dict[Order, dict[str, None]]] = {}  # The names of the running and the expired timers.
        for name in (*timers, *history.timeouts):
            if (point := _point_in(name)) is not None:
                self._stored.setdefault(point, {})[name] = None
        self._points: Final = sorted(self._stored, reverse=True)
        self._missed: Final[dict[Order, list[str]]] = {}  # Points that changed code has yet to reach, with landmarks.
        self._timers: dict[object, _Timer] = {}
        self._shown: list[tuple[_Timer, float]] = []  # With the deadline to restore.
        self._clock = -inf  # The time of the latest outcome.
        self._offset = 0.0  # That time minus the event loop's, when the workflow saw the outcome.
        self._watched: tuple[dict[str, _Timeout], Order, TimeoutSnapshot] | None = None
        self._delayed: dict[object, tuple[str, _Timeout]] = {}  # See ``note_delay``. By subject, with the function.
        self._expired_early: Final = Counter[str]()  # By function: delayed timeouts that no point has accounted for.
        self._noted: Final[list[str]] = []
        self.update()

    def update(self) -> None:
        """Compute ``turn`` again, because the history may have changed."""
        self.turn = min(self._first_expired()[0] or LAST, self._points[-1] if self._points else LAST)

    @property
    def lets_steps_pass(self) -> bool:
        """Whether all branches were waiting at ``turn``. A step is then one that a deployment has added or moved."""
        if self._points[-1:] == [self.turn]:
            return self.turn.phase == SUSPENSION
        expiry = self._first_expired()[1]
        return expiry is not None and self._replay_log.get(f"expiry/{expiry.name}") == AT_WAITS

    @property
    def has_timers(self) -> bool:
        """Whether the replay has recognized a timeout that may still be running."""
        return bool(self._timers)

    def note_delay(self, coroutines: Iterable[Any]) -> None:
        """Remember the timeouts that keep running while a busy branch delays a step. They may expire early."""
        if any(point.phase == STEP for point in self._points):
            self._count_early_expiries()
            running = self._find(coroutines)
            self._delayed = {each.subject: (name, each) for name, each in running if self._name_of(each) is None}

    def begin_wait(self, recorded: RecordedOutcome) -> None:
        self.open_waits[recorded.key] = recorded
        self._lineages[recorded.key] = list(lineage())
        for point in [point for point, landmarks in self._missed.items() if recorded.key in landmarks]:
            del self._missed[point]
            self._points.append(point)
            self._points.sort(reverse=True)
            self.update()

    def end_wait(self, recorded: RecordedOutcome) -> None:
        del self.open_waits[recorded.key], self._lineages[recorded.key]

    def advance(self, coroutines: Iterable[Any], has_steps: bool) -> None:
        """Find the timeouts that an earlier replay has named at this point, or make one expire.

        Args:
            has_steps: whether a step is waiting for its turn.
        """
        running, (order, expiry) = self._find(coroutines), self._first_expired()
        if self._points[-1:] == [self.turn]:
            self._recognize(self._points.pop(), running)
            order, expiry = self._first_expired()
        earlier = self._timers
        self._timers = {each.subject: earlier[each.subject] for _, each in running if each.subject in earlier}
        if expiry is not None and order == self.turn:
            timer = next((each for each in self._timers.values() if each.name == expiry.name), None)
            if self._replay_log.get(key := f"expiry/{expiry.name}") is None:
                is_alone = not has_steps and order.phase != STEP
                self._replay_log.put(key, TOO_LATE if timer is None else AT_WAITS if is_alone else BEFORE_STEPS, expiry)
            if timer is not None:
                del self._timers[timer.timeout.subject]
                self._attempt.raised.append((TimeoutError(), expiry))  # Unless it is handled, ``Run.retry`` forgets it.
                self._replay_log.latest = expiry
                self.show(expiry.at)
                timer.timeout.expire()
        self.update()

    def _recognize(self, order: Order, running: list[tuple[str, _Timeout]]) -> None:
        """Give the *running* timeouts the timers that were stored at the point *order*."""
        stored = self._stored[order].copy()
        if (snapshot := self._read_snapshot(order)) is None:  # Version 0.5 has suspended the run.
            snapshot = self._name(running, order)[1]
            if len(stored) == len(running) == len(snapshot.timeouts) == 1 and min(stored).startswith("<timeout 1 "):
                timeouts = dict(zip(stored, snapshot.timeouts.values(), strict=True))
                snapshot = attrs.evolve(snapshot, timeouts=timeouts, branches={}, durations={})
            if stored.keys() <= snapshot.timeouts.keys():
                self._write_snapshot(order, snapshot)
        elif not snapshot.is_reached(self.open_waits):
            self._missed[order] = snapshot.landmarks
            return
        matches = snapshot.match([function for function, _ in running], [each.branch for _, each in running])
        self._count_early_expiries()
        functions = {name: function for name, (_, function, _) in snapshot.timeouts.items() if order.phase == STEP}
        early = [name for name, function in functions.items() if self._expired_early[function]]
        for position, name in snapshot.reorder(matches, list(self.open_waits), _durations(running)).items():
            if name in stored and self._name_of(timeout := running[position][1]) is None:
                if name in early and timeout.branch != snapshot.branches.get(name, [None])[0]:
                    continue
                found = self._history.find("event", name)
                at = self._latest[name] if found is None else found[1].at
                is_obsolete = self._replay_log.get(f"expiry/{name}") == TOO_LATE
                self._timers[timeout.subject] = _Timer(name, timeout, at, at, timeout.deadline(), is_obsolete)
                self._attempt.matched_timeouts.add(name)
                self._delayed.pop(timeout.subject, None)
                del stored[name]
        for name in early:
            if name in stored and self._expired_early[functions[name]]:
                self._expired_early[functions[name]] -= 1
                del stored[name]
        if not snapshot.waits and order.phase == STEP:
            return  # It may have expired by itself while a branch was busy. ``PathCheck`` notices another path.
        for name in stored:
            effect = self._replay_log.get(f"expiry/{name}")
            if effect is None and running:
                message = "%s cannot find %s in the changed code, so it may start again: use context.timeout"
                self._attempt.logger.warning(message, self._attempt, name)
            # The timeout of ``asyncio.wait`` interrupts no wait, so no ``RecordedOutcome`` would notice its loss.
            elif effect not in (None, TOO_LATE) and name not in map(
                self._replay_log.cause, self._replay_log.interruptions()
            ):
                self._attempt.refuse(mismatch(f"{name} has expired, but huton cannot find it in the changed code"))

    def _count_early_expiries(self) -> None:
        """Count the delayed timeouts that have expired. Call it often, because of ``_Timeout.has_expired``."""
        for function, timeout in [each for each in self._delayed.values() if each[1].has_ended()]:
            del self._delayed[timeout.subject]
            self._expired_early[function] += timeout.has_expired()

    def deadlines(self, coroutines: Iterable[Any]) -> list[float]:
        """Return when each running timeout ends on the event loop's clock."""
        return [timeout.deadline() for _, timeout in self._find(coroutines)]

    def show(self, at: float) -> None:
        """Until ``note``, let the timeouts show the time that was left *at* the outcome whose turn has come."""
        self._clock = max(self._clock, at)
        if not self._timers:
            return
        self._hide()
        self._offset = self._clock - (now := loop_time())
        for timer in islice(self._timers.values(), SHOWN_MAX):
            self._follow(timer, time.time() - now)
            if now < timer.seen < inf:
                self._shown.append((timer, timer.seen))
                timer.set(max(timer.ends_at - self._offset, min(timer.seen, now + SHOWN_MIN_S)))

    def waits(self, coroutines: Iterable[Any]) -> Waits:
        """Return the timers for a suspension. The store keeps the deadlines of those that it has already."""
        order = Order(self._history.revision, SUSPENSION)
        timeouts, snapshot = self._name(self._find(coroutines), order)
        if snapshot.timeouts:
            self._write_snapshot(order, snapshot)
        # The outermost timeout spans the most waits. It must survive the removal of the one at which it began.
        began = _point_in(next(iter(timeouts), "")) if snapshot.waits else None
        if began and (earlier := self._read_snapshot(began)) and earlier.timeouts.keys() <= timeouts.keys():
            self._write_snapshot(began, attrs.evolve(earlier, later_wait=snapshot.waits[-1]))
        if timeouts and not self._has_room(at_wait=True):
            message = f"a run has at most {EXPIRED_MAX} expired timeouts: pass timeout= to context.first instead"
            self._attempt.refusal = self._attempt.final(InvalidRequest(message))
        # After ``Run.retry``, no timer is among the latest, so each timeout starts again.
        ends = {subject: timer.ends_at for subject, timer in self._timers.items() if timer.name in self._latest}
        offset = time.time() - loop_time()
        return {("event", name): ends.get(each.subject, each.deadline() + offset) for name, each in timeouts.items()}

    def watch(self, coroutines: Iterable[Any], next_order: Order) -> None:
        """Prepare for timeouts that expire by themselves before the outcome *next_order*, while steps are running."""
        position = round(next_order.position - 1 / (len(self._noted) + 2), 9)  # After those that are noted already.
        timeouts, snapshot = self._name(self._find(coroutines), order := next_order._replace(position=position))
        self._watched = timeouts, order, snapshot

    def note(self) -> None:
        """End ``show``, and look for timeouts that have expired by themselves."""
        if self._shown:
            self._hide()
        if self._delayed:
            self._count_early_expiries()
        self.note_expiries()

    def note_expiries(self) -> None:
        """Record which timeouts have expired since ``watch``. They are saved like the failures of steps."""
        if self._watched is None:
            return
        (timeouts, order, snapshot), self._watched = self._watched, None
        for name, timeout in timeouts.items():
            if timeout.has_expired() and self._has_room(at_wait=bool(snapshot.waits)):
                step = Step(kind="event", name=name, at=time.time(), error=list(EVENT_TIMEOUT), order=order.stored())
                self._attempt.failures.append(step)
                self._write_snapshot(order, snapshot)
                self._replay_log.put(f"expiry/{name}", BEFORE_STEPS, step)
                self._replay_log.latest = step
                self._timers.pop(timeout.subject, None)
                self._noted.append(name)

    def _hide(self) -> None:
        """Reverse ``show``, except for the deadlines that the workflow has moved."""
        for timer, deadline in self._shown:
            if not self._follow(timer, self._offset):
                timer.set(deadline)
            elif timer.seen <= loop_time() and self._history.find("event", timer.name) is None:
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

    def _has_room(self, *, at_wait: bool) -> bool:
        """Return whether another expiry may be stored. Those around steps alone take no room from those at waits."""
        if len(self._history.timeouts) + len(self._noted) <= EXPIRED_MAX:
            return True
        points = filter(None, map(_point_in, (*self._history.timeouts, *self._noted)))
        return at_wait and sum(not each or bool(each.waits) for each in map(self._read_snapshot, points)) <= EXPIRED_MAX

    def _first_expired(self) -> tuple[Order, Step] | tuple[None, None]:
        return self._history.first(("event", timer.name) for timer in self._timers.values() if not timer.is_moved)

    def _read_snapshot(self, order: Order) -> TimeoutSnapshot | None:
        fields = self._replay_log.get(f"point/{_place(order)}")
        return None if fields is None else TimeoutSnapshot(*fields)

    def _write_snapshot(self, order: Order, snapshot: TimeoutSnapshot) -> None:
        self._replay_log.put(f"point/{_place(order)}", list(attrs.astuple(snapshot, recurse=False)))

    def _find(self, coroutines: Iterable[Any]) -> list[tuple[str, _Timeout]]:
        """Return the running timeouts, each with the name of its function."""
        self._hide()
        for timer in self._timers.values():
            self._follow(timer, time.time() - loop_time())
        found: dict[object, tuple[str, _Timeout]] = {}
        branches = {each: key for key in sorted(self._lineages) for each in self._lineages[key]}
        for coroutine in coroutines:
            for function, timeout in () if is_busy(coroutine) else _timeouts_in(coroutine):
                if timeout.deadline() < inf and not timeout.has_ended():
                    found.setdefault(timeout.subject, (function, attrs.evolve(timeout, branch=branches.get(coroutine))))
        return list(found.values())

    def _name_of(self, timeout: _Timeout) -> str | None:
        timer = self._timers.get(timeout.subject)
        return None if timer is None or timer.is_moved else timer.name

    def _name(self, running: list[tuple[str, _Timeout]], order: Order) -> tuple[dict[str, _Timeout], TimeoutSnapshot]:
        """Return the *running* timeouts by name. New and moved ones are named after their function and *order*."""
        named, new, counts = {}, {}, Counter[str]()
        for position, (function, timeout) in enumerate(running):
            if (name := self._name_of(timeout)) is None:
                name = f"<timeout {counts[function] + 1} in {function:.100} at {_place(order)}>"
                new[name] = position, function, counts[function]
            counts[function] += 1
            named[name] = timeout
        places = places_in_branches([timeout.branch for _, timeout in running])
        branches = {name: places[position] for name, (position, _, _) in new.items() if position in places}
        left, waits = _durations(running), list(self.open_waits)[-WAITS_MAX:]
        durations = {name: left[position] for name, (position, _, _) in new.items() if position in left}
        return named, TimeoutSnapshot(dict(counts), new, waits, branches=branches, durations=durations)


def deadlines_in(coroutine: object) -> list[tuple[float, Callable[[], object]]]:
    """Return the deadline of each running timeout in *coroutine*, and a function that makes it expire."""
    return [(each.deadline(), each.expire) for _, each in _timeouts_in(coroutine) if not each.has_ended()]


def _durations(running: list[tuple[str, _Timeout]]) -> dict[int, float]:
    """Return, by position, the seconds that are left of each timeout without a branch."""
    now = loop_time()
    return {at: round(each.deadline() - now, 1) for at, (_, each) in enumerate(running) if each.branch is None}


def _place(point: Order) -> str:
    return f"{point.revision}/{point.position}" if point.phase == STEP else str(point.revision)


def _point_in(name: str) -> Order | None:
    """Return the point at which the timer *name* was stored, if it belongs to a native timeout."""
    if (match := TIMEOUT_NAME.fullmatch(name)) is None:
        return None
    return Order(int(match[1]), STEP, float(match[2])) if match[2] else Order(int(match[1]), SUSPENSION)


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
    scope.deadline = loop_time()  # The ``fail_after`` of anyio raises only after the deadline.
    scope.cancel()


def loop_time() -> float:
    return trio.current_time() if current_runtime() is TRIO else asyncio.get_running_loop().time()
