"""Redis transactions: MULTI, EXEC, DISCARD, WATCH and UNWATCH. A transaction is applied as one log entry.

Commands after MULTI are validated and queued. EXEC then works in three steps:

1. It runs each queued command until the command submits an operation, which is recorded instead of being executed.
2. It submits all recorded operations as one transaction.
3. It resumes each command with the result of its operation, and the command builds its reply.

Commands therefore behave the same inside and outside a transaction. If the cluster supports it, a command of
``huton.core.kv.redis.command_table`` submits a ``Call``, and a transaction whose calls only read is not written to the
log.

A refusal (``huton.core.kv.redis.refusals``) in step 1 or 2 aborts the transaction.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, NoReturn

from huton._runtime.backend.submit import (
    ReadWriteBackend,
    linearizable_state,
    prefer_version,
    submit,
    submit_transaction,
)
from huton._runtime.eventloop.coroutines import CallbackFuture, Coroutine, start_coroutine
from huton._runtime.eventloop.slices import DirectRunner
from huton._server.redis.calls import is_callable, needs_call, submit_call
from huton._server.redis.command_spec import (
    ADMIN,
    ALWAYS,
    COMMANDS,
    TRANSACTIONS,
    CommandHandler,
    CommandKind,
    LocalCommand,
    ReadCall,
    ReadCommand,
    SetCommand,
    WriteCommand,
    alone,
    read_key,
)
from huton._server.redis.commands.pubsub import add_receiver_counts, count_before_exec
from huton._server.redis.commands.strings import get_reply
from huton._server.redis.resp import OK, Command, EncodedReply, ErrorReply, Reply
from huton._server.redis.script_calls import SCRIPTS_SINCE, request_script_version, submit_script
from huton._server.redis.session import RedisSession
from huton._server.redis.write_batching import WriteBatch, batch_writes, submit_one
from huton._util.pacing import paced
from huton.core.kv.commands import (
    COMMAND_BYTES_MAX,
    KEYS_MAX,
    Get,
    Operation,
    TransactionCommand,
    check_keys,
    decode_command,
)
from huton.core.kv.conditions import Condition
from huton.core.kv.entry import KeyValue
from huton.core.kv.keyspace import remaining_ns
from huton.core.kv.redis.arguments import is_redis_cursor
from huton.core.kv.redis.command_table import ALL_KEYS, CALLS_SINCE, REVISED_MAX, TABLE
from huton.core.kv.results import FailureResult, FoundKey, GetResult, TransactionResult, encode_result
from huton.core.kv.scripts.operation import SCRIPT_COMMANDS
from huton.core.kv.transactions import TransactionPart, evaluate_reads, is_read_only
from huton.core.kv.values.expiry import TTL_COMMANDS, ttl_reply
from huton.core.kv.work import WorkMeter
from huton.core.replica import CommandSource
from huton.core.statemachine import StateReader
from huton.errors import CommandFailed, CorruptRecord, InvalidRequest, RequestError, command_failed

GET: Final = read_key(get_reply)

TURN_COMMANDS: Final = 512
"""While the commands of a transaction are queued, prepared or answered, other clients get a turn after this many."""

NULL_ARRAY: Final = EncodedReply(b"*-1\r\n")
"""The RESP2 reply to EXEC after a watched key has changed: a null array.

Some clients hang if they get a null string instead.
"""


@TRANSACTIONS.register(b"MULTI", LocalCommand, 1, "Begin a transaction", ALWAYS)
def multi(session: RedisSession, _command: Command) -> Reply:
    """Handle ``MULTI``: begin a transaction, in which commands are queued until ``EXEC``."""
    if session.queue is not None:
        return ErrorReply("ERR MULTI calls can not be nested")
    session.queue = []
    return OK


@TRANSACTIONS.register(b"DISCARD", LocalCommand, 1, "Discard the queued commands", ALWAYS)
def discard(session: RedisSession, _command: Command) -> Reply:
    """Handle ``DISCARD``: drop the open transaction's queued commands, and stop watching all keys."""
    if session.queue is None:
        return ErrorReply("ERR DISCARD without MULTI")
    session.discard_transaction()
    return OK


def queue_command(session: RedisSession, action: CommandKind | LocalCommand | RequestError, command: Command) -> Reply:
    """Queue *command* and its implementation, *action*, for EXEC.

    If the command is rejected, abort the transaction.
    """
    queued = session.queue
    assert queued is not None
    refusal: Reply = None
    if isinstance(action, RequestError):
        refusal = session.server.error_reply(action)
    elif command[0].upper() == b"WATCH":
        return ErrorReply("ERR WATCH inside MULTI is not allowed")  # As in Redis, the transaction continues.
    elif not (COMMANDS[command[0].upper()].in_transaction or command[0].upper() in TABLE) or _changes_permissions(
        session, command
    ):
        refusal = ErrorReply(f"ERR {command[0].upper().decode()} is not allowed in a transaction")
    elif not session.transaction_aborted:
        queued.append((action, command))
        session.queued_bytes += sum(map(len, command))
        if len(queued) > KEYS_MAX or session.queued_bytes > COMMAND_BYTES_MAX:
            refusal = ErrorReply(f"ERR a transaction is limited to {KEYS_MAX} commands and {COMMAND_BYTES_MAX} bytes")
    if refusal is None:
        return "QUEUED"
    session.transaction_aborted = True
    queued.clear()
    return refusal


def _changes_permissions(session: RedisSession, command: Command) -> bool:
    """Return whether *command* could switch to another credential after the queued commands have been authorized."""
    return session.server.credentials is not None and command[0].upper() in (b"AUTH", b"HELLO")


@TRANSACTIONS.register(b"WATCH", alone, -2, "Abort EXEC if a key changes", ADMIN, ALL_KEYS)
async def watch(session: RedisSession, command: Command) -> Reply:
    """Handle ``WATCH key [key ...]``: make the next ``EXEC`` abort if one of the keys changes before then."""
    bucket, backend = session.bucket, session.backend
    keys = check_keys(command[1:])
    if len(session.watched) + len(keys) > KEYS_MAX:
        raise InvalidRequest(f"a connection can watch at most {KEYS_MAX} keys")
    await linearizable_state(backend)
    for key in keys:
        if (bucket, key) not in session.watched:
            session.watched[bucket, key] = session.server.watches.add(bucket, key)
    return OK


@TRANSACTIONS.register(b"UNWATCH", LocalCommand, 1, "Stop watching all keys", ALWAYS)
def unwatch(session: RedisSession, _command: Command) -> Reply:
    """Handle ``UNWATCH``: stop watching all keys on this connection."""
    session.unwatch()
    return OK


@TRANSACTIONS.register(b"EXEC", alone, 1, "Execute the queued commands atomically", ADMIN)
async def exec_(session: RedisSession, _command: Command) -> Reply:
    """Handle ``EXEC``: apply the queued commands atomically and return their replies, unless a watched key changed."""
    queued, is_broken = session.queue, session.transaction_aborted
    if queued is None:
        return ErrorReply("ERR EXEC without MULTI")
    try:
        if is_broken:
            return ErrorReply("EXECABORT Transaction discarded because of previous errors.")
        await _request_version(session, queued)
        missing = await session.server.runner.run(partial(_missing_feature, session, queued))
        if missing is not None:
            return ErrorReply(
                f"EXECABORT a cluster member runs an older version of huton without {missing}: upgrade it first, "
                "or raise the setting data_version"
            )
        conditions = await session.server.watches.conditions(session.watched.values())
    finally:
        session.discard_transaction()
    estimates = await count_before_exec(session, queued)
    started: list[Coroutine[Any]] = []
    try:
        reply = await _commit(session, queued, conditions, started)
    finally:
        # After an abort, the commands still wait for their results, and hold their values in a reference cycle.
        for coroutine in started:
            coroutine.stop()
    return await add_receiver_counts(reply, estimates)


async def _commit(
    session: RedisSession,
    queued: Sequence[tuple[CommandKind | LocalCommand, Command]],
    conditions: Sequence[Condition] | None,
    started: list[Coroutine[Any]],
) -> Reply:
    """Run the *queued* commands, add their coroutines to *started*, and return the reply to EXEC.

    *conditions* is None if a watched key has changed.
    """
    aborted = NULL_ARRAY if session.protocol == 2 else None
    if conditions is None:
        return aborted
    replies: list[Reply] = [None] * len(queued)
    bucket, backend, runner = session.bucket, session.backend, session.server.runner
    recorder = session.backend = _CommandRecorder(backend)
    position = 0
    for batch in await runner.run(lambda: batch_writes(paced(queued))):
        parts = slice(position, position + len(batch.commands))
        if len(batch.commands) > 1:
            on_done = partial(_set_batch_replies, replies, parts, batch)
            started.append(start_coroutine(batch.submit(session, backend), on_done))
        if len(batch.commands) == 1 or batch.is_refused:
            for number, (action, command) in enumerate(batch.commands, position):
                replies[number] = None
                work = _execute_queued(session, action, command)
                started.append(start_coroutine(work, partial(replies.__setitem__, number)))
        if parts.stop // TURN_COMMANDS > position // TURN_COMMANDS:
            await runner.pause()
        position = parts.stop
    # A queued SELECT takes effect only if the transaction commits.
    session.backend, session.bucket, selected_bucket = backend, bucket, session.bucket
    for (action, command), reply in zip(queued, replies, strict=True):
        if isinstance(reply, ErrorReply) and _is_refusal(session, action, command, reply):
            return _abort_reply(reply)
    if recorder.operations or conditions:
        transaction = TransactionCommand(tuple(conditions), tuple(recorder.operations), continue_on_error=True)
        try:
            if is_read_only(transaction):
                await linearizable_state(backend)
                result, meter = await runner.read(backend.state, partial(_read, transaction, backend.cluster_time))
                session.server.count_lookups(meter)
            else:
                result = await submit_transaction(backend, transaction)
        except (CommandFailed, InvalidRequest) as error:
            return _abort_reply(session.server.error_reply(error))
        if result.unmet is not None:
            return aborted
        await recorder.deliver_results(result, runner)
    session.bucket = selected_bucket
    return replies


def _read(transaction: TransactionCommand, now: int, state: StateReader) -> tuple[TransactionResult, WorkMeter]:
    meter = WorkMeter()
    return evaluate_reads(transaction, state, now, meter), meter


def _is_refusal(session: RedisSession, action: CommandKind | LocalCommand, command: Command, reply: ErrorReply) -> bool:
    """Return whether the error *reply*, which *command* got before it submitted anything, aborts the transaction."""
    if isinstance(action, LocalCommand):
        # Redis either has the subcommand, or aborts too.
        return reply.message.startswith("ERR unknown subcommand")
    row = TABLE.get(command[0].upper())
    if row is not None and row.cursor:
        return is_redis_cursor(command[row.cursor])
    # A call gets Redis' errors only from the state machine. Without calls, the handlers also parse arguments.
    return isinstance(action, SetCommand) or session.backend.data_version >= CALLS_SINCE


def _abort_reply(cause: ErrorReply) -> ErrorReply:
    """Return the reply to an EXEC that has written nothing. A specific code, such as OOM, is kept."""
    code, _, reason = cause.message.partition(" ")
    return ErrorReply(f"EXECABORT Transaction discarded because of: {reason}") if code == "ERR" else cause


async def _request_version(session: RedisSession, queued: Sequence[tuple[object, Command]]) -> None:
    """Ask for the data version that the *queued* commands need."""
    if session.backend.data_version < REVISED_MAX:
        versions = [row.preferred_version(command) for _, command in queued if (row := TABLE.get(command[0].upper()))]
        await prefer_version(session.backend, max([TransactionCommand.since, *versions]))
        for _, command in queued:
            if command[0].upper() in SCRIPT_COMMANDS:
                await request_script_version(session, command)


def _missing_feature(session: RedisSession, queued: Sequence[tuple[object, Command]]) -> str | None:
    """Describe the first of the *queued* commands that the cluster is too old to run in a transaction, if any."""
    if session.backend.data_version < TransactionCommand.since:
        return "transactions"
    for _, command in paced(queued):
        if command[0].upper() in SCRIPT_COMMANDS and session.backend.data_version < SCRIPTS_SINCE:
            return "scripts in transactions"
        if needs_call(command) and not is_callable(session, command):
            return f"{command[0].upper().decode()} in transactions"
    return None


def _set_batch_replies(replies: list[Reply], parts: slice, batch: WriteBatch, _: None) -> None:
    replies[parts] = [batch.reply] * len(batch.commands)


async def _execute_queued(session: RedisSession, action: CommandKind | LocalCommand, command: Command) -> Reply:
    """Execute one command that was queued after MULTI, and return its reply.

    During this call, the session's backend is a ``_CommandRecorder``, which collects the command's operations for the
    transaction instead of executing them.
    """
    try:
        if isinstance(action, LocalCommand):
            return action.execute(session, command)
        if command[0].upper() in SCRIPT_COMMANDS:
            return await submit_script(session, command)
        if isinstance(action, ReadCall) or (not isinstance(action, SetCommand) and is_callable(session, command)):
            return await submit_call(session, command)
        return await _execute_with_operations(session, action, command)
    except (RequestError, CorruptRecord) as error:
        return session.server.error_reply(error)


async def _execute_with_operations(
    session: RedisSession, action: CommandHandler | ReadCommand | SetCommand | WriteCommand, command: Command
) -> Reply:
    """Execute a queued command with the operations that it submits outside MULTI, and with ``Get`` for its reads."""
    name = command[0].upper()
    if name in TTL_COMMANDS:
        [found] = await _get(session, command[1:2], values=False)
        left = None if found is None else remaining_ns(found.expiry, session.backend.cluster_time)
        return ttl_reply(name, left, session.server.clock.utc())
    if name == b"GETEX" and len(command) == 2:
        action = GET
    if isinstance(action, ReadCommand):
        keys = action.keys(command)
        entries = zip(keys, await _get(session, keys), strict=True)
        return action.make_reply([None if found is None else _entry(key, found) for key, found in entries])
    if isinstance(action, SetCommand | WriteCommand):
        return await submit_one(session, action, command)
    return await action(session, command)


async def _get(session: RedisSession, keys: Sequence[bytes], *, values: bool = True) -> tuple[FoundKey | None, ...]:
    return (await submit(session.backend, Get(session.bucket, check_keys(keys), values), GetResult)).found


def _entry(key: bytes, found: FoundKey) -> KeyValue:
    return KeyValue(key, found.value or b"", found.create_revision, found.mod_revision, found.version)


class _CommandRecorder:
    """A backend that records submitted operations and delivers their results after the transaction commits.

    Attributes:
        operations: the recorded operations, in order.
    """

    def __init__(self, backend: ReadWriteBackend) -> None:
        self.value_bytes_max: Final = backend.value_bytes_max
        self.data_version: Final = backend.data_version
        self.cluster_time: Final = backend.cluster_time
        self.operations: list[TransactionPart] = []
        # Per suspended command: its range of operations, whether it submitted a transaction, and its callback.
        self._waiting: list[tuple[slice, bool, Callable[[bytes | Exception], None]]] = []

    def submit(self, source: CommandSource) -> Awaitable[bytes]:
        command = decode_command(source if isinstance(source, bytes) else source())
        assert isinstance(command, Operation | TransactionCommand), "Redis clients cannot submit these commands"
        return CallbackFuture(partial(self._record, command))

    def _record(self, command: Operation | TransactionCommand, resume: Callable[[bytes | Exception], None]) -> None:
        first = len(self.operations)
        is_transaction = isinstance(command, TransactionCommand)
        self.operations += command.then if isinstance(command, TransactionCommand) else [command]
        self._waiting.append((slice(first, len(self.operations)), is_transaction, resume))

    async def deliver_results(self, result: TransactionResult, runner: DirectRunner) -> None:
        """Resume each queued command that is waiting for the transaction, with that command's part of *result*."""
        for count, (span, is_transaction, resume) in enumerate(self._waiting, 1):
            if not count % TURN_COMMANDS:
                await runner.pause()
            results = result.results[span]
            failed = next(
                (operation_result for operation_result in results if isinstance(operation_result, FailureResult)), None
            )
            if is_transaction:
                resume(encode_result(TransactionResult(None, result.revision, result.cluster_time, results)))
            elif failed is not None:
                resume(command_failed(failed.code, failed.message))
            else:
                resume(encode_result(results[0]))

    async def wait_for_cluster(self) -> None:
        """Return at once: EXEC only runs on a node that is in a cluster."""

    async def request_version(self, version: int) -> None:
        """Return at once: EXEC has asked for the version of all its commands."""

    def confirm_read(self) -> NoReturn:
        raise InvalidRequest("this command is not allowed in a transaction; it had no effect")

    def state(self) -> NoReturn:
        raise InvalidRequest("this command is not allowed in a transaction; it had no effect")
