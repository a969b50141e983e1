"""A timer for deadlines that change often and are rarely reached. Changing the deadline does not wake any task."""

from __future__ import annotations

from math import inf

import trio

from huton._runtime.eventloop.env import Clock


class DeadlineTimer:
    """A timer for one waiting task. Its deadline can be changed during the wait. All times come from *clock*."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._scope: trio.CancelScope | None = None
        self._latest = self._deadline = 0

    async def wait(self, latest: int, deadline: int) -> int:
        """Wait until *deadline*.

        A call to ``move`` may change the deadline during the wait, but the wait never lasts beyond the time *latest*.

        Returns:
            How late the wakeup was, in nanoseconds.
        """
        self._latest = self._deadline = latest
        try:
            with trio.CancelScope() as self._scope:
                self.move(deadline)
                await self._clock.sleep_until(latest)
        finally:
            self._scope = None
        return self._clock.now() - self._deadline

    def move(self, deadline: int) -> None:
        """Change the deadline of the current wait, if there is one."""
        deadline = min(deadline, self._latest)
        if self._scope is None or deadline == self._deadline:
            return
        self._deadline = deadline
        # Both clocks run at the same rate. The extra microsecond covers float rounding.
        now = trio.current_time()  # noqa: TID251  # cancel scopes use trio's clock
        self._scope.deadline = inf if deadline == self._latest else now + (deadline - self._clock.now() + 1_000) / 1e9
