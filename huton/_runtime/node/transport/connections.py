"""Perform the network I/O that ``huton.core.peers`` requests: dial, accept, read, write and run timers.

Each connection has a trio task that opens and closes the socket. While the socket is open, the reactor (the node's I/O
loop) does the reading and writing.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import Final, NoReturn

import trio

from huton._runtime.eventloop.coroutines import append_and_call
from huton._runtime.eventloop.env import Env, PausingListener
from huton._runtime.eventloop.interrupts import ProtectedNursery, serve_listeners
from huton._runtime.eventloop.polled_stream import PolledStream
from huton._runtime.eventloop.reactor import Reactor, ReactorWakeup
from huton._runtime.node.logs.errors import connect_failure_reason, format_error, format_error_types
from huton._util.address import parse_address
from huton._util.security.keys import HTTP_PROTOCOL, explain_key_failure
from huton._util.system.loggers import get_logger
from huton.config import Tls
from huton.core.peers import Close, Detach, Dial, Flush, PeerConnection, PeerReport, Peers, SaveAddresses
from huton.core.peers.outgoing import DIAL_TIMEOUT_NS
from huton.core.raft.types import Member, NodeId
from huton.core.wire.admin import AdminMessage
from huton.core.wire.bootstrap import BootstrapMessage
from huton.core.wire.forwarding import LongWork, PeerMessage
from huton.core.wire.frames import Frame, FrameReader
from huton.core.wire.handshake import Hello
from huton.errors import ConfigError, RemoteError

# The socket of a peer connection, shared by its task and its reactor coroutines.

CLOSE_TIMEOUT_S: Final = 5.0
"""The timeout for sending the remaining data when a connection is closed."""


class PeerSocket:
    """The I/O state of one peer connection.

    Attributes:
        send_wakeup: set when there is data that the socket did not take at once, or the socket must be closed.
        polled: the stream on which ``flush`` sends data immediately. It is None while the connection's background
            writer is still sending earlier data.
        unsent_bytes: data that the socket did not take; sent before the connection's queue.
        is_writable: whether the connection is established.
        is_closing: whether to close the socket once all data is sent.
        detached: the ``Detach`` effect, if the connection was handed over for another use, such as a snapshot.
        scope: cancels the connection's task.
        released: set once the connection has ended, or ``PeerTransport.connect`` has handed the stream to its caller.
        tls_stream: the connection, from the start of its TLS handshake.
        wants_http: whether the other side asked for HTTP in the TLS handshake.
    """

    def __init__(self, reactor: Reactor) -> None:
        self.send_wakeup = ReactorWakeup(reactor)
        self.polled: PolledStream | None = None
        self.unsent_bytes: bytes | memoryview = b""
        self.is_writable = False
        self.is_closing = False
        self.detached: Detach | None = None
        self.scope = trio.CancelScope()
        self.released = trio.Event()
        self.stream: trio.abc.Stream | None = None
        self.tls_stream: trio.SSLStream[trio.abc.Stream] | None = None
        self.wants_http = False

    def flush(self, connection: PeerConnection) -> None:
        """Send as much of the queued data of *connection* as the socket accepts now.

        A background coroutine sends the rest later.
        """
        if self.polled is not None:
            self.unsent_bytes = self.polled.send_now(connection.drain())
            if not self.unsent_bytes:
                return
            self.polled = None
        self.send_wakeup.set()

    def close(self) -> None:
        """Send the remaining data, then close the socket."""
        if self.is_writable:
            self.is_closing = True
            self.scope.deadline = trio.current_time() + CLOSE_TIMEOUT_S  # noqa: TID251  # cancel scopes use trio's clock
            self.send_wakeup.set()
        else:
            self.scope.cancel()


log = get_logger("huton.links")

RECEIVE_BYTES: Final = 1 << 18
"""The maximum size of one read from a connection."""

HTTP_CLIENTS_MAX: int = 32
"""The maximum number of ``huton`` commands that are connected to the peer port. Further ones are disconnected."""

ReceiveSnapshot = Callable[[trio.abc.Stream, FrameReader, NodeId, Frame], Awaitable[None]]


ServeRpcClient = Callable[[trio.abc.Stream, FrameReader, Frame], Awaitable[None]]


class PeerTransport:
    """The sockets between one node and its peers.

    Args:
        env: provides the clock and the network.
        reactor: the node's I/O loop.
        peers: the I/O-free state machine that makes all decisions.
        save: persists the address book record, replacing the previous one.
        receive_snapshot: handles an incoming snapshot connection.
        serve_rpc_client: serves a remote client.
        tls: the TLS settings for peer authentication.

    Attributes:
        serve_http_client: serves the ``huton`` command, if the node has a cluster key.
    """

    def __init__(
        self,
        env: Env,
        reactor: Reactor,
        peers: Peers,
        *,
        save: Callable[[bytes], None],
        receive_snapshot: ReceiveSnapshot,
        serve_rpc_client: ServeRpcClient,
        tls: Tls | None = None,
    ) -> None:
        self._env = env
        self._reactor = reactor
        self._peers = peers
        self._save = save
        self._receive_snapshot = receive_snapshot
        self._serve_rpc_client = serve_rpc_client
        self._tls = tls
        self.serve_http_client: Callable[[trio.abc.Stream], Awaitable[None]] | None = None
        self._sockets: dict[PeerConnection, PeerSocket] = {}
        self._unflushed: list[PeerConnection] = []
        self._nursery: ProtectedNursery | None = None
        self._sleep_scope = trio.CancelScope()
        self._sleep_deadline: int | None = None

    # ------------------------------------------------------------------ called by the node

    async def run(self, listeners: list[trio.abc.Listener[trio.abc.Stream]]) -> NoReturn:
        """Accept connections, dial peers and run timers until cancelled."""
        try:
            async with ProtectedNursery() as nursery:
                self._nursery = nursery
                self._execute_effects()
                nursery.start_soon(self._run_timer)
                pausing = [PausingListener(listener, self._env.clock, self._peers.must_wait) for listener in listeners]
                if pausing:
                    await serve_listeners(self._accept, pausing)
        finally:
            self._nursery = None
        raise AssertionError("the timer never returns")

    def send(self, to: NodeId, message: PeerMessage) -> None:
        """Try to deliver a replica's message to the member *to*; see ``Peers.send``."""
        self._peers.send(to, message)
        self._execute_effects()
        if type(message) is LongWork:
            self._flush()  # It must not wait for the work that it announces.

    def send_bootstrap(self, to: NodeId, message: BootstrapMessage) -> None:
        """Try to deliver a bootstrap message to the node *to*; see ``Peers.send_bootstrap``."""
        self._peers.send_bootstrap(to, message)
        self._execute_effects()

    def send_admin(self, to: NodeId, message: AdminMessage) -> None:
        """Try to deliver an admin request or reply to the member *to*; see ``Peers.send_admin``."""
        self._peers.send_admin(to, message)
        self._execute_effects()

    async def probe_address(self, address: str) -> Hello | str:
        """Return the ``Hello`` of the node at *address*, or the reason why the probe failed."""
        results: list[Hello | str] = []
        done = trio.Event()
        self._peers.probe_address(self._env.clock.now(), address, partial(append_and_call, results, done.set))
        self._execute_effects()
        with trio.move_on_after(2 * DIAL_TIMEOUT_NS / 1e9):  # No result arrives once ``run`` has ended.
            await done.wait()
        return results[0] if results else "timed out"

    def reconcile(self, members: tuple[Member, ...]) -> None:
        """Update the peer connections to match *members*; see ``Peers.reconcile``."""
        self._peers.reconcile(self._env.clock.now(), members)
        self._execute_effects()

    def set_seeds(self, addresses: tuple[str, ...]) -> None:
        """Replace the addresses at which other nodes may be found."""
        self._peers.set_seeds(addresses)
        self._update_deadline()

    def start_startup_check(self, previous_address: str) -> None:
        """Start checking that no reachable peer rejects this node as a duplicate or an outdated copy of a member.

        See ``Peers.start_startup_check``.
        """
        self._peers.start_startup_check(self._env.clock.now(), previous_address)
        self._execute_effects()

    def redial_all(self) -> None:
        """Dial all peers again, because this node's handshake has changed; see ``Peers.redial_all``."""
        self._peers.redial_all(self._env.clock.now())
        self._execute_effects()

    def disconnect_all(self) -> None:
        """Break the TLS connections of all members and clients, so that each must authenticate again."""
        for sock in self._sockets.values():
            if sock.tls_stream is not None:
                self._env.network.disconnect(sock.tls_stream)

    def connected(self) -> tuple[NodeId, ...]:
        """Return the ids of the connected peers; see ``Peers.connected``."""
        return self._peers.connected()

    async def connect(self, to: NodeId) -> trio.abc.Stream | None:
        """Open a separate connection to a member for a bulk transfer; return None on failure."""
        sock = PeerSocket(self._reactor)
        connection = self._peers.connect(self._env.clock.now(), to, sock.released.set)
        if connection is None:
            return None
        self._sockets[connection] = sock
        self._execute_effects()
        try:
            await sock.released.wait()
        except trio.Cancelled:
            sock.scope.cancel()
            if sock.stream is not None:
                await trio.aclose_forcefully(sock.stream)
            raise
        return sock.stream

    # ------------------------------------------------------------------ effects and time

    def _execute_effects(self) -> None:
        """Execute the I/O actions that the ``Peers`` state machine has queued. Do nothing until ``run`` has started."""
        if self._nursery is None:
            return
        deadline_may_change = False
        for effect in self._peers.pop_effects():
            if isinstance(effect, Flush):
                self._flush_soon(effect.connection)
                continue
            deadline_may_change = True
            if isinstance(effect, Dial):
                sock = self._sockets.setdefault(effect.connection, PeerSocket(self._reactor))
                self._nursery.start_soon(self._dial, effect.connection, sock)
            elif isinstance(effect, Close):
                self._sockets[effect.connection].close()
            elif isinstance(effect, Detach):
                self._sockets[effect.connection].detached = effect
            elif isinstance(effect, SaveAddresses):
                self._save(effect.record)
            else:
                _log_report(effect)
        if deadline_may_change:
            self._update_deadline()

    def _flush_soon(self, connection: PeerConnection) -> None:
        """Schedule a flush of *connection*, so that all messages queued by the current callbacks are sent together."""
        if not self._unflushed:
            self._reactor.call_soon(self._flush)
        self._unflushed.append(connection)

    def _flush(self) -> None:
        connections, self._unflushed = self._unflushed, []
        for connection in connections:
            sock = self._sockets.get(connection)
            if sock is None:
                continue
            try:
                sock.flush(connection)
            except Exception as error:
                self._fail(connection, error)
                sock.scope.cancel()

    def _update_deadline(self) -> None:
        """Wake the timer task if the next deadline is earlier than the deadline that the task is sleeping until."""
        self._wake_by(self._peers.deadline())

    def _wake_by(self, deadline: int | None) -> None:
        if deadline is not None and (self._sleep_deadline is None or deadline < self._sleep_deadline):
            self._sleep_scope.cancel()

    async def _run_timer(self) -> NoReturn:
        clock = self._env.clock
        while True:
            self._sleep_deadline = self._peers.deadline()
            with trio.CancelScope() as self._sleep_scope:
                if self._sleep_deadline is None:
                    await trio.sleep_forever()
                else:
                    await clock.sleep_until(self._sleep_deadline)
            if not self._sleep_scope.cancelled_caught:
                self._peers.on_timeout(clock.now())
                self._execute_effects()

    # ------------------------------------------------------------------ sockets

    async def _accept(self, stream: trio.abc.Stream) -> None:
        """Serve an accepted connection until it ends. No error propagates to the caller."""
        connection = self._peers.accept(self._env.clock.now(), self._env.network.peer_host(stream))
        sock = self._sockets[connection] = PeerSocket(self._reactor)
        self._execute_effects()  # Another connection may have been evicted.
        self._wake_by(connection.deadline)
        try:
            with sock.scope:
                await self._serve(connection, sock, stream)
            self._on_closed(connection, "")
            if sock.wants_http and self.serve_http_client is not None:
                if len([each for each in self._sockets.values() if each.wants_http]) > HTTP_CLIENTS_MAX:
                    raise RemoteError("too many HTTP clients are connected to the peer port")
                await self.serve_http_client(stream)
            detached = sock.detached
            if detached is not None and detached.first_frame is not None:
                if detached.sender is None:
                    await self._serve_rpc_client(stream, connection.reader, detached.first_frame)
                else:
                    await self._receive_snapshot(stream, connection.reader, detached.sender, detached.first_frame)
        except (RemoteError, trio.BrokenResourceError) as error:
            self._peers.on_error(self._env.clock.now(), connection, str(error))
            self._execute_effects()
        except Exception as error:
            self._fail(connection, error)
        finally:
            del self._sockets[connection]
            await _close(stream)

    async def _dial(self, connection: PeerConnection, sock: PeerSocket) -> None:
        """Dial *connection*, and serve it until it ends or is handed to another component."""
        stream: trio.abc.Stream | None = None
        try:
            with sock.scope:
                try:
                    address = parse_address(connection.address)
                    stream = await self._env.network.connect(address.host, address.port)
                except (OSError, ConfigError) as error:
                    self._on_closed(connection, connect_failure_reason(error))
                else:
                    if self._tls is not None:
                        stream = trio.SSLStream(stream, self._tls.dial, https_compatible=True)
                    await self._serve(connection, sock, stream, is_outgoing=True)
            self._on_closed(connection, "")
            if sock.detached is not None:
                sock.stream, stream = stream, None
        except Exception as error:
            self._fail(connection, error)
        finally:
            del self._sockets[connection]
            sock.released.set()
            if stream is not None:
                await _close(stream)

    async def _serve(
        self, connection: PeerConnection, sock: PeerSocket, stream: trio.abc.Stream, *, is_outgoing: bool = False
    ) -> None:
        """Read and write until the connection ends or is handed to another component."""
        if isinstance(stream, trio.SSLStream):
            sock.tls_stream, tls = stream, self._tls
            if tls is not None and stream.context not in (tls.accept, tls.dial):
                return  # The certificates changed while the connection waited in the listener.
            try:
                await stream.do_handshake()
            except trio.BrokenResourceError as error:
                self._on_broken(connection, error)
                return
            if stream.selected_alpn_protocol() == HTTP_PROTOCOL:
                sock.wants_http = True
                return
            connection.certificate_names = certificate_names(stream)
        if is_outgoing:
            self._peers.on_connected(self._env.clock.now(), connection)
            self._execute_effects()
        sock.is_writable = True
        with closing(self._reactor.open_stream(stream)) as polled:
            async with ProtectedNursery() as nursery:
                nursery.start_soon(self._reactor.run_coroutine, self._write(connection, sock, polled))
                await self._reactor.run_coroutine(self._read(connection, sock, polled))
                nursery.cancel_scope.cancel()

    async def _read(self, connection: PeerConnection, sock: PeerSocket, polled: PolledStream) -> None:
        on_data = partial(self._on_data, connection, sock)
        try:
            if sock.detached is None and not await polled.receive_each(RECEIVE_BYTES, on_data):
                self._on_closed(connection, "")
        except trio.BrokenResourceError as error:
            self._on_broken(connection, error)

    def _on_data(self, connection: PeerConnection, sock: PeerSocket, data: bytes | bytearray) -> bool:
        self._peers.on_data(self._env.clock.now(), connection, data)
        self._execute_effects()
        return sock.detached is None

    async def _write(self, connection: PeerConnection, sock: PeerSocket, polled: PolledStream) -> None:
        try:
            while True:
                sock.polled = polled
                await sock.send_wakeup.wait()
                sock.polled = None
                while data := bytes(sock.unsent_bytes) or connection.drain():
                    sock.unsent_bytes = b""
                    await polled.send(data)
                if sock.is_closing:
                    sock.scope.cancel()
        except trio.BrokenResourceError as error:
            self._on_broken(connection, error)
            sock.scope.cancel()
        finally:
            sock.polled = None

    def _on_closed(self, connection: PeerConnection, reason: str) -> None:
        """Notify ``Peers`` that *connection* has ended. Idempotent."""
        self._peers.on_closed(self._env.clock.now(), connection, reason)
        self._execute_effects()
        self._update_deadline()

    def _fail(self, connection: PeerConnection, error: Exception) -> None:
        """Log an unexpected *error* and end *connection*. Other connections are unaffected."""
        log.debug("%s", connection.label, exc_info=error)
        kind = f"an unexpected {format_error_types(error)}"
        self._peers.on_error(self._env.clock.now(), connection, format_error(error), kind)
        self._execute_effects()
        self._update_deadline()

    def _on_broken(self, connection: PeerConnection, error: trio.BrokenResourceError) -> None:
        """Notify ``Peers`` that *connection* broke. Only TLS failures cause a warning."""
        tls_reason = explain_key_failure(self._tls.dial if self._tls else None, error) or tls_failure_reason(error)
        reason = tls_reason or str(error.__cause__ or error) or "the connection broke"
        # A dialer may hang up during the handshake. If it has rejected this node, it reports the reason itself.
        dialer_left = not connection.address and isinstance(error.__cause__, ssl.SSLEOFError | ssl.SSLZeroReturnError)
        self._peers.on_closed(self._env.clock.now(), connection, reason, warn=bool(tls_reason) and not dialer_left)
        self._execute_effects()
        self._update_deadline()


def tls_failure_reason(error: trio.BrokenResourceError) -> str | None:
    """Return a description of the TLS failure that caused *error*, or None if it had another cause."""
    cause = error.__cause__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"TLS: {cause.verify_message}"
    return f"TLS: {cause.reason or cause}" if isinstance(cause, ssl.SSLError) else None


def certificate_names(stream: trio.SSLStream[trio.abc.Stream]) -> tuple[str, ...]:
    """Return the DNS names in the peer's certificate."""
    certificate = stream.getpeercert() or {}
    return tuple(name for kind, name in certificate.get("subjectAltName", ()) if kind == "DNS")


async def _close(stream: trio.abc.Stream) -> None:
    try:
        with trio.move_on_after(CLOSE_TIMEOUT_S):
            await stream.aclose()
    except Exception as error:
        log.warning("closing a connection failed: %s", format_error(error))


def _log_report(report: PeerReport) -> None:
    log.log(logging.WARNING if report.urgent else logging.INFO, "%s", report.text)
