"""Standard library patches that give simulated programs virtual time and seeded randomness, and block real I/O.

During a simulation, the patched functions are replaced in every module that has imported them, under any name. In
threads that do not belong to a simulated program, the replacements call the originals.
"""

from __future__ import annotations

import datetime
import os
import random
import signal
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import trio

from huton.testing.cooperative_thread import CooperativeThread, NotSimulated, current

__all__ = ["START_UNIX_TIME_S", "patch_stdlib", "rng"]

START_UNIX_TIME_S: Final = 1_767_225_600
"""The Unix time at which every simulation starts: 2026-01-01 00:00 UTC."""

BLOCKED_AUDIT_EVENTS: Final = {
    "socket.__new__": "a socket",
    "socket.getaddrinfo": "a DNS lookup",
    "socket.gethostbyname": "a DNS lookup",
    "subprocess.Popen": "a subprocess",
    "os.posix_spawn": "a subprocess",
    "os.system": "a subprocess",
    "os.fork": "a fork",
    "os.forkpty": "a fork",
    "os.exec": "exec",
    "threading.Thread.start": "a thread",
}
"""The operations that simulated programs may not use, keyed by the name of their Python audit event.

Starting a thread raises an audit event only in Python 3.12 and later.
"""

rng: Final = random.Random(0)
"""Replaces the operating system's randomness for simulated programs. Each run reseeds it."""

_audit_hook_installed = False


def _audit_hook(event: str, arguments: tuple[Any, ...]) -> None:
    """Raise ``NotSimulated`` if a simulated program triggers one of ``BLOCKED_AUDIT_EVENTS``."""
    if event in BLOCKED_AUDIT_EVENTS:
        thread = current.thread
        if thread is not None and thread.in_user_code:
            raise NotSimulated(
                f"{thread.name} uses {BLOCKED_AUDIT_EVENTS[event]} ({event}), which the simulation does not "
                "support: replace it with a stub, or test with real processes"
            )


# ------------------------------------------------------------------ time


def _wall_ns(thread: CooperativeThread) -> int:
    return START_UNIX_TIME_S * 10**9 + thread.now


def _patch(real: Callable[..., Any], virtual: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that calls ``virtual(thread, ...)`` in simulated programs and *real* elsewhere."""

    def function(*args: Any, **kwargs: Any) -> Any:
        thread = current.thread
        return real(*args, **kwargs) if thread is None else virtual(thread, *args, **kwargs)

    function.__name__ = function.__qualname__ = getattr(real, "__name__", "function")
    function.__doc__ = real.__doc__
    return function


def _patch_time_conversion(real: Callable[..., Any]) -> Callable[..., Any]:
    """Return a replacement for *real* whose optional timestamp defaults to the virtual time."""
    return _patch(real, lambda thread, seconds=None: real(_wall_ns(thread) / 1e9 if seconds is None else seconds))


class _DateMeta(type):
    """A metaclass that makes ``isinstance`` and ``issubclass`` treat a replacement class like the original."""

    real: type

    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, cls.real) if "real" in vars(cls) else super().__instancecheck__(instance)

    def __subclasscheck__(cls, other: type) -> bool:
        return issubclass(other, cls.real) if "real" in vars(cls) else super().__subclasscheck__(other)


def _patch_date_class(real: Any) -> Any:
    """Return a replacement for the class ``date`` or ``datetime`` that reads the virtual clock.

    The objects that the replacement creates are instances of the original class.
    """

    def make(cls: Any, *args: Any, **kwargs: Any) -> Any:
        return real.__new__(real if "real" in vars(cls) else cls, *args, **kwargs)

    def today(cls: Any) -> Any:
        thread = current.thread
        return real.today() if thread is None else real.fromtimestamp(_wall_ns(thread) / 1e9)

    def now(cls: Any, tz: datetime.tzinfo | None = None) -> Any:
        thread = current.thread
        return real.now(tz) if thread is None else real.fromtimestamp(_wall_ns(thread) / 1e9, tz)

    def utcnow(cls: Any) -> Any:
        thread = current.thread
        utc = datetime.timezone.utc  # noqa: UP017  # `datetime.UTC` is the same object
        return real.utcnow() if thread is None else now(cls, utc).replace(tzinfo=None)

    names: dict[str, Any] = {"real": real, "__new__": make, "today": classmethod(today), "__module__": "datetime"}
    if hasattr(real, "now"):
        names |= {"now": classmethod(now), "utcnow": classmethod(utcnow)}
    return _DateMeta(real.__name__, (real,), names)


# ------------------------------------------------------------------ threads and signals


def _run_inline(
    thread: CooperativeThread, function: Callable[[], Any], deliver: Callable[[Any], object], name: Any = None
) -> None:
    """Call *function* immediately instead of in a worker thread, and pass its outcome to *deliver*.

    A real worker thread is not under the simulation's control, so virtual time would advance while it ran.
    """
    import outcome

    deliver(outcome.capture(function))


def _set_signal_handler(thread: CooperativeThread, number: int, handler: Any) -> Any:
    """Replace ``signal.signal``: ignore handlers that user code sets, because simulated programs get no signals.

    Calls made by the event loop itself still reach the real function.
    """
    return signal.SIG_DFL if thread.in_user_code else _signal(number, handler)


@contextmanager
def _open_empty_signal_receiver(thread: CooperativeThread, *signals: int) -> Iterator[AsyncIterator[int]]:
    async def receive() -> AsyncIterator[int]:
        await trio.sleep_forever()
        yield 0

    yield receive()


# ------------------------------------------------------------------ applying the patches


def _replacements() -> dict[Any, Any]:
    """Return a mapping from each original object to its replacement."""
    patches: dict[Any, Any] = {
        time.time: _patch(time.time, lambda thread: _wall_ns(thread) / 1e9),
        time.time_ns: _patch(time.time_ns, _wall_ns),
        time.sleep: _patch(time.sleep, CooperativeThread.sleep),
        time.strftime: _patch(
            time.strftime,
            lambda thread, format_string, when=None: _strftime(
                format_string, when or _localtime(_wall_ns(thread) / 1e9)
            ),
        ),
        os.urandom: _patch(os.urandom, lambda thread, size: rng.randbytes(size)),
        datetime.datetime: _patch_date_class(datetime.datetime),
        datetime.date: _patch_date_class(datetime.date),
        signal.signal: _patch(signal.signal, _set_signal_handler),
        trio.lowlevel.start_thread_soon: _patch(trio.lowlevel.start_thread_soon, _run_inline),
        trio.open_signal_receiver: _patch(trio.open_signal_receiver, _open_empty_signal_receiver),
    }
    patches |= {
        original: _patch(original, lambda thread: thread.now / 1e9) for original in (time.monotonic, time.perf_counter)
    }
    patches |= {
        original: _patch(original, lambda thread: thread.now) for original in (time.monotonic_ns, time.perf_counter_ns)
    }
    patches |= {original: _patch_time_conversion(original) for original in (time.localtime, time.gmtime, time.ctime)}
    return patches


_strftime, _localtime, _signal = time.strftime, time.localtime, signal.signal


@contextmanager
def patch_stdlib() -> Iterator[None]:
    """Patch the standard library for simulated programs inside the block. Restore ``random``'s state on exit."""
    global _audit_hook_installed  # noqa: PLW0603  # audit hooks cannot be removed, so install only one
    if not _audit_hook_installed:
        sys.addaudithook(_audit_hook)
        _audit_hook_installed = True
    patched = list(_apply_patches(_replacements()))
    seed, state, start = random.Random.seed, random.getstate(), threading.Thread.start

    def patched_seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        seed(self, rng.getrandbits(256) if a is None and current.thread is not None else a, version)

    def patched_start(self: threading.Thread) -> None:
        _audit_hook("threading.Thread.start", ())
        start(self)

    random.Random.seed = patched_seed  # type: ignore[method-assign]
    threading.Thread.start = patched_start  # type: ignore[method-assign]
    try:
        yield
    finally:
        random.Random.seed = seed  # type: ignore[method-assign]
        threading.Thread.start = start  # type: ignore[method-assign]
        random.setstate(state)
        for names, name, real in patched:
            names[name] = real


_module_scan_cache: Final[dict[str, tuple[int, int, tuple[str, ...]]]] = {}
"""Caches which names to patch in each module, because scanning all modules is slow.

Each entry also has the id and size of the module's ``__dict__``, to detect when the module has changed.
"""


def _apply_patches(replacements: dict[Any, Any]) -> Iterator[tuple[dict[str, Any], str, Any]]:
    """Replace the original standard library objects with their patched versions in every loaded module.

    Yield (module dict, name, original) for each replacement.
    """
    by_id = {id(real): (real, replacement) for real, replacement in replacements.items()}
    for module_name, module in list(sys.modules.items()):
        names = getattr(module, "__dict__", None)
        if not isinstance(names, dict) or module_name == __name__:
            continue
        dict_id, count, chosen = _module_scan_cache.get(module_name, (0, 0, ()))
        if (dict_id, count) != (id(names), len(names)):
            chosen = tuple([name for name, value in list(names.items()) if id(value) in by_id])
            _module_scan_cache[module_name] = id(names), len(names), chosen
        for name in chosen:
            patch = by_id.get(id(names.get(name)))
            if patch is not None:
                names[name] = patch[1]
                yield names, name, patch[0]
