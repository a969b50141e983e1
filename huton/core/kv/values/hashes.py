"""The commands on hashes. A hash is a tree that maps each field to its value, in the byte order of the fields."""

from __future__ import annotations

from huton.core.kv.limits import INTEGER_MAX, INTEGER_MIN
from huton.core.kv.redis.arguments import SYNTAX_ERROR, pairs, parse_integer, parse_scan_options, to_integer
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import DELETE, READ, SLOW_READ, WRITE, Words, command
from huton.core.kv.redis.replies import PairsReply, Reply, command_error
from huton.core.kv.trees.collection import HASH
from huton.core.kv.trees.tree import Tree
from huton.core.kv.values.decimals import add_decimals, is_decimal, is_infinite, number_error
from huton.core.kv.values.elements import parse_cursor, parse_random_count, random_entries, scan_tree
from huton.errors import NotAnInteger


@command("hash", b"HSET", -4, "Set fields", WRITE)
def set_fields(call: CallContext, words: Words) -> Reply:
    """``HSET key field value [field value ...]``: reply with the number of new fields."""
    items = pairs(words, 2)
    fields = call.open(words[1], HASH)
    return sum([fields.put(field, value) for field, value in items])


@command("hash", b"HMSET", -4, "Set fields and reply with OK", WRITE)
def set_fields_ok(call: CallContext, words: Words) -> Reply:
    """``HMSET key field value [field value ...]``."""
    set_fields(call, words)
    return "OK"


@command("hash", b"HSETNX", 4, "Set a field if it is absent", WRITE)
def set_field_if_absent(call: CallContext, words: Words) -> Reply:
    """``HSETNX key field value``: reply with 1 if the field was set, otherwise 0."""
    fields = call.open(words[1], HASH)
    return int(words[2] not in fields and fields.put(words[2], words[3]))


@command("hash", b"HDEL", -3, "Delete fields", DELETE)
def delete_fields(call: CallContext, words: Words) -> Reply:
    """``HDEL key field [field ...]``: reply with the number of fields that existed."""
    fields = call.open(words[1], HASH)
    return sum([fields.remove(field) for field in words[2:]])


@command("hash", b"HINCRBY", 4, "Increment a field by an integer", WRITE)
def increment_field(call: CallContext, words: Words) -> Reply:
    """``HINCRBY key field amount``: reply with the new value. A missing field counts as 0."""
    amount = parse_integer(words[3])
    fields = call.open(words[1], HASH)
    old = fields.get(words[2])
    number = 0 if old is None else to_integer(old)
    if number is None:
        raise NotAnInteger("hash value is not an integer")
    if not INTEGER_MIN <= number + amount <= INTEGER_MAX:
        raise NotAnInteger("increment or decrement would overflow")
    fields.put(words[2], b"%d" % (number + amount))
    return number + amount


@command("hash", b"HINCRBYFLOAT", 4, "Increment a field by a float", WRITE)
def increment_field_by_float(call: CallContext, words: Words) -> Reply:
    """``HINCRBYFLOAT key field amount``: reply with the new value. A missing field counts as 0."""
    if not is_decimal(words[3]):
        message = "value is NaN or Infinity" if is_infinite(words[3]) else "value is not a valid float"
        raise number_error(words[3], message)
    fields = call.open(words[1], HASH)
    old = fields.get(words[2])
    if old is not None and not is_decimal(old) and not is_infinite(old):
        raise number_error(old, "hash value is not a float")
    total = add_decimals(old or b"0", words[3])
    fields.put(words[2], total)
    return total


@command("hash", b"HGET", 3, "Return a field's value", READ)
def get_field(call: CallContext, words: Words) -> Reply:
    """``HGET key field``."""
    return call.open(words[1], HASH).get(words[2])


@command("hash", b"HMGET", -3, "Return the values of fields", READ)
def get_fields(call: CallContext, words: Words) -> Reply:
    """``HMGET key field [field ...]``: reply with the values, and with null for each missing field."""
    fields = call.open(words[1], HASH)
    values: list[bytes | None] = []
    size = 0
    for field in words[2:]:
        values.append(fields.get(field))
        size += len(values[-1] or b"")
        call.check_reply(0, size)
    return values


@command("hash", b"HEXISTS", 3, "Check whether a field exists", READ)
def has_field(call: CallContext, words: Words) -> Reply:
    """``HEXISTS key field``."""
    return int(words[2] in call.open(words[1], HASH))


@command("hash", b"HSTRLEN", 3, "Return the length of a field's value", READ)
def field_length(call: CallContext, words: Words) -> Reply:
    """``HSTRLEN key field``: reply with 0 for a missing field."""
    return len(call.open(words[1], HASH).get(words[2]) or b"")


@command("hash", b"HLEN", 2, "Count the fields", READ)
def count_fields(call: CallContext, words: Words) -> Reply:
    """``HLEN key``."""
    return len(call.open(words[1], HASH))


@command("hash", b"HGETALL", 2, "Return all fields with their values", SLOW_READ)
def get_all(call: CallContext, words: Words) -> Reply:
    """``HGETALL key``."""
    return dict(_open_whole(call, words[1]).items())


@command("hash", b"HVALS", 2, "Return all values", SLOW_READ)
def get_values(call: CallContext, words: Words) -> Reply:
    """``HVALS key``."""
    return list(_open_whole(call, words[1]).values())


@command("hash", b"HKEYS", 2, "Return all fields", SLOW_READ)
def get_names(call: CallContext, words: Words) -> Reply:
    """``HKEYS key``."""
    fields = call.open(words[1], HASH)
    call.check_reply(len(fields))
    names = list(fields.keys())
    call.check_reply(0, sum(map(len, names)))
    return names


def _open_whole(call: CallContext, key: bytes) -> Tree:
    """Open the hash at *key*, and check that all of it fits in one reply."""
    fields = call.open(key, HASH)
    call.check_reply(len(fields), fields.size)
    return fields


@command("hash", b"HRANDFIELD", -2, "Return random fields", SLOW_READ)
def random_fields(call: CallContext, words: Words) -> Reply:
    """``HRANDFIELD key [count [WITHVALUES]]``: a negative count allows repeated fields."""
    if len(words) == 2:
        entries = random_entries(call, call.open(words[1], HASH), -1)
        return entries[0][0] if entries else None
    count = parse_random_count(words[2])
    if [word.upper() for word in words[3:]] not in ([], [b"WITHVALUES"]):
        raise command_error(SYNTAX_ERROR)
    if len(words) == 4 and abs(count) > INTEGER_MAX // 2:
        raise command_error("value is out of range")
    entries = random_entries(call, call.open(words[1], HASH), count)
    return PairsReply(entries) if len(words) == 4 else [field for field, _ in entries]


@command("hash", b"HSCAN", -3, "Iterate over fields", SLOW_READ, cursor=2)
def scan_fields(call: CallContext, words: Words) -> Reply:
    """``HSCAN key cursor [MATCH pattern] [COUNT count]``: reply with the next cursor, and fields and values in turn."""
    position, fields = parse_cursor(words[2]), call.open(words[1], HASH)
    # Redis does not parse the options if the key is absent.
    options = parse_scan_options(words[3:] if fields else (), call.environment.meter, call.key_bytes_max)
    cursor, entries = scan_tree(fields, position, options)
    return [cursor, [part for entry in entries for part in entry]]
