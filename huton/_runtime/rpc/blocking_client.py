"""A blocking RPC client for short reads, which needs no event loop."""

from __future__ import annotations

import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import attrs

from huton._runtime.rpc.client_protocol import TIMED_OUT_SHARE
from huton._runtime.rpc.errors import decode_error
from huton._runtime.rpc.handshake import ClientHandshake
from huton._util.fork_safety import close_in_children
from huton._util.system.boot_clock import steady_clock_s
from huton._util.system.forks import process_local_int
from huton._util.system.loggers import get_logger
from huton._util.system.signals import without_sigpipe
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    ClientKeepAlive,
    ClientMessage,
    ClientReply,
    ClientWelcome,
    NodeRequest,
    QueryRequest,
    decode_client_frame,
    encode_client_frame,
)
from huton.errors import Fenced, FrameError, HutonError, NoLeader, ViewExpired

log: Final = get_logger("huton.node")

RECEIVE_BYTES: Final = 1 << 16

SLOW_READ_S: float = 0.1
"""A client logs a warning for the first plain read that blocks an event loop for this long."""

SLOW_READ_MESSAGE: Final = (
    "a read without await blocked the event loop for %.0f ms: await it instead, in a transaction through "
    "bucket.within(transaction). The function of context.transact cannot await, so make its workflow a plain function"
)

CONNECT_RETRY_S: Final = 0.005
"""The delay between connection attempts, for example while a new process takes over from a node that has exited."""

LINK_TIMEOUT_S: Final = 1.0
"""The timeout of ``open_link``. A client that is closing waits for that call."""

PINNED_METHODS: Final = ("look", "leave")
"""The RPC methods that use a view (a snapshot held by the node).

They cannot be retried on a new connection, because the node closes a view when the view's connection ends.
"""

VIEW_LOST_MESSAGE: Final = "the view ended because the connection to the node was lost: open a new one"


@attrs.frozen
class Connection:
    """A connection to a node, after the handshake."""

    socket: socket.socket
    reader: FrameReader
    welcome: ClientWelcome


class BlockingClient:
    """A blocking connection that serves one thread at a time. A forked child opens its own connection.

    Args:
        connect: returns a new connection, or None if the node is not available yet.
        timeout_s: the timeout of each request.
        describe_target: returns a description of the node, for timeout messages.
        token: the cluster's client token, or None.

    Attributes:
        revision: the highest revision seen in any reply.
        when_busy: if set, runs a query that would have to wait for another thread's request. It takes the arguments of
            ``query``, and returns None if it cannot.
        node_timeout_s: see ``PendingCalls.node_timeout_ns``.
    """

    def __init__(
        self,
        connect: Callable[[], socket.socket | None],
        timeout_s: float,
        describe_target: Callable[[], str],
        token: str | None = None,
    ) -> None:
        self.revision, self.node_timeout_s = 0, 0.0
        self.when_busy: Callable[[bytes, int | None], bytes | None] | None = None
        self._has_warned = False
        self._connect = connect
        self._timeout_s = timeout_s
        self._describe_target = describe_target
        self._token = token
        self._last_id = 0
        self._reset()

    def _reset(self) -> None:
        """Create a new threading lock, and forget the connection.

        After a fork, the old lock is unusable, because a thread of the parent process may have held it.
        """
        self._fork_marker = process_local_int(1)
        self._lock = threading.Lock()
        self._connection: Connection | None = None
        # The sockets that the requesting thread has opened. An interrupt while connecting must not leave one open.
        self._sockets: list[socket.socket | None] = []

    @property
    def is_busy(self) -> bool:
        """Whether another request would have to wait."""
        return self._lock.locked()

    def query(self, query: bytes, since: int | None) -> bytes:
        """Run *query* on the node, and return its result.

        The read is linearizable if *since* is None. Otherwise it may use any state at revision *since* or later.

        Raises:
            RequestError: the read failed, for the same reasons as a read in the node's own process. The error is
                ``NoLeader`` if the node does not reply.
        """
        min_revision = None if since is None else max(since, self.revision)
        started_at = steady_clock_s()
        try:
            if self.is_busy and self.when_busy and (result := self.when_busy(query, min_revision)):
                return result
            return self._request(lambda request_id: QueryRequest(request_id, query, min_revision))
        finally:
            if (seconds := steady_clock_s() - started_at) >= SLOW_READ_S and not self._has_warned and _in_event_loop():
                self._has_warned = True
                log.warning(SLOW_READ_MESSAGE, seconds * 1000)

    def call_node(self, method: str, arguments: bytes = b"") -> bytes:
        """Call *method* on the node, and return its result.

        Raises:
            HutonError: the error that the method raised.
        """
        return self._request(
            lambda request_id: NodeRequest(request_id, method, arguments), pinned=method in PINNED_METHODS
        )

    def open_link(self) -> Connection | None:
        """Try once to open a separate connection to the current node. Thread-safe.

        See ``huton._runtime.rpc.thread_writes``.
        """
        sock = self._connect()
        return None if sock is None else self._shake_hands(sock, steady_clock_s() + LINK_TIMEOUT_S)

    def close(self) -> None:
        """Close the connection. The next request reconnects."""
        if self._fork_marker[0]:
            with self._lock:
                self._disconnect()

    # ------------------------------------------------------------------ for subclasses that choose among nodes

    def _before_request(self, *, pinned: bool) -> None:
        """Hook called before each request.

        *pinned* is true if the request reads from a view, a fixed state that the node keeps open for this connection.
        Such a request cannot move to another connection.
        """

    def _attempt_timeout_s(self, *, connecting: bool) -> float:
        """Return how long to wait for one handshake, or for one reply."""
        return self._timeout_s

    def _on_failure(self, error: Exception) -> None:
        """Hook called when connecting fails or the connection breaks."""

    # ------------------------------------------------------------------ requests

    def _request(self, make_request: Callable[[int], QueryRequest | NodeRequest], *, pinned: bool = False) -> bytes:
        if not self._fork_marker[0]:
            self._reset()
        with self._lock, without_sigpipe():
            deadline = steady_clock_s() + self._timeout_s
            self._before_request(pinned=pinned)
            reply = None
            while reply is None:
                if pinned and self._connection is None:
                    raise ViewExpired(VIEW_LOST_MESSAGE)
                try:
                    timed_out_at = steady_clock_s() + TIMED_OUT_SHARE * self.node_timeout_s
                    reply = self._request_once(make_request, deadline, pinned=pinned)
                    if self.node_timeout_s and reply.error == "NoLeader" and steady_clock_s() >= timed_out_at:
                        reply = None
                except (OSError, FrameError) as failure:
                    # Disconnect, so that a late reply is not mistaken for the reply to a later request.
                    self._disconnect()
                    self._on_failure(failure)
                    if steady_clock_s() >= deadline:
                        raise NoLeader(f"no reply from {self._describe_target()}") from None
                    time.sleep(CONNECT_RETRY_S)
                except BaseException:
                    self._disconnect()
                    raise
            self.revision = max(self.revision, reply.revision)
        error = decode_error(reply)
        if error is not None:
            raise error
        return reply.data

    def _open(self, deadline: float) -> Connection:
        """Return a new connection, or raise ``OSError``."""
        self._sockets.append(sock := self._connect())
        if sock is None:
            raise ConnectionRefusedError
        return self._shake_hands(sock, deadline)

    def _shake_hands(self, sock: socket.socket, deadline: float, *, updates: bool = False) -> Connection:
        """Run the handshake on *sock*, and close the socket if the handshake fails. Thread-safe."""
        try:
            close_in_children(sock)
            reader = FrameReader(FRAME_BYTES_MAX)
            sock.settimeout(max(deadline - steady_clock_s(), CONNECT_RETRY_S))
            handshake = ClientHandshake(self._token, os.getpid(), updates=updates)
            sock.sendall(handshake.hello)
            while handshake.welcome is None:
                message = _receive_message(sock, reader, deadline)
                try:
                    reply = handshake.receive(message)
                except HutonError as error:
                    raise error if isinstance(error, Fenced) else NoLeader(str(error)) from None
                if reply:
                    sock.sendall(reply)
            return Connection(sock, reader, handshake.welcome)
        except BaseException:
            sock.close()
            raise

    def _request_once(
        self,
        make_request: Callable[[int], QueryRequest | NodeRequest],
        deadline: float,
        *,
        pinned: bool,
    ) -> ClientReply:
        connection = self._connection = self._connection or self._open(deadline)
        if not pinned:
            deadline = min(deadline, steady_clock_s() + self._attempt_timeout_s(connecting=False))
        self._last_id += 1
        connection.socket.settimeout(max(deadline - steady_clock_s(), CONNECT_RETRY_S))
        connection.socket.sendall(encode_client_frame(make_request(self._last_id)))
        reply = _receive_message(connection.socket, connection.reader, deadline)
        while isinstance(reply, ClientKeepAlive):  # The node is working on a long command.
            reply = _receive_message(connection.socket, connection.reader, steady_clock_s() + self._timeout_s)
        if not isinstance(reply, ClientReply) or reply.id != self._last_id:
            raise FrameError("received a reply to a different request")
        return reply

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._sockets.append(self._connection.socket)
        self._connection = None
        for sock in self._sockets:
            if sock is not None:
                sock.close()
        self._sockets.clear()


def _in_event_loop() -> bool:
    """Return whether the calling thread runs trio or asyncio. Importing either one would be slow."""
    with suppress(KeyError, AttributeError, RuntimeError):  # AttributeError: another thread is importing it.
        return bool(sys.modules["asyncio"].get_running_loop())
    with suppress(KeyError, AttributeError):
        return bool(sys.modules["trio"].lowlevel.in_trio_run())
    return False


def _receive_message(sock: socket.socket, reader: FrameReader, deadline: float) -> ClientMessage:
    while (frame := reader.next_frame()) is None:
        data = sock.recv(RECEIVE_BYTES)
        if not data:
            raise ConnectionResetError
        reader.feed(data)
        if steady_clock_s() >= deadline:
            raise TimeoutError
    return decode_client_frame(frame.kind, frame.payload)
