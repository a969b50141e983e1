"""Run the background tasks of a connection to a node in another process."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, NoReturn

import trio

from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.backend.remote.connection import RpcConnection
from huton._runtime.node.system import system_clock
from huton._runtime.rpc.blocking_client import BlockingClient
from huton._runtime.rpc.client import RpcClient
from huton._runtime.rpc.client_protocol import ROLLED_BACK_MESSAGE
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._runtime.rpc.thread_writes import ThreadWriter
from huton._util.system.loggers import get_logger

log: Final = get_logger("huton.node")

FILES_POLL_S: Final = 2.0
"""How often a client repeats the node's new warnings, and frees the disk space of files that the node has replaced."""


async def _poll_files(mapped_reader: MappedReader, repeat_log: Callable[[], None]) -> NoReturn:
    while True:
        await trio.sleep(FILES_POLL_S)
        mapped_reader.release_replaced()
        repeat_log()


def _warn_of_rollback() -> None:
    log.warning("%s: this client's locks and jobs are lost, and its watches start again", ROLLED_BACK_MESSAGE)


@asynccontextmanager
async def run_backend(
    client: RpcClient,
    blocking_client: BlockingClient,
    mapped_reader: MappedReader | None,
    repeat_log: Callable[[], None] = lambda: None,
) -> AsyncIterator[RpcBackend]:
    """Keep the async and the blocking RPC client connected during the block, then release this process's locks."""
    errors: list[BaseException] = []
    try:
        async with trio.open_nursery() as nursery:
            try:
                if mapped_reader is not None:
                    nursery.start_soon(_poll_files, mapped_reader, repeat_log)
                await nursery.start(client.run)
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
        if client.failure is not None:
            raise client.failure from None
        # Unwrap the error of the block or of the startup from the nursery's exception group.
        if group.split(trio.Cancelled)[1] is None or not errors:
            raise
        raise errors[0] from errors[0].__cause__
