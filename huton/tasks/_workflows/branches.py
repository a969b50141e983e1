"""``Branches``: the concurrent steps and waits of an async workflow.

A replay must take the same path as the try that has saved its steps. So every outcome has a place in one ``Order``, and
its caller is parked until its turn. Whenever the ``BodyLoop`` is at rest, the first parked caller continues. New steps
come last, so a step that lost a race before is cancelled again before it starts. If no caller can continue and no step
is running, the workflow is suspended.

Each step runs in a task of the worker's loop, so that it is saved even if its caller has gone.
"""

from __future__ import annotations

import asyncio
import heapq
import inspect
import itertools
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context, copy_context
from math import inf
from typing import Any, Final, cast

import attrs

from huton._runtime.runs.store import Waits
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.loops import Running
from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._calls.runtimes import Spawn, current_runtime
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._workflows.blocks import Block, Blocks, first_due
from huton.tasks._workflows.body_loop import BodyLoop
from huton.tasks._workflows.history import LAST, STEP, History, Order
from huton.tasks._workflows.outcomes import RecordedOutcome

LOOK_S: Final = 0.25
"""How often a workflow looks for the end of its waits while a step is running."""

GRACE_S: Final = 10.0
"""How long a step waits for one of a cancelled task before it interrupts that. A heartbeat would never end."""

# Any, throughout this module: the results of workflows, and the events of asyncio or trio.


@attrs.define(eq=False)
class _Caller:
    """A parked call of the context.

    Attributes:
        waits: those that have not ended.
        within: the blocks that can interrupt it.
        recorded: set if it was interrupted before, and now waits for the same interruption.
    """

    turn: asyncio.Future[None]
    waits: Waits
    within: tuple[Block, ...]
    recorded: RecordedOutcome | None


class Branches:
    """Create it in the worker's event loop, and call ``conduct``.

    Args:
        look: updates *history* if one of the given waits has ended.
        report: is told when the replay is about to leave its earlier path; see ``PathCheck.report``.

    Attributes:
        was_alone: whether the latest turn has competed with nothing, so that a replay need not wait for it.
    """

    def __init__(
        self,
        attempt: Attempt,
        history: History,
        replay_log: ReplayLog,
        blocks: Blocks,
        *,
        look: Callable[[Waits], Awaitable[None]],
        report: Callable[[str], None],
    ) -> None:
        self.was_alone = False
        self.runtime: Final = current_runtime()
        self.loop: Final = BodyLoop(attempt, self._continue)  # type: ignore[abstract]  # it refuses the rest
        self._attempt: Final = attempt
        self._history: Final = history
        self._replay_log: Final = replay_log
        self._blocks: Final = blocks
        self._look: Final = look
        self._report: Final = report
        self._changed = self.runtime.event()
        self._steps: Final[dict[Running, Callable[[], bool]]] = {}  # Starting, running or ended, with ``can_stop``.
        self._orphans: Final[dict[Running, tuple[int, int]]] = {}  # Those of cancelled tasks, with ``began``.
        self._starting: Final[list[tuple[Context, Callable[[], Coroutine[Any, Any, None]]]]] = []
        self._ended: Final[dict[Running, asyncio.Future[None]]] = {}  # The body has yet to learn of these.
        self._saving: Final[list[Order]] = []
        self._replay_log_commits: Final[dict[Any, None]] = {}
        self._parked: Final[dict[_Caller, None]] = {}
        self._turns: Final[list[tuple[Order, int, _Caller]]] = []  # A heap, with entries that are no longer parked.
        self._numbers: Final = itertools.count()
        self._look_at = inf

    async def conduct[T](self, workflow: Callable[[], Awaitable[T]], spawn: Spawn) -> T:
        """Run *workflow*. Unless it succeeds, also wait for its running steps, which a replay would repeat."""
        attempt = self._attempt

        async def begin() -> T:
            try:
                value: Any = workflow()  # A decorator may return a result without calling the function.
                return cast("T", await value if inspect.isawaitable(value) else value)
            finally:
                attempt.is_over = True

        main = self.loop.start(begin())
        try:
            while await self._run_body(spawn):
                await self._wait_or_suspend()
        except BaseException as error:
            attempt.is_over, is_cancelled = True, not isinstance(error, Exception | Suspended)
            # The garbage collector closes an abandoned coroutine in any thread.
            is_collected = isinstance(error, GeneratorExit)
            self.loop.end(asyncio.CancelledError if is_cancelled else Suspended, waits=not is_collected)
            if is_cancelled and not is_collected and main.cancelled():
                try:
                    main.result()
                except asyncio.CancelledError as where:  # Its traceback shows where the body was.
                    raise error from where
            raise
        has_ended = main.done()
        self.loop.end(Suspended)
        has_succeeded = has_ended and not attempt.waits and not main.cancelled() and main.exception() is None
        while not has_succeeded and len(self._steps) > len(self._starting) + len(self._ended):
            self._changed, advice = self.runtime.event(), "limit an endless one with context.using(timeout=...)"
            await self._await_steps(self._changed, f"the end of the try is held up by a running step: {advice}")
        if not has_ended:
            raise Suspended
        return main.result()

    # ------------------------------------------------------------------ calls of the steps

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
        self._replay_log_commits[done := self.runtime.event()] = None
        try:
            yield
        finally:
            del self._replay_log_commits[done]
            done.set()

    async def await_replay_log(self, changes: int) -> None:
        """Wait while other steps may be committing the first *changes*. Otherwise each would write the same pages."""
        while self._replay_log_commits and changes > self._replay_log.saved_changes:
            await next(iter(self._replay_log_commits)).wait()

    async def look(self, waits: Waits) -> None:
        """Read the history again if one of *waits* has ended, and queue the callers that it has outcomes for."""
        await self._look(waits)
        for caller in self._parked:
            if (order := self._history.first(caller.waits)[0]) is not None:
                self._queue(caller, order)

    # ------------------------------------------------------------------ calls of the branches

    async def step[T](self, operation: Callable[[], Awaitable[T]], can_stop: Callable[[], bool]) -> T:
        """Run *operation* in the worker's loop, after the running steps of cancelled tasks, if it may undo those.

        That takes an error or a cleanup. *can_stop* is called once it is unwanted, and says if it can be interrupted.
        """
        attempt, loop, running, done = self._attempt, self.loop, Running(), asyncio.Future[None](loop=self.loop)
        errors, cancelled_at = loop.errors + len(attempt.raised), loop.cancelled_at
        began = loop.errors + attempt.handled, loop.cancellations
        earlier = [each for each, then in self._orphans.items() if errors > then[0] or cancelled_at > then[1]]

        async def run() -> None:
            while not running.future.done() and (left := [each for each in earlier if not each.future.done()]):
                event = self.runtime.event_of(left[-1].future, running.future)
                if not await self._await_steps(event, "the next step is held up by a step of a cancelled branch"):
                    self._interrupt(*left)
            await running.run(operation)
            self._ended[running] = done
            self._changed.set()

        self._starting.append((copy_context(), run))
        self._steps[running] = can_stop
        try:
            await done
        except asyncio.CancelledError:
            self._orphans[running] = began
            # After a new error, the try may fail, and the next one would only repeat a step that has begun.
            is_wanted = attempt.handled < len(attempt.raised) and running.future.running()
            if loop.ending is None and not attempt.waits and not is_wanted:
                self._interrupt(running)
            raise
        return cast("T", running.future.result())

    async def turn(
        self,
        order: Order | None,
        waits: Waits | None = None,
        within: tuple[Block, ...] = (),
        recorded: RecordedOutcome | None = None,
    ) -> None:
        """Return in the turn of *order*, or without one, of the first of *waits*. May raise ``Suspended``.

        Args:
            within: if one of these blocks expires earlier, the turn does not come until it has.
        """
        is_next = order is not None and order <= self._limit() and not (within and first_due(within, order))
        self.was_alone = is_next and not self._parked and not self._steps and self.loop.is_idle
        if not self.was_alone and not self._attempt.is_over:
            self._parked[caller := _Caller(asyncio.Future(loop=self.loop), waits or {}, within, recorded)] = None
            if order := order or self._history.first(caller.waits)[0]:
                self._queue(caller, order)
            try:
                await caller.turn
            finally:
                self._parked.pop(caller, None)
            self.was_alone = False
        if self._attempt.is_over:
            raise Suspended

    async def wait(
        self, recorded: RecordedOutcome, order: Order | None, waits: Waits, within: tuple[Block, ...]
    ) -> None:
        """Like ``turn``, for a wait. One that was interrupted before gets no turn, so it must be interrupted again."""
        try:
            if recorded.was_interrupted:
                await self.turn(None, recorded=recorded)
                self._report(f"continue the wait {recorded.name!r}, which a timeout of asyncio or trio had ended")
                recorded.forget()
            if waits:
                await self.turn(order, waits, within)
        except asyncio.CancelledError:
            if not self._attempt.is_over:
                recorded.interrupted()
            raise

    # ------------------------------------------------------------------ the conductor

    async def _run_body(self, spawn: Spawn) -> bool:
        """Run the body until no caller can continue, and start its new steps. Return whether the replay goes on."""
        await self.loop.run()
        if self._attempt.is_over:
            return False
        self._changed = self.runtime.event()
        for context, run in self._starting:
            context.run(spawn, run)
        self._starting.clear()
        return True

    def _continue(self) -> bool:
        """Give the body, which is at rest, the next thing that it may see. Return whether there was one."""
        if self._ended:
            for step, done in self._ended.items():
                del self._steps[step]
                self._orphans.pop(step, None)
                if not done.cancelled():
                    done.set_result(None)
            self._ended.clear()
            return True
        return self._resume() or self._expire_block() or self._release_native_wait()

    async def _wait_or_suspend(self) -> None:
        """While steps are running, wait for one of them, or for the end of a wait. Otherwise end the replay."""
        attempt = self._attempt
        waits = {wait: deadline for each in self._parked for wait, deadline in each.waits.items()}
        waits.update(self._blocks.timers())
        if self._steps:
            self._look_at = min(self._look_at, time.monotonic() + LOOK_S) if waits else inf
            if (left := self._look_at - time.monotonic()) > LOOK_S / 10:
                await self.runtime.wait(self._changed, left)
            else:
                await self.look(waits)
                self._look_at = inf
            return
        if not attempt.new_steps:  # A dry run cannot tell what follows those.
            if recorded := next((each.recorded for each in self._parked if each.recorded), None):
                attempt.refuse(recorded.mismatch())
            elif not waits:
                self.loop.on_misuse("deadlock")
            else:
                self._blocks.check_wait(None)
        attempt.waits.update(waits)
        attempt.is_over = True

    async def _await_steps(self, event: Any, warning: str) -> bool:
        """Return whether *event* is set within ``GRACE_S``. Otherwise log *warning*."""
        await self.runtime.wait(event, GRACE_S)
        if not event.is_set():
            self._attempt.logger.warning("%s: %s", self._attempt, warning)
        return bool(event.is_set())

    def _interrupt(self, *steps: Running) -> None:
        for step in steps:
            if not (step.is_cancelled or step.future.done()) and (not step.future.running() or self._steps[step]()):
                step.cancel()

    def _queue(self, caller: _Caller, order: Order) -> None:
        caller.waits = {}
        heapq.heappush(self._turns, (order, next(self._numbers), caller))

    def _limit(self) -> Order:
        """Return the turn of the next timeout, for which later outcomes wait."""
        return LAST if (block := self._blocks.next_to_cancel()) is None else block.turn

    def _resume(self) -> bool:
        """Resume the first caller whose turn has come, or all that have new steps. Return whether there was one."""
        has_resumed, limit, skipped = False, self._limit(), []
        while self._turns:
            order, _, caller = self._turns[0]
            if caller in self._parked and (order > limit or self._is_saving_before(order)):
                break
            entry = heapq.heappop(self._turns)
            if caller not in self._parked:
                continue
            if caller.within and first_due(caller.within, order):
                skipped.append(entry)  # Its block expires once another branch has finished a step.
                continue
            del self._parked[caller]
            caller.turn.set_result(None)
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
        if block is None or self._is_saving_before(block.turn):
            return False
        self._blocks.expire(block)
        return True

    def _release_native_wait(self) -> bool:
        """Resume a wait for a stored native timeout that no block has taken over. Return whether there was one."""
        for caller in () if self._steps or self._attempt.new_steps else self._parked:
            if caller.recorded is not None and caller.recorded.has_native_cause:
                del self._parked[caller]
                caller.turn.set_result(None)
                return True
        return False
