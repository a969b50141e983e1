"""What lists, sets and sorted sets share: bounded replies, and the arguments of the commands that pop elements."""

from __future__ import annotations

from collections.abc import Iterable

from huton.kv.arguments import SYNTAX_ERROR, parse_integer
from huton.kv.call_context import CallContext
from huton.kv.command_table import Words
from huton.kv.replies import command_error

__all__ = ["collect", "parse_at_least", "parse_choice", "parse_multi_pop", "parse_pop_count"]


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
