"""Loggers that keep a program's log handlers and filters from stopping huton.

An error in a handler, filter or record factory is printed to standard error, as ``logging`` does for its own handlers.

The event loop of ``huton.sync`` and ``huton.aio`` calls no handler or filter, because it may be slow or wait for that
loop. The loop only creates each record, with its time and traceback, and adds it to a backlog. A thread delivers the
records in order, and exits when there are none left. Everywhere else, including simulations, handlers run at once.
"""

from __future__ import annotations

import logging
import sys
import threading
import traceback
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from math import inf
from typing import Any, Final

from huton._util.system.boot_clock import steady_clock_s
from huton._util.system.forks import register_at_fork

BACKLOG_MAX: Final = 10_000
"""How many records may wait for the handlers. Further records are dropped, and one warning counts them."""

HANDLER_TIMEOUT_S: Final = 30.0
"""Nothing waits for a record that takes longer than this. Its handler may need a lock that the waiting thread holds."""

POLL_S: Final = 0.002
"""How often a caller checks whether its records have been delivered."""

_DROPPED: Final = "dropped %d log records, because the log handlers are too slow"

_is_deferring: Final = ContextVar("is_deferring_log", default=False)


def get_logger(name: str) -> logging.Logger:
    """Return an object that logs to ``logging.getLogger(name)``. Set levels, filters and handlers on that logger."""
    return _GuardedLogger(name)


@contextmanager
def deferring_log() -> Iterator[None]:
    """Add the records of the block, and of the tasks that it starts, to the backlog."""
    token = _is_deferring.set(True)
    try:
        yield
    finally:
        _is_deferring.reset(token)


def log_delays(timeout_s: float = inf) -> Iterator[float]:
    """Yield times to sleep until the handlers have received the records that are now in the backlog.

    Later records do not extend the wait. A handler, or the event loop that it may need, does not wait at all.
    """
    if not _is_deferring.get():
        yield from _backlog.delays(steady_clock_s() + timeout_s)


def flush_log(timeout_s: float = inf) -> None:
    """Block for the ``log_delays``."""
    for delay in log_delays(timeout_s):
        threading.Event().wait(delay)  # The program may have replaced ``time.sleep``.


def print_if_exiting(message: str) -> None:
    """Repeat a logged *message* on standard error if the interpreter is exiting, which may have ended the logging."""
    if not threading.main_thread().is_alive():
        with suppress(Exception):  # Standard error may be closed.
            sys.stderr.write(f"huton: {message}\n")


class _GuardedLogger(logging.Logger):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.target = logging.getLogger(name)

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802  # overrides a method of ``Logger``
        return self.target.isEnabledFor(level)

    def makeRecord(self, *args: Any, **kwargs: Any) -> logging.LogRecord:  # noqa: N802  # as above; Any: passed on
        try:
            return self.target.makeRecord(*args, **kwargs)
        except Exception:
            record = logging.LogRecord(*args[:8])  # The arguments up to the function name.
            _print_error(record)
            return record

    def handle(self, record: logging.LogRecord) -> None:
        try:
            if _is_deferring.get():
                _freeze_arguments(record)
                _backlog.add(self.target, record)
            else:
                self.target.handle(record)
        except Exception:
            _print_error(record)


def _freeze_arguments(record: logging.LogRecord) -> None:
    """Format the message now if its arguments could change. Otherwise keep them, so that handlers can group records."""
    arguments = record.args or ()
    if not (isinstance(arguments, tuple) and all(isinstance(each, str | bytes | int | float) for each in arguments)):
        record.msg, record.args = record.getMessage(), ()


def is_in_log_handler() -> bool:
    """Return whether the caller is a part of a log handler, which holds its lock while it runs."""
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    return any(_is_in_own_handler(logger) for logger in loggers if isinstance(logger, logging.Logger))


def _is_in_handler_of(logger: logging.Logger | None) -> bool:
    """Return whether this thread holds the lock of a handler that a record of *logger* must pass."""
    while logger is not None:
        if _is_in_own_handler(logger):
            return True
        logger = logger.parent if logger.propagate else None
    return False


def _is_in_own_handler(logger: logging.Logger) -> bool:
    for handler in logger.handlers:
        # Only the owner of a lock may call ``notify``. A handler may also have no lock, or one of another kind.
        with suppress(RuntimeError, AttributeError):
            if handler.lock is not None:
                threading.Condition(handler.lock).notify()
                return True
    return False


def _print_error(record: logging.LogRecord) -> None:
    """Print the current exception, and the message that a handler may have missed."""
    if logging.raiseExceptions:
        with suppress(Exception):  # Standard error may be closed.
            sys.stderr.write(f"--- Logging error ---\n{traceback.format_exc()}")
            sys.stderr.write(f"{record.levelname} {record.name}: {record.getMessage()}\n")


class _Backlog:
    """The records that wait for the handlers. The first one stays in the queue while the handlers have it."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all records. After a fork, the parent delivers them."""
        self._lock = threading.RLock()  # Reentrant, because a destructor or a signal handler may close a node.
        self._records: deque[tuple[logging.Logger, logging.LogRecord]] = deque()
        self._thread: threading.Thread | None = None
        self._delivered = 0
        self._dropped = 0
        self._progress_s = 0.0

    def add(self, logger: logging.Logger, record: logging.LogRecord) -> None:
        with self._lock:
            if len(self._records) < BACKLOG_MAX:
                self._records.append((logger, record))
            elif (last := self._records[-1][1]).msg is _DROPPED:
                self._dropped += 1
                last.args = (self._dropped,)
            else:
                self._dropped = 1
                warning = _log.makeRecord(_log.name, logging.WARNING, __file__, 0, _DROPPED, (1,), None)
                self._records.append((_log.target, warning))
            if self._thread is None:
                self._thread = threading.Thread(target=self._deliver, name="huton-log", daemon=True)
                self._progress_s = steady_clock_s()
                try:
                    self._thread.start()
                except RuntimeError:  # For example, the interpreter is exiting. ``delays`` delivers the records then.
                    self._thread = None

    def delays(self, deadline_s: float) -> Iterator[float]:
        with self._lock:
            goal = self._delivered + len(self._records)
            is_stranded = bool(self._records) and self._thread is None
            if is_stranded:
                self._thread = threading.current_thread()
        if is_stranded:
            self._deliver(goal)
        while self._delivered < goal and self._thread not in (None, threading.current_thread()):
            with self._lock:
                is_blocked = bool(self._records) and _is_in_handler_of(self._records[0][0])
            if is_blocked or steady_clock_s() > min(deadline_s, self._progress_s + HANDLER_TIMEOUT_S):
                return
            yield POLL_S

    def _deliver(self, goal: int | None = None) -> None:
        _is_deferring.set(False)  # A thread can inherit its context.
        while True:
            with self._lock:
                if not self._records or self._delivered == goal:
                    self._thread = None
                    return
                records, self._progress_s = self._records, steady_clock_s()
            logger, record = records[0]
            try:
                logger.handle(record)
            except BaseException:  # A handler's ``SystemExit`` must not end the delivery either.
                _print_error(record)
            with self._lock:
                records.popleft()
                self._delivered += 1


_log: Final = _GuardedLogger("huton.node")
_backlog: Final = _Backlog()
register_at_fork(after_in_child=_backlog.reset)
