"""A directory that has only read with restore on start is opened without it, beside the instance that it has read from.

That instance may acknowledge a write and crash, so that no object's name shows the write.
"""

from __future__ import annotations

import shutil

import pytest
import trio

import huton
from huton._runtime.backups.fence import FENCED_CHECK_S
from huton._runtime.backups.outdated import RECHECK_S
from tests.guarantees.restore_on_start.jobs import put, run_job
from tests.guarantees.restore_on_start.model import Setup, read_state
from tests.guarantees.restore_on_start.world import Machine, current_machine

pytestmark = pytest.mark.slow

on_each_origin = pytest.mark.parametrize("origin", ["empty", "scheduled", "predecessor", "production"])
with_each_backup = pytest.mark.parametrize("log_interval", [None, 1])


async def read_beside_production(deployment, origin):
    """Return the running instance and the stopped reader. *origin* says what has stored the key "a"."""
    target, production, reader = deployment.world.target, Machine(deployment.world), Machine(deployment.world)
    if origin in ("scheduled", "predecessor"):
        settings = {"backup_dir": target} if origin == "scheduled" else deployment.settings
        await run_job(Machine(deployment.world), settings, "a")
    await production.start(**deployment.settings)
    if origin == "production":
        await put(production, "a")
    await run_job(reader, deployment.settings)
    await trio.sleep(FENCED_CHECK_S + 0.1)
    return production, reader


async def restorable(deployment):
    return (await deployment.restore())[1].keys - {"a"}


async def write_during_an_outage(machine, **settings):
    """Start without restore on start, and keep running once the storage is back."""
    current_machine.set(machine)
    machine.requests_left = 0
    async with huton.open(machine.disk, shared=False, backup_dir=machine.world.target, **settings) as node:
        await node.bucket("keys").set("y", b"")
        machine.repair()
        await trio.sleep(2 * RECHECK_S)


@on_each_origin
@pytest.mark.parametrize("place", ["same", "down", "other spelling"])
def test_the_start_fails_and_leaves_the_running_instance_alone(origin, place):
    @Setup(storage="directory").run
    async def _(deployment):
        production, reader = await read_beside_production(deployment, origin)
        reader.requests_left = 0 if place == "down" else float("inf")
        target = deployment.world.backups
        if place == "other spelling":
            target = target / ".." / target.name

        with pytest.raises(huton.ConfigError, match="First write any key with restore on start"):
            await reader.start(backup_dir=target)
        await put(production, "b")
        await production.kill()
        assert await restorable(deployment) == {"b"}


@on_each_origin
@pytest.mark.parametrize("remedy", ["write", "restore", "new place", "emptied place"])
def test_each_remedy_lets_the_directory_run_without_restore_on_start(origin, remedy):
    @Setup(storage="directory").run
    async def _(deployment):
        production, reader = await read_beside_production(deployment, origin)
        await production.stop()
        target = deployment.world.target
        if remedy == "write":
            await run_job(reader, deployment.settings, "x")
        elif remedy == "restore" and origin == "empty":
            reader = Machine(deployment.world)
        elif remedy == "restore":
            reader, _ = await deployment.restore()
        elif remedy == "new place":
            (target := deployment.world.root / "new").mkdir()
        else:
            shutil.rmtree(deployment.world.backups)
            deployment.world.backups.mkdir()

        for key in "xy":
            assert await run_job(reader, {"backup_dir": target}, key) is None
        await (successor := Machine(deployment.world)).start(backup_dir=target, restore=target)
        assert (await read_state(successor.node)).keys == set("xy" if origin == "empty" else "axy")


@on_each_origin
def test_a_reader_that_has_written_without_backups_cannot_continue_them(origin):
    @Setup(storage="directory").run
    async def _(deployment):
        production, reader = await read_beside_production(deployment, origin)
        await put(production, "b")
        await production.kill()
        await run_job(reader, {}, "x")

        with pytest.raises(huton.ConfigError, match="is outdated"):
            await reader.start(backup_dir=deployment.world.target)
        with pytest.raises(huton.ConfigError, match="may have writes that they lack"):
            await reader.start(**deployment.settings)
        assert await restorable(deployment) == {"b"}


@on_each_origin
@with_each_backup
@pytest.mark.parametrize(("keys", "error"), [("b", "is outdated"), ("", "First write any key")])
def test_a_node_that_could_not_compare_at_its_start_stores_nothing_and_stops(origin, log_interval, keys, error):
    @Setup(storage="directory").run
    async def _(deployment):
        production, reader = await read_beside_production(deployment, origin)
        await run_job(reader, {}, "x")
        await put(production, *keys)
        await production.kill()
        stored = set(deployment.world.objects())

        with pytest.raises(huton.ConfigError, match=error):
            await write_during_an_outage(reader, backup_log_interval=log_interval)
        assert set(deployment.world.objects()) == stored


@with_each_backup
def test_an_explicit_restore_that_could_not_compare_at_its_start_notices_the_write(log_interval):
    @Setup(storage="directory").run
    async def _(deployment):
        await (production := Machine(deployment.world)).start(**deployment.settings)
        await put(production, "a")
        restored, _ = await deployment.restore()
        await put(production, "b")
        await production.kill()

        with pytest.raises(huton.ConfigError, match="is outdated"):
            await write_during_an_outage(restored, backup_log_interval=log_interval)
        assert await restorable(deployment) == {"b"}
