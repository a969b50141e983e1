"""Restore a backup into a new cluster."""

from __future__ import annotations

import gzip
import os
import shutil
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import attrs
import pytest
import trio

import huton._lmdb.bulk_load
from huton import CompareFailed, Config, ConfigError, Node, StorageError, open_node
from huton._runtime.backups.directory import backup_name
from huton._runtime.node.restore import read_header
from huton.config import Address
from huton.errors import CorruptRecord
from tests.runtime.node.clocks import HOUR, Machine
from tests.runtime.node.cluster import free_address, local_cluster, local_contents, single_node_config, write
from tests.support import command
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def back_up(node: Node, path: Path) -> Path:
    with path.open("wb") as file:
        async for block in node.backup():
            file.write(block)
    return path


def restore_config(directory: Path, backup: Path, **settings: Any) -> Config:
    """Return the configuration of a node that restores *backup*."""
    return attrs.evolve(single_node_config(directory, **settings), restore=backup)


@pytest.mark.slow
async def test_restored_cluster_continues_from_the_backup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keys keep their revisions. The cluster has a new id, and never reuses a revision of the old one."""
    machine = Machine()
    monkeypatch.setattr("huton._runtime.node.direct_reads.boot_clock_ns", machine.now)
    async with machine.run(tmp_path / "old", view_age_max=DEADLINE_S) as node:
        await write(node, 2_000)
        brief, revision = node.bucket("brief"), await node.bucket("c").set(b"k", b"old")
        await brief.set(b"later", b"", ttl=10 * HOUR)
        before = await node.bucket("b").scan()
        await brief.set(b"soon", b"", ttl=HOUR)
        backup = await back_up(node, tmp_path / "backup")
        last = await node.bucket("c").set(b"k", b"newer than the backup")
        former = node.status().cluster_id
    # TTLs do not count down while no cluster is running.
    machine.hours = 2

    async with machine.run(tmp_path / "new", restore=backup) as node:
        bucket = node.bucket("c")
        assert await node.bucket("brief").get(b"soon") == b""
        assert 9.5 * HOUR < (await node.bucket("brief").ttl(b"later") or 0) <= 10 * HOUR
        assert await node.bucket("b").scan() == before
        assert node.status().cluster_id != former
        with pytest.raises(CompareFailed):
            await bucket.compare_and_set(b"k", b"lost", expected_revision=last)
        assert await bucket.compare_and_set(b"k", b"new", expected_revision=revision) > (1 << 40) + revision
        machine.hours = 4
        assert await node.bucket("brief").get(b"soon") is None

    # The data directory now belongs to a cluster, so the backup is no longer needed.
    backup.unlink()
    async with machine.run(tmp_path / "new", restore=backup) as node:
        assert await node.bucket("c").get(b"k") == b"new"
        assert await node.bucket("b").scan() == before


@pytest.mark.slow
async def test_node_joining_a_restored_cluster_receives_the_restored_data(tmp_path: Path) -> None:
    """That data is in no log entry."""
    async with open_node(single_node_config(tmp_path / "old", view_age_max=DEADLINE_S)) as node:
        await node.wait_ready()
        await write(node, 500)
        backup = await back_up(node, tmp_path / "backup")
    first = attrs.evolve(restore_config(tmp_path / "n1", backup), bind=free_address())
    joins = attrs.evolve(
        single_node_config(tmp_path / "n2"), name="n2", expect=None, join=first.bind, bind=free_address()
    )
    async with open_node(first) as one, open_node(joins) as two:
        with trio.fail_after(DEADLINE_S):
            await two.wait_ready()
        await one.bucket("c").set(b"k", b"v")
        assert await two.bucket("c").get(b"k") == b"v"
        assert len(local_contents(two)) == 500
        assert local_contents(two) == local_contents(one)
        assert two.status().cluster_id == one.status().cluster_id


async def test_corrupt_backup_is_rejected_before_the_data_directory_is_created(tmp_path: Path) -> None:
    """So is a missing backup. The error gives the position of the corruption."""
    async with open_node(single_node_config(tmp_path / "old", view_age_max=DEADLINE_S)) as node:
        await node.wait_ready()
        await write(node, 500)
        backup = await back_up(node, tmp_path / "backup")
    whole = backup.read_bytes()
    for data, reason in (
        (whole[:-1], f"truncated at byte {len(whole) - 1}"),
        (whole[:99] + b"?" + whole[100:], "byte "),
    ):
        backup.write_bytes(data)
        with pytest.raises(ConfigError, match=f"restore: {backup}: .*{reason}"):
            async with open_node(restore_config(tmp_path / "new", backup)):
                pass
    with pytest.raises(ConfigError, match=r"cannot read .*: No such file"):
        async with open_node(restore_config(tmp_path / "new", tmp_path / "nowhere")):
            pass
    assert not (tmp_path / "new").exists()


async def test_interrupted_restore_starts_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The data directory belongs to no cluster until the restore is complete."""
    async with open_node(single_node_config(tmp_path / "old", view_age_max=DEADLINE_S)) as node:
        await node.wait_ready()
        await write(node, 500)
        backup, before = await back_up(node, tmp_path / "backup"), local_contents(node)
    config = restore_config(tmp_path / "new", backup)

    def fail(_: Path) -> None:
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patched:
        patched.setattr(huton._lmdb.bulk_load, "sync_directory", fail)
        with pytest.raises(StorageError, match="Input/output error"):
            async with open_node(config) as node:
                await node.wait_ready()

    async with open_node(config) as node:
        await node.wait_ready()
        assert local_contents(node) == before


def test_restore_requires_a_single_node_cluster() -> None:
    """Several initial members would all have to restore the same state at the same time."""
    for settings in ({"expect": 3, "peers": "127.0.0.1:7420"}, {"join": Address("127.0.0.1", 7420)}):
        with pytest.raises(ConfigError, match="single-member cluster"):
            Config(name="a", data_dir="data", restore="backup", **settings)
    assert Config(name="a", data_dir="data", restore="backup").expect == 1


async def test_gzip_backup_is_restored_from_a_pipe(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A truncated backup can be retried. After a successful restore, later starts warn that they skip it."""
    async with open_node(single_node_config(tmp_path / "old", view_age_max=DEADLINE_S)) as node:
        await node.wait_ready()
        await write(node, 50)
        whole, before = (await back_up(node, tmp_path / "backup")).read_bytes(), local_contents(node)

    async def restore(data: bytes) -> None:
        reading, writing = os.pipe()
        with os.fdopen(reading, "rb"):
            with os.fdopen(writing, "wb") as pipe:
                pipe.write(data)
            async with open_node(restore_config(tmp_path / "new", Path(f"/dev/fd/{reading}"))) as node:
                await node.wait_ready()
                assert local_contents(node) == before

    for data in (b"", whole[:5], gzip.compress(whole[:-20]), gzip.compress(whole)[:-4]):
        with pytest.raises(ConfigError, match="truncated"):
            await restore(data)
    await restore(gzip.compress(whole))
    await restore(b"")  # A restart does not read the pipe.


@pytest.mark.slow
async def test_a_directory_refuses_each_backup_but_the_one_that_it_began_with(tmp_path: Path) -> None:
    async def start(name: str, backup: Path) -> None:
        async with open_node(restore_config(tmp_path / name, backup)) as node:
            await node.wait_ready()

    async with open_node(single_node_config(tmp_path / "old")) as node:
        await write(node, 1)
        first = await back_up(node, tmp_path / "first")
        await write(node, 2)
        second = await back_up(node, tmp_path / "second")
    await start("new", first)
    await start("new", first)
    (tmp_path / "old" / "restored").write_bytes((tmp_path / "new" / "restored").read_bytes())  # It was interrupted.

    for name, backup in (("old", first), ("old", second), ("new", second), ("new", tmp_path / "missing")):
        with pytest.raises(ConfigError, match="is not restored"):
            await start(name, backup)
    await start("new", first.rename(tmp_path / "renamed"))
    await start("new", first)
    with pytest.raises(ConfigError, match="is not restored"):
        await start("new", second.rename(first))


@pytest.mark.slow
async def test_a_scheduled_backup_is_recognized_by_its_name_once_it_has_expired(tmp_path: Path) -> None:
    async def start(backup: Path) -> None:
        async with open_node(restore_config(tmp_path / "new", backup)) as node:
            await node.wait_ready()

    async with open_node(single_node_config(tmp_path / "old")) as node:
        await write(node, 1)
        header = read_header(file := await back_up(node, tmp_path / "first"))
    own, later = (tmp_path / backup_name(header.cluster_id.hex()[:8], 0, header.revision + step) for step in (0, 1))
    await start(file.rename(own))
    own.unlink()

    await start(own)
    with pytest.raises(ConfigError, match="is not restored"):
        await start(later)


@pytest.mark.slow
async def test_a_damaged_revision_counter_does_not_excuse_another_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_node(single_node_config(tmp_path / "old")) as node:
        await write(node, 1)
        first = await back_up(node, tmp_path / "first")
        await write(node, 2)
        second = await back_up(node, tmp_path / "second")
    async with open_node(restore_config(tmp_path / "new", first)) as node:
        await node.wait_ready()
    damaged = Mock(**{"restore.side_effect": CorruptRecord("the revision counter is missing")})
    monkeypatch.setattr("huton._runtime.node.ignored_restore.Revisions", lambda: damaged)

    with pytest.raises(ConfigError, match="is not restored"):
        async with open_node(restore_config(tmp_path / "new", second)):
            pass


@pytest.mark.slow
async def test_a_restart_accepts_its_own_backup_in_place_of_the_restored_file(tmp_path: Path) -> None:
    """Under another name, the backup asks for a rollback. An earlier copy of the directory lacks its writes."""
    latest = tmp_path / "latest"

    async def run(name: str, backup: Path, *, backs_up: bool = False) -> None:
        async with open_node(restore_config(tmp_path / name, backup)) as node:
            await write(node, 1)
            if backs_up:
                (await back_up(node, tmp_path / "next")).replace(latest)

    async with open_node(single_node_config(tmp_path / "old")) as node:
        await write(node, 1)
        await back_up(node, latest)
    await run("new", latest)
    shutil.copytree(tmp_path / "new", tmp_path / "copy")
    await run("new", latest, backs_up=True)
    await run("new", latest)

    for name, backup in (("copy", latest), ("new", shutil.copy(latest, tmp_path / "rollback"))):
        with pytest.raises(ConfigError, match="is not restored"):
            await run(name, backup)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 2])
async def test_the_command_refuses_the_directory_of_a_member(tmp_path: Path, size: int) -> None:
    """It prints one line, which names no option that the command lacks."""
    async with local_cluster(tmp_path, size) as cluster:
        await write(cluster.nodes["n1"], 1)
        backup = await back_up(cluster.nodes["n1"], tmp_path / "backup")

    result = command.huton("restore", str(backup), "--data-dir", str(tmp_path / "n1"), "--name", "n1")

    error = f"Error: {tmp_path / 'n1'} already belongs to a cluster: restore into a new directory"
    assert (result.returncode, result.stderr.decode().strip()) == (2, error)
