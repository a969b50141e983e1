"""The command line reads every key that it prints."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from click.testing import CliRunner, Result
from hypothesis import given, settings
from hypothesis import strategies as st

import huton
from huton._util.tuples import pack
from huton.cli import main
from huton.cli.commands import watch
from huton.cli.key_text import KeyText
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

KEY_TYPE = tuple[str, int, bytes, bool, UUID]
KEYS = [(text, -7, b"\0\xff", True, UUID(int=1)) for text in ("a", "a\0b", 'é\t"\n,')]


@settings(derandomize=True, deadline=None)
@given(st.lists(st.binary(max_size=2) | st.sampled_from([b"\\", b"\\x00", b"x5c", "é\u202e".encode()])).map(b"".join))
def test_a_printed_key_is_read_back(key: bytes) -> None:
    assert KeyText(is_escaped=True).parse(KeyText().format(key)) == key


@settings(derandomize=True, deadline=None)
@given(st.lists(st.text() | st.binary() | st.integers() | st.booleans() | st.uuids()).map(pack))
def test_a_printed_tuple_is_read_back(key: bytes) -> None:
    assert KeyText(True).parse(KeyText(True).format(key)) == key


@pytest.mark.parametrize("text", [r"C:\x64", r"a\x00b", r"C:\dir\x00", "a\\", r"\\x00", "é"])
def test_backslashes_are_literal_by_default(text: str) -> None:
    assert KeyText(False).parse(text) == text.encode()


@pytest.mark.parametrize(
    "text", ["a", "7", "[1.5]", "[null]", "[[1]]", '[{"bytes": "x"}]', '[{"uuid": 1}]', r'["\ud800"]', "[" * 9999]
)
def test_anything_but_an_array_of_parts_is_refused(text: str) -> None:
    with pytest.raises(huton.InvalidRequest, match="expected the key as a JSON array"):
        KeyText(True).parse(text)


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    (child,) = make_agents(["solo"], tmp_path_factory.mktemp("solo"))
    with stop_on_exit([child]):
        child.start()
        child.wait_ready(DEADLINE_S)
        yield child


@pytest.fixture
def bucket(agent: Agent) -> Iterator[Any]:
    with huton.sync.connect(agent.peer, request_timeout=DEADLINE_S) as node:
        bucket = node.bucket("b", key_type=KEY_TYPE)
        bucket.clear()
        bucket.set_many({key: b"%d" % number for number, key in enumerate(KEYS)})
        yield bucket


def run(agent: Agent, *arguments: object) -> Result:
    return CliRunner().invoke(main, [*map(str, arguments), "--bucket", "b"], env={"HUTON_HTTP": str(agent.http)})


@pytest.mark.parametrize("options", [("--escaped-keys",), ("--tuple-keys",)], ids=["escaped", "tuples"])
def test_each_command_takes_the_keys_that_scan_prints(agent: Agent, bucket: Any, options: tuple[str]) -> None:
    printed = run(agent, "scan", "--keys", *options).stdout.splitlines()

    for number, (text, key) in enumerate(zip(printed, KEYS, strict=True)):
        assert run(agent, "get", text, *options).stdout == str(number)
        assert run(agent, "scan", text, *options).stdout == f"{text}\t{number}\n"
        assert run(agent, "stat", text, *options).exit_code == 0
        run(agent, "set", text, "new", *options)
        assert bucket[key] == b"new"
        run(agent, "delete", text, *options)
        assert key not in bucket


@pytest.mark.usefixtures("bucket")
@pytest.mark.parametrize("command", [("scan",), ("watch", "--prefix")], ids=["scan", "watch"])
def test_a_prefix_matches_whole_parts(agent: Agent, command: tuple[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "_is_stdout_closed", lambda: True)

    (line,) = run(agent, *command, '["a"]', "--tuple-keys", "--json").stdout.splitlines()

    assert json.loads(line)["key"] == ["a", -7, {"bytes": "00ff"}, True, {"uuid": str(UUID(int=1))}]


@pytest.mark.usefixtures("bucket")
def test_an_escape_is_literal_without_the_option(agent: Agent) -> None:
    run(agent, "set", r"a\x00b", "literal")
    run(agent, "set", r"c\x00d", "byte", "--escaped-keys")

    assert run(agent, "scan", "a").stdout == "a\\x5cx00b\tliteral\n"
    assert "pass --escaped-keys" in run(agent, "get", r"c\x00d").stderr


@pytest.mark.usefixtures("bucket")
def test_a_key_that_is_no_tuple_is_an_error(agent: Agent) -> None:
    run(agent, "set", "plain", "1")

    result = run(agent, "scan", "--tuple-keys")

    assert result.exit_code == 2
    assert "the key 'plain' is not a tuple" in result.stderr


@pytest.mark.parametrize("options", [(), ("--tuple-keys",)], ids=["plain", "tuples"])
@pytest.mark.parametrize("format", ["csv", "tsv", "jsonl"])
def test_an_import_restores_an_export(
    agent: Agent, bucket: Any, tmp_path: Path, format: str, options: tuple[str]
) -> None:
    with huton.sync.connect(agent.peer, request_timeout=DEADLINE_S) as node:
        raw, short = node.bucket("b"), node.bucket("b", key_type=tuple[str, int])
        short.set_many({(text, number): b"" for text in ("", " a ") for number in (0, 9, 10, 13, 32, 34, 44)})
        short.as_dict(("fields", 1))["name"] = b"Ada"
        before = [(entry.key, entry.length or entry.value) for entry in raw.scan()]
        (tmp_path / "table").write_bytes(run(agent, "export", "--format", format, *options).stdout_bytes)
        bucket.clear()

        result = run(agent, "import", tmp_path / "table", *options)

        assert [(entry.key, entry.length or entry.value) for entry in raw.scan()] == before, result.stderr


def test_an_import_takes_json_arrays_and_names_a_bad_line(agent: Agent, bucket: Any, tmp_path: Path) -> None:
    bucket.clear()
    (tmp_path / "rows.jsonl").write_text('{"key": ["a", 7], "value": "1"}\n{"key": "b", "value": "2"}\n')

    result = run(agent, "import", tmp_path / "rows.jsonl", "--tuple-keys")

    assert "line 2: expected the key as a JSON array" in result.stderr
    assert run(agent, "scan", "--tuple-keys").stdout == '["a", 7]\t1\n'
