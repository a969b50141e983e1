"""Lock scripts: atomically change a key if its value equals the caller's token."""

from __future__ import annotations

from collections.abc import Sequence

from huton._runtime.backend.submit import linearizable_state, submit_transaction
from huton._server.redis.commands.expiry import parse_ttl_ns
from huton._server.redis.numbers import parse_integer
from huton._server.redis.resp import OK, Reply
from huton._server.redis.session import RedisSession
from huton._server.redis.watched_key import ATTEMPTS_MAX, read_watched_key
from huton.core.kv.commands import (
    TTL_NS_MAX,
    Delete,
    Expire,
    Get,
    Operation,
    SetWithOptions,
    TransactionCommand,
    check_key,
    check_value,
)
from huton.core.kv.conditions import Condition, ValueIs
from huton.core.kv.results import ChangeResult
from huton.core.kv.values.expiry import EXPIRY_OPTIONS, MILLISECOND_NS
from huton.errors import InvalidRequest, Overloaded


async def _apply_if_held(
    session: RedisSession, key: bytes, token: bytes, operation: Operation, *conditions: Condition
) -> int | None:
    """Apply *operation* if the value of *key* is *token* and the other *conditions* hold.

    Returns:
        1 on success, 0 if the token does not match or nothing changed, or None if another condition fails.
    """
    held = ValueIs(session.bucket, check_key(key), token)
    result = await submit_transaction(session.backend, TransactionCommand((held, *conditions), (operation,)))
    if result.unmet is not None:
        return 0 if result.unmet == 0 else None
    operation_result = result.results[0]
    return int(not isinstance(operation_result, ChangeResult) or operation_result.changed)


async def release(session: RedisSession, keys: Sequence[bytes], arguments: Sequence[bytes]) -> Reply:
    """Delete the key if it holds the caller's token."""
    return await _apply_if_held(session, keys[0], arguments[0], Delete(session.bucket, (check_key(keys[0]),)))


async def reacquire(
    session: RedisSession, keys: Sequence[bytes], arguments: Sequence[bytes], *, zero_ttl_deletes: bool = False
) -> Reply:
    """Reset the key's TTL, given in milliseconds, if the key holds the caller's token.

    A TTL of 0 leaves the key unchanged, or deletes it if *zero_ttl_deletes* is true.
    """
    key, ttl = check_key(keys[0]), _clamp_ttl(parse_integer(arguments[1]) * MILLISECOND_NS)
    action = Expire(session.bucket, key, ttl) if ttl or zero_ttl_deletes else Get(session.bucket, (key,), values=False)
    return await _apply_if_held(session, key, arguments[0], action)


async def extend(
    session: RedisSession, keys: Sequence[bytes], arguments: Sequence[bytes], *, zero_ttl_deletes: bool = False
) -> Reply:
    """Extend or replace the TTL of a lock's key, if the key has a TTL and its value is the caller's token.

    The time is given in milliseconds. If the resulting TTL is 0, the key is deleted if *zero_ttl_deletes* is true, and
    otherwise left unchanged.
    """
    key, extra_ns = check_key(keys[0]), parse_integer(arguments[1]) * MILLISECOND_NS
    for _ in range(ATTEMPTS_MAX):
        watched = read_watched_key(session.backend, await linearizable_state(session.backend), session.bucket, key)
        if watched.value != arguments[0] or watched.ttl is None:
            return 0
        ttl = _clamp_ttl(extra_ns + (watched.ttl if arguments[2] == b"0" else 0))
        if not ttl and not zero_ttl_deletes:
            return 1
        done = await _apply_if_held(
            session, key, arguments[0], Expire(session.bucket, key, ttl), *watched.unchanged_conditions
        )
        if done is not None:
            return done
    raise Overloaded("too much contention on this key; nothing was changed")


def _clamp_ttl(ttl: int) -> int:
    """Return *ttl*, or 0 if it is negative. Raise ``InvalidRequest`` if it is too long."""
    if ttl > TTL_NS_MAX:
        raise InvalidRequest("invalid expire time in 'pexpire' command")
    return max(ttl, 0)


async def set_if_equal(session: RedisSession, keys: Sequence[bytes], arguments: Sequence[bytes]) -> Reply:
    """Set the key, with an optional TTL, if its current value equals the caller's token."""
    new, token, *time = arguments
    ttl = None
    if time:
        if len(time) != 2 or time[0].upper() not in (b"EX", b"PX"):
            raise InvalidRequest("syntax error")
        ttl = parse_ttl_ns(time[1], EXPIRY_OPTIONS[time[0].upper()][0])
    item = (check_key(keys[0]), check_value(new, session.backend.value_bytes_max))
    return OK if await _apply_if_held(session, keys[0], token, SetWithOptions(session.bucket, (item,), ttl)) else 0
