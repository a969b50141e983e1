"""Cleanup for ``with`` blocks that are interrupted while they are entered or left.

A signal handler can raise at the first instruction of ``__exit__``, or between calling ``__aexit__`` and awaiting it.
No ``try`` statement covers those points, so the exit method's own cleanup would not run.

However, the ``with`` statement holds the only reference to the bound exit method, and drops that reference when the
statement ends. ``guard_exit`` keeps a weak reference to the bound method. If the method is dropped before it has
returned, the guard runs a cleanup function.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any, Final
from weakref import ref

from huton.errors import HutonError

_latest_guard: Final[ContextVar[ref[ExitGuard] | None]] = ContextVar("huton_exit_guard", default=None)
"""The ``ExitGuard`` that was created by the most recent lookup of an exit method.

A ``with`` statement looks up ``__exit__`` just before it calls ``__enter__``, so ``__enter__`` finds its guard here.
"""


class ExitGuard:
    """Ensures that a context manager is cleaned up even if a signal handler's exception skips its exit method.

    Each ``with`` statement gets its own guard. The guard calls ``cleanup`` when the statement ends, unless
    ``__exit__`` or ``__aexit__`` has returned normally.

    Attributes:
        manager: the context manager.
        cleanup: the function to call, set by the manager's ``__enter__``. It must be safe to call at any point.
    """

    def __init__(self, manager: object) -> None:
        self.manager = manager
        self.cleanup: Callable[[], object] | None = None
        self._watched: ref[object] | None = None

    def watch(self, referent: object) -> None:
        """Keep a weak reference to *referent*, and run the cleanup function when that object is garbage collected."""
        self._watched = ref(referent, self.fire)

    def fire(self, _: object = None) -> None:
        """Run the cleanup function, at most once."""
        if self.cleanup is not None:
            with suppress(HutonError):  # The exception that interrupted the block takes precedence.
                self.cleanup()
        self.disarm()

    def disarm(self) -> None:
        """Stop watching the ``with`` statement, without cleaning up."""
        self.manager = self.cleanup = self._watched = None


def current_guard(manager: object) -> ExitGuard:
    """Return the ``ExitGuard`` that cleans up if the ``with`` statement now entering *manager* is interrupted.

    If the context manager *manager* is entered without a ``with`` statement, return a new guard.
    """
    latest = _latest_guard.get()
    guard = None if latest is None else latest()
    if guard is None or guard.manager is not manager or guard.cleanup is not None:
        return ExitGuard(manager)
    return guard


def guard_exit[C: type](cls: C) -> C:
    """Decorate the context manager class *cls*, so that each ``with`` or ``async with`` gets an ``ExitGuard``."""
    name, call = ("__aexit__", _start_exit) if "__aexit__" in vars(cls) else ("__exit__", _exit)
    setattr(cls, name, _GuardedExit(vars(cls)[name], call))
    return cls


def closes_on_interrupt[C: type](cls: C) -> C:
    """Decorate the context manager class *cls* so that an interrupted ``with`` statement still calls ``close``.

    This covers an exception, such as ``KeyboardInterrupt``, that is raised while the block is being entered or left.
    """
    name = "__aenter__" if "__aenter__" in vars(cls) else "__enter__"
    original = vars(cls)[name]

    def enter(self: Any) -> Any:  # Any: an instance of *cls*
        guard = current_guard(self)
        try:
            guard.cleanup = self.close
            return original(self)
        except BaseException:
            guard.fire()
            raise

    async def aenter(self: Any) -> Any:  # Any: an instance of *cls*
        guard = current_guard(self)
        try:
            guard.cleanup = self.close
            return await original(self)
        except BaseException:
            guard.fire()
            raise

    setattr(cls, name, wraps(original)(aenter if name == "__aenter__" else enter))
    return guard_exit(cls)


class _GuardedExit:
    """A descriptor that wraps the exit method *method*, and creates an ``ExitGuard`` each time it is looked up."""

    def __init__(self, method: Callable[..., object], call: Callable[..., object]) -> None:
        self._method = method
        self._call = call

    def __get__(self, manager: object, cls: type | None = None) -> Callable[..., object]:
        if manager is None:
            return self._method
        guard = ExitGuard(manager)
        # A partial has no Python frame, so no traceback can keep it alive.
        bound = partial(self._call, guard, partial(self._method, manager))
        guard.watch(bound)
        _latest_guard.set(ref(guard))
        return bound


def _exit(guard: ExitGuard, method: Callable[..., object], *exc_info: object) -> object:
    try:
        result = method(*exc_info)
    except BaseException:
        guard.fire()
        raise
    guard.disarm()
    return result


def _start_exit(guard: ExitGuard, method: Callable[..., Awaitable[object]], *exc_info: object) -> Awaitable[object]:
    """Return the coroutine that runs ``__aexit__``, and make *guard* clean up if that coroutine is dropped unfinished.

    *guard* detects an interrupted ``async with`` through a weak reference, which so far points to the bound
    ``__aexit__`` method. ``async with`` drops that method before it awaits the coroutine, so this function points the
    weak reference at the coroutine instead.
    """
    coroutine: Coroutine[object, object, object] | None = None
    try:
        coroutine = _await_exit(guard, method, *exc_info)
        guard.watch(coroutine)
        return coroutine  # noqa: TRY300  # an interrupt can arrive on this line too
    except BaseException:
        if coroutine is not None:
            coroutine.close()
        guard.fire()
        raise


async def _await_exit(guard: ExitGuard, method: Callable[..., Awaitable[object]], *exc_info: object) -> object:
    try:
        result = await method(*exc_info)
    except GeneratorExit:
        guard.disarm()  # The garbage collector is closing an abandoned task, possibly in another thread.
        raise
    except BaseException:
        guard.fire()
        raise
    guard.disarm()
    return result
