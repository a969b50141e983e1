"""Timers with a movable deadline."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from huton._runtime.eventloop.timer import DeadlineTimer

NS = 10**9


class Clock:
    """trio's clock, in nanoseconds."""

    def now(self) -> int:
        return round(trio.current_time() * NS)

    async def sleep_until(self, deadline_ns: int) -> None:
        await trio.sleep_until(deadline_ns / NS)


@pytest.mark.parametrize(("at", "moved", "rings"), [(9, 2, 2), (2, 5, 5), (2, 20, 9), (3, 3, 3), (9, 0, 1)])
def test_timer_fires_at_the_moved_deadline_but_not_after_the_latest(at: int, moved: int, rings: int) -> None:
    async def wait() -> tuple[float, int]:
        alarm = DeadlineTimer(Clock())

        async def move() -> None:
            await trio.sleep(1)
            alarm.move(moved * NS)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(move)
            late = await alarm.wait(9 * NS, at * NS)
        alarm.move(0)  # Does nothing: no task is waiting.
        return trio.current_time(), late

    now, late = trio.run(wait, clock=trio.testing.MockClock(autojump_threshold=0))

    assert now == pytest.approx(rings, abs=0.001)
    assert late / NS == pytest.approx(rings - min(moved, 9), abs=0.001)
