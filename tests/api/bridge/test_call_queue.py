"""A `CallQueue` wakes its event loop once per batch, and loses no callback."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest

from huton._api.bridge.call_queue import CallQueue


class FakeLoop:
    """An event loop that runs its callbacks only on request."""

    def __init__(self) -> None:
        self.scheduled: list[Callable[[], None]] = []
        self.results: list[int] = []
        self.before_scheduling: Callable[[], object] = lambda: None
        self.queue = CallQueue(self.call_soon)

    def call_soon(self, callback: Callable[[], None]) -> None:
        hook, self.before_scheduling = self.before_scheduling, lambda: None
        hook()
        self.scheduled.append(callback)

    def put(self, number: int) -> None:
        self.queue.put(partial(self.results.append, number))

    def run(self) -> None:
        while self.scheduled:
            self.scheduled.pop(0)()


def throw(error: type[BaseException]) -> None:
    raise error


def test_callbacks_share_one_wakeup_and_run_in_order() -> None:
    loop = FakeLoop()
    for first in (0, 3):
        for number in range(first, first + 3):
            loop.put(number)
        assert len(loop.scheduled) == 1
        loop.run()

    assert loop.results == list(range(6))


def test_callback_added_during_a_batch_runs_in_the_next_batch() -> None:
    loop = FakeLoop()
    loop.queue.put(partial(loop.put, 1))
    loop.scheduled.pop()()
    assert loop.results == []

    loop.run()
    assert loop.results == [1]


def test_interrupted_wakeup_does_not_suppress_the_next_one() -> None:
    loop = FakeLoop()
    loop.before_scheduling = partial(throw, KeyboardInterrupt)
    with pytest.raises(KeyboardInterrupt):
        loop.put(1)
    loop.put(2)
    loop.run()

    assert loop.results == [1, 2]


def test_interrupted_batch_continues_when_the_loop_runs_again() -> None:
    loop = FakeLoop()
    loop.queue.put(partial(throw, KeyboardInterrupt))
    loop.put(1)
    with pytest.raises(KeyboardInterrupt):
        loop.run()
    loop.run()

    assert loop.results == [1]


def test_stopped_loop_is_reported_only_if_the_callback_has_not_run() -> None:
    loop = FakeLoop()
    loop.before_scheduling = partial(throw, RuntimeError)
    with pytest.raises(RuntimeError):
        loop.put(1)

    loop.before_scheduling = lambda: (loop.queue._run_batch(), throw(RuntimeError))
    loop.put(2)
    assert loop.results == [2]
