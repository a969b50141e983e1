"""Let the ``huton`` command borrow a closed data directory until a program wants it.

Two locks on existing files carry the signals, so nothing is created and nothing goes stale:

    DIR/log/     locked by the borrower, from before it locks the directory until after it has unlocked it
    DIR/format   locked (shared) by each program that waits for the borrower. The borrower polls this lock
"""

from __future__ import annotations

import fcntl
import os
import time  # noqa: TID251  # runs before a node exists
from collections.abc import Callable
from pathlib import Path
from typing import Final

from huton.storage.markers import FORMAT_FILE

__all__ = ["LOG_DIRECTORY", "adopt_loan", "borrow", "is_wanted", "lock_directory"]

LOG_DIRECTORY: Final = "log"

RETURN_TIMEOUT_S: Final = 60.0
"""How long a program waits for a borrowed directory."""

POLL_INTERVAL_S: Final = 0.01

_borrowed_here: Final[set[Path]] = set()


def borrow(path: Path) -> int | None:
    """Mark the data directory *path* as borrowed until the returned descriptor is closed. Return None if it is in use.

    Raises:
        OSError: a disk or permission error.
    """
    loan = os.open(path / LOG_DIRECTORY, os.O_RDONLY)
    if _try_lock(loan, fcntl.LOCK_EX) and not is_wanted(path) and not _is_locked(path, fcntl.LOCK_SH):
        return loan
    os.close(loan)
    return None


def adopt_loan(path: Path) -> None:
    """Declare that this process holds the descriptor from ``borrow``, so that it never waits for itself."""
    _borrowed_here.add(path)


def is_wanted(path: Path) -> bool:
    """Return whether a program is waiting for the data directory *path*."""
    return _is_locked(path / FORMAT_FILE, fcntl.LOCK_EX)


def lock_directory(path: Path, fd: int) -> bool:
    """Try to lock the data directory *path*, which is open as *fd*. Wait only if it is borrowed."""
    if _try_lock(fd, fcntl.LOCK_EX):
        return True
    if path in _borrowed_here or not (path / FORMAT_FILE).exists():
        return False
    with (path / FORMAT_FILE).open("rb") as request:
        try:
            _wait_until(lambda: _try_lock(request.fileno(), fcntl.LOCK_SH))
            _wait_until(lambda: not _is_locked(path / LOG_DIRECTORY, fcntl.LOCK_SH))
            return _try_lock(fd, fcntl.LOCK_EX)
        finally:
            fcntl.flock(request, fcntl.LOCK_UN)  # A child that was forked meanwhile has the file open too.


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + RETURN_TIMEOUT_S
    while not condition() and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)


def _try_lock(fd: int, kind: int) -> bool:
    try:
        fcntl.flock(fd, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _is_locked(path: Path, against: int) -> bool:
    try:
        fd = os.open(path, os.O_RDONLY)
    except OSError:
        return False
    try:
        return not _try_lock(fd, against)
    finally:
        fcntl.flock(fd, fcntl.LOCK_UN)
        os.close(fd)
