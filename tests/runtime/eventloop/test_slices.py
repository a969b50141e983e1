"""Long computations run in slices."""

from __future__ import annotations

import threading

import pytest
import trio

from huton._runtime.eventloop import slices
from huton._runtime.eventloop.slices import TaskRunner
from huton._util.pacing import pace
from huton.core.statemachine import StateReader
from huton.core.storage.memory import MemoryState
from huton.core.storage.overlay import Overlay

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.fixture(autouse=True)
def pause_at_every_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slices, "DIRECT_S", 0)
    monkeypatch.setattr(slices, "SLICE_S", 0)


async def test_short_work_needs_no_thread() -> None:
    assert await TaskRunner().run(threading.current_thread) is threading.current_thread()


async def test_long_read_sees_one_state_while_other_tasks_write() -> None:
    overlay = Overlay(MemoryState({b"k": b"old"}))

    async def write() -> None:
        for _ in range(5):
            await trio.lowlevel.checkpoint()
        transaction = overlay.begin()
        transaction.put(b"k", b"new")
        transaction.commit()

    def read(state: StateReader) -> bytes | None:
        while not overlay.change_count:
            pace()
        return state.get(b"k")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        assert await TaskRunner().read(lambda: overlay, read) == b"old"


async def test_error_reaches_the_caller() -> None:
    with pytest.raises(ZeroDivisionError):
        await TaskRunner().run(lambda: pace() or 1 / 0)


async def test_cancellation_ends_the_thread() -> None:
    threads = []

    def endless() -> None:
        threads.append(threading.current_thread())
        while True:
            pace()

    with trio.CancelScope() as scope, slices.on_long_work(scope.cancel):
        await TaskRunner().run(endless)

    assert not threads[-1].is_alive()


async def test_work_finishes_if_no_thread_can_be_started(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: object) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)

    assert await TaskRunner().run(lambda: pace() or 7) == 7
