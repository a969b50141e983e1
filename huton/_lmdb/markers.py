"""Recognize a data directory by its files, without loading the storage. ``huton._lmdb.directory`` has the layout."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from huton._util.system.files import pin_inode

FORMAT_FILE: Final = "format"
TEMP_FORMAT_FILE: Final = "format.new"
REPLACEMENT_DIRECTORY: Final = "successor"

REJOINED_FILE: Final = "rejoined"
"""Exists once autopilot has removed the member. Its lines are the cluster's id and the inodes of the old databases."""

IDENTIFYING_FILE: Final = "log/data.mdb"
"""The file that lasts exactly as long as the database. The directory itself may be emptied and used again."""


class DirectoryIdentity:
    """Notices when *path* no longer holds the database that it held at the call of ``remember``.

    The new database of a member that has joined its cluster again counts as the same one.
    """

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self._file = str(self._path / IDENTIFYING_FILE)
        self._remembered: os.stat_result | None = None
        self._fd: int | None = None
        self._loss: str | None = None

    def remember(self, *, keep_open: bool) -> bool:
        """Remember the current database, and return whether there is one.

        Pass *keep_open* unless this process has the database open: a new file may get the inode of a deleted one.
        """
        with suppress(OSError):
            if keep_open:
                self._fd = pin_inode(self._file)
            self._remembered = os.stat(self._file if self._fd is None else self._fd)  # noqa: PTH116  # or a descriptor
        return self._remembered is not None

    def describe_loss(self) -> str | None:
        """Return the error message if the database has ever been found missing, otherwise None. Thread-safe."""
        if self._loss is None and (remembered := self._remembered) is not None:
            try:
                if os.stat(self._file)[1:3] == remembered[1:3]:  # noqa: PTH116  # inode and device; on the write path
                    return None
            except FileNotFoundError, NotADirectoryError:
                pass
            except OSError:
                return None  # For example, this process has dropped its privileges.
            if self._follow_rejoin(remembered):
                return None
            self._loss = describe_lost_directory(self._path)
        return self._loss

    def _follow_rejoin(self, remembered: os.stat_result) -> bool:
        """Return whether a removed member has set the database aside. If so, remember the new one once it is there."""
        if str(remembered.st_ino) not in read_rejoined(self._path)[1:]:
            return False
        with suppress(OSError):
            if (fd := self._fd) is not None and (opened := pin_inode(self._file)) is not None:
                os.dup2(opened, fd, inheritable=False)  # Another thread may be doing the same.
                os.close(opened)
            self._remembered = Path(self._file).stat()
        return True

    def close(self) -> None:
        """Forget the database."""
        fd, self._fd, self._remembered = self._fd, None, None
        if fd is not None:
            os.close(fd)


def describe_lost_directory(path: Path) -> str:
    """Return the error message for a program whose open data directory *path* no longer holds its database."""
    return (
        f"the data directory {path} was deleted, moved or replaced while it was open: "
        "close this node, and open the directory again"
    )


def read_rejoined(path: Path) -> list[str]:
    """Return the lines of ``REJOINED_FILE`` in the data directory *path*, or [] if there is no such file."""
    try:
        return (path / REJOINED_FILE).read_text("utf-8", errors="replace").split()
    except OSError:
        return []


def is_data_directory(path: Path) -> bool:
    """Return whether *path* is a complete data directory of any version."""
    return (path / FORMAT_FILE).exists() or (path / REPLACEMENT_DIRECTORY).exists()


def is_claimed(path: Path) -> bool:
    """Return whether *path* is a data directory, either complete or still being created."""
    # In this order, because the creation ends by renaming the temporary file.
    return (path / TEMP_FORMAT_FILE).exists() or is_data_directory(path)
