"""Small backups, and a record of what a power loss would leave of them."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from pathlib import Path

import pytest
import trio

from huton._runtime.backups import archive_store, directory
from huton._runtime.backups.directory import BackupFile
from huton._runtime.backups.target import StoredBackups
from huton._runtime.node import restore
from huton.core.kv.backup import backup_blocks
from tests.core.storage.dict_state import DictState

CLUSTER = b"\xab" * 16
SECOND = 10**9

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change a file's owner")


def content(revision: int, second: float = 0, cluster: bytes = CLUSTER) -> bytes:
    """Return an uncompressed backup without keys."""
    about = {"revision": revision, "cluster_time": 0, "cluster_id": cluster, "written_ns": round(second * SECOND)}
    return b"".join(backup_blocks(DictState({}), **about))


async def blocks(revision: int, second: float = 0, cluster: bytes = CLUSTER) -> AsyncIterator[bytes]:
    whole = content(revision, second, cluster)
    yield whole[:20]
    yield whole[20:]


async def save(target: StoredBackups, revision: int, second: float = 0, cluster: bytes = CLUSTER) -> BackupFile:
    async with aclosing(blocks(revision, second, cluster)) as parts:
        return await target.save(parts, trio.lowlevel.checkpoint)


def descriptors_in(path: Path) -> list[Path]:
    """Return the files below *path* that this process has open, even those without a name. This needs Linux."""
    found = []
    for descriptor in Path("/proc/self/fd").glob("*"):
        with suppress(OSError):
            found.append(descriptor.readlink())
    return [file for file in found if file.is_relative_to(path)]


class Syncs:
    """Replaces the syncs of backups and restores.

    Attributes:
        files: the inode, size and number of names of each synced file, in order.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.files: list[tuple[int, int, int]] = []
        self._names: set[Path] = set()
        for module in (directory, restore):
            monkeypatch.setattr(module, "sync_file", self._sync_file)
        for module in (archive_store, directory, restore):
            monkeypatch.setattr(module, "sync_directory", lambda path: self._names.update(path.iterdir()))

    def _sync_file(self, fd: int) -> None:
        stat = os.fstat(fd)
        self.files.append((stat.st_ino, stat.st_size, stat.st_nlink))

    def is_durable(self, root: Path, name: str) -> bool:
        """Return whether the file *name* in *root* has all its content and all its folders after a power loss."""
        stat, paths = (root / name).stat(), {root / each for each in (name, *Path(name).parents[:-1])}
        return paths <= self._names and (not stat.st_size or (stat.st_ino, stat.st_size, 1) in self.files)
