"""``BodyLoop``: the event loop of an async workflow's body.

It has no clock and no I/O, so the body depends only on the outcomes that ``Branches`` gives it, and on their order.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable
from typing import Any, Final, NoReturn

import trio

import huton
from huton._util.exception_groups import leaves
from huton._util.system.isolated_loop import IsolatedLoop, running_loop
from huton.tasks._calls.attempt import Attempt
from huton.tasks._calls.unwinding import Suspended, unwind
from huton.tasks.errors import ReplayMismatch, TaskCancelled

TIMER: Final = "uses a sleep, a timeout or the clock of asyncio outside a step: use context.sleep or context.timeout"
THREAD: Final = "uses a thread outside a step: pass the function to context.step, which runs it in a thread"

MISUSES: Final = {
    **dict.fromkeys(("time", "call_at", "call_later"), TIMER),
    **dict.fromkeys(("run_in_executor", "call_soon_threadsafe"), THREAD),
    "foreign await": "calls trio outside a step: use context.gather, context.sleep, context.timeout or a step",
    "foreign loop": "uses another event loop or thread outside a step: move that work into a step, share no lock, "
    "queue or future with steps or other runs, and remove any decorator that runs the workflow in a loop of its own",
    "huton": "awaits a call of huton outside a step: move it into context.step or context.transact",
    "polling": "polls with asyncio.sleep(0): await the task itself, or use asyncio.wait",
    "as_completed": "passes coroutines to asyncio.as_completed, which starts them in an arbitrary order: "
    "wrap each in asyncio.create_task",
    "unnumbered": "passes a future of asyncio.gather or asyncio.Future to asyncio.wait, as_completed, shield or a "
    "callback, but it has no fixed order: use asyncio.create_task(context.gather(...)) or loop.create_future()",
    "deadlock": "awaits a future, lock or queue that none of its branches will release: move that wait into a step",
}

OTHER_LOOP: Final = re.compile("(bound to a different|called from a running|same thread as an async) event loop")
"""How asyncio and asgiref refuse a call that never reaches this loop. Only the text tells it from the body's errors."""


class BodyLoop(IsolatedLoop):
    """The loop of one replay of *attempt*. At rest, it calls *resume*, which returns whether it has given it work."""

    interruption = Suspended
    # These run no code of the body. Waits with timers are missing, because two of them can have the same ``Order``.
    unordered = ("AsyncSteps.step", *(f"AsyncContext.{each}" for each in ("step", "transact", "start", "result")))

    def __init__(self, attempt: Attempt, resume: Callable[[], bool]) -> None:
        super().__init__()
        self._attempt: Final = attempt
        self._resume: Final = resume

    def check_caller(self, handled: BaseException | None) -> None:
        """Unwind a caller that is outside this loop, or that takes a *handled* misuse for a failure of its own work."""
        if running_loop() is not self or trio.lowlevel.in_trio_run():
            self.refuse("foreign loop")
        if handled is not None:
            self.on_error(handled)
            if self._attempt.is_over:
                unwind()

    def refuse(self, misuse: str) -> NoReturn:
        self.on_misuse(misuse)
        unwind()

    def on_misuse(self, misuse: str) -> None:
        activity = MISUSES.get(misuse, f"does I/O outside a step (loop.{misuse}): move that call into context.step")
        if self.ending is None:
            advice = "The run continues once a worker has the corrected code"
            self._attempt.refuse(ReplayMismatch(f"the workflow {activity}. {advice}"))

    def on_error(self, error: BaseException) -> None:
        for each in leaves(error):
            cause = each.__context__ if type(each) is RuntimeError else each
            if isinstance(each, huton.WrongThread):
                self.on_misuse("huton")
            elif isinstance(cause, AttributeError) and isinstance(cause.obj, threading.local):
                if type(cause.obj).__module__.startswith("trio."):  # trio has looked for its run in this thread.
                    self.on_misuse("foreign await")
            elif type(each) is RuntimeError and OTHER_LOOP.search(str(each)) and not self._attempt.causes(each):
                self.on_misuse("foreign loop")
        if (refusal := self._attempt.refusal) is not None and refusal.__traceback__ is None and self.ending is None:
            refusal.__traceback__ = error.__traceback__  # This shows the line to correct.

    def on_rest(self) -> bool:
        return not self._attempt.is_over and self._resume()

    def is_halted(self) -> bool:
        return self._attempt.refusal is not None

    def call_exception_handler(self, context: dict[str, Any]) -> None:  # Any: see asyncio
        error = context.get("exception")  # The callbacks of anyio fail if their task group is unwound before its tasks.
        is_unwinding = self.ending is not None and "future" not in context
        is_expected = is_unwinding or isinstance(error, TaskCancelled)  # An expired block leaves that in its tasks.
        if error is not None and not is_expected and any(isinstance(each, Exception) for each in leaves(error)):
            self._attempt.logger.error("%s: %s", self._attempt, context["message"], exc_info=error)
