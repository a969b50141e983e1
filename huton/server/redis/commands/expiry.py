"""Redis expiry commands, and the parsing of expiry options for other commands.

The receiving node converts Unix timestamps to TTLs, because the cluster has no shared wall clock.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from huton.api.backend import remaining_ttl_ns, submit
from huton.errors import InvalidRequest
from huton.eventloop.env import Clock
from huton.kv.commands import TTL_NS_MAX, ChangeResult, Expire, check_key
from huton.kv.limits import ExpireCondition
from huton.kv.ttl import LONG_TTL_NS_MAX, LONG_TTL_SINCE, pack_time
from huton.server.redis.command_spec import FIRST_KEY, GENERIC, READ, WRITE, WriteCommand, alone
from huton.server.redis.numbers import parse_integer
from huton.server.redis.resp import Command, Reply
from huton.server.redis.session import RedisSession

__all__ = [
    "EXPIRY_OPTIONS",
    "MILLISECOND_NS",
    "SECOND_NS",
    "TTL_COMMANDS",
    "change_expiry",
    "parse_packed_ttl",
    "parse_ttl_ns",
    "ttl_reply",
]

SECOND_NS: Final = 1_000_000_000
MILLISECOND_NS: Final = 1_000_000

TIME_MAX: Final = (1 << 63) * MILLISECOND_NS
"""How far in the past an expiry time may lie.

Redis has the same limit, because it stores times as 64-bit millisecond counts, which would overflow beyond it.
"""

EXPIRY_OPTIONS: Final[Mapping[bytes, tuple[int, bool]]] = {
    b"EX": (SECOND_NS, False),
    b"PX": (MILLISECOND_NS, False),
    b"EXAT": (SECOND_NS, True),
    b"PXAT": (MILLISECOND_NS, True),
}
"""Maps each expiry option to a pair: its time unit in nanoseconds, and whether its argument is a Unix timestamp."""

TTL_COMMANDS: Final[Mapping[bytes, tuple[int, bool]]] = {
    b"TTL": (SECOND_NS, False),
    b"PTTL": (MILLISECOND_NS, False),
    b"EXPIRETIME": (SECOND_NS, True),
    b"PEXPIRETIME": (MILLISECOND_NS, True),
}
"""Maps each command that reads a TTL to a pair: its time unit in nanoseconds, and whether it returns a Unix time."""

EXPIRE_CONDITIONS: Final[Mapping[bytes, ExpireCondition]] = {
    b"NX": "endless",
    b"XX": "limited",
    b"GT": "sooner",
    b"LT": "later",
}
"""Maps each EXPIRE option to the condition that the key's current expiry must meet."""


def parse_packed_ttl(
    session: RedisSession, argument: bytes, unit: int, *, absolute: bool, name: bytes, minimum: int = 1
) -> int:
    """Parse the expiry in *argument*, and return it as a TTL that ``huton.kv.ttl`` has packed into 64 bits.

    A TTL above ``TTL_NS_MAX`` is accepted only if the cluster's data format is new enough to store it.
    """
    ttl_max_ns = LONG_TTL_NS_MAX if session.backend.data_version >= LONG_TTL_SINCE else TTL_NS_MAX
    clock = session.server.clock
    return pack_time(
        parse_ttl_ns(clock, argument, unit, absolute=absolute, name=name, minimum=minimum, ttl_max_ns=ttl_max_ns)
    )


def parse_ttl_ns(
    clock: Clock,
    argument: bytes,
    unit: int,
    *,
    absolute: bool,
    name: bytes,
    minimum: int = 1,
    ttl_max_ns: int = TTL_NS_MAX,
) -> int:
    """Convert the expiry in *argument* to a TTL in nanoseconds, or 0 if it is in the past.

    Args:
        unit, absolute: the time unit of *argument* in nanoseconds, and whether *argument* is a Unix timestamp.
        name: the command name, for error messages.
        minimum: the lowest valid value of *argument*.
        ttl_max_ns: the longest valid TTL.

    Raises:
        InvalidRequest: *argument* is not a valid expiry.
    """
    number = parse_integer(argument)
    remaining_ns = number * unit - (clock.utc() if absolute else 0)
    if number < minimum or remaining_ns > ttl_max_ns:
        raise InvalidRequest(f"invalid expire time in '{name.lower().decode()}' command")
    return max(remaining_ns, 0)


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
    name = command[0].upper()
    unit = MILLISECOND_NS if name.startswith(b"P") else SECOND_NS
    absolute = name.endswith(b"AT")
    ttl = parse_packed_ttl(session, command[2], unit, absolute=absolute, name=command[0], minimum=-(TIME_MAX // unit))
    options = {option.upper() for option in command[3:]}
    unknown = options - set(EXPIRE_CONDITIONS)
    if unknown:
        raise InvalidRequest(f"Unsupported option {min(unknown).decode('utf-8', 'backslashreplace')}")
    if b"NX" in options and len(options) > 1:
        raise InvalidRequest("NX and XX, GT or LT options at the same time are not compatible")
    if {b"GT", b"LT"} <= options:
        raise InvalidRequest("GT and LT options at the same time are not compatible")
    # GT already implies XX.
    option = max(options - {b"XX"} or options, default=None)
    when = "limited-later" if options == {b"XX", b"LT"} else None if option is None else EXPIRE_CONDITIONS[option]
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
    unit, absolute = TTL_COMMANDS[command[0].upper()]
    remaining_ns = await remaining_ttl_ns(session.backend, session.bucket, check_key(command[1]))
    return ttl_reply(session.server.clock, remaining_ns, unit, absolute=absolute)


def ttl_reply(clock: Clock, remaining_ns: int | None, unit: int, *, absolute: bool) -> int:
    """Return the reply to a TTL query: the time left, or the Unix time of the expiry if *absolute* is true.

    As in Redis, the reply is -2 for a missing key (*remaining_ns* is None) and -1 for a key without a TTL
    (*remaining_ns* is 0). See ``huton.api.backend.remaining_ttl_ns``.
    """
    if not remaining_ns:
        return -2 if remaining_ns is None else -1
    if not absolute:
        return (remaining_ns + unit // 2) // unit
    time = remaining_ns + clock.utc()
    if remaining_ns > TTL_NS_MAX:
        # The clocks involved differ by a few milliseconds, so round a long TTL's expiry to whole seconds.
        time = (time + SECOND_NS // 2) // SECOND_NS * SECOND_NS
    return (time + unit // 2) // unit
