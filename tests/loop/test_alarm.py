"""An alarm that can be moved."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from huton.loop.alarm import Alarm

NS = 10**9


class Clock:
    """trio's, in nanoseconds."""

    def now(self) -> int:
        return round(trio.current_time() * NS)

    async def sleep_until(self, deadline_ns: int) -> None:
        await trio.sleep_until(deadline_ns / NS)


@pytest.mark.parametrize(("at", "moved", "rings"), [(9, 2, 2), (2, 5, 5), (2, 20, 9), (3, 3, 3), (9, 0, 1)])
def test_it_rings_where_it_was_moved_to_last_and_never_after_the_latest(at: int, moved: int, rings: int) -> None:
    async def wait() -> tuple[float, int]:
        alarm = Alarm(Clock())

        async def move() -> None:
            await trio.sleep(1)
            alarm.move(moved * NS)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(move)
            late = await alarm.wait(9 * NS, at * NS)
        alarm.move(0)  # Nobody waits.
        return trio.current_time(), late

    now, late = trio.run(wait, clock=trio.testing.MockClock(autojump_threshold=0))

    assert now == pytest.approx(rings, abs=0.001)
    assert late / NS == pytest.approx(rings - min(moved, 9), abs=0.001)
