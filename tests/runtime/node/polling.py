"""Run the tasks that poll a node's files on virtual time."""

from __future__ import annotations

import time
from types import SimpleNamespace

import trio
import trio.testing


class Clock:
    """trio's clock. Its wall clock starts at the real time, at which the tests issue their certificates."""

    def __init__(self):
        self._epoch_ns = time.time_ns()

    def now(self):
        return round(trio.current_time() * 1e9)

    def utc(self):
        return self._epoch_ns + self.now()

    async def sleep_until(self, deadline_ns):
        await trio.sleep_until(deadline_ns / 1e9)


def make_env():
    """Return the parts of an ``Env`` that a polling task uses."""

    async def run_sync(function):
        return function()

    return SimpleNamespace(clock=Clock(), offload=SimpleNamespace(run_sync=run_sync))


def run_beside(task, test):
    """Run ``await test()`` while ``await task()`` polls. Time stands still unless *test* calls ``advance``."""

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(task)
            await trio.testing.wait_all_tasks_blocked()
            await test()
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock())


async def advance(seconds, times=1):
    """Move the clock by *seconds*, and let the polling task do its work. Do that so many *times*."""
    for _ in range(times):
        trio.lowlevel.current_clock().jump(seconds)
        await trio.testing.wait_all_tasks_blocked()
