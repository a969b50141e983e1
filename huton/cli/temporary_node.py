"""The process that serves a closed data directory to the ``huton`` command; see ``client/closed_directory.py``.

It opens no port and keeps the data version. It exits when its command has ended, when it is idle, and when a program
wants the directory. Because it is a separate process, a suspended command cannot keep a program waiting.

The arguments are the directory and the descriptor from ``borrow``; without a descriptor, it borrows the directory
itself. It prints an error, or an empty line once ready.
"""

from __future__ import annotations

import logging
import os
import sys
from contextlib import closing, suppress
from math import inf
from pathlib import Path
from typing import Final, NoReturn

import attrs
import trio

from huton._api.node import Node
from huton._lmdb.borrowing import adopt_loan, borrow, is_loan_current, is_wanted
from huton._runtime.backend.local import LocalBackend
from huton._runtime.backend.monitoring.status import MemberReport
from huton._runtime.backend.monitoring.status_builder import build_member_reports
from huton._runtime.backend.remote.handlers import serve_inspection_socket
from huton._runtime.backend.remote.read_only import READERS_SUFFIX
from huton._runtime.backend.server_context import ServerContext
from huton._runtime.eventloop.env import Env
from huton._runtime.node.adoption import open_storage
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.recovery.startup import verify_state
from huton._runtime.node.stopped_member import StoppedMember
from huton._runtime.node.system import accept_with_retry, stream_from_socket, system_env
from huton._runtime.shared.directory import inspection_socket_location
from huton._server.http.auth import AccessPolicy
from huton._server.http.server import serve_stream
from huton._server.process_tuning import exit_at_once, tune_interpreter
from huton._util.exception_groups import leaves
from huton._util.settings_table import SETTINGS
from huton._util.system.files import remove_file
from huton._util.system.local_sockets import for_trio
from huton._util.system.processes import is_pipe_closed
from huton.cli.client.closed_directory import READ_ONLY, SOCKET_SUFFIX, WRITABLE
from huton.config import NO_ADDRESS, Config, make_directory_config, parse_address
from huton.core.peers import AddressBook
from huton.core.storage.interface import Storage
from huton.errors import AdminRequestRefused, DirectoryLocked, HutonError, StorageError

POLL_INTERVAL_S: Final = 0.02

READY_TIMEOUT_S: Final = 30.0
"""How long the node may take to apply its log. After that, requests report why it is not ready."""

REQUEST_TIMEOUT_S: Final = 12.0
"""Slightly less than the command waits. There is no other member to try."""

IDLE_TIMEOUT_S: Final = 10.0
"""How long the process keeps the directory without a request. The next request starts another process."""

DRAIN_TIMEOUT_S: Final = 2.0
"""How long requests may continue once a program wants the directory."""

LOG_BYTES: Final = 1 << 18
"""About how much log the node leaves behind. The program's quota is not known here, and may be small."""


def main() -> None:
    path = Path(sys.argv[1])
    loan = int(sys.argv[2]) if sys.argv[2:] else borrow(path)
    if loan is None:
        return
    logging.disable()
    tune_interpreter()
    adopt_loan(path)
    try:
        trio.run(_run, path, loan)
    except DirectoryLocked:
        pass  # A program was faster, and the command will use its node.
    except Exception as error:
        cause = leaves(error)[0]  # The error of a request comes in a group.
        is_expected = isinstance(cause, HutonError | OSError)
        _report(str(cause) if is_expected else f"the temporary node for {path} failed with {error!r}")
    exit_at_once()


def _report(line: str) -> None:
    with suppress(OSError):
        os.write(sys.stdout.fileno(), os.fsencode(line) + b"\n")


async def _run(path: Path, loan: int) -> None:
    if _must_return(path, loan):
        return
    config = _make_config(path)
    env = system_env(config, may_block=True)
    with closing(open_storage(config, env, env.random.randbytes(16))) as storage:
        node = _make_node(config, env, storage)
        await verify_state(env, storage)
        node.is_state_verified = True
        backend = _Backend(node)
        async with backend.run([]):
            await _Server(backend, path, loan).run()


def _make_config(path: Path) -> Config:
    """Return settings that suit any directory. Those of its program are not stored."""
    stored_bytes = sum(file.stat().st_size for file in path.glob("state.*/*"))
    settings = {
        "shared": False,
        "request_timeout": REQUEST_TIMEOUT_S,
        "map_size_bytes": max(make_directory_config(path, {}).map_size_bytes, 2 * stored_bytes),
        "max_value_bytes": SETTINGS["max_value_bytes"].cap,
        "checkpoint_bytes": LOG_BYTES,
        "log_bytes_kept": LOG_BYTES,
    }
    return make_directory_config(path, settings)


def _make_node(config: Config, env: Env, storage: Storage) -> LocalNode:
    if storage.cluster_info is None:
        raise StorageError(f"{config.data_dir} belongs to no cluster yet and contains no data")
    config = attrs.evolve(config, name=storage.identity.name, pause_time_while_down=not storage.clock)
    log = storage.recover()
    configuration = log.configurations[-1][1] if log.configurations else log.snapshot.configuration
    members = {each.id: each.address for each in configuration.members + AddressBook.decode(storage.peers).members()}
    # With its last address, the node has no change of address to record.
    address = members.pop(storage.identity.node_id, "")
    kind = StoppedMember if members else LocalNode
    node = kind(config, env, storage, parse_address(address) if address else NO_ADDRESS)
    node.version_hold.pin(0)
    return node


def _must_return(path: Path, loan: int) -> bool:
    """Return whether a program wants the directory, or the directory is no longer at *path*."""
    try:
        return is_wanted(path) or not is_loan_current(path, loan)
    except OSError, StorageError:
        return True


class _Backend(LocalBackend):
    async def report(self) -> dict[str, MemberReport]:
        return build_member_reports(await self.core.members.query_progress()) if self.status().leader else {}

    async def membership(self) -> NoReturn:
        raise AdminRequestRefused(
            "only a running node can change the members or the leader: start its program or agent"
        )


class _Server:
    """Serves HTTP to all commands that use the directory, and RPC to read-only programs, which do not keep it open."""

    def __init__(self, backend: LocalBackend, path: Path, loan: int) -> None:
        self._backend, self._path, self._loan = backend, path, loan
        self._is_read_only = isinstance(backend.core, StoppedMember)
        self._clients = 0
        self._idle_since = inf

    async def run(self) -> None:
        running = self._backend.server_context(Node(self._backend))
        mode = "read-only" if self._is_read_only else "writable"
        context = attrs.evolve(running, status_details=lambda: attrs.evolve(running.status_details(), closed=mode))
        self._backend.start_soon(context.metrics_history.run)
        async with trio.open_nursery() as requests:
            async with trio.open_nursery() as accepting:
                accepting.start_soon(self._accept, context, requests)
                while not (self._is_unused() or _must_return(self._path, self._loan)):  # noqa: ASYNC110  # file locks
                    await trio.sleep(POLL_INTERVAL_S)
                accepting.cancel_scope.cancel()
            requests.cancel_scope.deadline = trio.current_time() + DRAIN_TIMEOUT_S

    def _is_unused(self) -> bool:
        has_command_ended = is_pipe_closed(sys.stdin.fileno())
        return not self._clients and (has_command_ended or trio.current_time() - self._idle_since > IDLE_TIMEOUT_S)

    async def _accept(self, context: ServerContext, requests: trio.Nursery) -> None:
        directory, name = inspection_socket_location(self._path)
        try:
            with for_trio(directory.listen(name + SOCKET_SUFFIX)) as listening:
                with trio.move_on_after(READY_TIMEOUT_S):
                    await self._backend.wait_ready()
                self._idle_since = trio.current_time()
                if not self._is_read_only:  # Programs must not get the stale data of a stopped member.
                    self._backend.core.start_soon(serve_inspection_socket, self._backend, context.admin, READERS_SUFFIX)
                _report("")
                while True:
                    requests.start_soon(self._serve, context, stream_from_socket(await accept_with_retry(listening)))
                    self._clients += 1
        finally:
            remove_file(directory.path / (name + SOCKET_SUFFIX))

    async def _serve(self, context: ServerContext, stream: trio.abc.Stream) -> None:
        try:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await stream.send_all(READ_ONLY if self._is_read_only else WRITABLE)
                await serve_stream(context, self._backend.core.env, stream, AccessPolicy(None, None))
        finally:
            self._clients -= 1
            self._idle_since = trio.current_time()
            await trio.aclose_forcefully(stream)
