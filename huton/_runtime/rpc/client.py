"""The trio RPC client, which maintains a connection to a node in another process."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

import trio

from huton._runtime.eventloop.env import Clock
from huton._runtime.eventloop.interrupts import ProtectedNursery, protected_methods
from huton._runtime.eventloop.thread_guard import DirectoryGone, ThreadGuard
from huton._runtime.eventloop.wakeup import TaskWaiter, Wakeup
from huton._runtime.rpc.client_protocol import Loan, PendingCalls, Result, ResultCallback
from huton._runtime.rpc.handshake import ClientHandshake
from huton._runtime.rpc.send_buffer import SendBuffer
from huton._util.system.loggers import get_logger
from huton.core.wire.frames import FRAME_BYTES_MAX, FrameReader
from huton.core.wire.rpc import (
    ClientKeepAlive,
    ClientMessage,
    ClientRefusal,
    ClientReply,
    ClientWelcome,
    NodeRequest,
    QueryRequest,
    decode_client_frame,
)
from huton.errors import (
    Fenced,
    FrameError,
    HutonError,
    MemberRemoved,
    NameTaken,
    NoLeader,
    OutdatedCopy,
    ReadOnly,
    SafetyViolation,
    WrongCluster,
)

log: Final = get_logger("huton.node")

FATAL_ERRORS: Final = (MemberRemoved, NameTaken, OutdatedCopy, SafetyViolation, WrongCluster)
"""The errors that no restart of a shared node cures. They end the block of each program."""

RECEIVE_BYTES: Final = 1 << 18

GRACE_S: Final = 0.25
"""A client waits this much longer than the node's timeout, so that it can report the node's more specific error."""

HANDSHAKE_TIMEOUT_S: Final = 5.0
"""The client considers a node hung if the node sends nothing for this long during the handshake.

A node that is merely slow to start sends a keep-alive every second.
"""

EXPIRY_POLL_S: Final = 0.1
"""How often pending calls are checked for timeouts."""

REFUSAL_RETRY_S: Final = 0.75
"""The delay before reconnecting after the node refused the client.

A process that has failed to start exits after a second. No attempt may coincide with that exit: a program with bad
settings would start the next process each time, ahead of the programs that wait with good ones.
"""

CLOSE_TIMEOUT_S: Final = 0.5
"""The timeout for sending the final messages when the client closes."""

RECONNECT_DELAY_S: Final = 0.02
"""The delay before reconnecting after the node closed the connection during the handshake."""

Dial = Callable[[], Awaitable[trio.abc.Stream]]
"""A function that returns a connection, waiting as long as necessary.

It raises a ``HutonError`` if connecting is impossible.
"""


@protected_methods
class RpcClient(ABC):
    """The base class of the trio RPC clients. It manages calls; subclasses maintain the connection.

    Args:
        clock: the time source.
        timeout_s: the timeout of each call.

    Attributes:
        calls: the pending calls.
        welcome: the node's latest welcome message.
        guard: rejects calls from outside the event loop that created the client.
        check_directory: raises ``DirectoryGone`` if the node's shared data directory is gone. Thread-safe.
        write_refusal: why this client may not write; empty if it may.
        failure: the error that has ended this client after its first connection, if any.
        is_opening: whether ``open`` is still waiting for a shared node. If that node is replaced by one that fails to
            start, the error ends this client, as it would on the first connection.
    """

    def __init__(self, clock: Clock, timeout_s: float) -> None:
        self.calls: Final = PendingCalls(round((timeout_s + GRACE_S) * 1e9))
        self.guard: Final = ThreadGuard()
        self.check_directory: Callable[[], None] = lambda: None
        self.write_refusal = ""
        self.failure: HutonError | None = None
        self.is_opening = False
        self.welcome: ClientWelcome
        self.timeout_s: Final = timeout_s
        self._clock = clock
        # The send buffer of the current connection, if there is one.
        self._sender: SendBuffer | None = None
        self._call_wakeup = Wakeup()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> NoReturn:
        """Maintain a connection until cancelled. Report the task as started to trio once the first connection is open.

        Raises:
            HutonError: the first connection could not be established, or see ``failure``.
        """
        try:
            await self._stay_connected(task_status.started)
        finally:
            self.guard.close()
            self.calls.describe_target = lambda: "this node was closed"
            self.calls.close()
            sender, self._sender = self._sender, None
            if sender is not None:
                with trio.move_on_after(CLOSE_TIMEOUT_S, shield=True):
                    await sender.close(self.calls.take_outgoing())

    @abstractmethod
    async def _stay_connected(self, started: Callable[[], object]) -> NoReturn:
        """Connect, call *started*, and reconnect as needed.

        When cancelled, this method must leave the sending side of the connection (``_sender``) open. ``run`` still
        needs it to send the client's last messages before closing.
        """

    @property
    def is_connected(self) -> bool:
        """Whether the client currently has a connection to a node."""
        return self.guard.is_open and self._sender is not None

    @property
    def in_contact(self) -> bool:
        """Whether the client is connected, and the node last reported contact with its cluster. Thread-safe."""
        return self.is_connected and self.welcome.in_contact

    @property
    def connection_token(self) -> object:
        """An object that identifies the current connection; None if there is none. Thread-safe."""
        return self._sender

    def hold_sends(self) -> None:
        """Send the next call together with those that the other ready tasks make. The node then syncs only once."""
        if self._sender is not None:
            self._sender.hold()

    def _flush(self) -> None:
        """Send the frames that the pending calls have queued."""
        if self._sender is not None and (data := self.calls.take_outgoing()):
            self._sender.send(data)

    # ------------------------------------------------------------------ calls

    def check_writable(self) -> None:
        """Raise ``ReadOnly`` if this client may not write."""
        if self.write_refusal:
            self.guard.check_usable()
            raise ReadOnly(f"{self.write_refusal}; nothing was written")

    async def write(self, command: bytes, *, keeps_retrying: bool = False) -> bytes:
        """Execute *command* exactly once, and return its result.

        Args:
            command: the encoded command, as stored in the log.
            keeps_retrying: whether to wait beyond the timeout while the outcome is unknown.

        Raises:
            RequestError: the write failed or its outcome is unknown. The subclass gives the reason.
        """
        self.check_writable()
        start = partial(self.calls.write, self._clock.now(), command, keeps_retrying=keeps_retrying)
        return await self._call(start)

    async def query(self, query: bytes, *, since: int | None = None) -> bytes:
        """Run *query* on the node, and return its result.

        The read is linearizable, unless *since* is given. Then it may use any state at revision *since* or later.

        Raises:
            RequestError: the read failed. The subclass gives the reason.
        """
        start = partial(
            self.calls.request, self._clock.now(), lambda request_id: QueryRequest(request_id, query, since)
        )
        return await self._call(start)

    async def call_node(self, method: str, arguments: bytes) -> bytes:
        """Call *method* on the node, and return its result.

        Raises:
            HutonError: the error that the method raised.
        """
        start = partial(
            self.calls.request, self._clock.now(), lambda request_id: NodeRequest(request_id, method, arguments)
        )
        return await self._call(start)

    @trio.lowlevel.enable_ki_protection
    def notify_node(self, method: str, arguments: bytes) -> None:
        """Call *method* on the node without waiting for the reply."""
        self.guard.check_usable()
        self.calls.request(
            self._clock.now(), lambda request_id: NodeRequest(request_id, method, arguments), _ignore_result
        )
        self._call_wakeup.set()
        self._flush()

    def probe(self, callback: ResultCallback) -> None:
        """Start an empty linearizable read, and pass its result to *callback*."""
        self.calls.request(self._clock.now(), lambda request_id: QueryRequest(request_id, b""), callback)
        self._call_wakeup.set()
        self._flush()

    async def resume_write(self, loan: Loan, command: bytes, sent_at: int, reply: ClientReply | None) -> bytes:
        """Complete a write that another connection has sent; see ``PendingCalls.resume_write``."""

        def start(waiter: TaskWaiter) -> int:
            def wake(result: Result) -> None:
                # The result may be known at once, but only a task that is waiting can be woken.
                trio.lowlevel.current_trio_token().run_sync_soon(waiter, result)

            return self.calls.resume_write(self._clock.now(), loan, command, wake, sent_at=sent_at, reply=reply)

        return await self._call(start)

    def return_session(self, loan: Loan) -> None:
        """See ``PendingCalls.return_session``."""
        self.calls.return_session(loan)
        self._flush()

    async def _call(self, start: Callable[[TaskWaiter], int]) -> bytes:
        await trio.lowlevel.checkpoint_if_cancelled()
        self.guard.check_task()
        if not self.calls:  # One check covers a burst of calls. The node checks each write too.
            self.check_directory()
        waiter = TaskWaiter()
        id = start(waiter)
        self._call_wakeup.set()
        self._flush()
        try:
            return await waiter.wait()
        except trio.Cancelled, KeyboardInterrupt:
            self.calls.abort(id)
            raise


class SharedNodeClient(RpcClient):
    """A client of the node that owns a shared data directory.

    Args:
        dial: opens a connection.
        clock, timeout_s: see ``RpcClient``.
        describe_target: returns a description of the node, for timeout messages.

    Attributes:
        fingerprint: returns this program's ``ClientRefusal.fingerprint``.
        check_welcome: raises ``WrongCluster`` if this program must not use the node that has sent the message.
        on_reconnected: is called for each connection after the first.
    """

    def __init__(self, dial: Dial, clock: Clock, timeout_s: float, describe_target: Callable[[], str]) -> None:
        super().__init__(clock, timeout_s)
        self.fingerprint: Callable[[], str] = str
        self.check_welcome: Callable[[ClientWelcome], None] = lambda _: None
        self.on_reconnected: Callable[[], None] = lambda: None
        self._dial = dial
        self._describe_target = describe_target
        # The reason that the node gave for refusing the connection, if any.
        self._refusal = ""
        self.calls.describe_target = lambda: self._refusal or f"no reply from {describe_target()}"

    async def _stay_connected(self, started: Callable[[], object]) -> NoReturn:
        stream, reader = await self._connect(is_first=True)
        async with ProtectedNursery() as nursery:
            nursery.start_soon(self._expire_calls)
            started()
            while True:
                await self._run_connection(stream, reader)
                stream, reader = await self._reconnect()
                self.on_reconnected()

    async def _expire_calls(self) -> NoReturn:
        while True:
            await self._call_wakeup.wait()
            while self.calls:
                await trio.sleep(EXPIRY_POLL_S)
                self.calls.expire(self._clock.now())
                self._flush()

    async def _reconnect(self) -> tuple[trio.abc.Stream, FrameReader]:
        """Reconnect to the node, and retry if it refuses. Pending calls still time out in the meantime."""
        while self.failure is None:
            try:
                return await self._connect()
            except DirectoryGone as error:
                log.error("%s", error)
                self._refusal = str(error)
                self.calls.close()
                await trio.sleep_forever()
            except FATAL_ERRORS as error:
                self.failure = error
            except HutonError as error:
                if self.is_opening and not isinstance(error, NoLeader):
                    self.failure = error
                    break
                if str(error) != self._refusal:
                    log.error("cannot reconnect to the shared node, and will try again: %s", error)
                self._refusal = str(error)
                await trio.sleep(REFUSAL_RETRY_S)
        raise self.failure

    async def _connect(self, *, is_first: bool = False) -> tuple[trio.abc.Stream, FrameReader]:
        """Connect to the node's process, and wait until the node has finished starting.

        Raises:
            HutonError: the node refused the client, or could not be opened.
        """
        while True:
            stream = await self._dial()
            reader, handshake = FrameReader(FRAME_BYTES_MAX), ClientHandshake(None, os.getpid(), updates=True)
            try:
                await stream.send_all(handshake.hello)
                while handshake.welcome is None:
                    message = await self._receive_message(stream, reader)
                    if isinstance(message, ClientRefusal) and message.fingerprint not in ("", self.fingerprint()):
                        # That process exits soon, and this program can then start one with its own settings.
                        raise trio.BrokenResourceError("the node has failed with another program's settings")
                    if isinstance(message, ClientKeepAlive) and message.fence and not is_first:
                        # Without a client, that process would exit, and a new one would fence the later instance.
                        self._refusal, self.calls.timeout_error = message.fence, Fenced
                    else:
                        handshake.receive(message)
                self.check_welcome(handshake.welcome)
            except trio.BrokenResourceError, trio.ClosedResourceError:
                # A standby process is taking over, or a new one is about to start.
                await trio.aclose_forcefully(stream)
                await trio.sleep(RECONNECT_DELAY_S)
            except BaseException:
                await trio.aclose_forcefully(stream)
                raise
            else:
                self.welcome, self._refusal, self.calls.timeout_error = handshake.welcome, "", NoLeader
                return stream, reader

    async def _receive_message(self, stream: trio.abc.Stream, reader: FrameReader) -> ClientMessage:
        """Return the node's next handshake message.

        Raises:
            NoLeader: the node sent nothing before the timeout.
            BrokenResourceError: the node closed the connection.
        """
        timeout_s = max(self.timeout_s, HANDSHAKE_TIMEOUT_S)
        while (frame := reader.next_frame()) is None:
            with trio.move_on_after(timeout_s) as timeout_scope:
                data = await stream.receive_some(RECEIVE_BYTES)
            if timeout_scope.cancelled_caught:
                raise NoLeader(f"no reply from {self._describe_target()}")
            if not data:
                raise trio.BrokenResourceError("the node closed the connection")
            reader.feed(data)
        return decode_client_frame(frame.kind, frame.payload)

    async def _run_connection(self, stream: trio.abc.Stream, reader: FrameReader) -> None:
        """Send calls and receive replies on *stream* until the connection ends."""
        sender = self._sender = SendBuffer(stream)
        self.calls.on_connected(self._clock.now(), has_positions=True)
        async with ProtectedNursery() as nursery:
            nursery.start_soon(sender.run)
            try:
                await self._receive_replies(stream, reader)
            except WrongCluster as error:
                self.failure = error
            nursery.cancel_scope.cancel()
        # Not in a ``finally``: after a cancellation, ``run`` still needs the sender to end the session.
        self._sender = None
        self.calls.on_disconnected()
        await trio.aclose_forcefully(stream)

    async def _receive_replies(self, stream: trio.abc.Stream, reader: FrameReader) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError, FrameError):
            while True:
                now = self._clock.now()
                while (frame := reader.next_frame()) is not None:
                    message = decode_client_frame(frame.kind, frame.payload)
                    if isinstance(message, ClientReply):
                        self.calls.handle_reply(now, message)
                    elif isinstance(message, ClientWelcome):
                        self.check_welcome(message)  # A new node learns its cluster later.
                        self.welcome = message
                    elif isinstance(message, ClientKeepAlive):
                        self.calls.on_keep_alive(now)
                self._flush()
                data = await stream.receive_some(RECEIVE_BYTES)
                if not data:
                    return
                reader.feed(data)


def _ignore_result(_: object) -> None:
    """Discard the result of a call that no caller waits for."""
