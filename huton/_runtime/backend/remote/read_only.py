"""``open(read_only=True)``: a client of the directory's node if one is running, and otherwise of a ``FileServer``."""

from __future__ import annotations

import threading  # noqa: TID251  # never simulated
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from copy import copy
from socket import socket  # noqa: TID251  # used only as a type
from typing import Final
from weakref import WeakValueDictionary

import attrs
import trio

from huton._lmdb.borrowing import borrow_for_reading
from huton._lmdb.markers import IDENTIFYING_FILE, DirectoryIdentity
from huton._runtime.backend.local import LocalBackend
from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.backend.remote.file_server import FileServer
from huton._runtime.backend.remote.leave import RELEASE_TIMEOUT_S
from huton._runtime.backend.remote.open import run_backend
from huton._runtime.backend.server_context import NodeAdmin
from huton._runtime.eventloop.thread_guard import DirectoryGone
from huton._runtime.node.system import stream_from_socket, system_clock
from huton._runtime.rpc.blocking_client import BlockingClient
from huton._runtime.rpc.client import SharedNodeClient
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._runtime.shared.directory import SharedDirectory, inspection_socket_location
from huton._util.declined import DECLINED, Declined
from huton._util.system.forks import register_at_fork
from huton.config import Config
from huton.errors import DirectoryLocked, StorageError

READERS_SUFFIX: Final = "-readers"
"""Distinguishes the socket on which the node of a ``huton`` command serves readers from the inspection socket."""

CONNECT_RETRY_S: Final = 0.02


@attrs.define
class _Database:
    """The server that all clients of one database share, because LMDB can open it only once in a process."""

    server: FileServer | None = None
    clients: int = 0

    @property
    def is_served(self) -> bool:
        return (server := self.server) is not None and server.is_running


_databases: Final[WeakValueDictionary[tuple[int, int], _Database]] = WeakValueDictionary()
_lock = threading.Lock()


@asynccontextmanager
async def open_read_only(config: Config, make_admin: Callable[[LocalBackend], NodeAdmin]) -> AsyncIterator[RpcBackend]:
    """Read the data directory of *config*. Start no process, and write no file.

    Raises:
        StorageError: the directory holds no readable database.
        DirectoryLocked: a node that this program cannot reach has the directory open.
    """
    directory, clock = SharedDirectory(config.data_dir), system_clock()
    config, identity = attrs.evolve(config, data_dir=directory.path), DirectoryIdentity(directory.path)

    def check_directory() -> None:
        if loss := identity.describe_loss():
            reader.close()
            client.guard.close(loss)
            raise DirectoryGone(loss)

    def connect() -> socket | None:
        check_directory()
        with suppress(StorageError):  # Only a user who may write can use the socket.
            if not database.is_served and (connection := directory.connect()) is not None:
                return connection
        with _lock:
            if not database.is_served:
                ended, database.server = database.server, None
                if ended is not None and ended.error is not None:
                    raise copy(ended.error)
                if (loan := borrow_for_reading(directory.path)) is not None:
                    database.server = FileServer(config, loan, make_admin)
            if database.server is not None:
                return database.server.connect()
        return _connect_unshared(directory)

    async def dial() -> trio.abc.Stream:
        waited_s = 0.0
        while (connection := connect()) is None:
            waited_s += 0 if database.is_served else CONNECT_RETRY_S
            if waited_s >= config.request_timeout:
                raise DirectoryLocked(
                    f"{directory.path} is open in a node that this program cannot reach: run both as the same user "
                    "with the same TMPDIR, or use shared=True and give this user access to the node's socket"
                )
            await trio.sleep(CONNECT_RETRY_S)
        return stream_from_socket(trio.socket.from_stdlib_socket(connection))

    client = SharedNodeClient(dial, clock, config.request_timeout, directory.describe_owner)
    client.check_directory = check_directory
    client.write_refusal = f"{directory.path} was opened with read_only=True"
    blocking_client = BlockingClient(connect, config.request_timeout, directory.describe_owner)
    async with _use_database(directory) as database:
        reader = _Reader(directory, identity, database)
        with closing(identity):
            identity.remember(keep_open=True)
            async with run_backend(client, blocking_client, reader) as backend:
                yield backend


def _connect_unshared(directory: SharedDirectory) -> socket | None:
    """Connect to a node that this user runs with ``shared=False``, or through a ``huton`` command."""
    try:
        sockets, name = inspection_socket_location(directory.path)
        return sockets.connect(name) or sockets.connect(name + READERS_SUFFIX)
    except OSError, StorageError:
        return None


@asynccontextmanager
async def _use_database(directory: SharedDirectory) -> AsyncIterator[_Database]:
    """Count a client during the block. The last client stops the server."""
    try:
        file = (directory.path / IDENTIFYING_FILE).stat()
    except FileNotFoundError, NotADirectoryError:
        raise StorageError(f"{directory.path} is not a huton data directory, and read_only=True creates none") from None
    except OSError as error:
        raise StorageError(f"{error.filename}: {error.strerror or error}") from error
    with _lock:
        database = _databases.setdefault((file.st_dev, file.st_ino), _Database())
        database.clients += 1
    try:
        yield database
    finally:
        with _lock:
            database.clients -= 1
            server = None if database.clients else database.server
        if server is not None:
            server.stop()
            with trio.move_on_after(RELEASE_TIMEOUT_S, shield=True):
                while server.is_running:  # noqa: ASYNC110  # an exiting interpreter cannot start a thread to wait in
                    await trio.sleep(CONNECT_RETRY_S)


class _Reader(MappedReader):
    """Makes direct reads from the ``FileServer`` while it runs, and otherwise from the files that a node publishes."""

    def __init__(self, directory: SharedDirectory, identity: DirectoryIdentity, database: _Database) -> None:
        super().__init__(directory.path, lambda: identity.describe_loss() is None)
        self._database = database

    def try_get(self, bucket: bytes, key: bytes, min_revision: int | None) -> bytes | Declined | None:
        server = self._database.server
        value = DECLINED if server is None else server.try_get(bucket, key)
        return super().try_get(bucket, key, min_revision) if value is DECLINED else value

    def close(self) -> None:
        self._database = _Database()
        super().close()


def _after_fork() -> None:
    global _lock  # noqa: PLW0603  # a thread of the parent may have held it
    _lock = threading.Lock()


register_at_fork(after_in_child=_after_fork)
