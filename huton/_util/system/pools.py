"""Pools of worker processes that end with their parent."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from concurrent.futures import Future, ProcessPoolExecutor
from multiprocessing import get_context, parent_process
from threading import Thread
from typing import Final

from huton._util.system.signals import block_signals, unblock_signals

WORKERS_MAX: Final = 61 if sys.platform == "win32" else sys.maxsize
"""The limit of ``ProcessPoolExecutor``."""


def spawn_pool(workers: int, initialize: Callable[[], None]) -> ProcessPoolExecutor:
    """Return a pool of new interpreters, each of which first calls *initialize*.

    The workers ignore Ctrl-C, so the caller must end them.
    """
    return _Pool(min(workers, WORKERS_MAX), get_context("spawn"), _start_worker, (initialize,))


class _Pool(ProcessPoolExecutor):
    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        blocked = block_signals([signal.SIGINT])  # This call may start a worker, which inherits the signal mask.
        try:
            return super().submit(fn, *args, **kwargs)
        finally:
            unblock_signals(blocked)


def _start_worker(initialize: Callable[[], None]) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # The workers of a killed parent would wait for work forever, because each of them holds the work pipe open.
    Thread(target=_exit_with_parent, daemon=True).start()
    initialize()


def _exit_with_parent() -> None:
    parent = parent_process()
    assert parent is not None, "expected to run in a worker process"
    parent.join()
    os._exit(1)
