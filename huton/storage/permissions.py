"""Make files in a data directory inherit the directory's owner and permissions.

Files that root creates are given to the directory's owner, so one run under sudo does not lock a service out. In a
shared directory, every user who may write to the directory may also use its files, because any of these users may run
the node next.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

__all__ = ["SHARED_MARKER_FILE", "inherit_access", "inherit_access_recursively", "set_mode"]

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
    with suppress(OSError):
        # Another user may rename files concurrently. Working relative to a descriptor ensures that the file is in the
        # same directory whose permissions were read.
        directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            _inherit(path, directory, shared=shared)
        finally:
            os.close(directory)


def inherit_access_recursively(path: Path) -> None:
    """Apply ``inherit_access`` to *path* and to everything below it."""
    inherit_access(path)
    with suppress(OSError):
        if not path.is_symlink() and path.is_dir():
            for child in path.iterdir():
                inherit_access_recursively(child)


def set_mode(path: Path | str, mode: int, directory: int | None = None) -> None:
    """Change the mode of *path*, unless it is a symbolic link. *path* is relative to *directory*, if one is given."""
    try:
        os.chmod(path, mode, dir_fd=directory, follow_symlinks=False)
    except (NotImplementedError, ValueError):  # *path* is a symbolic link, or glibc is older than 2.32.
        if not stat.S_ISLNK(os.lstat(path, dir_fd=directory).st_mode):
            os.chmod(path, mode, dir_fd=directory)


def _inherit(path: Path, directory: int, *, shared: bool) -> None:
    parent, file_stat, user = os.fstat(directory), os.lstat(path.name, dir_fd=directory), os.geteuid()
    is_directory = stat.S_ISDIR(file_stat.st_mode)
    if file_stat.st_uid != user or stat.S_ISLNK(file_stat.st_mode) or (file_stat.st_nlink > 1 and not is_directory):
        return
    writers = parent.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    if writers and not (shared or any((ancestor / SHARED_MARKER_FILE).exists() for ancestor in path.parents)):
        writers = 0
    owner = parent.st_uid if user == 0 else user
    group = parent.st_gid if writers or owner != user else file_stat.st_gid
    if (owner, group) != (file_stat.st_uid, file_stat.st_gid):
        try:
            os.chown(path.name, owner, group, dir_fd=directory, follow_symlinks=False)
        except PermissionError:
            # This user is not in the directory's group, so the file keeps its group. Give that group write access only
            # if all users have it.
            writers = writers if writers & stat.S_IWOTH else 0
    access = writers | writers << 1 | (writers >> 1 if is_directory else 0)  # write, read, search
    if access & ~file_stat.st_mode:
        set_mode(path.name, stat.S_IMODE(file_stat.st_mode) | access, directory)
