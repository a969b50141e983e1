"""What a node does when the backups have continued without its data directory."""

from __future__ import annotations

import shutil

import pytest
import trio

import huton
from huton._lmdb.storage import LmdbStorage
from huton._runtime.object_store import ObjectStore
from huton.core.archive.lineage import list_backups
from tests.guarantees.restore_on_start.jobs import choices, copy_of, put, run_job, slow_down
from tests.guarantees.restore_on_start.model import KEEP, Setup, read_state
from tests.guarantees.restore_on_start.world import Machine, current_machine

pytestmark = pytest.mark.slow

with_and_without_log = pytest.mark.parametrize("log_interval", [1, None])


@pytest.mark.parametrize("is_copy", [False, True])
def test_an_outdated_directory_is_restored_and_its_files_stay(is_copy):
    @Setup().run
    async def _(deployment):
        await run_job(old := Machine(deployment.world), deployment.settings, "a")
        await run_job(copy_of(old) if is_copy else Machine(deployment.world), deployment.settings, "b")
        await old.start(**deployment.settings)
        assert (await read_state(old.node)).keys == {"a", "b"}

        old.disk /= "former"
        await old.stop()
        await old.start()
        assert (await read_state(old.node)).keys == {"a"}


@with_and_without_log
@pytest.mark.parametrize("other_keys", ["x", "xy", "xyz"])
def test_a_directory_with_lost_writes_is_refused_whatever_revision_its_copy_has_reached(other_keys, log_interval):
    @Setup(log_interval=log_interval).run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await run_job(original := Machine(deployment.world), settings, "a")
        copy = copy_of(original)
        await original.start(**settings)
        await put(original, "b", "c")
        await original.kill()
        await run_job(copy, settings, *other_keys)

        with pytest.raises(huton.ConfigError, match="may have writes that they lack"):
            await original.start(**deployment.settings)
        await original.start()
        assert (await read_state(original.node)).keys == {"a", "b", "c"}


@pytest.mark.parametrize(("storage", "log_interval"), [("directory", None), ("directory", 1), ("s3", None), ("s3", 1)])
def test_a_copy_that_only_reads_does_not_outdate_the_original(storage, log_interval):
    @Setup(storage=storage, log_interval=log_interval, interval=4).run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await run_job(original := Machine(deployment.world), settings, "a")
        await (copy := copy_of(original)).start(**settings)
        await trio.sleep(20)
        await copy.stop()

        await run_job(original, settings, "b")
        await original.start(**settings)
        assert (await read_state(original.node)).keys == {"a", "b"}


@pytest.mark.parametrize(("storage", "log_interval"), [("directory", None), ("s3", None), ("s3", 1)])
def test_a_copy_without_restore_on_start_needs_a_new_place_for_its_backups(storage, log_interval):
    @Setup(storage=storage, log_interval=log_interval, interval=4).run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await run_job(original := Machine(deployment.world), settings, "a")
        copy = copy_of(original)
        await run_job(original, settings, "b")
        stored = deployment.world.objects().keys()

        with pytest.raises(huton.ConfigError, match=r"is outdated.*new place for its backups"):
            await copy.start(**settings)
        assert deployment.world.objects().keys() == stored

        (place := deployment.world.root / "new place").mkdir()
        await copy.start(backup_dir=place)
        assert (await read_state(copy.node)).keys == {"a"}


@pytest.mark.parametrize("storage", ["directory", "s3"])
def test_a_copy_that_runs_beside_its_original_backs_up_as_another_history(storage):
    @Setup(storage=storage, log_interval=None, interval=4).run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await run_job(original := Machine(deployment.world), settings, "a")
        await (copy := copy_of(original)).start(**settings)
        await run_job(original, settings, *"bbbbbbbbbbbb")
        stored = deployment.world.objects().keys()

        for _ in range(KEEP + 2):
            await put(copy, *"xyz")
            await trio.sleep(5)
            assert "a restore cannot choose" in (await copy.backup_status()).error
        await copy.stop()

        assert stored <= deployment.world.objects().keys()
        assert len(deployment.world.objects().keys() - stored) <= 2 * KEEP
        assert await choices(deployment) == {frozenset("ab"), frozenset("axyz")}


def test_a_follower_that_lags_behind_the_backups_is_not_outdated():
    @Setup(interval=4).run
    async def _(deployment):
        fleet = await deployment.bootstrap_fleet()
        await put(fleet[0], "a")
        await fleet[2].kill()
        await put(fleet[0], "b")
        await trio.sleep(15)

        await deployment.start_member(fleet[2])
        await trio.sleep(15)
        assert (await read_state(fleet[2].node)).keys == {"a", "b"}


@with_and_without_log
def test_unreachable_storage_delays_a_start_briefly_without_restore_on_start(log_interval, caplog):
    async def hang(*_, **__):
        await trio.sleep(30)
        raise TimeoutError

    @Setup(log_interval=log_interval).run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await run_job(image := Machine(deployment.world), {}, "a")
        await run_job(copy_of(image), settings, "b")
        stored, copy, started_at = deployment.world.objects().keys(), copy_of(image), trio.current_time()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(ObjectStore, "_run", hang)
            await copy.start(**settings)
            assert trio.current_time() - started_at < 2
            assert "cannot check whether" in caplog.text
            await put(copy, *"xyz")
            await copy.kill()
        with pytest.raises(huton.ConfigError, match="is outdated"):
            await copy.start(**settings)
        assert deployment.world.objects().keys() == stored


def test_a_start_with_backups_verifies_the_state_once(monkeypatch):
    checks = []

    def check_state(*args, original=LmdbStorage.check_state):
        checks.append(original(*args))

    @Setup().run
    async def _(deployment):
        await run_job(Machine(deployment.world), deployment.settings, "a")
        await run_job(machine := Machine(deployment.world), deployment.settings, "b")
        monkeypatch.setattr(LmdbStorage, "check_state", check_state)
        await machine.start(**deployment.settings)
        assert len(checks) == 1


@pytest.mark.parametrize("is_copy", [False, True])
def test_slow_storage_delays_only_the_start_of_an_outdated_directory(is_copy, monkeypatch):
    @Setup().run
    async def _(deployment):
        monkeypatch.setattr("huton._runtime.object_store.PAGE_OBJECTS", 4)
        settings = deployment.settings | {"restore": None}
        await run_job(old := Machine(deployment.world), settings, "a")
        new = copy_of(old) if is_copy else (await deployment.restore())[0]
        await new.start(**settings)
        for key in "bcdefghi":
            await put(new, key)
            await trio.sleep(1.5)
        await new.stop()
        slow_down(monkeypatch, 1)

        started_at = trio.current_time()
        await new.start(**settings)
        assert trio.current_time() - started_at < 2
        await new.stop()
        with pytest.raises(huton.ConfigError, match="is outdated"):
            await old.start(**settings)


def test_a_start_that_did_not_wait_for_slow_storage_fails_soon_afterwards(monkeypatch):
    @Setup(log_interval=None).run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await (old := Machine(deployment.world)).start(**settings)
        await put(old, "a")
        await trio.sleep(2)  # No backup is due for the rest of the day.
        await old.stop()
        await run_job(copy_of(old), settings, "b")
        slow_down(monkeypatch, 2)
        current_machine.set(old)

        started_at = trio.current_time()
        with pytest.raises(huton.ConfigError, match="is outdated"):
            async with huton.open(old.disk, shared=False, **settings):
                assert trio.current_time() - started_at < 2
                await trio.sleep(30)


def test_a_member_that_started_without_its_storage_accepts_the_backups_of_members_that_joined():
    @Setup(log_interval=None, interval=4).run
    async def _(deployment):
        first, second = Machine(deployment.world), Machine(deployment.world)
        await run_job(first, deployment.settings | {"restore": None}, "a")
        first.requests_left = 0
        await deployment.start_member(first)
        await deployment.start_member(second, name=second.name, join=first.address)
        await put(first, "b")
        await trio.sleep(15)
        assert (await first.backup_status()).member == second.name
        first.repair()
        second.requests_left = 0
        await put(first, "c")
        await trio.sleep(15)

        assert (await deployment.restore())[1].keys == set("abc")


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize(("storage", "log_interval"), [("directory", None), ("s3", 1)])
def test_a_copy_backs_up_normally_once_the_other_backups_are_gone(storage, log_interval, is_running):
    @Setup(storage=storage, log_interval=log_interval, interval=4).run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await run_job(original := Machine(deployment.world), settings, "a")
        await (copy := copy_of(original)).start(**settings)
        await run_job(original, settings, *"bbbbbbbb")
        await put(copy, "x")
        await trio.sleep(5)
        if not is_running:
            await copy.stop()
        shutil.rmtree(deployment.world.backups)
        deployment.world.backups.mkdir()
        if is_running:
            await trio.sleep(9)
            await copy.stop()

        for key in "yz":
            assert await run_job(copy, deployment.settings, key) is None
        assert (await deployment.restore())[1].keys == set("axyz")


def test_the_backups_of_an_idle_copy_do_not_make_the_original_outdated():
    @Setup(log_interval=None, interval=4).run
    async def _(deployment):
        await run_job(original := Machine(deployment.world), deployment.settings, "a")
        await (copy := copy_of(original)).start(**deployment.settings)
        await trio.sleep(4 * (KEEP + 2))
        await copy.stop()

        assert await run_job(original, deployment.settings, "b") is None
        assert (await deployment.restore())[1].keys == {"a", "b"}


@with_and_without_log
def test_copies_that_run_at_once_do_not_both_report_a_final_backup(log_interval, caplog):
    @Setup(log_interval=log_interval).run
    async def _(deployment):
        settings = deployment.settings | {"restore": None}
        await run_job(original := Machine(deployment.world), settings, "a")
        pair = {"b": original, "x": copy_of(original)}
        for machine in pair.values():
            await machine.start(**settings)
        for key, machine in pair.items():
            await put(machine, key)
            await trio.sleep(2)

        for machine in pair.values():
            await machine.stop()
        assert "the final backup failed" in caplog.text
        assert "Choose one" in (await deployment.restore())[1]


@with_and_without_log
def test_a_copy_of_a_restored_directory_does_not_repeat_the_rollback(log_interval):
    @Setup(log_interval=log_interval).run
    async def _(deployment):
        await run_job(Machine(deployment.world), deployment.settings, "a")
        restored, _ = await deployment.restore()
        copy = copy_of(restored)
        await run_job(restored, deployment.settings, "b")

        with pytest.raises(huton.ConfigError, match="is outdated"):
            await copy.start(**deployment.settings)


def test_a_fleet_that_was_rolled_back_keeps_the_later_backups():
    @Setup(log_interval=None, interval=4).run
    async def _(deployment):
        async def run_fleet(machines, keys, seconds):
            async with trio.open_nursery() as nursery:
                for machine in machines:
                    nursery.start_soon(deployment.start_member, machine)
            await put(machines[0], *keys)
            await trio.sleep(seconds)
            for machine in machines:
                await machine.kill()

        fleet = await deployment.bootstrap_fleet()
        await put(fleet[0], "a")
        await trio.sleep(5)
        for machine in fleet:
            await machine.kill()
        copies = [copy_of(machine) for machine in fleet]
        await run_fleet(fleet, "bcdefghijk", 9)
        stored = deployment.world.objects().keys()
        for copy, machine in zip(copies, fleet, strict=True):
            copy.address = machine.address
        await run_fleet(copies, "x", 30)

        assert stored <= deployment.world.objects().keys()
        assert await choices(deployment) == {frozenset("abcdefghijk"), frozenset("ax")}


def test_a_server_that_lists_in_any_order_is_tolerated():
    @Setup(storage="odd-s3").run
    async def _(deployment):
        await deployment.take("write wait:5 " * 12 + "replace start_twice_at_once restore_moment")
        assert len(deployment.world.objects()) > 12


@with_and_without_log
def test_an_explicit_restore_of_the_latest_state_is_refused_if_the_original_kept_writing(log_interval):
    @Setup(log_interval=log_interval).run
    async def _(deployment):
        await run_job(original := Machine(deployment.world), deployment.settings, "a")
        restored, _ = await deployment.restore()
        await run_job(original, deployment.settings, "b")
        for restore in (deployment.world.target, None):
            with pytest.raises(huton.ConfigError, match="lacks"):
                await restored.start(**deployment.settings | {"restore": restore})
        assert (await deployment.restore())[1].keys == {"a", "b"}


@with_and_without_log
def test_an_explicit_restore_is_outdated_once_a_later_instance_has_written(log_interval):
    @Setup(log_interval=log_interval).run
    async def _(deployment):
        await run_job(Machine(deployment.world), deployment.settings, "a")
        restored, _ = await deployment.restore()
        await run_job(restored, deployment.settings)
        await run_job(Machine(deployment.world), deployment.settings, "b")
        await restored.start(**deployment.settings)
        assert (await read_state(restored.node)).keys == {"a", "b"}


async def restore_by_name(deployment):
    """Return a machine with the last scheduled backup, which the operator has chosen."""
    return (await deployment.restore(list_backups(deployment.world.objects())[0].name))[0]


@pytest.mark.parametrize("successor", ["restore on start", "rollback", "long line"])
def test_a_rollback_that_was_never_stored_is_refused_once_a_later_instance_has_written(successor, monkeypatch):
    async def refuse(*_):
        raise PermissionError

    monkeypatch.setattr("huton.core.archive.plan.TIMELINES_REMEMBERED", 1)

    @Setup(log_interval=None, interval=4).run
    async def _(deployment):
        await run_job(Machine(deployment.world), deployment.settings | {"restore": None}, "a")
        restored = await restore_by_name(deployment)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(ObjectStore, "upload", refuse)
            await run_job(restored, deployment.settings | {"restore": None}, "x")
        for _ in range(2 * KEEP + 2 if successor == "long line" else 1):
            await trio.sleep(4)
            machine = await restore_by_name(deployment) if successor == "rollback" else Machine(deployment.world)
            await run_job(machine, deployment.settings, "b")

        with pytest.raises(huton.ConfigError, match="may have writes that they lack"):
            await restored.start(**deployment.settings)


def test_a_damaged_history_does_not_hide_that_a_directory_is_outdated():
    @Setup(log_interval=None).run
    async def _(deployment):
        await run_job(old := Machine(deployment.world), deployment.settings | {"restore": None}, "a")
        await run_job(Machine(deployment.world), deployment.settings, "b")
        max(deployment.world.backups.glob("*/*.history")).write_bytes(b"damaged")

        with pytest.raises(huton.ConfigError, match="is outdated"):
            await old.start(**deployment.settings)


@pytest.mark.parametrize("keys", ["", "b"])
def test_a_cluster_without_a_timeline_can_continue_the_backups_of_one_that_has_it(keys):
    """A node with only a ``backup_dir`` has no timeline, like a node of huton 0.5."""

    @Setup(storage="directory", log_interval=None).run
    async def _(deployment):
        plain = deployment.settings | {"restore": None}
        await run_job(first := Machine(deployment.world), plain, "a")
        await run_job(old := Machine(deployment.world), deployment.settings, *keys)
        if keys:
            await run_job(old, plain, *keys)
        await trio.sleep(2)
        await run_job(await restore_by_name(deployment) if keys else first, plain, "c")

        await old.start(**deployment.settings)
        assert (await read_state(old.node)).keys == {"a", *keys, "c"}


def test_a_directory_that_began_beside_unrelated_backups_is_refused():
    @Setup().run
    async def _(deployment):
        for key in "ab":
            await run_job(Machine(deployment.world), deployment.settings, key)
        await run_job(other := Machine(deployment.world), {}, "x")
        with pytest.raises(huton.ConfigError, match="without restore on start has written"):
            await other.start(**deployment.settings)
        await run_job(other, deployment.settings | {"restore": None})
        with pytest.raises(huton.ConfigError, match="2 clusters"):
            await other.start(**deployment.settings)
        assert await choices(deployment) == {frozenset("ab"), frozenset("x")}


def test_a_directory_keeps_opening_after_an_unrelated_cluster_has_written_to_its_prefix():
    @Setup().run
    async def _(deployment):
        await run_job(own := Machine(deployment.world), deployment.settings, "a")
        await run_job(other := Machine(deployment.world), {}, "x")
        await run_job(other, deployment.settings | {"restore": None}, "y")

        await run_job(own, deployment.settings, "b")
        assert await choices(deployment) == {frozenset("ab"), frozenset("xy")}
