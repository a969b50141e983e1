"""What the backups of a node do at its start, and when a program stops. The nodes are real, on virtual time."""

from __future__ import annotations

import shutil
from functools import partial

import pytest
import trio

from huton._runtime.object_store import ObjectStore
from tests.guarantees.restore_on_start.jobs import put, run_job, take_backup
from tests.guarantees.restore_on_start.model import Setup, read_state
from tests.guarantees.restore_on_start.world import Machine

pytestmark = pytest.mark.slow


async def time_write(machine, key="k"):
    started_at = trio.current_time()
    await put(machine, key)
    return trio.current_time() - started_at


async def start_and_settle(deployment, **settings):
    """Return a machine whose backups have the key "a", and whose storage takes 0.1 s for each request."""
    await (machine := Machine(deployment.world)).start(**deployment.settings | settings)
    await put(machine, "a")
    await trio.sleep(1)
    machine.latency_s = 0.1
    return machine


@pytest.mark.parametrize("stop", [Machine.receive_sigterm, Machine.close_program])
def test_writes_wait_for_the_archive_until_the_last_stopping_program_has_been_survived(stop):
    @Setup(log_interval=20).run
    async def _(deployment):
        machine, events = await start_and_settle(deployment), [trio.Event(), trio.Event()]
        for survived in events:
            assert await stop(machine, survived) is None
        for survived in events:
            await trio.sleep(0.2)
            assert 0.1 < await time_write(machine) < 2
            async with trio.open_nursery() as nursery:
                nursery.start_soon(put, machine, "during the last upload")
                await trio.sleep(0.15)
                nursery.start_soon(put, machine, "after it")
                survived.set()
        await trio.sleep(3)

        uploads = machine.requests["put"]
        assert await time_write(machine) < 0.1
        await trio.sleep(3)
        assert machine.requests["put"] == uploads, "the log is shipped at its interval again"


def test_without_a_log_to_ship_writes_wait_only_if_the_process_is_about_to_end():
    @Setup(log_interval=None).run
    async def _(deployment):
        machine = await start_and_settle(deployment)
        for stop in (machine.receive_sigterm, machine.close_program):
            stored = deployment.world.objects().keys()
            assert await time_write(machine) < 0.1
            assert await stop(trio.Event()) is None
            assert any(name.endswith(".backup") for name in deployment.world.objects().keys() - stored)
        assert await time_write(machine) < 0.1

        assert await machine.receive_sigterm(None) is None
        await put(machine, "last")
        await machine.kill()
        assert "last" in (await read_state((await deployment.start_another()).node)).keys


@pytest.mark.parametrize(("request_timeout", "delay_s"), [(2, 0.5), (20, 1)])
def test_slow_storage_after_a_close_delays_only_one_write(request_timeout, delay_s):
    @Setup().run
    async def _(deployment):
        machine = await start_and_settle(deployment, request_timeout=request_timeout)
        assert await machine.close_program(trio.Event()) is None
        machine.latency_s = 5

        assert [await time_write(machine) for _ in range(2)] == pytest.approx([delay_s, 0], abs=0.05)
        machine.repair()


def test_a_close_delays_no_write_once_another_member_has_joined(caplog):
    @Setup().run
    async def _(deployment):
        first = Machine(deployment.world)
        await first.start(**deployment.settings, bind=first.address)
        await deployment.start_member(second := Machine(deployment.world), name=second.name, join=first.address)
        await put(first, "a")
        first.latency_s = 0.2

        assert await first.close_program(trio.Event()) is None
        assert await time_write(first) < 0.2
        await second.stop()
        second.requests_left = 0
        await deployment.start_member(second)
        assert "cannot check whether" not in caplog.text, "only a sole member compares its directory at the start"


@pytest.mark.parametrize("reason", ["another member remains", "the storage fails"])
def test_only_a_sole_member_with_a_good_final_backup_delays_its_stop_for_maintenance(reason):
    """Any other stop takes as long as the backup alone, which is all that SIGTERM triggers."""

    @Setup().run
    async def _(deployment):
        first, durations = Machine(deployment.world), []
        await first.start(**deployment.settings, bind=first.address)
        if reason == "another member remains":
            await deployment.start_member(second := Machine(deployment.world), name=second.name, join=first.address)
        survived = trio.Event()
        for stop in (partial(first.receive_sigterm, survived), first.stop):
            first.repair()
            await put(first, "a")
            await trio.sleep(3)
            await put(first, "b")
            first.latency_s, started_at = 1, trio.current_time()
            if reason == "the storage fails":
                first.requests_left = 0
            assert bool(await stop()) == (reason == "the storage fails")
            durations.append(trio.current_time() - started_at)
            survived.set()

        assert durations[1] == pytest.approx(durations[0], abs=0.5)


@pytest.mark.parametrize("log_interval", [1, None])
def test_sigterm_during_the_replay_of_the_log_backs_up_the_writes_from_before_a_crash(log_interval):
    @Setup(log_interval=log_interval).run
    async def _(deployment):
        machine = await start_and_settle(deployment)
        await put(machine, "b")
        await machine.kill()
        await machine.start(until_ready=False, **deployment.settings)
        while (driver := machine.node._backend.core.driver) is None:
            await trio.lowlevel.checkpoint()
        assert driver.replica.raft.applied < driver.replica.raft.log.last_index

        assert await machine.receive_sigterm(trio.Event()) is None
        await machine.kill()
        assert (await read_state((await deployment.start_another()).node)).keys == {"a", "b"}


@pytest.mark.parametrize("restores_on_start", [True, False])
def test_a_failed_final_backup_is_an_error_only_if_the_disk_may_be_discarded(restores_on_start, caplog):
    @Setup(log_interval=None).run
    async def _(deployment):
        machine = await start_and_settle(deployment, **({} if restores_on_start else {"restore": None}))
        core = machine.node._backend.core
        await put(machine, "b")

        assert bool(await machine.kill()) == restores_on_start
        assert "the final backup failed" in caplog.text
        if restores_on_start:
            assert "the final backup failed" in await core.prepare_for_kill(None)


@pytest.mark.parametrize("log_interval", [1, None])
def test_a_failed_backup_after_sigterm_is_reported(log_interval):
    @Setup(log_interval=log_interval).run
    async def _(deployment):
        machine = await start_and_settle(deployment)
        machine.requests_left = 0
        await put(machine, "b")

        for stop in (machine.close_program, machine.receive_sigterm):
            assert "403" in await stop(trio.Event())


def test_an_upgraded_node_warns_if_its_first_backup_fails(monkeypatch, caplog):
    async def refuse_backups(store, name, *args, upload=ObjectStore.upload):
        if name.endswith(".backup"):
            raise PermissionError
        await upload(store, name, *args)

    monkeypatch.setattr(ObjectStore, "upload", refuse_backups)
    Setup(log_interval=None, origin="0.5.0", seed=1).run(lambda deployment: deployment.start())

    assert "the first backup failed" in caplog.text


@pytest.mark.parametrize("is_emptied", [False, True])
def test_a_restored_node_ships_its_first_state_only_if_the_backups_lack_it(is_emptied):
    @Setup().run
    async def _(deployment):
        await run_job(Machine(deployment.world), deployment.settings, "a")
        backups, machine = deployment.world.backups, Machine(deployment.world)
        await machine.command("restore", deployment.world.target, "--data-dir", machine.disk)
        if is_emptied:
            shutil.rmtree(backups)
            backups.mkdir()
        stored = deployment.world.objects().keys()
        await run_job(machine, deployment.settings | {"restore": None})

        assert any(name.endswith(".base") for name in deployment.world.objects().keys() - stored) == is_emptied


def test_a_manual_backup_stores_the_history_that_explains_it():
    @Setup(log_interval=None).run
    async def _(deployment):
        await (machine := await start_and_settle(deployment)).stop()
        machine.repair()
        await machine.start(**deployment.settings)
        for path in deployment.world.backups.glob("*/*.history"):
            path.unlink()
        await trio.sleep(1)
        assert not list(deployment.world.backups.glob("*/*.history"))

        assert await take_backup(machine)
        await trio.sleep(1)
        assert list(deployment.world.backups.glob("*/*.history"))
