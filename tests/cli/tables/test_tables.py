"""Table parsing: equivalent files give the same rows, and invalid ones give an error with line and cause."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Any

import pytest

from huton.cli.client.http_client import KeyValuePair
from huton.cli.tables.table_reader import read_rows
from huton.cli.tables.table_records import LINE_MAX, BadRow, Columns, Dialect, ImportReport
from huton.cli.tables.table_writer import csv_lines

ADA, GRACE = KeyValuePair(b"ada", b"1815"), KeyValuePair("grâce".encode(), b"a, b;\n\tc", 300.0)


def read(data: bytes, encoding: str = "utf-8", columns: Columns | None = None, **options: Any) -> list[KeyValuePair]:
    """Return the rows of a file that contains *data*. Fail if any column is ignored."""
    warnings: list[str] = []
    text = io.TextIOWrapper(io.BytesIO(data), encoding, errors="surrogateescape", newline="")
    found = [
        pair for _, pair in read_rows(text, columns or Columns(), Dialect(**options), ImportReport(warnings.append))
    ]
    assert [text for text in warnings if text.startswith("ignored columns")] == []
    return found


def test_exported_ttl_is_rounded_up_to_whole_seconds() -> None:
    """In some locales, spreadsheets read 3.600 as 3600."""
    lines = "".join(csv_lines([KeyValuePair(b"k", b"v", 3.6)], delimiter=",", encoding="utf-8"))

    assert lines == "key,value,ttl,key_base64,value_base64\nk,v,4,,\n"


CSV = 'key,value,ttl\nada,1815,\n"grâce","a, b;\n\tc",5m\n'


@pytest.mark.parametrize(
    "text",
    [
        CSV,
        CSV.replace("\n", "\r\n").replace(";\r\n", ";\n"),
        CSV.replace("\n", "\r").replace(";\r", ";\n"),
        CSV.replace("value,", "value;").replace("key,", "key;").replace("ada,1815,", "ada;1815;").replace('",', '";'),
        "sep=;\r\nkey;value;ttl\r\nada;1815;\r\n" + 'grâce;"a, b;\n\tc";300\r\n',
        'Key, Value, TTL\nada, 1815,\ngrâce, "a, b;\n\tc", 300\n',
        "\n\nttl,value,key,,\n  \n,1815,ada,,\n,,,,\n300," + '"a, b;\n\tc",grâce,,',
        '\n \r\nkey;value;ttl\nada;1815;\ngrâce;"a, b;\n\tc";300\n',
        'key\tvalue\tttl\nada\t1815\ngrâce\t"a, b;\n\tc"\t1e2\n'.replace("1e2", "3e2"),
        '{"key":"ada","value":1815,"ttl":null,"mod_revision":7}\r\n\n{"ttl":300,"key":"grâce","value":"a, b;\\n\\tc"}',
        "key,value_base64,ttl\nada,MTgxNQ==,inf\n" + "grâce,YSwgYjsKCWM=,300\n",
    ],
)
def test_equivalent_files_give_same_rows(text: str) -> None:
    """Delimiters, line endings, blank lines, and the order and case of columns make no difference."""
    assert read(text.encode()) == [ADA, GRACE]


def test_columns_can_be_renamed_or_numbered() -> None:
    """Existing tables can be imported without editing their header."""
    prices = Columns("sku", "price")
    assert read(b"price;SKU\n1.50;a7\n", columns=prices) == [KeyValuePair(b"a7", b"1.50")]
    assert read(b'{"sku":7,"price":1.50}', columns=prices) == [KeyValuePair(b"7", b"1.50")]
    numbered = Columns("1", "2", "3", ttl_required=True)
    assert read(b"ada,1815,5m\ngrace,1906\n", columns=numbered, header=False) == [
        KeyValuePair(b"ada", b"1815", 300.0),
        KeyValuePair(b"grace", b"1906"),
    ]
    pairs = read(b"{a}|b", columns=Columns("1", "2", "3"), header=False, format="csv", delimiter="|")
    assert pairs == [KeyValuePair(b"{a}", b"b")]


@pytest.mark.parametrize(
    ("text", "line", "reason"),
    [
        ("name,year\nada,1815\n", 1, "expected a column 'key', got 'name', 'year'"),
        ("People\nname,year\n", 2, "expected a column 'key', got 'name', 'year'"),
        ("key,value,key\n", 1, "duplicate column 'key'"),
        ('key,value\nada,"18\n15"\n\n,1906\n', 5, "key is empty"),
        ("key,value\nada\n", 2, "expected 'value'"),
        ("key,value\nada,Hello, world\n", 2, "expected 2 cells, got 3"),
        ('key,value\nada,1815\ngrace,"1906\nalan,1912\n', 3, "invalid quoting"),
        ("key,value,ttl\nada,1815,0\n", 2, "column 'ttl' has the TTL '0': expected seconds"),
        ("key,value,ttl\nada,1815,soon\n", 2, "column 'ttl' has the TTL 'soon'"),
        ("key,value,ttl\nada,1815,nan\n", 2, "column 'ttl' has the TTL 'nan'"),
        ("key;value;ttl\nada;1815;3.600\n", 2, "column 'ttl' has the ambiguous TTL '3.600': write 3600 or 3.6"),
        ("key,value_base64\nada,???\n", 2, "value_base64 is not valid"),
        ("key,value,value_base64\nada,a,YQ==\n", 2, "expected either value or value_base64"),
        ('{"key":"ada","value":"1815"}\n{"key":"ada"}\n', 2, "expected 'value'"),
        ('{"key":{"year":1815},"value":"ada"}\n', 1, "key must be a string or a number"),
        ('{"key":"ada","value":"\\ud800"}\n', 1, "value has half of a surrogate pair"),
        ('[["ada","1815"]]\n', 1, "expected a JSON object"),
        ('{"key":"ada",\n"value":"1815",}\n', 2, "invalid JSON"),
        pytest.param("[" * 100_000, 1, "invalid JSON", id="nested"),
    ],
)
def test_bad_row_error_has_line_and_reason(text: str, line: int, reason: str) -> None:
    """The line number is the one on which the row starts."""
    with pytest.raises(BadRow) as caught:
        read(text.encode())

    assert caught.value.line == line
    assert str(caught.value).startswith(reason)


def test_wrong_encoding_is_rejected() -> None:
    """Windows-1252 text that is read as UTF-8 would otherwise be imported corrupted."""
    with pytest.raises(BadRow, match="--encoding") as caught:
        read(b"key,value\nada,1815\ngrace,caf\xe9\n")
    assert caught.value.line == 3
    with pytest.raises(BadRow, match="not UTF-16"):
        read("key,value\nada,1".encode("utf-16")[:-1], "utf-16")

    assert read(b"key,value\ngrace,caf\xe9\n", "windows-1252") == [KeyValuePair(b"grace", "café".encode())]


def test_each_ignored_column_is_reported_once() -> None:
    """An ignored column may be a misspelling of a known one."""
    warnings: list[str] = []
    for text in (
        "key,value,tll\nada,1815,x\ngrace,1906,y\n",
        "1,2,3,4,key,5,6,7,value\n" + "a,b,c,d,e,f,g,h,i\na,b,c,d,E,f,g,h,i\n",
        '{"key":"a","value":"b","c":{}}\n{"key":"b","value":"b","d":1,"c":2}\n',
    ):
        assert (
            len(list(read_rows(io.StringIO(text, newline=""), Columns(), Dialect(), ImportReport(warnings.append))))
            == 2
        )

    assert warnings == [
        "ignored columns: 'tll'",
        "ignored columns: '1', '2', '3', '4', '5' and 2 more",
        "ignored columns: 'c'",
        "ignored columns: 'd'",
    ]


class InfiniteStream(io.RawIOBase):
    """A stream that never ends."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self.given = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        chunk = next(self._chunks)
        buffer[: len(chunk)] = chunk
        self.given += len(chunk)
        return len(chunk)


@pytest.mark.slow
@pytest.mark.parametrize("quote", [b"", b'"'])
def test_endless_row_is_rejected(quote: bytes) -> None:
    """A missing closing quote would otherwise load the rest of the table into memory."""

    def chunks() -> Iterator[bytes]:
        yield b"key,value\nada," + quote
        while True:
            yield (b"x" * 4095 + b"\n") if quote else b"x" * 4096

    endless = InfiniteStream(chunks())
    table = io.TextIOWrapper(io.BufferedReader(endless), "utf-8", newline="")

    with pytest.raises(BadRow) as caught:
        list(read_rows(table, Columns(), Dialect(), ImportReport(print)))

    assert caught.value.line == 2
    assert endless.given < 2 * LINE_MAX
