"""The commands on sets. A set is a tree whose keys are its members, so replies list the members in byte order."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import groupby, islice

from huton.core.kv.redis.arguments import SYNTAX_ERROR, parse_at_least, parse_pop_count, parse_scan_options
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import ALL_KEYS, DELETE, NO_KEYS, POP, READ, SLOW_READ, WRITE, Words, command
from huton.core.kv.redis.replies import Reply, SetReply, command_error
from huton.core.kv.trees.collection import SET
from huton.core.kv.trees.tree import Tree
from huton.core.kv.values.elements import collect, parse_cursor, parse_random_count, random_entries, scan_tree


@command("set", b"SADD", -3, "Add members", WRITE)
def add_members(call: CallContext, words: Words) -> Reply:
    """``SADD key member [member ...]``: reply with the number of new members."""
    members = call.open(words[1], SET)
    # Putting an existing member would count as a change of the key.
    return sum([member not in members and members.put(member) for member in words[2:]])


@command("set", b"SREM", -3, "Remove members", DELETE)
def remove_members(call: CallContext, words: Words) -> Reply:
    """``SREM key member [member ...]``: reply with the number of members that existed."""
    members = call.open(words[1], SET)
    return sum([members.remove(member) for member in words[2:]])


@command("set", b"SMOVE", 4, "Move a member to another set", WRITE, (1, 2, 1))
def move_member(call: CallContext, words: Words) -> Reply:
    """``SMOVE source destination member``: reply with 1 if the source had the member, otherwise 0."""
    if not (source := call.open(words[1], SET)):
        return 0
    destination, member = call.open(words[2], SET), words[3]
    if member not in source:
        return 0
    if source is not destination:
        source.remove(member)
        if member not in destination:
            destination.put(member)
    return 1


@command("set", b"SPOP", -2, "Remove and return random members", POP)
def pop_members(call: CallContext, words: Words) -> Reply:
    """``SPOP key [count]``: reply with one member, or with a set if there is a count."""
    if len(words) > 3:
        raise command_error(SYNTAX_ERROR)
    count = parse_pop_count(words[2]) if len(words) == 3 else 1
    members = call.open(words[1], SET)
    popped = [member for member, _ in random_entries(call, members, count)]
    if len(popped) == len(members):
        members.remove_range(0, len(members))
    else:
        for member in popped:
            members.remove(member)
    return SetReply(popped) if len(words) == 3 else popped[0] if popped else None


@command("set", b"SRANDMEMBER", -2, "Return random members", SLOW_READ)
def random_members(call: CallContext, words: Words) -> Reply:
    """``SRANDMEMBER key [count]``: a negative count allows repeated members."""
    if len(words) > 3:
        raise command_error(SYNTAX_ERROR)
    count = parse_random_count(words[2]) if len(words) == 3 else 1
    chosen = [member for member, _ in random_entries(call, call.open(words[1], SET), count)]
    return chosen if len(words) == 3 else chosen[0] if chosen else None


@command("set", b"SCARD", 2, "Count the members", READ)
def count_members(call: CallContext, words: Words) -> Reply:
    """``SCARD key``."""
    return len(call.open(words[1], SET))


@command("set", b"SISMEMBER", 3, "Check whether a member exists", READ)
def has_member(call: CallContext, words: Words) -> Reply:
    """``SISMEMBER key member``."""
    return int(words[2] in call.open(words[1], SET))


@command("set", b"SMISMEMBER", -3, "Check which members exist", READ)
def has_members(call: CallContext, words: Words) -> Reply:
    """``SMISMEMBER key member [member ...]``."""
    members = call.open(words[1], SET)
    return [int(member in members) for member in words[2:]]


@command("set", b"SMEMBERS", 2, "Return all members", SLOW_READ)
def get_members(call: CallContext, words: Words) -> Reply:
    """``SMEMBERS key``."""
    members = call.open(words[1], SET)
    call.check_reply(len(members), members.size)
    return SetReply(list(members.keys()))


@command("set", b"SSCAN", -3, "Iterate over members", SLOW_READ, cursor=2)
def scan_members(call: CallContext, words: Words) -> Reply:
    """``SSCAN key cursor [MATCH pattern] [COUNT count]``: reply with the next cursor and the members."""
    position, members = parse_cursor(words[2]), call.open(words[1], SET)
    options = parse_scan_options(words[3:] if members else (), call.environment.meter, call.key_bytes_max)
    cursor, entries = scan_tree(members, position, options)
    return [cursor, [member for member, _ in entries]]


# ---------------------------------------------------------------------- combining sets


@command("set", b"SDIFF", -2, "Return the difference of sets", SLOW_READ, ALL_KEYS)
@command("set", b"SINTER", -2, "Return the intersection of sets", SLOW_READ, ALL_KEYS)
@command("set", b"SUNION", -2, "Return the union of sets", SLOW_READ, ALL_KEYS)
def combine(call: CallContext, words: Words) -> Reply:
    """``SDIFF key [key ...]``, ``SINTER`` and ``SUNION``."""
    return SetReply(collect(call, _combine(words[0], [call.open(key, SET) for key in words[1:]])))


@command("set", b"SDIFFSTORE", -3, "Store the difference of sets", WRITE, ALL_KEYS)
@command("set", b"SINTERSTORE", -3, "Store the intersection of sets", WRITE, ALL_KEYS)
@command("set", b"SUNIONSTORE", -3, "Store the union of sets", WRITE, ALL_KEYS)
def combine_and_store(call: CallContext, words: Words) -> Reply:
    """``SDIFFSTORE destination key [key ...]``, ``SINTERSTORE`` and ``SUNIONSTORE``: reply with the result's size."""
    sources = [call.open(key, SET) for key in words[2:]]
    destination = call.replace(words[1], SET)
    for member in _combine(words[0], sources):
        destination.insert(len(destination), member, b"")
    return len(destination)


@command("set", b"SINTERCARD", -3, "Count the members of an intersection", SLOW_READ, NO_KEYS)
def count_intersection(call: CallContext, words: Words) -> Reply:
    """``SINTERCARD numkeys key [key ...] [LIMIT limit]``."""
    key_count = parse_at_least(words[1], 1, "numkeys should be greater than 0")
    if key_count > len(words) - 2:
        raise command_error("Number of keys can't be greater than number of args")
    limit = parse_limit(words[2 + key_count :])
    members = _combine(words[0], [call.open(key, SET) for key in words[2 : 2 + key_count]])
    return sum([1 for _ in islice(members, limit)])


def parse_limit(options: Words) -> int | None:
    """Parse the *options* of SINTERCARD or ZINTERCARD, and return the limit, if any."""
    limit = 0
    for position in range(0, len(options), 2):
        if options[position].upper() != b"LIMIT" or position + 1 == len(options):
            raise command_error(SYNTAX_ERROR)
        limit = parse_at_least(options[position + 1], 0, "LIMIT can't be negative")
    return limit or None


def _combine(name: bytes, sources: list[Tree]) -> Iterator[bytes]:
    """Yield the members of the result in byte order. The start of the command's *name* selects the operation."""
    if name.upper().startswith(b"SUNION"):
        for member, _ in groupby(merge(*[source.keys() for source in sources])):
            yield member
        return
    is_intersection = name.upper().startswith(b"SINTER")
    first, *others = sorted(sources, key=len) if is_intersection else sources
    for member in first.keys():  # noqa: SIM118  # a tree is not a dict
        if all((member in other) == is_intersection for other in others):
            yield member
