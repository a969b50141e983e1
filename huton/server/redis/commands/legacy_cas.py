"""Read-modify-write commands as compare-and-swap loops, for clusters that do not support transactions yet.

Each command is atomic because it overwrites only the revision that it read.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from huton.api.backend import linearizable_state, put
from huton.errors import CompareFailed, Overloaded
from huton.kv.calls import Call
from huton.kv.command_table import TABLE
from huton.kv.commands import COMMAND_SINCE, check_key
from huton.kv.keyspace import KeyValue, get_entry
from huton.server.common.tracebacks import clear_tracebacks
from huton.server.redis.commands.expiry import change_expiry
from huton.server.redis.numbers import add_float
from huton.server.redis.resp import Command
from huton.server.redis.session import RedisSession

__all__ = [
    "ATTEMPTS_MAX",
    "add_decimal",
    "append",
    "change_value",
    "get_and_delete",
    "get_and_expire",
    "is_callable",
    "overwrite",
    "read_entry",
]

ATTEMPTS_MAX: Final = 1_000
"""Maximum number of attempts under contention before a command raises ``Overloaded``.

The limit is high for two reasons. With 100 clients on one key, only 1 attempt in 100 succeeds. And some client
libraries fall back to an unconditional write after an error.
"""


def is_callable(session: RedisSession, command: Command) -> bool:
    """Return whether all members can execute *command* as a ``Call``, so that it needs no older implementation."""
    row = TABLE.get(command[0].upper())
    return row is not None and session.backend.data_version >= max(row.since, COMMAND_SINCE[Call])


async def read_entry(session: RedisSession, key: bytes) -> KeyValue | None:
    """Return the entry of *key* from a linearizable read."""
    return get_entry(await linearizable_state(session.backend), session.bucket, check_key(key))


async def change_value(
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
        entry = await read_entry(session, key)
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


async def get_and_delete(session: RedisSession, key: bytes) -> bytes | None:
    for _ in range(ATTEMPTS_MAX):
        entry = await read_entry(session, key)
        if entry is None:
            return None
        if await change_expiry(session, key, 0, revision=entry.mod_revision):
            return entry.value
    raise Overloaded("too much contention on this key; nothing was deleted")


async def get_and_expire(session: RedisSession, key: bytes, ttl: int | None) -> bytes | None:
    for _ in range(ATTEMPTS_MAX):
        entry = await read_entry(session, key)
        if entry is None:
            return None
        revision = entry.mod_revision
        done = await change_expiry(session, key, ttl, revision=revision)
        if not done and ttl is None:
            # Removing a TTL also reports no change if the key had none. That is a success if the revision still
            # matches.
            again = await read_entry(session, key)
            done = again is not None and again.mod_revision == revision
        if done:
            return entry.value
    raise Overloaded("too much contention on this key; nothing was changed")


async def append(session: RedisSession, key: bytes, added: bytes) -> int:
    entry = await change_value(session, key, lambda entry: (entry.value if entry else b"") + added, keep_ttl=True)
    return len(added) + (len(entry.value) if entry else 0)


async def overwrite(session: RedisSession, key: bytes, offset: int, part: bytes) -> int:
    end = offset + len(part)

    def change(entry: KeyValue | None) -> bytes | None:
        old = entry.value if entry else b""
        return old[:offset].ljust(offset, b"\0") + part + old[end:] if part else None

    entry = await change_value(session, key, change, keep_ttl=True)
    length = len(entry.value) if entry else 0
    return max(length, end) if part else length


async def add_decimal(session: RedisSession, key: bytes, amount: bytes) -> bytes:
    total = b""

    def change(entry: KeyValue | None) -> bytes:
        nonlocal total
        total = add_float(entry.value if entry else b"0", amount)
        return total

    await change_value(session, key, change, keep_ttl=True)
    return total
