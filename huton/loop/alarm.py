"""An alarm that is set all the time and seldom rings: to move it wakes no task."""

from __future__ import annotations

from math import inf

import trio

from huton.env import Clock

__all__ = ["Alarm"]


class Alarm:
    """For one task to wait for; times are those of *clock*."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._scope: trio.CancelScope | None = None
        self._latest = self._at = 0

    async def wait(self, latest: int, at: int) -> int:
        """Wait until *at*, or where that is moved to, but no longer than until *latest*; return how late it is then."""
        self._latest = self._at = latest
        try:
            with trio.CancelScope() as self._scope:
                self.move(at)
                await self._clock.sleep_until(latest)
        finally:
            self._scope = None
        return self._clock.now() - self._at

    def move(self, at: int) -> None:
        """Have the wait end *at* another time, if anybody waits."""
        at = min(at, self._latest)
        if self._scope is None or at == self._at:
            return
        self._at = at
        # Both clocks are equally fast; the microsecond is for trio's floats.
        now = trio.current_time()  # noqa: TID251  # what trio's scopes go by
        self._scope.deadline = inf if at == self._latest else now + (at - self._clock.now() + 1_000) / 1e9
