"""The Redis commands on strings, as transactions and scripts run them. Their effects are those of ``strings``.

Outside a transaction, the Redis server submits those operations directly, because every data version supports them.
"""

from __future__ import annotations

from typing import Final

import attrs

from huton.core.kv.keyspace import record_kind, record_value
from huton.core.kv.limits import INTEGER_MIN, VALUE_BYTES_CAP, OnlyIf
from huton.core.kv.redis.arguments import SYNTAX_ERROR, pairs, parse_integer
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import ALL_KEYS, DELETE, READ, WRITE, Words, command
from huton.core.kv.redis.refusals import argument_error
from huton.core.kv.redis.replies import Reply, command_error
from huton.core.kv.results import VALUE_TOO_LONG
from huton.core.kv.ttl import pack_time
from huton.core.kv.values.expiry import EXPIRY_OPTIONS, parse_ttl
from huton.core.kv.values.keys import Delete, Expire
from huton.core.kv.values.strings import AddDecimal, Append, Increment, Overwrite, SetWithOptions
from huton.errors import CommandFailed, CompareFailed

REDIS_STRING_BYTES_MAX: Final = 512 << 20


# ------------------------------------------------------------------------- reading


@command("string", b"GET", 2, "Return a value", READ)
def get(call: CallContext, words: Words) -> bytes | None:
    """``GET key``."""
    record = call.record(words[1])
    return None if record is None else record_value(record)


@command("string", b"MGET", -2, "Read keys atomically", READ, ALL_KEYS)
def get_many(call: CallContext, words: Words) -> Reply:
    """``MGET key [key ...]``: reply with null for each key that holds no string."""
    values: list[bytes | None] = []
    size = 0
    for key in words[1:]:
        record = call.record(key)
        values.append(None if record is None or record_kind(record) else record_value(record))
        size += len(values[-1] or b"")
        call.check_reply(0, size)
    return values


@command("string", b"STRLEN", 2, "Return a value's length", READ)
def length(call: CallContext, words: Words) -> Reply:
    """``STRLEN key``."""
    return len(get(call, words) or b"")


@command("string", b"GETRANGE", 4, "Return a substring", READ)
@command("string", b"SUBSTR", 4, "Alias of GETRANGE", READ)
def get_range(call: CallContext, words: Words) -> Reply:
    """``GETRANGE key start end``."""
    start, end = parse_integer(words[2]), parse_integer(words[3])
    return substring(get(call, words) or b"", start, end)


def substring(value: bytes, start: int, end: int) -> bytes:
    """Return the part of *value* that GETRANGE selects. The indexes are inclusive, and negative ones count back."""
    first, last = [max(bound + len(value), 0) if bound < 0 else bound for bound in (start, end)]
    return b"" if start < 0 and end < 0 and start > end else value[first : last + 1]


# ------------------------------------------------------------------------- setting


@attrs.frozen
class SetOptions:
    """The options of SET. *time* is a key of ``EXPIRY_OPTIONS`` with its unparsed argument."""

    only_if: OnlyIf | None = None
    get: bool = False
    keep_ttl: bool = False
    time: tuple[bytes, bytes] | None = None


def parse_set_options(words: Words) -> SetOptions:
    """Parse ``SET key value [NX | XX] [GET] [EX seconds | PX milliseconds | EXAT time | PXAT time | KEEPTTL]``.

    Raises:
        CommandFailed: the options are invalid.
    """
    only_if: OnlyIf | None = None
    get = keep_ttl = False
    time: tuple[bytes, bytes] | None = None
    options = iter(words[3:])
    for option in options:
        word = option.upper()
        if word == b"GET":
            get = True
        elif word == b"NX" and only_if != "present":
            only_if = "absent"
        elif word == b"XX" and only_if != "absent":
            only_if = "present"
        elif word == b"KEEPTTL" and time is None:
            keep_ttl = True
        elif word in EXPIRY_OPTIONS and time is None and not keep_ttl and (argument := next(options, None)) is not None:
            time = (word, argument)
        else:
            raise command_error(SYNTAX_ERROR)
    return SetOptions(only_if, get, keep_ttl, time)


@command("string", b"SET", -3, "Set a value", WRITE)
def set_(call: CallContext, words: Words) -> Reply:
    """``SET key value [option ...]``: see ``parse_set_options``."""
    options = parse_set_options(words)
    ttl = None if options.time is None else _parse_time(call, words, *options.time)
    old = get(call, words) if options.get else None
    was_set = _store(call, [(words[1], words[2])], options.only_if, ttl, keep_ttl=options.keep_ttl)
    return old if options.get else "OK" if was_set else None


@command("string", b"SETEX", 4, "Set a value with a TTL in seconds", WRITE)
@command("string", b"PSETEX", 4, "Set a value with a TTL in milliseconds", WRITE)
def set_with_ttl(call: CallContext, words: Words) -> Reply:
    """``SETEX key seconds value`` and ``PSETEX key milliseconds value``."""
    option = b"EX" if words[0].upper() == b"SETEX" else b"PX"
    _store(call, [(words[1], words[3])], None, _parse_time(call, words, option, words[2]))
    return "OK"


@command("string", b"MSET", -3, "Set keys atomically", WRITE, (1, -1, 2))
def set_many(call: CallContext, words: Words) -> Reply:
    """``MSET key value [key value ...]``."""
    _store(call, pairs(words, 1))
    return "OK"


@command("string", b"SETNX", 3, "Set a key if it is absent", WRITE)
@command("string", b"MSETNX", -3, "Set keys if none exists", WRITE, (1, -1, 2))
def set_if_absent(call: CallContext, words: Words) -> Reply:
    """``MSETNX key value [key value ...]``: reply with 1 if the keys were set, otherwise 0."""
    return int(_store(call, pairs(words, 1), "absent"))


@command("string", b"GETSET", 3, "Set a value and return the old one", WRITE)
def get_and_set(call: CallContext, words: Words) -> Reply:
    """``GETSET key value``."""
    return set_(call, (*words, b"GET"))


@command("string", b"GETDEL", 2, "Return a value and delete its key", DELETE)
def get_and_delete(call: CallContext, words: Words) -> Reply:
    """``GETDEL key``."""
    value = get(call, words)
    Delete(call.bucket.name, (words[1],)).apply(call.bucket)
    return value


@command("string", b"GETEX", -2, "Return a value and change its TTL", WRITE)
def get_and_expire(call: CallContext, words: Words) -> Reply:
    """``GETEX key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST]``."""
    options, ttl = [option.upper() for option in words[2:]], None
    if len(options) == 2 and options[0] in EXPIRY_OPTIONS:
        ttl = _parse_time(call, words, options[0], words[3])
    elif options not in ([], [b"PERSIST"]):
        raise command_error(SYNTAX_ERROR)
    value = get(call, words)
    if options:
        Expire(call.bucket.name, words[1], ttl).apply(call.bucket)
    return value


def _parse_time(call: CallContext, words: Words, option: bytes, argument: bytes) -> int:
    """Return the packed TTL that the expiry *option* gives with *argument*, or 0 for a time in the past."""
    unit, absolute = EXPIRY_OPTIONS[option]
    return pack_time(parse_ttl(argument, unit, call.environment.unix_time if absolute else 0, name=words[0]))


def _store(
    call: CallContext,
    items: list[tuple[bytes, bytes]],
    only_if: OnlyIf | None = None,
    ttl: int | None = None,
    *,
    keep_ttl: bool = False,
) -> bool:
    """Set *items* if they all satisfy *only_if*, and return whether they did. A *ttl* of 0 deletes the only key."""
    limit = call.environment.value_bytes_max
    for key, value in items:
        call.parse_key(key)
        if len(value) > limit:
            raise CommandFailed(VALUE_TOO_LONG, f"expected a value of at most {limit} bytes, got {len(value)}")
    if ttl == 0:
        key = items[0][0]
        record = call.record(key)
        if record is not None and only_if != "absent":
            call.bucket.remove(key, record)
        return only_if is None or (record is None) == (only_if == "absent")
    try:
        SetWithOptions(call.bucket.name, tuple(items), ttl, keep_ttl, only_if).apply(call.bucket)
    except CompareFailed:
        return False
    return True


# ------------------------------------------------------------------------- changing


@command("string", b"APPEND", 3, "Append to a value", WRITE)
def append(call: CallContext, words: Words) -> Reply:
    """``APPEND key value``: reply with the new length."""
    return Append(call.bucket.name, call.parse_key(words[1]), words[2], _bytes_max(call)).apply(call.bucket).length


@command("string", b"SETRANGE", 4, "Overwrite part of a value", WRITE)
def set_range(call: CallContext, words: Words) -> Reply:
    """``SETRANGE key offset value``: reply with the new length."""
    offset = parse_offset(words, _bytes_max(call))
    return (
        Overwrite(call.bucket.name, call.parse_key(words[1]), offset, words[3], _bytes_max(call))
        .apply(call.bucket)
        .length
    )


def parse_offset(words: Words, bytes_max: int) -> int:
    """Return the offset of ``SETRANGE key offset value``, or raise ``CommandFailed``. *bytes_max* limits the result."""
    offset, part = parse_integer(words[2]), words[3]
    if offset < 0:
        raise command_error("offset is out of range")
    if part and offset + len(part) > bytes_max:
        message = "string exceeds maximum allowed size (proto-max-bulk-len)"
        raise argument_error(message, redis_accepts=offset + len(part) <= REDIS_STRING_BYTES_MAX)
    # With an empty value nothing is written, so any offset is valid.
    return offset if part else 0


def _bytes_max(call: CallContext) -> int:
    return min(VALUE_BYTES_CAP, call.environment.value_bytes_max)


@command("string", b"INCR", 2, "Increment by one", WRITE)
@command("string", b"INCRBY", 3, "Increment by an integer", WRITE)
@command("string", b"DECR", 2, "Decrement by one", WRITE)
@command("string", b"DECRBY", 3, "Decrement by an integer", WRITE)
def increment(call: CallContext, words: Words) -> Reply:
    """``INCR key``, ``INCRBY key amount`` and their opposites: reply with the new value."""
    amount = parse_amount(words)
    return Increment(call.bucket.name, call.parse_key(words[1]), amount).apply(call.bucket).value


def parse_amount(words: Words) -> int:
    """Return what INCR, INCRBY, DECR or DECRBY adds to its key, or raise ``CommandFailed``."""
    amount = parse_integer(words[2]) if len(words) > 2 else 1
    if words[0].upper().startswith(b"INCR"):
        return amount
    if amount == INTEGER_MIN:
        raise command_error("decrement would overflow")
    return -amount


@command("string", b"INCRBYFLOAT", 3, "Increment by a float", WRITE)
def increment_by_float(call: CallContext, words: Words) -> Reply:
    """``INCRBYFLOAT key amount``: reply with the new value."""
    return AddDecimal(call.bucket.name, call.parse_key(words[1]), words[2]).apply(call.bucket).value
