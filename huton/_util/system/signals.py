"""The signals that stop a process. On Windows, only Ctrl-C and Ctrl-Break arrive from outside."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Final

STOP_SIGNALS: tuple[signal.Signals, ...]
"""The signals that ask a server for a clean shutdown."""

TERMINATION_SIGNALS: tuple[signal.Signals, ...]
"""The signals that by default end a command without any cleanup."""

HANGUP_SIGNALS: tuple[signal.Signals, ...]

PIPE_SIGNALS: tuple[signal.Signals, ...]


if sys.platform == "win32":
    STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGBREAK)
    TERMINATION_SIGNALS = (signal.SIGTERM, signal.SIGBREAK)
    HANGUP_SIGNALS = PIPE_SIGNALS = ()
else:
    STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
    TERMINATION_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
    HANGUP_SIGNALS = (signal.SIGHUP,)
    PIPE_SIGNALS = (signal.SIGPIPE,)

_timers: Final[list[threading.Timer]] = []
_no_change: Final = nullcontext()


def request_own_stop() -> None:
    """Send SIGTERM to this process, from any thread."""
    if sys.platform == "win32":
        signal.raise_signal(signal.SIGTERM)  # ``os.kill`` would end the process without running its handler.
    else:
        os.kill(os.getpid(), signal.SIGTERM)


def exit_after(seconds: int) -> None:
    """End this process abruptly in *seconds*. Each call cancels the previous one, and 0 does only that."""
    if sys.platform == "win32":
        while _timers:
            _timers.pop().cancel()
        if seconds:
            _timers.append(timer := threading.Timer(seconds, os._exit, (1,)))
            timer.daemon = True
            timer.start()
    else:
        signal.alarm(seconds)


def block_signals(numbers: Collection[int]) -> set[int]:
    """Defer these signals in the calling thread, except on Windows. Return those that were not blocked already."""
    if sys.platform == "win32":
        return set()
    return set(numbers) - signal.pthread_sigmask(signal.SIG_BLOCK, numbers)


def unblock_signals(numbers: Collection[int]) -> None:
    """Let the calling thread receive these signals again."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)


def without_sigpipe() -> AbstractContextManager[None]:
    """During the block, make this thread's writes to a closed socket raise an error, and not end the process.

    Python ignores SIGPIPE, but command line tools often restore its default action.
    """
    if sys.platform != "win32" and signal.getsignal(signal.SIGPIPE) is not signal.SIG_IGN:
        return _sigpipe_mask.blocked()
    return _no_change


class _SigpipeMask(threading.local):
    """Counts the blocks of one thread, whose tasks may leave them in any order."""

    def __init__(self) -> None:
        self._depth = 0
        self._blocked: set[int] = set()

    @contextmanager
    def blocked(self) -> Iterator[None]:
        if not self._depth:
            self._blocked = block_signals(PIPE_SIGNALS)
        self._depth += 1
        try:
            yield
        finally:
            self._depth -= 1
            if sys.platform != "win32" and not self._depth:
                if self._blocked & signal.sigpending():
                    signal.sigwait(self._blocked)
                unblock_signals(self._blocked)


_sigpipe_mask: Final = _SigpipeMask()
