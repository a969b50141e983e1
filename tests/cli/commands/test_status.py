"""``huton status``: member reachability, ``--wait`` and ``--data-dir``."""

from __future__ import annotations

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from huton._server.http.buckets import describe_indexes
from huton.cli import main
from huton.cli.client.closed_directory import DirectoryClient
from huton.cli.client.http_client import HttpClient
from huton.cli.commands.status import _print_indexes, _print_rollback
from huton.config import Config
from huton.core.kv.commands import SetMany
from huton.core.kv.index_commands import CreateIndex
from huton.core.kv.indexes.fields import NULL
from huton.core.kv.indexes.state import Definition, Field
from huton.errors import AdminRequestRefused, HutonError
from huton.sync import open_node
from tests.cli.readiness import wait_for_reason
from tests.core.kv.call_harness import CallHarness
from tests.support.agents import free_addresses, make_agents, stop_on_exit
from tests.support.command import huton
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time


@pytest.mark.slow
def test_status_wait_returns_when_cluster_is_ready(tmp_path: Path) -> None:
    """A script can start an agent, wait, and then write immediately."""
    (child,) = make_agents(["solo"], tmp_path)
    with stop_on_exit([child]):
        child.start()

        result = huton("status", "--wait", environment={"HUTON_HTTP": str(child.http)})

        assert result.returncode == 0, result.stderr
        assert b"leader     solo" in result.stdout
        assert b"joining" not in result.stdout
        assert child.client.set("0", b"k", b"v") > 0


@pytest.mark.slow
def test_status_wait_times_out_with_reason(tmp_path: Path) -> None:
    """It exits with code 3 and says whether the agent is unreachable or not bootstrapped."""
    (unreachable,) = free_addresses(1)
    lonely, _ = make_agents(["one", "two"], tmp_path)
    with stop_on_exit([lonely]):
        lonely.start()
        wait_until(lonely.client.status, ignoring=HutonError)
        wait_for_reason(unreachable, "cannot connect to ")
        wait_for_reason(lonely.http, "one is not in a cluster yet")
        assert b"\nstate      joining: waiting for " in huton("status", "--address", str(lonely.http)).stdout


@pytest.mark.slow
def test_status_shows_killed_member(tmp_path: Path) -> None:
    """The member is marked in the list, and ``--wait`` names it as the reason for its timeout."""
    one, two = make_agents(["one", "two"], tmp_path)
    with stop_on_exit([one, two]):
        one.start()
        two.start()
        one.wait_ready(DEADLINE_S)
        two.kill()

        def shown() -> bytes:
            return huton("status", environment={"HUTON_HTTP": str(one.http)}).stdout

        wait_until(lambda: shown().endswith(f"{two.peer}  does not answer\n".encode()), shown)
        wait_for_reason(one.http, "one cannot reach two\n")


EMPTY_STATUS = dict.fromkeys((
    "name", "role", "state", "term", "leader", "cluster_id", "commit_index", "applied_index", "oldest_release",
    "wrong_passwords", "wrong_tokens",
))  # fmt: skip


def test_status_marks_unreachable_members(monkeypatch: pytest.MonkeyPatch) -> None:
    member = {"address": "127.0.0.1:1", "incarnation": "", "leader": False, "part": "voter"}
    members = [
        {**member, "name": "a", "leader": True, "reachable": True},
        {**member, "name": "b", "reachable": False},
        {**member, "name": "c", "reachable": True},
    ]
    monkeypatch.setattr(HttpClient, "status", lambda _: {**EMPTY_STATUS, "members": members})

    lines = CliRunner().invoke(main, ["status"]).stdout.splitlines()

    assert [line[10:].strip() for line in lines[-3:]] == [
        "a  127.0.0.1:1  leader",
        "b  127.0.0.1:1  does not answer",
        "c  127.0.0.1:1",
    ]


@pytest.mark.parametrize(("has_directory", "advice"), [(False, "pass --expect 1"), (True, "pass expect=1")])
def test_advice_names_the_options_of_an_agent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_directory: bool, advice: str
) -> None:
    """A program's node, which ``--data-dir`` reaches, keeps the keywords of ``open``."""

    def refuse(*_: object, **__: object) -> None:
        raise AdminRequestRefused("pass expect=1")

    said = EMPTY_STATUS | {"state": "joining", "waiting_for": "a peer: pass expect=1"}
    for client in HttpClient, DirectoryClient:
        monkeypatch.setattr(client, "status", lambda _: said)
        monkeypatch.setattr(client, "add_member", refuse)
    options = ["--data-dir", str(tmp_path)] * has_directory

    assert advice in CliRunner().invoke(main, ["status", *options]).stdout
    assert advice in CliRunner().invoke(main, ["members", "add", "127.0.0.1:1", *options]).stderr


@pytest.mark.parametrize(
    ("leader", "reachable", "full", "shown", "hidden"),
    [
        ("a", "abc", ["a", "b"], "too many voters are full or down", "no quorum"),
        (None, "ad", [], "run huton recover", "space"),
        (None, "ab", [], "leader     -", "huton recover"),
    ],
)
def test_status_tells_full_disks_from_a_lost_quorum(monkeypatch, leader, reachable, full, shown, hidden) -> None:
    members = [
        {"name": name, "address": "", "leader": name == leader, "reachable": name in reachable, "part": part}
        for name, part in zip("abcd", ["voter", "voter", "voter", "learner"], strict=True)
    ]
    said = EMPTY_STATUS | {"leader": leader, "members": members, "full_members": full, "failures_tolerated": -1}
    said["autopilot"] = {"expect": 3, "ready": True, "decisions": []}
    monkeypatch.setattr(HttpClient, "status", lambda _: said)

    output = CliRunner().invoke(main, ["status"]).stdout

    assert shown in output
    assert hidden not in output


@pytest.mark.slow
def test_invalid_wait_timeout_is_rejected() -> None:
    """The timeout must be a positive duration."""
    for seconds in ("0", "-1", "nan", "soon"):
        assert huton("status", "--wait", "--timeout", seconds).returncode == 2, seconds


@pytest.mark.slow
def test_data_dir_option_reaches_embedded_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This works without client ports, and fails immediately if no node has the directory open."""
    monkeypatch.setitem(DirectoryClient.__init__.__kwdefaults__, "timeout", DEADLINE_S)
    path = str(tmp_path / "one")

    def said(*words: str) -> tuple[int, str]:
        result = CliRunner().invoke(main, [*words, "--data-dir", path])
        return result.exit_code, result.output

    with open_node(Config(name="one", data_dir=path, bind="127.0.0.1:0", expect=1, request_timeout=DEADLINE_S)) as node:
        node.wait_ready()
        node.bucket("0").set_many({f"k{number:03}": b"v" for number in range(40)})
        code, output = said("status", "--wait")
        assert (code, "leader     one\n" in output) == (0, True)
        assert said("get", "k007") == (0, "v")
        assert said("get", "none")[0] == 1
        assert said("scan", "k0", "--limit", "32", "--keys")[1].split() == [f"k{number:03}" for number in range(32)]
        assert len(said("scan")[1].split("\n")) == 41
        node.bucket("long").set_many({f"k{number:02}": bytes(1 << 20) for number in range(12)})
        node.bucket("long").set_many({f"l{number:02}": bytes(1 << 20) for number in range(12)})
        assert len(said("scan", "--keys", "--bucket", "long")[1].split()) == 24
        # The directory must contain no socket, which many copy tools cannot handle.
        shutil.copytree(path, tmp_path / "copy")
    code, output = said("status")
    assert (code, "name       one\n" in output, "no running node" in output) == (3, True, True)
    code, output = said("status", "--wait", "--timeout", "0.1")
    assert (code, f"no running node has {path} open" in output) == (3, True)


def test_the_rollback_line_says_what_is_possible_and_why(capsys: pytest.CaptureFixture[str]) -> None:
    for held_until in (86_400, None):
        _print_rollback({"oldest_release": "0.6.0", "data_version": 11, "held_until": held_until})

    assert capsys.readouterr().out.splitlines() == [
        "rollback   you can downgrade to huton 0.6.0 until 1970-01-02 00:00 UTC, or until you use a newer feature",
        "           after an upgrade or a restore, data version 11 rises by itself",
        "rollback   you can downgrade to huton 0.6.0 while the cluster has data version 11",
    ]


def test_a_build_shows_its_progress_and_no_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    harness, definition = CallHarness(), Definition((Field((b"\x1b[2J",), "text", True, NULL),), is_unique=False)
    for bucket in (b"other", b"\xff\n"):
        harness.apply(SetMany(bucket, tuple((b"%d" % number, b"{}") for number in range(1_000))))
        harness.apply(CreateIndex(bucket, definition))
    context = SimpleNamespace(backend=SimpleNamespace(state=lambda: harness.state))
    request = SimpleNamespace(permissions=SimpleNamespace(buckets={b"\xff\n"}))

    _print_indexes(describe_indexes(context, request))

    assert capsys.readouterr().out == "indexes    \\xff\\x0a (\\x1b[2J): building, 256 of 1,000 keys\n"
