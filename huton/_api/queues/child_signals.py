"""Reset the signal handlers in the processes that a job forks, as ``exec`` does.

A worker's handler for SIGTERM only sets an event, so a child that inherited it would survive ``Process.terminate``.
With asyncio and trio, the child would also report its signals to the worker's event loop, and so stop the worker.
"""

from __future__ import annotations

import signal
import threading  # noqa: TID251  # starts no thread
from contextvars import ContextVar
from typing import Final

from huton._runtime.backend.leases.job_ledger import Lease
from huton._util.system.forks import register_at_fork
from huton._util.system.signals import block_signals, unblock_signals

current_lease: Final[ContextVar[Lease | None]] = ContextVar("current_lease", default=None)
"""The lease of the job that the current task or thread runs."""

running_workers: Final[dict[object, None]] = {}

_masks: Final[dict[int, set[int]]] = {}
"""The signals that each thread has blocked while it is forking for a job."""


def _handled_signals() -> list[int]:
    return [number for number in signal.valid_signals() if callable(signal.getsignal(number))]


def _before_fork() -> None:
    thread = threading.get_ident()
    # The threads that a job starts, such as the one that refills a process pool, do not have its context.
    if current_lease.get() is not None or (running_workers and thread != threading.main_thread().ident):
        # The child must not receive a signal before it has reset the handler.
        _masks[thread] = block_signals(_handled_signals())


def _restore_mask() -> None:
    if (mask := _masks.pop(threading.get_ident(), None)) is not None:
        unblock_signals(mask)


def _after_fork_in_child() -> None:
    running_workers.clear()
    if threading.get_ident() in _masks:
        current_lease.set(None)
        signal.set_wakeup_fd(-1)
        for number in _handled_signals():
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
        _restore_mask()
    _masks.clear()


register_at_fork(before=_before_fork, after_in_parent=_restore_mask, after_in_child=_after_fork_in_child)
