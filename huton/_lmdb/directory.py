"""The data directory: its lock, its format file, and its atomic creation and replacement.

    DIR/format      "huton-data 2" and a line feed. Marks the directory as complete and gives the highest data
                    version that it may contain: 1 until the cluster writes a newer one
    DIR/format.new  the format file while the directory is being created. Without ``format``, the directory has
                    never been used and is created again from scratch. Ignored if ``format`` exists
    DIR/log/        the log environment, created by ``LmdbStorage``
    DIR/journal     the newest log entries, since data version 4: see ``huton._lmdb.journal``
    DIR/state.N/    the state environment; the log records the current N
    DIR/snapshots/  snapshots that are being sent or received
    DIR/former/     the complete previous data directory, if this one replaced it
    DIR/rejoined    exists once autopilot has removed the member: see ``huton._runtime.node.recovery.rejoin``
    DIR/successor.new/  a replacement data directory under construction
    DIR/successor/  the finished replacement; the rename commits it. Opening DIR first moves the old contents to
                    DIR/successor/former, then moves everything up. If that is interrupted, the next open resumes it

huton locks the directory itself with flock. There is no lock file to go stale, and a directory written by a newer
version is never modified. Windows locks the empty files ``DIR/.*.lock`` instead, whose presence means nothing.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from huton._lmdb.borrowing import LOG_DIRECTORY, lock_directory
from huton._lmdb.markers import FORMAT_FILE, REPLACEMENT_DIRECTORY, TEMP_FORMAT_FILE
from huton._lmdb.permissions import inherit_access, inherit_access_recursively
from huton._util.fork_safety import MULTIPROCESS_HINT, release_in_children
from huton._util.system import files
from huton._util.system.fsync import sync_directory, sync_file
from huton._util.system.locks import find_lock_holder, open_lock, try_lock, unlock
from huton.core.raft.types import DATA_VERSION
from huton.errors import CorruptRecord, DirectoryLocked, FormatTooNew, StorageError

JOURNAL_FILE: Final = "journal"
SNAPSHOTS_DIRECTORY: Final = "snapshots"
"""The directory for snapshots that are being sent or received. It is emptied at startup."""

CLOSED_FILE: Final = "shared.closed"
"""See ``huton._lmdb.mapped.closed``."""

PREVIOUS_DIRECTORY: Final = "former"
TEMP_REPLACEMENT_DIRECTORY: Final = "successor.new"

CONTENT_NAMES: Final = re.compile(
    rf"{LOG_DIRECTORY}|{JOURNAL_FILE}|{SNAPSHOTS_DIRECTORY}|state\.[0-9]+|{re.escape(TEMP_FORMAT_FILE)}"
)
"""Matches the name of every file and subdirectory in a data directory, except the format file."""


class DataDirectory:
    """A complete data directory, locked until ``close`` is called or the process exits.

    Args:
        path: the directory. If missing, it is created with its parents, readable only by its owner.
        populate: creates and syncs ``log/`` and ``state.0/`` in a new directory.
        is_read_only: whether to change nothing, and to share the lock with other readers.

    Raises:
        DirectoryLocked: this or another process already has the directory open.
        FormatTooNew: a newer version of huton wrote the directory. It is left unchanged.
        CorruptRecord: the format file is invalid.
        StorageError: the directory contains data but no format file.
        OSError: a disk or permission error.

    Attributes:
        version: the data version in the format file.
    """

    def __init__(self, path: Path, populate: Callable[[], None], *, is_read_only: bool = False) -> None:
        self.path = path
        self.is_read_only = is_read_only
        self.version = 1
        self._fd = -1
        release_in_children(self)
        if not is_read_only:
            _make_directories(path)
        self._fd = open_lock(path)
        try:
            self._lock()
            if is_read_only:
                self._check_readable()
                return
            _finish_replacement(path)
            self._inherit_access()
            if not self._is_complete():
                self._create(populate)
            with suppress(OSError):  # This only frees the space: readers notice by themselves that it is outdated.
                (path / CLOSED_FILE).unlink()
        except BaseException:
            self.close()
            raise

    def raise_version(self, version: int) -> None:
        """Durably set the data format version in the ``format`` file to the higher value *version*.

        Call this before writing data in that format.
        """
        if version > self.version:
            self._write_temp_format(version)
            files.replace(self.path / TEMP_FORMAT_FILE, self.path / FORMAT_FILE)
            sync_directory(self.path, self._fd)
            self.version = version

    def prepare_replacement(self) -> Path:
        """Create and return an empty directory in which the caller builds a replacement for this one."""
        path = self.path / TEMP_REPLACEMENT_DIRECTORY
        files.discard_tree(path)
        path.mkdir(mode=0o700)
        inherit_access(path)
        return path

    def replace(self) -> None:
        """Atomically and durably replace this directory with the one from ``prepare_replacement``.

        The replacement must be closed. So must the files of the old contents, which move unchanged to ``former/``.
        """
        replacement = self.path / TEMP_REPLACEMENT_DIRECTORY
        (replacement / PREVIOUS_DIRECTORY).mkdir(mode=0o700)
        inherit_access_recursively(replacement)
        sync_directory(replacement)
        files.replace(replacement, self.path / REPLACEMENT_DIRECTORY)
        sync_directory(self.path, self._fd)
        _finish_replacement(self.path)

    def close(self) -> None:
        """Release the lock. Idempotent."""
        if self._fd >= 0:
            # Closing is not enough to unlock: a child forked without Python's fork hooks still has the descriptor open.
            unlock(self._fd)
            self.close_handles()

    def close_handles(self) -> None:
        """Close the directory's descriptor in a forked child. Do not unlock it: the parent process keeps the lock."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _lock(self) -> None:
        if not (try_lock(self._fd, shared=True) if self.is_read_only else lock_directory(self.path, self._fd)):
            holder = f" (process {pid} has its lock)" if (pid := find_lock_holder(self._fd)) else ""
            raise DirectoryLocked(
                f"{self.path}: this data directory is in use by another process, or by another node in this "
                f"process{holder}. {MULTIPROCESS_HINT}"
            )

    def _check_readable(self) -> None:
        if (self.path / REPLACEMENT_DIRECTORY).exists() or not self._is_complete():
            raise StorageError(f"{self.path} is incomplete: copy all its files, or open it once without read_only")

    def _inherit_access(self) -> None:
        """Copy the data directory's owner and permissions to its files, including those from older releases."""
        for part in self.path.iterdir():
            if CONTENT_NAMES.fullmatch(part.name) or part.name in (FORMAT_FILE, PREVIOUS_DIRECTORY):
                inherit_access_recursively(part)

    def _is_complete(self) -> bool:
        try:
            text = (self.path / FORMAT_FILE).read_bytes()
        except FileNotFoundError:
            return False
        # A newer format may add more lines.
        match = re.match(rb"huton-data ([1-9][0-9]{0,8})\n", text)
        if match is None:
            raise CorruptRecord(f"{self.path / FORMAT_FILE}: expected 'huton-data <version>', got {text[:40]!r}")
        self.version = int(match[1])
        if self.version > DATA_VERSION:
            raise FormatTooNew(
                f"{self.path} has data format {self.version}, but this version of huton supports formats up "
                f"to {DATA_VERSION}: upgrade huton"
            )
        return True

    def _write_temp_format(self, version: int) -> None:
        with (self.path / TEMP_FORMAT_FILE).open("wb") as file:
            inherit_access(self.path / TEMP_FORMAT_FILE)
            file.write(b"huton-data %d\n" % version)
            file.flush()
            sync_file(file.fileno())

    def _create(self, populate: Callable[[], None]) -> None:
        temp_format = self.path / TEMP_FORMAT_FILE
        data = [self.path / name for name in (LOG_DIRECTORY, state_directory(0))]
        if not temp_format.exists() and any(directory.exists() for directory in data):
            raise StorageError(
                f"{self.path} contains data, but the file {FORMAT_FILE!r} is missing; nothing was changed"
            )
        self._write_temp_format(self.version)
        # After this sync, a crash leaves the directory marked as incomplete.
        sync_directory(self.path, self._fd)
        for directory in data:
            files.discard_tree(directory)
        populate()
        for directory in data:
            sync_directory(directory)
        sync_directory(self.path, self._fd)
        # Also sync the parent, which holds this directory's name: an operator or an interrupted start may have created
        # the directory without a sync. If the parent is unreadable, this process did not create the directory and
        # cannot sync the parent.
        with suppress(PermissionError):
            sync_directory(self.path.parent)
        # Everything is on disk now. The rename marks the directory as complete.
        files.replace(temp_format, self.path / FORMAT_FILE)
        sync_directory(self.path, self._fd)


def state_directory(generation: int | str) -> str:
    """Return the name of the state directory numbered *generation*.

    The number increases by one each time that a snapshot replaces the state.
    """
    return f"state.{generation}"


def _finish_replacement(path: Path) -> None:
    """Move a finished replacement directory into place, if there is one. Safe to repeat after a crash."""
    replacement = path / REPLACEMENT_DIRECTORY
    previous = replacement / PREVIOUS_DIRECTORY
    if previous.exists():
        if not (previous / FORMAT_FILE).exists():
            older = path / PREVIOUS_DIRECTORY
            if older.exists():
                files.replace(older, previous / PREVIOUS_DIRECTORY)
            _move_contents(path, previous)
        _move_contents(replacement, path)
        files.replace(previous, path / PREVIOUS_DIRECTORY)
        sync_directory(path)
    if replacement.exists():
        files.remove_tree(replacement)
        sync_directory(path)


def _move_contents(source: Path, target: Path) -> None:
    """Durably move a data directory's contents. The format file moves last, because it marks *target* as complete."""
    for part in sorted(source.iterdir()):
        if CONTENT_NAMES.fullmatch(part.name):
            files.replace(part, target / part.name)
    sync_directory(target)
    sync_directory(source)
    if (source / FORMAT_FILE).exists():
        files.replace(source / FORMAT_FILE, target / FORMAT_FILE)
        sync_directory(target)
        sync_directory(source)


def _make_directories(path: Path) -> None:
    """Create *path* and any missing parents, syncing each new name."""
    if path.is_dir():
        return
    _make_directories(path.parent)
    try:
        path.mkdir(mode=0o700, exist_ok=True)
    except FileExistsError:
        raise StorageError(f"{path} is not a directory") from None
    sync_directory(path.parent)
