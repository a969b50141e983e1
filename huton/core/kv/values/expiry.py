"""The Redis commands that set and read TTLs, and the parsing of expiry options for other commands.

The cluster has no shared wall clock, so a Unix timestamp is converted with the clock of the node that received it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from huton.core.kv.keyspace import record_expiry, remaining_ns
from huton.core.kv.limits import TTL_NS_MAX, ExpireCondition
from huton.core.kv.redis.arguments import parse_integer
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import NO_KEYS, READ, WRITE, Words, command
from huton.core.kv.redis.refusals import argument_error
from huton.core.kv.redis.replies import Reply, command_error
from huton.core.kv.ttl import LONG_TTL_NS_MAX, pack_time
from huton.core.kv.values.keys import Expire

SECOND_NS: Final = 1_000_000_000
MILLISECOND_NS: Final = 1_000_000

OPTIONS_FIRST_SINCE: Final = 10
"""The first data version in which EXPIRE checks its options before its time, and quotes them as given, like Redis."""

_PAST_UNIX_TIME_NS: Final = 1_700_000_000 * SECOND_NS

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


def parse_ttl(
    argument: bytes, unit: int, origin: int, *, name: bytes, minimum: int = 1, ttl_max_ns: int = LONG_TTL_NS_MAX
) -> int:
    """Convert the expiry in *argument* to a TTL in nanoseconds, or 0 if it is in the past.

    Args:
        unit: the time unit of *argument* in nanoseconds.
        origin: the current Unix time in nanoseconds if *argument* is a timestamp, otherwise 0.
        name: the command name, for error messages.
        minimum: the lowest valid value of *argument*.
        ttl_max_ns: the longest valid TTL.

    Raises:
        CommandFailed: *argument* is not a valid expiry.
    """
    number = parse_integer(argument)
    ttl = number * unit - origin
    if number < minimum or ttl > ttl_max_ns:
        message = f"invalid expire time in '{name.lower().decode()}' command"
        # Redis adds the current time to a TTL, so it also rejects TTLs just below its maximum.
        redis_max = TIME_MAX if origin else TIME_MAX - _PAST_UNIX_TIME_NS
        raise argument_error(message, redis_accepts=minimum <= number and number * unit < redis_max)
    return max(ttl, 0)


def parse_expire(
    words: Words, unix_time: int, data_version: int, ttl_max_ns: int = LONG_TTL_NS_MAX
) -> tuple[int, ExpireCondition | None]:
    """Parse ``EXPIRE key time [NX | XX | GT | LT]`` or a variant. Return the *ttl* and *when* of an ``Expire``.

    Raises:
        CommandFailed: the arguments are invalid.
    """
    name, options_first = words[0].upper(), data_version >= OPTIONS_FIRST_SINCE
    unit = MILLISECOND_NS if name.startswith(b"P") else SECOND_NS
    origin = unix_time if name.endswith(b"AT") else 0
    when = _parse_condition(words[3:]) if options_first else None
    ttl = parse_ttl(words[2], unit, origin, name=name, minimum=-(TIME_MAX // unit), ttl_max_ns=ttl_max_ns)
    if not options_first:
        when = _parse_condition(sorted(word.upper() for word in words[3:]))
    return pack_time(ttl), when


def _parse_condition(words: Words) -> ExpireCondition | None:
    for word in words:
        if word.upper() not in EXPIRE_CONDITIONS:
            raise command_error(f"Unsupported option {word[:128].decode('utf-8', 'backslashreplace')}")
    options = {word.upper() for word in words}
    if b"NX" in options and len(options) > 1:
        raise command_error("NX and XX, GT or LT options at the same time are not compatible")
    if {b"GT", b"LT"} <= options:
        raise command_error("GT and LT options at the same time are not compatible")
    # GT already implies XX.
    option = max(options - {b"XX"} or options, default=None)
    return "limited-later" if options == {b"XX", b"LT"} else None if option is None else EXPIRE_CONDITIONS[option]


def ttl_reply(name: bytes, ttl: int | None, unix_time: int) -> int:
    """Return the reply to the command *name* in ``TTL_COMMANDS``, for a key with *ttl* nanoseconds left.

    As in Redis, the reply is -2 for a missing key (*ttl* is None) and -1 for a key without a TTL (*ttl* is 0).
    """
    unit, absolute = TTL_COMMANDS[name.upper()]
    if not ttl:
        return -2 if ttl is None else -1
    time = ttl + unix_time if absolute else ttl
    if absolute and ttl > TTL_NS_MAX:
        # The clocks involved differ by a few milliseconds, so round a long TTL's expiry to whole seconds.
        time = (time + SECOND_NS // 2) // SECOND_NS * SECOND_NS
    return (time + unit // 2) // unit


@command("generic", b"EXPIRE", -3, "Set a TTL in seconds", WRITE)
@command("generic", b"EXPIREAT", -3, "Expire at a Unix time", WRITE)
@command("generic", b"PEXPIRE", -3, "Set a TTL in milliseconds", WRITE)
@command("generic", b"PEXPIREAT", -3, "Expire at a Unix time in milliseconds", WRITE)
def expire(call: CallContext, words: Words) -> Reply:
    """``EXPIRE key time [NX | XX | GT | LT]`` and its variants: reply with 1 if the TTL was set, otherwise 0."""
    ttl, when = parse_expire(words, call.environment.unix_time, call.data_version)
    return int(Expire(call.bucket.name, call.parse_key(words[1]), ttl, when).apply(call.bucket).changed)


@command("generic", b"PERSIST", 2, "Remove a key's TTL", WRITE)
def persist(call: CallContext, words: Words) -> Reply:
    """``PERSIST key``: reply with 1 if the key had a TTL, otherwise 0."""
    return int(Expire(call.bucket.name, call.parse_key(words[1])).apply(call.bucket).changed)


@command("generic", b"EXPIRETIME", 2, "Return a key's expiry as Unix time", READ)
@command("generic", b"PEXPIRETIME", 2, "Return a key's expiry as Unix time in milliseconds", READ)
@command("generic", b"PTTL", 2, "Return a TTL in milliseconds", READ)
@command("generic", b"TTL", 2, "Return a TTL in seconds", READ)
def time_to_live(call: CallContext, words: Words) -> Reply:
    """``TTL key`` and its variants."""
    record, environment = call.record(words[1]), call.environment
    ttl = None if record is None else remaining_ns(record_expiry(record), environment.ttl_time)
    return ttl_reply(words[0], ttl, environment.unix_time)


@command("server", b"TIME", 1, "Return the node's time", READ, NO_KEYS)
def time(call: CallContext, words: Words) -> Reply:
    """``TIME``: reply with the Unix time of the node that received the command, in seconds and microseconds."""
    seconds, nanoseconds = divmod(call.environment.unix_time, SECOND_NS)
    return [b"%d" % seconds, b"%d" % (nanoseconds // 1000)]
