"""Virtual time for ``datetime``, which reads the system clock in C. The classes themselves are never replaced."""

from __future__ import annotations

import ctypes
import datetime
import gc
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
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

_is_test_travelling = False
"""Whether the test has set its own clock with time-machine."""


def wall_ns(thread: CooperativeThread) -> int:
    """Return the virtual Unix time of *thread*, in nanoseconds."""
    return START_UNIX_TIME_S * 10**9 + thread.read_clock() + thread.skew_ns


@contextmanager
def patch_datetime(*, keeps_travel: bool = False) -> Iterator[None]:
    """Make ``datetime.now`` and its relatives return virtual time in simulated threads, and leave the others alone.

    With *keeps_travel*, the other threads keep a clock that was set with time-machine.
    """
    global _is_test_travelling  # noqa: PLW0603  # the patched clock is global too
    if not HAS_TIME_MACHINE:
        with _patch_class_methods():
            yield
    elif keeps_travel and time_machine.escape_hatch.is_travelling():
        _is_test_travelling = True
        try:
            yield
        finally:
            _is_test_travelling = False
    else:
        with _patch_with_time_machine(time_machine.escape_hatch.time.time_ns):
            yield


def programs_datetime() -> AbstractContextManager[None]:
    """Surround simulated code. time-machine obeys only the latest traveller, so ours must not outlast that code."""
    if not _is_test_travelling:
        return nullcontext()
    now_ns = time.time_ns()
    return _patch_with_time_machine(lambda: now_ns)


@contextmanager
def _patch_with_time_machine(outside_ns: Callable[[], int]) -> Iterator[None]:
    """Patch the C functions. This also affects stored references, as in ``default_factory=datetime.now``.

    Args:
        outside_ns: the clock of the threads that are not simulated.
    """

    def time_ns() -> int:
        thread = current.thread
        return outside_ns() if thread is None else wall_ns(thread)

    with time_machine.travel(START_UNIX_TIME_S, tick=False) as traveller:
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
