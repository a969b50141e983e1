"""What the commands of several types of collections share: bounded replies, scans and random elements."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from huton.core.kv.limits import INTEGER_MAX, INTEGER_MIN
from huton.core.kv.redis.arguments import ScanOptions, is_redis_cursor, parse_integer
from huton.core.kv.redis.call_context import CallContext
from huton.core.kv.redis.refusals import argument_error
from huton.core.kv.redis.replies import command_error
from huton.core.kv.trees.tree import Tree

SCAN_BYTES_MAX: Final = 1 << 20
"""A scan command returns early once it has examined this many bytes."""

SCAN_WHOLE_MAX: int = 64
"""A scan command examines all elements of a collection that has at most this many, whatever its COUNT option."""


def collect(call: CallContext, elements: Iterable[bytes], count: int = 0) -> list[bytes]:
    """Return *elements* as a list. Pass their *count* if it is known, so that a long reply fails before it is read.

    Raises:
        CommandFailed: the elements do not fit in one reply.
    """
    call.check_reply(count)
    found: list[bytes] = []
    size = 0
    for element in elements:
        found.append(element)
        size += len(element)
        call.check_reply(len(found), size)
    return found


def make_cursor(position: bytes | None) -> bytes:
    """Return the cursor that continues a scan at *position*, or the final cursor if *position* is None.

    A position names a member, never an index, so that removals cannot make a scan skip other members.
    """
    return b"0" if position is None else b">" + position


def parse_cursor(cursor: bytes) -> bytes:
    """Return the position in *cursor*, which is empty at the start, or raise ``CommandFailed``."""
    if cursor != b"0" and not cursor.startswith(b">"):
        raise argument_error("invalid cursor", redis_accepts=is_redis_cursor(cursor))
    return cursor[1:]


def scan_tree(tree: Tree, position: bytes, options: ScanOptions) -> tuple[bytes, list[tuple[bytes, bytes]]]:
    """Examine the next entries of *tree* from *position* onward. Return the next cursor and the matching entries."""
    found: list[tuple[bytes, bytes]] = []
    prefix, size = options.pattern.prefix, 0
    count = max(options.count, len(tree)) if len(tree) <= SCAN_WHOLE_MAX else options.count
    for examined, (key, value) in enumerate(tree.items(tree.rank(max(position, prefix)))):
        if not key.startswith(prefix):
            break
        if examined == count or size >= SCAN_BYTES_MAX:
            return make_cursor(key), found
        size += len(key) + len(value)
        if options.pattern.matches(key):
            found.append((key, value))
    return make_cursor(None), found


def parse_random_count(argument: bytes) -> int:
    """Parse the count of HRANDFIELD, SRANDMEMBER or ZRANDMEMBER, or raise ``CommandFailed``."""
    count = parse_integer(argument)
    if count == INTEGER_MIN:
        raise command_error(f"value is out of range, value must between {-INTEGER_MAX} and {INTEGER_MAX}")
    return count


def random_entries(call: CallContext, tree: Tree, count: int) -> list[tuple[bytes, bytes]]:
    """Return up to *count* distinct random entries of *tree*, or ``-count`` entries that may repeat.

    Raises:
        CommandFailed: the reply would be too long.
    """
    length, random_below = len(tree), call.environment.random_below
    if count >= length or not length:
        call.check_reply(length, tree.size)
        return list(tree.items())
    call.check_reply(abs(count))
    entries: list[tuple[bytes, bytes]] = []
    # The first steps of a Fisher-Yates shuffle. The dict holds only the indexes that have moved.
    moved: dict[int, int] = {}
    size = 0
    for step in range(abs(count)):
        if count < 0:
            index = random_below(length)
        else:
            chosen = step + random_below(length - step)
            index, moved[chosen] = moved.get(chosen, chosen), moved.get(step, step)
        key, value = entry = tree.at(index)
        size += len(key) + len(value)
        call.check_reply(0, size)
        entries.append(entry)
    return entries
