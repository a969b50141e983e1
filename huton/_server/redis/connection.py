"""The protocol state of one Redis connection, without I/O: turn bytes into commands, and replies into bytes.

    while not session.closing:
        if connection.needs_input:
            connection.receive(...)                             # bytes from the client
        while (run := connection.next_run(now)) is not None:
            connection.queue_replies(...)                       # the results of executing the run
        ...                                                     # send connection.pop_output()

Pipelined commands are split into *runs* that can be executed together. A run starts after all earlier commands have
completed, so a read sees every earlier write on its connection and no later one. Replies keep the order of the
commands. Commands that do not need the cluster, such as AUTH and SELECT, are answered here.

The caller reads from the socket only while ``needs_input`` is true. This applies backpressure to a client that does not
read its replies, without affecting other clients.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat
from operator import is_, itemgetter
from typing import Final

from huton._runtime.backend.monitoring.connection_stats import RequestKind
from huton._server.redis.authorization import authorize_command
from huton._server.redis.command_spec import CommandKind, LocalCommand, ReadCall, ReadCommand, SetCommand, WriteCommand
from huton._server.redis.command_table import resolve_command
from huton._server.redis.commands.pubsub import refuse_while_subscribed
from huton._server.redis.commands.slowlog import record_if_slow
from huton._server.redis.commands.transactions import queue_command
from huton._server.redis.resp import DISCONNECT, OK, Command, CommandParser, ErrorReply, Reply, encode
from huton._server.redis.session import RedisSession
from huton.core.access.policy import Role
from huton.errors import CorruptRecord, RequestError

RUN_COMMANDS_MAX: int = 256
"""Maximum number of pipelined commands that are executed together as one batch."""

NAME_BYTES_MAX: Final = 32
"""No command has a longer name, so a session keeps only this much of its latest one."""

NO_AUTH_COMMANDS: Final = (b"AUTH", b"HELLO", b"QUIT", b"RESET", b"POST", b"HOST:")
"""The commands that a client may send before it has authenticated.

They include ``POST`` and ``HOST:``, which come from HTTP requests and only close the connection.
"""

FLUSH_BYTES: int = 65_536
"""Buffered replies are sent once they reach this size, or as soon as no command is pending."""
FLUSH_INTERVAL_NS: Final = 50_000_000
"""Flush buffered replies after this long, so that a client with a long pipeline does not time out."""

CommandRun = Sequence[tuple[CommandKind, Command]]
"""A run: a group of pipelined commands that can be executed together, each paired with its implementation.

A run consists of one of the following:

- any number of ``ReadCommand`` items;
- any number of ``ReadCall`` items;
- any mix of ``SetCommand`` and ``WriteCommand`` items;
- a single ``CommandHandler``.
"""

_UNIFORM: Final = {(name, 3) for name in (b"SET", b"LPUSH", b"RPUSH", b"SADD")} | {(b"HSET", 4), (b"ZADD", 4)}
_name: Final = itemgetter(0)


class RedisConnection:
    """Buffers one client's parsed commands and encoded replies.

    Attributes:
        session: the client's session state.
        protocol_error: the reason to close the connection, if the client sent malformed input.
    """

    def __init__(self, session: RedisSession) -> None:
        self.session = session
        self.protocol_error: str | None = None
        self._parser = CommandParser(unauthenticated=not session.authenticated)
        # Invariant: 0 <= _replied < len(_commands), or both are 0. Commands before _replied are answered.
        self._commands: list[Command] = []
        self._replied = 0
        # The kind of request that the next reply is counted as.
        self._kind: RequestKind = "other"
        # Encoded replies that have not been sent yet, and the time when buffering began.
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._out_since = 0

    @property
    def needs_input(self) -> bool:
        """Whether all received commands have been answered."""
        return not self._commands

    @property
    def has_read_deadline(self) -> bool:
        """Whether the next read has a timeout.

        It has one if the client is in the middle of a command or has not authenticated.

        """
        return self._parser.has_partial_command or not self.session.authenticated

    def receive(self, data: bytes | bytearray) -> None:
        """Parse *data* from the client and queue the complete commands."""
        self._commands += self._parser.feed(data)
        self.session.server.commands_processed += len(self._commands)

    @property
    def allows_fast_path(self) -> bool:
        """Whether the next command may take the fast path for single commands.

        The connection must be authenticated, outside MULTI and not subscribed, and must have no pending or partly
        received command. The client must be allowed to write to the selected bucket.
        """
        session, parser = self.session, self._parser
        if self._commands or session.queue is not None or not session.authenticated or session.closing:
            return False
        if session.subscriptions is not None:
            return False
        if session.permissions.name and not session.permissions.allows(Role.WRITE, session.bucket):
            return False
        return not parser.unauthenticated and not parser.has_partial_command and parser.failure is None

    def queue_encoded_reply(self, reply: bytes) -> None:
        """Queue the already encoded *reply* to a single command that ``FastPath`` has executed."""
        self._out.append(reply)
        self._out_bytes += len(reply)

    def queue_fast_path_reply(self, kind: RequestKind, reply: Reply) -> None:
        """Encode and queue the *reply* to a command that ``FastPath`` has executed, and update the statistics."""
        self.session.server.commands_processed += 1
        self._kind = kind
        self.queue_replies([reply])
        self._replied = 0

    def next_run(self, now: int) -> CommandRun | None:
        """Return the next run: a group of pipelined commands that can be executed together.

        Return None if the caller must first send replies or receive more input.
        """
        if not self._out:
            self._out_since = now
        session = self.session
        while self._has_next() and not session.closing:
            if self._out and (self._out_bytes >= FLUSH_BYTES or now - self._out_since >= FLUSH_INTERVAL_NS):
                # Free the answered commands: they may be large, and the client may read its replies slowly.
                del self._commands[: self._replied]
                self._replied = 0
                return None
            self._kind = "other"
            command = self._commands[self._replied]
            session.last_command, session.active_ns = command[0][:NAME_BYTES_MAX], now
            reply = self._intercept(command)
            if reply is not None:
                self.queue_replies([reply])
                continue
            action = _resolve_or_error(session, command)
            if isinstance(action, (RequestError, LocalCommand)):
                self.queue_replies([self._execute_local(action, command)])
            else:
                return self._collect_run(action)
        self._commands.clear()
        self._replied = 0
        session.partial_command_bytes = self._parser.partial_command_bytes
        if self._parser.failure is not None and not session.closing:
            self.protocol_error = self._parser.failure
            self._append_reply(ErrorReply(f"ERR Protocol error: {self.protocol_error}"))
            session.closing = True
        return None

    def _has_next(self) -> bool:
        """Return whether a received command is waiting to be executed.

        For an unauthenticated client, the parser parses one command at a time and keeps the remaining input unparsed.
        If the client has just authenticated, this method first parses that remaining input, using the higher size
        limits for authenticated clients.
        """
        if self._replied < len(self._commands):
            return True
        if self.session.authenticated and not self._parser.unauthenticated:
            return False
        if self._commands and self._parser.unauthenticated == self.session.authenticated:
            self._parser.set_limits(unauthenticated=not self.session.authenticated)
        self._commands = self._parser.resume()
        self._replied = 0
        self.session.server.commands_processed += len(self._commands)
        return bool(self._commands)

    def queue_replies(self, replies: Sequence[Reply], encoded: list[list[bytes]] | None = None) -> None:
        """Queue *replies* for sending. They answer, in order, the commands that ``next_run`` last returned.

        If there are fewer replies than commands, the next call of ``next_run`` returns the unanswered commands again.
        *encoded* is the result of ``encode_replies``, if the caller has it.
        """
        stats = self.session.server.stats
        uniform = _encode_uniform(replies) if len(replies) > 1 else b""
        if uniform:
            self.queue_encoded_reply(uniform)
        for number, reply in enumerate(() if uniform else replies):
            if reply is OK:
                self._out.append(OK.data)
                self._out_bytes += len(OK.data)
                continue
            if isinstance(reply, ErrorReply):
                stats.record_error(reply.message.partition(" ")[0])
                if reply is DISCONNECT:
                    self.session.closing = True
                    self.session.put_back_unsent()  # The replies to later pops of this run are dropped too.
                    break
                if reply.message.startswith("LOADING"):
                    self.session.server.deliveries.abandon(self.session.sent_receipts)
                discovery = self.session.server.discovery
                if discovery is not None and discovery.closes_after(reply.message):
                    self.session.closing = True
            if encoded is None:
                self._append_reply(reply)
            else:
                self._out += encoded[number]
                self._out_bytes += sum(map(len, encoded[number]))
        stats.requests[self._kind] += len(replies)
        self._replied += len(replies)

    def encode_replies(self, replies: Sequence[Reply]) -> list[list[bytes]]:
        """Return the pieces of each reply, without changing the connection."""
        return [encode(reply, self.session.protocol) for reply in replies]

    def pop_output(self) -> Sequence[bytes]:
        """Remove and return the buffered replies as a sequence of byte strings."""
        pieces, self._out = self._out, []
        self._out_bytes = 0
        return pieces

    def _append_reply(self, reply: Reply) -> None:
        for piece in encode(reply, self.session.protocol):
            self._out.append(piece)
            self._out_bytes += len(piece)

    def _intercept(self, command: Command) -> Reply:
        """Return a reply for *command* if it must not be executed now, otherwise None.

        An unauthenticated client gets a NOAUTH error. Inside MULTI, the command is queued for EXEC and the reply says
        so. A subscribed RESP2 client gets an error for most commands.
        """
        session = self.session
        if session.subscriptions is not None:
            # Send earlier messages first: after UNSUBSCRIBE or RESET, the client would mistake them for replies.
            session.subscriptions.forward()
            for piece in session.pop_messages():
                self.queue_encoded_reply(piece)
            if session.protocol == 2 and not isinstance(_resolve_or_error(session, command), RequestError):
                return refuse_while_subscribed(command)
        if session.authenticated and session.queue is None:
            return None
        name = command[0].upper()
        if not session.authenticated:
            return None if name in NO_AUTH_COMMANDS else ErrorReply("NOAUTH Authentication required.")
        if name in (b"RESET", b"QUIT", b"MULTI", b"EXEC", b"DISCARD"):
            return None
        return queue_command(session, _resolve_or_error(session, command), command)

    def _execute_local(self, action: RequestError | LocalCommand, command: Command) -> Reply:
        """Return the reply to a command that is invalid, is not allowed, or does not need the cluster."""
        if isinstance(action, RequestError):
            return self.session.server.error_reply(action)
        self.session.active_ns = self.session.server.clock.now()  # Earlier commands of the pipeline do not count.
        try:
            return action.execute(self.session, command)
        except (RequestError, CorruptRecord) as error:
            return self.session.server.error_reply(error)
        finally:
            record_if_slow(self.session, command)

    def _collect_run(self, action: CommandKind) -> CommandRun:
        """Collect the next command and the commands after it that can be executed in the same batch.

        *action* is the implementation of the first command.
        """
        run = [(action, self._commands[self._replied])]
        kinds: tuple[type[ReadCall | ReadCommand | SetCommand | WriteCommand], ...] = (
            (type(action),)
            if isinstance(action, ReadCall | ReadCommand)
            else (SetCommand, WriteCommand)
            if isinstance(action, SetCommand | WriteCommand)
            else ()
        )
        self._kind = "read" if isinstance(action, ReadCall | ReadCommand) else "write" if kinds else "other"
        if kinds:
            rest = self._commands[self._replied + 1 : self._replied + RUN_COMMANDS_MAX]
            if rest and not self.session.permissions.name and _is_uniform(run[0][1], rest):
                run += zip(repeat(action), rest)
                rest = []
            for command in rest:
                other = _resolve_or_error(self.session, command)
                if not isinstance(other, kinds):
                    break
                run.append((other, command))
            self.session.last_command = run[-1][1][0]
        return run


def _is_uniform(first: Command, rest: Sequence[Command]) -> bool:
    """Return whether all commands have the same name and length, and these decide their implementation."""
    shape = first[0], len(first)
    return shape in _UNIFORM and set(zip(map(_name, rest), map(len, rest), strict=True)) == {shape}


def _encode_uniform(replies: Sequence[Reply]) -> bytes:
    """Encode *replies* if all are OK or all are integers. Otherwise return b""."""
    if all(map(is_, replies, repeat(OK))):
        return OK.data * len(replies)
    return b":%d\r\n" * len(replies) % tuple(replies) if set(map(type, replies)) == {int} else b""


def _resolve_or_error(session: RedisSession, command: Command) -> CommandKind | LocalCommand | RequestError:
    try:
        if session.permissions.name:
            authorize_command(session, command)
        return resolve_command(command)
    except RequestError as error:
        return error
