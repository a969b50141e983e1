"""``ObservedLoop``: an asyncio event loop that reports what a part of the program has scheduled.

A worker uses it to see whether a workflow is at rest, and which timers would be lost by suspending it.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from concurrent.futures import Executor
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, Final, TypeVar, TypeVarTuple

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class Scheduled:
    """What the loop has to do for the tasks whose ``observer`` this is.

    Attributes:
        callbacks: how many callbacks they have scheduled so far.
        calls: their running calls of ``run_in_executor``.
    """

    def __init__(self) -> None:
        self.callbacks = 0
        self.calls: Final[dict[asyncio.Future[Any], None]] = {}  # Any: their results
        self._timers: Final[dict[Callable[[], object], asyncio.TimerHandle]] = {}

    def timers(self) -> list[tuple[float, Callable[[], object]]]:
        """Return the deadline of each pending timer, and a function that fires it early, the oldest first."""
        for call in [call for call, handle in self._timers.items() if handle.cancelled()]:
            del self._timers[call]
        return [(handle.when(), partial(self._fire, call)) for call, handle in self._timers.items()]

    def _fire(self, call: Callable[[], object]) -> None:
        if (handle := self._timers.pop(call, None)) is not None:
            call()
            handle.cancel()


observer: Final[ContextVar[Scheduled | None]] = ContextVar("observer", default=None)


class ObservedLoop(asyncio.BaseEventLoop):
    """Mix this into a class of event loops."""

    def call_soon(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        if (scheduled := observer.get()) is not None:
            scheduled.callbacks += 1
        return super().call_soon(callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        if (scheduled := observer.get()) is None:
            return super().call_at(when, callback, *args, context=context)
        call = partial(callback, *args)
        handle = scheduled._timers[call] = super().call_at(when, scheduled._fire, call, context=context)
        return handle

    def run_in_executor(self, executor: Executor | None, func: Callable[[*Ts], T], *args: *Ts) -> asyncio.Future[T]:
        future = super().run_in_executor(executor, func, *args)
        if (scheduled := observer.get()) is not None:
            scheduled.calls[future] = None
            future.add_done_callback(scheduled.calls.pop)
        return future


if sys.platform == "win32":
    _StandardLoop = asyncio.ProactorEventLoop
else:
    _StandardLoop = asyncio.SelectorEventLoop


class _Loop(ObservedLoop, _StandardLoop):
    pass


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Give this thread a new loop. It is observed, unless the program has chosen another class, such as uvloop's."""
    if type(loop := asyncio.new_event_loop()) is _StandardLoop:
        loop.close()
        loop = _Loop()
    asyncio.set_event_loop(loop)
    return loop
