"""Run one component of a node on trio's ``MockClock``."""

from __future__ import annotations

from functools import partial, wraps

import trio
import trio.testing

EPOCH_S = 1_800_000_000


class MockTime:
    """A node's ``Clock``. Its wall clock starts at ``EPOCH_S`` plus *skew_s*."""

    def __init__(self, skew_s=0):
        self.skew_s = skew_s

    def now(self):
        return round(trio.current_time() * 1e9)

    def utc(self):
        return (EPOCH_S + self.skew_s) * 10**9 + self.now()

    async def sleep_until(self, deadline_ns):
        await trio.sleep(max(0, deadline_ns - self.now()) / 1e9)


def on_mock_time(test):
    """Turn the async *test* into one that runs on virtual time, which starts at 0."""

    @wraps(test)
    def run(**arguments):
        trio.run(partial(test, **arguments), clock=trio.testing.MockClock(autojump_threshold=0))

    return run


async def run_for(seconds, *functions):
    """Run the async *functions* concurrently, and cancel them after *seconds*."""
    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for function in functions:
                nursery.start_soon(function)
