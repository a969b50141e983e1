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

import trio

from huton._runtime.runs.records import Step
from huton._runtime.runs.store import Waits
from huton._util.system.observed_loop import ObservedLoop, Scheduled, observer
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.loops import Running, is_adopted
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._calls.runtimes import TRIO, Spawn, current_runtime
from huton.tasks._calls.subtasks import (
    awaits_future,
    is_busy,
    may_have_subtasks,
    subtasks,
    unwind_collector,
)
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._workflows.blocks import Block, Blocks, first_due
from huton.tasks._workflows.history import LAST, STEP, History, Order
from huton.tasks._workflows.outcomes import RecordedOutcome
from huton.tasks._workflows.timeouts import Timeouts, deadlines_in, loop_time
from huton.tasks._workflows.unfollowed import Unfollowed

T = TypeVar("T")

QUIET_ROUNDS: Final = 10
"""After this many rounds of the event loop without a call to the context, no branch is about to make one."""

MOVING_ROUNDS_MAX: Final = 1_000
"""In an ``ObservedLoop``, at most this many rounds follow while the branches keep scheduling callbacks."""

SHORT_TIMEOUT_S: Final = 0.25
"""A native timeout that is this short may have expired by itself in an earlier replay, without leaving a record."""

SUSPEND_DELAY_MIN_S: Final = 0.1
"""The least time for which a run waits for futures, once a suspension has come too early for one."""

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
        self,
        attempt: Attempt,
        history: History,
        replay_log: ReplayLog,
        blocks: Blocks,
        timeouts: Timeouts,
        *,
        look: Callable[[Waits], Awaitable[None]],
    ) -> None:
        self.was_alone = False
        self._attempt: Final = attempt
        self._history: Final = history
        self._timeouts: Final = timeouts
        self._replay_log: Final = replay_log
        self._blocks: Final = blocks
        self._unfollowed: Final = Unfollowed(attempt, history, replay_log)
        self._look: Final = look
        self._runtime: Final = current_runtime()
        self._spawn: Spawn
        self._main: object = None
        self._coroutine: object = None
        self._changed = self._runtime.event()
        self._steps = 0
        self._replayed_steps = 0
        self._saving: Final[list[Order]] = []
        self._replay_log_commits: Final[dict[Any, None]] = {}
        self._parked: Final[dict[Any, Waits]] = {}  # With the waits that have not ended.
        self._turns: Final[list[tuple[Order, int, Any]]] = []  # A heap, with entries that are no longer parked.
        self._numbers: Final = itertools.count()
        self._look_at = inf
        self._resting_since = inf
        self._yielding_since = inf
        self._within: Final[dict[Any, tuple[Block, ...]]] = {}  # The blocks that can interrupt a parked caller.
        self._parked_steps: Final[dict[Any, Order]] = {}
        self._scheduled: Final = Scheduled()
        self._is_observed: Final = (
            self._runtime is not TRIO and is_adopted() and isinstance(asyncio.get_running_loop(), ObservedLoop)
        )
        self._outer_deadline: Final = trio.current_effective_deadline() if self._runtime is TRIO else inf
        self._followed: set[float] | None = None  # At the suspension, the deadlines of the native timeouts.
        self._doubtful: list[Any] = []  # At the suspension, the coroutines that were awaiting futures.
        self._is_probing = False

    async def conduct(self, workflow: Callable[[], Awaitable[T]]) -> T:
        """Run *workflow*. Unless it succeeds, also wait for its running steps, which a replay would repeat."""
        runtime, attempt, main = self._runtime, self._attempt, Running()

        def begin() -> Awaitable[T]:
            observer.set(self._scheduled if self._is_observed else None)
            self._main, self._coroutine = runtime.current_task(), (coroutine := workflow())
            return coroutine

        async def run() -> None:
            await main.run(begin)
            if not main.future.cancelled() and isinstance(main.future.exception(), Exception | None):
                self.note_straggler()
            self._unwind()

        async with runtime.spawner() as self._spawn:
            self._spawn(run)
            while not main.future.done():
                self._changed = changed = runtime.event()
                if self._parked:
                    await self._settle()
                    if not changed.is_set():
                        await self._advance()
                    continue
                if self._steps and not self.was_alone:
                    await self._settle()
                if self._steps and not changed.is_set() and not attempt.is_over:
                    self._watch_timeouts()
                await runtime.wait(changed, UNWIND_S if attempt.waits else inf)
                if not changed.is_set():
                    if awaits_future(self._coroutine):
                        self._warn("awaits a future")
                    main.cancel()
            while self._steps and (attempt.waits or main.future.exception() is not None):
                self._changed = runtime.event()
                await runtime.wait(self._changed)
            await self._await_stragglers()
        result: T = main.future.result()
        return result

    # ------------------------------------------------------------------ calls of the branches

    def next_order(self) -> Order:
        """Return the place of an outcome that has just come about: after all that the history has, and no other."""
        return Order(self._history.revision, STEP, next(self._numbers))

    @contextmanager
    def saving(self) -> Iterator[Order]:
        """Provide ``next_order``, and hold back later outcomes until the block has ended."""
        self._saving.append(order := self.next_order())
        try:
            yield order
        finally:
            self._saving.remove(order)

    @contextmanager
    def saving_replay_log(self) -> Iterator[None]:
        """Surround a commit of the replay log, for ``await_replay_log``."""
        self._replay_log_commits[done := self._runtime.event()] = None
        try:
            yield
        finally:
            del self._replay_log_commits[done]
            done.set()

    async def await_replay_log(self, changes: int) -> None:
        """Wait while other steps may be committing the first *changes*. Otherwise each would write the same pages."""
        while self._replay_log_commits and changes > self._replay_log.saved_changes:
            await next(iter(self._replay_log_commits)).wait()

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

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Like ``working``, and hold back all outcomes, because the caller has yet to learn its turn."""
        self._saving.insert(0, first := Order(-inf, STEP))
        try:
            with self.working():
                yield
        finally:
            self._saving.remove(first)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Record a native timeout that expires during the block, whose step is saved regardless."""
        try:
            yield
        finally:
            self._timeouts.note_expiries()
            self._changed.set()

    async def step(self, operation: Callable[[], Awaitable[T]], may_cancel: Callable[[], bool]) -> T:
        """Run *operation*. If the caller is cancelled, it continues, unless *may_cancel* says otherwise then."""
        running, done = Running(), self._runtime.event()

        async def run() -> None:
            observer.set(None)
            await running.run(operation)
            self._steps -= 1
            done.set()
            self._changed.set()

        self._spawn(run)
        self._steps += 1
        self._changed.set()
        try:
            await done.wait()
        except BaseException:
            if may_cancel():
                running.cancel()
            raise
        result: T = running.future.result()
        return result

    async def turn(
        self, order: Order | None, waits: Waits | None = None, within: tuple[Block, ...] = (), *, is_step: bool = False
    ) -> None:
        """Return in the turn of *order*, or without one, of the first of *waits*. May raise ``Suspended``.

        Args:
            within: if one of these blocks expires earlier, the turn does not come until it has.
            is_step: whether the caller has a step that a deployment may have added.
        """
        self._timeouts.note()
        is_next = order is not None and order <= self._limit() and self._runtime.current_task() is self._main
        is_next = is_next and not self._is_probing and not (within and first_due(within, order))
        if is_next and not await may_have_subtasks(self._attempt) and not self._parked and not self._steps:
            self.was_alone = True
            return
        if not self._attempt.is_over:
            self._parked[event := self._runtime.event()] = waits or {}
            if order := order or self._history.first(waits or {})[0]:
                self._queue(event, order)
                if is_step:
                    self._parked_steps[event] = order
            self._within[event] = within
            self._changed.set()
            try:
                await event.wait()
            finally:
                self._parked.pop(event, None)
                self._parked_steps.pop(event, None)
                del self._within[event]
                self._changed.set()
        self.was_alone = False
        if self._attempt.is_over:
            self._leave()

    async def wait(
        self, recorded: RecordedOutcome, order: Order | None, waits: Waits, within: tuple[Block, ...]
    ) -> None:
        """Like ``turn``, for a wait. One that was interrupted before gets no turn, so it must be interrupted again."""
        self._timeouts.begin_wait(recorded)
        try:
            await (self.turn(None) if recorded.was_interrupted else self.turn(order, waits, within))
        except (asyncio.CancelledError, trio.Cancelled):
            # Beside too many steps, an expiry leaves no record, and so no replay could repeat it.
            if not self._attempt.is_over and not self._is_probing and self._steps <= WATCHED_STEPS_MAX:
                self._timeouts.note_expiries()
                recorded.interrupted()
            raise
        except Suspended:
            if self._runtime is TRIO and self._followed is not None:
                self._check_deadline(recorded.name, self._followed)
                await trio.lowlevel.cancel_shielded_checkpoint()  # The other waits check theirs before any unwinds.
            raise
        finally:
            self._timeouts.end_wait(recorded)

    async def look(self, waits: Waits) -> None:
        """Read the history again if one of *waits* has ended, and queue the callers that it has outcomes for."""
        await self._look(waits)
        self._timeouts.update()
        for event, each in self._parked.items():
            if (order := self._history.first(each)[0]) is not None:
                self._queue(event, order)

    def has_busy(self) -> bool:
        """Return whether a branch is busy outside steps."""
        return self._has_work(self._coroutines())

    async def yield_to_busy(self) -> bool:
        """Give the branches that are busy outside steps a moment, up to ``BUSY_S`` in all. Return False if none is."""
        self._yielding_since = min(self._yielding_since, now := time.monotonic())
        if now >= self._yielding_since + BUSY_S or not self.has_busy():
            return False
        with self.working():
            await self._runtime.sleep(BUSY_POLL_S)
        return True

    def check_polling(self, step: str) -> Exception | None:
        """Report, from its own task, that *step* asks for a new try. Return an error if a native timeout is due."""
        deadlines = self._timeouts.deadlines(self._coroutines())
        return self._unfollowed.poll(step, min(deadlines) - loop_time()) if deadlines else None

    def note_straggler(self) -> None:
        """Report that a branch has continued after the suspension.

        Nothing tells whether a future stands for another branch or for a thread. This shows that it was no branch. So
        the run is replayed at once, and from then on gives futures more time.
        """
        if not self._doubtful:
            return
        delay, waited = self._replay_log.get("suspend_delay") or 0, time.monotonic() - self._resting_since
        if delay < BUSY_S and (not delay or waited > delay + 2 * BUSY_POLL_S):
            self._replay_log.put("suspend_delay", min(max(SUSPEND_DELAY_MIN_S, 2 * waited), BUSY_S))
            self._attempt.must_replay, self._doubtful = True, []

    def reach(self, step: Step) -> None:
        """Report that the workflow continues with the outcome *step*, whose turn has come."""
        self._replay_log.latest = step
        self._timeouts.show(step.at)

    def _leave(self) -> NoReturn:
        if isinstance(task := self._runtime.current_task(), asyncio.Task):
            task.add_done_callback(_retrieve)
        raise Suspended

    # ------------------------------------------------------------------ the conductor

    def _queue(self, event: Any, order: Order) -> None:
        self._parked[event] = {}
        heapq.heappush(self._turns, (order, next(self._numbers), event))

    async def _settle(self) -> None:
        """Let the branches run until they are at rest, or call the context."""
        for rounds in range(1, QUIET_ROUNDS + MOVING_ROUNDS_MAX):
            callbacks = self._scheduled.callbacks
            await self._runtime.sleep(0)
            if rounds >= QUIET_ROUNDS and (callbacks == self._scheduled.callbacks or self._changed.is_set()):
                return

    def _limit(self) -> Order:
        """Return the turn of the next timeout, for which later outcomes wait."""
        block = self._blocks.next_to_cancel()
        return self._timeouts.turn if block is None else min(block.turn, self._timeouts.turn)

    async def _advance(self) -> None:
        """Let the next caller continue, wait for a change, or suspend the workflow."""
        if self._attempt.refusal is not None:
            self._suspend({})
            return
        self._timeouts.note()
        if self._resume() or self._expire_block() or self._pass_step():
            self._resting_since = inf
            return
        waits = {wait: deadline for each in self._parked.values() for wait, deadline in each.items()}
        waits.update(self._blocks.timers())
        if self._steps:
            self._watch_timeouts()
            await self._watch(waits)
            return
        coroutines = self._coroutines()
        has_work = self._has_work(coroutines)
        doubtful = [] if has_work else list(filter(awaits_future, coroutines))
        if doubtful and not self._is_observed:  # Nested calls of ``gather`` may still be starting or ending.
            await self._settle()
            if self._changed.is_set() or self._coroutines() != coroutines:
                return
        delay = BUSY_S if has_work else (self._replay_log.get("suspend_delay") or 0) if doubtful else 0
        self._resting_since = min(self._resting_since, time.monotonic())
        if time.monotonic() < self._resting_since + delay:
            if self._has_waiting_step():
                self._timeouts.note_delay(coroutines)
            await self._runtime.wait(self._changed, BUSY_POLL_S)
            return
        if delay == BUSY_S:
            self._warn("is busy")
        if self._timeouts.turn < LAST:
            self._timeouts.advance(coroutines, bool(self._parked_steps))
        elif await self._may_suspend(coroutines, has_work):
            self._doubtful = doubtful
            self._suspend({**waits, **self._timeouts.waits(coroutines), **self._unfollowed.waits})

    async def _may_suspend(self, coroutines: list[Any], has_work: bool) -> bool:
        """Refuse what a suspension would lose. Return False if the workflow needs more time."""
        followed, waits = self._timeouts.deadlines(coroutines), list(self._timeouts.open_waits.values())
        if self._attempt.new_steps:  # A dry run cannot tell what follows those.
            return True
        if has_work and self._end_sleeps(coroutines, followed):
            await self._settle()
            return False
        if recorded := next((each for each in waits if each.was_interrupted), None):
            if min(followed, default=inf) < loop_time() + SHORT_TIMEOUT_S:
                await self._runtime.wait(self._changed, BUSY_POLL_S)
                return False
            self._attempt.refuse(recorded.mismatch())
        elif self._blocks.check_wait(None) and waits and not has_work:  # A busy branch has timers of its own.
            self._followed = {*followed, self._outer_deadline, inf, -inf}
            await self._check_timers(waits[-1].name, self._followed)
        return True

    def _end_sleeps(self, coroutines: list[Any], followed: list[float]) -> bool:
        """Call ``Unfollowed.end_sleeps`` with the timers of the busy branches. A sleep of trio is a cancel scope."""
        if self._is_observed:
            timers = [timer for timer in self._scheduled.timers() if timer[0] not in followed]
        else:
            timers = [timer for each in filter(is_busy, coroutines) for timer in deadlines_in(each)]
        sleeps = [(at - loop_time(), end) for at, end in timers if at < inf]
        is_repeating = any(each.was_interrupted for each in self._timeouts.open_waits.values())
        return self._unfollowed.end_sleeps(sleeps, is_repeating=is_repeating)

    async def _check_timers(self, wait: str, followed: set[float]) -> None:
        """Refuse a timer of asyncio that is due and moves the workflow. Libraries also use timers to clean up."""
        timers = [(deadline, fire) for deadline, fire in self._scheduled.timers() if deadline not in followed]
        for number, (deadline, fire) in enumerate(timers, 1):
            if deadline < inf and (expiry := self._unfollowed.expiry(wait, number, deadline - loop_time())):
                self._is_probing = True
                asyncio.get_running_loop().call_soon(fire)
                await self._settle()
                if self._changed.is_set():
                    self._unfollowed.refuse(wait, expiry)
                    return

    def _check_deadline(self, wait: str, followed: set[float]) -> None:
        """Like ``_check_timers``, in the trio task that is leaving *wait*."""
        if (deadline := trio.current_effective_deadline()) not in followed:
            if expiry := self._unfollowed.expiry(wait, 1, deadline - loop_time()):
                self._unfollowed.refuse(wait, expiry)
            self._attempt.waits.update(self._unfollowed.waits)

    def _suspend(self, waits: Waits) -> None:
        self._attempt.waits.update(waits)
        self._unwind()
        unwind_collector(self._main, self._coroutine)

    async def _await_stragglers(self) -> None:
        """Give the subtasks that were awaiting futures the time to unwind, or to call ``note_straggler``."""
        if not any(map(awaits_future, self._doubtful)):
            return
        idle, deadline = self._replay_log.get("idle") or 0, time.monotonic() + UNWIND_S
        await self._settle()
        while (left := sum(map(awaits_future, self._doubtful))) > idle:
            if time.monotonic() >= deadline:  # They wait for other branches, which must not delay each suspension.
                self._replay_log.put("idle", left)
                self._warn("awaits a future")
                return
            await self._runtime.sleep(BUSY_POLL_S)

    def _warn(self, activity: str) -> None:
        advice = "put that work in a step, or use context.sleep"
        self._attempt.logger.warning(
            "%s interrupts a branch that %s outside steps: %s", self._attempt, activity, advice
        )

    def _coroutines(self) -> list[Any]:
        return [self._coroutine, *subtasks(self._attempt, self._main)]

    def _has_work(self, coroutines: list[Any]) -> bool:
        return bool(self._scheduled.calls) or any(map(is_busy, coroutines))

    def _has_waiting_step(self) -> bool:
        """Return whether a step is waiting for its turn. A cancelled one is not among ``_parked_steps``."""
        saved = (event for order, _, event in self._turns if order.phase == STEP)
        return bool(self._parked_steps) or any(event in self._parked for event in saved)

    def _resume(self) -> bool:
        """Resume the first caller whose turn has come, or all that have new steps. Return whether there was one."""
        has_resumed, limit, skipped = False, self._limit(), []
        while self._turns:
            order, _, event = self._turns[0]
            if event in self._parked and (order > limit or self._is_saving_before(order)):
                break
            entry = heapq.heappop(self._turns)
            if (within := self._within.get(event)) and first_due(within, order):
                skipped.append(entry)  # Its block expires once another branch has finished a step.
            elif self._parked.pop(event, None) is not None:
                event.set()
                has_resumed = True
                if order < LAST:
                    break
        for entry in skipped:
            heapq.heappush(self._turns, entry)
        return has_resumed

    def _is_saving_before(self, order: Order) -> bool:
        return bool(self._saving) and self._saving[0] < order < LAST

    def _expire_block(self) -> bool:
        block = self._blocks.next_to_cancel()
        if block is None or block.turn > self._timeouts.turn or self._is_saving_before(block.turn):
            return False
        self.reach(self._blocks.expire(block))
        return True

    def _pass_step(self) -> bool:
        """Resume a step that a deployment has put before a native timeout's turn. Return whether there was one."""
        if not self._parked_steps or self._saving or not self._timeouts.lets_steps_pass:
            return False
        steps = [event for event in self._parked_steps if event in self._parked and not first_due(self._within[event])]
        if steps:
            del self._parked[event := min(steps, key=self._parked_steps.__getitem__)]
            event.set()
        return bool(steps)

    def _watch_timeouts(self) -> None:
        self._timeouts.note_expiries()
        may_have_timeouts = not self._is_observed or self._timeouts.has_timers or self._scheduled.timers()
        if may_have_timeouts and self._steps <= WATCHED_STEPS_MAX and not self._replayed_steps:
            self._timeouts.watch(self._coroutines(), self._saving[0] if self._saving else self.next_order())

    async def _watch(self, waits: Waits) -> None:
        """Wait for a change while steps are running. Meanwhile, a wait can end too."""
        self._look_at = min(self._look_at, time.monotonic() + LOOK_S) if waits else inf
        if (left := self._look_at - time.monotonic()) > BUSY_POLL_S:
            await self._runtime.wait(self._changed, left)
            return
        await self.look(waits)
        self._look_at = inf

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
