"""A fast path for the most common requests: a single GET, SET or addition to a collection, without pipelining.

The general connection handler is a coroutine that parses and batches commands. It is resumed twice per command: once
for the request and once for the result. That overhead costs more than a GET or SET itself. The fast path therefore uses
plain callbacks while the handler stays suspended, and passes anything unusual back to the handler. The client gets the
same replies either way.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from huton._runtime.backend.monitoring.connection_stats import RequestKind
from huton._runtime.eventloop.coroutines import CallbackFuture, call_when_done
from huton._server.common.reply_budget import SMALL_MESSAGE_BYTES
from huton._server.redis.calls import decode_call_reply, make_call
from huton._server.redis.commands.slowlog import record_if_slow
from huton._server.redis.connection import RedisConnection
from huton._server.redis.resp import SINGLE_COMMAND_BYTES_MAX, CommandParser, encode, parse_single_command
from huton._server.redis.transport import RedisTransport
from huton.core.kv.commands import Set, encode_command_unchecked
from huton.core.kv.keyspace import get_value
from huton.core.kv.limits import V9_KEY_BYTES_MAX
from huton.core.kv.redis.additions import ADDITIONS
from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.results import RevisionResult, encode_result
from huton.errors import CorruptRecord, RemoteError, RequestError

GET_PREFIX: Final = b"*2\r\n$3\r\nGET\r\n"
SET_PREFIX: Final = b"*3\r\n$3\r\nSET\r\n"
LOWER_GET_PREFIX: Final = GET_PREFIX.lower()
LOWER_SET_PREFIX: Final = SET_PREFIX.lower()

KEY_LENGTH_HEADERS: Final = {length: b"$%d" % length for length in range(1, V9_KEY_BYTES_MAX + 1)}

GET_HEADERS_BY_LENGTH: Final = {
    len(GET_PREFIX) + len(length_header) + length + 4: (
        GET_PREFIX + length_header + b"\r\n",
        LOWER_GET_PREFIX + length_header + b"\r\n",
    )
    for length, length_header in KEY_LENGTH_HEADERS.items()
}
"""Maps the total length of an encoded GET request to the bytes that precede the key, for both ``GET`` and ``get``."""

SET_RESULT_PREFIX: Final = encode_result(RevisionResult(0))[:-1]
"""The bytes with which the state machine's encoded result of a ``Set`` command begins."""

ADDITION_HEADS: Final = tuple(
    b"\n$%d\r\n%b\r\n" % (len(name), spelling) for name in ADDITIONS for spelling in (name, name.lower())
)
"""What follows the number of arguments in one of the ``ADDITIONS``, starting at the line feed."""


class FastPath:
    """Serves one connection's single GET, SET and ``ADDITIONS`` with callbacks, bypassing the general handler.

    Args:
        connection: the connection's protocol state. The fast path queues there any command that it cannot execute, and
            any reply that it cannot send immediately.
        transport: the client's transport.
    """

    def __init__(self, connection: RedisConnection, transport: RedisTransport) -> None:
        self._connection = connection
        self._session = session = connection.session
        self._backend = session.backend
        self._server = session.server
        self._slow_log = session.server.slow_log
        self._requests = session.server.stats.requests
        # Bind these methods once, because they are used for every command.
        self._reply_and_receive = transport.reply_and_receive
        self._now: Callable[[], int] = session.server.clock.now
        self._call_soon = transport.call_soon
        self._on_data: Callable[[Any], None] = self._handle_data
        self._on_read: Callable[[Any], None] = self._finish_get
        self._on_reply_ready: Callable[[], None] = self._send_read_reply
        self._on_write: Callable[[Any], None] = self._finish_set
        self._on_call: Callable[[Any], None] = self._finish_addition
        self._resume: Callable[[Exception | None], None] = _noop
        # The raw request in progress, and the key and reply of a GET.
        self._data = b""
        self._key = b""
        self._read_reply = b""

    def receive(self, data: bytes) -> Awaitable[None] | None:
        """Handle *data* from the client. Return an awaitable if the fast path takes over, otherwise None.

        The fast path serves single commands while the general connection handler waits for the awaitable.
        The awaitable completes when that handler has work to do or must read from the transport again.
        """
        if (
            (data.startswith((GET_PREFIX, SET_PREFIX, LOWER_GET_PREFIX, LOWER_SET_PREFIX)) or _is_addition(data))
            and self._connection.allows_fast_path
            and self._backend.data_version
        ):
            self._data = data
            return CallbackFuture(self._start)
        self._connection.receive(data)
        return None

    def close(self) -> None:
        """Break the reference cycles, so that the connection's buffers are freed without a garbage collection."""
        self._on_data = self._on_read = self._on_write = self._on_call = self._resume = self._on_reply_ready = _noop

    def _start(self, resume: Callable[[Exception | None], None]) -> None:
        self._resume = resume
        self._handle_data(self._data)

    def _resume_handler(self, error: Exception | None = None) -> None:
        """Resume the suspended connection handler. If *error* is given, raise it inside the handler."""
        resume, self._resume, self._data = self._resume, _noop, b""
        resume(error)

    # ------------------------------------------------------------------ commands

    def _handle_data(self, data: bytes | Exception) -> None:
        if not isinstance(data, bytes):
            self._resume_handler(data)
            return
        self._data = data
        is_write = data.startswith(SET_PREFIX) or data.startswith(LOWER_SET_PREFIX)
        try:
            started = self._try_set(data) if is_write else self._try_get(data)
            if not started and _is_addition(data):
                is_write = True
                started = self._try_addition(data)
        except Exception as error:
            self._fail("write" if is_write else "read", error)
            return
        if not started:
            self._fall_back(data)

    def _try_get(self, data: bytes) -> bool:
        heads = GET_HEADERS_BY_LENGTH.get(len(data))
        if heads is None or not (data.startswith(heads[0]) or data.startswith(heads[1])) or not data.endswith(b"\r\n"):
            return False
        self._key = data[len(heads[0]) : len(data) - 2]
        self._session.last_command, self._session.active_ns = b"GET", self._now()
        call_when_done(self._backend.confirm_read(), self._on_read)
        return True

    def _try_set(self, data: bytes) -> bool:
        pieces = data[len(SET_PREFIX) :].split(b"\r\n", 3)
        if (
            len(pieces) < 4
            or len(data) > SINGLE_COMMAND_BYTES_MAX
            or pieces[0] != KEY_LENGTH_HEADERS.get(len(pieces[1]))
        ):
            return False
        value = pieces[3][: len(pieces[3]) - 2]
        if pieces[2] != b"$%d" % len(value) or not pieces[3].endswith(b"\r\n"):
            return False
        if len(value) > self._backend.value_bytes_max:
            return False
        self._session.last_command, self._session.active_ns = b"SET", self._now()
        call_when_done(
            self._backend.submit(encode_command_unchecked(Set(self._session.bucket, pieces[1], value))), self._on_write
        )
        return True

    def _try_addition(self, data: bytes) -> bool:
        command = parse_single_command(data)
        if command is None:
            return False
        row = TABLE[command[0].upper()]
        if len(command) < -row.arity or self._backend.data_version < row.revised:
            return False
        self._session.last_command, self._session.active_ns = command[0], self._now()
        call_when_done(self._backend.submit(encode_command_unchecked(make_call(self._session, command))), self._on_call)
        return True

    def _fall_back(self, data: bytes) -> None:
        """Leave the fast path, and pass *data* to the general connection handler.

        Empty *data* means that the stream has ended or that push messages are waiting to be sent.
        """
        try:
            if data:
                self._connection.receive(data)
        except Exception as error:
            self._resume_handler(error)
        else:
            self._resume_handler()

    # ------------------------------------------------------------------ replies

    def _finish_get(self, result: object) -> None:
        if isinstance(result, Exception):
            self._fail("read", result)
            return
        try:
            value = get_value(self._backend.state(), self._session.bucket, self._key)
        except Exception as error:
            self._fail("read", error)
            return
        if value is None:
            self._server.misses += 1
            self._reply("read", b"".join(encode(None, self._session.protocol)))
        elif len(value) <= SMALL_MESSAGE_BYTES:
            self._server.hits += 1
            # Do all lookups first and all sends afterwards, so that the code of each phase stays in the CPU cache.
            self._read_reply = b"$%d\r\n%b\r\n" % (len(value), value)
            self._call_soon(self._on_reply_ready)
        elif self._server.reply_budget.size:
            # A large reply may have to wait for the reply budget.
            self._fall_back(self._data)
        else:
            self._server.hits += 1
            self._record_if_slow()
            self._connection.queue_fast_path_reply("read", value)
            self._resume_handler()

    def _send_read_reply(self) -> None:
        reply, self._read_reply = self._read_reply, b""
        self._reply("read", reply)

    def _finish_set(self, result: bytes | Exception) -> None:
        if not isinstance(result, bytes):
            self._fail("write", result)
        elif result.startswith(SET_RESULT_PREFIX):
            self._reply("write", b"+OK\r\n")
        else:
            self._resume_handler(RemoteError(f"expected the result of a Set, got {result[:20]!r}"))

    def _finish_addition(self, result: bytes | Exception) -> None:
        if not isinstance(result, bytes):
            self._fail("write", result)
            return
        try:
            reply = b"".join(encode(decode_call_reply(result), self._session.protocol))
        except Exception as error:
            self._fail("write", error)
        else:
            self._reply("write", reply)

    def _fail(self, kind: RequestKind, error: Exception) -> None:
        """Send *error* to the client if it concerns only this request, and otherwise to the connection handler."""
        if not isinstance(error, RequestError | CorruptRecord):
            self._resume_handler(error)
            return
        try:
            self._record_if_slow()
            self._connection.queue_fast_path_reply(kind, self._server.error_reply(error))
        except Exception as another:
            self._resume_handler(another)
        else:
            self._resume_handler()

    def _record_if_slow(self) -> None:
        record_if_slow(self._session, CommandParser(unauthenticated=False).feed(self._data)[0])

    def _reply(self, kind: RequestKind, reply: bytes) -> None:
        self._server.commands_processed += 1
        self._requests[kind] += 1
        session = self._session
        if self._now() - session.active_ns >= self._slow_log.threshold_ns:
            self._record_if_slow()
        rest = reply if session.messages or session.closing else self._reply_and_receive(reply, self._on_data)
        if rest is not None:
            self._connection.queue_encoded_reply(rest)
            self._resume_handler()


def _is_addition(data: bytes) -> bool:
    """Return whether *data* seems to start with one of the ``ADDITIONS``, with a one-digit number of words."""
    return data.startswith(ADDITION_HEADS, 3)


def _noop(_: object = None) -> None:
    """Do nothing. This is the placeholder callback that is used while the connection handler is not suspended."""
