"""The commands of the CLI on buckets that hold collections."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from click.testing import CliRunner, Result

from huton._api.codecs import make_coder
from huton.cli import main
from huton.cli.tables.element_rows import read_element_rows
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.mixed_bucket import dump, fill
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

HEADER = "key,value,type,member,score\n"


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """A single-node agent process whose bucket 0 holds every type."""
    (child,) = make_agents(["solo"], tmp_path_factory.mktemp("solo"))
    with stop_on_exit([child]):
        child.start()
        child.wait_ready(DEADLINE_S)
        fill(connect(child, 0))
        yield child


def connect(agent: Agent, db: int) -> Any:
    return redis.Redis(agent.resp.host, agent.resp.port, db, socket_timeout=DEADLINE_S)


def run(agent: Agent, *arguments: object) -> Result:
    return CliRunner().invoke(main, list(map(str, arguments)), env={"HUTON_HTTP": str(agent.http)})


def import_text(agent: Agent, directory: Path, text: str, *options: str) -> Result:
    connect(agent, 9).flushdb()
    (directory / "table").write_text(text)
    return run(agent, "import", "--bucket", 9, directory / "table", *options)


@pytest.mark.slow
@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_stat_shows_a_patch(agent: Agent, codec: str) -> None:
    def stat(data: bytes, *options: str) -> str:
        connect(agent, 9).set("typed", data)
        return run(agent, "stat", "--bucket", 9, "typed", *options).output

    plain, patched = (make_coder(name, dict[str, Any]).encode({"a": (1,)}) for name in (f"plain-{codec}", codec))

    assert ("patch" in stat(plain), "patch     yes" in stat(patched)) == (False, True)
    assert json.loads(stat(patched, "--json"))["has_patch"]
    assert json.loads(stat(patched, "--patch")) == ["items", [["a", ["replace", ["tuple", [1]]]]]]
    assert stat(plain, "--patch") == "null\n"
    assert "damaged" in stat(b"1\t\r\r\t" + b" " * 16, "--patch")


@pytest.mark.slow
def test_get_stat_scan_and_measure(agent: Agent) -> None:
    result = run(agent, "get", "hash")
    assert (result.exit_code, result.stdout, "holds a hash" in result.stderr) == (2, "", True)
    assert run(agent, "get", "zset", "--elements").stdout.splitlines()[:3] == ["\t-inf", "\\xff\\x00\t0.1", "=1+1\t3"]
    assert [run(agent, "get", key, "--elements").exit_code for key in ("a", "none")] == [2, 1]
    assert run(agent, "stat", "set").stdout.startswith("type      set\nelements  4\n")
    assert json.loads(run(agent, "stat", "list", "--json").stdout)["length"] == 4
    assert "value" not in json.loads(run(agent, "get", "list", "--json").stdout)
    assert run(agent, "scan", "--limit", 2).stdout == "a\t1\nhash\t<hash, 4 elements>\n"
    measured = json.loads(run(agent, "buckets", "--measure", "--json").stdout.splitlines()[0])["size"]
    agent.client.set_size_limit("0", 10**6)
    assert agent.client.usage("0")["size"] == measured


@pytest.mark.parametrize(("db", "format"), [(1, "csv"), (2, "tsv"), (3, "jsonl")])
def test_export_and_import_round_trip(agent: Agent, tmp_path: Path, db: int, format: str) -> None:
    """The import replaces what the keys held, so a second import changes nothing."""
    source, target = connect(agent, 8), connect(agent, db)
    source.flushdb()
    fill(source)
    source.rpush("long", *range(1_200))
    source.xgroup_create("stream:new", "group", mkstream=True)
    target.set("set", "a string", ex=500)
    table = tmp_path / "table"
    table.write_bytes(run(agent, "export", "--bucket", 8, "--format", format).stdout_bytes)
    for _ in range(2):
        result = run(agent, "import", "--bucket", db, table)
        assert (result.exit_code, result.stderr) == (0, "")
        assert dump(target) == dump(source)
    assert [target.xadd(key, {"a": "b"}, id=id) for key, id in [("stream", "5-*"), ("stream:empty", "7-*")]] == [
        b"5-1",
        b"7-8",
    ]


def test_export_warns_of_the_consumer_groups_that_it_leaves_out(agent: Agent) -> None:
    source = connect(agent, 12)
    for key in ("jobs", "log"):
        source.xadd(key, {"a": "b"}, id="1-1")
    source.xgroup_create("jobs", "workers")

    result = run(agent, "export", "--bucket", 12)

    assert (result.exit_code, result.stdout.count("1-1")) == (1, 2)
    assert "the key 'jobs' has consumer groups" in result.stderr
    assert "the export of 1 key is incomplete" in result.stderr
    assert run(agent, "get", "jobs", "--elements", "--bucket", 12).stderr == ""


def test_the_rows_of_a_collection_need_not_be_adjacent(agent: Agent, tmp_path: Path) -> None:
    result = import_text(agent, tmp_path, "Key,Value,Type,Member\ns,,Set,a\nl,x,list,1\nk,v\ns,,set\nl,y,list,5\n")
    assert (result.exit_code, result.stderr) == (0, "")
    assert {key: value[1] for key, value in dump(connect(agent, 9)).items()} == {
        b"s": {b"a", b""},
        b"l": [b"x", b"y"],
        b"k": b"v",
    }


def test_keep_last_stores_the_last_row_of_a_key_or_member(agent: Agent, tmp_path: Path) -> None:
    rows = "h,1,hash,f\nh,2,hash,f\ns,,set,a\ns,text\nl,x,list\nl,text\nl,y,list\n"

    assert import_text(agent, tmp_path, HEADER + rows, "--keep-last").exit_code == 0

    client = connect(agent, 9)
    assert client.hgetall("h") == {b"f": b"2"}
    assert client.get("s") == b"text"
    assert client.lrange("l", 0, -1) == [b"y"]


@pytest.mark.parametrize("text", ["key,value,type\nk,v,list\n", "key,value,type,member\nk,v,gold,yes\n"])
def test_other_columns_named_type_stay_ignored(agent: Agent, tmp_path: Path, text: str) -> None:
    assert "ignored columns: 'type'" in import_text(agent, tmp_path, text).stderr
    assert connect(agent, 9).get("k") == b"v"


@pytest.mark.parametrize(
    ("row", "message"),
    [
        ('z,,zset,a,"1,5"', "the score is '1,5'"),
        ("z,,zset,a,nan", "the score is 'nan'"),
        ("z,,zset,a,1e999", "the score is '1e999'"),
        ("s,v,,,", "duplicate key 's'"),
        ("z,v,list,first,", "expected an index"),
        ("z,v,set,a,", "a set has no value"),
        ("z,v,hash,a,1", "a hash has no score"),
        ("z,[],stream,*,", "expected the id"),
        ("z,{,stream,1-1,", "JSON such as"),
        ('z,"[{""name"":""f"",""value"":""v""}]",stream,0-0,', "must be greater than 0-0"),
    ],
)
def test_bad_elements_are_refused(agent: Agent, tmp_path: Path, row: str, message: str) -> None:
    result = import_text(agent, tmp_path, f"{HEADER}s,,set,a,\n{row}\n")
    assert (result.exit_code, "line 3: " in result.stderr, message in result.stderr) == (2, True, True), result.stderr
    assert connect(agent, 9).keys() == [b"s"]


def test_the_ids_of_a_stream_must_rise(agent: Agent, tmp_path: Path) -> None:
    rows = [f'z,"[{{""name"":""f"",""value"":""v""}}]",stream,{id},\n' for id in ("1-10", "1-9")]

    result = import_text(agent, tmp_path, HEADER + "".join(rows))

    assert (result.exit_code, "line 3: expected an id above 1-10" in result.stderr) == (2, True), result.stderr


@pytest.mark.slow
def test_a_change_between_pages_is_reported(agent: Agent) -> None:
    client, warnings = connect(agent, 7), []
    client.rpush("list", *range(1_001))
    rows = read_element_rows(agent.client, "7", b"list", warnings.append)
    next(rows)
    client.lpop("list")
    assert (len(list(rows)), len(warnings)) == (999, 1)


@pytest.mark.slow
def test_an_export_of_strings_has_no_columns_for_collections(agent: Agent) -> None:
    client = connect(agent, 14)
    client.hset("hash", "field", "value")
    client.set("text", "value")
    exported = run(agent, "export", "--bucket", 14, "text").stdout
    assert exported == "key,value,ttl,key_base64,value_base64\ntext,value,,,\n"
