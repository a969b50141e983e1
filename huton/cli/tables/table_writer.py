"""The CSV, TSV and JSON lines writers of ``huton export``.

The columns are ``key``, ``value`` and ``ttl`` (in whole seconds). Binary data goes in base64 under ``key_base64``
and ``value_base64`` instead, as in the HTTP API. A collection has a row for each element, with the further columns
``type``, ``member`` and ``score``.
"""

from __future__ import annotations

import base64
import csv
import json
import re
from collections.abc import Iterable, Iterator
from math import ceil
from typing import Final, Literal

from huton._util.text import bytes_to_json_field, pair_to_json_fields
from huton.cli.client.http_client import KeyValuePair
from huton.cli.tables.element_rows import ElementRow
from huton.cli.tables.table_records import ELEMENT_FIELDS

HEADER: Final = ("key", "value", "ttl", "key_base64", "value_base64")
COLLECTIONS_HEADER: Final[tuple[str, ...]] = (*HEADER, *ELEMENT_FIELDS)

OutputFormat = Literal["csv", "tsv", "jsonl"]

_SIGN: Final = r"[=+\-@\uff1d\uff0b\uff0d\uff20]"
"""Characters that start a formula in a spreadsheet, including their full-width forms."""

_FORMULA: Final = re.compile(rf"[\t\r\n]|[\s\x00\ufeff]*{_SIGN}")
_NUMBER: Final = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")
_EMBEDDED_FORMULA: Final = re.compile(rf'([,;\t])"?(?={_SIGN})(?![+-][0-9.eE+-]*[\]}}]*(?:[,;\t]|\Z))')
"""Matches a spreadsheet formula that starts in the middle of a cell, after a possible delimiter character.

A spreadsheet may split the cell at that character. A list of signed numbers does not match.
"""

_FORMULA_ON_NEW_LINE: Final = re.compile(rf'[\r\n](?:[^\S\r\n]|["\x00\ufeff])*+{_SIGN}')
"""A spreadsheet that expects another delimiter does not see the cell's quotes, and starts a row at a line break."""


def is_export_header(line: str) -> bool:
    """Return whether *line* is the first line of an export, with any delimiter."""
    delimiter = line.removeprefix(HEADER[0])[:1] or ","
    return tuple(line.rstrip("\r\n").split(delimiter)) in (HEADER, COLLECTIONS_HEADER)


def csv_lines(
    rows: Iterable[KeyValuePair], *, delimiter: str, encoding: str, raw: bool = False, header: tuple[str, ...] = HEADER
) -> Iterator[str]:
    """Yield *rows* as lines of CSV, the *header* first.

    Text that *encoding* cannot represent is written in base64. Unless *raw* is set, text that a spreadsheet could
    evaluate as a formula is also written in base64.
    """
    line = _LineBuffer()
    # This terminator makes csv quote cells that contain CR or LF. _LineBuffer then shortens it to LF.
    writer = csv.writer(line, delimiter=delimiter, lineterminator="\r\n")
    writer.writerow(header)
    yield line.text
    for row in rows:
        record = to_record(row, encoding)
        if not raw:
            _escape_formula(record, "key", row.key, delimiter)
            _escape_formula(record, "value", row.value, delimiter)
            if isinstance(row, ElementRow):
                _escape_formula(record, "member", row.member, delimiter)
        writer.writerow(map(record.get, header))
        yield line.text


def _escape_formula(record: dict[str, str | float], name: str, data: bytes, delimiter: str) -> None:
    """Base64-encode the cell *name* of *record* if a spreadsheet could read the cell as a formula.

    The encoded value moves to the column ``NAME_base64``.
    """
    text = record.get(name)
    if isinstance(text, str) and not _is_formula(text, delimiter):
        return
    record.pop(name, None)
    encoded = base64.b64encode(data).decode()
    # Base64 can begin with a plus sign, which starts a formula. Prefix an apostrophe, which the import removes.
    record[f"{name}_base64"] = f"'{encoded}" if encoded.startswith("+") else encoded


def _is_formula(text: str, delimiter: str) -> bool:
    if _FORMULA.match(text):
        return not _NUMBER.fullmatch(text)
    if text.isascii() and not ("=" in text or "+" in text or "-" in text or "@" in text):
        return False  # The patterns below need a sign, and are several times slower.
    if _FORMULA_ON_NEW_LINE.search(text):
        return True
    # A cell that contains the file's own delimiter is quoted, and is not split there.
    return any(match[1] != delimiter for match in _EMBEDDED_FORMULA.finditer(text))


def json_lines(rows: Iterable[KeyValuePair], *, encoding: str) -> Iterator[str]:
    """Yield *rows* as JSON objects, one per line. Text that *encoding* cannot represent is written in base64."""
    encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
    for row in rows:
        yield encode(to_record(row, encoding)) + "\n"


class _LineBuffer:
    """A file-like target for ``csv.writer`` that keeps the last row, terminated by LF."""

    text = ""

    def write(self, text: str) -> None:
        self.text = text[:-2] + "\n"


def to_record(row: KeyValuePair, encoding: str) -> dict[str, str | float]:
    """Return the cells of *row* by their columns. Text that *encoding* cannot represent is written in base64."""
    record: dict[str, str | float]
    if encoding == "utf-8" and not isinstance(row, ElementRow):
        record = pair_to_json_fields(row.key, row.value)
    else:
        record = {**bytes_to_json_field("key", row.key, encoding)}
        if isinstance(row, ElementRow):
            record |= {"type": row.type, **bytes_to_json_field("member", row.member, encoding)}
            if row.score is not None:
                record["score"] = row.score
        if not isinstance(row, ElementRow) or row.has_value:
            record |= bytes_to_json_field("value", row.value, encoding)
    if row.ttl is not None:
        # Use whole seconds, since some locales read 3.600 as 3600. Round up so that no key expires early.
        record["ttl"] = ceil(row.ttl)
    return record
