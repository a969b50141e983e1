"""Let the ``huton`` command or read-only programs borrow a closed data directory until a program wants it.

Two locks on existing files carry the signals, so nothing goes stale:

    DIR/log/     locked by the borrower, from before it locks the directory until after it has unlocked it.
                 Read-only programs share both locks
    DIR/format   locked (shared) by each program that waits for the borrower. The borrower polls this lock
"""

from __future__ import annotations

import os
import time  # noqa: TID251  # runs before a node exists
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from huton._lmdb.markers import FORMAT_FILE
from huton._util.system.locks import lock_path, open_lock, try_lock, unlock
from huton.errors import DirectoryLocked, StorageError

LOG_DIRECTORY: Final = "log"

RETURN_TIMEOUT_S: Final = 60.0
"""How long a program waits for a borrowed directory."""

POLL_INTERVAL_S: Final = 0.01

_borrowed_here: Final[set[Path]] = set()


def borrow(path: Path) -> int | None:
    """Mark the data directory *path* as borrowed until the returned descriptor is closed. Return None if it is in use.

    Raises:
        DirectoryLocked: a read-only program does not return the directory.
        OSError: a disk or permission error.
    """
    loan = open_lock(path, LOG_DIRECTORY)
    is_locked = try_lock(loan)
    if not is_locked and not _is_locked(path, LOG_DIRECTORY, shared=True):
        with _requesting(path):  # Read-only programs have the directory. Another command may get it first.
            if not _wait_until(lambda: not _has_readers(path)):
                os.close(loan)
                raise _held_by_reader(path)
            is_locked = try_lock(loan)
    if is_locked and not is_wanted(path) and not _is_locked(path, "", shared=True):
        return loan
    os.close(loan)
    return None


def borrow_for_reading(path: Path) -> int | None:
    """Like ``borrow``, but share the directory with other readers. Raise ``StorageError`` if it is unreadable."""
    try:
        loan = open_lock(path, LOG_DIRECTORY)
    except OSError as error:
        raise StorageError(f"{error.filename}: {error.strerror or error}") from error
    # In this order, because ``is_wanted`` would look like a request to the ``huton`` command.
    if try_lock(loan, shared=True) and not is_wanted(path) and not _is_locked(path, "", shared=True):
        return loan
    os.close(loan)
    return None


def _has_readers(path: Path) -> bool:
    return _is_locked(path, LOG_DIRECTORY, shared=False) and not _is_locked(path, LOG_DIRECTORY, shared=True)


def _held_by_reader(path: Path) -> DirectoryLocked:
    return DirectoryLocked(
        f"{path} is open with read_only=True in a program that does not respond, as after Ctrl-Z or in a debugger: "
        "resume or end that program"
    )


def adopt_loan(path: Path) -> None:
    """Declare that this process holds the descriptor from ``borrow``, so that it never waits for itself."""
    _borrowed_here.add(path)


def is_loan_current(path: Path, loan: int) -> bool:
    """Return whether *path* is still the directory for which ``borrow`` returned *loan*.

    Raises:
        OSError: *path* is no longer a data directory.
    """
    return os.path.samestat(os.fstat(loan), lock_path(path, LOG_DIRECTORY).stat())


def is_wanted(path: Path) -> bool:
    """Return whether a program is waiting for the data directory *path*."""
    return _is_locked(path, FORMAT_FILE, shared=False)


def lock_directory(path: Path, fd: int) -> bool:
    """Try to lock the data directory *path*, which is open as *fd*. Wait only if it is borrowed.

    Raises:
        DirectoryLocked: a read-only program does not return the directory.
    """
    if try_lock(fd):
        return True
    if path in _borrowed_here or not (path / FORMAT_FILE).exists():
        return False
    with _requesting(path):
        if not _wait_until(lambda: not _is_locked(path, LOG_DIRECTORY, shared=False)) and _has_readers(path):
            raise _held_by_reader(path)
        return try_lock(fd)


@contextmanager
def _requesting(path: Path) -> Iterator[None]:
    """Ask the borrowers of *path* to return it, and keep new ones away, during the block."""
    request = open_lock(path, FORMAT_FILE)
    try:
        _wait_until(lambda: try_lock(request, shared=True))
        yield
    finally:
        unlock(request)  # A child that was forked meanwhile has the file open too.
        os.close(request)


def _wait_until(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + RETURN_TIMEOUT_S
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True


def _is_locked(path: Path, name: str, *, shared: bool) -> bool:
    """Return whether a lock on *name* in *path*, *shared* or exclusive, would be refused."""
    try:
        fd = open_lock(path, name)
    except OSError:
        return False
    try:
        return not try_lock(fd, shared=shared)
    finally:
        unlock(fd)
        os.close(fd)
