"""Run the background tasks of a connection to a node in another process."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final, NoReturn

import trio

from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.backend.remote.connection import RpcConnection
from huton._runtime.eventloop.background import run_in_background
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.node.system import system_clock
from huton._runtime.rpc.blocking_client import BlockingClient
from huton._runtime.rpc.client import RpcClient
from huton._runtime.rpc.client_protocol import ROLLED_BACK_MESSAGE
from huton._runtime.rpc.mapped_reader import MappedReader
from huton._runtime.rpc.thread_writes import ThreadWriter
from huton._util.exception_groups import leaves
from huton._util.system.loggers import get_logger
from huton.errors import HutonError

log: Final = get_logger("huton.node")

FILES_POLL_S: Final = 2.0
"""How often a client repeats the node's new warnings, and frees the disk space of files that the node has replaced."""

STATUS_TIMEOUT_S: Final = 0.25
"""How long a closing client waits to learn whether its member has regained contact with the cluster."""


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

    async def run(task_status: trio.TaskStatus[ProtectedNursery]) -> None:
        async with ProtectedNursery() as nursery:
            if mapped_reader is not None:
                nursery.start_soon(_poll_files, mapped_reader, repeat_log)
            await nursery.start(client.run)
            task_status.started(nursery)

    try:
        async with run_in_background(run) as nursery:
            thread_writer = ThreadWriter(client, blocking_client.open_link, nursery, system_clock())
            connection = RpcConnection(client, blocking_client, nursery, mapped_reader, thread_writer)
            client.calls.on_rollback.extend((_warn_of_rollback, connection.held_leases.revoke_all))
            backend = RpcBackend(connection)
            try:
                yield backend
            finally:
                await _release_leases(backend)
    except BaseException as error:
        if client.failure is None or any(isinstance(each, KeyboardInterrupt) for each in leaves(error)):
            raise
        raise client.failure from None  # The calls that it has ended may have failed too.
    finally:
        if mapped_reader is not None:
            mapped_reader.close()
        blocking_client.close()


async def _release_leases(backend: RpcBackend) -> None:
    """Release this process's locks and jobs. Like an embedded node, do not wait for a cluster without a leader."""
    client = backend.connection.client
    if client.is_connected and not client.in_contact:
        # That status may be outdated. The member sends a new one before it replies.
        with trio.move_on_after(STATUS_TIMEOUT_S, shield=True), suppress(HutonError, trio.ClosedResourceError):
            await client.call_node("status", b"")
    await backend.held_leases.release_all(lambda: client.in_contact)
