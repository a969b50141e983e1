"""The ``Wakeup`` event."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from huton._runtime.eventloop.wakeup import Wakeup


@pytest.mark.anyio
async def test_sets_coalesce_and_work_after_a_cancelled_wait() -> None:
    wakeup, woken = Wakeup(), []

    async def listen() -> None:
        while True:
            woken.append(await wakeup.wait())

    with trio.move_on_after(0):
        await wakeup.wait()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(listen)
        for times in (1, 2):
            wakeup.set()
            wakeup.set()
            await trio.testing.wait_all_tasks_blocked()
            assert len(woken) == times
        nursery.cancel_scope.cancel()
