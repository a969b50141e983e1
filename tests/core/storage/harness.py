"""Helpers for the storage tests: a common interface to both implementations, and shorthand constructors."""

from __future__ import annotations

import errno
import os
import shutil
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING, Protocol

from huton._lmdb import storage as lmdb
from huton._lmdb.storage import LmdbStorage
from huton.core.raft.effects import Persist
from huton.core.raft.types import (
    DATA_VERSION,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Index,
    Member,
    NodeId,
    Snapshot,
    Term,
)
from huton.core.storage.interface import ClusterInfo, Identity, Storage
from huton.core.storage.memory import MemoryStorage

if TYPE_CHECKING:
    import pytest

open_lmdb_storage = partial(lmdb.open_lmdb_storage, randbytes=SystemRandom().randbytes)

MAP_SIZE_BYTES = 1 << 26
IDENTITY = Identity("n1", b"incarnation 0001")
CLUSTER_INFO = ClusterInfo(
    b"cluster 00000001",
    Configuration(
        (Member(NodeId("n1#01"), "127.0.0.1:7420"), Member(NodeId("n2#02"), "[::1]:7420")),
        version=DATA_VERSION,
    ),
)


class Disk(Protocol):
    """A disk whose contents outlive the process that opened it."""

    def open(self) -> Storage:
        """Open the storage exclusively."""
        ...

    def restart(self) -> Storage:
        """Simulate a kill and reopen the storage. Unsynced writes may or may not survive."""
        ...


class MemoryDisk:
    """A disk backed by a ``MemoryStorage``."""

    def __init__(self) -> None:
        self.storage = MemoryStorage(IDENTITY)

    def open(self) -> MemoryStorage:
        return self.storage

    def restart(self) -> MemoryStorage:
        self.storage.crash()
        return self.storage


class LmdbDisk:
    """A disk backed by an ``LmdbStorage``. To simulate a kill, a restart copies the files without closing them."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._copies = 0
        self._storage: LmdbStorage | None = None

    def open(self) -> LmdbStorage:
        self._storage = open_lmdb_storage(self.path, IDENTITY.name, IDENTITY.incarnation, map_size_bytes=MAP_SIZE_BYTES)
        return self._storage

    def restart(self) -> LmdbStorage:
        self._copies += 1
        copy = self.path.with_name(f"{self.path.name}-{self._copies}")
        shutil.copytree(self.path, copy)
        self.close()
        self.path = copy
        return self.open()

    def close(self) -> None:
        if self._storage is not None:
            self._storage.close()


class LossySyncOs:
    """A replacement for ``os`` that tracks one file's on-disk contents separately from the page cache.

    After a failed sync, the earlier writes stay in the page cache but never reach the disk.
    """

    def __init__(self, directory: Path, name: str) -> None:
        self.fails = False
        self.on_disk = bytearray((directory / name).read_bytes())
        self._directory, self._name = directory, name
        self._written: list[tuple[int, bytes]] = []

    def __getattr__(self, name: str) -> object:
        return getattr(os, name)

    def install(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Receive the storage's writes and syncs."""
        monkeypatch.setattr("huton._util.system.files.pwrite", self.pwrite)
        monkeypatch.setattr("huton._util.system.fsync.os", self)
        monkeypatch.delattr("fcntl.F_FULLFSYNC", raising=False)

    def _is_target_file(self, fd: int) -> bool:
        copies = self._directory.parent.glob(f"{self._directory.name}*/{self._name}")  # See ``LmdbDisk.restart``.
        return any(os.path.samestat(os.fstat(fd), copy.stat()) for copy in copies)

    def pwrite(self, fd: int, data: bytes, at: int) -> int:
        if self._is_target_file(fd):
            self._written.append((at, data))
        return os.pwrite(fd, data, at)

    def fdatasync(self, fd: int) -> None:
        if not self._is_target_file(fd):
            return
        written, self._written = self._written, []
        if self.fails:
            raise OSError(errno.EIO, "Input/output error")
        for at, data in written:
            self.on_disk[at : at + len(data)] = data


def entry(term: int, data: bytes = b"", *, cluster_time: int = 0, kind: EntryKind = EntryKind.COMMAND) -> Entry:
    return Entry(Term(term), kind, cluster_time, data)


def persist(
    *entries: Entry, first: int = 0, truncate_from: int | None = None, hard_state: HardState | None = None
) -> Persist:
    return Persist(
        seq=1,  # Storages do not check sequence numbers.
        hard_state=hard_state,
        truncate_from=None if truncate_from is None else Index(truncate_from),
        first_index=Index(first),
        entries=entries,
    )


def snapshot_at(index: int, term: int = 0) -> Snapshot:
    """Return the metadata of a state that includes the entries up to *index*. The other fields are dummies."""
    return Snapshot(Index(index), Term(term), 0, CLUSTER_INFO.configuration)


def persist_term(term: int, voted_for: str | None = None) -> Persist:
    return persist(hard_state=HardState(Term(term), None if voted_for is None else NodeId(voted_for)))


def read_all(storage: Storage, last_index: int) -> tuple[Entry, ...]:
    return storage.read_log(Index(1), Index(last_index), 1 << 30) if last_index else ()
