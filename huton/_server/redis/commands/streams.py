"""The commands on streams that may wait for new entries, or that have subcommands. The others need no handler."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from huton._runtime.backend.submit import WatchBackend, linearizable_state, require_version
from huton._runtime.backend.waiting.group_waiter import GroupWaiter, needs_write
from huton._runtime.backend.waiting.waiters import WAITED_KEYS_MAX
from huton._server.redis.blocked import BlockedClient
from huton._server.redis.calls import TABLE_WRITE, execute_read_calls, make_call, submit_call
from huton._server.redis.command_spec import (
    COMMANDS,
    BlockingCommand,
    CommandGroup,
    CommandKind,
    CommandSpec,
    Dispatch,
    ReadCall,
)
from huton._server.redis.resp import Command, Reply
from huton._server.redis.session import RedisSession
from huton.core.kv.keyspace import get_record
from huton.core.kv.limits import check_key
from huton.core.kv.redis.calls import evaluate_call
from huton.core.kv.redis.command_table import TABLE
from huton.core.kv.redis.replies import NULL_ARRAY, KeyedReply
from huton.core.kv.values.stream_groups import parse_subcommand
from huton.core.kv.values.streams import GROUPS_SINCE, ReadRequest, last_id, parse_read
from huton.core.replica.watchers import Watcher
from huton.errors import CommandFailed, InvalidRequest, WrongType

_ROW = TABLE[b"XREAD"]


@CommandGroup(_ROW.group).register(b"XREAD", BlockingCommand, _ROW.arity, _ROW.summary, _ROW.flags, _ROW.keys)
async def read_streams(session: RedisSession, command: Command) -> Reply:
    """Handle ``XREAD`` outside MULTI: with BLOCK, wait until one of the streams has an entry after its id."""
    request, backend = parse_read(command), session.server.backend
    if request.timeout_ms is None or len(request.keys) > WAITED_KEYS_MAX:
        (reply,) = await execute_read_calls(session, [command])
        if reply == NULL_ARRAY and request.timeout_ms is not None:
            raise InvalidRequest(f"expected at most {WAITED_KEYS_MAX:,} keys to wait for, got {len(request.keys):,}")
        return reply
    await require_version(backend, _ROW.since)
    state = await linearizable_state(backend)
    # The wait cannot run in slices, so it reads only the first entry of each stream.
    probe, ids = [b"XREAD", b"COUNT", b"1", b"STREAMS", *request.keys], request.ids
    reply = evaluate_call(make_call(session, [*probe, *ids]), state)
    if reply == NULL_ARRAY:
        # From here on, "$" means the last id at the start of the wait.
        ids = [
            last_id(get_record(state, session.bucket, key)) if id == b"$" else id
            for key, id in zip(request.keys, ids, strict=True)
        ]
        wait = _StreamWait(backend, session.bucket, request)
        work = _read_when_changed(session, wait, [*probe, *ids])
        reply = await BlockedClient(session, wait).run(work, request.timeout_ms * 1_000_000)
    else:
        await session.server.reply_budget.wait_turn()
    if isinstance(reply, KeyedReply) and request.count != 1:
        read = partial(evaluate_call, make_call(session, [*command[: -len(ids)], *ids]))
        with suppress(WrongType):  # If the entries are gone by now, the reply keeps those that ended the wait.
            if (entries := await session.server.runner.read(backend.state, read)) != NULL_ARRAY:
                reply = entries
    return reply


class _StreamWait:
    """Wakes one reader when one of its keys changes. Unlike a pop, a read takes nothing away from other waiters."""

    def __init__(self, backend: WatchBackend, bucket: bytes, request: ReadRequest) -> None:
        self.is_expired = False
        self.watchers = backend.watchers
        self.signal = self.watchers.new_signal()
        self._keys = [self.watchers.add(bucket, key) for key in [check_key(key) for key in request.keys]]
        for watcher in self._keys:
            watcher.wait(partial(self._on_change, watcher))

    def _on_change(self, watcher: Watcher) -> None:
        watcher.reset()
        watcher.wait(partial(self._on_change, watcher))
        self.signal.wake()

    def expire(self) -> None:
        self.is_expired = True
        self.signal.wake()

    def close(self) -> None:
        while self._keys:
            self.watchers.remove(self._keys.pop())


async def _read_when_changed(session: RedisSession, wait: _StreamWait, command: Command) -> Reply:
    backend = session.server.backend
    while True:
        await backend.wait_for_wakeup(wait.signal)
        is_last = wait.is_expired
        # Only a current copy proves that no entry has arrived. Without a quorum, the client gets an error.
        state = await linearizable_state(backend) if is_last or not wait.watchers.in_contact else backend.state()
        reply: Reply = NULL_ARRAY
        with suppress(WrongType):  # As in Redis, the reader waits until the key is a stream again.
            reply = evaluate_call(make_call(session, command), state, backend.cluster_time)
        if reply != NULL_ARRAY or is_last:
            return reply


async def read_group(session: RedisSession, command: Command) -> Reply:
    """Handle ``XREADGROUP`` with BLOCK outside MULTI. A waiting consumer writes only when this node sees an entry.

    If the client does not get the reply, the entries stay pending for its consumer, as they do in Redis.
    """
    request, backend = parse_read(command), session.server.backend
    await require_version(backend, GROUPS_SINCE)
    writes = needs_write(backend, session.bucket, request)
    if not writes:
        await linearizable_state(backend)
        writes = needs_write(backend, session.bucket, request)
    if writes and (reply := await submit_call(session, command)) != NULL_ARRAY:
        return reply
    waiter = GroupWaiter(backend, session.bucket, request)
    timeout_ns = (request.timeout_ms or 0) * 1_000_000
    return await BlockedClient(session, waiter).run(_read_in_turn(session, waiter, command), timeout_ns)


async def _read_in_turn(session: RedisSession, waiter: GroupWaiter, command: Command) -> Reply:
    while await waiter.wait_for_turn():
        is_last = waiter.is_expired
        reply = await submit_call(session, command)
        if reply != NULL_ARRAY or is_last:
            return reply
    return NULL_ARRAY


def _resolve_group_read(command: Command) -> CommandKind:
    with suppress(CommandFailed):  # The state machine reports invalid arguments, so that they abort no transaction.
        if parse_read(command).timeout_ms is not None:
            return BlockingCommand(read_group)
    return TABLE_WRITE


def _resolve_subcommand(kind: CommandKind, command: Command) -> CommandKind:
    """Return *kind*. As in Redis, a wrong subcommand or arity is rejected when it is queued, and aborts MULTI."""
    try:
        parse_subcommand(command)
    except CommandFailed as error:
        raise InvalidRequest(str(error)) from None
    return kind


def _register() -> None:
    for name, action in (
        (b"XREADGROUP", Dispatch(_resolve_group_read)),
        (b"XGROUP", Dispatch(partial(_resolve_subcommand, TABLE_WRITE))),
        (b"XINFO", Dispatch(partial(_resolve_subcommand, ReadCall()))),
    ):
        row = TABLE[name]
        # MULTI runs the table's function instead of a handler.
        COMMANDS[name] = CommandSpec(row.group, action, row.arity, row.summary, row.flags, row.keys, False)


_register()
