"""``huton import`` reads ordinary files correctly or names the ambiguity, and ``huton export`` writes no formulas."""

from __future__ import annotations

import csv
import gzip
import io
import json
import re
from collections.abc import Callable
from typing import Any

import attrs
import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from huton.cli import main
from huton.cli.client.http_client import HttpClient, KeyValuePair
from huton.cli.tables import json_reader
from huton.cli.tables.table_reader import read_rows
from huton.cli.tables.table_records import Columns, Dialect, ImportReport
from huton.cli.tables.table_writer import csv_lines


@attrs.frozen
class Outcome:
    """The exit code, output and stored data of an import."""

    code: int
    stdout: str
    stderr: str
    values: dict[bytes, bytes]
    ttls: dict[bytes, float]


Run = Callable[..., Outcome]


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Run:
    """Import data from standard input into a list instead of an agent."""
    pairs: list[KeyValuePair] = []
    monkeypatch.setattr(HttpClient, "get", lambda *_: None)
    monkeypatch.setattr(HttpClient, "set_many", lambda _client, _bucket, rows: pairs.extend(rows))
    monkeypatch.setattr(
        HttpClient, "set", lambda _client, _bucket, key, value, ttl: pairs.append(KeyValuePair(key, value, ttl))
    )

    def invoke(data: str | bytes, *options: str) -> Outcome:
        pairs.clear()
        result = CliRunner().invoke(main, ["import", "-", *options], input=data, catch_exceptions=False)
        values = {pair.key: pair.value for pair in pairs}
        ttls = {pair.key: pair.ttl for pair in pairs if pair.ttl}
        return Outcome(result.exit_code, result.stdout, result.stderr, values, ttls)

    return invoke


AB = {b"a": b"1", b"b": b"2"}
UNBALANCED_QUOTES = 'key\tvalue\na\t"Rolling\nb\ttwo\nd\tscreen of 12"\n'


@pytest.mark.parametrize(
    ("data", "options", "values"),
    [
        ("a;1\r\nb;2\r\n", "--no-header", AB),
        ("a\t1\nb\t2", "--no-header", AB),
        ("a|1\nb|2", "--no-header", AB),
        ("a;4,50\nb;2\n", "--no-header", {b"a": b"4,50", b"b": b"2"}),
        ('a,"x;y"\nb,"x;\n;y"\n', "--no-header", {b"a": b"x;y", b"b": b"x;\n;y"}),
        ("Kaffee;4,50\n", "--no-header --delimiter ;", {b"Kaffee": b"4,50"}),
        ('key\tvalue\na\t"Rolling" Stones\nb\t"x"\n', "", {b"a": b'"Rolling" Stones', b"b": b'"x"'}),
        ('key\tvalue\na\t"open\nb\t2\n', "", {b"a": b'"open', b"b": b"2"}),
        ('key\tvalue\na\t12"\n', "", {b"a": b'12"'}),
        ('"key"\t"value"\n"a"\t"1"\n"b"\t2\n', "", AB),
        (UNBALANCED_QUOTES, "--quoting none", {b"a": b'"Rolling', b"b": b"two", b"d": b'screen of 12"'}),
        (UNBALANCED_QUOTES, "--quoting csv", {b"a": b"Rolling\nb\ttwo\nd\tscreen of 12"}),
        ('key,value\na,"1"\n', "--quoting none", {b"a": b'"1"'}),
        # The format that earlier releases export.
        (
            'key\tvalue\tttl\tkey_base64\tvalue_base64\n=a\t"""x"""\t\t\t\n b\t"1\nc\t2"\t\t\t\n',
            "",
            {b"=a": b'"x"', b" b": b"1\nc\t2"},
        ),
        (gzip.compress(b"key,value\na,1\n", mtime=0) + gzip.compress(b"b,2\n", mtime=0), "", AB),
        (gzip.compress("key,value\na,1\nb,2\n".encode("utf-16"), mtime=0), "--encoding utf-16", AB),
        ("\ufeffa,1\nb,2\n".encode("utf-16-le"), "--no-header --encoding utf-16-le", AB),
        ("\ufeffa,1\r\nb,2\r\n", "--no-header", AB),
        ("\ufeff\r\n" + '{"a": 1, "b": 2}', "", AB),
        ("\ufeffü,1\n", "--no-header --encoding windows-1252", {"ü".encode(): b"1"}),
        ("key,value,ttl,key_base64,value_base64\na,\0,,,\n", "", {b"a": b"\0"}),
        ('[{"key": "a", "value": 1},\n {"key": "b", "value": "2"}]', "", AB),
        ('{\n  "key": "a",\n  "value": 1\n}\n{\n  "key": "b",\n  "value": 2\n}\n', "", AB),
        ('{"a": 1,\r\n "b": "2"}', "", AB),
        ('{"key": "a", "value": "1"}', "", {b"a": b"1"}),
        ('{"key": "a", "value": "1"}', "--format json", {b"key": b"a", b"value": b"1"}),
        ('{"a": null, "b": true}', "--json-values", {b"a": b"null", b"b": b"true"}),
        ('{"a": "x", "b": 2}', "--json-values", {b"a": b'"x"', b"b": b"2"}),
        ('{"key":"a","value":{"n": [1.10, 1e400, "\\u00fc"]}}', "", {b"a": '{"n":[1.10,1e400,"ü"]}'.encode()}),
        ('[{"id": 7, "ttl": 60}]', "--key-field id --whole-record", {b"7": b'{"id":7,"ttl":60}'}),
        ("id;name\n7;Ada\n", "--key-column id --whole-record", {b"7": b'{"id":"7","name":"Ada"}'}),
        ("{user1}:a,1\n{user1}:b,2\n", "--no-header", {b"{user1}:a": b"1", b"{user1}:b": b"2"}),
        (",key,value,\n0,a,1,\n1,b,2,\n", "", AB),
        ("key,value\na,0\nb,2\na,1\n", "--keep-last", AB),
        ('{"a":0,"b":2,"a":1}', "--keep-last", AB),
        ("[]", "", {}),
        ("{}", "", {}),
    ],
)
def test_unambiguous_files_import_without_a_warning(
    run: Run, data: str | bytes, options: str, values: dict[bytes, bytes]
) -> None:
    outcome = run(data, *options.split())

    assert (outcome.code, outcome.stderr, outcome.values, outcome.ttls) == (0, "", values, {})


@pytest.mark.parametrize(
    ("data", "options", "message"),
    [
        ("Kaffee;4,50\r\nTee;3,20\r\n", "--no-header", "--delimiter"),
        ("Prices, 2024\na;1\n", "--no-header", "--delimiter"),
        ("a,1\nb,2\n".encode("utf-16-le"), "--no-header", "--encoding"),
        (UNBALANCED_QUOTES, "", "--quoting"),
        ('key|value\na|"1"\n', "", "--quoting"),
        ('a\t"1"\n', "--no-header", "--quoting"),
        ("key\tvalue\tttl\na\t1\t3.600\n", "", "3600 or 3.6"),
        ('key,value,ttl\na,1,"3,600"\n', "", "3600 or 3.6"),
        ("key,value,ttl\na,1,1.500s\n", "", "1500 or 1.5"),
        ('{"key":"a","value":"1","ttl":"3.600"}', "", "3600 or 3.6"),
        ("key;value;ttl\na;1;2.592.000\n", "", "thousands separators"),
        ('{"a": null}', "", "'a' is null: remove it, or pass --json-values"),
        ('{"a": null}', "--format json", "--json-values"),
        ('{"a": {"b": 1, "b": 2}}', "", "the name 'b' twice"),
        ('{"key":"a","value":1,"key":"b"}', "", "the name 'key' twice"),
        ('{"Key":"a","Value":"1"}', "", "--key-field"),
        ('{"key":"a","value":"1","b":2}', "", "--format jsonl"),
        ("a,1\nkey,value\nz,2\n", "", "line 1: the line looks like a row, but the header is on line 2"),
        ("key,value\nkey,value\n", "", "repeats the header"),
        ("key,value\nValue,Key\n", "", "repeats the header"),
        ('key,value\n\ufeff"key",value\n', "", "repeats the header"),
        ("key,value,ttl\nkey,value\n", "", "repeats the header"),
        ("a,1\nkey,value,ttl\n", "", "looks like a row"),
        ("#a,,,,\nkey,value,ttl,key_base64,value_base64\n", "", "looks like a row"),
        ("key,value,\na,1,50\n", "", "line 2: the row has a cell in a column without a name"),
        (",id\nx,1\n", "--key-column id --whole-record", "without a name"),
        ("#May,June\na;4,50\n", "--no-header", "--delimiter"),
        ("a,1\n", "--no-header --key-column 2", "both key and value"),
        ("[true,false]", "--no-header", "JSON object"),
        ("a,1,note\n", "--no-header", "--no-ttl"),
        ("key,value\na,1\n", "--ttl-column expires", "column 'expires'"),
        ("a,1\n", "--no-header --ttl-column 3", "column '3'"),
        ("a,1\n", "--no-header --value-column 3", "column '3'"),
        ('{"key":"a","value":1}\n{"key":"b","value":2}\n', "--ttl-field expires", "'expires'"),
        ('{"id":1}\n{"id":2}\n', "", "expected 'key'"),
        ('// users\n{"key":"a","value":1}', "", "comment"),
        ('{"a":1,"b":2}', "--key-field id", "expected 'id'"),
        ('{"data": [{"key":"a","value":1}]}', "", "'data' is an array of objects"),
        ('{"key":"a","value":[NaN]}', "", "NaN"),
        ('{"a":1,\n"b":2', "", "line 2: invalid JSON"),
        ("key,value_base64\na,ü\n", "", "valid base64"),
        (gzip.compress(b"key,value\na,123456\n", mtime=0)[:-12], "", "truncated"),
    ],
)
def test_ambiguous_and_invalid_files_are_refused(run: Run, data: str | bytes, options: str, message: str) -> None:
    outcome = run(data, *options.split())

    assert (outcome.code, outcome.values) == (2, {})
    assert message in outcome.stderr


@pytest.mark.parametrize(
    ("data", "options", "values", "warning"),
    [
        ('Report "Q1, 2024\n\n# by Ada; v2\nkey;value\na;1\nb;2\n', "", AB, "skipped 3 lines"),
        ("# columns,key,value\nkey,value\na,1\nb,2\n", "", AB, "skipped 1 line"),
        ("#,key,value\n1,a,1\n2,b,2\n", "", AB, "ignored columns: '#'"),
        ('key\tvalue\na\t"1\t2"\n', "", {b"a": b"1\t2"}, "--quoting"),
        ("key,value\na,1\n", "--no-header", {b"a": b"1", b"key": b"value"}, "looks like a header"),
        ("key,value\na,1\nTotal,1\n", "", {b"a": b"1", b"Total": b"1"}, "total"),
        ("Prices,\nkey,value\na,1\nb,2\n", "", AB, "skipped 1 line"),
        ('{"key":"a","value":"1","b":2}', "--format jsonl", {b"a": b"1"}, "ignored columns: 'b'"),
        ("[Prices 2024]\nkey,value\na,1\nb,2\n", "", AB, "skipped 1 line"),
        ("a, 1\n", "--no-header", {b"a": b" 1"}, "spaces"),
        ("a,x,1\nb,x,2\n", "--no-header --value-column 3", AB, "ignored columns: '2'"),
        ("1,x,a\n2,x,b\n", "--no-header --key-column 3 --value-column 1", AB, "ignored columns: '2'"),
        ("a,1,5\nb,2,x\n", "--no-header --no-ttl", AB, "ignored columns: '3'"),
        ("key,x,ttl\na,x,1\nb,x,2\n", "--value-column TTL", AB, "ignored columns: 'x'"),
    ],
)
def test_doubtful_files_import_with_a_warning(
    run: Run, data: str, options: str, values: dict[bytes, bytes], warning: str
) -> None:
    outcome = run(data, *options.split())

    assert (outcome.code, outcome.values, outcome.ttls) == (0, values, {})
    assert warning in outcome.stderr


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "windows-1251"])
@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("привет,мир\n", "--no-header"),
        ("привет\nжизнь\n", "--no-header --whole-record"),
        ("Цены\nkey,value\na,1\n", ""),
        ("ключ,value\na,1\n", "--key-column ключ"),
        ('{"key": "a",\n"value": "1", "note": "мир"}', ""),
    ],
)
def test_a_file_that_is_not_utf_8_needs_its_encoding(run: Run, text: str, options: str, encoding: str) -> None:
    """Cyrillic text in UTF-16 is valid UTF-8, and has few NULs."""
    outcome = run(text.encode(encoding), *options.split())

    assert (outcome.code, outcome.values) == (2, {})
    assert re.search(r"standard input, line \d: the file is not UTF-8.*--encoding", outcome.stderr)
    assert run(text.encode(encoding), *options.split(), "--encoding", encoding) == run(text, *options.split())


def test_utf_16_that_was_appended_to_utf_8_is_refused(run: Run) -> None:
    """Windows PowerShell's ``>>`` writes such files."""
    outcome = run(b"key,value\na,1\n" + "b,2".encode("utf-16-le"))

    assert outcome.code == 2
    assert "line 3: the file is not UTF-8" in outcome.stderr


def test_third_column_is_read_as_ttl_only_on_request(run: Run) -> None:
    implicit = run("a,1,0.500\n", "--no-header")
    explicit = run("a,1,0.500\n", "--no-header", "--ttl-column", "3")

    assert (implicit.code, implicit.values) == (2, {})
    assert "--ttl-column 3" in implicit.stderr
    assert (explicit.ttls, explicit.stderr) == ({b"a": 0.5}, "")


def test_a_named_ttl_field_may_be_absent_from_some_records(run: Run) -> None:
    outcome = run('[{"key":"a","value":1},{"key":"b","value":2,"t":3.600}]', "--ttl-field", "t")

    assert (outcome.values, outcome.ttls) == (AB, {b"b": 3.6})


@pytest.mark.parametrize("options", [[], ["--dry-run"]])
@pytest.mark.parametrize("data", ["key,value\na,1\nb,2\na,3\n", '{\n"a":1,\n"b":2,\n"a":3}'])
def test_a_repeated_key_ends_the_import_before_it_overwrites(run: Run, data: str, options: list[str]) -> None:
    outcome = run(data, *options)

    assert (outcome.code, outcome.values) == (2, {} if options else AB)
    assert re.search("line 4: duplicate key 'a', which is also on line 2.*--keep-last", outcome.stderr)


@pytest.mark.slow
def test_a_large_mapping_may_contain_the_key_named_key(run: Run) -> None:
    mapping = {"key": "k", "value": "v"} | {str(number): "" for number in range(json_reader.FIELDS_MAX)}

    assert len(run(json.dumps(mapping)).values) == len(mapping)


def test_a_dry_run_shows_the_first_rows_and_checks_all(run: Run) -> None:
    data = "key;value;ttl\n" + "".join(f"k{number};a\u202eb;5m\n" for number in range(25))

    outcome = run(data, "--dry-run")

    assert (outcome.code, outcome.values) == (0, {})
    assert all(text in outcome.stdout for text in ("';'", "'k9'", r"'a\u202eb'", "300 s", "25 rows"))
    assert "'k10'" not in outcome.stdout
    assert "line 27" in run(data + ";x\n", "--dry-run").stderr


class ShortReads(io.StringIO):
    """Returns three characters at a time, so that every kind of token is split between two reads."""

    def read(self, _size: int | None = -1, /) -> str:
        return super().read(3)


documents = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(max_size=9),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=6,
)


@pytest.mark.slow
@given(st.dictionaries(st.text(min_size=1, max_size=5), documents, max_size=4))
def test_json_values_survive_any_chunking(mapping: dict[str, Any]) -> None:
    table = ShortReads(json.dumps(mapping, indent=1))

    rows = read_rows(table, Columns(json_values=True), Dialect("json"), ImportReport(pytest.fail))

    assert {pair.key.decode(): json.loads(pair.value) for _, pair in rows} == mapping


FORMULAS = [b"=1+1", b"@SUM(1)", b"+A1", b"-1+1", b"\t=1", b"\r=1", b" =1", "\uff1d1".encode(), b"a;=1+1", b"\xf8\x00"]
FORMULAS += [b"a\n=1+1", b"a\r@b", b"a\r\n -1+1", b'a\n"=1']
PLAIN = [b"a\nb=c", b"-7", b"+1.5", b"-1e9", b"a=b", b"a@b.c", b"[1,-2]"]


@pytest.mark.parametrize("delimiter", [",", "\t"])
def test_an_export_has_no_formulas_and_imports_exactly(run: Run, delimiter: str) -> None:
    text = "".join(
        csv_lines([KeyValuePair(cell, cell) for cell in FORMULAS + PLAIN], delimiter=delimiter, encoding="utf-8")
    )

    _, *rows = csv.reader(io.StringIO(text), delimiter=delimiter)
    assert [row[:2] for row in rows] == [["", ""]] * len(FORMULAS) + [[cell.decode()] * 2 for cell in PLAIN]
    assert not [cell for row in rows for cell in row[3:] if cell.startswith("+")]
    assert run(text).values == {cell: cell for cell in FORMULAS + PLAIN}


def test_a_raw_export_keeps_formulas(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HttpClient, "get", lambda *_: None)
    monkeypatch.setattr(HttpClient, "may_have_collections", lambda *_: False)
    monkeypatch.setattr(HttpClient, "scan", lambda *_, **__: [KeyValuePair(b"a", b"=1+1")])

    assert CliRunner().invoke(main, ["export"]).stdout.endswith("\na,,,,PTErMQ==\n")
    assert CliRunner().invoke(main, ["export", "--raw"]).stdout.endswith("\na,=1+1,,,\n")
