"""Align a node's periodic checks, so that one wakeup serves them all, and slow them down while the node is idle."""

from __future__ import annotations

from typing import Final

import trio

from huton._runtime.eventloop.env import Clock

TICK_NS: Final = 250_000_000

IDLE_TICK_NS: Final = 1_000_000_000
"""An idle node must still notice a deleted directory, a changed wall clock, and the end of a suspend."""


def next_multiple(now: int, interval_ns: int) -> int:
    """Return the first multiple of *interval_ns* after *now*."""
    return now - now % interval_ns + interval_ns


async def sleep_aligned(clock: Clock, duration_ns: int) -> None:
    """Sleep for at most *duration_ns*, and wake up together with the node's other checks if that is possible."""
    deadline = clock.now() + duration_ns
    await clock.sleep_until(deadline - deadline % min(duration_ns, IDLE_TICK_NS))


class Ticker:
    """Wakes tasks every ``TICK_NS``, or every ``IDLE_TICK_NS`` between ``slow_down`` and ``resume``."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._is_slow = False
        self._slow_waits: dict[trio.CancelScope, None] = {}

    async def wait(self) -> None:
        """Wait for the next tick."""
        if not self._is_slow:
            return await sleep_aligned(self._clock, TICK_NS)
        with trio.CancelScope() as scope:
            self._slow_waits[scope] = None
            try:
                await sleep_aligned(self._clock, IDLE_TICK_NS)
            finally:
                del self._slow_waits[scope]
        return None

    def slow_down(self) -> None:
        self._is_slow = True

    def resume(self) -> None:
        """Return to the normal rate, and end the slow waits."""
        self._is_slow = False
        for scope in self._slow_waits:
            scope.cancel()
