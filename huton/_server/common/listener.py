"""Accept client connections, enforce connection limits, and isolate each connection's failures."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from huton._runtime.backend.monitoring.connection_stats import ConnectionStats
from huton._runtime.eventloop.env import Clock, Env, PausingListener, TlsListener
from huton._runtime.eventloop.interrupts import ProtectedNursery, serve_listeners
from huton._server.common.lingering_close import close_gracefully
from huton._server.common.reply_budget import SMALL_MESSAGE_BYTES, get_reply_budget
from huton._server.common.tracebacks import clear_tracebacks
from huton._util.log_limiter import MINUTE_NS, RateLimitedLog
from huton._util.system.loggers import get_logger
from huton._util.system.processes import open_files_limit
from huton.config import Address
from huton.core.access.credentials import Credentials
from huton.core.access.policy import Permissions
from huton.core.peers.eviction import EVICTION_WARNING_KIND, PendingConnections

if TYPE_CHECKING:
    from huton._runtime.backend.server_context import Certificates

__all__ = ["RECEIVE_BYTES", "SEND_TIMEOUT_S", "ClientSlot", "ConnectionStats", "listen", "send"]

log = get_logger("huton.frontends")

RECEIVE_BYTES: Final = 65_536
"""Maximum number of bytes per read from a connection."""

SEND_TIMEOUT_S: Final = 60.0
"""A client that does not read one block of a large reply within this time is disconnected."""

HANDSHAKE_TIMEOUT_S: Final = 10.0
"""A client that does not complete the TLS handshake within this time is disconnected."""

UNAUTHENTICATED_MAX: Final = 128
"""The number of unauthenticated connections that a port always allows.

A port that has fewer clients than its limit allows one more unauthenticated connection for each client that it could
still accept. ``huton.core.peers.eviction`` decides what happens to connections beyond that total.
"""

AUTH_TIMEOUT_S: Final = 30.0
"""A connection that does not authenticate within this time is closed, even if it keeps sending."""

REFUSED_MAX: Final = 32
"""Maximum number of refused connections to which the server sends an error message at the same time.

The server refuses a connection when the client limit is reached. Any further refused connections are closed without an
error message.
"""

RESERVED_FILES: Final = 300
"""File descriptors reserved for peers, the data directory, snapshots and refused clients."""


class ClientSlot:
    """Tracks how one connection counts against the connection limits of its port.

    A new connection counts as unauthenticated. After ``admit``, it counts against the limit on clients instead.

    Args:
        stats: the port's statistics.
        pending: the port's unauthenticated connections.
        scope: the cancel scope that closes the connection when it is cancelled.
        warn: stored as the attribute ``warn``.

    Attributes:
        admitted: whether the connection counts against the client limit.
        warn: logs a warning with the client's address. Takes the kind of warning and optional details.
    """

    def __init__(
        self,
        stats: ConnectionStats,
        pending: PendingConnections[ClientSlot],
        scope: trio.CancelScope,
        warn: Callable[[str, str], None],
    ) -> None:
        self.admitted = False
        self.warn = warn
        self._stats = stats
        self._pending = pending
        self._scope = scope

    def admit(self) -> bool:
        """Count the authenticated connection as a client. Return False if the client limit is reached."""
        if not self.admitted:
            if self._stats.connections >= self._stats.connections_max:
                return False
            self.admitted = True
            self._stats.connections += 1
            self._pending.discard(self)
            self._scope.deadline = inf
        return True

    def evict(self, port: int) -> None:
        """Close the connection to free a slot for a new one, and log a warning."""
        self.warn(EVICTION_WARNING_KIND, f"port {port} is full")
        self._scope.cancel()

    def closing_on_change(
        self, credentials: Credentials | None, get_permissions: Callable[[], Permissions]
    ) -> AbstractContextManager[None]:
        """Return a context manager that closes the connection if its named credential is changed or removed."""
        if credentials is None:
            return nullcontext()
        return credentials.closing_on_change(get_permissions, self._scope.cancel)

    def release(self) -> None:
        """Stop counting this connection against the port's connection limits, after it has closed."""
        self._pending.discard(self)
        if self.admitted:
            self._stats.connections -= 1


async def listen(
    env: Env,
    address: Address,
    handle: Callable[[trio.abc.Stream, ClientSlot], Awaitable[None]],
    *,
    tls: ssl.SSLContext | None,
    certificates: Certificates | None = None,
    stats: ConnectionStats,
    warning_log: RateLimitedLog,
    connections_max: int,
    refusal: bytes | None = None,
    auth_timeout_s: float | None = None,
    background_tasks: Sequence[Callable[[], Awaitable[object]]] = (),
    task_status: trio.TaskStatus[Address],
    on_bound: Callable[[Address], None] = lambda _: None,
) -> None:
    """Listen on *address* and run *handle* for each connection, until cancelled.

    An error in *handle* closes only that connection. It is logged unless it is a network error.

    Args:
        tls: the TLS context for client connections, if any.
        certificates: renews *tls*.
        stats: the statistics to update.
        warning_log: the rate-limited log shared by all ports of the node.
        connections_max: the maximum number of clients. It is lowered to fit the open file limit, so that clients cannot
            use up the file descriptors needed for other cluster members. A connection counts as a client only after
            *handle* calls ``ClientSlot.admit``. Until then, a separate limit applies.
        refusal: the error to send immediately to a new connection if the client limit is reached. If None, *handle*
            must refuse such connections itself.
        auth_timeout_s: how long a connection may stay unauthenticated; ``AUTH_TIMEOUT_S`` by default.
        background_tasks: tasks to run for as long as the listener runs.
        task_status: receives the bound address, with the actual port.
        on_bound: called with that address first.

    Raises:
        OSError: the address cannot be bound.
    """
    files_per_server = (open_files_limit() - RESERVED_FILES) // 2
    unauthenticated_max = max(1, min(UNAUTHENTICATED_MAX, files_per_server // 4))
    connections_max = min(connections_max, max(1, files_per_server - unauthenticated_max))
    stats.connections_max = connections_max
    pending: PendingConnections[ClientSlot] = PendingConnections(
        lambda: unauthenticated_max + max(0, stats.connections_max - stats.connections)
    )

    async def refuse(stream: trio.abc.Stream, refusal: bytes, warn: Callable[[str, str], None]) -> None:
        stats.refused_total += 1
        if stats.refused >= REFUSED_MAX:
            return
        stats.refused += 1
        try:
            await _tls_handshake(stream, warn)
            await send(stream, [refusal])
            await close_gracefully(stream)
        finally:
            stats.refused -= 1

    async def serve_connection(stream: trio.abc.Stream) -> None:
        stats.accepted += 1

        def warn(kind: str, detail: str) -> None:
            warning_log.add(env.clock.now(), kind, env.network.peer_host(stream), detail)

        try:
            async with stream:
                if refusal is not None and stats.connections >= stats.connections_max:
                    await refuse(stream, refusal, warn)
                    return
                with trio.move_on_after(AUTH_TIMEOUT_S if auth_timeout_s is None else auth_timeout_s) as scope:
                    slot = ClientSlot(stats, pending, scope, warn)
                    for evicted in pending.add(env.clock.now(), slot):
                        evicted.evict(port)
                    try:
                        await _tls_handshake(stream, warn)
                        await handle(stream, slot)
                    finally:
                        slot.release()
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            clear_tracebacks(error)  # The client disconnected or was disconnected.
        except Exception as error:
            log.exception("client connection to %s failed", address)
            clear_tracebacks(error)

    listeners = await env.network.listen(address.host, address.port)
    port = env.network.bound_port(listeners[0])
    listeners = [PausingListener(listener, env.clock, pending.must_wait) for listener in listeners]
    if tls is not None:
        current = partial(certificates.renewed, tls) if certificates is not None else lambda: tls
        listeners = [TlsListener(listener, current) for listener in listeners]
    async with ProtectedNursery() as nursery:
        nursery.start_soon(_flush_warnings, warning_log, env.clock)
        for work in background_tasks:
            nursery.start_soon(work)
        await nursery.start(serve_listeners, serve_connection, listeners)
        on_bound(Address(address.host, port))
        task_status.started(Address(address.host, port))


async def _flush_warnings(warning_log: RateLimitedLog, clock: Clock) -> NoReturn:
    """Periodically log the summaries of repeated warnings."""
    while True:
        # A new warning is logged immediately, and its first summary is due a minute later.
        await clock.sleep_until(warning_log.deadline() or clock.now() + MINUTE_NS)
        warning_log.timeout(clock.now())


async def _tls_handshake(stream: trio.abc.Stream, warn: Callable[[str, str], None]) -> None:
    """Perform the TLS handshake if *stream* uses TLS.

    Raises:
        BrokenResourceError: the handshake failed or timed out.
    """
    if isinstance(stream, trio.SSLStream):
        with trio.move_on_after(HANDSHAKE_TIMEOUT_S) as timeout:
            await stream.do_handshake()
        if timeout.cancelled_caught:
            reason = f"no TLS handshake in {HANDSHAKE_TIMEOUT_S:g} seconds"
            warn("handshake timeout", reason)
            raise trio.BrokenResourceError(reason)


async def send(stream: trio.abc.Stream, pieces: Sequence[bytes]) -> None:
    """Send the *pieces* of a reply in order.

    Sending a large reply has a timeout, and counts against the memory limit for replies that clients have not read.

    Raises:
        BrokenResourceError: the client disconnected, exceeded ``SEND_TIMEOUT_S``, or was evicted for reading slowly.
    """
    size = sum(map(len, pieces))
    if size <= SMALL_MESSAGE_BYTES:
        # The common case needs no cancel scope: a client that does not read a small reply uses no more memory than an
        # idle client.
        await stream.send_all(b"".join(pieces))
        return
    with get_reply_budget().reserve(size):
        for block in _split_into_blocks(pieces):
            with trio.move_on_after(SEND_TIMEOUT_S) as timeout:
                await stream.send_all(block)
            if timeout.cancelled_caught:
                raise trio.BrokenResourceError(f"sending to the client timed out after {SEND_TIMEOUT_S:g} seconds")


def _split_into_blocks(pieces: Sequence[bytes]) -> Iterator[bytes | memoryview]:
    """Yield *pieces* in blocks of up to ``SMALL_MESSAGE_BYTES``, which avoids one large copy."""
    short: list[bytes] = []
    size = 0
    for piece in pieces:
        if size + len(piece) > SMALL_MESSAGE_BYTES:
            yield b"".join(short)
            short.clear()
            size = 0
        if len(piece) > SMALL_MESSAGE_BYTES:
            view = memoryview(piece)
            yield from (
                view[start : start + SMALL_MESSAGE_BYTES] for start in range(0, len(piece), SMALL_MESSAGE_BYTES)
            )
        else:
            short.append(piece)
            size += len(piece)
    yield b"".join(short)
