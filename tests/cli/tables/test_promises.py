"""Every export imports unchanged and has no formula, and an import stores each row or stops at it."""

from __future__ import annotations

import csv
import io
import random
import sqlite3
from pathlib import Path

import attrs
import pytest

from huton.cli.client.http_client import KeyValuePair
from huton.cli.streams import open_text
from huton.cli.tables import duplicate_keys
from huton.cli.tables.element_rows import ELEMENT_TYPES, ElementRow
from huton.cli.tables.table_reader import read_rows
from huton.cli.tables.table_records import BadRow, Columns, Dialect, ImportReport
from huton.cli.tables.table_writer import COLLECTIONS_HEADER, HEADER, csv_lines, json_lines

PIECES = [
    *(char.encode() for char in "a1,;|\t\r\n\"' =+-@#{[\0\ufeffü¥€"),
    *(b"\xff", b"key", b"value", b"null", b"Total", b"\n="),
]


def random_text(rng: random.Random) -> bytes:
    return b"".join(rng.choices(PIECES, k=rng.randrange(4)))


def random_bucket(rng: random.Random) -> list[KeyValuePair]:
    """Return the rows of a bucket, as an export reads them. Keys and members often recur in other collections."""
    rows: list[KeyValuePair] = []
    for key in sorted({random_text(rng) for _ in range(rng.randrange(5))} - {b""}):
        type, ttl = rng.choice(["string"] * 4 + list(ELEMENT_TYPES)), rng.choice([None, 1, 3_600])
        if type == "string":
            rows.append(KeyValuePair(key, random_text(rng), ttl))
            continue
        for index, text in enumerate(sorted({random_text(rng) for _ in range(3)})):
            member = {"list": b"%d" % index, "stream": b"7-%d" % index}.get(type, text)
            value = {"set": b"", "zset": b"", "stream": b'[{"name":"a","value":"=b"}]'}.get(type, random_text(rng))
            score = rng.choice([-0.5, 3, 1e300, "-inf"]) if type == "zset" else None
            rows.append(ElementRow(key, value, ttl, type=type, member=member, score=score, replace=not index))
    return rows


def export(rows: list[KeyValuePair], delimiter: str | None, encoding: str = "utf-8", *, raw: bool = False) -> str:
    if delimiter is None:
        return "".join(json_lines(rows, encoding=encoding))
    header = COLLECTIONS_HEADER if any(isinstance(row, ElementRow) for row in rows) else HEADER
    return "".join(csv_lines(rows, delimiter=delimiter, encoding=encoding, raw=raw, header=header))


@pytest.mark.slow
@pytest.mark.parametrize("delimiter", [",", ";", "\t", "|", None])
def test_every_export_imports_unchanged_and_without_a_warning(delimiter: str | None, tmp_path: Path) -> None:
    for seed in range(200):
        rng = random.Random(seed)
        rows, encoding = random_bucket(rng), rng.choice(["utf-8", "utf-8-sig", "utf-16", "windows-1252", "shift_jis"])
        (tmp_path / "table").write_bytes(export(rows, delimiter, encoding, raw=rng.random() < 0.3).encode(encoding))

        with open_text(tmp_path / "table", encoding) as table:
            found = [row for _, row in read_rows(table, Columns(), Dialect(), ImportReport(pytest.fail))]

        assert found == rows, f"seed {seed}"


@pytest.mark.parametrize(("written", "expected"), [(",", ";"), (",", "\t"), (";", ","), ("\t", ","), (",", ",")])
def test_no_cell_is_a_formula_whichever_delimiter_a_spreadsheet_expects(written: str, expected: str) -> None:
    for seed in range(300):
        rng = random.Random(seed)
        key, value = (b"a" + random_text(rng) + random_text(rng) + b"b" for _ in range(2))

        table = io.StringIO(export([KeyValuePair(key, value)], written), newline="")

        cells = [cell for row in csv.reader(table, delimiter=expected) for cell in row]
        assert not [cell for cell in cells if cell.startswith(("=", "@"))], f"seed {seed}"


def conflicts(earlier: KeyValuePair, later: KeyValuePair) -> bool:
    """Return whether a bucket cannot hold what both rows say."""
    if earlier.key != later.key:
        return False
    if not (isinstance(earlier, ElementRow) and isinstance(later, ElementRow) and earlier.type == later.type):
        return True
    if earlier.ttl and later.ttl and earlier.ttl != later.ttl:
        return True
    if later.type == "list":
        return later.member <= earlier.member
    return later.type != "set" and later.member == earlier.member


def random_row(rng: random.Random) -> KeyValuePair:
    key, ttl, member = rng.randrange(4), rng.choice([None, None, 5, 5, 6]), b"%d" % rng.randrange(4)
    type = rng.choice([ELEMENT_TYPES[key]] * 8 + ["string", "hash"])
    if type == "string":
        return KeyValuePair(b"%d" % key, b"", ttl)
    return ElementRow(b"%d" % key, b"", ttl, type=type, member=member, score=1 if type == "zset" else None)


def test_an_import_stops_exactly_at_the_first_row_that_contradicts_an_earlier_one() -> None:
    for seed in range(300):
        rng = random.Random(seed)
        rows = [random_row(rng) for _ in range(6)]
        count = next((i for i, row in enumerate(rows) if any(conflicts(old, row) for old in rows[:i])), len(rows))
        found, stopped_at = [], len(rows) + 1

        try:
            for _, row in read_rows(io.StringIO(export(rows, None)), Columns(), Dialect(), ImportReport(pytest.fail)):
                found.append(attrs.evolve(row, replace=False) if isinstance(row, ElementRow) else row)
        except BadRow as error:
            stopped_at = error.line

        assert (found, stopped_at) == (rows[:count], count + 1), f"seed {seed}"


def test_a_repeat_is_found_among_keys_that_have_left_the_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(duplicate_keys, "CACHE_KIB", 64)
    keys = duplicate_keys.KeyTracker(keep_last=False)
    for line in range(1, 5_000):
        keys.add(line, KeyValuePair(b"%-200d" % line, b""))

    with pytest.raises(BadRow, match="also on line 7:"):
        keys.add(5_000, KeyValuePair(b"%-200d" % 7, b""))
    keys.close()


def test_a_full_temporary_file_ends_the_import(monkeypatch: pytest.MonkeyPatch) -> None:
    database = sqlite3.connect("")
    database.execute("PRAGMA max_page_count = 4")
    monkeypatch.setattr(sqlite3, "connect", lambda _: database)
    table = io.StringIO(f"key,value\n{'k' * 50_000},v\n")

    with pytest.raises(BadRow, match=r"disk is full.*TMPDIR"):
        list(read_rows(table, Columns(), Dialect(), ImportReport(pytest.fail)))
