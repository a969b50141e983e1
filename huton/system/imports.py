"""Import modules late, without letting a fork or an interrupt leave them half imported."""

from __future__ import annotations

from _thread import LockType, allocate_lock, get_ident
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, TypeVar

from huton.system.forks import register_at_fork

__all__ = ["delaying_forks", "run_imports"]

T = TypeVar("T")

FORK_DELAY_MAX_S: Final = 30.0

_importing: Final[dict[LockType, int]] = {}
"""For each block of ``delaying_forks``, a lock that it holds, and its thread."""


@contextmanager
def delaying_forks() -> Iterator[None]:
    """Make a fork in another thread wait for this block. Its child could never finish the block's imports."""
    with (lock := allocate_lock()):
        try:
            _importing[lock] = get_ident()
            yield
        finally:
            _importing.pop(lock, None)


def _wait_for_imports() -> None:
    while locks := [lock for lock, thread in _importing.copy().items() if thread != get_ident()]:
        if not locks[0].acquire(timeout=FORK_DELAY_MAX_S):
            return
        locks[0].release()


register_at_fork(before=_wait_for_imports, after_in_child=_importing.clear)


def run_imports(imports: Callable[[], T]) -> T:
    """Call *imports* where neither a fork nor a signal handler can interrupt it, which would break a package for good.

    Only the main thread runs signal handlers, so it waits for another thread. An interrupt ends only that wait.
    """
    import threading

    def run() -> None:
        # An error occurs again below, in the caller's thread.
        with suppress(Exception), delaying_forks():
            imports()
        done.set()

    if threading.current_thread() is threading.main_thread():
        done = threading.Event()
        with suppress(RuntimeError):  # The interpreter is exiting, or cannot start more threads.
            threading.Thread(target=run, name="huton imports").start()
            done.wait()
    with delaying_forks():
        return imports()
