"""The background process that runs the node of a shared data directory; see ``huton.rpc.shared_directory``.

The first client that needs the node starts this process. If another process is already running the node, this process
waits to take over. It exits a few seconds after its last client disconnects. The last client can also ask it to exit at
once, and a client created by ``huton.open`` does so when it closes.

After SIGTERM, the process keeps running until no client is left, and then exits at once. A service manager may signal
all processes at the same time, and the clients need the node until they have exited.
"""

from __future__ import annotations

import gc
import logging
import os
import select
import signal
import subprocess
import sys
from contextlib import suppress
from typing import Final

import attrs
import trio

from huton.api.node import Node, serve_shared_stream
from huton.api.open import open_node
from huton.base.text import EscapingFormatter
from huton.config import Config
from huton.errors import ConfigError, DirectoryLocked, HutonError, RemoteError
from huton.node.system import accept_with_retry, stream_from_socket, system_env
from huton.rpc.shared_config import decode_settings
from huton.rpc.shared_directory import LOG_FILE, RELEASE_FILE, SOCKET_FILE, SharedDirectory
from huton.server.agent import GC_THRESHOLDS, GIL_SWITCH_INTERVAL_S
from huton.wire.rpc import ClientKeepAlive, ClientRefusal, encode_client_frame

__all__ = ["main"]

log = logging.getLogger("huton.owner")

IDLE_TIMEOUT_S: Final = 5.0
"""How long the process keeps running without a connected client."""

POLL_INTERVAL_S: Final = 0.25
"""How often the process checks that clients are connected and that a standby process is ready to replace it."""

KEEP_ALIVE_INTERVAL_S: Final = 1.0
"""How often clients get a keep-alive while the node is opening."""

REFUSAL_PERIOD_S: Final = 1.0
"""How long the process reports a startup error to clients before it exits."""

DRAIN_TIMEOUT_S: Final = 0.5
"""How long a process that was asked to exit keeps handling the last requests of clients that have disconnected."""

DRAIN_POLL_S: Final = 0.002

RETRY_DELAY_S: Final = 0.05
"""The delay between attempts to open the node while the process that previously owned its directory is exiting."""


def main() -> None:
    """Read the settings from stdin, wait until this process owns the shared data directory, and then run its node."""
    config, lock = decode_settings(sys.stdin.buffer.read())
    handler = logging.StreamHandler()
    handler.setFormatter(EscapingFormatter(f"%(asctime)s {os.getpid()} %(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(handlers=[handler], level=logging.INFO)
    logging.getLogger("huton").setLevel(logging.WARNING)
    log.setLevel(logging.INFO)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    directory = SharedDirectory(config.data_dir)
    directory.become_owner()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    sys.setswitchinterval(GIL_SWITCH_INTERVAL_S)
    trio.run(_SharedNodeProcess(config, directory, lock).run)


class _SharedNodeProcess:
    """Runs the node of a shared data directory, and serves the client processes that connect to it.

    Args:
        lock: the descriptor of the file lock that reserves the role of standby, the process that will run the node
            next. This process passes the lock on to the standby that it starts.
    """

    def __init__(self, config: Config, directory: SharedDirectory, lock: int) -> None:
        self._config = config
        self._directory = directory
        self._standby_lock: int | None = lock
        self._standby: subprocess.Popen[bytes] | None = None
        self._node: Node | None = None
        # Set once the node has opened or has failed to open.
        self._startup_done = trio.Event()
        self._startup_error: HutonError | None = None
        self._clients: list[trio.socket.SocketType] = []
        self._idle_since = 0.0
        self._shutdown_requested = False
        self._shutdown = trio.Event()

    async def run(self) -> None:
        """Serve clients until the node is no longer needed."""
        self._idle_since = trio.current_time()
        listening = trio.socket.from_stdlib_socket(self._directory.listen())
        releases = trio.socket.from_stdlib_socket(self._directory.listen(RELEASE_FILE))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._handle_signals)
            nursery.start_soon(self._accept_releases, releases)
            nursery.start_soon(self._monitor)
            accepting = trio.CancelScope()
            nursery.start_soon(self._accept, listening, accepting)
            try:
                await self._run_node(accepting)
            finally:
                nursery.cancel_scope.cancel()
        log.info("stopped")

    async def _run_node(self, accepting: trio.CancelScope) -> None:
        """Open the node, and close it on shutdown."""
        deadline = trio.current_time() + self._config.request_timeout
        while True:
            try:
                async with open_node(self._config, env=system_env(self._config, may_block=True)) as node:
                    log.info("%s opened %s", node, self._config.data_dir)
                    self._node = node
                    self._startup_done.set()
                    await self._shutdown.wait()
                    # Later clients start a new process, which waits for this one to exit.
                    accepting.cancel()
                    self._stop_standby()
            except Exception as error:
                if self._node is None and _is_transient(error) and trio.current_time() < deadline:
                    await trio.sleep(RETRY_DELAY_S)
                    continue
                if isinstance(error, HutonError):
                    log.error("%s: %s", type(error).__name__, error)
                    self._startup_error = error
                else:
                    # Without a refusal, a client that is opening the directory would start new processes forever.
                    log.exception("the node failed")
                    self._startup_error = HutonError(
                        f"the node failed with {error!r}: see {self._directory.path / LOG_FILE}"
                    )
                self._startup_done.set()
                await trio.sleep(REFUSAL_PERIOD_S)
                self._stop_standby()
            return

    async def _accept(self, listening: trio.socket.SocketType, accepting: trio.CancelScope) -> None:
        async with trio.open_nursery() as nursery:
            with accepting:
                while True:
                    nursery.start_soon(self._serve, await accept_with_retry(listening))
            listening.close()

    async def _serve(self, connection: trio.socket.SocketType) -> None:
        """Serve one client. An error on its connection ends only that connection."""
        stream = stream_from_socket(connection)
        self._clients.append(connection)
        try:
            while not self._startup_done.is_set():
                await stream.send_all(encode_client_frame(ClientKeepAlive(os.getpid())))
                with trio.move_on_after(KEEP_ALIVE_INTERVAL_S):
                    await self._startup_done.wait()
            if self._startup_error is not None:
                await stream.send_all(
                    encode_client_frame(ClientRefusal(type(self._startup_error).__name__, str(self._startup_error)))
                )
            elif self._node is not None:
                self._ensure_standby()  # A standby takes over if this process is killed.
                await serve_shared_stream(self._node, connection, stream)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass
        except RemoteError as error:
            log.warning("disconnecting a client: %s", error)
        except Exception:
            log.exception("a client connection failed")
        finally:
            self._clients.remove(connection)
            self._idle_since = trio.current_time()
            with suppress(trio.BrokenResourceError):
                await trio.aclose_forcefully(stream)

    # ------------------------------------------------------------------ shutdown and standby

    async def _monitor(self) -> None:
        """Keep a standby process running while clients are connected, and start the shutdown once this process is idle.

        The standby takes over the node if this process is killed.
        """
        while True:
            await trio.sleep(POLL_INTERVAL_S)
            if self._clients:
                if self._node is not None:
                    self._ensure_standby()
            elif self._shutdown_requested or trio.current_time() - self._idle_since >= IDLE_TIMEOUT_S:
                self._shutdown.set()

    async def _accept_releases(self, listening: trio.socket.SocketType) -> None:
        """Start the shutdown when a client asks for it, unless another client is still connected."""
        while True:
            with await accept_with_retry(listening) as request:
                with trio.move_on_after(DRAIN_TIMEOUT_S):
                    while self._clients and not self._has_live_client():  # noqa: ASYNC110  # no event says "hung up"
                        await trio.sleep(DRAIN_POLL_S)
                if self._has_live_client():
                    continue
                # The client waits for the end of this connection, which now comes when this process exits.
                request.detach()
                self._shutdown.set()
                # Few tools can copy a directory that contains a socket.
                for name in (SOCKET_FILE, RELEASE_FILE):
                    with suppress(OSError):
                        (self._directory.path / name).unlink()

    def _has_live_client(self) -> bool:
        """Return whether any client is still connected. A closed connection never counts, even with unread data."""
        poller = select.poll()
        descriptors = [connection.fileno() for connection in self._clients if connection.fileno() >= 0]
        for descriptor in descriptors:
            poller.register(descriptor, select.POLLHUP)
        return len(poller.poll(0)) < len(descriptors)

    def _ensure_standby(self) -> None:
        if self._standby is not None and self._standby.poll() is None:
            return
        try:
            lock = self._directory.lock_standby() if self._standby_lock is None else self._standby_lock
        except OSError:
            return  # Probably out of file descriptors; the next check tries again.
        if lock is None:
            return
        self._standby_lock = None
        # The operator's take_over applies only to this start, not to the standby.
        config = attrs.evolve(self._config, take_over=False)
        try:
            self._standby = self._directory.launch(config, lock)
        except HutonError as error:
            log.warning("cannot start a standby process: %s", error)
        finally:
            os.close(lock)

    def _stop_standby(self) -> None:
        if self._standby is not None:
            self._standby.kill()
            self._standby.wait()
            self._standby = None
        if self._standby_lock is not None:
            os.close(self._standby_lock)
            self._standby_lock = None

    async def _handle_signals(self) -> None:
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            async for _ in signals:
                self._shutdown_requested = True


def _is_transient(error: Exception) -> bool:
    """Return whether *error* may mean that an exiting process still holds the directory's lock or the port."""
    port_is_taken = isinstance(error, ConfigError) and isinstance(error.__cause__, OSError)
    return port_is_taken or isinstance(error, DirectoryLocked)
