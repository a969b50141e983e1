"""A clock for real nodes in the test process, which hides the stalls of a busy machine.

A pause of the process or a slow fsync would otherwise cause elections, and end short leases and TTLs. Trio's clock and
the wall clock are unchanged, so a test's own deadlines still measure real time.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any, Final

import attrs
import pytest
import trio

from huton._runtime.eventloop.env import Env, Offload
from huton._runtime.node.system import system_env
from huton._util.system.boot_clock import boot_clock_ns
from huton.config import Config

STEP_NS_MAX: Final = 30_000_000
"""The clock advances by at most this much between two readings. While a task sleeps, it is read twice as often."""

WRITE_NS_MAX: Final = 10_000_000
SLOWDOWN: Final = 50
"""Once a log write has taken ``WRITE_NS_MAX``, the clock runs this many times more slowly until the write ends."""


class SteadyClock:
    """A ``Clock`` for nodes in one event loop. It follows *source*, except during stalls."""

    def __init__(self, source: Callable[[], int] = boot_clock_ns) -> None:
        self._source = source
        self._now = self._read_at = source()
        self._lock = threading.RLock()
        self._write_starts: list[int] = []
        self._sleepers = 0
        self._is_ticking = False

    def env(self, config: Config, **options: Any) -> Env:
        """Return ``system_env`` with this clock."""
        env = system_env(config, **options)
        return attrs.evolve(env, clock=self, boot_id=b"", offload=_Offload(env.offload, self))

    def now(self) -> int:
        with self._lock:
            previous, self._read_at = self._read_at, self._source()
            step = min(self._read_at - previous, STEP_NS_MAX)
            is_stalled = self._write_starts and self._read_at - self._write_starts[0] > WRITE_NS_MAX
            self._now += step // SLOWDOWN if is_stalled else step
            return self._now

    def utc(self) -> int:
        return time.time_ns()

    async def sleep_until(self, deadline_ns: int) -> None:
        self._sleepers += 1
        try:
            if not self._is_ticking:
                self._is_ticking = True
                trio.lowlevel.spawn_system_task(self._tick)
            await trio.sleep(max(0, deadline_ns - self.now()) / 1e9)
            while (left_ns := deadline_ns - self.now()) > 0:
                await trio.sleep(left_ns / 1e9)
        finally:
            self._sleepers -= 1

    def run_write[T](self, write: Callable[[], T]) -> T:
        """Call *write*, and slow the clock down if it stalls."""
        with self._lock:
            self._write_starts.append(started_at := self._source())
        try:
            return write()
        finally:
            with self._lock:
                self.now()
                self._write_starts.remove(started_at)

    async def _tick(self) -> None:
        try:
            while self._sleepers:
                await trio.sleep(STEP_NS_MAX / 2e9)
                self.now()
        finally:
            self._is_ticking = False


@attrs.frozen
class _Offload:
    inner: Offload
    clock: SteadyClock

    @property
    def may_run_inline(self) -> bool:
        return self.inner.may_run_inline

    def run_timed[T](self, function: Callable[[], T]) -> T:
        return self.clock.run_write(lambda: self.inner.run_timed(function))

    def start[T](self, function: Callable[[], T], on_done: Callable[[T], object]) -> None:
        self.inner.start(function, on_done)

    async def run_sync[T](self, function: Callable[[], T]) -> T:
        return await self.inner.run_sync(function)


@pytest.fixture
def steady_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give a ``SteadyClock`` to each node that the test opens in this process."""
    for module in ("huton._api.embedded", "huton._api.bridge.lifecycle"):
        monkeypatch.setattr(f"{module}.system_env", lambda config, **options: SteadyClock().env(config, **options))
