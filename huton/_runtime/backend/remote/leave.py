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

FAILURE_PREFIX: Final = "the final backup failed, so the last writes may be only in the data directory: "


async def release_directory(config: Config) -> None:
    """Ask the background process that serves a shared data directory to exit, and wait until it has exited.

    If other clients still use that process, return at once.

    Raises:
        StorageError: *config* has restore on start, and the final backup failed.
    """
    await leave_directory(config, SharedDirectory(config.data_dir), {}, release=True, flush=False, confirm=False)


async def leave_directory(
    config: Config, directory: SharedDirectory, running: Mapping[str, str], *, release: bool, flush: bool, confirm: bool
) -> None:
    """Release the directory. With *flush*, make a node that has restore on start and continues back up its writes.

    If that backup fails, only log an error, because the node still has the writes, and tries again.

    With *confirm* too, start a node for the backup if the last one has ended without confirming its own.
    """
    has_backups = config.backup_dir or config.backup_url or find_backup_target(running)
    seconds, failure, reason = RELEASE_TIMEOUT_S + (FINAL_BACKUP_TIMEOUT_S if has_backups else 0), "", ""
    continues, owner = False, directory.owner_pid()
    with trio.move_on_after(seconds, shield=True) as waiting:
        try:
            if release:
                failure = await _request(directory, RELEASE_FILE)  # The node has logged this failure.
            if continues := flush and not failure:
                reason, continues = await _flush(config, directory, owner, release=release, confirm=confirm)
        except (HutonError, OSError) as error:
            reason, continues = str(error) if flush else "", False
    if waiting.cancelled_caught and (restores_on_start(config) or running.get("restore") == ON_START):
        reason = f"it has not finished within {seconds:g} seconds: see {directory.path / LOG_FILE}"
    if reason:
        failure = FAILURE_PREFIX + reason.removeprefix(FAILURE_PREFIX)  # A node that exits sends the whole message.
        log.error("%s", failure)  # At the interpreter's exit, no caller receives the error.
    if failure and restores_on_start(config) and not continues:
        raise StorageError(failure)


async def _flush(
    config: Config, directory: SharedDirectory, first_owner: int | None, *, release: bool, confirm: bool
) -> tuple[str, bool]:
    """Return the reason for a failure or "", and whether a node may try again later.

    A node confirms the backup with its reply, or with ``saved_pid`` if it exits. Its socket remains in a handover or a
    crash. A missing socket proves nothing: the final backup may have failed, or a node may have lacked the setting.
    """
    has_launched, path = False, directory.path / STOPPING_FILE
    while not directory.is_agent_owned:
        if reply := await _request(directory, STOPPING_FILE, CLOSING_PREFACE):
            reason = reply.strip()
            # A new process has missed the first release. It replies only if it exits without a final backup.
            if release and (has_launched or reason) and await _request(directory, RELEASE_FILE):
                return reason or f"see {directory.path / LOG_FILE}", False
            return reason, True
        if not _is_listening(directory, STOPPING_FILE):
            if (saved := directory.saved_pid()) is not None and saved in (first_owner, directory.owner_pid()):
                break
            if not path.exists():
                if restores_on_start(config) and _is_listening(directory, SOCKET_FILE) and not path.exists():
                    message = "%s has no final backup, because its node continues without restore on start"
                    log.warning(message, directory.path)
                    break
                if not (confirm or has_launched):
                    break
                if directory.owner_pid() is None:  # A new node would create the directory again.
                    return f"{directory.path} is gone", False
            if restores_on_start(config):
                has_launched |= directory.ensure_process(config)
        await trio.sleep(FLUSH_RETRY_S)
    return "", False


def _is_listening(directory: SharedDirectory, name: str) -> bool:
    if (connection := directory.connect(name)) is not None:
        connection.close()
    return connection is not None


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
