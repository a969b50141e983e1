"""Redis expiry commands, and the parsing of expiry options for other commands.

The receiving node converts Unix timestamps to TTLs, because the cluster has no shared wall clock.
"""

from __future__ import annotations

from huton._runtime.backend.submit import remaining_ttl_ns, submit
from huton._server.redis.command_spec import GENERIC, WriteCommand, alone
from huton._server.redis.resp import Command, Reply
from huton._server.redis.session import RedisSession
from huton.core.kv.commands import TTL_NS_MAX, ChangeResult, Expire, check_key
from huton.core.kv.limits import ExpireCondition
from huton.core.kv.redis.command_table import FIRST_KEY, READ, WRITE
from huton.core.kv.ttl import LONG_TTL_NS_MAX, LONG_TTL_SINCE, pack_time
from huton.core.kv.values.expiry import parse_expire, parse_ttl, ttl_reply


def parse_packed_ttl(session: RedisSession, argument: bytes, unit: int, *, absolute: bool, name: bytes) -> int:
    """Parse the expiry in *argument*, and return it as a TTL that ``huton.core.kv.ttl`` has packed into 64 bits."""
    origin = session.server.clock.utc() if absolute else 0
    return pack_time(parse_ttl(argument, unit, origin, name=name, ttl_max_ns=_ttl_max_ns(session)))


def parse_ttl_ns(argument: bytes, unit: int) -> int:
    """Convert a script's relative expiry to a TTL of at most ``TTL_NS_MAX`` nanoseconds. See ``parse_ttl``."""
    return parse_ttl(argument, unit, 0, name=b"eval", ttl_max_ns=TTL_NS_MAX)


def _ttl_max_ns(session: RedisSession) -> int:
    """Return the longest TTL that the cluster's data format can store."""
    return LONG_TTL_NS_MAX if session.backend.data_version >= LONG_TTL_SINCE else TTL_NS_MAX


async def change_expiry(
    session: RedisSession,
    key: bytes,
    ttl: int | None,
    *,
    when: ExpireCondition | None = None,
    revision: int | None = None,
) -> bool:
    """Set the TTL of *key*, or remove the TTL if *ttl* is None. Return whether the key changed. See ``Expire``."""
    command = Expire(session.bucket, check_key(key), ttl, when, revision)
    return (await submit(session.backend, command, ChangeResult)).changed


@GENERIC.register(b"EXPIRE", WriteCommand, -3, "Set a TTL in seconds", WRITE, FIRST_KEY)
@GENERIC.register(b"EXPIREAT", WriteCommand, -3, "Expire at a Unix time", WRITE, FIRST_KEY)
@GENERIC.register(b"PEXPIRE", WriteCommand, -3, "Set a TTL in milliseconds", WRITE, FIRST_KEY)
@GENERIC.register(b"PEXPIREAT", WriteCommand, -3, "Expire at a Unix time in milliseconds", WRITE, FIRST_KEY)
async def expire(session: RedisSession, command: Command) -> Reply:
    """Handle ``EXPIRE key time [NX | XX | GT | LT]`` and its variants: set the key's expiry."""
    ttl, when = parse_expire(command, session.server.clock.utc(), session.backend.data_version, _ttl_max_ns(session))
    return int(await change_expiry(session, command[1], ttl, when=when))


@GENERIC.register(b"PERSIST", WriteCommand, 2, "Remove a key's TTL", WRITE, FIRST_KEY)
async def persist(session: RedisSession, command: Command) -> Reply:
    """Handle ``PERSIST key``: remove the key's TTL, and reply with 1 if the key had a TTL, otherwise 0."""
    return int(await change_expiry(session, command[1], None))


@GENERIC.register(b"EXPIRETIME", alone, 2, "Return a key's expiry as Unix time", READ, FIRST_KEY)
@GENERIC.register(b"PEXPIRETIME", alone, 2, "Return a key's expiry as Unix time in milliseconds", READ, FIRST_KEY)
@GENERIC.register(b"PTTL", alone, 2, "Return a TTL in milliseconds", READ, FIRST_KEY)
@GENERIC.register(b"TTL", alone, 2, "Return a TTL in seconds", READ, FIRST_KEY)
async def time_to_live(session: RedisSession, command: Command) -> Reply:
    """Handle ``TTL key`` and its variants: reply with the key's remaining time to live, or with its expiry time."""
    remaining_ns = await remaining_ttl_ns(session.backend, session.bucket, check_key(command[1]))
    return ttl_reply(command[0], remaining_ns, session.server.clock.utc())
