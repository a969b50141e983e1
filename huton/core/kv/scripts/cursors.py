"""Give scripts the cursors of SCAN and its relatives as numbers, because scripts pass them through ``tonumber``.

A position is a whole key or member, which no number can hold. So a run remembers the position of each cursor, and
stores the cursors of its unfinished scans, which a later script may continue.
"""

from __future__ import annotations

from typing import Final, Protocol

from huton.core.kv.scripts.store import CURSORS, QUEUE_BYTES_MAX, add_script, digest
from huton.core.statemachine import StateWriter

NUMERIC_CURSORS_SINCE: Final = 10

_DIGITS: Final = 14
"""Lua's ``tostring`` rounds a number that has more digits."""


class LocalCursors(Protocol):
    """A node's own cursors, for scripts that run outside the log and so cannot store anything."""

    def add(self, cursor: int, bucket: bytes, after: bytes) -> None: ...

    def resolve(self, cursor: int, bucket: bytes) -> bytes | None: ...


class ScriptCursors:
    """The cursors of one run at *revision*. A position is a cursor of ``huton.core.kv.values.elements``."""

    def __init__(self, state: StateWriter, revision: int, local: LocalCursors | None) -> None:
        self._state = state
        self._revision = revision
        self._local = local
        self._positions: dict[tuple[int, bytes], bytes] = {}
        self._unfinished: dict[tuple[int, bytes], None] = {}
        self._last_used = 0, b""

    def create(self, bucket: bytes, position: bytes) -> bytes:
        """Return the cursor for *position* in *bucket*."""
        if position == b"0":
            return position
        number = 1 + int(digest(b"%d %b %b" % (self._revision, bucket, position)), 16) % (10**_DIGITS - 1)
        self._positions[number, bucket] = position
        self._unfinished[number, bucket] = None
        return b"%d" % number

    def resolve(self, bucket: bytes, cursor: bytes) -> bytes:
        """Return the position of *cursor*. An unknown cursor is returned unchanged, for the command to check."""
        if cursor == b"0" or not cursor.isdigit() or len(cursor) > _DIGITS:
            return cursor
        # The cursor that was used last stays valid, because a script may stop in the middle of that page.
        if self._last_used != (int(cursor), bucket):
            self._unfinished.pop(self._last_used, None)
        key = self._last_used = int(cursor), bucket
        position = self._positions.get(key) or self._state.get(CURSORS + b"t" + _name(*key))
        if position is None and self._local is not None:
            position = self._local.resolve(*key)
        return position or cursor

    def save(self) -> None:
        """Store the cursors of unfinished scans."""
        for key in self._unfinished:
            position = self._positions[key]
            if self._local is not None:
                self._local.add(*key, position)
            elif len(position) <= QUEUE_BYTES_MAX:
                add_script(self._state, CURSORS, _name(*key), position)


def _name(number: int, bucket: bytes) -> bytes:
    return digest(b"%d %b" % (number, bucket))
