"""The JSON reader of ``huton import``.

It accepts a sequence of objects, an array of objects, or one object that maps keys to values. Only one record is in
memory at a time. Numbers are kept as text, so no digits are lost.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Generator, Iterator
from itertools import chain
from typing import Any, Final, TextIO

from huton.cli.tables.table_records import (
    LINE_MAX,
    REVISION_FIELDS,
    BadRow,
    Columns,
    Dialect,
    ImportReport,
    Record,
    check_text,
    count_line_breaks,
    encoding_error,
)

CHUNK_CHARACTERS: Final = 1 << 16

FIELDS_MAX: Final = 10_000
"""The maximum number of members in a top-level JSON object that is imported as a single row.

A larger object is read as a mapping from keys to values.
"""

TOKEN_MAX: Final = 16
"""A margin, in characters, at the end of the read buffer.

If parsing stops within this margin, the last token may be incomplete because the rest has not been read yet.
"""

_NOT_SPACE: Final = re.compile(r"[^ \t\r\n\ufeff]")

_ROW_SUFFIXES: Final = (".jsonl", ".ndjson")

ObjectMember = tuple[int, str, Any]
"""One member of a JSON object, as (line number, name, value)."""


class JsonNumber(str):
    """A JSON number, kept as its original text."""

    __slots__ = ()


def to_json(value: Any) -> str:
    """Return *value* as compact JSON, in the form that ``codec="json"`` writes.

    Raises:
        ValueError: *value* contains NaN or Infinity.
    """
    if isinstance(value, JsonNumber):
        return str(value)
    if isinstance(value, dict):
        return "{" + ",".join([f"{to_json(name)}:{to_json(item)}" for name, item in value.items()]) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(to_json, value)) + "]"
    return _ENCODER.encode(value)


_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False)


def read_json_records(
    start: str, table: TextIO, line: int, *, columns: Columns, dialect: Dialect, report: ImportReport
) -> Iterator[tuple[int, Record]]:
    """Yield (line number, record) for each row of a JSON input.

    Args:
        start: the beginning of the input, which the caller has already read.
        table: the rest of the input.
        line: the line number of *start*.
        columns: the fields to use.
        dialect: may specify whether a top-level object is a record or maps keys to values.
        report: receives the detected layout and the warnings.

    Raises:
        BadRow: the JSON is malformed, or has an unsupported structure.
    """
    scanner = _Scanner(start, table, line)
    may_be_mapping = scanner.peek() == "{" and dialect.format != "jsonl"
    if may_be_mapping and (yield from _read_first_object(scanner, columns, dialect, report)):
        return
    report.layout["format"] = "JSON array of objects" if scanner.peek() == "[" else "JSON, one object per row"
    while scanner.peek():
        for _ in scanner.items("[", "]") if scanner.peek() == "[" else [None]:
            line, record = scanner.value()
            if not isinstance(record, dict):
                raise BadRow(line, 'expected a JSON object such as {"key": "a", "value": "b"} for each row')
            yield line, record


def _read_first_object(
    scanner: _Scanner, columns: Columns, dialect: Dialect, report: ImportReport
) -> Generator[tuple[int, Record], None, bool]:
    """Read the file's first JSON object, and yield its records with their line numbers.

    If the object maps keys to values, each member becomes one record and the generator returns True. Otherwise the
    whole object is one record and the generator returns False.
    """
    line, members = scanner.line, scanner.members()
    default_columns = (columns.key, columns.value, columns.ttl_required) == ("key", "value", False)
    head: list[ObjectMember] = []
    if dialect.format is None or not default_columns:
        for member in members:
            head.append(member)
            if len(head) > FIELDS_MAX or scanner.position > 2 * LINE_MAX:
                if default_columns:
                    break
                raise BadRow(line, "the object is too large for one row; if each member is a key, name no columns")
        else:
            has_key = any(name in (columns.key, f"{columns.key}_base64") for _, name, _ in head)
            if has_key or not default_columns or scanner.peek() or dialect.suffix in _ROW_SUFFIXES:
                record = scanner.make_object([(name, value) for _, name, value in head])
                is_only_row = not scanner.peek() and dialect.suffix not in _ROW_SUFFIXES
                if default_columns and is_only_row and not _is_plain_record(record, columns):
                    advice = "pass --format jsonl if it is one row, or --format json if each member is a key"
                    raise BadRow(line, f"the object is ambiguous: {advice}")
                report.layout["format"] = "JSON, one object per row"
                yield line, record
                return False
            if any(name.casefold() == "value" for _, name, _ in head):
                advice = "if it is one row, pass --key-field and --value-field; otherwise pass --format json"
                raise BadRow(line, f"the object is ambiguous: {advice}")
    report.layout.update(format="JSON object that maps keys to values", key="member name", value="member value")
    for line, name, value in chain(head, members):
        if dialect.format is None and isinstance(value, list) and value and isinstance(value[0], dict):
            advice = "if it holds the rows, extract it first, as with jq; otherwise pass --format json"
            if columns.key in value[0]:
                raise BadRow(line, f"{name!r} is an array of objects: {advice}")
            report.warn_once(line, f"an array of objects is stored as one value: {advice}")
        if value is None and not columns.json_values:
            raise BadRow(line, f"the value of {name!r} is null: remove it, or pass --json-values to store JSON")
        yield line, {"key": name, "value": value}
    if scanner.peek():
        raise BadRow(scanner.line, "expected the end of the file; pass --format jsonl if each object is a row")
    return True


def _is_plain_record(record: Record, columns: Columns) -> bool:
    if "type" in record and ("member" in record or "member_base64" in record):
        return True
    has_value = columns.value in record or f"{columns.value}_base64" in record
    return has_value and set(record) <= {*columns.known(), "ttl", *REVISION_FIELDS}


class _Scanner:
    """Reads JSON values one at a time from a stream.

    Attributes:
        line: the line number of the character that ``peek`` last returned.
    """

    def __init__(self, start: str, table: TextIO, line: int) -> None:
        self.line = line
        self._table = table
        self._buffer = start
        self._offset = 0
        self._lines_counted_to = 0
        self._discarded = 0
        self._decoder = json.JSONDecoder(
            parse_int=JsonNumber, parse_float=JsonNumber, object_pairs_hook=self.make_object
        )

    @property
    def position(self) -> int:
        """The number of characters consumed so far."""
        return self._discarded + self._offset

    def peek(self) -> str:
        """Skip whitespace and return the next character, or "" at the end."""
        while (match := _NOT_SPACE.search(self._buffer, self._offset)) is None:
            if not self._fill():
                return ""
        self._offset = match.start()
        self.line += count_line_breaks(self._buffer[self._lines_counted_to : self._offset])
        self._lines_counted_to = self._offset
        return match[0]

    def value(self) -> tuple[int, Any]:
        """Consume the next value, and return its line number and the value."""
        self.peek()
        while True:
            try:
                value, end = self._decoder.raw_decode(self._buffer, self._offset)
            except RecursionError:
                raise BadRow(self.line, "invalid JSON: it is nested too deeply") from None
            except json.JSONDecodeError as error:
                line = self.line + count_line_breaks(self._buffer[self._offset : error.pos])
                truncated = error.msg.startswith("Unterminated") or error.pos + TOKEN_MAX > len(self._buffer)
                if not (truncated and self._fill()):
                    raise BadRow(line, f"invalid JSON: {error.msg.removesuffix(' at')}") from None
            else:
                length = end - self._offset
                if end + TOKEN_MAX <= len(self._buffer) or not self._fill():
                    self._offset += length
                    return self.line, value

    def items(self, opening: str, closing: str) -> Iterator[None]:
        """Iterate over a JSON array or object, consuming its brackets and commas.

        The generator yields once per item, and the caller must then consume that item.
        """
        self._expect(opening)
        if self.peek() == closing:
            self._expect(closing)
            return
        yield
        while self._expect("," + closing) == ",":
            yield

    def members(self) -> Iterator[ObjectMember]:
        """Consume a JSON object, and yield the line number, name and value of each of its members."""
        for _ in self.items("{", "}"):
            if self.peek() != '"':
                self._expect('"')
            line, name = self.value()
            self._expect(":")
            yield line, name, self.value()[1]

    def make_object(self, pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        """Return *pairs* as a dict. Raise ``BadRow`` if a name occurs twice."""
        result = dict(pairs)
        if len(result) < len(pairs):
            ((name, _),) = Counter(name for name, _ in pairs).most_common(1)
            raise BadRow(self.line, f"an object has the name {name[:100]!r} twice: remove one of them")
        return result

    def _expect(self, allowed: str) -> str:
        character = self.peek()
        if not character or character not in allowed:
            expected = " or ".join(map(repr, allowed))
            raise BadRow(
                self.line, f"invalid JSON: expected {expected}, got {repr(character) if character else 'the end'}"
            )
        self._offset += 1
        return character

    def _fill(self) -> bool:
        """Read more text into the buffer. Return False at the end of the input.

        A value that does not fit in the buffer is parsed again after every read. Each read therefore doubles the amount
        of unparsed text, which keeps the total parsing time linear.
        """
        pending = len(self._buffer) - self._lines_counted_to
        if pending > LINE_MAX:
            raise BadRow(self.line, f"JSON value is too long: expected fewer than {LINE_MAX:,} characters")
        try:
            more = self._table.read(max(CHUNK_CHARACTERS, min(pending, LINE_MAX - pending)))
        except UnicodeError:
            raise encoding_error(self.line, self._table.encoding) from None
        self._buffer = self._buffer[self._lines_counted_to :] + more
        check_text(self._buffer, self.line, self._table.encoding)
        self._discarded += self._lines_counted_to
        self._offset -= self._lines_counted_to
        self._lines_counted_to = 0
        return bool(more)
