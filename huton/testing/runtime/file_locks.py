"""File locks that simulated processes wait for in virtual time, and that a crash releases."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from huton.testing.runtime.cooperative_thread import CooperativeThread, Killed
from huton.testing.runtime.threads import SimulatedProcess, user_process

FILE_LOCK_FUNCTIONS: Final[dict[Any, Callable[..., Any]]] = {}

POLL_S: Final = 0.01

_holders: Final[dict[int, tuple[SimulatedProcess, os.stat_result]]] = {}
"""The process that last locked each file descriptor, and the file. The descriptor may have been closed since."""

if sys.platform != "win32":
    import fcntl

    def _flock(real: Callable[[Any, int], None], thread: CooperativeThread, file: Any, operation: int) -> None:
        if (process := user_process()) is None:
            return real(file, operation)
        while True:
            try:
                real(file, operation | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if operation & fcntl.LOCK_NB:
                    raise
            if thread.terminating:
                raise Killed
            thread.sleep(POLL_S)
        descriptor = file if isinstance(file, int) else file.fileno()
        if operation & fcntl.LOCK_UN:
            _holders.pop(descriptor, None)
        else:
            _holders[descriptor] = process, os.fstat(descriptor)
            process.resources.callback(_release, process, descriptor)
        return None

    def _lockf(real: Callable[..., None], thread: CooperativeThread, file: Any, operation: int, *region: int) -> None:
        """Lock a whole file with ``flock``. Within one real process, ``lockf`` locks never conflict."""
        if any(region) or user_process() is None:
            real(file, operation, *region)
        else:
            fcntl.flock(file, operation)

    def _release(process: SimulatedProcess, descriptor: int) -> None:
        if descriptor in _holders and _holders[descriptor][0] is process:
            with suppress(OSError):
                if os.path.samestat(_holders.pop(descriptor)[1], os.fstat(descriptor)):
                    fcntl.flock(descriptor, fcntl.LOCK_UN)

    FILE_LOCK_FUNCTIONS[fcntl.flock] = partial(_flock, fcntl.flock)
    FILE_LOCK_FUNCTIONS[fcntl.lockf] = partial(_lockf, fcntl.lockf)
