"""The first index ends the way back to the last release, whose programs then keep working or fail without harm."""

import json
import os
import shutil
import signal
import subprocess
from dataclasses import dataclass

import pytest

import huton.sync
from huton.core.kv.indexes.state import INDEXES_SINCE
from tests.support.agents import make_agents, stop_on_exit
from tests.support.releases import AGENT, LAST_DATA_VERSION, released_python
from tests.support.shared_nodes import open_directory, owner_pid
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.cluster.upgrades import check_logs, data_version, replace, start

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@dataclass
class Booking:
    """A value with one indexed field."""

    code: str


BY_CODE = huton.Index(Booking, "code", unique=True)

PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}

PROGRAM = f"""
import json, sys, huton.sync

where, timeouts = json.loads(sys.argv[1]), dict(timeout={DEADLINE_S}, request_timeout={DEADLINE_S})
with huton.sync.connect(where, **timeouts) if isinstance(where, str) else huton.sync.open(**where, **timeouts) as node:
    bookings = node.bucket("bookings", codec="json")
    for line in sys.stdin:
        key, code = line.split()
        try:
            bookings.set(key, dict(code=code))
            print(*{{bookings.get(key)["code"] for _ in range(100)}}, flush=True)  # Enough for direct reads to begin.
        except huton.HutonError as error:
            print(type(error).__name__, flush=True)
"""
"""Stores a booking for each line of input, and prints the code that it reads back, or the error."""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return released_python(tmp_path_factory.mktemp("released"))


def run(python, where, lines=""):
    command = [*python, "-c", PROGRAM, json.dumps(where, default=str)]
    return subprocess.run(command, input=lines, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


def codes(node):
    return [entry.value.code for entry in node.bucket("bookings", type=Booking).find(BY_CODE)]


def create_index(node):
    node.bucket("bookings", type=Booking).create_index(BY_CODE)
    return True


def connect(agent):
    return huton.sync.connect(str(agent.peer), timeout=DEADLINE_S, request_timeout=DEADLINE_S)


@pytest.mark.long
def test_cluster_goes_back_until_its_first_index(old, tmp_path):
    """A new cluster with a member of the last release begins with that release's data version."""
    first, last = agents = make_agents(["a", "b"], tmp_path)
    new, last.command = first.command, (*old, *AGENT)
    with stop_on_exit(agents):
        start(agents)
        assert run(old, str(first.peer), "1 B").stdout == "B\n"
        for agent in agents:
            with connect(agent) as node, pytest.raises(huton.NotUpgraded, match="upgrade it first"):
                wait_until(lambda: create_index(node), ignoring=huton.NoLeader)
        for command in (new, last.command, new):
            replace(last, command)
            assert data_version(last) == LAST_DATA_VERSION

        with connect(last) as node:
            wait_until(lambda: create_index(node), ignoring=(huton.NoLeader, huton.NotUpgraded))
            assert run(old, str(first.peer), "2 A\n3 B").stdout == "A\nCommandFailed\n"
        last.stop()
        last.command = (*old, *AGENT)
        last.start()
        assert last.wait() == 1
        assert f"data format {INDEXES_SINCE}, but" in last.log_tail()

        last.command = new
        start([last])
        with connect(last) as node:
            assert codes(node) == ["A", "B"]
    check_logs(agents)


def test_attached_program_delays_the_first_index(old, tmp_path):
    """It may have to restart the node, so it must be able to read the data."""
    command = [*old, "-c", PROGRAM, json.dumps({"path": str(tmp_path)})]
    assert run(old, {"path": tmp_path}, "1 B").returncode == 0
    with open_directory(tmp_path) as node, subprocess.Popen(command, **PIPES) as program:
        print("2 A", file=program.stdin, flush=True)
        assert program.stdout.readline() == "A\n"
        with pytest.raises(huton.NotUpgraded, match="a program of an older release"):
            create_index(node)
        assert node.status().data_version == LAST_DATA_VERSION


def test_attached_program_keeps_the_index_and_outlives_the_node(old, tmp_path):
    command = [*old, "-c", PROGRAM, json.dumps({"path": str(tmp_path)})]
    with open_directory(tmp_path) as node:
        create_index(node)
        with subprocess.Popen(command, **PIPES) as program:
            print("1 B\n2 B", file=program.stdin, flush=True)
            assert [program.stdout.readline() for _ in range(2)] == ["B\n", "CommandFailed\n"]
            os.kill(owner_pid(tmp_path), signal.SIGKILL)
            assert program.communicate("2 A", timeout=DEADLINE_S)[0] == "A\n"
        assert codes(node) == ["A", "B"]

    for shared in (True, False):
        assert f"data format {INDEXES_SINCE}, but" in run(old, {"path": tmp_path, "shared": shared}, "3 B").stderr
    with open_directory(tmp_path) as node:
        assert codes(node) == ["A", "B"]


@pytest.mark.parametrize("interval", [0.1, pytest.param(None, marks=pytest.mark.long)], ids=["continuous", "scheduled"])
def test_last_release_refuses_backups_with_an_index(old, tmp_path, interval):
    """It must not start from the older backups in the same place, which lack writes."""
    data, backups = tmp_path / "data", tmp_path / "backups"
    backups.mkdir()
    settings = {"shared": False, "restore": backups, "backup_dir": backups, "backup_log_interval": interval}
    assert run(old, {"path": data, **settings}, "1 B").stdout == "B\n"
    shutil.rmtree(data)
    with open_directory(data, **settings) as node:
        create_index(node)
        node.bucket("bookings", type=Booking).set("2", Booking("A"))
    shutil.rmtree(data)

    refused = run(old, {"path": data, **settings}, "3 B")

    assert (refused.stdout, "requires a newer version of huton" in refused.stderr) == ("", True), refused.stderr
    with open_directory(tmp_path / "next", **settings) as node:
        assert codes(node) == ["A", "B"]


def test_last_release_restores_a_backup_once_the_index_is_dropped(old, tmp_path):
    restored = {"path": tmp_path / "restored", "shared": False, "restore": tmp_path / "backup"}
    with open_directory(tmp_path / "data", shared=False) as node:
        create_index(node)
        (tmp_path / "backup").write_bytes(b"".join(node.backup()))
        assert "backup format version 3 requires a newer version" in run(old, restored).stderr

        node.bucket("bookings", type=Booking).drop_index(BY_CODE)
        (tmp_path / "backup").write_bytes(b"".join(node.backup()))
        assert run(old, restored, "1 B\n2 B").stdout == "B\nB\n"
