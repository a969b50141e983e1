"""``huton import`` and ``huton export`` against a real agent."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from huton.cli import main
from huton.cli.client.http_client import HttpClient, KeyValuePair
from huton.errors import InvalidRequest, OutcomeUnknown
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.command import huton
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

BYTES = {b"\x00": bytes(range(256)), b"a\r\nb": "grüße\r\n".encode(), b'", ;\t': b"", b" ": b" ", b"=1+1": b"-7"}
"""Keys and values that spreadsheets and shells tend to alter."""


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """A single-node agent process."""
    (child,) = make_agents(["solo"], tmp_path_factory.mktemp("solo"))
    with stop_on_exit([child]):
        child.start()
        child.wait_ready(DEADLINE_S)
        yield child


def run_huton(agent: Agent, *arguments: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return huton(*arguments, stdin=stdin, environment={"HUTON_HTTP": str(agent.http)})


@pytest.mark.slow
@pytest.mark.parametrize("options", [["--format", "csv"], ["--format", "tsv"], ["--format", "jsonl"]])
def test_export_and_import_round_trip(options: list[str], agent: Agent) -> None:
    """Keys and values survive byte for byte, across several pages, and keep their TTLs."""
    many = {b"%05d" % number: b"%d" % number for number in range(2_500)}
    agent.client.set_many("old", [KeyValuePair(key, value) for key, value in {**many, **BYTES}.items()])
    agent.client.set("old", b"brief", b"1", ttl=2.0)
    agent.client.set("old", b"long", b"1", ttl=10_000.0)

    table = run_huton(agent, "export", "--bucket", "old", *options)
    done = run_huton(agent, "import", "--bucket", options[-1], "-", stdin=table.stdout)

    assert (table.stderr, done.stderr) == (b"", b"")
    assert done.stdout.endswith(b" rows were written\n")
    copy = {pair.key: pair for pair in agent.client.scan(options[-1])}
    copy.pop(b"brief", None)
    assert 9_000 < (copy.pop(b"long").ttl or 0) <= 10_000
    assert {key: pair.value for key, pair in copy.items()} == {**many, **BYTES}
    assert {pair.ttl for pair in copy.values()} == {None}
    wait_until(lambda: agent.client.get(options[-1], b"brief") is None)


@pytest.mark.slow
def test_bad_row_stops_import_after_writing_earlier_rows(agent: Agent, tmp_path: Path) -> None:
    """The reader or the agent rejects the row. The message gives its line and the number of rows written."""
    rows = [f"k{number:04},v" for number in range(1_500)]
    for bad, reason in ((",v", "key is empty"), ("x" * 8193 + ",v", "expected a key of 1 to 8192 bytes, got 8193")):
        table = tmp_path / "table.csv"
        table.write_text("\n".join(["key,value", *rows, bad, "last,v"]))
        bucket = f"bad {reason}"[:20]

        result = run_huton(agent, "import", "--bucket", bucket, str(table))

        assert (result.returncode, result.stdout) == (2, b"")
        assert result.stderr.decode() == f"Error: {table}, line 1502: {reason}; 1,500 rows were written\n"
        assert len(list(agent.client.scan(bucket))) == 1_500


def test_import_finds_a_rejected_row_with_few_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    batches: list[list[bytes]] = []

    def write(_: HttpClient, _bucket: str, pairs: list[KeyValuePair]) -> None:
        batches.append([pair.key for pair in pairs])
        if b"900" in batches[-1]:
            raise InvalidRequest("a duplicate")

    monkeypatch.setattr(HttpClient, "get", lambda *_: None)
    monkeypatch.setattr(HttpClient, "set_many", write)
    monkeypatch.setattr(
        HttpClient, "set", lambda it, name, key, value, ttl: write(it, name, [KeyValuePair(key, value)])
    )
    result = CliRunner().invoke(main, ["import", "-"], input="key,value\n" + "".join(f"{n},v\n" for n in range(1000)))

    assert "line 902: a duplicate; 900 rows were written" in result.stderr
    assert len(batches) <= 21


@pytest.mark.slow
def test_import_reports_unusable_input_or_agent(agent: Agent, tmp_path: Path) -> None:
    """Covers a missing file, a directory, empty input and an unreachable agent."""
    assert b"nowhere: No such file" in run_huton(agent, "import", "nowhere").stderr
    assert b"is a directory" in run_huton(agent, "import", str(tmp_path)).stderr
    assert run_huton(agent, "import", "-", stdin=b"").stdout == b"nothing was written\n"
    assert run_huton(agent, "import", "--address", "127.0.0.1:1", "-").returncode == 3


@pytest.mark.slow
def test_import_falls_back_to_single_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a rejected batch, the message counts the rows that were written one by one."""
    written: list[bytes] = []

    def refuse(*_: object) -> None:
        raise InvalidRequest("a row is invalid")

    def write(_: HttpClient, _bucket: str, key: bytes, _value: bytes, *, ttl: float | None = None) -> int:
        if key == b"lost":
            raise OutcomeUnknown(f"the answer was lost, ttl {ttl}")
        written.append(key)
        return 1

    monkeypatch.setattr(HttpClient, "get", lambda *_: None)
    monkeypatch.setattr(HttpClient, "set_many", refuse)
    monkeypatch.setattr(HttpClient, "set", write)
    result = CliRunner().invoke(main, ["import", "-"], input=b"key,value\na,1\nb,2\nlost,3\nc,4\n")

    assert written == [b"a", b"b"]
    assert result.exit_code == 4
    assert result.stderr.startswith("2 rows were written\nError: the answer was lost")
