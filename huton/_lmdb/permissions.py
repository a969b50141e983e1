"""Make files in a data directory inherit the directory's owner and permissions.

Files that root creates are given to the directory's owner, so one run under sudo does not lock a service out. In a
shared directory, every user who may write to the directory may also use its files, because any of these users may run
the node next.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from huton._util.system.permissions import inherit_from_parent

SHARED_MARKER_FILE: Final = "shared.owner"
"""The name of the file that marks a data directory as having been opened with ``shared=True``."""


def inherit_access(path: Path, *, shared: bool = False) -> None:
    """Make *path* accessible to the users of its parent directory.

    If this process runs as root and another user owns the parent, *path* gets the parent's owner and group.

    A directory is shared if it or one of its ancestors contains ``SHARED_MARKER_FILE``. If the parent is shared and
    writable by its group or by all users, *path* gets the parent's group, and those users may read and write *path*.

    Nothing changes if *path* is a link or belongs to another user. Errors from the operating system are ignored.

    Args:
        path: a file, socket or directory.
        shared: treat the parent directory as shared even if there is no ``SHARED_MARKER_FILE``.
    """
    inherit_from_parent(path, lambda: shared or any((parent / SHARED_MARKER_FILE).exists() for parent in path.parents))


def inherit_owner(path: Path) -> None:
    """If this process runs as root, give *path* to the owner of its directory. Other users get no access."""
    inherit_from_parent(path, lambda: False)


def inherit_access_recursively(path: Path) -> None:
    """Apply ``inherit_access`` to *path* and to everything below it."""
    inherit_access(path)
    with suppress(OSError):
        if not path.is_symlink() and path.is_dir():
            for child in path.iterdir():
                inherit_access_recursively(child)
