"""Glob patterns over bytes, as in Redis' KEYS and SCAN.

- ``*`` matches any sequence of bytes.
- ``?`` matches one byte.
- ``[abc]``, ``[a-z]`` and ``[^a-z]`` match one byte of a character class.
- ``\\x`` matches a literal x.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import attrs

from huton._util.pacing import pace
from huton.core.kv.limits import KEY_BYTES_MAX, V9_KEY_BYTES_MAX
from huton.core.kv.work import WorkMeter

COMPILE_WORK_PER_BYTE: Final = 50
COMPARISONS_PER_UNIT: Final = 32
"""The units of work for each byte of a pattern, and the byte comparisons that a search makes for one unit."""

PAGE_COMPARISONS: Final = 1 << 27
"""The most byte comparisons for one page of a scan whose work is not metered."""

_ANY_BYTE: Final = b"[\\x00-\\xff]"


@attrs.frozen
class GlobPattern:
    """A compiled glob pattern.

    Attributes:
        prefix: the literal prefix of every match.
        exact: whether ``prefix`` is the only match.
        search_count: the number of parts between two stars. A match has to search for each one.
        search_width: the most comparisons that those searches make for each byte of a key.
    """

    prefix: bytes
    exact: bool
    # The fixed-length parts between the stars. Matching each in turn at its leftmost position is correct and takes at
    # most len(pattern) * len(key) steps. A single regular expression with many stars could backtrack practically
    # forever.
    _pieces: tuple[re.Pattern[bytes], ...]
    _lengths: tuple[int, ...]
    search_count: int = 0
    search_width: int = 0

    def limit_page(self, count: int) -> int:
        """Return *count*, or fewer if matching that many of the longest keys could exceed ``PAGE_COMPARISONS``."""
        return min(count, PAGE_COMPARISONS // (KEY_BYTES_MAX * max(self.search_width, 1)))

    def matches(self, key: bytes) -> bool:
        """Return whether the whole of *key* matches."""
        if self.exact:
            return key == self.prefix
        head = self._pieces[0].match(key)
        if head is None:
            return False
        if len(self._pieces) == 1:
            return head.end() == len(key)
        position = head.end()
        for piece in self._pieces[1:-1]:
            found = piece.search(key, position)
            if found is None:
                return False
            position = found.end()
        tail = len(key) - self._lengths[-1]
        return tail >= position and self._pieces[-1].match(key, tail) is not None


_MATCH_NOTHING: Final = GlobPattern(b"", False, (re.compile(b"(?!)"),), (1,))
"""A pattern that matches no key."""


def compile_pattern(pattern: bytes, key_bytes_max: int = V9_KEY_BYTES_MAX) -> GlobPattern:
    """Compile the glob *pattern*.

    Every byte string is a valid pattern: a character class without a closing ``]`` extends to the end of the pattern.
    If a pattern could only match keys longer than *key_bytes_max*, parsing stops early and the result matches nothing.
    The default suits channels.
    """
    pieces: list[list[bytes]] = [[]]
    length = 0
    prefix = bytearray()
    literal_so_far = True
    for atom, literal in _atoms(pattern):
        if literal is not None and literal_so_far:
            prefix += literal
        else:
            literal_so_far = False
        if atom is not None:
            pieces[-1].append(atom)
            length += 1
            if length > key_bytes_max:
                return _MATCH_NOTHING
        elif pieces[-1] or len(pieces) == 1:
            # Consecutive stars are equivalent to one.
            pieces.append([])
    return GlobPattern(
        bytes(prefix),
        literal_so_far,
        tuple(re.compile(b"".join(atoms)) for atoms in pieces),
        tuple(len(atoms) for atoms in pieces),
        len(pieces[1:-1]),
        max([_search_width(atoms) for atoms in pieces[1:-1]], default=0),
    )


def _search_width(atoms: list[bytes]) -> int:
    """Return the comparisons for each byte that is searched for *atoms*. ``re`` finds a literal in linear time."""
    return len(atoms) if any(atom.startswith((b"[", b"(")) for atom in atoms) else 1


class MeteredPattern:
    """A glob *pattern* whose compilation and matches count as work. Both raise as ``WorkMeter.spend`` does.

    Attributes:
        prefix: the literal prefix of every match.
    """

    def __init__(self, pattern: bytes, meter: WorkMeter, key_bytes_max: int) -> None:
        meter.spend(COMPILE_WORK_PER_BYTE * len(pattern))
        self._glob = compile_pattern(pattern, key_bytes_max)
        self._meter = meter
        self.prefix = self._glob.prefix

    def matches(self, key: bytes) -> bool:
        """Return whether the whole of *key* matches."""
        glob = self._glob
        if glob.search_count:
            self._meter.spend(min(glob.search_count, len(key)) + len(key) * glob.search_width // COMPARISONS_PER_UNIT)
        return glob.matches(key)


def _atoms(pattern: bytes) -> Iterator[tuple[bytes | None, bytes | None]]:
    """Yield a ``(regex, literal)`` pair for each element of the glob *pattern*.

    ``regex`` matches one byte. ``literal`` is that byte if the element is a literal, and None otherwise. For a ``*``,
    both are None.
    """
    position = 0
    while position < len(pattern):
        pace(COMPILE_WORK_PER_BYTE)
        byte = pattern[position : position + 1]
        if byte == b"*":
            yield None, None
        elif byte == b"?":
            yield _ANY_BYTE, None
        elif byte == b"[":
            members, position = _parse_character_class(pattern, position + 1)
            yield _character_class_regex(members), None
        else:
            if byte == b"\\" and position + 1 < len(pattern):
                position += 1
                byte = pattern[position : position + 1]
            yield re.escape(byte), byte
        position += 1


def _parse_character_class(pattern: bytes, position: int) -> tuple[set[int], int]:
    """Parse the character class that starts at *position*. Return the bytes that it matches, and the index of ``]``."""
    negated = pattern[position : position + 1] == b"^"
    position += negated
    members: set[int] = set()
    while position < len(pattern) and pattern[position] != 0x5D:  # "]"
        pace(1)
        if pattern[position] == 0x5C and position + 1 < len(pattern):  # "\"
            position += 1
            members.add(pattern[position])
        elif pattern[position + 1 : position + 2] == b"-" and position + 2 < len(pattern):
            low, high = sorted((pattern[position], pattern[position + 2]))
            members.update(range(low, high + 1))
            position += 2
        else:
            members.add(pattern[position])
        position += 1
    return (set(range(256)) - members if negated else members), position


def _character_class_regex(members: set[int]) -> bytes:
    if not members:
        return b"(?!)[\\x00-\\xff]"
    runs: list[list[int]] = []
    for member in sorted(members):
        if runs and runs[-1][1] == member - 1:
            runs[-1][1] = member
        else:
            runs.append([member, member])
    return b"[" + b"".join(b"\\x%02x-\\x%02x" % (first, last) for first, last in runs) + b"]"
