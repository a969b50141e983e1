"""Compare a data directory with its backups. tests/guarantees/restore_on_start/test_outdated.py has more cases."""

from __future__ import annotations

import errno
import json
import shutil
from types import SimpleNamespace

import pytest
import trio

import huton
from huton._lmdb.storage import LmdbStorage
from huton._runtime.backups import archive_store
from huton._runtime.backups.directory import backup_name
from huton._runtime.backups.outdated import check_shared_node
from huton._runtime.node.restore import Origin, save_origin
from huton.core.archive.history import History, Timeline
from huton.core.archive.survey import Position
from huton.errors import CorruptRecord, FormatTooNew
from tests.guarantees.restore_on_start.jobs import copy_of, put, run_job, slow_down, take_backup
from tests.guarantees.restore_on_start.model import Setup, read_state
from tests.guarantees.restore_on_start.world import Machine
from tests.runtime.node.mock_time import on_mock_time
from tests.support.memory_store import URL, MemoryStore

OWN, OTHER = "ab" * 16, "cd" * 16

# ------------------------------------------------------------------ a shared node that another program has started

TIMELINE = Timeline(100, OWN, counts_as_write=False)
CONTINUES_OTHER = History(TIMELINE, (), {OTHER[:8]: 5})


@pytest.fixture
def config(tmp_path, monkeypatch):
    monkeypatch.setattr(MemoryStore, "objects", {})
    monkeypatch.setattr(archive_store, "ObjectStore", MemoryStore)
    return huton.Config(name="a", data_dir=tmp_path, restore=URL, backup_url=URL)


async def is_refused(config, stored, last_write, history=None, *, is_described=True):
    """Check a node with *last_write* against the backups *stored*, which are revisions by cluster."""

    async def wait_ready():
        if is_described:
            encoded = history.encode().hex() if history else ""
            described["local_data"] = json.dumps([OWN, encoded, last_write, last_write])

    async def settings():
        return described

    MemoryStore.objects.update({backup_name(cluster, 0, revision): b"" for cluster, revision in stored.items()})
    described, client = {}, SimpleNamespace(welcome=SimpleNamespace(cluster_id=OWN))
    backend = SimpleNamespace(connection=SimpleNamespace(client=client), wait_ready=wait_ready, settings=settings)
    try:
        await check_shared_node(config, backend, {"is_unused": json.dumps(not last_write)})
    except huton.ConfigError as error:
        return "another program has started the node" in str(error)
    return False


@pytest.mark.parametrize(
    ("stored", "last_write", "is_described", "expected"),
    [
        ({}, 0, True, False),
        ({OTHER: 5}, 0, True, True),
        ({OTHER: 5}, 9, True, True),
        ({OWN: 5}, 5, True, False),
        ({OWN: 5}, 4, True, True),
        ({OTHER: 5}, 0, False, True),
        ({OTHER: 5}, 9, False, False),
        ({OWN: 0}, 0, False, False),
    ],
)
@on_mock_time
async def test_a_shared_node_must_have_the_data_of_the_backups(config, stored, last_write, is_described, expected):
    assert await is_refused(config, stored, last_write, is_described=is_described) == expected


@pytest.mark.parametrize(
    ("revision", "restored", "expected"),
    [(5, "on start", False), (6, "on start", True), (6, "unknown", True), (6, "explicitly", False)],
)
@on_mock_time
async def test_later_writes_of_its_source_outdate_a_shared_node_unless_the_operator_has_restored_it(
    config, revision, restored, expected
):
    if restored != "unknown":
        save_origin(config.data_dir, Origin(OTHER[:8], 5, 100, URL, 1 if restored == "on start" else None))

    assert await is_refused(config, {OTHER: revision}, 100, CONTINUES_OTHER) == expected


@on_mock_time
async def test_a_shared_node_is_assumed_to_have_the_log_entries_of_its_backups(config):
    MemoryStore.objects[Position(TIMELINE.name, 0, 101, (7, 7)).path] = b""

    assert not await is_refused(config, {OTHER: 5, OWN: 101}, 101, CONTINUES_OTHER)


@pytest.mark.parametrize("last_write", [0, 9])
@pytest.mark.parametrize(
    ("delays", "error", "seconds"),
    [
        ([0], OSError(errno.EIO, "the disk failed"), (0, 0)),
        ([0], FormatTooNew("the format is too new"), (0, 0)),
        ([99], TimeoutError("the storage did not respond"), (21.5, 1.5)),
        ([1, 99], TimeoutError("the storage did not respond"), (41.5, 21.5)),
    ],
    ids=["error", "new format", "no response", "slow survey"],
)
@on_mock_time
async def test_only_a_shared_node_with_writes_opens_unchecked(
    config, delays, error, seconds, last_write, monkeypatch, caplog
):
    async def names(_):
        await trio.sleep(left.pop(0))
        if not left:
            raise error
        return list(MemoryStore.objects)

    left = list(delays)
    monkeypatch.setattr(MemoryStore, "names", names)

    assert await is_refused(config, {OTHER: 5}, last_write) == (not last_write)
    assert trio.current_time() == seconds[bool(last_write)]
    assert f": {error.args[-1]}" in caplog.text


# ------------------------------------------------------------------ a node's own start


@pytest.mark.slow
def test_the_comparison_hides_no_damage_of_the_directory(monkeypatch):
    def fail(*_):
        raise CorruptRecord("a damaged page")

    @Setup().run
    async def _(deployment):
        await run_job(machine := Machine(deployment.world), deployment.settings)
        monkeypatch.setattr(LmdbStorage, "check_state", fail)
        with pytest.raises(CorruptRecord, match="a damaged page"):
            await machine.start(**deployment.settings)


@pytest.mark.slow
def test_hung_storage_delays_a_new_directory_only_for_an_explicit_restore_and_briefly(monkeypatch, caplog):
    @Setup(log_interval=None).run
    async def _(deployment):
        slow_down(monkeypatch, 100)
        file = deployment.world.root / "file"
        for restore, seconds in ((None, 0), (file, 1.5)):
            started_at = trio.current_time()
            await (machine := Machine(deployment.world)).start(**deployment.settings | {"restore": restore})
            assert trio.current_time() - started_at == pytest.approx(seconds, abs=0.4)
            assert ("cannot check whether" in caplog.text) == bool(restore)
            file.write_bytes(await take_backup(machine))


@pytest.mark.slow
def test_an_outdated_directory_stays_if_a_restore_is_impossible():
    @Setup(log_interval=None).run
    async def _(deployment):
        await (old := Machine(deployment.world)).start(**deployment.settings)
        cluster_id, backups = old.node.status().cluster_id, deployment.world.backups
        await put(old, "a")
        await old.stop()
        await run_job(Machine(deployment.world), deployment.settings, "b")

        (backups / backup_name(OTHER, 0, 5)).touch()
        with pytest.raises(huton.ConfigError, match="belong to 2 clusters"):
            await old.start(**deployment.settings)

        max(backups.glob("*/*.history")).write_bytes(b"huton-history 2\n")
        with pytest.raises(huton.ConfigError, match="newer version"):
            await old.start(**deployment.settings)
        await old.start()
        assert old.node.status().cluster_id == cluster_id


@pytest.mark.slow
def test_a_manual_backup_of_an_unchecked_node_does_not_make_it_a_copy(caplog):
    @Setup(log_interval=None).run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await run_job(machine := Machine(deployment.world), settings, "a")
        machine.requests_left = 0
        await machine.start(**settings)
        await trio.sleep(1)
        revision = await machine.node.bucket("keys").set("b", b"")
        name = backup_name(machine.node.status().cluster_id, int(deployment.world.time()), revision)
        (deployment.world.backups / name).write_bytes(await take_backup(machine))
        await put(machine, "c")
        machine.repair()

        await machine.stop()
        assert "the final backup failed" not in caplog.text


@pytest.mark.slow
def test_an_old_segment_proves_that_the_backups_have_the_writes_of_a_copy():
    """A brief survey leaves out the segments before the last three bases."""

    @Setup(interval=2).run
    async def _(deployment):
        settings = deployment.settings | {"backup_keep": 10, "restore": None}
        await (original := Machine(deployment.world)).start(**settings)
        await trio.sleep(0.5)
        await put(original, "a")
        await original.stop()
        copy = copy_of(original)
        await original.start(**settings)
        for key in "bcdef":
            await put(original, key)
            await trio.sleep(2)
        await original.stop()
        for path in deployment.world.backups.glob("*.backup"):
            path.unlink()
        assert len(list(deployment.world.backups.rglob("*.base"))) > 3

        await copy.start(**settings | {"restore": deployment.world.target})
        assert (await read_state(copy.node)).keys == set("abcdef")


@pytest.mark.slow
def test_a_copy_that_got_a_new_place_does_not_mistake_its_own_archive_for_the_originals(caplog):
    """No full backup is due, so only the start can notice the new place."""

    @Setup().run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await (original := Machine(deployment.world)).start(**settings)
        await trio.sleep(1)
        await original.stop()
        await (copy := copy_of(original)).start(**settings)
        await run_job(original, settings, "a")
        await put(copy, "x")
        await copy.stop()
        assert "a restore cannot choose" in caplog.text
        shutil.rmtree(deployment.world.backups)
        deployment.world.backups.mkdir()
        await run_job(copy, settings, "y")
        assert not list(deployment.world.backups.glob("*.backup"))

        await copy.start(**deployment.settings)
        assert (await read_state(copy.node)).keys == {"x", "y"}
