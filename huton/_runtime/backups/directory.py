"""Write, verify and name the files of backups in a directory.

The directory may be on a slow or hung network file system. Every disk operation therefore runs in a thread that the
node can abandon, and never in the worker threads that write the node's log.
"""

from __future__ import annotations

import errno
import gzip
import os
import re
import stat
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Lock  # noqa: TID251  # orders the cleanup after an abandoned operation
from time import gmtime, strftime  # noqa: TID251  # only formats a given time
from typing import Final

import attrs
import trio
from trio.to_thread import run_sync  # noqa: TID251  # Env.offload cannot abandon a thread

from huton._lmdb.directory import SNAPSHOTS_DIRECTORY
from huton._lmdb.permissions import inherit_owner
from huton._util.system import files
from huton._util.system.fsync import sync_directory, sync_file
from huton._util.user_files import open_chunks, open_decompressed
from huton.config import Config
from huton.core.archive.formats import compression_level
from huton.core.kv.backup import BackupReader
from huton.errors import CorruptRecord, StorageError

STALL_S: float = 30.0
"""A backup fails if one disk operation takes longer than this."""

VERIFY_BYTES_PER_S_MIN: Final = 1 << 20
"""A verification fails if it takes ``STALL_S`` longer than it would at this speed."""

CLEANUP_WAIT_S: Final = 1.0
"""How long a cancelled or failed backup waits for the removal of its incomplete file."""

SYNC_BYTES: Final = 4 << 20
"""The file is synced whenever it has grown by this much. A large backlog would delay the syncs of the node's log."""

READ_BYTES: Final = 1 << 20


@attrs.frozen
class BackupFile:
    """A verified backup.

    Attributes:
        written_ns: the wall-clock time of its snapshot, in nanoseconds since 1970.
        size: its length in bytes.
    """

    name: str
    written_ns: int
    revision: int
    size: int
    keys: int


def _name_of(reader: BackupReader) -> str:
    return backup_name(reader.cluster_id.hex(), reader.written_ns // 10**9, reader.revision)


def backup_name(cluster_id: str, written_s: int, revision: int) -> str:
    return f"huton-{cluster_id[:8]}-{strftime('%Y%m%dT%H%M%SZ', gmtime(written_s))}-{revision}.backup"


class BackupDirectory:
    """The directory *path*, in which a member of the cluster *cluster_id* writes backups.

    Raises (any method):
        OSError: the directory is missing, full or unresponsive.
    """

    def __init__(self, config: Config, cluster_id: str, path: Path) -> None:
        self.path: Final = path
        self._config = config
        self._prefix = f"huton-{cluster_id[:8]}-"
        # An abandoned thread keeps its token, so a hung disk cannot accumulate threads.
        self._one_thread = trio.CapacityLimiter(1)

    async def remove_incomplete(self, member: str | None = None) -> None:
        """Remove the incomplete files that crashes of *member*, or of any member, have left behind."""
        pattern = re.compile(rf"\.{self._prefix}{'.+' if member is None else re.escape(member)}\.incomplete")

        def remove() -> None:
            for path in self.path.iterdir():
                if pattern.fullmatch(path.name):
                    files.remove_file(path)

        await self._run(remove)

    async def verify(self, name: str) -> BackupFile:
        """Verify the backup *name*, and make its name durable. Raises ``StorageError`` if it is damaged."""

        def verify() -> BackupFile:
            with (self.path / name).open("rb") as file:
                found = _verify(file.fileno())
            sync_directory(self.path)
            return found

        return await self._run(verify, (await self._run((self.path / name).stat)).st_size)

    async def publish(self, file: NewFile, backup: BackupFile) -> None:
        """Give the verified *file* its name."""
        with suppress(FileExistsError):  # A backup of the same second has the same writes.
            await self._run(partial(file.publish, self.path / backup.name))

    @asynccontextmanager
    async def stage(
        self, blocks: AsyncIterable[bytes], *, compress: bool = False
    ) -> AsyncIterator[tuple[NewFile, BackupFile]]:
        """Write *blocks* to a new file, and verify it. Remove it afterwards, unless it was published.

        Raises:
            StorageError: the file does not read back as a complete backup.
        """

        def write(block: bytes) -> None:
            file.write(gzip.compress(block, compression_level(block), mtime=0) if compress else block)

        file = NewFile(self._config, self.path / f".{self._prefix}{self._config.name}.incomplete")
        try:
            await self._run(file.create)
            async for block in blocks:
                await self._run(partial(write, block))
            yield file, await self._run(file.verify, file.size)
        finally:
            await file.aclose()

    async def is_genuine(self, name: str) -> bool:
        """Return whether the file *name* has the cluster, time and revision of its name in its header."""

        def check() -> bool:
            with suppress(OSError, StorageError, OverflowError):
                if stat.S_ISREG((self.path / name).lstat().st_mode):
                    with (self.path / name).open("rb") as file:
                        return _name_of(BackupReader(open_decompressed(file))) == name
            return False

        return await self._run(check)

    async def _run[T](self, operation: Callable[[], T], verified_bytes: int = 0) -> T:
        return await run_on_disk(operation, self._one_thread, verified_bytes)


def staging_directory(config: Config) -> BackupDirectory:
    """Return the place for local copies. The node empties it at each start."""
    return BackupDirectory(config, "staged", config.data_dir.absolute() / SNAPSHOTS_DIRECTORY)


async def run_on_disk[T](operation: Callable[[], T], threads: trio.CapacityLimiter, verified_bytes: int = 0) -> T:
    """Run the blocking *operation*, and abandon it if it stalls or if the caller is cancelled."""
    seconds = STALL_S + verified_bytes // VERIFY_BYTES_PER_S_MIN
    with trio.move_on_after(seconds):
        return await run_sync(operation, abandon_on_cancel=True, limiter=threads)
    raise TimeoutError(errno.ETIMEDOUT, f"the disk did not respond within {seconds:g} seconds")


class NewFile:
    """A file that is being written to a backup directory. All methods but ``aclose`` block.

    On Linux, most file systems let the file exist without a name, so a crash leaves nothing behind. Otherwise, the file
    has the name *temporary*.
    """

    def __init__(self, config: Config, temporary: Path) -> None:
        self.size = 0
        self._config = config
        self._temporary = temporary
        self._lock = Lock()
        self._fd = -1
        # The file's identity while it has the temporary name.
        self._named: os.stat_result | None = None
        self._is_closed = False
        self._shares_disk = False
        self._synced = 0

    def create(self) -> None:
        with self._lock:
            if self._is_closed:
                return
            try:
                self._fd = files.open_unnamed(self._temporary.parent)
            except OSError:
                self._fd = files.open_file(self._temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL)
                self._named = os.fstat(self._fd)
            self._shares_disk = os.fstat(self._fd).st_dev == self._config.data_dir.stat().st_dev

    def write(self, block: bytes) -> None:
        with self._lock:
            # The node refuses writes at its reserve, so stop well before that.
            needed = 2 * self._config.disk_reserve_bytes + len(block)
            if self._shares_disk and files.free_disk_bytes(self._config.data_dir) < needed:
                raise OSError(errno.ENOSPC, "the disk is almost full, and the node needs the remaining space")
            rest = memoryview(block)
            while rest:
                rest = rest[os.write(self._fd, rest) :]
            self.size += len(block)
            if self.size - self._synced >= SYNC_BYTES:
                self._sync()

    def verify(self) -> BackupFile:
        with self._lock:
            self._sync()
            return _verify(self._fd)

    def read(self, count: int, offset: int) -> bytes:
        with self._lock:
            return files.pread(self._fd, count, offset)

    def publish(self, path: Path) -> None:
        with self._lock:
            if self._synced < self.size:
                self._sync()
            if self._named is not None:
                self._close_descriptor()
                files.replace(self._temporary, path)
                self._named = None
            else:
                files.link_unnamed(self._fd, path)
                sync_file(self._fd)
            inherit_owner(path)
            sync_directory(path.parent)

    def close(self) -> None:
        """Close the file, and remove it unless it was published. Wait for an abandoned operation to end first."""
        with self._lock:
            self._is_closed = True
            self._close_descriptor()
            with suppress(OSError):
                if self._named is not None and os.path.samestat(self._named, self._temporary.stat()):
                    files.remove_file(self._temporary)

    async def aclose(self) -> None:
        with trio.move_on_after(CLEANUP_WAIT_S, shield=True):
            await run_sync(self.close, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))

    def _close_descriptor(self) -> None:
        fd, self._fd = self._fd, -1
        with suppress(OSError):
            os.close(fd)

    def _sync(self) -> None:
        sync_file(self._fd)
        self._synced = self.size
        # Verification must read the disk, and the backup must not push the node's data out of the page cache.
        files.drop_cached_pages(self._fd)


def _verify(fd: int) -> BackupFile:
    """Read the whole backup in the file *fd*, in a worker thread, and check all its checksums.

    Raises:
        StorageError: the file is not a complete backup.
    """
    size = 0

    def read_chunks() -> Iterator[bytes]:
        nonlocal size
        while chunk := files.pread(fd, READ_BYTES, size):
            trio.from_thread.check_cancelled()
            size += len(chunk)
            yield chunk

    try:
        reader = BackupReader(open_decompressed(open_chunks(read_chunks())))
        keys = reader.check()
    except OSError as error:
        if error.errno is None:  # The gzip data is damaged.
            raise CorruptRecord(str(error)) from None
        raise
    return BackupFile(_name_of(reader), reader.written_ns, reader.revision, size, keys)
