"""A program's side of the handover of a shared node; see ``huton._runtime.shared.handover``."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

import trio

from huton._runtime.backend.remote.backend import RpcBackend
from huton._runtime.node.system import stream_from_socket
from huton._runtime.shared.config import describe_deployment
from huton._runtime.shared.deployments import SETTLE_S
from huton._runtime.shared.directory import HANDOVER_FILE, Role, SharedDirectory
from huton._runtime.shared.handover import MessageReader, Notice, Offer, encode_message
from huton._runtime.shared.legacy import REPLACEABLE_RPC_VERSION, find_legacy_group, inherit_settings
from huton.config import Config
from huton.errors import HutonError, RequestError

log: Final = logging.getLogger("huton.node")

RECONNECT_DELAY_S: Final = 0.25
"""The delay between attempts to reach the owner. It is far below ``SETTLE_S``, so a new owner hears of all programs."""


async def offer_deployment(backend: RpcBackend, config: Config, directory: SharedDirectory) -> None:
    """Tell each owner of *directory* this program's deployment, and start a successor when the owner asks for one."""
    client = backend.connection.client
    may_replace, replace_at = True, backend.clock.now() + SETTLE_S * 1e9
    while client.guard.is_open:
        # Calls report an unusable directory or node themselves.
        with suppress(HutonError, OSError, trio.BrokenResourceError):
            client.check_directory()
            if directory.is_agent_owned:
                return
            if (connection := directory.connect(HANDOVER_FILE)) is not None:
                async with stream_from_socket(trio.socket.from_stdlib_socket(connection)) as stream:
                    await _follow_owner(stream, config, directory)
            elif may_replace and client.is_connected and backend.clock.now() >= replace_at:
                may_replace = not await _replace_legacy_owner(backend, config, directory)
        await trio.sleep(RECONNECT_DELAY_S)


async def _follow_owner(stream: trio.abc.Stream, config: Config, directory: SharedDirectory) -> None:
    await stream.send_all(encode_message(Offer(describe_deployment(config, directory.installation))))
    reader = MessageReader(stream)
    while (notice := await reader.receive(Notice)) is not None:
        if notice.error:
            _log_failure(directory, notice.error)
            continue
        try:
            directory.launch_successor(config, Role.SUCCESSOR)
        except (HutonError, OSError) as error:
            _log_failure(directory, error)


async def _replace_legacy_owner(backend: RpcBackend, config: Config, directory: SharedDirectory) -> bool:
    """Try to replace a node process that knows no handover. Return False if the attempt should be repeated."""
    try:
        running = await backend.settings()
        if (handover := directory.connect(HANDOVER_FILE)) is not None:
            handover.close()  # Another program has replaced it meanwhile.
            return False
        if backend.connection.client.welcome.version >= REPLACEABLE_RPC_VERSION and find_legacy_group(directory):
            return directory.launch_successor(inherit_settings(config, running), Role.LEGACY_SUCCESSOR)
        _log_failure(directory, "this program cannot stop its older process: close all programs once")
    except RequestError:
        return False
    except HutonError as error:
        _log_failure(directory, error)
    return True


def _log_failure(directory: SharedDirectory, reason: object) -> None:
    log.error("the shared node in %s keeps its previous code and settings: %s", directory.path, reason)
