"""The command line on a data directory that no program has open."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result

import huton.sync
from huton.cli.client.closed_directory import DirectoryClient
from huton.cli.main import main
from tests.compatibility.released.harness import HERE, unpack
from tests.core.storage.harness import open_lmdb_storage
from tests.runtime.node.cluster import local_cluster, wait_caught_up
from tests.support.releases import ROOT
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


def run(path: Path, *words: object) -> Result:
    return CliRunner().invoke(main, [*map(str, words), "--data-dir", str(path)], catch_exceptions=False)


def borrowed(path: Path) -> closing[DirectoryClient]:
    client = DirectoryClient(path, timeout=DEADLINE_S)
    client.status()
    return closing(client)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    with huton.sync.open(tmp_path / "data", name="shop", shared=False, request_timeout=DEADLINE_S) as db:
        db.bucket("0").set("key", b"value")
        db.queue("mail").put(b"job")
    return tmp_path / "data"


def test_commands_read_and_write(path: Path, tmp_path: Path) -> None:
    assert run(path, "set", "new", "1").exit_code == 0
    with borrowed(path):  # The commands share this temporary node.
        assert run(path, "get", "key").output == "value"
        assert "mail" in run(path, "queues").output
        assert "2 keys" in run(path, "backup", tmp_path / "backup").output
        (tmp_path / "rows.csv").write_text(run(path, "export").stdout)
        assert run(path, "import", tmp_path / "rows.csv", "--bucket", "copy").exit_code == 0
        assert "only a running node" in run(path, "transfer").stderr

    with huton.sync.open(path, shared=False, request_timeout=DEADLINE_S) as db:
        assert db.bucket("copy").get("new") == b"1"


def test_read_counts_downtime_only_if_the_program_does(tmp_path: Path) -> None:
    with huton.sync.open(tmp_path, shared=False, pause_time_while_down=True):
        pass

    assert run(tmp_path, "get", "key").exit_code == 1
    with closing(open_lmdb_storage(tmp_path, "main", bytes(16), map_size_bytes=1 << 26)) as storage:
        assert not storage.clock


def test_status_page_has_the_version(path: Path) -> None:
    with borrowed(path) as client:
        overview = client._get_json("/v1/overview")

    assert overview["version"] == tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert (overview["closed"], overview["name"]) == ("writable", "shop")


@pytest.mark.parametrize("name", ["missing/data", "other/log", "other"])
def test_mistyped_path_creates_nothing(tmp_path: Path, name: str) -> None:
    (tmp_path / "other/log").mkdir(parents=True)
    (tmp_path / "other/format").write_text("#!/bin/sh\n")

    assert run(tmp_path / name, "set", "key", "value").exit_code == 3
    assert sorted(each.name for each in tmp_path.rglob("*")) == ["format", "log", "other"]


def test_startup_error_is_reported(path: Path) -> None:
    (path / "format").write_text("huton-data 999\n")

    result = run(path, "get", "key")

    assert (result.exit_code, "upgrade huton" in result.stderr) == (3, True)


@pytest.mark.parametrize("command", ["verify", "get key-2000", "set key-2000 new"])
def test_damage_that_stops_the_node_after_its_start_is_reported(path: Path, tmp_path: Path, command: str) -> None:
    """The start does not check a large state."""
    with huton.sync.open(path, shared=False, request_timeout=DEADLINE_S) as db:
        db.bucket("0").set_many({f"key-{number}": b"%01000d" % number for number in range(3000)})
    assert run(path, "backup", tmp_path / "backup").exit_code == 0
    assert run(tmp_path / "restored", "restore", tmp_path / "backup").exit_code == 0
    (file,) = tmp_path.glob("restored/state.*/data.mdb")
    file.write_bytes(file.read_bytes().replace(b"key-2000", b"key-200!"))

    result = run(tmp_path / "restored", *command.split())

    assert result.exit_code
    assert "key-200!" in result.stderr
    assert "Exception" not in result.stderr


@pytest.mark.parametrize("shared", [False, True])
def test_program_starts_with_its_own_settings_during_a_command(path: Path, shared: bool) -> None:
    with borrowed(path) as client:
        watch = client.watch("0")
        next(watch)

        with huton.sync.open(path, shared=shared, map_size_bytes=1 << 26, request_timeout=DEADLINE_S) as db:
            client.set("0", b"key", b"changed")
            assert (db.bucket("0").get("key"), db.metrics().quota) == (b"changed", 1 << 26)

        assert client.get("0", b"key") == b"changed"


def test_read_continues_when_the_program_closes(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    db = huton.sync.open(path, shared=False, request_timeout=DEADLINE_S)

    def connect(client: DirectoryClient) -> object:
        monkeypatch.undo()
        with closing(db):
            return client.open_http_socket()

    monkeypatch.setattr(DirectoryClient, "open_http_socket", connect)

    assert run(path, "get", "key").output == "value"


def test_backup_starts_again_when_a_program_interrupts_it(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with huton.sync.open(path, shared=False, request_timeout=DEADLINE_S) as db:
        db.bucket("0").set_many({str(number): bytes(1 << 20) for number in range(4)})

    def backup(client: DirectoryClient, *, local: bool) -> Iterator[bytes]:
        monkeypatch.undo()
        chunks = client.backup(local=local)
        yield next(chunks)
        with huton.sync.open(path, shared=False, request_timeout=DEADLINE_S) as db:
            db.bucket("0").set("later", b"")
        yield from chunks

    monkeypatch.setattr(DirectoryClient, "backup", backup)

    assert "6 keys" in run(path, "backup", path.parent / "backup").output


def test_commands_keep_an_old_data_version_and_say_how_to_raise_it(tmp_path: Path) -> None:
    unpack(HERE / "format-10" / "data.tgz", tmp_path)
    path, set_bit = tmp_path / "checkpointed", [[b"SETBIT", b"bits", b"7", b"1"]]

    with borrowed(path) as client:
        assert run(path, "set", "new", "value").exit_code == 0
        with pytest.raises(huton.RequestError, match=r"needs data version 11, .* start the program or agent"):
            client.run_commands("0", set_bit)
        assert client.status()["data_version"] == 10
    assert (path / "format").read_text() == "huton-data 10\n"

    with huton.sync.open(path, shared=False, request_timeout=DEADLINE_S) as db:
        assert db.bucket("0").get("new") == b"value"
        wait_until(lambda: db.status().data_version >= 12)


def test_stopped_member_offers_stale_reads_and_backups(tmp_path: Path) -> None:
    async def write() -> tuple[Path, int]:
        async with local_cluster(tmp_path, 2, request_timeout=DEADLINE_S) as cluster:
            await cluster.ready()
            revision = await cluster.node("n1").bucket("0").set("key", b"value")
            await wait_caught_up(cluster)
            return cluster.configs["n2"].data_dir, revision

    path, revision = trio.run(write)
    before = {file: file.read_bytes() for file in path.rglob("data.mdb")}

    with borrowed(path) as client:
        read, refused = run(path, "get", "key"), run(path, "set", "key", "other")
        backup = json.loads(run(path, "backup", tmp_path / "backup", "--json").stdout)
        assert client._get_json("/v1/overview")["closed"] == "read-only"

    assert (read.stdout, "may be stale" in read.stderr) == ("value", True)
    assert (refused.exit_code, "nothing was written" in refused.stderr) == (3, True)
    assert backup["keys"] == 1
    assert backup["revision"] >= revision
    assert {file: file.read_bytes() for file in before} == before
