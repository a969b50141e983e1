"""``Branches``: the concurrent steps and waits of an async workflow.

A replay must take the same path as the try that has saved its steps. So every outcome has a place in one ``Order``, and
its caller is parked until its turn. Whenever no branch moves any more, the first parked caller continues. New steps
come last, so a step that lost a race before is cancelled again before it starts. If no caller can continue and no step
is running, the workflow is suspended.

Each step runs in a task of its own, so that it is saved even if its caller has gone.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Any, Final, NoReturn, TypeVar

from huton.runs.records import Step
from huton.runs.store import Waits
from huton.tasks.attempt import Attempt
from huton.tasks.history import LAST, History, Order
from huton.tasks.loops import Running
from huton.tasks.runtimes import Spawn, current_runtime
from huton.tasks.subtasks import is_busy, may_have_subtasks, subtasks, unwind_collector
from huton.tasks.timeouts import Timeouts
from huton.tasks.unwinding import Suspended

__all__ = ["Branches"]

T = TypeVar("T")

QUIET_ROUNDS: Final = 10
"""After this many rounds of the event loop without a call to the context, no branch is about to make one."""

LOOK_S: Final = 0.25
"""How often a workflow looks for the end of its waits while a step is running."""

WATCHED_STEPS_MAX: Final = 100
"""Beside more running steps than this, it costs too much to look for timeouts after each of them."""

BUSY_S: Final = 10.0
BUSY_POLL_S: Final = 0.02
"""How long a branch that awaits something other than the context delays the suspension, and how often it is checked."""

UNWIND_S: Final = 5.0
"""How long a suspended workflow may take to unwind, before it is cancelled. It may be waiting for another branch."""

# Any, throughout this module: the results of workflows, and the events of asyncio or trio.


class Branches:
    """Create it in the workflow's event loop, and call ``conduct``.

    Args:
        look: updates *history* if one of the given waits has ended.

    Attributes:
        was_alone: whether the latest turn has competed with nothing, so that a replay need not wait for it.
    """

    def __init__(
        self, attempt: Attempt, history: History, timeouts: Timeouts, look: Callable[[Waits], Awaitable[None]]
    ) -> None:
        self.was_alone = False
        self._attempt: Final = attempt
        self._history: Final = history
        self._timeouts: Final = timeouts
        self._look: Final = look
        self._runtime: Final = current_runtime()
        self._spawn: Spawn
        self._main: object = None
        self._coroutine: object = None
        self._changed = self._runtime.event()
        self._steps = 0
        self._replayed_steps = 0
        self._saving: Final[list[Order]] = []
        self._parked: Final[dict[Any, Waits]] = {}  # With the waits that have not ended.
        self._turns: Final[list[tuple[Order, int, Any]]] = []  # A heap, with entries that are no longer parked.
        self._numbers: Final = itertools.count()
        self._look_at = inf
        self._busy_until = inf

    async def conduct(self, workflow: Callable[[], Awaitable[T]]) -> T:
        """Run *workflow*. Unless it succeeds, also wait for its running steps, which a replay would repeat."""
        runtime, attempt, main = self._runtime, self._attempt, Running()

        def begin() -> Awaitable[T]:
            self._main, self._coroutine = runtime.current_task(), (coroutine := workflow())
            return coroutine

        async def run() -> None:
            await main.run(begin)
            self._unwind()

        async with runtime.spawner() as self._spawn:
            self._spawn(run)
            while not main.future.done():
                self._changed = changed = runtime.event()
                if self._parked:
                    for _ in range(QUIET_ROUNDS):
                        await runtime.sleep(0)
                    if not changed.is_set():
                        await self._advance()
                    continue
                await runtime.wait(changed, UNWIND_S if attempt.waits else inf)
                if not changed.is_set():
                    main.cancel()
            while self._steps and (attempt.waits or main.future.exception() is not None):
                self._changed = runtime.event()
                await runtime.wait(self._changed)
        result: T = main.future.result()
        return result

    # ------------------------------------------------------------------ calls of the branches

    def next_order(self) -> Order:
        """Return the place of an outcome that has just come about: after all that the history has, and no other."""
        return self._history.revision, 1, next(self._numbers)

    @contextmanager
    def saving(self) -> Iterator[Order]:
        """Provide ``next_order``, and hold back later outcomes until the block has ended."""
        self._saving.append(order := self.next_order())
        try:
            yield order
        finally:
            self._saving.remove(order)

    @contextmanager
    def working(self) -> Iterator[None]:
        """Keep the workflow from being suspended for the duration of the block, which replays a step."""
        self._steps += 1
        self._replayed_steps += 1
        try:
            yield
        finally:
            self._steps -= 1
            self._replayed_steps -= 1
            self._changed.set()

    async def step(self, operation: Callable[[], Awaitable[T]], may_cancel: Callable[[], bool]) -> T:
        """Run *operation*. If the caller is cancelled, it continues, unless *may_cancel* says otherwise then."""
        running, done = Running(), self._runtime.event()

        async def run() -> None:
            await running.run(operation)
            self._steps -= 1
            done.set()
            self._changed.set()

        self._spawn(run)
        self._steps += 1
        try:
            await done.wait()
        except BaseException:
            if may_cancel():
                running.cancel()
            raise
        result: T = running.future.result()
        return result

    async def turn(self, order: Order | None, waits: Waits | None = None) -> None:
        """Return in the turn of *order*, or without one, of the first of *waits*. May raise ``Suspended``."""
        self._timeouts.note()
        is_next = order is not None and order <= self._timeouts.turn and self._runtime.current_task() is self._main
        if is_next and not await may_have_subtasks(self._attempt) and not self._parked and not self._steps:
            self.was_alone = True
            return
        if not self._attempt.is_over:
            self._parked[event := self._runtime.event()] = waits or {}
            if order := order or self._history.first(waits or {})[0]:
                self._queue(event, order)
            self._changed.set()
            try:
                await event.wait()
            finally:
                self._parked.pop(event, None)
                self._changed.set()
        self.was_alone = False
        if self._attempt.is_over:
            self._leave()

    def reach(self, step: Step) -> None:
        """Report that the workflow continues with the outcome *step*, whose turn has come."""
        self._timeouts.show(step.at)

    def _leave(self) -> NoReturn:
        if isinstance(task := self._runtime.current_task(), asyncio.Task):
            task.add_done_callback(_retrieve)
        raise Suspended

    # ------------------------------------------------------------------ the conductor

    def _queue(self, event: Any, order: Order) -> None:
        self._parked[event] = {}
        heapq.heappush(self._turns, (order, next(self._numbers), event))

    async def _advance(self) -> None:
        """Let the next caller continue, wait for a change, or suspend the workflow."""
        self._timeouts.note()
        if self._resume():
            self._busy_until = inf
            return
        waits = {wait: deadline for each in self._parked.values() for wait, deadline in each.items()}
        if self._steps:
            if waits and self._steps <= WATCHED_STEPS_MAX and not self._replayed_steps:
                self._timeouts.watch(self._coroutines(), self._saving[0] if self._saving else self.next_order())
            await self._watch(waits)
            return
        if any(map(is_busy, coroutines := self._coroutines())):
            self._busy_until = min(self._busy_until, time.monotonic() + BUSY_S)
            if time.monotonic() < self._busy_until:
                await self._runtime.wait(self._changed, BUSY_POLL_S)
                return
            advice = "put that work in a step, or use context.sleep"
            self._attempt.logger.warning("%s interrupts a branch that is busy outside steps: %s", self._attempt, advice)
        if self._timeouts.turn < LAST:
            self._timeouts.advance(coroutines)
            return
        self._attempt.waits.update({**waits, **self._timeouts.waits(coroutines)})
        self._unwind()
        unwind_collector(self._main, self._coroutine)

    def _coroutines(self) -> list[Any]:
        return [self._coroutine, *subtasks(self._attempt, self._main)]

    def _resume(self) -> bool:
        """Resume the first caller whose turn has come, or all that have new steps. Return whether there was one."""
        has_resumed = False
        while self._turns:
            order, _, event = self._turns[0]
            is_held = order > self._timeouts.turn or (self._saving and self._saving[0] < order < LAST)
            if event in self._parked and is_held:
                break
            heapq.heappop(self._turns)
            if self._parked.pop(event, None) is not None:
                event.set()
                has_resumed = True
                if order < LAST:
                    break
        return has_resumed

    async def _watch(self, waits: Waits) -> None:
        """Wait for a change while steps are running. Meanwhile, a wait can end too."""
        self._look_at = min(self._look_at, time.monotonic() + LOOK_S) if waits else inf
        if (left := self._look_at - time.monotonic()) > BUSY_POLL_S:
            await self._runtime.wait(self._changed, left)
            return
        await self._look(waits)
        self._look_at = inf
        self._timeouts.update()
        for event, each in self._parked.items():
            if (order := self._history.first(each)[0]) is not None:
                self._queue(event, order)

    def _unwind(self) -> None:
        self._attempt.is_over = True
        for event in self._parked:
            event.set()
        self._parked.clear()
        self._changed.set()


def _retrieve(task: asyncio.Task[Any]) -> None:
    """Retrieve the ``Suspended`` of a branch, which asyncio would otherwise log."""
    if not task.cancelled():
        task.exception()
