"""The blocks of ``Context.timeout``.

A block has a timer in the run's state, which is stored like the timeout of an event. Once it has fired, the *expiry*
has a place in the ``Order`` of outcomes. It interrupts the first wait in the block whose outcome comes later, or the
first step that has not begun. In an async workflow it does so by cancelling the block, like ``asyncio.timeout``.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import datetime
from math import inf
from types import TracebackType
from typing import Final, NoReturn

import attrs

from huton._runtime.runs.records import Step, timeout_name
from huton._runtime.runs.store import Waits
from huton._util.exception_groups import leaves
from huton.errors import InvalidRequest
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.replay_log import ReplayLog, wait_name
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._workflows.history import LAST, History, Order
from huton.tasks._workflows.outcomes import mismatch
from huton.tasks._workflows.replay_positions import ReplayPosition
from huton.tasks.options import DURATION_MAX_S, to_seconds

IN_TIME: Final = "in time"

CALLS_MAX: Final = 10
"""How many interrupted calls the replay log lists for a block."""


class Expired(BaseException):
    """Unwinds a plain workflow to the block that has expired. It bypasses ``except Exception`` within that block."""

    def __str__(self) -> str:
        return f"the timeout {self.args[0].name!r} has interrupted this call"


@attrs.define(eq=False)
class Block:
    """A block in one replay.

    Attributes:
        timer: the name of its timer and of its expiry.
        is_new: whether no earlier replay has entered it.
        is_active: whether it can still interrupt the workflow.
        landmarks: if it has expired in an earlier replay, the calls that it interrupted then, and the last one that it
            let finish. It waits for one of them, so that a step that was added does not make it expire sooner.
        calls: the calls of the context that are in progress within it, each with its waits.
        last_call: the latest one that has ended.
        steps: how many steps are running within it. They delay its expiry.
        children: the names of the children that were started within it.
        scope: what its expiry cancels in an async workflow.
    """

    name: str
    timer: str
    deadline: float
    is_new: bool
    is_active: bool
    landmarks: tuple[list[str], str] | None
    position: ReplayPosition
    expiry: tuple[Order, Step] | None = None
    has_expired: bool = False
    calls: dict[str, Waits] = attrs.Factory(dict)
    last_call: str | None = None
    steps: int = 0
    children: set[str] = attrs.Factory(set)
    scope: asyncio.Task[object] | None = None

    @property
    def turn(self) -> Order:
        """When the block expires, or ``LAST``."""
        return self.expiry[0] if self.expiry and self.is_active and self.landmarks is None else LAST


enclosing: Final[ContextVar[tuple[Block, ...]]] = ContextVar("enclosing", default=())
"""The blocks around the calling code, the outermost first."""


def to_deadline(name: str, value: object) -> float:
    """Return the time that *value*, a ``datetime`` or a duration from now, stands for."""
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise InvalidRequest(f"{name} is {value!r}: expected a datetime with a time zone")
        value = max(0, value.timestamp() - time.time())
    return time.time() + max(0, to_seconds(name, value, -DURATION_MAX_S))


def first_due(blocks: Iterable[Block], order: Order | None = None) -> Block | None:
    """Return the one of *blocks* that expires first, if that happens before *order*."""
    return min((each for each in blocks if each.turn < (order or LAST)), key=lambda each: each.turn, default=None)


def timers_of(blocks: Iterable[Block]) -> Waits:
    """Return the timers of *blocks* that have yet to fire."""
    return {("event", each.timer): each.deadline for each in blocks if each.is_active and not each.expiry}


def time_left(blocks: Iterable[Block]) -> float:
    """Return the seconds until one of *blocks* lets no step begin."""
    binding = (each for each in blocks if each.is_active and each.landmarks is None)
    return min((0 if each.expiry else each.deadline - time.time() for each in binding), default=inf)


@contextmanager
def calling(attempt: Attempt, blocks: tuple[Block, ...], call: str, waits: Waits) -> Iterator[None]:
    """Surround a *call* of the context within *blocks*."""
    for block in blocks:
        block.calls[call] = waits
        if block.is_active:
            block.position.begin(call)
        if block.landmarks and call in block.landmarks[0]:
            block.landmarks = None
    failure = None
    try:
        yield
    except BaseException as error:
        failure = error
        raise
    finally:
        for block in blocks:
            if block.is_active:
                block.position.end(call, Suspended() if failure and attempt.is_over else failure)
            block.calls.pop(call, None)
            block.last_call = call
            if block.landmarks and call == block.landmarks[1]:
                block.landmarks = None


@contextmanager
def stepping(blocks: tuple[Block, ...]) -> Iterator[None]:
    """Surround a step that has begun, so that *blocks* let it finish."""
    for block in blocks:
        block.steps += 1
    try:
        yield
    finally:
        for block in blocks:
            block.steps -= 1


class Blocks:
    """The blocks of one replay. *timers* has the stored deadlines by name. *on_expiry* precedes each interruption.

    Attributes:
        held_up: the names of ended waits before which a block was suspended. Its expiry there would stop the run.
    """

    def __init__(
        self,
        attempt: Attempt,
        history: History,
        replay_log: ReplayLog,
        timers: Mapping[str, float],
        on_expiry: Callable[[Block], None],
    ) -> None:
        self.held_up: Final[list[str]] = []
        self._attempt: Final = attempt
        self._history: Final = history
        self._replay_log: Final = replay_log
        self._timers: Final = timers
        self._on_expiry: Final = on_expiry
        self._open: Final[dict[Block, None]] = {}
        self._fired: Final[dict[Block, None]] = {}  # Those with an expiry.

    def timers(self) -> Waits:
        return timers_of(self._open)

    def next_to_cancel(self) -> Block | None:
        return first_due(each for each in self._fired if each.scope and not each.steps) if self._fired else None

    def check_wait(self, order: Order | None, blocks: Iterable[Block] | None = None) -> bool:
        """Return whether the waits in *blocks*, by default in all, may last until *order*. Otherwise stop the run.

        A block that has yet to reach its landmarks cannot expire, so a new wait in it would have no limit.
        """
        for block in self._fired if blocks is None else blocks:
            is_overdue = block.expiry is not None and block.expiry[0] < (order or LAST)
            if is_overdue and block.is_active and block.landmarks and block.calls:
                difference = f"the timeout {block.name!r} has expired, but its block would now wait elsewhere"
                self._attempt.refuse(mismatch(difference))
                return False
        return True

    def update(self) -> None:
        """Look for expiries, because the history has changed."""
        for block in list(self._open):
            self._find_expiry(block)

    def take_over(self, natives: list[str], blocks: tuple[Block, ...]) -> str | None:
        """Give the stored timers *natives* to the new ones among *blocks*. Return the innermost that is left."""
        natives = [name for name in natives if all(name != each.timer for each in blocks)]
        for block in [each for each in blocks if each.is_new][: len(natives)]:
            block.is_new = False
            if timer := natives.pop(0):
                self._replay_log.put(f"native/{block.name}", timer)
                self._replay_log.set_timer(block.timer, None)
                block.timer, block.deadline = timer, self._timers.get(timer, block.deadline)
                self._find_expiry(block)
        return natives[-1] or None if natives else None

    def expire(self, block: Block) -> None:
        """Cancel *block*, whose turn has come."""
        assert block.expiry is not None
        if wait := block.position.held_up_wait():
            difference = f"the timeout {block.name!r} would now expire before the wait {wait_name(wait)!r}"
            self._attempt.refuse(mismatch(f"{difference}, which has already ended"))
        block.is_active, block.has_expired = False, True
        self._replay_log.latest = step = block.expiry[1]
        if self._replay_log.get(key := f"block/{block.name}") is None:
            self._replay_log.put(key, [list(block.calls)[:CALLS_MAX], block.last_call], step)
        self._replay_log.repeated.add(key)
        self._attempt.raised.append((TimeoutError(), step))  # Unless it is handled, ``Run.retry`` forgets it.
        self._on_expiry(block)
        if block.scope is not None:
            block.scope.cancel()

    def unwind(self, block: Block) -> NoReturn:
        """Like ``expire``, from a call within *block* that no event loop can cancel."""
        block.scope = None
        self.expire(block)
        raise Expired(block)

    @contextmanager
    def enter(self, name: str, deadline: float, is_async: bool) -> Iterator[None]:
        attempt, replay_log, key = self._attempt, self._replay_log, f"block/{name}"
        earlier, timer = replay_log.get(key), replay_log.get(f"native/{name}") or timeout_name(name)
        is_new = earlier is None and timer not in self._timers and ("event", timer) not in self._history.records
        landmarks = (earlier[0], earlier[1]) if isinstance(earlier, list) and earlier[1] else None
        position = ReplayPosition(name, self._history, replay_log, attempt.raised)
        block = Block(name, timer, self._timers.get(timer, deadline), is_new, earlier != IN_TIME, landmarks, position)
        self._open[block] = None
        self._find_expiry(block)
        if (is_running := bool(timers_of([block]))) and timer not in self._timers:
            replay_log.set_timer(timer, deadline)
        outer = enclosing.set((*enclosing.get(), block))
        try:
            with _catching(block, is_async) as caught:
                yield
        except Exception as error:
            if block.is_active:
                attempt.deadlines += [(each, block.deadline) for each in leaves(error)]
            raise
        finally:
            if wait := position.held_up_wait():
                self.held_up.append(wait_name(wait))
            block.is_active = False
            del self._open[block]
            self._fired.pop(block, None)
            with suppress(ValueError):  # The garbage collector closes an abandoned coroutine in any context.
                enclosing.reset(outer)
        if caught and block.expiry:
            attempt.raised.append((timed_out := TimeoutError(f"the timeout {name!r} has expired"), block.expiry[1]))
            raise attempt.final(timed_out)
        if not block.has_expired and not attempt.is_over:
            if isinstance(earlier, list):
                attempt.refuse(mismatch(f"the timeout {name!r} has expired, but its block would now end in time"))
                raise Suspended
            replay_log.put(key, IN_TIME)
            replay_log.repeated.add(key)
            if is_running:
                replay_log.set_timer(block.timer, None)

    def _find_expiry(self, block: Block) -> None:
        block.expiry = self._history.find("event", block.timer)
        if block.expiry is not None:
            self._fired[block] = None


@contextmanager
def _catching(block: Block, is_async: bool) -> Iterator[list[Block]]:
    """Catch the exception with which *block* expires. The provided list then contains *block*."""
    caught: list[Block] = []
    try:
        if not is_async:
            yield caught
        else:
            block.scope = task = asyncio.current_task()
            assert task is not None
            cancellations = task.cancelling()
            try:
                yield caught
            except asyncio.CancelledError:
                if not block.has_expired or task.cancelling() > cancellations + 1:
                    raise
                caught.append(block)
            finally:
                if block.has_expired and block.scope:
                    task.uncancel()
    except (Expired, BaseExceptionGroup) as error:
        if not all(isinstance(each, Expired) and each.args[0] is block for each in leaves(error)):
            raise
        caught.append(block)


class Timeout:
    """The result of ``AsyncContext.timeout``, for ``with`` or ``async with``."""

    def __init__(self, blocks: Blocks, name: str, deadline: float, is_async: bool) -> None:
        self._block: Final = blocks.enter(name, deadline, is_async)

    def __enter__(self) -> None:
        self._block.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._block.__exit__(kind, error, traceback)

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.__exit__(kind, error, traceback)
