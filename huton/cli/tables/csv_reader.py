"""The CSV and TSV reader of ``huton import``, which detects the header, delimiter and quoting."""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import TYPE_CHECKING, Final

from huton.cli.tables.table_records import (
    ELEMENT_FIELDS,
    LINE_MAX,
    BadRow,
    Columns,
    Dialect,
    ImportReport,
    Quoting,
    Record,
)
from huton.cli.tables.table_writer import COLLECTIONS_HEADER, HEADER, is_export_header

if TYPE_CHECKING:
    import _csv


DELIMITERS: Final = ",;\t|"
"""The delimiters that the reader detects. The delimiter that a spreadsheet writes depends on its locale."""

SAMPLE_LINES: Final = 100
"""Maximum number of lines read ahead to detect the header and the delimiter."""
SAMPLE_CHARACTERS: Final = 1 << 20
"""Maximum number of characters read ahead to detect the header and the delimiter."""

_QUOTED_CELL: Final = re.compile(r'(?<![^,;\t|\r\n]) ?"[^"]*+(?:""[^"]*+)*+(?:"(?![^,;\t|\r\n])|\Z)')
_TOTAL_ROW: Final = re.compile(r"(grand |sub)?total:?|sum:?", re.IGNORECASE)
_PADDING: Final = " \xa0\u200b\ufeff"


def read_csv_records(
    lines: Iterator[str], line: int, columns: Columns, dialect: Dialect, report: ImportReport
) -> Iterator[tuple[int, Record]]:
    """Yield (line number, record) for each row in *lines*, numbering the lines from *line*.

    Raises:
        BadRow: a row is malformed or ambiguous.
    """
    csv.field_size_limit(LINE_MAX)
    sample = _read_sample(lines)
    delimiter = dialect.delimiter or ("\t" if dialect.format == "tsv" else None)
    if sample[0].rstrip("\r\n") in [f"sep={candidate}" for candidate in DELIMITERS]:
        # Excel's way to declare the delimiter.
        delimiter, line = sample.pop(0)[4], line + 1
    if not sample:
        return
    if dialect.header:
        skipped, delimiter = _find_header(sample, line, delimiter or DELIMITERS, columns)
        _check_skipped(sample[: skipped + 1], line, delimiter, columns)
        if any(text.strip(f"{delimiter} \r\n") for text in sample[:skipped]):
            report.warn(f"skipped {skipped} {'line' if skipped == 1 else 'lines'} above the header")
        sample, line = sample[skipped:], line + skipped
    elif delimiter is None:
        delimiter = _find_delimiter(sample, line, dialect)
    # In a hand-written table, a space may follow each delimiter. Detect this from the header.
    spaced = dialect.header and sample[0].count(delimiter) == sample[0].count(f"{delimiter} ") > 0
    report.layout.update(
        format="TSV" if delimiter == "\t" else "CSV",
        delimiter="tab" if delimiter == "\t" else repr(delimiter),
        header=f"line {line}" if dialect.header else "none",
    )
    rows = _RowReader(chain(sample, lines), line, delimiter, spaced, report)
    if dialect.quoting is not None:
        rows.set_quoting(dialect.quoting)
    elif delimiter in ",;" or (dialect.header and _header_implies_quoting(sample[0], delimiter)):
        rows.set_quoting("csv")
    yield from _rows_to_records(rows, columns, report, header=dialect.header)


def _rows_to_records(
    rows: _RowReader, columns: Columns, report: ImportReport, *, header: bool
) -> Iterator[tuple[int, Record]]:
    line, first = next(rows, (0, []))
    if not first:
        return
    names = _parse_header(line, first, columns) if header else [str(number + 1) for number in range(len(first))]
    _check_columns(line, names, columns, header=header)
    # Cells written by ``huton export`` are exact, so they get no warnings.
    exported = tuple(first) in (HEADER, COLLECTIONS_HEADER)
    required = [name if name in names else f"{name}_base64" for name in columns.required()]
    key_index, width = names.index(required[0]), max(map(names.index, required)) + 1
    rows.is_valid = lambda cells: len(cells) >= width and bool(cells[key_index]) and not any(cells[len(names) :])
    if not header:
        _check_first_row(line, first, report)
        if columns.ttl in names and not columns.ttl_required:
            advice = f"pass --ttl-column {columns.ttl} if it holds TTLs, or --no-ttl to ignore it"
            raise BadRow(line, f"column {columns.ttl} is ambiguous: {advice}")
    has_elements = columns.allows_elements and "type" in names and "member" in names
    record: dict[str, str] = {}
    bare_names = set(_bare_names(first)) if header else set()
    body = rows if header else chain([(line, first)], rows)
    for line, cells in body:
        if len(cells) > len(names):
            reason = f"expected {len(names)} cells, got {len(cells)}: quote cells that contain {rows.delimiter!r}"
            if any(cells[len(names) :]):
                raise BadRow(line, reason)
            report.warn_once(line, "the row has more cells than there are columns; the empty extra cells are ignored")
        record = dict(zip(names, cells, strict=False))
        if columns.ttl is not None and columns.ttl_required and len(cells) >= width:
            record.setdefault(columns.ttl, "")  # The header has the column, even if this row ends before it.
        if has_elements:
            record = {"type": "", "member": ""} | record  # As above.
        if "" in names:
            # An unnamed first column holds row numbers, as pandas and R write them, so it is ignored.
            # The exception is --whole-record, which is expected to store every column.
            start = 0 if columns.value is None else 1
            if any(cell for name, cell in zip(names[start:], cells[start:], strict=False) if not name):
                advice = f"name it in the header, or quote cells that contain {rows.delimiter!r}"
                raise BadRow(line, f"the row has a cell in a column without a name: {advice}")
            record.pop("", None)
        if _bare_name(cells[0]) in bare_names and _is_header(cells, bare_names, None if exported else required):
            raise BadRow(line, "the row repeats the header: remove it, or import each table on its own")
        if not exported:
            if record.get(required[0], "").startswith("# "):
                report.warn_once(line, "the row looks like a comment, and is imported as data")
            for name in required:
                cell = record.get(name, "")
                if cell != cell.strip(_PADDING):
                    report.warn_once(line, f"column {name!r} has spaces around its text; they are stored too")
        yield line, record
    if not exported and _TOTAL_ROW.fullmatch(record.get(required[0], "")):
        report.warn_once(line, "the last row looks like a spreadsheet's total, and is imported as data")


def _is_header(cells: list[str], names: set[str], required: list[str] | None) -> bool:
    """Return whether *cells* are all column *names*, or two of them with the *required* ones, which an export lacks."""
    found = set(_bare_names(cells)) & names - {""}
    return found == names - {""} or (required is not None and len(found) > 1 and found >= set(_bare_names(required)))


def _bare_name(cell: str) -> str:
    return cell.strip(_PADDING + '"').casefold()  # After a byte-order mark, quotes stay in the cell.


def _bare_names(cells: list[str]) -> Iterator[str]:
    return map(_bare_name, cells)


class _RowReader:
    """An iterator over (line number, cells) for each non-blank row.

    In a file that is delimited by tabs or pipes, quotes may enclose cells as in CSV, or they may be ordinary
    characters. The difference matters only when a cell begins with a quote. So unless ``set_quoting`` was called, the
    reader parses the first row with such a cell both ways, and uses the way that gives a valid row. If both do, it
    raises ``BadRow``.

    Attributes:
        is_valid: returns whether a row's cells fit the table's columns.
    """

    def __init__(self, lines: Iterator[str], line: int, delimiter: str, spaced: bool, report: ImportReport) -> None:
        self.delimiter = delimiter
        self.is_valid: Callable[[list[str]], bool] = lambda cells: len(cells) > 1
        self._lines = lines
        self._line = line
        self._spaced = spaced
        self._report = report
        self._quoting: Quoting | None = None
        self._rows = self._read()

    def __iter__(self) -> _RowReader:
        return self

    def __next__(self) -> tuple[int, list[str]]:
        while True:
            line, cells = next(self._rows)
            if not _is_blank(cells):
                return line, cells

    def set_quoting(self, quoting: Quoting) -> None:
        """Set the quoting before the first row is read."""
        self._quoting = self._report.layout["quoting"] = quoting

    def _read(self) -> Iterator[tuple[int, list[str]]]:
        lines, line = self._lines, self._line
        if self._quoting is None:
            for text in lines:
                cells = self._split(text)
                if '"' in text and any(cell.startswith('"') for cell in cells):
                    consumed: list[str] = []
                    self.set_quoting(
                        self._detect_quoting(line, _record_lines(chain([text], lines), consumed), consumed)
                    )
                    lines = chain(consumed, lines)
                    break
                yield line, cells
                line += 1
        if self._quoting != "csv":
            yield from enumerate(map(self._split, lines), line)
            return
        reader = self._make_reader(lines)
        while True:
            start = line + reader.line_num
            try:
                cells = next(reader)
            except StopIteration:
                return
            except csv.Error as error:
                advice = "if quotes are ordinary characters here, pass --quoting none"
                raise BadRow(start, f"invalid quoting: {error}; {advice}") from None
            yield start, cells

    def _detect_quoting(self, line: int, lines: Iterable[str], consumed: list[str]) -> Quoting:
        """Return the quoting mode in which the first row of *lines* is valid.

        The mode is "csv" if quotes enclose cells, and "none" if they are ordinary characters. A row that is valid in
        both modes raises ``BadRow``. *consumed* collects the lines that are read.
        """
        try:
            quoted = next(self._make_reader(lines))
        except csv.Error:
            return "none"
        if all(_is_blank(cells) or self.is_valid(cells) for cells in map(self._split, consumed)):
            if not self.is_valid(quoted) and not _is_blank(quoted):
                return "none"
            raise BadRow(
                line,
                "a cell begins with a quote, which is ambiguous: pass --quoting csv if quotes enclose cells, as "
                "spreadsheets write them, or --quoting none if they are part of the text",
            )
        self._report.warn_once(line, "quotes are read as enclosing cells; pass --quoting csv or none to be explicit")
        return "csv"

    def _split(self, text: str) -> list[str]:
        cells = text.rstrip("\r\n").split(self.delimiter)
        return [cell.lstrip(" ") for cell in cells] if self._spaced else cells

    def _make_reader(self, lines: Iterable[str]) -> _csv.Reader:
        return csv.reader(lines, delimiter=self.delimiter, skipinitialspace=self._spaced, strict=True)


def _record_lines(lines: Iterable[str], consumed: list[str]) -> Iterator[str]:
    for text in lines:
        consumed.append(text)
        yield text


def _is_blank(cells: list[str]) -> bool:
    # Skip a line that has only spaces, but keep a row whose key is spaces.
    return not any(cells if len(cells) > 1 else "".join(cells).strip())


# ---------------------------------------------------------------------- detection


def _read_sample(lines: Iterator[str]) -> list[str]:
    sample, size = [], 0
    for text in lines:
        sample.append(text)
        size += len(text)
        if len(sample) == SAMPLE_LINES or size >= SAMPLE_CHARACTERS:
            break
    return sample


def _find_header(sample: list[str], line: int, delimiters: str, columns: Columns) -> tuple[int, str]:
    """Return the index of the header row in *sample*, and the delimiter of that row.

    The header is the first row that names the required columns. If no row does, return the closest match, so that the
    error message can list the file's actual columns.
    """

    def score(index: int, delimiter: str) -> tuple[int, int]:
        try:
            cells = next(csv.reader(sample[index:], delimiter=delimiter, skipinitialspace=delimiter != " "), [])
        except csv.Error:
            return 0, 0
        names = {cell.strip().casefold() for cell in cells} - {""}
        wanted = [name.casefold() for name in columns.required()]
        return sum(name in names or f"{name}_base64" in names for name in wanted), len(names)

    candidates: list[tuple[tuple[int, int], int, str]] = []
    comment: tuple[int, str] | None = None
    for index, text in enumerate(sample):
        best = max(delimiters, key=lambda delimiter: score(index, delimiter))
        best_score = score(index, best)
        if best_score[0] == len(columns.required()):
            if not text.startswith("#"):
                return index, best
            # Either a header whose first column is "#", or a comment that lists the columns above the real header.
            comment = comment or (index, best)
        elif comment is not None and text.strip() and not text.startswith("#"):
            break
        candidates.append(((best_score[0], min(best_score[1], 2)), -index, best))
    if comment is not None:
        return comment
    if any(text.startswith(("{", "[")) for text in sample[1:]):
        raise BadRow(line, "found no CSV header; if the file is JSON, remove the comment or title above the data")
    _, index, best = max(candidates)
    return -index, best


def _check_skipped(lines: list[str], line: int, delimiter: str, columns: Columns) -> None:
    """Raise ``BadRow`` if a line above the header, which is the last of *lines*, has the shape of a row.

    Sorting a file moves its header among the rows. A title has too few cells for a row, too many, or only one that is
    not empty. An export has no title.
    """
    *above, header = (next(csv.reader([text], delimiter=delimiter), []) for text in lines)
    wanted = {name.casefold() for name in columns.required()}
    width = max([at for at, name in enumerate(_bare_names(header), 1) if name in wanted], default=len(header))
    for number, cells in enumerate(above, line):
        fits = width <= len(cells) <= len(header) and any(cells)
        is_title = fits and (sum(map(bool, cells)) == 1 or cells[0].startswith("#"))
        if fits and (not is_title or (is_export_header(lines[-1]) and len(cells) == len(header))):
            advice = "move the header to the top, or begin this line with # if it is a title"
            raise BadRow(number, f"the line looks like a row, but the header is on line {line + len(above)}: {advice}")


def _find_delimiter(sample: list[str], line: int, dialect: Dialect) -> str:
    """Detect the delimiter of a table that has no header.

    The delimiter is the only candidate character that occurs in every row of *sample*.
    """
    text = "".join(sample)
    rows = re.split(r"[\r\n]+", text if dialect.quoting == "none" else _QUOTED_CELL.sub("", text))
    present = [in_row for row in rows if (in_row := {candidate for candidate in DELIMITERS if candidate in row})]
    if not present:
        return ","
    common = [candidate for candidate in DELIMITERS if all(candidate in in_row for in_row in present)]
    if "\t" in common and dialect.suffix == ".tsv":
        return "\t"
    if len(common) == 1:
        # A title or comment with a comma can be the only row that lacks the real delimiter.
        later_rows = present[1:]
        for other in DELIMITERS if common == [","] else ():
            if other != "," and 2 * sum(other in in_row for in_row in later_rows) > len(later_rows):
                raise BadRow(line, f"the delimiter is ambiguous, it could be ',' or {other!r}: pass --delimiter")
        return common[0]
    possible = common or [candidate for candidate in DELIMITERS if any(candidate in in_row for in_row in present)]
    names = " or ".join("tab" if candidate == "\t" else repr(candidate) for candidate in possible)
    raise BadRow(line, f"the delimiter is ambiguous, it could be {names}: pass --delimiter")


def _header_implies_quoting(header: str, delimiter: str) -> bool:
    """Return whether the row *header* shows that the file uses CSV quoting.

    This is the case if a column name is quoted. It is also the case if ``huton export`` wrote the header, because that
    command always uses CSV quoting.
    """
    return is_export_header(header) or any(name.lstrip(" ").startswith('"') for name in header.split(delimiter))


def _check_first_row(line: int, cells: list[str], report: ImportReport) -> None:
    """Warn if the first row of a table without a header does not look like data."""
    if {"key", "value"} <= {cell.strip().casefold() for cell in cells}:
        report.warn_once(line, "the row looks like a header, and is imported as data because of --no-header")
    elif len(cells) > 1 and not any(cells[1:]):
        report.warn_once(line, "the row has only one cell, as a title does, and is imported as data")


def _parse_header(line: int, cells: list[str], columns: Columns) -> list[str]:
    """Return the column names in the header row *cells*.

    If a name matches one in *columns* apart from case, the spelling from *columns* is returned.
    """
    known = {name.casefold(): name for name in columns.known()}
    if columns.allows_elements and {"type", "member"} <= {cell.strip().casefold() for cell in cells}:
        known |= {name: name for name in ELEMENT_FIELDS}
    names = [known.get(cell.strip().casefold(), cell.strip()) for cell in cells]
    used = columns.known() if columns.value is not None else [name for name in names if name]
    duplicate = next((name for name in used if names.count(name) > 1), None)
    if duplicate is not None:
        raise BadRow(line, f"duplicate column {duplicate!r}")
    return names


def _check_columns(line: int, names: list[str], columns: Columns, *, header: bool) -> None:
    present = ", ".join(repr(name[:40]) for name in names[:20])
    for name in columns.required():
        if name not in names and f"{name}_base64" not in names:
            advice = "choose columns with --key-column and --value-column"
            if header:
                advice += ", or pass --no-header if this row is data"
            raise BadRow(line, f"expected a column {name!r}, got {present}: {advice}")
    if columns.ttl_required and columns.ttl not in names:
        raise BadRow(line, f"expected a column {columns.ttl!r}, got {present}: check --ttl-column")
