"""Virtual time for ``datetime``, which reads the system clock in C. The classes themselves are never replaced."""

from __future__ import annotations

import ctypes
import datetime
import gc
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from huton.testing.runtime.cooperative_thread import CooperativeThread, current

try:
    import time_machine
except ImportError:
    HAS_TIME_MACHINE = False
else:
    # Versions before 3.0 also patch time.monotonic, which would disturb the test's real threads.
    HAS_TIME_MACHINE = not hasattr(time_machine.escape_hatch.time, "monotonic")


START_UNIX_TIME_S: Final = 1_767_225_600
"""The Unix time at which every simulation starts: 2026-01-01 00:00 UTC."""


def wall_ns(thread: CooperativeThread) -> int:
    """Return the virtual Unix time of *thread*, in nanoseconds."""
    return START_UNIX_TIME_S * 10**9 + thread.read_clock() + thread.skew_ns


@contextmanager
def patch_datetime(*, keeps_travel: bool = False) -> Iterator[None]:
    """Make ``datetime.now`` and its relatives return virtual time in simulated threads, and leave the others alone.

    With *keeps_travel*, the other threads keep a clock that was set with time-machine.
    """
    with _patch_with_time_machine(keeps_travel=keeps_travel) if HAS_TIME_MACHINE else _patch_class_methods():
        yield


@contextmanager
def _patch_with_time_machine(*, keeps_travel: bool) -> Iterator[None]:
    """Patch the C functions. This also affects stored references, as in ``default_factory=datetime.now``.

    time-machine obeys only the latest traveller. So one that starts inside the block overrides virtual time, and ours
    must stop for a moment to read an earlier one. Only the test's thread does that, because no program runs meanwhile.
    The other real threads keep the offset that it has last seen.
    """
    real_ns, travel = time_machine.escape_hatch.time.time_ns, time_machine.travel(START_UNIX_TIME_S, tick=False)
    test_thread = threading.get_ident() if keeps_travel and time_machine.escape_hatch.is_travelling() else None
    offset_ns = 0 if test_thread is None else time.time_ns() - real_ns()

    def time_ns() -> int:
        nonlocal offset_ns
        if (thread := current.thread) is not None:
            return wall_ns(thread)
        if threading.get_ident() != test_thread:
            return real_ns() + offset_ns
        travel.stop()
        try:
            now_ns = time.time_ns()
        finally:
            vars(travel.start())["time_ns"] = time_ns
        offset_ns = now_ns - real_ns()
        return now_ns

    with travel as traveller:
        vars(traveller)["time_ns"] = time_ns
        yield


@contextmanager
def _patch_class_methods() -> Iterator[None]:
    """Replace the class methods that read the clock. This is the fallback if time-machine is not installed."""
    real_now, real_utcnow, real_today = (
        vars(datetime.datetime)["now"],
        vars(datetime.datetime)["utcnow"],
        vars(datetime.date)["today"],
    )

    def now(cls: Any, tz: datetime.tzinfo | None = None) -> Any:
        thread = current.thread
        return real_now(cls, tz) if thread is None else cls.fromtimestamp(wall_ns(thread) / 1e9, tz)

    def utcnow(cls: Any) -> Any:
        return real_utcnow(cls) if current.thread is None else now(cls, datetime.UTC).replace(tzinfo=None)

    def today(cls: Any) -> Any:
        thread = current.thread
        return real_today(cls) if thread is None else cls.fromtimestamp(wall_ns(thread) / 1e9)

    set_builtin_attributes(datetime.datetime, now=classmethod(now), utcnow=classmethod(utcnow))
    set_builtin_attributes(datetime.date, today=classmethod(today))
    try:
        yield
    finally:
        set_builtin_attributes(datetime.datetime, now=real_now, utcnow=real_utcnow)
        set_builtin_attributes(datetime.date, today=real_today)


def set_builtin_attributes(cls: type, **attributes: object) -> None:
    """Set attributes of a class that is implemented in C, for which ``setattr`` fails."""
    (namespace,) = gc.get_referents(vars(cls))
    # The interpreter's method cache borrows the old values, so keep them alive until it is invalidated.
    previous = dict(namespace)
    namespace.update(attributes)
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(cls))
    del previous
