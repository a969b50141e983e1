"""Options, records and errors shared by the CSV and JSON readers of ``huton import``."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, Literal

import attrs

from huton._util.text import NOT_TEXT, escape_controls

LINE_MAX: Final = 32 << 20
"""The maximum number of characters in a line, cell or JSON record.

The limit is the base64 length of the largest allowed value, plus a margin.
"""

REVISION_FIELDS: Final = ("create_revision", "mod_revision", "version")
"""Fields that appear in the HTTP API's key listings but cannot be imported. An import ignores them silently."""

ELEMENT_FIELDS: Final = ("type", "member", "score", "member_base64")
"""The further columns of a row that holds one element of a collection."""

InputFormat = Literal["csv", "tsv", "json", "jsonl"]
Quoting = Literal["csv", "none"]

Record = Mapping[str, Any]
"""The cells or fields of one row, by name."""


class BadRow(Exception):
    """A row of the input is invalid.

    Attributes:
        line: the 1-based number of the line on which the row starts.
    """

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(escape_controls(reason))
        self.line = line


def check_text(text: str, line: int, encoding: str) -> None:
    """Raise ``BadRow`` if *text*, which begins on *line*, shows that the file is not in *encoding*."""
    if ("\0" in text or not text.isascii()) and (match := NOT_TEXT.search(text)):
        raise encoding_error(line + count_line_breaks(text[: match.start()]), encoding, is_nul=match[0] == "\0")


def encoding_error(line: int, encoding: str, *, is_nul: bool = False) -> BadRow:
    """Return the error for a file that is not in *encoding*."""
    problem = f"the file is not {encoding.upper()} text"
    if is_nul:
        advice = "if it is UTF-16, pass --encoding utf-16-le or utf-16-be; binary data belongs in value_base64"
        return BadRow(line, f"{problem}, because it has a NUL character: {advice}")
    return BadRow(line, f"{problem}: pass its encoding, as in --encoding windows-1252 or --encoding utf-16")


def count_line_breaks(text: str) -> int:
    """Return the number of LF, CRLF and CR line endings in *text*."""
    return text.count("\n") + text.count("\r") - text.count("\r\n")


@attrs.frozen
class Columns:
    """How the columns of a row become a key, a value and a TTL.

    Attributes:
        key: the name of the key column.
        value: the name of the value column; None stores the whole record as a JSON object.
        ttl: the name of the TTL column; None if there is none.
        ttl_required: the user named the TTL column, so it must exist.
        json_values: store every value as JSON, so that strings get quotes.
        keep_last: a row may overwrite an earlier one.
        has_tuple_keys: each key is a JSON array, or the text of one.
    """

    key: str = "key"
    value: str | None = "value"
    ttl: str | None = "ttl"
    ttl_required: bool = False
    json_values: bool = False
    keep_last: bool = False
    has_tuple_keys: bool = False

    @property
    def allows_elements(self) -> bool:
        """Whether a row can be an element of a collection. The columns of such a row must have no other use."""
        return self.value is not None and not {name.casefold() for name in self.known()} & set(ELEMENT_FIELDS)

    def required(self) -> list[str]:
        """Return the names of the key and value columns.

        A file may have a Base64-encoded column instead of either one, such as ``key_base64`` instead of ``key``.
        """
        return [self.key] if self.value is None else [self.key, self.value]

    def known(self) -> list[str]:
        """Return the names of all columns that the import uses."""
        ttl = [] if self.ttl is None else [self.ttl]
        return [*self.required(), *[f"{name}_base64" for name in self.required()], *ttl]


@attrs.frozen
class Dialect:
    """The file format options that the user gave. If an option is None, the reader detects it from the file.

    Attributes:
        header: whether a CSV file has a header. Without one, the columns are named 1, 2, 3.
        suffix: the file name's extension, used only if the content is ambiguous.
    """

    format: InputFormat | None = None
    delimiter: str | None = None
    quoting: Quoting | None = None
    header: bool = True
    suffix: str = ""


@attrs.define
class ImportReport:
    """Collects the warnings and the detected layout of an import.

    Attributes:
        warn: called with each warning.
        layout: the detected format and columns, shown by ``--dry-run``.
    """

    warn: Callable[[str], None]
    layout: dict[str, str] = attrs.Factory(dict)
    _warned: set[str] = attrs.Factory(set)

    def warn_once(self, line: int, message: str) -> None:
        """Warn about *line*, unless an earlier line got the same *message*."""
        if message not in self._warned:
            self._warned.add(message)
            self.warn(f"line {line}: {message}")
