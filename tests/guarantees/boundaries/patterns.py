"""Random glob patterns, including unfinished classes and escapes, on all short strings of their characters."""

from __future__ import annotations

import re
from itertools import product
from typing import Final

from huton.core.kv.redis.patterns import compile_pattern
from tests.guarantees.boundaries.base import Trial

_CHARACTERS: Final = b"abc-\\"
_TEXTS: Final = tuple([bytes(text) for length in range(3) for text in product(_CHARACTERS, repeat=length)])
_MEMBER: Final = rb"\\(.)|([^]])-(.)|([^]])"
_ATOM: Final = re.compile(rb"\[(?P<negation>\^?)(?P<members>(?:%b)*)]?|\\?." % _MEMBER)


class PatternTrial(Trial):
    """Compares ``compile_pattern`` with a backtracking matcher."""

    has_drills = False

    def step(self) -> None:
        parts = (b"a", b"c", b"*", b"*", b"?", b"[", b"[a", b"[^", b"]", b"-", b"\\")
        pattern = b"".join([self.pick(*parts) for _ in range(1 + self.below(4))])
        atoms, glob = [*map(_parse, _ATOM.finditer(pattern))], compile_pattern(pattern, 2)
        found = [text for text in _TEXTS if text.startswith(glob.prefix) and glob.matches(text)]
        self.expect(f"the list of matches of {pattern!r}", found, [text for text in _TEXTS if _matches(atoms, text)])


def _parse(atom: re.Match[bytes]) -> bytes | None:
    """Return the characters that *atom* matches, or None for a star."""
    if atom["members"] is None:
        return {b"*": None, b"?": _CHARACTERS}.get(atom[0], atom[0][-1:])
    spans = [b"".join(groups) for groups in re.findall(_MEMBER, atom["members"])]
    members = bytes([each for each in _CHARACTERS if any(min(span) <= each <= max(span) for span in spans)])
    return _CHARACTERS.translate(None, members) if atom["negation"] else members


def _matches(atoms: list[bytes | None], text: bytes) -> bool:
    if not atoms:
        return not text
    if atoms[0] is None:
        return any(_matches(atoms[1:], text[start:]) for start in range(len(text) + 1))
    return bool(text) and text[0] in atoms[0] and _matches(atoms[1:], text[1:])
