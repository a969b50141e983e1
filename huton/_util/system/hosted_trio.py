"""Run trio in a thread of a program that may have replaced the clock, or changed how signals are handled."""

from __future__ import annotations

import signal
import sys
from collections.abc import Awaitable, Callable
from queue import SimpleQueue
from typing import Any

import trio

from huton._util.system.boot_clock import steady_clock_s
from huton._util.system.signals import PIPE_SIGNALS, block_signals


def run_trio(main: Callable[[], Awaitable[None]]) -> None:
    """Like ``trio.run``, for a thread that does nothing else."""
    block_signals(PIPE_SIGNALS)  # trio's worker threads inherit this.
    if "mod_wsgi" not in sys.modules or getattr(signal.signal, "__module__", None) == "signal":
        trio.run(main, clock=_SteadyClock())
        return
    # mod_wsgi's replacement for that function succeeds in any thread, so trio takes this one for the main thread, and
    # fails in ``signal.set_wakeup_fd``. Only the slower guest mode can omit that call.
    callbacks: SimpleQueue[Callable[[], object]] = SimpleQueue()
    outcomes: list[Any] = []  # Any: trio does not export the type
    trio.lowlevel.start_guest_run(
        main,
        run_sync_soon_threadsafe=callbacks.put,
        done_callback=outcomes.append,
        host_uses_signal_set_wakeup_fd=True,
        clock=_SteadyClock(),
    )
    while not outcomes:
        callbacks.get()()
    outcomes[0].unwrap()


class _SteadyClock(trio.abc.Clock):
    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return steady_clock_s()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - steady_clock_s()
