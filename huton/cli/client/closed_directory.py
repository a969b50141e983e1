"""A client for a data directory that may be closed.

Each request goes to the node that has the directory open. If there is none, the client borrows the directory
(``huton._lmdb.borrowing``) and starts a temporary node (``huton.cli.temporary_node``), which other commands share.
A ``get`` needs no node if the directory was closed cleanly (``huton._lmdb.mapped.closed``).
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from http.client import IncompleteRead
from pathlib import Path
from typing import Final

import attrs
import click

from huton._lmdb.borrowing import borrow
from huton._lmdb.mapped.closed import load_closed_state
from huton._lmdb.markers import FORMAT_FILE
from huton._util.declined import DECLINED
from huton._util.system import IS_WINDOWS
from huton._util.system.processes import Process
from huton._util.text import escape_controls
from huton.cli.client.http_client import NotSent, Response, Unreachable
from huton.cli.client.local_node import LocalNodeClient, NotRunning, connect_inspection, connect_through_proc
from huton.core.kv.limits import BUCKET_NAME_BYTES_MAX, KEY_BYTES_MAX
from huton.errors import OutcomeUnknown, StorageError

SOCKET_SUFFIX: Final = "-closed"
"""Distinguishes a temporary node's socket from the inspection socket, which shows that a program is running."""

WRITABLE: Final = b"w"
READ_ONLY: Final = b"r"
"""The byte with which a temporary node accepts a connection. HTTP follows."""

NODE_CODE: Final = "import gc; gc.disable(); from huton.cli.temporary_node import main; main()"

RETRY_DELAY_S: Final = 0.02

EXIT_TIMEOUT_S: Final = 5.0
"""How long a finished command waits for its temporary node, which may still be serving another command."""


class _TemporaryNode:
    """Starts and reaches the temporary node of a directory. Thread-safe.

    Attributes:
        mode: what the node last answered; empty if this command has used no temporary node.
    """

    def __init__(self) -> None:
        self.mode = b""
        self._process: subprocess.Popen[bytes] | None = None
        self._lock = threading.RLock()

    def connect(self, path: Path, timeout: float) -> socket.socket | None:
        connection = connect_inspection(path, SOCKET_SUFFIX)
        with suppress(OSError):
            connection = connection or connect_through_proc(path, SOCKET_SUFFIX)
        if connection is None:
            return None
        mode = b""
        with suppress(OSError):
            connection.settimeout(timeout)
            mode = connection.recv(1)
        if not mode:
            connection.close()
            return None
        if mode == READ_ONLY != self.mode:
            warning = (
                f"Warning: {path} belongs to a stopped member of a larger cluster. Its data is read-only and may be "
                "stale: it lacks later writes, and its last writes may never have been committed."
            )
            click.echo(escape_controls(warning), err=True)
        self.mode = mode
        return connection

    def start(self, path: Path) -> bool:
        """Start the node and wait for it. Return False if another process has the directory."""
        with (path / FORMAT_FILE).open("rb") as file:
            if not file.read(20).startswith(b"huton-data "):
                raise NotSent(f"{path} is not a huton data directory, or its file {FORMAT_FILE!r} is damaged")
        with self._lock:
            if (loan := borrow(path)) is None:
                return False
            loans = [loan]
            if IS_WINDOWS:  # A child cannot inherit this lock, so it takes its own.
                os.close(loans.pop())
            try:
                self.stop()
                process = self._process = Process(
                    [sys.executable, "-P", "-c", NODE_CODE, str(path.absolute()), *map(str, loans)],
                    "daemon",
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.DEVNULL,
                    handles=loans,
                    env={**os.environ, "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))},
                )
            finally:
                for loan in loans:
                    os.close(loan)
            assert process.stdout is not None
            line = process.stdout.readline()
            if line.strip():
                raise NotSent(escape_controls(os.fsdecode(line.strip())))
            if not line and process.wait():
                raise NotSent(f"the temporary node for {path} exited with status {process.returncode}")
            return True

    def read_failure(self) -> str:
        """Wait for this command's node, which has failed a request, and return the error that ended it, if any."""
        with self._lock:
            process = self._process
            if process is None or process.stdout is None or not _wait_for_exit(process):
                return ""
            return escape_controls(os.fsdecode(process.stdout.read().strip()))

    def stop(self) -> None:
        with self._lock:
            process, self._process = self._process, None
        if process is not None and process.stdin is not None and process.stdout is not None:
            process.stdin.close()
            process.stdout.close()
            _wait_for_exit(process)


def _wait_for_exit(process: subprocess.Popen[bytes]) -> bool:
    waiter = threading.Thread(target=process.wait, daemon=True)
    waiter.start()
    waiter.join(EXIT_TIMEOUT_S)
    return not waiter.is_alive()


@attrs.frozen
class DirectoryClient(LocalNodeClient):
    """A client for the data directory *path*, whether or not a node has it open. Call ``close`` at the end."""

    _temporary: _TemporaryNode = attrs.field(factory=_TemporaryNode)

    @property
    def found_closed(self) -> bool:
        return bool(self._temporary.mode)

    def get(self, bucket: str, key: bytes) -> bytes | None:
        name = bucket.encode() if bucket.isprintable() else b""
        is_valid = 0 < len(name) <= BUCKET_NAME_BYTES_MAX and 0 < len(key) <= KEY_BYTES_MAX
        state = load_closed_state(self.path) if is_valid else None
        value = DECLINED if state is None else state.try_get(name, key)
        return super().get(bucket, key) if value is DECLINED else value

    def running_only(self) -> LocalNodeClient:
        return LocalNodeClient(self.path, timeout=self.timeout)

    def close(self) -> None:
        self._temporary.stop()

    def _request_once(self, method: str, target: str, body: bytes | None) -> Response:
        may_retry = True
        while True:
            try:
                return super()._request_once(method, target, body)
            except (Unreachable, OutcomeUnknown) as error:
                is_reply = isinstance(error, OutcomeUnknown) and error.__cause__ is None  # The node may be stopping.
                if not (is_reply or isinstance(error.__cause__, ConnectionError | IncompleteRead)):
                    raise
                if failure := self._temporary.read_failure():
                    raise type(error)(f"the node for {self.path} has stopped: {failure}") from None
                if not may_retry or isinstance(error, OutcomeUnknown):
                    raise
            may_retry = False  # The node has closed the directory during the request, and nothing was written.

    def open_http_socket(self) -> socket.socket:
        deadline = time.monotonic() + self.timeout
        while True:
            is_last_try = time.monotonic() > deadline
            with suppress(NotRunning):
                return super().open_http_socket()
            try:
                if connection := self._temporary.connect(self.path, self.timeout):
                    return connection
                if is_last_try:
                    raise NotSent(f"{self.path} is in use by a process that does not answer; is it in a container?")
                if not self._temporary.start(self.path):
                    time.sleep(RETRY_DELAY_S)
            except StorageError as error:
                raise NotSent(str(error)) from error
            except OSError as error:
                raise NotSent(f"{error.filename or self.path}: {error.strerror or error}") from error
