"""The promises of restore on start, one by one. ``tests/guarantees/fencing`` searches their combinations."""

from __future__ import annotations

import shutil
from contextlib import nullcontext
from errno import ENOSPC
from unittest.mock import Mock

import pytest
import trio

import huton
from huton._runtime.backups.fence import FENCED_CHECK_S, IDLE_CHECK_S, LEASE_NS
from huton._runtime.object_store import ObjectStore
from huton.core.archive.plan import HISTORIES_KEPT
from tests.guarantees.restore_on_start.jobs import copy_of, put, run_job
from tests.guarantees.restore_on_start.model import Setup, read_state
from tests.guarantees.restore_on_start.world import Machine, Network, current_machine

pytestmark = pytest.mark.slow

on_each_storage = pytest.mark.parametrize("storage", ["directory", "s3"])


async def start(deployment, *keys, **settings):
    await (machine := Machine(deployment.world)).start(**deployment.settings | settings)
    await put(machine, *keys)
    return machine


async def crash(machine):
    """Unlike ``kill``, this leaves an idle instance no time to disown its claim."""
    record = (machine.disk / "claim").read_bytes()
    await machine.kill()
    (machine.disk / "claim").write_bytes(record)


async def keys_of(machine):
    return "".join(sorted((await read_state(machine.node)).keys))


async def restorable(deployment):
    return "".join(sorted((await deployment.restore())[1].keys))


def stored(deployment, suffix):
    return [name for name in deployment.world.objects() if name.endswith(suffix)]


@on_each_storage
def test_a_crash_loses_no_acknowledged_write(storage):
    @Setup(storage=storage).run
    async def _(deployment):
        for key in "abc":
            await (await start(deployment, key)).kill()

        assert await keys_of(await start(deployment)) == "abc"


def test_a_write_is_invisible_until_the_storage_has_it():
    @Setup().run
    async def _(deployment):
        machine = await start(deployment, "a")
        machine.requests_left, bucket = 0, machine.node.bucket("keys")

        with pytest.raises(huton.OutcomeUnknown):
            await put(machine, "b")
        assert bucket.get_local("b") is None
        with pytest.raises(huton.NoLeader, match="backup storage"):
            await bucket.get("a")
        assert "403" in (await machine.backup_status()).log_error

        machine.repair()
        await put(machine, "c")
        assert await keys_of(machine) == await restorable(deployment) == "abc"


def test_concurrent_writes_share_an_upload():
    @Setup().run
    async def _(deployment):
        machine = await start(deployment, "a")
        await trio.sleep(10)
        machine.requests.clear()
        async with trio.open_nursery() as nursery:
            for number in range(50):
                nursery.start_soon(put, machine, str(number))

        assert machine.requests["put"] <= 3


@pytest.mark.parametrize("keys", ["", "a"])
def test_an_idle_node_makes_few_requests(keys):
    @Setup().run
    async def _(deployment):
        machine = await start(deployment, *keys)
        await trio.sleep(10)
        machine.requests.clear()
        await trio.sleep(180)

        assert machine.requests.total() <= 3 * 5


@on_each_storage
def test_a_later_start_fences_the_writes_and_reads_of_an_earlier_one(storage):
    @Setup(storage=storage).run
    async def _(deployment):
        old = await start(deployment, "a")
        await trio.sleep(10)
        new = await start(deployment, "b")

        with pytest.raises(huton.OutcomeUnknown):
            await put(old, "x")
        with pytest.raises(huton.Fenced, match="a later instance"):
            await put(old, "y")
        with pytest.raises(huton.Fenced):
            await old.node.bucket("keys").get("a")
        await new.stop()
        await trio.sleep(2 * IDLE_CHECK_S)
        with pytest.raises(huton.Fenced):
            await put(old, "z")
        assert await restorable(deployment) == "ab"


def test_a_direct_read_needs_a_lease_even_if_no_task_has_run():
    @Setup().run
    async def _(deployment):
        machine = await start(deployment, "a")
        await machine.node.bucket("keys").get("a")
        reads = machine.node._backend.core.direct_reads
        assert reads.try_get(b"keys", b"a", None) == b""

        deployment.world.clock.jump(LEASE_NS / 1e9)
        assert reads.try_get(b"keys", b"a", None) != b""
        assert machine.node._backend.try_read_point() is None


@on_each_storage
@pytest.mark.parametrize("keys", ["", "a"])
def test_an_instance_resumes_after_jobs_that_only_read(storage, keys):
    @Setup(storage=storage).run
    async def _(deployment):
        production = await start(deployment, *keys)
        jobs = [await start(deployment) for _ in range(2)]
        assert await keys_of(jobs[1]) == keys
        for job in jobs:
            with pytest.raises(huton.Fenced):
                await keys_of(production)
            await job.stop()
        await trio.sleep(FENCED_CHECK_S + 0.1)

        await put(production, "b")
        await production.kill()
        assert await keys_of(await start(deployment)) == keys + "b"


def test_an_instance_resumes_after_a_job_whose_disk_is_full_when_it_closes(monkeypatch):
    @Setup().run
    async def _(deployment):
        service, job = await start(deployment, "a"), await start(deployment)
        assert await keys_of(job) == "a"
        with monkeypatch.context() as patch:
            patch.setattr("huton._runtime.backups.fence.write_durably", write := Mock(side_effect=OSError(ENOSPC, "")))
            await job.stop()
        await trio.sleep(FENCED_CHECK_S + 1)

        await put(service, "b")
        assert write.called and not (job.disk / "claim").exists()
        assert await restorable(deployment) == "ab"


def test_an_instance_that_resumes_shows_the_write_that_a_job_has_seen(monkeypatch):
    async def upload_and_hang(store, *args, upload=ObjectStore.upload):
        await upload(store, *args)
        await reply.wait()

    reply = trio.Event()

    @Setup().run
    async def _(deployment):
        production = await start(deployment, "a")
        await trio.sleep(10)
        with monkeypatch.context() as patch, trio.move_on_after(1):
            patch.setattr(ObjectStore, "upload", upload_and_hang)
            await put(production, "x")
        job = await start(deployment)
        assert await keys_of(job) == "ax"
        await job.stop()

        with pytest.raises(huton.NoLeader):
            await keys_of(production)
        reply.set()
        assert await keys_of(production) == "ax"


def test_an_idle_instance_stays_fenced_if_a_job_has_seen_a_late_write():
    @Setup().run
    async def _(deployment):
        old = await start(deployment, "a")
        await trio.sleep(10)
        new = await start(deployment)
        with pytest.raises(huton.OutcomeUnknown):
            await put(old, "x")
        job = await start(deployment)
        assert await keys_of(job) == "ax"
        await job.stop()

        with pytest.raises(huton.Fenced, match="that this one lacks"):
            await keys_of(new)
        await crash(new)
        await new.start(**deployment.settings)
        assert await keys_of(new) == "ax"


def test_jobs_that_only_read_do_not_fill_the_storage():
    @Setup().run
    async def _(deployment):
        await start(deployment, "a")
        for _ in range(2 * HISTORIES_KEPT + 3):
            await run_job(Machine(deployment.world), deployment.settings)

        assert len(stored(deployment, ".claim")) == 1
        assert len(stored(deployment, ".history")) <= 2 * HISTORIES_KEPT


@pytest.mark.parametrize("port", ["bind", "http", "resp"])
def test_a_start_that_fails_on_a_port_fences_nobody(port, monkeypatch):
    async def refuse(*_):
        raise OSError("the port is taken")

    @Setup().run
    async def _(deployment):
        await start(deployment, "a")
        monkeypatch.setattr(Network, "listen", refuse)
        with pytest.raises(huton.ConfigError, match="cannot listen"):
            await (failing := Machine(deployment.world)).start(**deployment.settings, **{port: "127.0.0.1:9"})

        assert not failing.requests


def test_a_start_whose_ports_collide_with_each_other_fences_nobody(monkeypatch):
    async def listen_once(network, host, port, listen=Network.listen):
        if port in network._listeners:
            raise OSError("the port is taken")
        return await listen(network, host, port)

    @Setup().run
    async def _(deployment):
        await start(deployment, "a")
        failing = Machine(deployment.world)
        monkeypatch.setattr(Network, "listen", listen_once)
        with pytest.raises(huton.ConfigError, match="http: cannot listen"):
            await failing.start(**deployment.settings, bind=failing.address, http=failing.address)

        assert not failing.requests


def test_a_start_that_fails_after_its_claim_lets_the_earlier_instance_resume():
    @Setup().run
    async def _(deployment):
        production = await start(deployment, "a")
        for name in stored(deployment, ".base"):
            (deployment.world.backups / name).write_bytes(b"damaged")
        with pytest.raises(huton.ConfigError, match="damaged"):
            await start(deployment)
        await trio.sleep(FENCED_CHECK_S + 0.1)

        await put(production, "b")


def test_a_start_that_is_fenced_midway_fails():
    async def start_slowly(deployment):
        with pytest.raises(huton.BackupUnavailable, match="a later instance"):
            await start(deployment)

    @Setup().run
    async def _(deployment):
        await (await start(deployment, "a")).kill()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(start_slowly, deployment)
            await trio.sleep(0.5)
            nursery.start_soon(start, deployment, "b")


@pytest.mark.parametrize("is_used", [False, True])
def test_a_start_that_is_cut_off_at_any_request_fails_or_has_the_data(is_used):
    @Setup().run
    async def _(deployment):
        await (machine := await start(deployment, "a")).kill()
        for requests in range(50):
            machine = machine if is_used else Machine(deployment.world)
            machine.requests_left = requests
            try:
                await machine.start(until_ready=False, **deployment.settings)
                break
            except huton.ConfigError as error:
                message = str(error)
            assert "403" in message

        assert requests > 3
        assert machine.node.bucket("keys").get_local("a") == b""


@pytest.mark.parametrize("has_crashed", [False, True])
def test_only_the_directory_of_the_last_instance_continues_its_timeline(has_crashed):
    @Setup().run
    async def _(deployment):
        original = await start(deployment, "a")
        cluster_id = original.node.status().cluster_id
        await (original.kill() if has_crashed else original.stop())
        copy = copy_of(original)

        await original.start(**deployment.settings)
        assert original.node.status().cluster_id == cluster_id
        await copy.start(**deployment.settings)
        assert copy.node.status().cluster_id != cluster_id
        assert await keys_of(copy) == "a"


def test_a_directory_is_replaced_although_it_has_a_write_that_was_never_acknowledged():
    @Setup().run
    async def _(deployment):
        old = await start(deployment, "a")
        old.requests_left = 0
        with pytest.raises(huton.OutcomeUnknown):
            await put(old, "x")
        await old.kill()
        await (await start(deployment, "b")).kill()

        await old.start(**deployment.settings)
        assert await keys_of(old) == "ab"


@pytest.mark.parametrize("write", ["set", "rate limit"])
def test_a_restart_stores_a_first_write_that_only_the_log_has(write):
    @Setup().run
    async def _(deployment):
        await (await start(deployment, "a")).stop()
        job = await start(deployment)
        record, job.requests_left = (job.disk / "claim").read_bytes(), 0
        with trio.move_on_after(1):
            await (put(job, "w") if write == "set" else job.node.rate_limit("r", 1, per=3600))
        await job.kill()
        (job.disk / "claim").write_bytes(record)  # The crash came between the log's sync and the record's update.
        before = stored(deployment, ".segment")

        await job.start(**deployment.settings)
        assert stored(deployment, ".segment") != before
        keys = await keys_of(job)
        await job.stop()
        assert await restorable(deployment) == keys == ("aw" if write == "set" else "a")


@pytest.mark.parametrize("end", [Machine.stop, crash])
def test_a_reader_keeps_its_directory_if_the_backups_have_lost_what_it_restored(end):
    @Setup().run
    async def _(deployment):
        await (await start(deployment, "a")).stop()
        await end(job := await start(deployment))
        for name in stored(deployment, (".segment", ".backup")):
            (deployment.world.backups / name).unlink()

        await job.start(**deployment.settings)
        assert await keys_of(job) == await restorable(deployment) == "a"


def test_a_reader_is_replaced_although_the_base_that_it_restored_is_gone():
    @Setup().run
    async def _(deployment):
        production = await start(deployment, "a")
        await production.node.bucket("b").set("session", b"", ttl=10)
        await (job := await start(deployment)).stop()
        await trio.sleep(20)
        for name in stored(deployment, ".base"):
            (deployment.world.backups / name).unlink()
        while not stored(deployment, ".base"):
            await trio.sleep(60)
        await put(production, "b")
        await production.kill()

        await job.start(**deployment.settings)
        assert await keys_of(job) == await restorable(deployment) == "ab"


def test_a_readers_directory_is_not_outdated_by_an_expiry():
    @Setup(storage="directory").run
    async def _(deployment):
        production = await start(deployment, "a")
        await production.node.bucket("b").set("session", b"", ttl=10)
        await (job := await start(deployment)).stop()
        await trio.sleep(20)
        await production.kill()

        await run_job(job, {}, "x")
        await run_job(job, deployment.settings)
        assert await restorable(deployment) == "ax"


def test_writes_without_restore_on_start_are_stored_before_the_node_serves():
    @Setup().run
    async def _(deployment):
        await (machine := await start(deployment, "a")).stop()
        await run_job(machine, {}, "b")
        await machine.start(**deployment.settings)
        await machine.kill()

        assert await keys_of(await start(deployment)) == "ab"


@pytest.mark.parametrize("is_settled", [False, True])
def test_a_node_whose_objects_are_gone_refuses_writes_until_a_restart_stores_its_data(is_settled):
    @Setup().run
    async def _(deployment):
        machine = await start(deployment, "a")
        await trio.sleep(10 * is_settled)
        await put(machine, "b")
        await trio.sleep(10 * is_settled)
        shutil.rmtree(deployment.world.backups / "huton-timelines")
        await trio.sleep(IDLE_CHECK_S + 1)
        with pytest.raises(huton.Fenced, match="claim is missing"):
            await put(machine, "x")
        await machine.kill()

        await run_job(machine, deployment.settings)
        assert await keys_of(await start(deployment)) == "ab"


@pytest.mark.parametrize("keys", ["", "x"])
def test_a_directory_is_not_replaced_by_a_cluster_that_began_after_the_loss_of_its_backups(keys):
    @Setup().run
    async def _(deployment):
        await (machine := await start(deployment, "a")).stop()
        for path in deployment.world.backups.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        for written in ("", keys):  # The second one has a higher floor than the directory.
            await (await start(deployment, *written)).kill()

        with pytest.raises(huton.ConfigError, match="may have writes that they lack"):
            await machine.start(**deployment.settings)
        await machine.start()
        assert await keys_of(machine) == "a"


def test_an_explicit_restore_has_no_conflict_with_a_write_that_it_has(monkeypatch):
    monkeypatch.setattr("huton.core.archive.commits.SEAL_DELAY_NS", 1000 * 10**9)

    @Setup().run
    async def _(deployment):
        original = await start(deployment, "a", "b")
        await trio.sleep(10)
        await put(original, "c")
        restored, _ = await deployment.restore()
        await run_job(restored, deployment.settings, "d")
        await original.stop()  # Only now does a name show the revision of its last write.

        assert await keys_of(await start(deployment)) == "abcd"


@pytest.mark.parametrize("keys", ["", "c"])
def test_an_explicit_restore_notices_the_last_write_of_a_source_that_was_killed(keys):
    @Setup().run
    async def _(deployment):
        original = await start(deployment, "a", "b")
        await trio.sleep(10)
        restored, _ = await deployment.restore()
        await put(original, *keys)
        await original.kill()

        for restore in (deployment.world.target, None):
            with pytest.raises(huton.ConfigError, match="lacks") if keys else nullcontext():
                await run_job(restored, deployment.settings | {"restore": restore})
        assert await keys_of(await start(deployment)) == "ab" + keys


def test_a_scheduled_backup_does_not_displace_the_archive_with_its_locks():
    @Setup(interval=4).run
    async def _(deployment):
        machine = await start(deployment)
        current_machine.set(machine)
        with trio.CancelScope() as scope:
            async with machine.node.lock("held", ttl=600):
                await trio.sleep(4.5)
                machine.requests_left = 0
                scope.cancel()
        await machine.kill()

        with pytest.raises(huton.LockTaken):
            async with (await start(deployment)).node.lock("held", timeout=0):
                pass


def test_a_node_with_restore_on_start_refuses_members():
    @Setup().run
    async def _(deployment):
        first, second = Machine(deployment.world), Machine(deployment.world)
        await first.start(**deployment.settings, bind=first.address)
        await second.start(until_ready=False, name="second", bind=second.address, join=first.address)
        await trio.sleep(5)
        assert len(first.node.status().members) == 1

        await first.stop()
        await first.start(bind=first.address)
        await second.node.wait_ready()
        await first.stop()
        with pytest.raises(huton.ConfigError, match="several members"):
            await first.start(**deployment.settings, bind=first.address)
