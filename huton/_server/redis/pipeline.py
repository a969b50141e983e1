"""Execute a group of adjacent pipelined commands in order, with batching. Such a group is called a run.

If the commands are reads, they share one linearizable read. If they are writes, they are submitted in order without
waiting for each result, and adjacent commands that only set keys share one atomic write.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from huton._runtime.backend.submit import linearizable_state, read_entries
from huton._server.redis.bulk import execute_uniform
from huton._server.redis.calls import (
    TABLE_WRITE,
    decode_call_reply,
    execute_read_calls,
    make_call,
    needs_call,
)
from huton._server.redis.command_spec import CommandHandler, ReadCall, ReadCommand, SetCommand, WriteCommand
from huton._server.redis.connection import CommandRun
from huton._server.redis.resp import Command, Reply
from huton._server.redis.session import RedisSession
from huton._server.redis.write_batching import BATCH_KEYS_MAX, WriteBatch, batch_pipeline, submit_one, writes_in_turn
from huton.core.kv.commands import check_key, check_keys, encode_command
from huton.core.kv.keyspace import get_entry
from huton.core.kv.limits import RAISED_LIMITS_SINCE
from huton.core.kv.redis.command_table import REVISED_MAX, TABLE
from huton.core.kv.values.expiry import TTL_COMMANDS
from huton.errors import CorruptRecord, InvalidRequest, RequestError, WrongType

YIELD_THRESHOLD_KEYS: Final = 32
"""A command that reads more keys than this first yields to the event loop, so that other clients are not starved."""

MISS_REPLIES: Final[dict[bytes, int | None]] = {
    **dict.fromkeys((b"GETDEL", b"GETEX", b"GETSET")),
    **dict.fromkeys(TTL_COMMANDS, -2),
}
"""The commands whose own handlers read one key, and their replies if that key is absent."""

OrderedRunner = Callable[[Sequence[Callable[[], Awaitable[None]]]], Awaitable[None]]
"""A function that runs jobs concurrently and waits for all of them to finish.

Each job starts when the previous job first suspends.
"""


async def execute_run(session: RedisSession, run: CommandRun, in_order: OrderedRunner) -> Sequence[Reply]:
    """Execute one or more commands from the start of *run* (a group of pipelined commands), and return their replies.

    *in_order* is a function that runs jobs concurrently, starting them in order. ``execute_run`` awaits nothing except
    *in_order*, the session's backend, the server's runner, and the memory budget for replies.
    """
    action, command = run[0]
    # Single commands get shortcuts, because clients that do not pipeline send one at a time.
    if isinstance(action, ReadCommand):
        if len(run) == 1:
            return [await _execute_read(session, action, command)]
        return await _execute_reads(
            session, [(action, command) for action, command in run if isinstance(action, ReadCommand)]
        )
    if isinstance(action, SetCommand | WriteCommand):
        if len(run) == 1 and not (isinstance(action, WriteCommand) and action.keeps_ttl):
            return [await submit_one(session, action, command)]
        return await execute_uniform(session, run) or await _execute_writes(
            session,
            in_order,
            [(action, command) for action, command in run if isinstance(action, (SetCommand, WriteCommand))],
        )
    if isinstance(action, ReadCall):
        return await execute_read_calls(session, [command for _, command in run])
    return [await _execute_alone(session, action, command)]


async def _execute_alone(session: RedisSession, handler: CommandHandler, command: Command) -> Reply:
    try:
        reply = await handler(session, command)
    except (RequestError, CorruptRecord) as error:
        return session.server.error_reply(error)
    name = command[0].upper()
    if name in MISS_REPLIES:
        session.server.count_lookup(reply != MISS_REPLIES[name])
    return reply


async def _execute_read(session: RedisSession, action: ReadCommand, command: Command) -> Reply:
    keys = action.keys(command)
    if len(keys) != 1:
        return (await _execute_reads(session, [(action, command)]))[0]
    backend, reply_budget = session.backend, session.server.reply_budget
    try:
        key = check_key(keys[0])
        entries = (get_entry(await linearizable_state(backend), session.bucket, key),)
        while reply_budget.must_wait(entries):
            del entries
            await reply_budget.wait_for_space()
            entries = (get_entry(backend.state(), session.bucket, key),)
        session.server.count_lookup(entries[0] is not None)
        return action.make_reply(entries)
    except (RequestError, CorruptRecord) as error:
        return session.server.error_reply(error)


async def _execute_reads(session: RedisSession, run: Sequence[tuple[ReadCommand, Command]]) -> Sequence[Reply]:
    keys: list[bytes] = []
    counts: list[int] = []
    for action, command in run:
        wanted = action.keys(command)
        if counts and len(keys) + len(wanted) > BATCH_KEYS_MAX:
            break
        keys += wanted
        counts.append(len(wanted))
    backend, reply_budget, runner = session.backend, session.server.reply_budget, session.server.runner
    try:
        checked = await runner.run(partial(check_keys, keys))
        await linearizable_state(backend)
        if len(checked) > YIELD_THRESHOLD_KEYS:
            await reply_budget.wait_turn()
        read = partial(read_entries, bucket=session.bucket, keys=checked)
        entries = await runner.read(backend.state, read)
        while reply_budget.must_wait(entries):
            del entries
            await reply_budget.wait_for_space()
            entries = await runner.read(backend.state, read)
    except (RequestError, CorruptRecord) as error:
        if isinstance(error, InvalidRequest | CorruptRecord) and len(counts) > 1:
            return await _execute_reads(session, run[:1])  # Fail only the command with the invalid or damaged key.
        return [session.server.error_reply(error)] * len(counts)
    misses = sum([entry is None for entry in entries])
    session.server.hits += len(entries) - misses
    session.server.misses += misses
    replies: list[Reply] = []
    position = 0
    for (action, _), count in zip(run, counts, strict=False):
        try:
            replies.append(action.make_reply(entries[position : position + count]))
        except WrongType as error:
            replies.append(session.server.error_reply(error))
        position += count
    return replies


async def _execute_writes(
    session: RedisSession, in_order: OrderedRunner, run: Sequence[tuple[SetCommand | WriteCommand, Command]]
) -> Sequence[Reply]:
    if session.backend.data_version == 1 and any(isinstance(kind, WriteCommand) and kind.keeps_ttl for kind, _ in run):
        # Version 1 has no TTLs, so ``put`` sends a plain write. If this node has missed the upgrade, that write would
        # remove a TTL. The whole run waits for the catch-up, so that its writes stay in order.
        try:
            await linearizable_state(session.backend)
        except RequestError as error:
            return [session.server.error_reply(error)] * len(run)
    run = run[: writes_in_turn(session, run)]
    if session.backend.data_version < REVISED_MAX:
        # A command that needs a newer version suspends before it submits or fails, so it must run alone.
        for position, (action, write) in enumerate(run):
            if needs_call(write) and session.backend.data_version < TABLE[write[0].upper()].revised:
                if not position:
                    return [await submit_one(session, action, write)]
                run = run[:position]
                break
    if session.backend.data_version >= RAISED_LIMITS_SINCE and all(kind is TABLE_WRITE for kind, _ in run):
        replies: list[Reply] = [None] * len(run)
        await in_order([partial(_submit_call, session, command, replies, at) for at, (_, command) in enumerate(run)])
        return replies
    batches = batch_pipeline(session, run)
    if len(batches) == 1 or not session.backend.data_version:
        # Before bootstrap, a node holds writes back without preserving their order, so submit only one.
        batches = batches[:1]
        await batches[0].submit(session)
    else:
        await in_order([partial(batch.submit, session) for batch in batches])
    if batches[-1].is_refused:
        # Fail only the command that is the cause.
        singles = [WriteBatch([part]) for part in batches[-1].commands]
        for batch in singles:
            await batch.submit(session)
        batches = [*batches[:-1], *singles]
    return [batch.reply for batch in batches for _ in batch.commands]


async def _submit_call(session: RedisSession, command: Command, replies: list[Reply], index: int) -> None:
    """Set ``replies[index]`` to the reply of ``TABLE_WRITE``, without its checks for older members."""
    try:
        result = await session.backend.submit(partial(encode_command, make_call(session, command)))
        replies[index] = decode_call_reply(result)
    except RequestError as error:
        replies[index] = session.server.error_reply(error)
