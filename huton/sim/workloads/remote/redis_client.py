"""Simulated Redis clients that send pipelines on one connection and match the replies in order.

Operations on shared keys go into the linearizability check. Each client also has a key that no other client uses, for
which it knows the exact reply to every command, also within MULTI and EXEC. Clients disconnect mid-pipeline, lose
connections, and sometimes connect to the peer port by mistake. Occasionally a client stops reading replies but keeps
sending commands, which tests the server's backpressure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import attrs

from huton.sim.consistency.history import Operation, OperationKind, format_bytes
from huton.sim.options import MS, PIPELINE_MAX, SECOND
from huton.sim.rng import UINT32_RANGE
from huton.sim.tcp.addresses import redis_address
from huton.sim.violation import Violation
from huton.sim.workloads.kv import HistoryEntry

if TYPE_CHECKING:
    from huton.sim.base_world import BaseWorld
    from huton.sim.model.member import SimMember
    from huton.sim.tcp.streams import SimSocket, SimTcp


# The client side of the Redis protocol (RESP): encode commands and parse replies.


@attrs.frozen
class RespReply:
    """A RESP reply: its type byte (``kind``) and its content (``text``, which is None for a null reply)."""

    kind: bytes
    text: bytes | None

    def __str__(self) -> str:
        return "nothing" if self.text is None else (self.kind + self.text).decode(errors="backslashreplace")


class RespReplyParser:
    """An incremental parser for RESP replies."""

    def __init__(self) -> None:
        self._buffer = b""

    def feed(self, data: bytes) -> Iterator[RespReply]:
        """Add *data* to the buffer, and yield every reply that is now complete."""
        self._buffer += data
        while (reply := self._next()) is not None:
            yield reply

    def _next(self) -> RespReply | None:
        line, found, rest = self._buffer.partition(b"\r\n")
        if not found:
            return None
        kind, text = line[:1], line[1:]
        if kind == b"$" and text != b"-1":
            size = int(text)
            if len(rest) < size + 2:
                return None
            text, rest = rest[:size], rest[size + 2 :]
        self._buffer = rest
        return RespReply(kind, None if line == b"$-1" else text)


def encode_command(command: tuple[bytes, ...]) -> bytes:
    """Encode *command* as a RESP array of bulk strings."""
    return b"*%d\r\n%b" % (len(command), b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in command))


SHARED_KEY_COUNT: Final = 3
"""Number of keys that the Redis clients share."""

REPLY_TIMEOUT_NS: Final = 4 * SECOND
"""Time that a client waits for its replies before it disconnects."""

RECONNECT_DELAY_NS: Final = 50 * MS
"""Delay before a client reconnects."""

TRANSACTION_ONE_IN: Final = 8
"""On average, one in this many pipelines is a transaction (MULTI ... EXEC)."""
INVALID_TRANSACTION_ONE_IN: Final = 4
"""One in this many transactions contains a command that is not allowed in a transaction."""

DISCONNECT_ONE_IN: Final = 20
"""For one in this many pipelines, the client disconnects right after sending, without waiting for the replies."""
STALL_ONE_IN: Final = 30
"""For one in this many pipelines, the client stops reading replies for a while after sending."""
WRONG_PORT_ONE_IN: Final = 50
"""One in this many connections goes to the peer port by mistake."""

STALL_DURATIONS_NS: Final = (MS, 100 * MS, SECOND, 8 * SECOND)
"""The possible limits on how long a client stops reading replies.

The longest limit is long enough to make the server close the connection.
"""

FLOOD_REPLY_BYTES: Final = 1_000
"""Approximate size of each reply to the commands that a client sends while it has stopped reading replies."""

REJECTION_ERRORS: Final = {
    b"NOLEADER": "NoLeader",
    b"LOADING": "NoLeader",
    b"OVERLOADED": "Overloaded",
    b"STORAGEFULL": "StorageFull",
}
"""The huton error for each Redis error code that guarantees that the command was not executed."""

OUTCOME_UNKNOWN: Final = b"OUTCOMEUNKNOWN"

OK: Final = RespReply(b"+", b"OK")


def _format_operation(operation: Operation) -> str:
    return f"{operation.kind} {format_bytes(operation.key)}"


@attrs.frozen
class PendingCommand:
    """A command that was sent and is waiting for its reply.

    Each client has a private key that no other client uses, so the client can predict every reply for that key.

    Attributes:
        operation: the record to add to the client's history if the outcome stays unknown.
        expected: the required reply (for an error, just its code). Set only for commands on the private key.
        nested_replies: for EXEC, the number of replies that follow if the transaction executes.
        previous_value: for EXEC, the value of the private key if the transaction does not execute.
    """

    operation: Operation
    expected: RespReply | None = None
    nested_replies: int = 0
    previous_value: bytes | None = None


class RedisClient:
    """A simulated Redis client with one connection at a time.

    Attributes:
        name: "r1", "r2" and so on.
        history: its operations on shared keys, without log indexes, which a Redis client cannot see.
        open: the number of commands in flight.
    """

    def __init__(self, world: BaseWorld, streams: SimTcp, number: int) -> None:
        self.history: list[HistoryEntry] = []
        self.open = 0
        self._world = world
        self._streams = streams
        self.name = f"r{number}"
        self._count = 0
        self._private_key_number = 0
        self._private_value: bytes | None = None
        self._socket: SimSocket | None = None
        self._member_name = ""
        self._is_connecting = False
        self._pending: deque[PendingCommand] = deque()
        self._parser = RespReplyParser()
        self._schedule_next()

    # ------------------------------------------------------------------ connections

    def _schedule_next(self, delay_ns: int | None = None) -> None:
        """Schedule the next pipeline after a delay, cancelling any pipeline that is already scheduled."""
        world = self._world
        self._count += 1
        if delay_ns is None:
            delay_ns = world.rng.between(1, world.options.workload.think_ns, "redis", self.name, self._count)
        count = self._count
        world.call_later(delay_ns, lambda: self._start_pipeline() if self._count == count else None)

    def _start_pipeline(self) -> None:
        world = self._world
        if world.now >= world.ends_at:
            return
        served = world.serving_members()
        if self._socket is not None and self._member_name not in served:
            self._disconnect(self._socket)
        elif not world.script.all_scripted:
            self._connect_and_send(
                world.rng.choice(served, "member", self.name, self._count)
                if self._socket is None
                else self._member_name
            )

    def perform(self, draw_key: str, number: int, member: SimMember) -> None:
        """Send a pipeline of commands to *member*, as scripted in the run's schedule; see ``ScriptedClient``."""
        if self._pending or self._is_connecting or member.name not in self._world.serving_members():
            return
        if self._socket is not None and self._member_name != member.name:
            self._disconnect(self._socket)
        self._count = number
        self._connect_and_send(member.name)

    def _connect_and_send(self, member: str) -> None:
        """Send a pipeline to *member*, connecting first if necessary."""
        world = self._world
        world.script.record_call(self.name, "pipeline", self._count, world.members[member])
        if self._socket is not None:
            self._send_pipeline()
            return
        self._member_name, self._is_connecting = member, True
        wrong_port = world.rng.chance(1 / WRONG_PORT_ONE_IN, "mistakes", self.name, self._count)
        address = f"{member}:7420" if wrong_port else redis_address(member)
        self._streams.connect(self.name, address, self._on_connected, self._on_connect_failed)

    def _on_connect_failed(self, _: object) -> None:
        self._is_connecting = False
        self._schedule_next(RECONNECT_DELAY_NS)

    def _on_connected(self, sock: SimSocket) -> None:
        self._socket, self._is_connecting = sock, False
        self._parser = RespReplyParser()
        sock.on_data = lambda data: self._on_data(sock, data)
        sock.on_closed = lambda _: self._on_disconnected(sock)
        self._send_pipeline()

    def _on_disconnected(self, sock: SimSocket) -> None:
        """Handle a closed connection: mark the outcome of all pending commands as unknown, and reconnect later."""
        if sock is not self._socket:
            return
        self._socket = None
        for sent in self._pending:
            self._record_unknown_outcome(sent)
        self._pending.clear()
        self._schedule_next(RECONNECT_DELAY_NS)

    def _disconnect(self, sock: SimSocket) -> None:
        if sock is self._socket:
            self._streams.close(sock)
            self._on_disconnected(sock)

    # ------------------------------------------------------------------ commands

    def _send_pipeline(self) -> None:
        """Send a random pipeline or transaction on the current connection."""
        sock, world = self._socket, self._world
        assert sock is not None
        size, *drawn = world.rng.numbers("pipeline", self.name, self._count)
        if drawn[-4] % TRANSACTION_ONE_IN == 0:
            commands = self._make_transaction(is_broken=drawn[0] % INVALID_TRANSACTION_ONE_IN == 0)
        else:
            commands = [
                self._make_command(number, draw)
                for number, draw in enumerate(drawn[: 1 + size * PIPELINE_MAX // UINT32_RANGE])
            ]
        self._trace(commands)
        self._streams.write(sock, b"".join(map(encode_command, commands)))
        if size % DISCONNECT_ONE_IN == 0:
            world.call_later(drawn[-1] % (20 * MS), lambda: self._disconnect(sock))
            return
        sleep_ns = STALL_DURATIONS_NS[drawn[-2] % len(STALL_DURATIONS_NS)]
        if drawn[-3] % STALL_ONE_IN == 0 and world.now + sleep_ns < world.ends_at:
            self._stall(sock, drawn[-1] % sleep_ns)
        else:
            self._start_reply_timeout(sock)

    def _start_reply_timeout(self, sock: SimSocket) -> None:
        """Disconnect unless all replies arrive within ``REPLY_TIMEOUT_NS``."""
        count = self._count
        self._world.call_later(REPLY_TIMEOUT_NS, lambda: self._disconnect(sock) if self._count == count else None)

    def _stall(self, sock: SimSocket, sleep_ns: int) -> None:
        """Stop reading replies for *sleep_ns*, and keep sending commands until the socket blocks."""
        sent_count = 0

        def flood() -> None:
            nonlocal sent_count
            while sock is self._socket and not sock.is_blocked:
                sent_count += 1
                text = b"%d.%d " % (self._count, sent_count) * (FLOOD_REPLY_BYTES // 8)
                self._add_pending("get", self._private_key, expected=RespReply(b"$", text))
                self._streams.write(sock, encode_command((b"PING", text)))

        def wake() -> None:
            sock.on_drained = lambda: None
            if sock is self._socket:
                self._start_reply_timeout(sock)
                self._streams.resume_reading(sock)

        self._streams.pause_reading(sock)
        sock.on_drained = flood
        flood()
        self._world.call_later(sleep_ns, wake)

    def _make_command(self, number: int, draw: int) -> tuple[bytes, ...]:
        """Create a random command, record it as pending, and return it.

        Every command in a run must be unique. A DEL therefore also names a second key, which does not exist and which
        no other command uses.
        """
        unique = b"%s-%d.%d" % (self.name.encode(), self._count, number)
        if draw % 2:
            return self._make_private_command(draw // 2, unique)
        key = b"shared%d" % (draw // 2 % SHARED_KEY_COUNT)
        choice = draw // 8 % 8
        if choice < 3:
            self._add_pending("get", key)
            return b"GET", key
        if choice < 6:
            self._add_pending("set", key, unique)
            return b"SET", key, unique
        if choice < 7:
            self._add_pending("cas", key, unique)
            return b"SET", key, unique, b"NX"
        self._add_pending("delete", key)
        return b"DEL", key, unique

    def _make_transaction(self, *, is_broken: bool) -> list[tuple[bytes, ...]]:
        """Create a transaction on the key that only this client uses, record it as pending, and return its commands.

        If *is_broken*, the transaction contains an invalid command and must have no effect.
        """
        key, before, new = self._private_key, self._private_value, b"%s-%d" % (self.name.encode(), self._count)
        commands = [(b"GET", key), (b"SET", key, new), (b"GET", key)]
        self._add_pending("get", key, expected=OK)
        for _ in commands:
            self._add_pending("get", key, expected=RespReply(b"+", b"QUEUED"))
        if is_broken:
            commands.append((b"GET",))  # The key is missing.
            self._add_pending("get", key, expected=RespReply(b"-", b"ERR"))
            self._add_pending("get", key, expected=RespReply(b"-", b"EXECABORT"))
        else:
            replies = RespReply(b"$", before), OK, RespReply(b"$", new)
            self._add_pending(
                "set",
                key,
                new,
                RespReply(b"*", b"%d" % len(replies)),
                nested_replies=len(replies),
                previous_value=before,
            )
            for reply in replies:
                self._add_pending("get", key, expected=reply)
            self._private_value = new
        return [(b"MULTI",), *commands, (b"EXEC",)]

    def _add_pending(
        self,
        kind: OperationKind,
        key: bytes,
        value: bytes | None = None,
        expected: RespReply | None = None,
        *,
        nested_replies: int = 0,
        previous_value: bytes | None = None,
    ) -> None:
        self.open += 1
        operation = Operation(
            client=self.name,
            kind=kind,
            key=key,
            value=value,
            expected=None,
            call=self._world.now,
            returned=None,
            output=None,
            traced=False,
        )
        self._pending.append(PendingCommand(operation, expected, nested_replies, previous_value))

    @property
    def _private_key(self) -> bytes:
        return b"%s's %d" % (self.name.encode(), self._private_key_number)

    def _make_private_command(self, draw: int, unique: bytes) -> tuple[bytes, ...]:
        """Return a random command on the key that only this client uses, and record the reply to expect."""
        key = self._private_key
        if draw % 3 == 0:
            self._add_pending("get", key, expected=RespReply(b"$", self._private_value))
            return b"GET", key
        if draw % 3 == 1:
            self._add_pending("set", key, unique, OK)
            self._private_value = unique
            return b"SET", key, unique
        self._add_pending("delete", key, expected=RespReply(b":", b"0" if self._private_value is None else b"1"))
        self._private_value = None
        return b"DEL", key, unique

    # ------------------------------------------------------------------ replies

    def _on_data(self, sock: SimSocket, data: bytes) -> None:
        for reply in self._parser.feed(data):
            if sock is not self._socket:
                return
            self._trace(reply)
            if not self._pending:
                if reply.kind != b"-":
                    raise Violation("replies", f"{self.name} receives {reply} with no command pending")
                continue
            self._handle_reply(self._pending.popleft(), reply)
        if sock is self._socket and not self._pending:
            self._schedule_next()

    def _trace(self, payload: list[tuple[bytes, ...]] | RespReply) -> None:
        if self._world.trace is not None:
            self._world.trace.on_client_io(self._world.now, self.name, self._member_name, payload)

    def _handle_reply(self, sent: PendingCommand, reply: RespReply) -> None:
        """Check *reply* against the command *sent*, and record the operation in the history."""
        operation = sent.operation
        if reply.kind == b"-":
            assert reply.text is not None
            word = reply.text.split(b" ", 1)[0]
            if sent.expected == RespReply(b"-", word):
                self.open -= 1
                return
            for _ in range(sent.nested_replies):
                self._record_unknown_outcome(self._pending.popleft())
            if sent.nested_replies and word != OUTCOME_UNKNOWN and (word in REJECTION_ERRORS or word == b"EXECABORT"):
                # The transaction had no effect. The next reply for the private key verifies that.
                self.open -= 1
                self._private_value = sent.previous_value
                return
            if word in REJECTION_ERRORS:
                self._world.report_unserved(
                    self.name, operation.call, REJECTION_ERRORS[word], is_write=operation.kind != "get"
                )
            elif word != OUTCOME_UNKNOWN:
                raise Violation(
                    "replies", f"{self.name} receives the unexpected reply {reply} to {_format_operation(operation)}"
                )
            if word == OUTCOME_UNKNOWN or sent.expected is not None:
                self._record_unknown_outcome(sent)
            else:
                self.open -= 1
            return
        self.open -= 1
        if sent.expected is not None:
            if reply != sent.expected and operation.key == self._private_key:
                raise Violation(
                    "replies", f"{self.name} expected {sent.expected} for {_format_operation(operation)}, got {reply}"
                )
            return
        output: bytes | bool | None = None
        if operation.kind == "get":
            output = reply.text
        elif operation.kind != "set":
            output = reply.text not in (None, b"0")
        self.history.append(HistoryEntry(attrs.evolve(operation, returned=self._world.now, output=output), None))

    def _record_unknown_outcome(self, sent: PendingCommand) -> None:
        """Record that the outcome of the command *sent* is unknown.

        Each client has a private key that only it uses. If the command wrote that key, the client can no longer predict
        the key's value, so it switches to a new private key.
        """
        self.open -= 1
        if sent.expected is not None:
            if sent.operation.kind != "get":
                self._private_key_number += 1
                self._private_value = None
        elif sent.operation.kind != "get":
            self.history.append(HistoryEntry(sent.operation, None))
