"""Socket I/O for a Redis connection, with read-ahead for clients that send without reading replies.

Most Redis clients send a whole pipeline before they read the first reply. If the server stopped reading while its
replies were blocked, both sides would deadlock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from huton._runtime.eventloop.coroutines import CallbackFuture, InTask, append_and_call
from huton._runtime.eventloop.interrupts import ProtectedNursery
from huton._runtime.eventloop.slices import report_long_work
from huton._server.common.listener import RECEIVE_BYTES, send
from huton._server.common.reply_budget import SMALL_MESSAGE_BYTES
from huton._server.common.request_budget import get_request_budget
from huton.core.replica.timeout_extension import LARGE_ENTRY_BYTES

if TYPE_CHECKING:
    from huton._runtime.eventloop.polled_stream import PolledStream
    from huton._server.common.listener import ClientSlot
    from huton._server.redis.session import RedisSession


READ_AHEAD_BYTES_MAX: Final = 64 << 20
"""Maximum number of bytes buffered for one client while it is not reading replies."""

TOTAL_READ_AHEAD_BYTES_MAX: Final = 256 << 20
"""Maximum total bytes of input that the server buffers for clients that are not reading their replies.

At this limit, connections wait for buffer space.
"""

SLOW_CLIENT_TIMEOUT_S: Final = 2.0
"""The interval at which the server disconnects one client while its buffers for pipelined input are full.

The server picks a client that has input buffered and is not reading its replies.
"""

CHUNK_OVERHEAD_BYTES: Final = 64
"""Memory overhead charged for each buffered chunk, in addition to its length."""

PARTIAL_COMMAND_TIMEOUT_S: Final = 30.0
"""Read timeout for a client that is in the middle of a command or has not authenticated yet.

Other clients may be idle between commands indefinitely, as pooled connections are.
"""


class PipelineBudget:
    """Tracks the input that one server has buffered from clients that are not reading their replies.

    Attributes:
        size: the buffered bytes.
        blocked_senders: a cancel scope for each send that is blocked because its client is not reading, oldest first.
    """

    def __init__(self) -> None:
        self.size = 0
        self.blocked_senders: dict[trio.CancelScope, None] = {}
        self._space_available = trio.Event()
        self._space_lock = trio.Lock()

    def adjust(self, size: int) -> None:
        """Add *size*, which may be negative, to the buffered total."""
        self.size += size
        if self.size < TOTAL_READ_AHEAD_BYTES_MAX:
            self._space_available.set()

    async def wait_for_space(self) -> None:
        """Wait until there is memory to buffer more input.

        While waiting, periodically disconnect the client whose replies have been blocked for the longest time.
        """
        async with self._space_lock:
            while self.size >= TOTAL_READ_AHEAD_BYTES_MAX:
                if self._space_available.is_set():
                    self._space_available = trio.Event()
                with trio.move_on_after(SLOW_CLIENT_TIMEOUT_S) as timeout:
                    await self._space_available.wait()
                if timeout.cancelled_caught and self.blocked_senders:
                    next(iter(self.blocked_senders)).cancel()


class StreamTransport:
    """Sends and receives on a Redis client's socket.

    Args:
        session: the client's session.
        polled_stream: the connection.
        pipeline_budget: limits the input that the server buffers from clients that are not reading their replies.
        slot: counts the connection against the server's client limit, starting with the first reply after the client
            has authenticated.
    """

    def __init__(
        self, session: RedisSession, polled_stream: PolledStream, pipeline_budget: PipelineBudget, slot: ClientSlot
    ) -> None:
        self._slot = slot
        self._admitted = False
        self._session = session
        self._polled_stream = polled_stream
        self._pipeline_budget = pipeline_budget
        self._buffered: deque[bytes | bytearray] = deque()
        self._buffered_bytes = 0
        self._reservation = get_request_budget().new_reservation()
        self._is_sending = False
        self._keep_alive_sent: trio.Event | None = None

    def receive(self, has_read_deadline: bool) -> Awaitable[bytes | bytearray]:
        """Return an awaitable for the next data. It gives ``b""`` on disconnect, on timeout, or after ``wake``."""
        if has_read_deadline and self._session.authenticated and not self._slot.admitted:
            # This connection has authenticated and is sending a command. Count it as a client, so that a new connection
            # cannot evict it.
            self._slot.admit()
        if self._session.partial_command_bytes > SMALL_MESSAGE_BYTES:
            return InTask(self._receive_large_command)
        if self._buffered:
            return InTask(self._pop_buffered)
        return InTask(self._receive_with_timeout) if has_read_deadline else self._polled_stream.receive(RECEIVE_BYTES)

    @property
    def call_soon(self) -> Callable[[Callable[[], None]], None]:
        """A function that schedules a callback in the current iteration of the node's I/O loop (the reactor)."""
        return self._polled_stream.soon

    def wake(self) -> None:
        """Make a pending ``receive`` return, unless the client is in the middle of a command."""
        self._polled_stream.wake()

    async def _receive_large_command(self) -> bytes | bytearray:
        """Reserve memory for the whole of a large command, then receive and return the command's next chunk."""
        await self._reservation.acquire(self._session.partial_command_bytes)
        if self._session.partial_command_bytes > LARGE_ENTRY_BYTES:
            report_long_work()
        return await (self._pop_buffered() if self._buffered else self._receive_with_timeout())

    async def _pop_buffered(self) -> bytes | bytearray:
        """Yield to other tasks, then return the oldest buffered chunk."""
        await trio.lowlevel.checkpoint()
        piece = self._buffered.popleft()
        self._adjust_buffered_bytes(-len(piece) - CHUNK_OVERHEAD_BYTES)
        return piece

    async def _receive_with_timeout(self) -> bytes | bytearray:
        with self._reservation.read_timeout(PARTIAL_COMMAND_TIMEOUT_S):
            return await self._polled_stream.stream.receive_some(RECEIVE_BYTES)
        return b""

    async def send(self, pieces: Sequence[bytes]) -> None:
        """Send *pieces* immediately if the socket accepts them. Otherwise wait in a trio task.

        Raises:
            BrokenResourceError: the client disconnected or was evicted for reading too slowly.
        """
        if not self._slot.admitted and self._session.authenticated:
            self._slot.admit()
        # An answered command no longer uses memory, and a connection has only one large command at a time.
        if self._reservation.size:
            self._reservation.release()
        rest = pieces
        size = len(pieces[0]) if len(pieces) == 1 else sum(map(len, pieces))
        if size <= SMALL_MESSAGE_BYTES and self._keep_alive_sent is None:
            left = self._polled_stream.send_now(b"".join(pieces))
            if not left:
                return
            rest = [bytes(left)]
        self._is_sending = True
        await InTask(partial(self._send_and_read_ahead, rest))
        self._is_sending = False

    @property
    def is_sending(self) -> bool:
        """Whether a trio task is writing to the connection."""
        return self._is_sending or self._keep_alive_sent is not None

    def send_keep_alive(self, message: bytes) -> None:
        """Send *message* ahead of the reply for which the client is waiting. An idle client gets nothing."""
        if not self.is_sending and not self._polled_stream.is_receiving:
            self._keep_alive_sent = trio.Event()
            trio.lowlevel.spawn_system_task(self._send_keep_alive, message, self._keep_alive_sent)

    async def _send_keep_alive(self, message: bytes, sent: trio.Event) -> None:
        # Any error in a system task would end the event loop. The handler detects a broken connection itself.
        with suppress(Exception):
            await self._polled_stream.stream.send_all(message)
        self._keep_alive_sent = None
        sent.set()

    def reply_and_receive(self, reply: bytes, receiver: Callable[[bytes | Exception], None]) -> bytes | None:
        """Send a small *reply* without blocking, and pass the client's next data to *receiver*.

        See ``RedisTransport.reply_and_receive`` for the return value.
        """
        # Cache the flag: with many clients, each additional object accessed here is a CPU cache miss.
        self._admitted = self._admitted or self._slot.admitted
        if self._buffered_bytes or not self._admitted or self._keep_alive_sent is not None:
            return reply
        rest = self._polled_stream.send_now(reply)
        if rest:
            return bytes(rest)
        self._polled_stream.listen(RECEIVE_BYTES, receiver)
        return None

    async def _send_and_read_ahead(self, pieces: Sequence[bytes]) -> None:
        broken: trio.BrokenResourceError | None = None
        async with ProtectedNursery() as nursery:
            with trio.CancelScope() as sending:
                if self._session.authenticated:
                    nursery.start_soon(self._read_ahead_loop, sending)
                if self._keep_alive_sent is not None:
                    await self._keep_alive_sent.wait()
                try:
                    await send(self._polled_stream.stream, pieces)
                except trio.BrokenResourceError as error:
                    broken = error  # Raised below, so that it is not wrapped in an exception group.
            nursery.cancel_scope.cancel()
        if sending.cancelled_caught:
            raise trio.BrokenResourceError("the client kept sending without reading replies while others were waiting")
        if broken is not None:
            raise broken

    async def _read_ahead_loop(self, sending: trio.CancelScope) -> None:
        """Buffer the client's input while a send to that client is blocked, until the buffer limits are reached."""
        if self._buffered_bytes:
            self._pipeline_budget.blocked_senders[sending] = None
        try:
            while self._buffered_bytes < READ_AHEAD_BYTES_MAX and await self._read_ahead():
                self._pipeline_budget.blocked_senders[sending] = None
            await trio.sleep_forever()
        except trio.BrokenResourceError:
            pass  # The sending task detects the broken connection too.
        finally:
            self._pipeline_budget.blocked_senders.pop(sending, None)

    async def _read_ahead(self) -> bool:
        """Buffer the next chunk from the client, and return False at end of stream.

        The end of stream is not buffered, because a later read detects it again.
        """
        await self._pipeline_budget.wait_for_space()
        piece = await self._polled_stream.stream.receive_some(RECEIVE_BYTES)
        if piece:
            self._buffered.append(piece)
            self._adjust_buffered_bytes(len(piece) + CHUNK_OVERHEAD_BYTES)
        return bool(piece)

    def watch_for_disconnect(
        self, outcome: CallbackFuture[bytes], disconnected: Callable[[], None]
    ) -> Awaitable[bytes]:
        """Wait for *outcome*, and call *disconnected* if the client closes the connection in the meantime."""
        return InTask(partial(self._watch_for_disconnect, outcome, disconnected))

    async def _watch_for_disconnect(self, outcome: CallbackFuture[bytes], disconnected: Callable[[], None]) -> bytes:
        results: list[bytes | Exception] = []
        waiting = trio.CancelScope()
        outcome.start(partial(append_and_call, results, waiting.cancel))
        with waiting:
            connected = True
            try:
                while connected and self._buffered_bytes < READ_AHEAD_BYTES_MAX:
                    connected = await self._read_ahead()
            except trio.BrokenResourceError:
                connected = False
            if not connected:
                disconnected()
            await trio.sleep_forever()
        result = results[0]
        if isinstance(result, Exception):
            raise result
        return result

    def has_hung_up(self) -> bool:
        """Return whether the end of the client's input has arrived. With TLS, the result is always false."""
        socket = self._polled_stream.socket if self._buffered_bytes < READ_AHEAD_BYTES_MAX else None
        piece = None if socket is None else socket.receive(RECEIVE_BYTES)
        if piece:
            self._buffered.append(piece)
            self._adjust_buffered_bytes(len(piece) + CHUNK_OVERHEAD_BYTES)
        return piece == b""

    def _adjust_buffered_bytes(self, size: int) -> None:
        self._buffered_bytes += size
        self._pipeline_budget.adjust(size)

    def close(self) -> None:
        """Free the input buffered from this client, and release the memory reserved for its request."""
        self._buffered.clear()
        self._adjust_buffered_bytes(-self._buffered_bytes)
        self._reservation.release()
