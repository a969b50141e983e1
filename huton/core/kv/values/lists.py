"""The commands on lists. A list is a tree whose values are its elements, and which is accessed only by position."""

from __future__ import annotations

from itertools import islice
from typing import Final

from huton.core.kv.redis.arguments import (
    SYNTAX_ERROR,
    index_range,
    parse_at_least,
    parse_choice,
    parse_integer,
    parse_multi_pop,
    parse_pop_count,
)
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.command_table import DELETE, NO_KEYS, POP, READ, SLOW_READ, WRITE, Words, arity_error, command
from huton.core.kv.redis.replies import NULL_ARRAY, Reply, command_error
from huton.core.kv.trees.collection import LIST
from huton.core.kv.trees.tree import Tree
from huton.core.kv.values.elements import collect, parse_random_count

ENDS: Final = (b"LEFT", b"RIGHT")


def _is_right(words: Words) -> bool:
    """Return whether a command such as LPUSH or RPUSH works on the right end of the list."""
    return words[0][:1] in b"Rr"


def _push(elements: Tree, element: bytes, *, right: bool) -> None:
    elements.insert(len(elements) if right else 0, b"", element)


def _pop(elements: Tree, *, right: bool) -> bytes:
    return elements.pop(len(elements) - 1 if right else 0)[1]


def _pop_many(call: CallContext, elements: Tree, count: int, *, right: bool) -> list[bytes]:
    count = min(count, len(elements))
    start = len(elements) - count if right else 0
    popped = collect(call, elements.values(start, start + count, reverse=right), count)
    elements.remove_range(start, start + count)
    return popped


def _position(elements: Tree, argument: bytes) -> int | None:
    """Parse an index, which counts from the end if it is negative. Return None if it is out of range."""
    index = parse_integer(argument)
    return index % len(elements) if -len(elements) <= index < len(elements) else None


@command("list", b"LPUSH", -3, "Prepend elements", WRITE)
@command("list", b"RPUSH", -3, "Append elements", WRITE)
def push(call: CallContext, words: Words) -> Reply:
    """``LPUSH key element [element ...]`` and ``RPUSH``: reply with the new length."""
    elements, right = call.open(words[1], LIST), _is_right(words)
    for element in words[2:]:
        _push(elements, element, right=right)
    return len(elements)


@command("list", b"LPUSHX", -3, "Prepend elements if the list exists", WRITE)
@command("list", b"RPUSHX", -3, "Append elements if the list exists", WRITE)
def push_if_present(call: CallContext, words: Words) -> Reply:
    """``LPUSHX key element [element ...]`` and ``RPUSHX``: reply with the new length."""
    return push(call, words) if call.open(words[1], LIST) else 0


@command("list", b"LPOP", -2, "Remove and return the first elements", POP)
@command("list", b"RPOP", -2, "Remove and return the last elements", POP)
def pop(call: CallContext, words: Words) -> Reply:
    """``LPOP key [count]`` and ``RPOP``: reply with one element, or with an array if there is a count."""
    if len(words) > 3:
        raise arity_error(words)
    count = parse_pop_count(words[2]) if len(words) == 3 else None
    elements = call.open(words[1], LIST)
    if count is None:
        return _pop(elements, right=_is_right(words)) if elements else None
    return _pop_many(call, elements, count, right=_is_right(words)) if elements else NULL_ARRAY


@command("list", b"LMPOP", -4, "Pop from the first list that is not empty", POP, NO_KEYS)
def pop_from_first(call: CallContext, words: Words) -> Reply:
    """``LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]``: reply with the key and its popped elements."""
    keys, right, count = parse_multi_pop(words[1:], ENDS)
    for key in keys:
        if elements := call.open(key, LIST):
            return [key, _pop_many(call, elements, count, right=right)]
    return NULL_ARRAY


@command("list", b"LMOVE", 5, "Move an element to another list", WRITE, (1, 2, 1))
def move(call: CallContext, words: Words) -> Reply:
    """``LMOVE source destination LEFT|RIGHT LEFT|RIGHT``: reply with the element."""
    from_right, to_right = parse_choice(words[3], ENDS), parse_choice(words[4], ENDS)
    if not (source := call.open(words[1], LIST)):
        return None
    element = _pop(source, right=bool(from_right))
    _push(call.open(words[2], LIST), element, right=bool(to_right))
    return element


@command("list", b"RPOPLPUSH", 3, "Move the last element to the start of another list", WRITE, (1, 2, 1))
def move_last_to_first(call: CallContext, words: Words) -> Reply:
    """``RPOPLPUSH source destination``: reply with the element."""
    return move(call, (*words, b"RIGHT", b"LEFT"))


@command("list", b"LLEN", 2, "Count the elements", READ)
def count_elements(call: CallContext, words: Words) -> Reply:
    """``LLEN key``."""
    return len(call.open(words[1], LIST))


@command("list", b"LINDEX", 3, "Return the element at an index", SLOW_READ)
def get_element(call: CallContext, words: Words) -> Reply:
    """``LINDEX key index``."""
    elements = call.open(words[1], LIST)
    position = _position(elements, words[2]) if elements else None
    return None if position is None else elements.at(position)[1]


@command("list", b"LSET", 4, "Replace the element at an index", WRITE)
def set_element(call: CallContext, words: Words) -> Reply:
    """``LSET key index element``."""
    if not (elements := call.open(words[1], LIST)):
        raise command_error("no such key")
    if (position := _position(elements, words[2])) is None:
        raise command_error("index out of range")
    elements.set_value(position, words[3])
    return "OK"


@command("list", b"LRANGE", 4, "Return a range of elements", SLOW_READ)
def get_range(call: CallContext, words: Words) -> Reply:
    """``LRANGE key first last``."""
    first, last = parse_integer(words[2]), parse_integer(words[3])
    elements = call.open(words[1], LIST)
    start, stop = index_range(first, last, len(elements))
    return collect(call, elements.values(start, stop), stop - start)


@command("list", b"LTRIM", 4, "Keep only a range of elements", DELETE)
def trim(call: CallContext, words: Words) -> Reply:
    """``LTRIM key first last``."""
    first, last = parse_integer(words[2]), parse_integer(words[3])
    elements = call.open(words[1], LIST)
    start, stop = index_range(first, last, len(elements))
    elements.remove_range(stop, len(elements))
    elements.remove_range(0, start)
    return "OK"


@command("list", b"LINSERT", 5, "Insert an element next to another", WRITE)
def insert(call: CallContext, words: Words) -> Reply:
    """``LINSERT key BEFORE|AFTER pivot element``: reply with the new length, or with -1 if the pivot is absent."""
    offset = parse_choice(words[2], (b"BEFORE", b"AFTER"))
    elements = call.open(words[1], LIST)
    found = _find(elements, words[3], reverse=False, count=1)
    if not found:
        return -1 if elements else 0
    elements.insert(found[0] + offset, b"", words[4])
    return len(elements)


@command("list", b"LREM", 4, "Remove elements that equal a value", DELETE)
def remove(call: CallContext, words: Words) -> Reply:
    """``LREM key count element``: a negative count searches from the end, and 0 removes every match."""
    count = parse_random_count(words[2])
    elements = call.open(words[1], LIST)
    found = _find(elements, words[3], reverse=count < 0, count=abs(count))
    for position in sorted(found, reverse=True):
        elements.pop(position)
    return len(found)


@command("list", b"LPOS", -3, "Return the indexes of an element", SLOW_READ)
def find_positions(call: CallContext, words: Words) -> Reply:
    """``LPOS key element [RANK rank] [COUNT count] [MAXLEN length]``."""
    rank, count, examined_max = 1, None, 0
    for position in range(3, len(words), 2):
        if position + 1 == len(words):
            raise command_error(SYNTAX_ERROR)
        option, argument = parse_choice(words[position], (b"RANK", b"COUNT", b"MAXLEN")), words[position + 1]
        if option == 1:
            count = parse_at_least(argument, 0, "COUNT can't be negative")
        elif option == 2:
            examined_max = parse_at_least(argument, 0, "MAXLEN can't be negative")
        elif not (rank := parse_random_count(argument)):
            raise command_error(
                "RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
                "or use negative to start from the end of the list"
            )
    skipped = abs(rank) - 1
    wanted = 0 if count == 0 else skipped + (count or 1)
    elements = call.open(words[1], LIST)
    found = _find(elements, words[2], reverse=rank < 0, count=wanted, examined_max=examined_max)[skipped:]
    call.check_reply(len(found))
    return found if count is not None else found[0] if found else None


def _find(elements: Tree, wanted: bytes, *, reverse: bool, count: int, examined_max: int = 0) -> list[int]:
    """Return the first *count* positions of *wanted* among the first *examined_max* elements. 0 means no limit."""
    found: list[int] = []
    for step, element in enumerate(islice(elements.values(reverse=reverse), min(examined_max, len(elements)) or None)):
        if element == wanted:
            found.append(len(elements) - 1 - step if reverse else step)
            if len(found) == count:
                break
    return found
