"""A directory that has only read with restore on start is opened without it, beside the instance that it has read from.

That instance may acknowledge a write and crash, so that no object's name shows the write.
"""

from __future__ import annotations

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


@on_each_origin
def test_the_start_fails_after_the_write(origin):
    @Setup(storage="directory").run
    async def _(deployment):
        production, reader = await read_beside_production(deployment, origin)
        await put(production, "b")
        await production.kill()

        with pytest.raises(huton.ConfigError, match="is outdated"):
            await reader.start(backup_dir=deployment.world.target)
        assert await restorable(deployment) == {"b"}


@on_each_origin
@with_each_backup
def test_a_node_that_could_not_compare_at_its_start_stores_nothing_and_stops(origin, log_interval):
    @Setup(storage="directory").run
    async def _(deployment):
        production, reader = await read_beside_production(deployment, origin)
        await put(production, "b")
        await production.kill()

        async def write_during_an_outage():
            current_machine.set(reader)
            reader.requests_left = 0
            settings = {"backup_dir": deployment.world.target, "backup_log_interval": log_interval}
            async with huton.open(reader.disk, shared=False, **settings) as node:
                await node.bucket("keys").set("x", b"")
                reader.repair()
                await trio.sleep(2 * RECHECK_S)

        with pytest.raises(huton.ConfigError, match="is outdated"):
            await write_during_an_outage()
        assert await restorable(deployment) == {"b"}


@on_each_origin
@with_each_backup
def test_the_start_fences_an_instance_that_has_not_written_since(origin, log_interval):
    @Setup(storage="directory").run
    async def _(deployment):
        production, reader = await read_beside_production(deployment, origin)
        await reader.start(backup_dir=deployment.world.target, backup_log_interval=log_interval)

        with pytest.raises((huton.Fenced, huton.OutcomeUnknown)):
            await put(production, "b")
        await production.kill()
        await put(reader, "x")
        assert await reader.stop() is None

        await (successor := Machine(deployment.world)).start(**deployment.settings)
        assert (await read_state(successor.node)).keys == ({"x"} if origin == "empty" else {"a", "x"})
