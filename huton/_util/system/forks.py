"""Notice that this process was forked. Windows never forks."""

from __future__ import annotations

import mmap
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import RLock
from typing import Final, Protocol

MADV_WIPEONFORK: Final = 18
"""The ``madvise`` flag that zeroes a page in forked children (Linux 4.14+). Python does not define it."""

real_pid: Final[Callable[[], int]] = partial(os.getpid)
"""Returns the id of the real process. In ``huton.testing``, ``os.getpid`` differs between programs without a fork."""


def register_at_fork(**hooks: Callable[[], object]) -> None:
    """Call ``os.register_at_fork``, if the system can fork."""
    if sys.platform != "win32":
        os.register_at_fork(**hooks)


def hold_during_forks(lock: RLock) -> None:
    """Make each fork wait until no other thread holds *lock*."""

    def release() -> None:
        with suppress(RuntimeError):  # With ``py-call-osafterfork``, uWSGI runs only the child's hooks.
            lock.release()

    register_at_fork(before=lock.acquire, after_in_parent=release, after_in_child=release)


class ProcessLocalInt(Protocol):
    """An integer, accessed as ``number[0]``, that reads as 0 in forked children of the process that set it."""

    def __getitem__(self, index: int, /) -> int: ...

    def __setitem__(self, index: int, value: int, /) -> None: ...


def process_local_int(value: int) -> ProcessLocalInt:
    """Return a cell that holds *value* in this process and 0 in any child, however the child was forked."""
    if sys.platform == "linux":
        page = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        try:
            page.madvise(MADV_WIPEONFORK)
        except OSError:
            pass  # The kernel does not support this flag: it is old, or is a Linux emulation layer.
        else:
            cell = memoryview(page).cast("L")
            cell[0] = value
            return cell
    return _PidCheckedInt(value)


class _PidCheckedInt:
    """A ``ProcessLocalInt`` for systems without ``MADV_WIPEONFORK``. It checks the process id on every read."""

    def __init__(self, value: int) -> None:
        self[0] = value

    def __getitem__(self, index: int) -> int:
        return self._value if real_pid() == self._pid else 0

    def __setitem__(self, index: int, value: int) -> None:
        self._value, self._pid = value, real_pid()
