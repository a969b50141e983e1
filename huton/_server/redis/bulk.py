"""Execute a pipelined run of one write command by columns, in loops that run in C.

The replies and the stored records are those of ``huton._server.redis.pipeline``, which handles anything unusual.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat
from operator import itemgetter
from typing import Final

from huton._runtime.backend.submit import submit
from huton._server.redis.calls import decode_call_reply
from huton._server.redis.connection import CommandRun
from huton._server.redis.resp import OK, Command, Reply
from huton._server.redis.session import RedisSession
from huton._server.redis.write_batching import BATCH_BYTES_MAX, BATCH_KEYS_MAX, judges_each_write
from huton.core.kv.commands import RevisionResult, SetMany, encode_command_unchecked
from huton.core.kv.limits import RAISED_LIMITS_SINCE, V9_KEY_BYTES_MAX
from huton.core.kv.redis.additions import ADDITIONS
from huton.core.kv.redis.calls import Call
from huton.errors import CommandFailed, CorruptRecord, RequestError

COMMANDS_MIN: int = 4
"""A shorter run does not repay the setup."""

_first: Final = itemgetter(0)
_second: Final = itemgetter(1)


async def execute_uniform(session: RedisSession, run: CommandRun) -> Sequence[Reply] | None:
    """Return the replies to the start of *run* if it holds only plain SETs, or only one of the ``ADDITIONS``.

    Otherwise return None, without having written anything.
    """
    if len(run) < COMMANDS_MIN or session.backend.data_version < RAISED_LIMITS_SINCE:
        return None
    commands: list[Command] = list(map(_second, run[:BATCH_KEYS_MAX]))
    if len(set(map(_first, commands))) > 1 or sum(map(len, map(b"".join, commands))) > BATCH_BYTES_MAX:
        return None
    name = commands[0][0].upper()
    try:
        if name == b"SET":
            return await _set_all(session, commands)
        return await _add_all(session, commands) if name in ADDITIONS else None
    except (RequestError, CorruptRecord) as error:
        return [session.server.error_reply(error)] * len(commands)


async def _set_all(session: RedisSession, commands: list[Command]) -> Sequence[Reply] | None:
    if set(map(len, commands)) != {3}:
        return None
    backend = session.backend
    _, keys, values = zip(*commands, strict=True)
    if (
        not 0 < min(map(len, keys)) <= max(map(len, keys)) <= V9_KEY_BYTES_MAX
        or max(map(len, values)) > backend.value_bytes_max
        or len(set(keys)) < len(keys)
        or judges_each_write(session)
    ):
        return None
    try:
        await submit(backend, SetMany(session.bucket, tuple(zip(keys, values, strict=True))), RevisionResult)
    except CommandFailed:
        return None  # The bucket has a new index or size limit, which may refuse only some of the commands.
    return [OK] * len(commands)


async def _add_all(session: RedisSession, commands: list[Command]) -> Sequence[Reply] | None:
    # Ask the class: a proxy that checks permissions forwards unknown attributes, and must see every command.
    submit_all = getattr(type(session.backend), "submit_all", None)
    if submit_all is None:
        return None
    # These commands use neither the time nor the seed.
    fields = repeat(session.bucket), map(tuple, commands), repeat(0), repeat(0), repeat(session.backend.value_bytes_max)
    results = await submit_all(session.backend, list(map(encode_command_unchecked, map(Call, *fields, strict=False))))
    error_reply = session.server.error_reply
    return [decode_call_reply(result) if type(result) is bytes else error_reply(result) for result in results]
