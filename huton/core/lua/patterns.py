"""Lua patterns (Reference Manual, §5.4.1), matched by backtracking. Every step costs fuel.

Python's ``re`` cannot be used, because nothing can stop it or count its steps. Character classes are those of the C
locale. A set of bytes is an integer whose bit *n* is set if the set contains the byte *n*.
"""

from __future__ import annotations

import enum
import string
from collections.abc import Iterator
from typing import Any, Final

from huton.core.lua.runtime import Runtime
from huton.core.lua.values import Value

CAPTURES_MAX: Final = 32

_ANY: Final = (1 << 256) - 1
_PERCENT: Final = ord("%")


def _byte_set(characters: str) -> int:
    return sum([1 << byte for byte in characters.encode()])


_CLASSES: Final = {
    ord("a"): _byte_set(string.ascii_letters),
    ord("c"): (1 << 32) - 1 | 1 << 127,
    ord("d"): _byte_set(string.digits),
    ord("l"): _byte_set(string.ascii_lowercase),
    ord("p"): _byte_set(string.punctuation),
    ord("s"): _byte_set(string.whitespace),
    ord("u"): _byte_set(string.ascii_uppercase),
    ord("w"): _byte_set(string.ascii_letters + string.digits),
    ord("x"): _byte_set(string.hexdigits),
    ord("z"): 1,
}
_CLASSES.update({letter - 32: _ANY ^ members for letter, members in _CLASSES.items()})


class _Kind(enum.Enum):
    """The kinds of pattern items. Each comment names the item's argument."""

    ONE = enum.auto()  # A set.
    OPTIONAL = enum.auto()  # A set.
    LONGEST = enum.auto()  # A set.
    SHORTEST = enum.auto()  # A set.
    FRONTIER = enum.auto()  # A set.
    MARK = enum.auto()  # An index in ``Matcher._marks``.
    REFERENCE = enum.auto()  # The number of a capture.
    BALANCED = enum.auto()  # Two bytes.
    END = enum.auto()  # Nothing.
    MALFORMED = enum.auto()  # The error message. As in Lua, it is raised only if a match gets this far.


_ONE, _OPTIONAL, _LONGEST, _SHORTEST, _FRONTIER, _MARK, _REFERENCE, _BALANCED, _END, _MALFORMED = _Kind


class _Malformed(Exception):
    """The pattern is invalid."""


class Matcher:
    """Matches one pattern against one subject.

    Attributes:
        is_anchored: whether the pattern starts with ``^``, and *can_anchor* was true.
    """

    def __init__(self, runtime: Runtime, subject: bytes, pattern: bytes, *, can_anchor: bool = True) -> None:
        runtime.spend(20 + 6 * len(pattern))
        self.is_anchored = can_anchor and pattern.startswith(b"^")
        self._runtime = runtime
        self._subject = subject
        self._is_position: list[bool] = []  # For each capture, whether it is ``()``.
        self._unclosed: list[int] = []
        self._items: list[tuple[_Kind, Any]] = []
        try:
            for item in self._parse(pattern[self.is_anchored :].partition(b"\0")[0]):
                self._items.append(item)
        except _Malformed as error:
            self._items.append((_MALFORMED, str(error)))
        # The start and the end of each capture. A pattern has no loops, so backtracking need not restore them.
        self._marks = [0] * (2 * len(self._is_position))

    def search(self, start: int) -> tuple[int, int] | None:
        """Return the start and the end of the first match at or after *start*, or None."""
        for position in range(start, start + 1 if self.is_anchored else len(self._subject) + 1):
            end = self._match(position)
            if end is not None:
                return position, end
        return None

    def captures(self, whole: tuple[int, int] | None) -> list[Value]:
        """Return the captures of the latest match. If the pattern has none, return the span *whole*, if given."""
        if whole is None and not self._is_position:
            return []
        return [self.capture(number, whole or (0, 0)) for number in range(len(self._is_position) or 1)]

    def capture(self, number: int, whole: tuple[int, int]) -> Value:
        """Return one capture of the latest match, counted from 0. Without captures, the first is the span *whole*."""
        if number >= len(self._is_position):
            if number:
                raise self._runtime.error("invalid capture index")
            return self._slice(*whole)
        if number in self._unclosed:
            raise self._runtime.error("unfinished capture")
        start, end = self._marks[2 * number : 2 * number + 2]
        return start + 1.0 if self._is_position[number] else self._slice(start, end)

    def _slice(self, start: int, end: int) -> bytes:
        self._runtime.spend(4)
        self._runtime.allocate(end - start)
        return self._subject[start:end]

    # ------------------------------------------------------------------ matching

    def _match(self, position: int) -> int | None:
        """Return the end of the match that starts at *position*, or None."""
        subject, items, spend = self._subject, self._items, self._runtime.spend
        # The untried alternatives: an item's index, and the next and the last position at which that item can end.
        choices: list[tuple[int, int, int]] = []
        index = 0
        while True:
            spend(3)
            if index == len(items):
                return position
            kind, argument = items[index]
            end: int | None
            if kind is _ONE:
                end = position + 1 if position < len(subject) and argument >> subject[position] & 1 else None
            elif kind is _LONGEST or kind is _OPTIONAL:
                end = self._skip(argument, position, len(subject) if kind is _LONGEST else position + 1)
                if end > position:
                    choices.append((index, end - 1, position))
            elif kind is _SHORTEST:
                end = position
                choices.append((index, position + 1, len(subject)))
            else:
                end = self._match_special(kind, argument, position)
            while end is None:
                if not choices:
                    return None
                spend(3)
                index, end, last = choices.pop()
                kind, argument = items[index]
                if kind is not _SHORTEST:
                    if end > last:
                        choices.append((index, end - 1, last))
                elif end <= last and argument >> subject[end - 1] & 1:
                    choices.append((index, end + 1, last))
                else:
                    end = None
            index, position = index + 1, end

    def _skip(self, members: int, start: int, limit: int) -> int:
        """Return the end of the run of *members* that starts at *start*, which is at most *limit*."""
        subject, end = self._subject, start
        limit = min(limit, len(subject))
        if members == _ANY:
            return limit
        limit = min(limit, start + self._runtime.fuel + 1)
        while end < limit and members >> subject[end] & 1:
            end += 1
            if not end & 0xFFFF:
                self._runtime.pause()
        self._runtime.spend(3 + end - start)
        return end

    def _match_special(self, kind: _Kind, argument: Any, position: int) -> int | None:
        subject = self._subject
        if kind is _MARK:
            self._marks[argument] = position
            return position
        if kind is _END:
            return position if position == len(subject) else None
        if kind is _FRONTIER:
            before, after = subject[position - 1] if position else 0, subject[position : position + 1] or b"\0"
            return position if argument >> after[0] & 1 and not argument >> before & 1 else None
        if kind is _REFERENCE:
            if self._is_position[argument]:
                return None
            text = self._slice(self._marks[2 * argument], self._marks[2 * argument + 1])
            return position + len(text) if subject.startswith(text, position) else None
        if kind is _BALANCED:
            return self._match_balanced(argument[0], argument[1], position)
        raise self._runtime.error(argument)

    def _match_balanced(self, opening: int, closing: int, position: int) -> int | None:
        subject, depth = self._subject, 1
        if position >= len(subject) or subject[position] != opening:
            return None
        for end in range(position + 1, len(subject)):
            self._runtime.spend(2)
            depth += -1 if subject[end] == closing else subject[end] == opening
            if not depth:
                return end + 1
        return None

    # ------------------------------------------------------------------ parsing

    def _parse(self, pattern: bytes) -> Iterator[tuple[_Kind, Any]]:
        at = 0
        while at < len(pattern):
            first, pair = pattern[at : at + 1], pattern[at : at + 2]
            if first in b"()":
                yield _MARK, self._open_capture(pair == b"()") if first == b"(" else self._close_capture()
                at += 2 if pair == b"()" else 1
            elif pair == b"$":
                yield _END, None
                at += 1
            elif pair == b"%b":
                if at + 4 > len(pattern):
                    raise _Malformed("unbalanced pattern")
                yield _BALANCED, pattern[at + 2 : at + 4]
                at += 4
            elif pair == b"%f":
                if not pattern.startswith(b"[", at + 2):
                    raise _Malformed("missing '[' after '%f' in pattern")
                members, at = _parse_set(pattern, at + 2)
                yield _FRONTIER, members
            elif first == b"%" and pair[1:].isdigit():
                number = int(pair[1:]) - 1
                if not 0 <= number < len(self._is_position) or number in self._unclosed:
                    raise _Malformed("invalid capture index")
                yield _REFERENCE, number
                at += 2
            else:
                members, at = _parse_set(pattern, at)
                suffix = pattern[at : at + 1]
                if suffix not in _REPETITIONS or suffix == b"+":
                    yield _ONE, members
                if suffix in _REPETITIONS:
                    yield _REPETITIONS[suffix], members
                    at += 1

    def _open_capture(self, is_position: bool) -> int:
        number = len(self._is_position)
        if number == CAPTURES_MAX:
            raise _Malformed("too many captures")
        self._is_position.append(is_position)
        if not is_position:
            self._unclosed.append(number)
        return 2 * number

    def _close_capture(self) -> int:
        if not self._unclosed:
            raise _Malformed("invalid pattern capture")
        return 2 * self._unclosed.pop() + 1


_REPETITIONS: Final = {b"?": _OPTIONAL, b"*": _LONGEST, b"+": _LONGEST, b"-": _SHORTEST}


def _parse_set(pattern: bytes, at: int) -> tuple[int, int]:
    """Parse a byte, ``.``, ``%a`` or ``[...]``. Return the set and the position after it."""
    first = pattern[at]
    if first == _PERCENT:
        if at + 1 == len(pattern):
            raise _Malformed("malformed pattern (ends with '%')")
        return _escaped_set(pattern[at + 1]), at + 2
    if first != ord("["):
        return _ANY if first == ord(".") else 1 << first, at + 1
    is_negated = pattern.startswith(b"^", at + 1)
    at = end = at + 1 + is_negated
    while end == at or not pattern.startswith(b"]", end):
        if end >= len(pattern):
            raise _Malformed("malformed pattern (missing ']')")
        end += 2 if pattern[end] == _PERCENT else 1
    members = 0
    while at < end:
        if pattern[at] == _PERCENT:
            members, at = members | _escaped_set(pattern[at + 1]), at + 2
        elif pattern[at + 1] == ord("-") and at + 2 < end:
            members, at = members | max(0, (2 << pattern[at + 2]) - (1 << pattern[at])), at + 3
        else:
            members, at = members | 1 << pattern[at], at + 1
    return _ANY ^ members if is_negated else members, end + 1


def _escaped_set(byte: int) -> int:
    return _CLASSES.get(byte, 1 << byte)
