"""Track what a real data directory has synced, so that a power failure can lose or tear everything else.

The files play the part of the page cache. LMDB writes from C, so each of its commits is taken to be atomic.
"""

from __future__ import annotations

import errno
import os
import shutil
import stat
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

import attrs
import lmdb

from huton._lmdb.directory import JOURNAL_FILE
from huton._lmdb.env import DATA_FILE
from huton.sim.options import MS
from huton.testing.real_nodes.scheduler import Scheduler, calling_process
from huton.testing.runtime.threads import SimulatedLock

SECTOR_BYTES: Final = 64
"""The unit in which a write is torn. It is smaller than a real sector, so that small records tear too."""

FREE_BYTES: Final = 1 << 30


@attrs.define
class _Inode:
    """A file or directory. The open *fd* keeps it readable after it is deleted.

    Attributes:
        synced: a file's contents on the disk, or None if LMDB syncs every change.
        dropped: the offsets of the sectors that a failed sync marked as clean. Only a new write can save them.
        entries: a directory's entries on the disk.
        file_id: what tells the file from its copies, or "" until a node asks for that.
    """

    fd: int
    synced: bytes | None = b""
    dropped: list[int] = attrs.Factory(list)
    entries: dict[str, _Inode] = attrs.Factory(dict)
    file_id: str = ""

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(os.fstat(self.fd).st_mode)

    def read(self) -> bytes:
        return os.pread(self.fd, os.fstat(self.fd).st_size, 0)

    def unsynced_sectors(self) -> list[int]:
        data, synced = self.read(), self.synced
        if synced is None or synced == data:
            return []
        offsets = range(0, len(data), SECTOR_BYTES)
        return [at for at in offsets if data[at : at + SECTOR_BYTES] != synced[at : at + SECTOR_BYTES]]

    def without(self, sectors: list[int]) -> bytes:
        """Return the file's contents without the unsynced changes to *sectors*."""
        data = bytearray(self.read())
        synced = (self.synced or b"").ljust(len(data), b"\0")[: len(data)]
        for at in sectors:
            data[at : at + SECTOR_BYTES] = synced[at : at + SECTOR_BYTES]
        return bytes(data)


Image = list[tuple[Path, bytes | None, bytes | None, list[int], str]]
"""Each path, with its contents (None for a directory), its synced contents, its dropped sectors and its file id."""


def as_new_files(image: Image) -> Image:
    """Return *image* as ``cp`` would copy it: with the same contents, but not the same file ids."""
    return [(path, data, synced, dropped, "") for path, data, synced, dropped, _ in image]


def skipping_unchanged(copy: Image, present: Image) -> Image:
    """Return what rsync leaves if it puts *copy* back over *present*: the files that do not differ keep their ids."""
    ids = {(path, data): file_id for path, data, _, _, file_id in present}
    return [(path, data, synced, dropped, ids.get((path, data), "")) for path, data, synced, dropped, _ in copy]


class Disk:
    """The disk that holds the data directory *path*. The methods that take *real* replace that function.

    Attributes:
        failing: the kind of operation that fails next, such as "journal sync", or "".
        has_failed: whether the current process has met a failed sync or damaged data.
        has_failed_publication: whether a write for worker processes has failed since the last checkpoint.
        failed_publications: how often that has happened.
    """

    def __init__(self, scheduler: Scheduler, path: Path) -> None:
        self.path: Final = path
        self.free_bytes = FREE_BYTES
        self.stalled_until = 0
        self.failing = ""
        self.has_failed = self.has_failed_publication = False
        self.failed_publications = 0
        self._scheduler = scheduler
        self._latency_ns = scheduler.random.choice((MS, 3 * MS, 15 * MS))
        self._inodes: dict[int, _Inode] = {}
        self._file_numbers = count(1)
        self._handles = ExitStack()
        path.mkdir()

    def close(self) -> None:
        self._handles.close()
        self._inodes.clear()

    def _inode(self, path: Path | str, directory_fd: int | None = None) -> _Inode:
        number = os.stat(path, dir_fd=directory_fd).st_ino
        if number not in self._inodes:
            self._inodes[number] = _Inode(os.open(path, os.O_RDONLY, dir_fd=directory_fd))
            self._handles.callback(os.close, self._inodes[number].fd)
        return self._inodes[number]

    def _list(self, directory: _Inode) -> dict[str, _Inode]:
        return {name: self._inode(name, directory.fd) for name in sorted(os.listdir(directory.fd))}  # noqa: PTH208  # it may have no path

    def _find(self, fd: int) -> _Inode | None:
        number = os.fstat(fd).st_ino
        if number not in self._inodes:
            for path in (self.path, *self.path.rglob("*")):
                self._inode(path)
        return self._inodes.get(number)

    # ------------------------------------------------------------------ operations

    def wait_for(self, operation: str) -> bool:
        """Block the calling thread for the duration of a sync, and return whether the sync succeeds."""
        scheduler, process = self._scheduler, calling_process()
        stall_ns = max(0, self.stalled_until - scheduler.now)
        process.pause(operation, stall_ns + scheduler.draw_duration(self._latency_ns))
        if operation == self.failing:
            scheduler.record(f"{process.name} {operation} fails")
            self.failing, self.has_failed = "", True
            return False
        return not process.is_dead

    def sync(self, real: object, fd: int) -> None:
        inode, journal = self._find(fd), self.path / JOURNAL_FILE
        if inode is None:
            return  # The parent of the data directory.
        is_journal = journal.exists() and inode is self._inode(journal)
        if not self.wait_for("directory sync" if inode.is_directory else "journal sync" if is_journal else "file sync"):
            inode.dropped = inode.unsynced_sectors() if is_journal else []
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        if inode.is_directory:
            inode.entries = self._list(inode)
        elif inode.synced is not None:
            inode.synced = inode.without(inode.dropped) if inode.dropped else inode.read()

    def pwrite(self, real: Callable[[int, bytes, int], int], fd: int, data: bytes, offset: int) -> int:
        process, random = calling_process(), self._scheduler.random
        if process.is_dead:
            return len(data)
        if self.failing == "publication" and any(
            os.path.samestat(os.fstat(fd), path.stat()) for path in self.path.glob("shared.*")
        ):
            self.failing, self.has_failed_publication = "", True
            self.failed_publications += 1
            return real(fd, data[: len(data) // 2], offset)
        if (inode := self._inodes.get(os.fstat(fd).st_ino)) is not None:
            inode.dropped = [at for at in inode.dropped if not offset - SECTOR_BYTES < at < offset + len(data)]
        if random.random() < 0.05:
            real(fd, data[: random.randint(0, len(data))], offset)
            process.pause("partial write", MS)
        return len(data) if calling_process().is_dead else real(fd, data, offset)

    def file_id(self, real: object, path: Path) -> str:
        """Return an id that survives a simulated crash, although that writes all real files again."""
        if not path.exists():
            return ""
        inode = self._inode(path)
        inode.file_id = inode.file_id or f"file {next(self._file_numbers)}"
        return inode.file_id

    def statvfs(self, real: object, path: object) -> SimpleNamespace:
        return SimpleNamespace(f_bavail=self.free_bytes, f_frsize=1)

    def open_lmdb(self, real: Callable[..., lmdb.Environment], path: bytes, **options: Any) -> _Environment:
        environment = self._handles.enter_context(real(path, **{**options, "sync": False}))
        directory = Path(os.fsdecode(path))
        inode = self._inode(directory / DATA_FILE)
        inode.synced = None if options["sync"] and options["metasync"] else inode.read()
        kind = directory.stem if directory.parent == self.path else "snapshot"
        return _Environment(environment, self, f"{kind} commit")

    # ------------------------------------------------------------------ crashes

    def is_durable(self, path: Path, size: int | None = None) -> bool:
        """Return whether any power failure would keep the file *path*, or its first *size* bytes."""
        inode: _Inode | None = self._inode(self.path)
        for name in path.relative_to(self.path).parts:
            inode = None if inode is None else inode.entries.get(name)
        if inode is None or inode is not self._inode(path):
            return False
        return inode.synced is None or inode.synced[:size] == inode.read()[:size]

    def image(self, *, loses_power: bool) -> Image:
        """Return what a crash at this moment would leave in the directory."""
        return self._capture(self.path, self._inode(self.path), loses_power)

    def restore(self, image: Image) -> None:
        """Replace the directory's contents with *image*. No process may be running on it."""
        self.close()
        self.has_failed = self.has_failed_publication = False
        for path in self.path.iterdir():
            (shutil.rmtree if path.is_dir() else os.unlink)(path)
        for path, data, synced, dropped, file_id in image:
            if data is None:
                path.mkdir()
            else:
                path.write_bytes(data)
            inode = self._inode(path.parent).entries[path.name] = self._inode(path)
            inode.synced, inode.dropped, inode.file_id = synced, dropped, file_id

    def _capture(self, path: Path, directory: _Inode, loses_power: bool) -> Image:
        random = self._scheduler.random
        image: Image = []
        entries = directory.entries if loses_power and random.random() < 0.7 else self._list(directory)
        for name, inode in entries.items():
            if inode.is_directory:
                image += [(path / name, None, None, [], ""), *self._capture(path / name, inode, loses_power)]
            elif name == "lock.mdb":
                continue  # It contains process ids, and LMDB creates it again.
            elif loses_power:
                loss = 1 if name == DATA_FILE else random.choice((0, 0.1, 0.3, 0.5, 1))
                data = inode.without([at for at in inode.unsynced_sectors() if random.random() < loss] + inode.dropped)
                image.append((path / name, data, data, [], inode.file_id))
            else:
                image.append((path / name, inode.read(), inode.synced, inode.dropped, inode.file_id))
        return image


class _Environment:
    """An LMDB environment whose writers wait in virtual time, for each other and for the *disk*."""

    def __init__(self, environment: lmdb.Environment, disk: Disk, operation: str) -> None:
        self._environment = environment
        self._disk = disk
        self._operation = operation
        self._write_lock = SimulatedLock()

    def __getattr__(self, name: str) -> Any:  # Any: the type depends on the attribute
        return getattr(self._environment, name)

    def sync(self, force: bool) -> None:
        """Skip the real sync, which only costs time."""

    def begin(self, *, write: bool = False, **options: Any) -> object:
        return self._write() if write else self._environment.begin(**options)

    @contextmanager
    def _write(self) -> Iterator[lmdb.Transaction[bytes]]:
        with self._write_lock, self._environment.begin(write=True) as transaction:
            yield transaction
            if not self._disk.wait_for(self._operation):
                raise lmdb.DiskError("the commit failed")
        calling_process().pause(f"after {self._operation}", MS // 2)
        self._disk.has_failed_publication &= self._operation != "state commit"
