"""Compare a data directory with its backups. tests/guarantees/restore_on_start/test_outdated.py has more cases."""

from __future__ import annotations

import shutil

import pytest
import trio

import huton
from huton._lmdb.storage import LmdbStorage
from huton._runtime.backups.directory import backup_name
from huton.errors import CorruptRecord
from tests.guarantees.restore_on_start.jobs import copy_of, put, run_job, slow_down, take_backup
from tests.guarantees.restore_on_start.model import Setup, read_state
from tests.guarantees.restore_on_start.world import Machine

OTHER = "cd" * 16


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
