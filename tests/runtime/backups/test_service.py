"""What the backups of a node do at its start, and when a program stops. The nodes are real, on virtual time."""

from __future__ import annotations

import shutil

import pytest
import trio

from tests.guarantees.restore_on_start.jobs import put, run_job, take_backup
from tests.guarantees.restore_on_start.model import Setup, read_state
from tests.guarantees.restore_on_start.world import Machine

pytestmark = pytest.mark.slow


async def start_and_settle(deployment, **settings):
    """Return a machine whose backups have the key "a", and whose storage takes 0.1 s for each request."""
    await (machine := Machine(deployment.world)).start(**deployment.settings | {"restore": None} | settings)
    await put(machine, "a")
    await trio.sleep(1)
    machine.latency_s = 0.1
    return machine


@pytest.mark.parametrize("log_interval", [1, None])
def test_a_stop_during_the_replay_of_the_log_backs_up_the_writes_from_before_a_crash(log_interval):
    @Setup(log_interval=log_interval).run
    async def _(deployment):
        machine = await start_and_settle(deployment)
        await put(machine, "b")
        await machine.kill()
        await machine.start(until_ready=False, **deployment.settings | {"restore": None})
        while (driver := machine.node._backend.core.driver) is None:
            await trio.lowlevel.checkpoint()
        assert driver.replica.raft.applied < driver.replica.raft.log.last_index

        await machine.stop()
        assert (await read_state((await deployment.start_another()).node)).keys == {"a", "b"}


def test_a_restored_node_ships_its_first_state_to_backups_that_were_emptied():
    @Setup().run
    async def _(deployment):
        await run_job(Machine(deployment.world), deployment.settings, "a")
        backups, machine = deployment.world.backups, Machine(deployment.world)
        await machine.command("restore", deployment.world.target, "--data-dir", machine.disk)
        shutil.rmtree(backups)
        backups.mkdir()
        await run_job(machine, deployment.settings | {"restore": None})

        assert (await deployment.restore())[1].keys == {"a"}


def test_a_manual_backup_stores_the_history_that_explains_it():
    @Setup(log_interval=None).run
    async def _(deployment):
        await (machine := await start_and_settle(deployment)).stop()
        machine.repair()
        await machine.start(**deployment.settings | {"restore": None})
        for path in deployment.world.backups.glob("*/*.history"):
            path.unlink()
        await trio.sleep(1)
        assert not list(deployment.world.backups.glob("*/*.history"))

        assert await take_backup(machine)
        await trio.sleep(1)
        assert list(deployment.world.backups.glob("*/*.history"))
