"""Finds the rows of an import that would overwrite earlier ones, in a file of any size and in bounded memory."""

from __future__ import annotations

import re
import sqlite3
from typing import Final, NamedTuple

import attrs

from huton._util.text import quote_bytes
from huton.cli.client.http_client import KeyValuePair
from huton.cli.tables.element_rows import ElementRow
from huton.cli.tables.table_records import BadRow

CACHE_KIB: Final = 32 << 10
"""The memory for the keys that have been seen. SQLite moves the rest to a temporary file, which it deletes itself."""

_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE keys (key PRIMARY KEY, line, type, ttl, list_index, stream_id) WITHOUT ROWID;
    CREATE TABLE members (key, member, line, PRIMARY KEY (key, member)) WITHOUT ROWID;
"""

_REMEDY: Final = "remove one of the rows, or pass --keep-last to store the last one"


class _Key(NamedTuple):
    """What the rows so far say about a key.

    Attributes:
        line: where its first row starts.
        type: one of ``ELEMENT_TYPES``, or None for a string.
        list_index: the last index that a row of the list has given.
        stream_id: the id in the last row of the stream.
    """

    line: int
    type: str | None
    ttl: float | None = None
    list_index: int | None = None
    stream_id: bytes | None = None


class KeyTracker:
    """Remembers the keys of an import. The rows of one collection are no repeats, and need not be adjacent."""

    def __init__(self, *, keep_last: bool) -> None:
        self._keep_last = keep_last
        self._has_collections = False
        self._database = sqlite3.connect("")
        self._cursor = self._database.executescript(f"PRAGMA cache_size = -{CACHE_KIB}; {_SCHEMA}")

    def close(self) -> None:
        """Free the memory and the temporary file."""
        self._database.close()

    def add(self, line: int, row: KeyValuePair) -> KeyValuePair:
        """Return *row*, which starts on *line*, with ``replace`` set if it starts a collection.

        Raises:
            BadRow: the row contradicts an earlier one, or the temporary file cannot be written.
        """
        try:
            if isinstance(row, ElementRow):
                return self._add_element(line, row)
            self._add_string(line, row.key)
        except sqlite3.Error as error:
            advice = "set TMPDIR to a directory with space for the keys"
            raise BadRow(line, f"cannot check for repeated keys in a temporary file ({error}): {advice}") from None
        return row

    def _add_string(self, line: int, key: bytes) -> None:
        if not self._keep_last:
            # sqlite3 binds a bytearray much faster than bytes, for which it first looks for an adapter.
            self._cursor.execute("INSERT OR IGNORE INTO keys (key, line) VALUES (?, ?)", (bytearray(key), line))
            if not self._cursor.rowcount and (first := self._find(key)):
                raise _repeated_key(line, key, first)
        elif self._has_collections:
            self._cursor.execute("DELETE FROM keys WHERE key = ?", (key,))

    def _add_element(self, line: int, row: ElementRow) -> ElementRow:
        self._has_collections = True
        old = self._find(row.key)
        if old is not None and old.type == row.type:
            new = old
        elif old is None or self._keep_last:
            new, row = _Key(line, row.type), attrs.evolve(row, replace=True)
        else:
            raise _repeated_key(line, row.key, old)
        if row.ttl not in (None, new.ttl):
            if new.ttl is not None and not self._keep_last:
                reason = f"an earlier row of the key {quote_bytes(row.key)} has another TTL"
                raise BadRow(line, f"{reason}: give a collection one TTL, or pass --keep-last to use the last one")
            new = new._replace(ttl=row.ttl)
        if row.type == "list" and row.member:
            new = new._replace(list_index=_next_index(line, row, new.list_index))
        elif row.type == "stream":
            new = new._replace(stream_id=_next_id(line, row, new.stream_id))
        elif row.type in ("hash", "zset") and not self._keep_last:
            self._add_member(line, row)
        if row.replace or new != old:
            self._cursor.execute("REPLACE INTO keys VALUES (?, ?, ?, ?, ?, ?)", (row.key, *new))
        return row

    def _add_member(self, line: int, row: ElementRow) -> None:
        member = (row.key, row.member)
        self._cursor.execute("INSERT OR IGNORE INTO members VALUES (?, ?, ?)", (*member, line))
        if not self._cursor.rowcount:
            (first,) = self._cursor.execute("SELECT line FROM members WHERE key = ? AND member = ?", member).fetchone()
            reason = f"the member {quote_bytes(row.member[:100])} of the key {quote_bytes(row.key)}"
            raise BadRow(line, f"{reason} is also on line {first}: {_REMEDY}")

    def _find(self, key: bytes) -> _Key | None:
        found = self._cursor.execute(
            "SELECT line, type, ttl, list_index, stream_id FROM keys WHERE key = ?", (key,)
        ).fetchone()
        return None if found is None else _Key(*found)


def _repeated_key(line: int, key: bytes, first: _Key) -> BadRow:
    reason = f"duplicate key {quote_bytes(key)}, which is also on line {first.line}"
    return BadRow(line, f"{reason}: choose a unique --key-column, {_REMEDY}")


def _next_id(line: int, row: ElementRow, previous: bytes | None) -> bytes:
    """Return the id in a stream's *row*, which must be above the *previous* one."""
    if previous is not None and [*map(int, row.member.split(b"-"))] <= [*map(int, previous.split(b"-"))]:
        reason = f"expected an id above {previous.decode()} for the stream {quote_bytes(row.key)}"
        raise BadRow(line, f"{reason}, got {row.member.decode()}: sort its rows by id, as numbers")
    return row.member


def _next_index(line: int, row: ElementRow, previous: int | None) -> int:
    """Return the index in a list's *row*. The order of the rows is stored, so the indexes must agree with it."""
    if re.fullmatch(rb"[0-9]{1,18}", row.member) and (previous is None or int(row.member) > previous):
        return int(row.member)
    expected = "an index" if previous is None else f"an index above {previous}"
    reason = f"expected {expected} as the member of the list {quote_bytes(row.key)}, got {quote_bytes(row.member[:50])}"
    raise BadRow(line, f"{reason}: sort its rows by index, or leave their members empty")
