"""Let a thread send its write to a node in another process itself, instead of through the client's event loop.

A client whose threads keep writing opens a second connection to its node, the *direct link*, and lends its session to
that link. One thread at a time uses the link. The others write through the event loop, which batches their requests.

The link never retries. If anything goes wrong, its write continues in the event loop under the same session and
sequence number, where ``PendingCalls`` and ``Failover`` treat it like any other write whose connection was lost.
"""

from __future__ import annotations

import socket  # noqa: TID251  # a client's blocking connection
import ssl
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from huton._runtime.eventloop.env import Clock
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.rpc.blocking_client import RECEIVE_BYTES, Connection
from huton._runtime.rpc.client import GRACE_S, RpcClient
from huton._runtime.rpc.client_protocol import Loan, Result
from huton._runtime.rpc.errors import decode_error
from huton._util.system.polling import SocketWaiter
from huton._util.system.tcp import no_sigpipe_flag
from huton.core.replica import Overtaken, SessionOver
from huton.core.wire.frames import FrameKind
from huton.core.wire.rpc import (
    ClientKeepAlive,
    ClientReply,
    WriteRequest,
    decode_client_frame,
    decode_client_payload,
    encode_client_frame,
)
from huton.errors import FrameError, HutonError, NoLeader, OutcomeUnknown

OPEN_AFTER_WRITES: int = 16
"""A client opens a link after this many writes from threads, so that a short program does not pay for one."""

CROWD_WRITES: Final = 3
"""With this many writes pending in the event loop, threads avoid the link, whose write would miss their batch."""

CROWDED_CALLS: Final = 200
"""The number of calls for which threads then avoid the link."""

IDLE_S: float = 30.0
"""A link is closed if no thread uses it during a whole period of this length."""

POLL_S: Final = 0.1
"""How often a thread that waits for its reply checks whether the client has switched to another connection."""

_CLIENT: Final = FrameKind.CLIENT

WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class ThreadWriter:
    """Opens and closes the direct link of *client*. Its methods run in the client's event loop.

    Args:
        connect: blocks until it has another connection to the client's current node, or returns None.
        nursery: runs the task that owns the link.

    Attributes:
        link: the link, if it is ready for use. Any thread may read this attribute.
        crowding: the number of further calls that run entirely in the event loop. Their threads count it down.
    """

    def __init__(
        self, client: RpcClient, connect: Callable[[], Connection | None], nursery: ProtectedNursery, clock: Clock
    ) -> None:
        self.link: DirectLink | None = None
        self._client: Final = client
        self._connect: Final = connect
        self._nursery: Final = nursery
        self._clock: Final = clock
        self._connected: DirectLink | None = None
        self._writes_left = OPEN_AFTER_WRITES
        self.crowding = self._pending = self._failures = 0

    async def write(self, command: bytes) -> bytes:
        """Like ``RpcClient.write``, for a thread that cannot use the link."""
        self._pending += 1
        if self._pending >= CROWD_WRITES:
            self.crowding = CROWDED_CALLS
        try:
            result = await self._client.write(command)
        finally:
            self._pending -= 1
        self._writes_left -= 1
        if not self._writes_left and self._client.guard.is_open:
            self._nursery.start_soon(self._run_link)
        elif self._connected is not None and (loan := self._client.calls.lend_session()) is not None:
            self._connected.loan = loan
            self.link, self._connected = self._connected, None
        return result

    async def _run_link(self) -> None:
        client, link = self._client, None
        main_connection = client.connection_token
        try:
            connection = None
            with suppress(OSError, HutonError, RuntimeError):  # RuntimeError: the process cannot start a thread.
                connection = await trio.to_thread.run_sync(self._connect)  # noqa: TID251  # never simulated
            self._failures = self._failures + 1 if connection is None else 0
            if connection is not None:
                link = self._connected = DirectLink(client, connection, main_connection, self._clock)
                await link.wait_until_retired()
        finally:
            self.link = self._connected = None
            self._writes_left = OPEN_AFTER_WRITES << self._failures
            if link is not None and not client.guard.is_forked:
                link.close()


class DirectLink:
    """A connection on which one thread at a time sends a write and waits for the reply.

    A thread calls ``claim``, ``write`` and ``release``. An exception from a signal handler can leave the link in any
    state, so a thread that does not get a result keeps its claim, and has the event loop call ``retire``.

    Args:
        main_connection: the client's ``connection_token``. The link is usable until the client reconnects.

    Attributes:
        loan: the session of the link's writes.
    """

    def __init__(self, client: RpcClient, connection: Connection, main_connection: object, clock: Clock) -> None:
        self.loan: Loan | None = None
        self._client: Final = client
        self._socket: Final = connection.socket
        self.no_sigpipe_flag: Final = no_sigpipe_flag(self._socket)
        self._reader: Final = connection.reader
        self._main_connection: Final = main_connection or object()
        self._now: Final = clock.now
        self._token: Final = trio.lowlevel.current_trio_token()
        self._retired: Final = trio.Event()
        self._timeout_ns: Final = round((client.timeout_s + GRACE_S) * 1e9)
        # Not a lock: after an interrupt, a thread could not tell whether it has acquired one.
        self._user: Final[dict[None, object]] = {}
        # When the write was sent, or the node last showed that it is working on it.
        self._progress_at = 0
        self._is_sent = False
        self._reply: ClientReply | None = None
        self._is_probing = False
        self._probed_at = 0
        self._socket.setblocking(False)
        self._waiter: Final = SocketWaiter(self._socket)
        weakref.finalize(self, self._socket.close).atexit = False

    # ------------------------------------------------------------------ in the caller's thread

    def claim(self, user: object) -> bool:
        """Reserve the link for *user* if it is free, and return whether *user* has it."""
        return self._user.setdefault(None, user) is user

    def release(self) -> None:
        """Let the next thread use the link."""
        self._user.clear()

    def write(self, command: bytes, limit_wait: Callable[[float], float]) -> Result | None:
        """Send *command*, and return its result. Return None if the write must continue with ``resume``.

        Args:
            limit_wait: shortens a number of seconds to the caller's timeout, and raises once that has expired.

        Raises:
            DirectoryGone: nothing was written.
            OutcomeUnknown: the node did not reply within the request timeout.
        """
        loan = self.loan
        assert loan is not None, "the link is ready for use"
        self._client.check_directory()
        self._is_sent, self._reply = self._client.connection_token is self._main_connection, None
        if not self._is_sent:
            return None
        session = loan.session
        sent_at = self._progress_at = self._now()
        sequence = session.last_sequence = session.last_sequence + 1
        request = encode_client_frame(WriteRequest(sequence, session.id, sequence, sequence, command))
        try:
            self._send(request, limit_wait)
            reply = self._receive(limit_wait)
        except (OSError, FrameError) as failure:
            # An OSError without a number is the caller's timeout, or comes from its signal handler.
            if isinstance(failure, OSError) and failure.errno is None:
                raise
            return None
        except _Unusable:
            return None
        error = decode_error(reply) if reply.error else None
        if reply.behind or (error is not None and self._may_need_retry(error)):
            self._reply = reply
            return None
        loan.revision = max(loan.revision, reply.revision)
        loan.position = reply.position or loan.position
        if error is not None:
            return error
        session.used_at = sent_at
        return reply.data

    def _may_need_retry(self, error: Exception) -> bool:
        """Return whether ``PendingCalls`` may send a write again after *error*."""
        if isinstance(error, (NoLeader, OutcomeUnknown)) and self._client.calls.node_timeout_ns:
            return True
        return isinstance(error, (Overtaken, SessionOver))

    def _send(self, data: bytes | memoryview, limit_wait: Callable[[float], float]) -> None:
        while True:
            try:
                sent = self._socket.send(data, self.no_sigpipe_flag)
            except WOULD_BLOCK:
                self._wait(self._waiter.wait_writable, limit_wait)
                continue
            if sent == len(data):
                return
            data, self._progress_at = memoryview(data)[sent:], self._now()

    def _receive(self, limit_wait: Callable[[float], float]) -> ClientReply:
        while True:
            self._wait(self._waiter.wait_readable, limit_wait)
            try:
                data = self._socket.recv(RECEIVE_BYTES)
            except WOULD_BLOCK:
                continue
            if not data:
                raise _Unusable
            payload = self._reader.whole_payload(data, _CLIENT)
            if payload is not None and type(message := decode_client_payload(payload)) is ClientReply:
                return message
            self._reader.feed(data)
            while (frame := self._reader.next_frame()) is not None:
                message = decode_client_frame(frame.kind, frame.payload)
                if isinstance(message, ClientReply):
                    return message
                if isinstance(message, ClientKeepAlive):
                    self._progress_at = self._now()
            if self._reader.buffered:
                self._progress_at = self._now()

    def _wait(self, wait_ready: Callable[[float], bool], limit_wait: Callable[[float], float]) -> None:
        """Wait until the socket is ready."""
        while not wait_ready(limit_wait(POLL_S)):
            if self._now() - self._progress_at >= self._timeout_ns:
                raise OutcomeUnknown(f"{self._client.calls.describe_target()}; the write may have happened")
            # If the node serves the main connection but not this one, a firewall may have dropped this one.
            is_tcp = self._socket.family in (socket.AF_INET, socket.AF_INET6)
            is_dropped = is_tcp and self._probed_at - self._progress_at >= self._timeout_ns // 2
            if is_dropped or self._client.connection_token is not self._main_connection:
                raise _Unusable
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self._probe)

    # ------------------------------------------------------------------ in the event loop

    def _probe(self) -> None:
        """Keep a read pending on the main connection, because a client without pending calls is slow to fail over."""
        if not self._is_probing and self._client.guard.is_open:
            self._is_probing = True
            self._client.probe(partial(self._on_probe_result, self._now()))

    def _on_probe_result(self, sent_at: int, result: Result) -> None:
        self._is_probing = False
        if isinstance(result, bytes):
            self._probed_at = sent_at

    async def resume(self, command: bytes) -> bytes:
        """Complete the write of *command* on the main connection, and retire the link."""
        assert self.loan is not None, "the link was in use"
        try:
            if self._is_sent:
                return await self._client.resume_write(self.loan, command, self._progress_at, self._reply)
        finally:
            self.retire()
        return await self._client.write(command)

    def retire(self) -> None:
        """Close the link, which no thread is using, and give the session back to the client."""
        self._socket.close()
        self._retired.set()
        if self.loan is not None:
            self._client.return_session(self.loan)

    async def wait_until_retired(self) -> None:
        """Wait until the link has failed or is idle."""
        while not self._retired.is_set():
            used_at = self._progress_at
            with trio.move_on_after(IDLE_S):
                await self._retired.wait()
            if used_at == self._progress_at and self.claim(self):
                self.retire()

    def close(self) -> None:
        """End the connection, and wake the thread that is using it, if any."""
        if self.claim(self):
            self.retire()
        else:
            # Closing would free the descriptor for reuse, and ``SSLSocket.shutdown`` would turn off encryption.
            with suppress(OSError):
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)


class _Unusable(Exception):
    """The link will not deliver the reply."""
