"""The machine's monotonic clock, which all its processes share, and which keeps running during a suspend."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from time import process_time
from typing import Final

__all__ = ["boot_clock_ns", "process_time", "read_boot_id", "steady_clock_s", "thread_cpu_clock"]

# A partial is faster than a function, and each write reads the clock ten times.
if sys.platform == "win32":
    boot_clock_ns: Final[Callable[[], int]] = partial(time.perf_counter_ns)
else:
    boot_clock_ns: Final[Callable[[], int]] = partial(
        time.clock_gettime_ns, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
    )

# Like ``time.monotonic``, for timeouts. It keeps running in a program that freezes time, as with freezegun.
if sys.platform == "win32":
    steady_clock_s: Final[Callable[[], float]] = partial(time.perf_counter)
else:
    steady_clock_s: Final[Callable[[], float]] = partial(
        time.clock_gettime, getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)
    )


def thread_cpu_clock() -> Callable[[], float]:
    """Return a function with which any thread can read the caller's CPU time, or else that of the whole process."""
    if sys.platform != "linux":
        return process_time
    import threading

    clock = time.pthread_getcpuclockid(threading.get_ident())

    def read() -> float:
        try:
            return time.clock_gettime(clock)
        except OSError:  # The thread has ended.
            return process_time()

    return read


def read_boot_id() -> bytes:
    """Return an id that changes whenever the clock starts again, or b"" if the system has none."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_bytes().strip()
    except OSError:
        return b""
