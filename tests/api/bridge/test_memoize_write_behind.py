"""``memoize(write_behind=True)`` returns a result before it is stored, and keeps its other guarantees."""

from __future__ import annotations

import threading
from itertools import count
from pathlib import Path

import pytest
import trio

import huton
from huton._api.memoize.store import Computation
from tests.support.waiting import asleep_at_least, until

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture
def may_save(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    event, save = threading.Event(), Computation.save

    async def delayed_save(computation: Computation, data: bytes) -> None:
        await until(event.is_set)
        await asleep_at_least(0.05)  # A caller that did not wait for the write would overtake it.
        await save(computation, data)

    monkeypatch.setattr(Computation, "save", delayed_save)
    return event


@pytest.mark.parametrize("invalidates", [False, True])
def test_the_next_call_waits_for_the_write(tmp_path: Path, may_save: threading.Event, invalidates: bool) -> None:
    with huton.sync.open(tmp_path, shared=False) as node:
        numbers = count()
        memoize = node.bucket("b", codec="json").memoize(ttl=None, name="f", lease=600, write_behind=True)
        function = memoize(lambda: next(numbers))
        assert function() == 0
        if invalidates:
            function.invalidate()
        may_save.set()
        assert function() == int(invalidates)


def test_closing_waits_and_failures_are_counted(tmp_path: Path, may_save: threading.Event) -> None:
    async def main() -> None:
        async with huton.open(tmp_path, shared=False) as node:
            await node.bucket("b").set_size_limit(10_000)

            @node.bucket("b").memoize(ttl=None, name="f", lease=600, write_behind=True)
            async def zeros(size: int) -> bytes:
                return bytes(size)

            await zeros(1)
            await zeros(20_000)
            may_save.set()
        assert zeros.skipped_writes() == 1
        async with huton.open(tmp_path, shared=False) as node:
            assert b"\0" in [entry.value for entry in await node.bucket("b").scan()]

    trio.run(main)
