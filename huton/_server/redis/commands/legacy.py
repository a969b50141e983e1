"""Read-modify-write commands as compare-and-swap loops, for clusters with a member of an old release.

Each command is atomic because it overwrites only the revision that it read.
"""

from __future__ import annotations

from collections.abc import Callable

from huton._runtime.backend.submit import linearizable_state, put, submit_transaction
from huton._server.common.tracebacks import clear_tracebacks
from huton._server.redis.commands.expiry import change_expiry
from huton._server.redis.numbers import add_float
from huton._server.redis.resp import OK, Command, Reply
from huton._server.redis.session import RedisSession
from huton._server.redis.watched_key import ATTEMPTS_MAX, read_entry, read_watched_key
from huton.core.kv.commands import (
    Delete,
    OnlyIf,
    Operation,
    SetWithOptions,
    TransactionCommand,
    check_bucket_name,
    check_key,
)
from huton.core.kv.conditions import AtRevision
from huton.core.kv.entry import KeyValue
from huton.core.kv.ttl import pack_time
from huton.core.kv.values.key_commands import NO_SUCH_KEY, SAME_OBJECT, parse_copy_options
from huton.errors import CompareFailed, InvalidRequest, Overloaded


async def _change_value(
    session: RedisSession,
    key: bytes,
    change: Callable[[KeyValue | None], bytes | None],
    ttl: int | None = None,
    *,
    keep_ttl: bool = False,
) -> KeyValue | None:
    """Read the entry of *key*, and set the key to the value ``change(entry)``. Return the entry as it was before.

    If *change* returns None, nothing is written. If another client writes the key in between, the read and the write
    are retried.
    """
    for _ in range(ATTEMPTS_MAX):
        entry = await read_entry(session.backend, session.bucket, key)
        new = change(entry)
        if new is None:
            return entry
        revision = entry.mod_revision if entry else 0
        try:
            await put(session.backend, session.bucket, {key: new}, ttl, keep_ttl=keep_ttl, expected_revision=revision)
        except CompareFailed as error:
            clear_tracebacks(error)
            continue
        return entry
    raise Overloaded("too much contention on this key; nothing was set")


async def get_and_store(
    session: RedisSession, key: bytes, new: bytes, ttl: int | None, *, keep_ttl: bool, only_if: OnlyIf | None
) -> bytes | None:
    def change(entry: KeyValue | None) -> bytes | None:
        return None if only_if is not None and (entry is None) != (only_if == "absent") else new

    entry = await _change_value(session, key, change, ttl, keep_ttl=keep_ttl)
    return None if entry is None else entry.value


async def get_and_delete(session: RedisSession, key: bytes) -> bytes | None:
    for _ in range(ATTEMPTS_MAX):
        entry = await read_entry(session.backend, session.bucket, key)
        if entry is None:
            return None
        if await change_expiry(session, key, 0, revision=entry.mod_revision):
            return entry.value
    raise Overloaded("too much contention on this key; nothing was deleted")


async def get_and_expire(session: RedisSession, key: bytes, ttl: int | None) -> bytes | None:
    for _ in range(ATTEMPTS_MAX):
        entry = await read_entry(session.backend, session.bucket, key)
        if entry is None:
            return None
        revision = entry.mod_revision
        done = await change_expiry(session, key, ttl, revision=revision)
        if not done and ttl is None:
            # Removing a TTL also reports no change if the key had none. That is a success if the revision still
            # matches.
            again = await read_entry(session.backend, session.bucket, key)
            done = again is not None and again.mod_revision == revision
        if done:
            return entry.value
    raise Overloaded("too much contention on this key; nothing was changed")


async def append(session: RedisSession, key: bytes, added: bytes) -> int:
    entry = await _change_value(session, key, lambda entry: (entry.value if entry else b"") + added, keep_ttl=True)
    return len(added) + (len(entry.value) if entry else 0)


async def overwrite(session: RedisSession, key: bytes, offset: int, part: bytes) -> int:
    end = offset + len(part)

    def change(entry: KeyValue | None) -> bytes | None:
        old = entry.value if entry else b""
        return old[:offset].ljust(offset, b"\0") + part + old[end:] if part else None

    entry = await _change_value(session, key, change, keep_ttl=True)
    length = len(entry.value) if entry else 0
    return max(length, end) if part else length


async def add_decimal(session: RedisSession, key: bytes, amount: bytes) -> bytes:
    total = b""

    def change(entry: KeyValue | None) -> bytes:
        nonlocal total
        total = add_float(entry.value if entry else b"0", amount)
        return total

    await _change_value(session, key, change, keep_ttl=True)
    return total


async def rename_or_copy(session: RedisSession, command: Command) -> Reply:
    """Execute ``RENAME``, ``RENAMENX``, ``COPY`` or ``MOVE``.

    A cluster that is too old for ``Call`` has only strings. This node then reads the key, and writes the target on
    condition that the source is unchanged. The target gets the remaining TTL, so it may expire slightly later.
    """
    name = command[0].upper()
    if name == b"COPY":
        bucket, replace = parse_copy_options(command, session.bucket)
        return int(bool(await _copy_or_move(session, command, check_bucket_name(bucket), replace=replace, move=False)))
    if name == b"MOVE":
        key, bucket = command[1], check_bucket_name(command[2])
        if bucket == session.bucket:
            raise InvalidRequest(SAME_OBJECT)
        return int(bool(await _copy_or_move(session, (name, key, key), bucket, replace=False, move=True)))
    done = await _copy_or_move(session, command, session.bucket, replace=name == b"RENAME", move=True)
    if done is None:
        raise InvalidRequest(NO_SUCH_KEY)
    return OK if name == b"RENAME" else int(done)


async def _copy_or_move(
    session: RedisSession, command: Command, bucket: bytes, *, replace: bool, move: bool
) -> bool | None:
    """Copy the first key of *command* to its second key in *bucket*. Delete the source if *move* is true.

    Returns:
        True on success, None if the source does not exist, or False if the target exists and *replace* is false.
    """
    backend, source_bucket = session.backend, session.bucket
    source, target = check_key(command[1]), check_key(command[2])
    for _ in range(ATTEMPTS_MAX):
        watched = read_watched_key(backend, await linearizable_state(backend), source_bucket, source)
        if watched.value is None:
            return None
        if (source_bucket, source) == (bucket, target):
            return replace
        conditions = [*watched.unchanged_conditions]
        if not replace:
            conditions.append(AtRevision(bucket, target, (0,)))
        operations: list[Operation] = [
            SetWithOptions(bucket, ((target, watched.value),), watched.ttl and pack_time(watched.ttl))
        ]
        if move:
            operations.append(Delete(source_bucket, (source,)))
        result = await submit_transaction(backend, TransactionCommand(tuple(conditions), tuple(operations)))
        if result.unmet is None:
            return True
        if result.unmet == len(watched.unchanged_conditions):  # The target exists; the source is unchanged.
            return False
    raise Overloaded("too much contention on this key; nothing was written")
