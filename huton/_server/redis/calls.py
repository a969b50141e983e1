"""Serve the commands of the command table: writes through the log, and reads on this node's own copy."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from huton._runtime.backend.submit import linearizable_state, prefer_version, require_version, submit
from huton._server.common.reply_budget import REPLY_BYTES_MAX, SMALL_MESSAGE_BYTES
from huton._server.redis.command_spec import COMMANDS, CommandSpec, ReadCall, WriteCommand
from huton._server.redis.resp import Command, Reply
from huton._server.redis.session import RedisSession
from huton.core.kv.commands import COMMAND_SINCE
from huton.core.kv.redis.calls import Call, evaluate_call
from huton.core.kv.redis.command_table import TABLE, TableRow
from huton.core.kv.redis.replies import decode_reply
from huton.core.kv.results import CallResult, decode_result
from huton.core.kv.work import BYTES_PER_UNIT, WorkMeter
from huton.core.statemachine import StateReader
from huton.errors import CorruptRecord, InvalidRequest, RemoteError, RequestError

READ_RUN_WORK: Final = 8_192
"""Pipelined reads are answered together until they have done this much work. Then other clients get a turn."""

_GENERIC: Final[set[bytes]] = set()
"""The names of the commands that ``register_table`` has registered."""


def register_table() -> None:
    """Register each command of the table, unless the server has a handler of its own for that command."""
    for name, row in TABLE.items():
        if name not in COMMANDS:
            _GENERIC.add(name)
            action = ReadCall() if row.is_read_only else TABLE_WRITE
            COMMANDS[name] = CommandSpec(row.group, action, row.arity, row.summary, row.flags, row.keys, True)


def is_callable(session: RedisSession, command: Command) -> bool:
    """Return whether all members can execute *command* as a ``Call``, so that it needs no older implementation."""
    row = TABLE.get(command[0].upper())
    return row is not None and session.backend.data_version >= max(row.since, COMMAND_SINCE[Call])


def needs_call(command: Command) -> bool:
    """Return whether *command* can be part of a transaction only as a ``Call``."""
    name = command[0].upper()
    return name in _GENERIC or (name in TABLE and not COMMANDS[name].in_transaction)


def make_call(session: RedisSession, command: Command) -> Call:
    """Return the operation for *command*, which must be in the table and have a valid number of arguments.

    Raises:
        InvalidRequest: the command has a cursor that this server does not know.
    """
    server, words = session.server, tuple(command)
    at = TABLE[command[0].upper()].cursor
    if at:
        words = (*words[:at], find_cursor(session, words[at]), *words[at + 1 :])
    return Call(
        session.bucket, words, max(server.clock.utc(), 0), server.random_bits(32), session.backend.value_bytes_max
    )


async def submit_call(session: RedisSession, command: Command) -> Reply:
    """Execute a command of the table through the log. It is submitted before this coroutine first suspends."""
    row = TABLE[command[0].upper()]
    if session.backend.data_version < row.revised:
        await _request_version(session, row, command)
    call = make_call(session, command)
    result = await submit(session.backend, call, CallResult)
    return _client_reply(session, call, command, decode_reply(result.reply))


async def _request_version(session: RedisSession, row: TableRow, command: Command) -> None:
    if (preferred := row.preferred_version(command)) > row.since:
        await prefer_version(session.backend, preferred)
    await require_version(session.backend, row.since)


TABLE_WRITE: Final = WriteCommand(submit_call)
"""The implementation of every write that ``register_table`` registers."""


def decode_call_reply(result: bytes) -> Any:
    """Return the reply in the encoded *result* of a ``Call``."""
    decoded = decode_result(result)
    if not isinstance(decoded, CallResult):
        raise RemoteError(f"expected the result of a Call, got {result[:20]!r}")
    return decode_reply(decoded.reply)


async def execute_read_calls(session: RedisSession, commands: Sequence[Command]) -> Sequence[Reply]:
    """Execute read-only *commands* of the table after one read barrier. Return the replies to one or more of them."""
    backend, server = session.backend, session.server
    try:
        await linearizable_state(backend)
    except RequestError as error:
        return [server.error_reply(error)] * len(commands)
    replies: list[Reply] = []
    work = 0
    for command in commands:
        meters: list[WorkMeter] = []
        try:
            row = TABLE[command[0].upper()]
            if backend.data_version < row.revised:
                await _request_version(session, row, command)
            call = make_call(session, command)
            read = partial(_evaluate, call, backend.cluster_time, meters)
            reply = await server.runner.read(backend.state, read)
            if meters[-1].spent * BYTES_PER_UNIT > SMALL_MESSAGE_BYTES and server.reply_budget.size >= REPLY_BYTES_MAX:
                del reply
                await server.reply_budget.wait_for_space()
                reply = await server.runner.read(backend.state, read)
            replies.append(_client_reply(session, call, command, reply))
        except (RequestError, CorruptRecord) as error:
            replies.append(server.error_reply(error))
        if meters:
            server.count_lookups(meters[-1])
            work += meters[-1].spent
        if work > READ_RUN_WORK:
            await server.reply_budget.wait_turn()  # Let other clients run.
            break
    return replies


def _evaluate(call: Call, now: int, meters: list[WorkMeter], state: StateReader) -> Any:
    """Return the reply to *call*. Each attempt counts its work on a new meter, which is added to *meters*."""
    meters.append(WorkMeter())
    return evaluate_call(call, state, now, meters[-1])


def find_cursor(session: RedisSession, text: bytes) -> bytes:
    """Return the state machine's cursor for the number that a client has sent.

    Raises:
        InvalidRequest: this server does not know the cursor.
    """
    if not text.isdigit() or len(text) > 20:
        raise InvalidRequest("invalid cursor")
    if not int(text):
        return b"0"
    position = session.server.cursors.find(int(text))
    if position is None or position.bucket != session.bucket:
        raise InvalidRequest("invalid cursor: it expired or belongs to another node or bucket; restart the scan with 0")
    return position.after


def _client_reply(session: RedisSession, call: Call, command: Command, reply: Any) -> Reply:
    """Return *reply* as the client gets it, with a cursor as a number."""
    at = TABLE[command[0].upper()].cursor
    if at and reply[0] != b"0":
        return [b"%d" % session.server.cursors.create(call.bucket, reply[0], previous=int(command[at])), reply[1]]
    result: Reply = reply
    return result
