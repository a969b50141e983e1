"""Parse the arguments of Redis commands as strictly as Redis does, and fail with its messages."""

from __future__ import annotations

import re
from typing import Final

import attrs

from huton.core.kv.limits import INTEGER_MAX, INTEGER_MIN, KEY_BYTES_MAX
from huton.core.kv.redis.command_table import Words, arity_error
from huton.core.kv.redis.patterns import GlobPattern, MeteredPattern, compile_pattern
from huton.core.kv.redis.refusals import Unsupported
from huton.core.kv.redis.replies import command_error
from huton.core.kv.work import WorkMeter

SYNTAX_ERROR: Final = "syntax error"
NOT_AN_INTEGER: Final = "value is not an integer or out of range"

SCAN_COUNT_DEFAULT: Final = 10
"""The number of keys or elements that one scan command examines if the client gives no COUNT option."""
SCAN_COUNT_MAX: Final = 4_096
"""The most keys or elements that one scan command examines. The COUNT option is only a hint."""

_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")


def to_integer(text: bytes) -> int | None:
    """Return the signed 64-bit integer that *text* holds in canonical decimal form, or None if it holds none."""
    if _INTEGER.fullmatch(text) is None:
        return None
    number = int(text)
    return number if INTEGER_MIN <= number <= INTEGER_MAX else None


def parse_integer(argument: bytes, message: str = NOT_AN_INTEGER) -> int:
    """Parse *argument* as a signed 64-bit integer, or raise ``CommandFailed`` with *message*."""
    number = to_integer(argument)
    if number is None:
        raise command_error(message)
    return number


def parse_at_least(argument: bytes, minimum: int, message: str) -> int:
    """Parse an integer of at least *minimum*, or raise ``CommandFailed`` with *message*."""
    number = parse_integer(argument, message)
    if number < minimum:
        raise command_error(message)
    return number


def parse_pop_count(argument: bytes) -> int:
    """Parse the count of a command such as LPOP, or raise ``CommandFailed``."""
    return parse_at_least(argument, 0, "value is out of range, must be positive")


def parse_choice(argument: bytes, choices: tuple[bytes, ...]) -> int:
    """Return the position of *argument* among the upper-case *choices*, or raise ``CommandFailed``."""
    if argument.upper() not in choices:
        raise command_error(SYNTAX_ERROR)
    return choices.index(argument.upper())


def parse_multi_pop(arguments: Words, ends: tuple[bytes, bytes]) -> tuple[Words, bool, int]:
    """Parse ``numkeys key [key ...] end [COUNT count]``, the *arguments* of LMPOP and ZMPOP.

    Returns:
        The keys, whether the second of the two *ends* was chosen, and the count.
    """
    key_count = parse_at_least(arguments[0], 1, "numkeys should be greater than 0")
    if key_count + 1 >= len(arguments):
        raise command_error(SYNTAX_ERROR)
    from_end, options = bool(parse_choice(arguments[key_count + 1], ends)), arguments[key_count + 2 :]
    count = 1
    if len(options) >= 2 and options[0].upper() == b"COUNT":
        count, options = parse_at_least(options[1], 1, "count should be greater than 0"), options[2:]
    if options:
        raise command_error(SYNTAX_ERROR)
    return arguments[1 : key_count + 1], from_end, count


def is_redis_cursor(argument: bytes) -> bool:
    """Return whether Redis would accept *argument* as the cursor of a scan, as it does any number."""
    return re.fullmatch(rb"(?:[+-]?[0-9]+)?", argument) is not None


def pairs(words: Words, start: int) -> list[tuple[bytes, bytes]]:
    """Return the *words* from *start* onward as pairs, or raise ``CommandFailed`` if their number is odd."""
    if (len(words) - start) % 2:
        raise arity_error(words)
    return list(zip(words[start::2], words[start + 1 :: 2], strict=True))


def index_range(first: int, last: int, length: int) -> tuple[int, int]:
    """Convert Redis' inclusive indexes, which count from the end if negative, to ``0 <= start <= stop <= length``."""
    start = min(max(first + length, 0) if first < 0 else first, length)
    return start, max(start, min((last + length if last < 0 else last) + 1, length))


@attrs.frozen
class ScanOptions:
    """The options of SCAN, HSCAN, SSCAN or ZSCAN.

    Attributes:
        pattern: the MATCH pattern.
        count: the number of keys or elements to examine.
        type: the lower-case argument of the TYPE option, if any.
    """

    pattern: GlobPattern | MeteredPattern
    count: int
    type: bytes | None

    def accepts(self, key: bytes, type: str) -> bool:
        """Return whether SCAN returns *key*, whose value has this *type*."""
        return self.type in (None, type.encode()) and self.pattern.matches(key)


def parse_scan_options(
    options: Words, meter: WorkMeter | None = None, key_bytes_max: int = KEY_BYTES_MAX, *, allows_type: bool = False
) -> ScanOptions:
    """Parse the words that follow the cursor of a scan command, or raise ``CommandFailed``.

    If there is a *meter*, it counts the work of the pattern.
    """
    pattern, count, type = b"*", SCAN_COUNT_DEFAULT, None
    for position in range(0, len(options), 2):
        name = options[position].upper() if position + 1 < len(options) else b""
        if name == b"MATCH":
            pattern = options[position + 1]
        elif name == b"COUNT":
            count = parse_integer(options[position + 1])
            if count < 1:
                raise command_error(SYNTAX_ERROR)
        elif name == b"TYPE" and allows_type:
            type = options[position + 1].lower()
        else:
            raise command_error(SYNTAX_ERROR)
    if not allows_type and len(pattern) > key_bytes_max:
        # ``compile_pattern`` assumes that no longer text exists, but an element may be longer than a key.
        raise Unsupported(f"expected a pattern of at most {key_bytes_max} bytes, got {len(pattern)}")
    count = min(count, SCAN_COUNT_MAX)
    if meter is not None:
        return ScanOptions(MeteredPattern(pattern, meter, key_bytes_max), count, type)
    glob = compile_pattern(pattern, key_bytes_max)
    return ScanOptions(glob, glob.limit_page(count), type)
