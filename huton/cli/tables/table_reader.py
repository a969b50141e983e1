"""Conversion of the rows of a CSV, TSV or JSON file into keys, values and TTLs."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from contextlib import closing
from math import inf, isinf
from types import NoneType
from typing import Any, Final, TextIO

import msgspec

from huton._util.text import quote_bytes
from huton.cli.client.http_client import KeyValuePair
from huton.cli.key_text import parse_tuple
from huton.cli.options import parse_duration
from huton.cli.tables.csv_reader import read_csv_records
from huton.cli.tables.duplicate_keys import KeyTracker
from huton.cli.tables.element_rows import ELEMENT_TYPES, ElementRow
from huton.cli.tables.json_reader import JsonNumber, read_json_records, to_json
from huton.cli.tables.table_records import (
    ELEMENT_FIELDS,
    LINE_MAX,
    REVISION_FIELDS,
    BadRow,
    Columns,
    Dialect,
    ImportReport,
    Record,
    check_text,
    encoding_error,
)
from huton.cli.tables.table_writer import is_export_header
from huton.errors import InvalidRequest

TRACKED_COLUMNS_MAX: Final = 200
"""Maximum number of distinct column names that an import remembers.

The limit is needed because each row of a JSON file may have different fields.
"""

SHOWN_COLUMNS_MAX: Final = 5
"""Maximum number of column names listed in one message."""

BUFFERED_ROWS_MAX: Final = 1_000
"""The maximum number of JSON rows that an import buffers while it looks for the field named by ``--ttl-column``."""
BUFFERED_BYTES_MAX: Final = 1 << 20
"""The maximum total size of the JSON rows that an import buffers while it looks for the ``--ttl-column`` field."""

_AMBIGUOUS_THOUSANDS: Final = re.compile(r"(?<![0-9.])[1-9][0-9]{0,2}(?:[.,][0-9]{3})+(?![0-9eE])")
_SCORE: Final = re.compile(r"(?i)[+-]?(?:(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:e[+-]?[0-9]+)?|inf|infinity)", re.ASCII)
_BRACKETED_WORD: Final = re.compile(r'\[(?!(?:true|false|null)\b)[^\W\d][^"{}\[\]]*\]|\{\w[^"{}\[\]:]*\}')
"""Matches the start of a line that looks like JSON but is CSV.

Examples are the title ``[Prices]`` and the key ``{user1}:name``.
"""


def read_rows(
    table: TextIO, columns: Columns, dialect: Dialect, report: ImportReport
) -> Iterator[tuple[int, KeyValuePair]]:
    """Yield (starting line number, key-value pair) for each row in *table*.

    Args:
        table: text decoded with "surrogateescape", with its line endings unchanged.
        columns: the columns to use.
        dialect: the format options that the user gave.
        report: receives the warnings and the detected layout.

    Raises:
        BadRow: a row is invalid, or would overwrite an earlier one.
    """
    report.layout.update(
        format="empty",
        key=f"column {columns.key!r}",
        value="the whole record as JSON" if columns.value is None else f"column {columns.value!r}",
        ttl="none",
    )
    with closing(KeyTracker(keep_last=columns.keep_last)) as keys:
        yield from _to_rows(_read_records(table, columns, dialect, report), columns, keys, report)


def _to_rows(
    records: Iterator[tuple[int, Record]], columns: Columns, keys: KeyTracker, report: ImportReport
) -> Iterator[tuple[int, KeyValuePair]]:
    seen_columns = {*columns.known(), *REVISION_FIELDS, ""}
    # In JSON a field may be absent from some rows, so only the end of the file proves that it is missing.
    ttl_missing = columns.ttl_required
    buffered: list[tuple[int, KeyValuePair]] = []
    buffered_bytes = line = 0
    for line, cells in records:
        pair, record = _to_row(line, cells, columns)
        pair = keys.add(line, pair)
        if (
            columns.value is not None
            and not seen_columns.issuperset(record)
            and len(seen_columns) < TRACKED_COLUMNS_MAX
        ):
            ignored = [name for name in record if name not in seen_columns]
            seen_columns.update(ignored)
            more = f" and {len(ignored) - SHOWN_COLUMNS_MAX} more" if len(ignored) > SHOWN_COLUMNS_MAX else ""
            report.warn(f"ignored columns: {', '.join(map(repr, ignored[:SHOWN_COLUMNS_MAX]))}{more}")
        if columns.ttl in record:
            ttl_missing = False
            report.layout["ttl"] = f"column {columns.ttl!r}"
        if not (ttl_missing or buffered):
            yield line, pair
            continue
        buffered.append((line, pair))
        buffered_bytes += len(pair.key) + len(pair.value)
        if not ttl_missing or len(buffered) > BUFFERED_ROWS_MAX or buffered_bytes > BUFFERED_BYTES_MAX:
            yield from buffered
            buffered, buffered_bytes = [], 0
    if ttl_missing and line:
        raise BadRow(line, f"no row has the field {columns.ttl!r}: check --ttl-column")


def _read_records(
    table: TextIO, columns: Columns, dialect: Dialect, report: ImportReport
) -> Iterator[tuple[int, Record]]:
    line = 1
    while (first := _read_line(table, line)) and not first.removeprefix("\ufeff").strip():
        line += 1
    if not first:
        return iter(())
    first = first.removeprefix("\ufeff")
    check_text(first, line, table.encoding)
    if dialect.format in ("json", "jsonl") or (dialect.format is None and _looks_like_json(first.lstrip())):
        return read_json_records(first, table, line, columns=columns, dialect=dialect, report=report)
    return read_csv_records(_read_lines(first, table, line), line, columns, dialect, report)


def _looks_like_json(text: str) -> bool:
    return text.startswith(("{", "[")) and not _BRACKETED_WORD.match(text)


def _read_lines(text: str, table: TextIO, line: int) -> Iterator[str]:
    may_have_nul = is_export_header(text)  # An export writes a NUL like any other character.
    while text:
        if len(text) == LINE_MAX:
            raise BadRow(line, f"line is too long: expected fewer than {LINE_MAX:,} characters")
        check_text(text.replace("\0", "") if may_have_nul else text, line, table.encoding)
        yield text
        line += 1
        text = _read_line(table, line)


def _read_line(table: TextIO, line: int) -> str:
    try:
        return table.readline(LINE_MAX)
    except UnicodeError:
        raise encoding_error(line, table.encoding) from None


def _to_row(line: int, record: Record, columns: Columns) -> tuple[KeyValuePair, Record]:
    """Convert *record* to a string or an element. Also return the record without the cells that describe an element.

    Any table may have a column named ``type``, so an element must also have the column ``member``.
    """
    type = record.get("type")
    if not (isinstance(type, str) and columns.allows_elements and ("member" in record or "member_base64" in record)):
        return _to_pair(line, record, columns), record
    type, rest = type.strip().casefold(), {name: cell for name, cell in record.items() if name not in ELEMENT_FIELDS}
    if type not in ELEMENT_TYPES:
        is_plain = type in ("", "string") and not any(record.get(name) for name in ELEMENT_FIELDS[1:])
        return _to_pair(line, rest, columns), rest if is_plain else record
    unused = [] if type == "zset" else ["score"]
    if type in ("set", "zset"):
        unused += [f"{columns.value}", f"{columns.value}_base64"]
    for name in unused:
        if record.get(name) not in (None, ""):
            raise BadRow(line, f"a {type} has no {name}, but the row has one")
    pair = _to_pair(line, {**rest, f"{columns.value}": ""} if type in ("set", "zset") else rest, columns)
    member, score = _cell_bytes(line, record, "member"), _parse_score(line, record) if type == "zset" else None
    if type == "stream":
        _check_stream_entry(line, member, pair.value)
    return ElementRow(pair.key, pair.value, pair.ttl, type=type, member=member, score=score), rest


def _check_stream_entry(line: int, id: bytes, fields: bytes) -> None:
    if not re.fullmatch(rb"[0-9]{1,20}-[0-9]{1,20}", id):
        raise BadRow(line, f"the member is {quote_bytes(id[:50])}: expected the id of a stream's entry, such as 1815-0")
    try:
        is_array = isinstance(msgspec.json.decode(fields), list)
    except ValueError, RecursionError, msgspec.DecodeError:
        is_array = False
    if not is_array:
        raise BadRow(line, 'expected the value of a stream\'s entry to be JSON such as [{"name": "a", "value": "b"}]')


def _parse_score(line: int, record: Record) -> float | str:
    text = _cell_text(line, record, "score").strip()
    if not _SCORE.fullmatch(text) or (isinf(float(text)) and "inf" not in text.casefold()):
        raise BadRow(line, f"the score is {text[:40]!r}: expected a number such as 3, -0.5, 1e9 or inf")
    return str(float(text)) if isinf(float(text)) else float(text)


def _to_pair(line: int, record: Record, columns: Columns) -> KeyValuePair:
    if not (columns.has_tuple_keys or isinstance(record.get(columns.key), (str, NoneType))):
        raise BadRow(line, f"{columns.key} must be a string or a number")
    key = _cell_bytes(line, record, columns.key)
    if columns.has_tuple_keys:
        try:
            key = parse_tuple(key.decode(errors="surrogateescape"))
        except InvalidRequest as error:
            raise BadRow(line, str(error)) from None
    if not key:
        raise BadRow(line, f"{columns.key} is empty")
    if columns.value is None:
        value = _encode(line, "the record", record, as_json=True)
    elif columns.json_values and columns.value in record and not record.get(f"{columns.value}_base64"):
        value = _encode(line, columns.value, record[columns.value], as_json=True)
    else:
        value = _cell_bytes(line, record, columns.value)
    ttl = _parse_ttl(line, record, columns.ttl) if columns.ttl is not None and columns.ttl in record else None
    return KeyValuePair(key, value, ttl)


def _parse_ttl(line: int, record: Record, name: str) -> float | None:
    cell = _cell_text(line, record, name)
    text = cell.strip()
    if not text:
        return None
    if not isinstance(cell, JsonNumber) and (match := _AMBIGUOUS_THOUSANDS.search(text)):
        whole = re.sub("[.,]", "", match[0])
        if len(match[0]) - len(whole) > 1:
            raise BadRow(line, f"column {name!r} has the TTL {text!r}: write it without thousands separators")
        decimal = float(match[0].replace(",", "."))
        # Suggest a spelling that cannot be read as a thousands separator: 1.5 for 1.500, and 1.2340 for 1.234.
        fraction = f"{decimal:g}" if match[0].endswith("0") else f"{decimal:.4f}"
        raise BadRow(line, f"column {name!r} has the ambiguous TTL {text!r}: write {whole} or {fraction}")
    ttl = parse_duration(text)
    if ttl is None or ttl <= 0:
        raise BadRow(
            line,
            f"column {name!r} has the TTL {text!r}: expected seconds, such as 90 or 0.5, or 5m, 1h30m, 7d; "
            "pass --no-ttl to ignore the column",
        )
    return None if ttl == inf else ttl


def _cell_bytes(line: int, record: Record, name: str) -> bytes:
    """Return the bytes of the column *name*, given either as text or as base64 in ``NAME_base64``."""
    base64_name = f"{name}_base64"
    cell = record.get(name)
    if isinstance(cell, str) and cell.isascii() and record.get(base64_name, "") == "":
        return cell.encode()  # The usual case needs none of the checks below.
    if cell is None and record.get(base64_name) is None:
        if name in record:
            raise BadRow(line, f"{name} is null; only a value can be null, with --json-values")
        present = ", ".join(map(repr, list(record)[:SHOWN_COLUMNS_MAX])) or "nothing"
        advice = "fix the row, or choose fields with --key-column and --value-column or --whole-record"
        raise BadRow(line, f"expected {name!r} in this row, got {present}: {advice}")
    encoded = _cell_text(line, record, base64_name)
    if not encoded:
        return b"" if cell is None else _encode(line, name, cell, as_json=not isinstance(cell, str))
    if cell not in (None, ""):
        raise BadRow(line, f"expected either {name} or {base64_name}, got both")
    try:
        # The export puts an apostrophe before a leading plus sign, for spreadsheets.
        return base64.b64decode(encoded.removeprefix("'"), validate=True)
    except ValueError:
        raise BadRow(line, f"{base64_name} is not valid base64") from None


def _encode(line: int, name: str, value: Any, *, as_json: bool) -> bytes:
    try:
        return (to_json(value) if as_json else str(value)).encode()
    except UnicodeEncodeError:
        raise BadRow(line, f"{name} has half of a surrogate pair, which is not valid Unicode") from None
    except ValueError:
        raise BadRow(line, f"{name} contains NaN or Infinity, which JSON does not allow") from None
    except RecursionError:
        raise BadRow(line, f"{name} is nested too deeply") from None


def _cell_text(line: int, record: Record, name: str) -> str:
    cell = record.get(name)
    if cell is None:
        return ""
    if not isinstance(cell, str):
        raise BadRow(line, f"{name} must be a string or a number")
    return cell
