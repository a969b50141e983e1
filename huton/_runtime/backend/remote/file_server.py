"""Serve a closed data directory to this process's read-only clients, until a program wants to write to it.

A client then reconnects to that program's node, as it would after a restart. The server has a thread of its own,
because some calls of a client block its event loop.
"""

from __future__ import annotations

import os
import socket  # noqa: TID251  # never simulated
import threading  # noqa: TID251  # never simulated
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import Final

import trio

from huton._lmdb.borrowing import is_wanted
from huton._lmdb.markers import DirectoryIdentity
from huton._runtime.backend.local import LocalBackend
from huton._runtime.backend.monitoring.status import MemberReport
from huton._runtime.backend.remote.handlers import serve_rpc_client
from huton._runtime.backend.server_context import NodeAdmin
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.ticker import IDLE_TICK_NS, sleep_aligned
from huton._runtime.node.read_only import ReadOnlyNode, load_read_only_node
from huton._runtime.node.system import stream_from_socket, system_env
from huton._util.declined import DECLINED, Declined
from huton._util.fork_safety import close_in_children, release_in_children
from huton._util.system.forks import hold_during_forks
from huton._util.system.hosted_trio import run_trio
from huton.config import Config
from huton.core.kv.keyspace import get_value
from huton.errors import DirectoryLocked, HutonError, StorageError

POLL_INTERVAL_NS: Final = IDLE_TICK_NS // 2
"""How often the server checks whether a program wants the directory."""

CONFIRMATIONS: Final = 3
CONFIRM_DELAY_S_MAX: Final = 0.01
"""Another reader's check looks like such a program for a moment, so the server repeats it after random delays."""

_opening: Final = threading.RLock()
"""Held while a server opens its files. A fork waits for that, because its child could not close them."""

hold_during_forks(_opening)


class _Backend(LocalBackend):
    async def report(self) -> dict[str, MemberReport]:
        return {}  # Only a leader has reports.


class FileServer:
    """Serves the directory of *config* once, in a new thread, and then closes *loan* from ``borrow_for_reading``.

    Attributes:
        is_running: false once the files are closed.
        error: why the directory could not be served.
    """

    def __init__(self, config: Config, loan: int, make_admin: Callable[[LocalBackend], NodeAdmin]) -> None:
        self.is_running = True
        self.error: HutonError | None = None
        self._config, self._loan, self._make_admin = config, loan, make_admin
        self._node: ReadOnlyNode | None = None
        self._admin: NodeAdmin
        self._token: trio.lowlevel.TrioToken
        self._nursery: ProtectedNursery
        self._is_stopping = False
        release_in_children(self)
        try:
            threading.Thread(target=self._run_thread, name="huton-read-only", daemon=True).start()
        except RuntimeError as error:
            self.close_handles()
            raise StorageError(f"cannot start a thread to read {config.data_dir}: {error}") from error

    def connect(self) -> socket.socket | None:
        """Return a new RPC connection, or None unless the server is ready."""
        if self._node is None:
            return None
        client_end, server_end = socket.socketpair()
        close_in_children(server_end)
        try:
            self._token.run_sync_soon(self._accept, server_end)
        except trio.RunFinishedError:
            server_end.close()
        return client_end

    def try_get(self, bucket: bytes, key: bytes) -> bytes | Declined | None:
        """Read *key* in the calling thread. Return ``DECLINED`` if the caller must send a request."""
        if (node := self._node) is None or not node.guard.is_open:
            return DECLINED
        try:
            node.advance_time()
            return get_value(node.single_key_reader(), bucket, key)
        except HutonError:
            return DECLINED

    def stop(self) -> None:
        """Start to close the connections and the files."""
        self._is_stopping = True
        if self._node is not None:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self._nursery.cancel_scope.cancel)

    def close_handles(self) -> None:
        """Return the loan. A forked child, which lacks the thread, calls this too."""
        loan, self._loan, self._node = self._loan, -1, None
        if loan >= 0:
            os.close(loan)
        self.is_running = False

    def _run_thread(self) -> None:
        try:
            run_trio(self._run)
        except DirectoryLocked:
            pass  # A program was faster, and the clients will use its node.
        except HutonError as error:
            self.error = error
        except OSError as error:
            self.error = StorageError(f"{error.filename or self._config.data_dir}: {error.strerror or error}")
        except Exception as error:
            self.error = StorageError(f"reading {self._config.data_dir} failed with {error!r}")
        finally:
            self.close_handles()

    async def _run(self) -> None:
        with ExitStack() as opening, closing(DirectoryIdentity(self._config.data_dir)) as identity:
            opening.enter_context(_opening)
            identity.remember(keep_open=True)
            async with load_read_only_node(self._config, system_env(self._config)) as node:
                opening.close()
                backend = _Backend(node)
                async with backend.run([]), ProtectedNursery() as self._nursery:
                    self._admin, self._token = self._make_admin(backend), trio.lowlevel.current_trio_token()
                    self._node = node
                    while not (self._is_stopping or identity.describe_loss() or await self._is_wanted(node)):
                        await sleep_aligned(node.env.clock, POLL_INTERVAL_NS)
                        node.sweep()
                    self._nursery.cancel_scope.cancel()

    async def _is_wanted(self, node: ReadOnlyNode) -> bool:
        for _ in range(CONFIRMATIONS):
            if not is_wanted(self._config.data_dir):
                return False
            await trio.sleep(node.env.random.uniform(0, CONFIRM_DELAY_S_MAX))
        return True

    def _accept(self, connection: socket.socket) -> None:
        if self._node is None or self._nursery.cancel_scope.cancel_called:
            connection.close()
        else:
            stream = stream_from_socket(trio.socket.from_stdlib_socket(connection))
            self._nursery.start_soon(self._serve, self._node, stream)

    async def _serve(self, node: ReadOnlyNode, stream: trio.abc.Stream) -> None:
        try:
            await serve_rpc_client(node, self._admin, stream)
        except* trio.BrokenResourceError, trio.ClosedResourceError:
            pass
        finally:
            await trio.aclose_forcefully(stream)
