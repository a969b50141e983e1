"""Connect to a node in another process: the node of a shared data directory, or any member of a cluster."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from socket import socket  # noqa: TID251  # used only as a type
from typing import Final, NoReturn

import trio

from huton._lmdb.markers import DirectoryIdentity
from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.backend.remote.connection import RpcConnection
from huton._runtime.backend.remote.deployment import offer_deployment
from huton._runtime.eventloop.thread_guard import DirectoryGone, check_trio
from huton._runtime.node.system import stream_from_socket, system_clock, system_network
from huton._runtime.rpc.blocking_client import BlockingClient
from huton._runtime.rpc.client import RpcClient, SharedNodeClient
from huton._runtime.rpc.client_protocol import ROLLED_BACK_MESSAGE
from huton._runtime.rpc.endpoints import ClientConfig, make_clients
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._runtime.rpc.thread_writes import ThreadWriter
from huton._runtime.shared.directory import AGENT_FILE, LOG_FILE, RELEASE_FILE, SharedDirectory
from huton._util.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton._util.system.permissions import is_write_protected
from huton.config import Config, DirectoryConfig, restores_on_start
from huton.errors import HutonError, NoLeader, StorageError

log: Final = logging.getLogger("huton.node")

CONNECT_RETRY_S: Final = 0.005
"""The delay between connection attempts while the node's process is starting, or is replacing one that exited."""

LISTEN_TIMEOUT_S: Final = 60.0
"""How long a client waits for a node process to listen. Its predecessor may first write a final backup, or hang."""

RELEASE_TIMEOUT_S: Final = 4.0
"""How long the last client waits for the node's process to exit. The process then finishes closing by itself."""

REPLACED_FILES_POLL_S: Final = 2.0
"""How long an idle client may keep the disk space of a file that the node has replaced."""


@asynccontextmanager
async def open_shared(config: Config) -> AsyncIterator[RpcBackend]:
    """Connect to the node that owns the data directory of *config*, and start its process if necessary.

    Raises:
        HutonError: see ``open_node``.
    """
    directory, clock = SharedDirectory(config.data_dir), system_clock()
    identity = DirectoryIdentity(directory.path)
    mapped_reader = MappedReader(directory.path, lambda: identity.describe_loss() is None)

    def check_directory() -> None:
        if loss := identity.describe_loss():
            mapped_reader.close()
            client.guard.close(loss)
            raise DirectoryGone(loss)

    def connect() -> socket | None:
        check_directory()
        connection = directory.connect()
        if connection is None and not directory.is_agent_owned:
            directory.ensure_process(config)
        return connection

    async def dial() -> trio.abc.Stream:
        deadline = clock.now() + config.request_timeout * 1e9
        # Counting attempts leaves out the time in which the machine is suspended or overloaded.
        for _ in range(round(max(LISTEN_TIMEOUT_S, config.request_timeout) / CONNECT_RETRY_S)):
            connection = connect()
            if connection is not None:
                return stream_from_socket(trio.socket.from_stdlib_socket(connection))
            if directory.is_agent_owned and clock.now() >= deadline:
                raise NoLeader(
                    f"{directory.path} belongs to an agent that is not running: start the agent, or remove "
                    f"{AGENT_FILE} from that directory"
                )
            await trio.sleep(CONNECT_RETRY_S)
        raise NoLeader(f"the node process for {directory.path} has not started: see {LOG_FILE} in that directory")

    client = SharedNodeClient(dial, clock, config.request_timeout, directory.describe_owner)
    blocking_client = BlockingClient(connect, config.request_timeout, directory.describe_owner)
    client.check_directory = check_directory
    if is_write_protected(directory.path):  # A read-only mount does not keep a program from using the socket.
        client.write_refusal = f"this program has no write access to {directory.path}"
    with closing(identity):
        async with run_backend(client, blocking_client, mapped_reader) as backend:
            identity.remember(keep_open=True)
            # An unpickled node knows only some of its sender's settings, and a reader could not start a node.
            if not (isinstance(config, DirectoryConfig) and config.is_from_handle) and not client.write_refusal:
                backend.start_soon(offer_deployment, backend, config, directory)
            yield backend


async def release_directory(config: Config) -> None:
    """Ask the background process that serves a shared data directory to exit, and wait until it has exited.

    If other clients still use that process, return at once.

    Raises:
        StorageError: *config* has restore on start, and the final backup failed.
    """
    seconds = RELEASE_TIMEOUT_S + (FINAL_BACKUP_TIMEOUT_S if config.backup_dir or config.backup_url else 0)
    reply = b""
    with trio.move_on_after(seconds, shield=True) as waiting, suppress(HutonError, OSError):
        connection = SharedDirectory(config.data_dir).connect(RELEASE_FILE)
        if connection is not None:
            with trio.socket.from_stdlib_socket(connection) as request:
                while part := await request.recv(1024):
                    reply += part
    failure = reply.decode(errors="replace")
    if waiting.cancelled_caught and restores_on_start(config) and not failure:
        failure = f"the final backup has not finished within {seconds:g} seconds: see {config.data_dir / LOG_FILE}"
    if failure:
        log.error("%s", failure)  # At the interpreter's exit, no caller receives the error.
        if restores_on_start(config):
            raise StorageError(failure)


@asynccontextmanager
async def open_cluster(cluster: ClientConfig) -> AsyncIterator[RpcBackend]:
    """Connect to a member of *cluster*.

    Raises:
        HutonError: as ``huton.connect``.
    """
    check_trio("huton.connect")
    client, blocking_client = make_clients(cluster, system_network(), system_clock())
    async with run_backend(client, blocking_client, None) as backend:
        yield backend


async def _release_replaced_files(mapped_reader: MappedReader) -> NoReturn:
    while True:
        await trio.sleep(REPLACED_FILES_POLL_S)
        mapped_reader.release_replaced()


def _warn_of_rollback() -> None:
    log.warning("%s: this client's locks and jobs are lost, and its watches start again", ROLLED_BACK_MESSAGE)


@asynccontextmanager
async def run_backend(
    client: RpcClient, blocking_client: BlockingClient, mapped_reader: MappedReader | None
) -> AsyncIterator[RpcBackend]:
    """Keep the async and the blocking RPC client connected during the block, then release this process's locks."""
    errors: list[BaseException] = []
    try:
        async with trio.open_nursery() as nursery:
            try:
                await nursery.start(client.run)
                if mapped_reader is not None:
                    nursery.start_soon(_release_replaced_files, mapped_reader)
                thread_writer = ThreadWriter(client, blocking_client.open_link, nursery, system_clock())
                connection = RpcConnection(client, blocking_client, nursery, mapped_reader, thread_writer)
                client.calls.on_rollback.extend((_warn_of_rollback, connection.held_leases.revoke_all))
                try:
                    yield RpcBackend(connection)
                finally:
                    await connection.held_leases.release_all(lambda: client.is_connected)
            except BaseException as error:
                errors.append(error)
                raise
            finally:
                nursery.cancel_scope.cancel()
                if mapped_reader is not None:
                    mapped_reader.close()
                blocking_client.close()
    except BaseExceptionGroup as group:
        # Unwrap the error of the block or of the startup from the nursery's exception group.
        if group.split(trio.Cancelled)[1] is None or not errors:
            raise
        raise errors[0] from errors[0].__cause__
