"""How a program leaves a shared data directory: it releases the node's process, and waits for a final backup."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import trio

from huton._runtime.shared.deployments import ON_START, find_backup_target
from huton._runtime.shared.directory import (
    CLOSING_PREFACE,
    LOG_FILE,
    RELEASE_FILE,
    SOCKET_FILE,
    STOPPING_FILE,
    SharedDirectory,
)
from huton._util.settings_table import FINAL_BACKUP_TIMEOUT_S
from huton._util.system.loggers import get_logger
from huton._util.system.signals import without_sigpipe
from huton.config import Config, restores_on_start
from huton.errors import HutonError, StorageError

log: Final = get_logger("huton.node")

RELEASE_TIMEOUT_S: Final = 4.0
"""How long the last client waits for the node's process to exit. The process then finishes closing by itself."""

FLUSH_RETRY_S: Final = 0.05


async def release_directory(config: Config) -> None:
    """Ask the background process that serves a shared data directory to exit, and wait until it has exited.

    If other clients still use that process, return at once.

    Raises:
        StorageError: *config* has restore on start, and the final backup failed.
    """
    await leave_directory(config, SharedDirectory(config.data_dir), {}, release=True, flush=False)


async def leave_directory(
    config: Config, directory: SharedDirectory, running: Mapping[str, str], *, release: bool, flush: bool
) -> None:
    """Release the directory. With *flush*, make a node that has restore on start and continues back up its writes.

    If that backup fails, only log an error, because the node still has the writes, and tries again.
    """
    has_backups = config.backup_dir or config.backup_url or find_backup_target(running)
    seconds, failure, reason = RELEASE_TIMEOUT_S + (FINAL_BACKUP_TIMEOUT_S if has_backups else 0), "", ""
    continues = False
    with trio.move_on_after(seconds, shield=True) as waiting, suppress(HutonError, OSError):
        if release:
            failure = await _request(directory, RELEASE_FILE)  # The node has logged this failure.
        if continues := flush and not failure and not directory.is_agent_owned:
            reason, continues = await _flush(config, directory, release=release)
    if waiting.cancelled_caught and (restores_on_start(config) or running.get("restore") == ON_START):
        reason = f"it has not finished within {seconds:g} seconds: see {directory.path / LOG_FILE}"
    if reason:
        failure = f"the final backup failed, so the last writes may be only in the data directory: {reason}"
        log.error("%s", failure)  # At the interpreter's exit, no caller receives the error.
    if failure and restores_on_start(config) and not continues:
        raise StorageError(failure)


async def _flush(config: Config, directory: SharedDirectory, *, release: bool) -> tuple[str, bool]:
    """Return the reason for a failure or "", and whether the node can try again later.

    The socket remains in a handover or a crash, but not after an exit.
    """
    has_crashed, path = False, directory.path / STOPPING_FILE
    while path.exists():
        if reply := await _request(directory, STOPPING_FILE, CLOSING_PREFACE):
            reason = reply.strip()
            # After a crash, this node has missed the first release. It replies only if it exits without a final backup.
            if release and (has_crashed or reason) and await _request(directory, RELEASE_FILE):
                return reason or f"see {directory.path / LOG_FILE}", False
            return reason, True
        if (connection := directory.connect(STOPPING_FILE)) is not None:
            connection.close()
        elif path.exists() and restores_on_start(config):  # The standby may have been killed too.
            try:
                has_crashed |= directory.ensure_process(config)
            except HutonError as error:
                return str(error), False
        await trio.sleep(FLUSH_RETRY_S)
    if has_crashed:
        return f"the node has crashed, and did not start again: see {directory.path / LOG_FILE}", False
    if restores_on_start(config) and (directory.path / SOCKET_FILE).exists():
        log.warning("%s has no final backup, because its node continues without restore on start", directory.path)
    return "", False


async def _request(directory: SharedDirectory, name: str, preface: bytes = b"") -> str:
    """Connect to the socket *name*, and return what arrives until the end of a line or of the connection."""
    reply = b""
    if (connection := directory.connect(name)) is not None:
        if preface:
            with suppress(OSError), without_sigpipe():
                connection.send(preface)
        with trio.socket.from_stdlib_socket(connection) as request, suppress(OSError):
            while not reply.endswith(b"\n") and (part := await request.recv(1024)):
                reply += part
    return reply.decode(errors="replace")
