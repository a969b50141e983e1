"""``open`` needs only a path: it creates or adopts the directory, shares it, and listens on no port."""

from __future__ import annotations

import asyncio
import json
import pickle
import shutil
import subprocess
import sys
import tarfile
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

import huton
from huton._runtime.shared.directory import OWNER_FILE
from huton.config import Settings
from tests.runtime.node.cluster import free_address
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

RELEASED = Path(__file__).parents[1] / "compatibility/released"


on_linux = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")


def listening_ports(pid: int | str) -> set[int]:
    """Return the TCP ports on which the process *pid* listens."""
    sockets = set()
    for fd in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # The process has closed the file meanwhile.
            sockets.add(str(fd.readlink()))
    tables = [path.read_text().splitlines()[1:] for path in Path(f"/proc/{pid}/net").glob("tcp*")]
    rows = [line.split() for table in tables for line in table]
    return {int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets}


def unpack(release: str, path: Path) -> dict[str, Any]:
    """Extract the directories that *release* wrote, and return their expected contents."""
    with tarfile.open(RELEASED / release / "data.tgz") as archive:
        archive.extractall(path)
    return json.loads((RELEASED / release / "expected.json").read_bytes())


@on_linux
def test_directory_is_shared_without_a_port_and_free_after_close(tmp_path: Path) -> None:
    """The last ``close`` leaves a directory that can be copied, or opened by a single process, at once."""
    path, ports_before = tmp_path / "new" / "data", listening_ports("self")
    db = huton.sync.open(path)
    assert (db.name, db.status().role) == ("main", "leader")
    with huton.sync.open(str(path)) as another:
        another.bucket("users").set("ada", b"1815")
    assert db.bucket("users").get("ada") == b"1815"
    assert listening_ports(int((path / OWNER_FILE).read_text())) == set()
    assert listening_ports("self") == ports_before

    db.close()
    db.close()

    with pytest.raises(huton.Closed):
        db.bucket("users").get("ada")
    with pytest.raises(huton.Closed):
        db.status()
    shutil.copytree(path, tmp_path / "copy")
    with huton.sync.open(path, shared=False) as alone:
        assert alone.bucket("users").get_local("ada") == b"1815"


@on_linux
def test_bind_opens_a_port(tmp_path: Path) -> None:
    before = listening_ports("self")
    with huton.sync.open(tmp_path, shared=False):
        assert listening_ports("self") == before
    with huton.sync.open(tmp_path, shared=False, bind="127.0.0.1:0") as db:
        assert listening_ports("self") - before == {db.address.port}


def test_open_on_asyncio_with_and_without_a_block(tmp_path: Path) -> None:
    async def main() -> None:
        db = await huton.aio.open(tmp_path, shared=False)
        await db.bucket("b").set("k", b"v")
        await db.close()
        with pytest.raises(huton.Closed):
            await db.bucket("b").get("k")
        async with huton.aio.open(tmp_path, shared=False) as db:
            assert db.bucket("b").get_local("k") == b"v"
        async with await huton.aio.open(tmp_path, shared=False) as db:
            assert db.bucket("b").get_local("k") == b"v"
        assert db.status().role == "closed"

    asyncio.run(main())


def test_open_on_trio_takes_settings_as_keywords(tmp_path: Path) -> None:
    async def main() -> None:
        async with huton.open(tmp_path, shared=False, name="shop", max_value_bytes=4) as db:
            assert db.name == "shop"
            with pytest.raises(huton.InvalidRequest):
                await db.bucket("b").set("k", b"12345")

    trio.run(main)
    with huton.sync.open(tmp_path, shared=False) as db:
        assert db.name == "shop"
    with pytest.raises(huton.WrongIdentity, match="belongs to node 'shop'"):
        huton.sync.open(tmp_path, shared=False, name="other")


@pytest.mark.slow
@pytest.mark.parametrize("release", ["format-1", "format-4", "format-7"])
def test_released_directory_keeps_its_name_and_data(release: str, tmp_path: Path) -> None:
    expected = unpack(release, tmp_path)["log-only"]

    with huton.sync.open(tmp_path / "log-only", shared=False) as db:
        assert (db.name, db.status().cluster_id) == ("one", expected["cluster_id"])
        name, [(key, digest, *_), *_] = next(iter(expected["buckets"].items()))
        assert sha256(db.bucket(bytes.fromhex(name)).get(bytes.fromhex(key))).hexdigest() == digest


@pytest.mark.slow
def test_member_of_a_larger_cluster_needs_a_port(tmp_path: Path) -> None:
    unpack("format-7", tmp_path)

    with pytest.raises(huton.ConfigError, match=r"bind: .* 'a', .* \(b, c\)"):
        huton.sync.open(tmp_path / "three" / "a", shared=False)


def test_node_without_a_port_refuses_new_members(tmp_path: Path) -> None:
    with huton.sync.open(tmp_path, shared=False) as db, pytest.raises(huton.AdminRequestRefused, match="bind="):
        db.add_member(str(free_address()))


def test_directory_that_waits_for_its_cluster_is_not_bootstrapped(tmp_path: Path) -> None:
    address = free_address()
    with huton.sync.open_node(huton.Config(name="a", data_dir=tmp_path, bind=address, peers=address, expect=3)):
        pass

    with pytest.raises(huton.ConfigError, match="has not finished forming"):
        huton.sync.open(tmp_path, shared=False)


def test_directory_with_other_files_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / ".gitkeep").touch()
    (tmp_path / "snapshots").mkdir()

    with pytest.raises(huton.ConfigError, match=r"not empty \(it contains 'snapshots'\)"):
        huton.sync.open(tmp_path)

    assert sorted(path.name for path in tmp_path.iterdir()) == [".gitkeep", "snapshots"]
    (tmp_path / "snapshots").rmdir()
    huton.sync.open(tmp_path, shared=False).close()


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"request_timout": 1}, "request_timout: unknown setting; did you mean request_timeout"),
        ({"max_value_bytes": "1"}, "max_value_bytes: .* has the wrong type"),
        ({"join": "127.0.0.1:1", "name": "b"}, "join: .* pass bind="),
        ({"join": "127.0.0.1:1", "bind": "127.0.0.1:0"}, "name: .* pass name="),
    ],
)
def test_invalid_settings_create_nothing(settings: dict[str, Any], message: str, tmp_path: Path) -> None:
    with pytest.raises(huton.ConfigError, match=message):
        huton.sync.open(tmp_path / "data", **settings)

    assert not (tmp_path / "data").exists()


def test_path_of_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").touch()

    with pytest.raises(huton.StorageError, match="Not a directory"):
        huton.sync.open(tmp_path / "file")


@pytest.mark.slow
def test_crash_of_the_node_process_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """``open`` does not keep starting processes that fail in the same way."""
    crashing = "import huton._server.shared.process as module; module.system_env = None; module.main()"
    monkeypatch.setattr("huton._runtime.shared.directory.NODE_PROCESS_CODE", crashing)

    with pytest.raises(huton.HutonError, match=r"failed with TypeError.*shared\.log"):
        huton.sync.open(tmp_path, timeout=DEADLINE_S)


def test_every_setting_is_a_typed_keyword() -> None:
    assert {*Settings.__annotations__, "data_dir"} == {*attrs.fields_dict(huton.Config), "read_only"}


@pytest.mark.parametrize("module", ["huton", "huton.sync", "huton.aio"])
def test_star_import_keeps_the_built_in_open(module: str) -> None:
    names: dict[str, object] = {}

    exec(f"from {module} import *", names)

    assert "open_node" in names
    assert "open" not in names


RACER = f"""
import sys, huton, huton.sync
sys.stdin.read()
for _ in range(2):
    with huton.sync.open(sys.argv[1], request_timeout={DEADLINE_S}) as db:
        print(db.status().cluster_id, db.bucket("race").increment("count"))
"""


@pytest.mark.slow
def test_processes_that_race_on_an_empty_directory_get_one_database(tmp_path: Path) -> None:
    command = [sys.executable, "-c", RACER, str(tmp_path / "data")]
    racers = [subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) for _ in range(4)]
    for racer in racers:
        racer.stdin.close()
    lines = []
    for racer in racers:
        with racer:
            lines += [line.split() for line in racer.stdout]

    assert len({cluster_id for cluster_id, _ in lines}) == 1
    assert sorted(int(count) for _, count in lines) == list(range(1, 9))


@pytest.mark.slow
def test_directory_becomes_the_first_member_of_a_cluster(tmp_path: Path) -> None:
    """An agent takes over a directory that ``open`` created, and two more agents join it."""
    with huton.sync.open(tmp_path / "main") as db:
        db.bucket("users").set("ada", b"1815")
    addresses = {name: str(free_address()) for name in ("main", "b", "c")}
    agents = {
        name: subprocess.Popen(
            [
                *(sys.executable, "-m", "huton", "agent", "--name", name, "--data-dir", tmp_path / name),
                *("--bind", address, "--resp", "off", "--http", "off", "--request-timeout", str(DEADLINE_S)),
                *(["--shared"] if name == "main" else ["--join", addresses["main"]]),
            ]
        )
        for name, address in addresses.items()
    }
    try:
        with huton.sync.connect(addresses["b"], request_timeout=DEADLINE_S) as client:
            client.wait_ready(timeout=DEADLINE_S)
            with huton.sync.open(tmp_path / "main") as db:
                wait_until(lambda: [member.part for member in db.members()] == ["voter"] * 3)
                db.bucket("users").set("alan", b"1912")
            agents["main"].kill()
            assert [entry.key for entry in client.bucket("users").scan()] == [b"ada", b"alan"]
    finally:
        for agent in agents.values():
            agent.kill()
            agent.wait()


def test_using_an_unopened_node_names_the_right_call(tmp_path: Path) -> None:
    """Python's own errors would only name a private class."""
    untyped: Any = huton
    for context in (untyped.open(tmp_path), untyped.aio.open(tmp_path)):
        with pytest.raises(AttributeError, match=r"no attribute 'bucket'.*async with.*huton\.sync"):
            context.bucket("b")
        with pytest.raises(TypeError, match=r"async with.*huton\.sync"), context:
            pass

    async def main() -> None:
        await untyped.open(tmp_path)

    with pytest.raises(TypeError, match="cannot be awaited: on trio, write `async with"):
        trio.run(main)


def test_wrong_directory_has_a_short_traceback(tmp_path: Path) -> None:
    """The frames of the node's thread say nothing about the caller's mistake."""
    (tmp_path / "notes.txt").touch()
    with pytest.raises(huton.ConfigError) as caught:
        huton.sync.open(tmp_path)

    assert len(caught.traceback) <= 3


def test_repr_shows_no_false_address_and_does_not_connect(tmp_path: Path) -> None:
    """A scheduler that logs an unpickled node must not start the node's process."""
    with huton.sync.open(tmp_path) as db:
        assert repr(db) == "<huton node 'main', in another process>"
        received = pickle.loads(pickle.dumps(db))

    assert repr(received) == f"<huton node at {tmp_path}, unpickled>"
