"""The owners and permission bits of files. Windows has access lists instead, which a new file inherits by itself."""

from __future__ import annotations

import os
import stat
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from huton.errors import StorageError


def effective_user() -> str:
    """Return the id of the user whose rights this process has, or "" on Windows."""
    return "" if sys.platform == "win32" else str(os.geteuid())


def is_write_protected(path: Path) -> bool:
    """Return whether this process can enter the directory *path*, but its permissions or its mount forbid writes."""
    has_access = partial(os.access, path, effective_ids=os.access in os.supports_effective_ids)
    return has_access(os.X_OK) and not has_access(os.W_OK)  # In this order, because it may be created meanwhile.


def other_readers(path: Path) -> str | None:
    """Return who besides its owner is known to have read access to the regular file *path*."""
    mode = path.stat().st_mode
    if sys.platform == "win32" or not stat.S_ISREG(mode):
        return None
    return "all users" if mode & stat.S_IROTH else "its group" if mode & stat.S_IRGRP else None


def private_runtime_directory(path: Path) -> Path | None:
    """Create and return the temporary directory of the user who runs the data directory *path*. Windows has none.

    Raises:
        StorageError: other users have access to that directory.
    """
    if sys.platform == "win32":
        return None
    data_stat = path.stat()
    # Root acts for the directory's owner. Another user may run a node in a directory that its group can write to.
    user = os.geteuid() or data_stat.st_uid
    runtime_dir = Path(tempfile.gettempdir()) / f"huton-{user}"
    with suppress(FileExistsError):
        runtime_dir.mkdir(mode=0o700)
    runtime_stat = runtime_dir.lstat()
    if not stat.S_ISDIR(runtime_stat.st_mode) or runtime_stat.st_uid not in (0, user) or runtime_stat.st_mode & 0o077:
        raise StorageError(f"{runtime_dir} is not a private directory of the user with id {user}")
    if runtime_stat.st_uid != user:
        with suppress(OSError):
            os.chown(runtime_dir, user, -1, follow_symlinks=False)
    return runtime_dir


def inherit_from_parent(path: Path, is_shared: Callable[[], bool]) -> None:
    """Give the owner of the parent directory access to *path*, and its other writers if *is_shared*. Ignore errors."""
    if sys.platform == "win32":
        return
    with suppress(OSError):
        # Another user may rename files concurrently. Working relative to a descriptor ensures that the file is in the
        # same directory whose permissions were read.
        directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            _inherit(path, directory, is_shared)
        finally:
            os.close(directory)


def set_mode(path: Path | str, mode: int, directory: int | None = None) -> None:
    """Change the mode of *path*, unless it is a symbolic link. *path* is relative to *directory*, if one is given."""
    try:
        os.chmod(path, mode, dir_fd=directory, follow_symlinks=False)
    except NotImplementedError, ValueError:  # *path* is a symbolic link, or glibc is older than 2.32.
        if not stat.S_ISLNK(os.lstat(path, dir_fd=directory).st_mode):
            os.chmod(path, mode, dir_fd=directory)


def _inherit(path: Path, directory: int, is_shared: Callable[[], bool]) -> None:
    assert sys.platform != "win32"
    parent, file_stat, user = os.fstat(directory), os.lstat(path.name, dir_fd=directory), os.geteuid()
    is_directory = stat.S_ISDIR(file_stat.st_mode)
    if file_stat.st_uid != user or stat.S_ISLNK(file_stat.st_mode) or (file_stat.st_nlink > 1 and not is_directory):
        return
    writers = parent.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    if writers and not is_shared():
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
