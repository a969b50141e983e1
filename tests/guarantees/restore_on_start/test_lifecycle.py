"""Fixed histories of a deployment with restore on start.

``python -m tests.guarantees.restore_on_start`` searches for others.
"""

from __future__ import annotations

import shutil
from collections import Counter

import pytest
import trio

import huton
from huton.core.archive import commits, plan
from tests.guarantees.restore_on_start.model import (
    SAMPLES,
    WITHOUT_TIMELINES,
    Setup,
    State,
    check_history,
    draw_history,
    read_state,
)
from tests.guarantees.restore_on_start.world import Machine

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(7, 19))
def test_random_history_keeps_each_promise(seed):
    check_history(*draw_history(seed))


@pytest.mark.parametrize(
    "steps",
    [
        "take_numbers crash:1 take_numbers crash:1 take_numbers",
        "write stop overlap_with_idle_predecessor:81 write reopen_retired_disk:5 replace",
        "write open_without_settings:72 write replace",
        "write stop crash_and_stop_early:0 crash_and_stop_early:2 write replace",
        "roll_back:90 take_numbers replace",
        "run_scripts:1 run_scripts:2 replace",
        "recover write replace",
        "start_after_worker replace",
        "write overlap_with_reader fail_storage:1 fail_storage:2 close_often replace",
        "write_on_two_instances replace",
        "start_twice_at_once write replace",
        "write start_from_copy:1 start_from_copy:2 return_to_crashed_disk return_to_retired_disk replace",
    ],
)
def test_history_keeps_each_promise(steps):
    check_history(Setup(interval=4), steps)


def test_a_new_place_gets_the_data_without_another_write():
    check_history(Setup("directory"), "write wait " + " ".join(f"move_backups:{n}" for n in range(6)))


def test_a_successors_unshipped_writes_do_not_hide_an_earlier_moment():
    check_history(
        Setup(storage="s3", origin="0.4.0", seed=4100),
        "crash_after_write:98 wait:73 run_scripts:28 crash_early:51 roll_back:87",
    )


def test_a_moment_in_the_second_of_a_backup_has_its_writes_if_a_successor_had_started_from_it():
    setup = Setup("directory", interval=4, origin="0.6.0", seed=1360064)
    check_history(setup, "overlap_with_idle_predecessor:86 crash:23 restore_moment:5")


def test_a_reader_does_not_push_out_the_backups_that_a_rollback_has_replaced():
    setup = Setup("odd-s3", interval=4, origin="0.6.0", seed=1480122)
    check_history(setup, "roll_back:7 write_on_two_instances:67 roll_back:30 wait:17 overlap_with_reader:36")


def test_a_replaced_disk_of_an_older_release_is_restored():
    @Setup(origin="0.5.0", seed=1).run
    async def _(deployment):
        old = deployment.machine
        await deployment.take("replace write stop")
        assert await deployment.start_old_disk(old, may_refuse=False)


@pytest.mark.parametrize(("is_paused", "left"), [(False, 885), (True, 985)])
def test_downtime_counts_unless_time_is_paused(is_paused, left):
    @Setup().run
    async def _(deployment):
        deployment.settings["pause_time_while_down"] = is_paused
        await (await deployment.start()).bucket("b").set("k", b"", ttl=1000)
        await trio.sleep(15)
        await deployment.take("write stop" if is_paused else "stop")
        await trio.sleep(100)
        await deployment.lose_disk()

        assert await deployment.machine.node.bucket("b").ttl("k") == pytest.approx(left, abs=2)


def test_start_keeps_rate_limits_and_uploads_no_copy_of_the_data():
    @Setup().run
    async def _(deployment):
        assert (await (await deployment.start()).rate_limit("mail", 1, per=3600)).allowed
        await deployment.take("wait stop")
        before = deployment.world.objects().keys()
        await deployment.take("replace write crash")

        assert not (await deployment.machine.node.rate_limit("mail", 1, per=3600)).allowed
        assert not [name for name in deployment.world.objects().keys() - before if name.endswith((".base", ".backup"))]


def test_directory_that_took_a_write_is_never_restored_over():
    @Setup().run
    async def _(deployment):
        await deployment.take("write stop")
        await (machine := Machine(deployment.world)).start()
        await machine.node.bucket("keys").set("own", b"")
        await machine.stop()
        with pytest.raises(huton.ConfigError, match="is not restored"):
            await machine.start(**deployment.settings)

        await machine.start()
        assert (await read_state(machine.node)).keys == {"own"}


# ------------------------------------------------------------------ the prefixes of earlier releases


@pytest.mark.parametrize("release", sorted(SAMPLES.keys() - WITHOUT_TIMELINES))
def test_released_timelines_restore_each_moment(release):
    @Setup(origin=release).run
    async def _(deployment):
        for instance in deployment.inherited:
            _, state = await deployment.restore("", "--at", instance["time"])
            assert state == (set(instance["keys"]), instance["jobs"])


@pytest.mark.parametrize("steps", ["write stop", "write crash"])
def test_upgraded_directory_may_stop_at_once(steps):
    check_history(Setup(origin="0.5.0", seed=1), f"{steps} replace write replace restore_moment")


@pytest.mark.parametrize("interval", [4, 86400])
def test_idle_upgraded_directory_may_overlap_with_its_successor(interval):
    setup = Setup(interval=interval, origin="0.5.0", seed=1)
    check_history(setup, "overlap_with_idle_predecessor:19 restore_beside:2")


def test_restore_reads_a_history_that_an_upgraded_node_has_encoded_anew_since_the_listing():
    check_history(Setup("s3", interval=4, origin="0.6.0", seed=910195), "overlap_with_reader:22")


def test_disk_whose_rollback_was_never_stored_serves_no_stale_data():
    setup = Setup("s3", origin="0.5.0", seed=910141)
    check_history(setup, "roll_back:34 return_to_crashed_disk:14")


def test_recovery_continues_a_start_that_has_stored_no_write():
    check_history(Setup("s3", interval=4, seed=6), "write:68 crash_early:87 crash:89 recover:33 replace:84")


@pytest.mark.parametrize("release", WITHOUT_TIMELINES)
def test_released_backups_and_moments_still_restore_after_an_upgrade(release):
    @Setup(origin=release, interval=4).run
    async def _(deployment):
        await deployment.take("take_numbers run_scripts")
        for instance in deployment.inherited:
            assert (await deployment.restore(instance["backup"]))[1] == (set(instance["keys"]), instance["jobs"])
        listing = await deployment.machine.command("restore", deployment.world.target, "--list")
        ends = [row["to"] for row in listing.rows if any(n.startswith(f"{row['name']}/") for n in deployment.protected)]
        states = [(await deployment.restore("", "--at", end))[1] for end in ends]

        written = [State(frozenset(each["keys"]), each["jobs"]) for each in deployment.inherited if each["numbers"]]
        assert states == ([] if release == "0.4.0" else written)


@pytest.mark.parametrize("release", SAMPLES)
def test_late_write_of_a_replaced_release_is_a_conflict(release):
    @Setup(origin=release).run
    async def _(deployment):
        await deployment.take("write stop")
        shutil.copytree(deployment.world.root / "late", deployment.world.backups, dirs_exist_ok=True)

        with pytest.raises(huton.ConfigError, match="Choose one"):
            await deployment.start_another()


def test_each_moment_after_a_start_from_a_scheduled_backup_restores():
    @Setup().run
    async def _(deployment):
        await deployment.machine.start(**deployment.settings | {"restore": None, "backup_log_interval": None})
        await deployment.machine.node.bucket("keys").set("old", b"")
        await deployment.machine.stop()
        machine, moments = await deployment.start_another(), []
        for key in "ab":
            moments.append((deployment.world.time() + 0.02, await read_state(machine.node)))
            await trio.sleep(0.04)
            await machine.node.bucket("keys").set(key, b"")
        await machine.stop()

        for moment, state in moments:
            assert (await deployment.restore("", "--at", f"{moment:.3f}"))[1] == state


# ------------------------------------------------------------------ costs


@pytest.mark.parametrize(("restarts", "warmup"), [(45, 30), pytest.param(1000, 200, marks=pytest.mark.long)])
def test_storage_and_requests_do_not_grow_with_restarts(restarts, warmup, monkeypatch):
    """Each interval has five instances. One of them only reads, and one crashes."""
    if warmup < plan.TIMELINES_REMEMBERED:
        monkeypatch.setattr(plan, "TIMELINES_REMEMBERED", 5)

    async def measure(deployment):
        costs = []
        for number in range(restarts):
            await trio.sleep_until(20 * number)
            machine = await deployment.start_another()
            requests = machine.requests.total()
            if number % 5 != 1:
                await machine.node.bucket("b").increment("count")
            await (machine.kill() if number % 5 == 3 else machine.stop())
            shutil.rmtree(machine.disk)
            sizes = deployment.world.objects().values()
            costs.append({"requests": requests, "objects": len(sizes), "bytes": sum(sizes)})
        assert int(await (await deployment.start()).bucket("b").get("count")) == restarts * 4 // 5
        return costs

    costs = Setup(interval=100).run(measure)

    for kind in costs[0]:
        early, late = max(each[kind] for each in costs[:warmup]), max(each[kind] for each in costs[warmup:])
        print(f"{kind}: at most {early} in the first {warmup} starts, and {late} later")
        assert late <= 1.2 * early, kind


def test_constant_writes_leave_few_objects_and_a_slow_restore_beside_them_succeeds(monkeypatch):
    """The segments that the restore has listed are merged before it reads them."""
    monkeypatch.setattr(commits, "MERGE_AFTER", 10)

    async def keep_writing(node):
        while True:
            await node.bucket("b").increment("count")
            await trio.sleep(0.1)

    @Setup().run
    async def _(deployment):
        await deployment.write()
        (operator := Machine(deployment.world)).latency_s = 2
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_writing, deployment.machine.node)
            await trio.sleep(3)
            result = await operator.command("restore", deployment.world.target, "--data-dir", operator.disk)
            nursery.cancel_scope.cancel()

        assert result.error is None
        assert int(await deployment.machine.node.bucket("b").get("count")) > 80
        assert len(deployment.world.objects()) < 40


def test_busy_fleet_makes_fewer_listings_than_uploads():
    @Setup().run
    async def _(deployment):
        fleet = await deployment.bootstrap_fleet()
        for number in range(150):
            if number == 25:  # The members' starts make about 20 listings.
                for machine in fleet:
                    machine.requests.clear()
            await fleet[number % 3].node.bucket("b").increment("count")
            await trio.sleep(0.2)

        requests = sum((machine.requests for machine in fleet), Counter())
        print(requests)
        assert requests["list"] < requests["put"] < 42
