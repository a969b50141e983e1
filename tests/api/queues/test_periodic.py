"""Periodic jobs on a simulated cluster, and on each runtime and backend."""

import asyncio
from datetime import UTC, datetime, timedelta
from math import inf

import pytest
import trio

import huton
import huton.aio
import huton.sync
from huton._api.queues.periodic import CATCH_UP_MAX
from huton.core.kv.queries import MarkQuery
from huton.core.kv.queues.commands import CreateMark, DeleteMark, PutJobs
from huton.testing import FAULTS, open_cluster, simulate
from huton.testing.runtime.stdlib_patches import START_UNIX_TIME_S
from huton.testing.simulated_node import VirtualClock
from tests.runtime.backend.fake_cluster import TRANSIENT, Clock, S, about, on_fake_cluster
from tests.support.waiting import DEADLINE_S

EVERYWHERE = ("n1", "n2", "n3")


async def schedule(node, seconds, options):
    async with node.queue("ticks").periodic("tick", b"", **options):
        await trio.sleep(seconds)


async def drain(node):
    """Finish all jobs, and return their slots in seconds since the start of the simulation."""
    slots = []
    async for job in node.queue("ticks").jobs(timeout=0):
        async with job:
            slots.append(slot_of(job))
    return slots


def slot_of(job):
    return datetime.fromisoformat(job.key.rpartition("@")[2]).timestamp() - START_UNIX_TIME_S


def run(cluster, function, *arguments):
    return cluster.start(function, *arguments, on="n1").wait()["n1"]


@pytest.fixture
def skew(monkeypatch):
    """A list whose only item is the number of seconds that is added to the wall clock."""
    offset, utc = [0], VirtualClock.utc
    monkeypatch.setattr(VirtualClock, "utc", lambda clock: utc(clock) + offset[0] * 10**9)
    return offset


async def count_slots(node):
    def count(transaction, slot):
        transaction.bucket("slots").increment(f"{slot:06.0f}")

    queue = node.queue("ticks", lease=2, tries=100, backoff=0.1)
    async with queue.periodic("tick", b"", every=1, catch_up=1000):
        await queue.work(lambda job: node.transact(count, slot_of(job), finishing=job))


@pytest.mark.slow
# A clock that is far ahead skips slots, or pauses the schedule.
@simulate(seeds=6, faults=" ".join(kind for kind in FAULTS if kind != "clock_skew"), lasting=5)
async def test_each_slot_is_enqueued_once_under_faults(cluster):
    cluster.start(count_slots, on=EVERYWHERE)
    await cluster.sleep(8)
    cluster.heal()
    await cluster.sleep(8)
    counts = {int(entry.key): entry.value for entry in await cluster.bucket("slots").scan()}
    assert counts == dict.fromkeys(range(min(counts), max(counts) + 1), b"1")
    assert max(counts) >= cluster.now - 3


def test_three_processes_enqueue_each_slot_once_although_its_job_is_finished():
    seen = []

    async def work(node):
        async with node.queue("ticks").periodic("tick", b"", every=1):
            await node.queue("ticks").work(lambda job: seen.append(slot_of(job)))

    with open_cluster() as cluster:
        cluster.start(work, on=EVERYWHERE)
        cluster.sleep(5)
    assert len(seen) >= 4
    assert seen == [seen[0] + number for number in range(len(seen))]


@pytest.mark.parametrize(("catch_up", "expected"), [(0, []), (1, [5]), (3, [3, 4, 5]), (1000, [2, 3, 4, 5])])
def test_catch_up_limits_the_missed_slots(skew, catch_up, expected):
    options = {"cron": "@hourly", "catch_up": catch_up}
    with open_cluster() as cluster:
        first_hour = -START_UNIX_TIME_S % 3600 + 3600
        skew[0] = first_hour - int(cluster.now) - 3
        run(cluster, schedule, 4, options)
        assert run(cluster, drain) == [first_hour]
        skew[0] += 4 * 3600 + 100
        run(cluster, schedule, 1, options)
        assert run(cluster, drain) == [first_hour + (hour - 1) * 3600 for hour in expected]


def test_burst_worker_from_cron_runs_the_slots_between_its_runs(skew):
    async def from_cron(node):
        queue, slots = node.queue("ticks"), []
        async with queue.periodic("tick", b"", every=3600, catch_up=5):
            await queue.work(slots.append, burst=True)
        return len(slots)

    with open_cluster() as cluster:
        skew[0] = -START_UNIX_TIME_S % 3600 + 100
        assert run(cluster, from_cron) == 0
        skew[0] += 3 * 3600
        assert run(cluster, from_cron) == 3
        assert run(cluster, from_cron) == 0


def test_key_skips_slots_while_a_job_is_unfinished():
    async def count(node):
        return (await node.queue("ticks").counts()).added

    with open_cluster() as cluster:
        run(cluster, schedule, 3, {"every": 1, "key": "only"})
        assert run(cluster, count) == 1


def test_clock_far_ahead_pauses_the_schedule_until_it_is_reset(skew, caplog):
    async def recover(node):
        async with node.queue("ticks").periodic("tick", b"", every=1) as periodic:
            await trio.sleep(2)
            assert await drain(node) == []
            assert await periodic.reset()
            await trio.sleep(2.1)
        return await drain(node)

    with open_cluster() as cluster:
        skew[0] = 10**6
        run(cluster, schedule, 1.5, {"every": 1})
        assert run(cluster, drain)[0] > 10**6
        skew[0] = 0
        assert len(run(cluster, recover)) >= 2
    assert "is paused until" in caplog.text


@pytest.mark.parametrize("seconds", [[12], [1.5] * 8], ids=["one process", "short processes"])
def test_schedule_resumes_by_itself_after_a_wrong_clock(skew, seconds):
    with open_cluster(nodes=1) as cluster:
        skew[0] = 10**6
        run(cluster, schedule, 1.5, {"every": 1})
        assert run(cluster, drain)[0] > 10**6
        skew[0] = 0
        for each in seconds:
            run(cluster, schedule, each, {"every": 1})
        slots = run(cluster, drain)

    assert 3 <= len(slots) == len(set(slots))
    assert max(slots) < 10**6


def test_schedule_stops_with_its_block_and_can_start_again():
    async def program(node):
        periodic = node.queue("ticks").periodic("tick", b"", every=1, catch_up=0)
        for _ in range(2):
            async with periodic:
                with pytest.raises(huton.InvalidRequest, match="already running"):
                    await periodic.__aenter__()
                await trio.sleep(1.5)
            await trio.sleep(0.1)
            assert await drain(node)
            await trio.sleep(2)
            assert await drain(node) == []

    with open_cluster() as cluster:
        run(cluster, program)


@pytest.mark.real_time
@pytest.mark.parametrize("runtime", ["trio", "asyncio", "threads"])
@pytest.mark.parametrize("backend", ["embedded", "connect", pytest.param("shared", marks=pytest.mark.slow)])
def test_every_runtime_and_backend(runtime, backend, tmp_path):
    async def take_async(opened):
        async with opened as node, node.queue("q", codec="json").periodic("p", [1], every=0.1, priority=7) as periodic:
            job = await node.queue("q", codec="json").take(timeout=DEADLINE_S)
            return job.value, job.priority, await periodic.reset()

    def take(opened):
        with opened as node, node.queue("q", codec="json").periodic("p", [1], every=0.1, priority=7) as periodic:
            job = node.queue("q", codec="json").take(timeout=DEADLINE_S)
            return job.value, job.priority, periodic.reset()

    def check(open_node):
        results = {
            "trio": lambda: trio.run(take_async, open_node(huton)),
            "asyncio": lambda: asyncio.run(take_async(open_node(huton.aio))),
            "threads": lambda: take(open_node(huton.sync)),
        }
        assert results[runtime]() == ([1], 7, True)

    if backend == "connect":
        with huton.sync.open(tmp_path, bind="127.0.0.1:0", take_over=True) as server:
            check(lambda module: module.connect(server.address))
    else:
        check(lambda module: module.open(tmp_path, shared=backend == "shared"))


def test_a_schedule_continues_from_the_last_slot_of_another_queue():
    async def move(node):
        old = node.queue("old").periodic("tick", b"", every=10)
        assert await old.last_slot() is None
        async with old:
            await trio.sleep(15)
        await trio.sleep(20)
        last = await old.last_slot()
        async with node.queue("ticks").periodic("tick", b"", every=10, catch_up=5, since=last):
            pass
        for since in (last.replace(tzinfo=None), last.replace(year=3000), 5):
            with pytest.raises(huton.InvalidRequest, match="since is"):
                node.queue("ticks").periodic("tick", b"", every=10, since=since)
        return last.timestamp() - START_UNIX_TIME_S, await drain(node)

    with open_cluster(nodes=1) as cluster:
        assert run(cluster, move) == (10, [20, 30])


# ------------------------------------------------------------------- each request, on exact times

START = datetime.fromtimestamp(Clock.utc_start // S, UTC)


def puts(node):
    """Return the slot of each put of *node* in seconds since ``START``, and the time at which it was sent."""
    slots = [(put.slot - Clock.utc_start) / S for put in node.sent(PutJobs)]
    return list(zip(slots, node.times(PutJobs), strict=True))


def set_clock(node, seconds):
    """Let the wall clock of *node* be *seconds* ahead."""
    node.backend.clock.utc_start = Clock.utc_start + round(seconds * S)
    return node


@on_fake_cluster
async def test_each_slot_costs_one_punctual_put_in_the_cluster(cluster):
    first, second = cluster.node(), set_clock(cluster.node(), -1)
    async with first.queue("ticks").periodic("tick", b"", every=25) as periodic:
        cluster.start(schedule, second, inf, {"every": 25})
        await trio.sleep(55)
        assert await periodic.last_slot() == START + timedelta(seconds=50)

    assert (puts(first), puts(second)) == ([(25, about(25)), (50, about(50))], [])
    assert [(await first.queue("ticks").get(id)).state for id in (1, 2)] == ["ready"] * 2
    assert len(first.sent(MarkQuery)) == 4, "at the start, for each slot, and for last_slot"


@pytest.mark.parametrize(("catch_up", "late", "expected"), [(0, 59, [600]), (0, 61, []), (1, 61, [600])])
@on_fake_cluster
async def test_a_clock_that_is_set_forward_is_noticed_within_seconds(cluster, catch_up, late, expected):
    node = cluster.node()
    async with node.queue("ticks").periodic("tick", b"", every=300, catch_up=catch_up):
        await trio.sleep(1)
        set_clock(node, 600 + late - 10)
        await trio.sleep(20)

    assert puts(node) == [(slot, about(10)) for slot in expected]


@pytest.mark.parametrize("error", [*TRANSIENT, huton.PermissionDenied, KeyError])
@on_fake_cluster
async def test_a_failed_put_is_repeated_each_second_and_logged_once_for_each_outage(cluster, error):
    node = cluster.node()
    async with node.queue("ticks").periodic("tick", b"", every=10):
        for seconds in (10.5, 7.5):
            node.fail(error, PutJobs, times=2)
            await trio.sleep(seconds)
            assert cluster.take_logs() == ["WARNING" if error in TRANSIENT else "ERROR"]
            await trio.sleep(2.5)

    assert puts(node) == [(slot, about(slot + delay)) for slot in (10, 20) for delay in (0, 1, 2)]


@pytest.mark.parametrize("error", [huton.Closed, trio.ClosedResourceError])
@on_fake_cluster
async def test_a_schedule_ends_silently_with_its_node(cluster, error):
    node = cluster.node()
    node.fail(error, PutJobs)
    await schedule(node, 5, {"every": 1})

    assert puts(node) == [(1, about(1))]


@on_fake_cluster
async def test_entering_raises_only_the_errors_that_a_retry_cannot_end(cluster):
    node = cluster.node()
    periodic = node.queue("ticks").periodic("tick", b"", every=10)
    with node.seen_from("thread"), pytest.raises(huton.WrongThread):
        await periodic.__aenter__()
    cluster.store.data_version = node.backend.replica.data_version = 8
    with pytest.raises(huton.NotUpgraded):
        await periodic.__aenter__()
    cluster.store.data_version = CreateMark.since
    node.fail(huton.NoLeader, MarkQuery)
    with pytest.raises(KeyError):
        async with periodic:
            await trio.sleep(1)
            raise KeyError
    await trio.sleep(14)
    node.fail(huton.PermissionDenied, PutJobs)
    async with periodic:
        await trio.sleep(1)
    await cluster.node().queue("ticks").periodic("tick", b"", every=10).reset()
    await trio.sleep(10)
    async with periodic:
        await trio.sleep(1)

    assert puts(node) == [(10, about(15))] * 2, "a schedule that was reset starts afresh"


@pytest.mark.parametrize(("mark", "since", "expected"), [(None, 10, [20, 30]), (10, 20, [30]), (20, 0, [30])])
@on_fake_cluster
async def test_only_the_slots_after_since_and_after_the_mark_are_enqueued(cluster, mark, since, expected):
    if mark is not None:
        await schedule(set_clock(cluster.node(), mark), 0, {"every": 10})
    node = set_clock(cluster.node(), 35)
    await schedule(node, 0, {"every": 10, "catch_up": CATCH_UP_MAX, "since": START + timedelta(seconds=since)})

    assert [slot for slot, _ in puts(node)] == expected


@on_fake_cluster
async def test_the_limits_of_the_arguments(cluster):
    queue, epoch = cluster.node().queue("ticks"), datetime.fromtimestamp(0, UTC)
    tick = timedelta(microseconds=1)
    for name, lowest, highest, step in (("catch_up", 0, CATCH_UP_MAX, 1), ("since", epoch, START + tick * 60e6, tick)):
        for good, bad in ((lowest, lowest - step), (highest, highest + step)):
            queue.periodic("tick", b"", every=1, **{name: good})
            with pytest.raises(huton.InvalidRequest, match=name):
                queue.periodic("tick", b"", every=1, **{name: bad})


@pytest.mark.parametrize(("every", "pause"), [(1, 6), (10, 20), (100, 160)])
@on_fake_cluster
async def test_a_future_mark_is_reset_once_it_has_missed_a_slot(cluster, every, pause):
    """The slots of the pause are then caught up, by one of the processes."""
    await schedule(set_clock(cluster.node(), 10**6), 0, {"every": every})
    await trio.sleep(0.5)
    nodes = [cluster.node() for _ in range(2)]
    calls = [cluster.start(schedule, node, pause + 1.9, {"every": every, "catch_up": 100}) for node in nodes]
    await trio.sleep(pause - 0.1)
    assert (puts(nodes[0]), puts(nodes[1]), cluster.take_logs()) == ([], [], ["WARNING"] * 2)
    for call in calls:
        await call.result()

    assert (await drain(nodes[0]), cluster.take_logs()) == (
        [START.timestamp() - START_UNIX_TIME_S + slot for slot in range(every, pause + 3, every)],
        ["WARNING"],
    )
    assert sum(each.schedule == b"tick" for node in nodes for each in node.sent(DeleteMark)) == 1


@pytest.mark.parametrize("version", [CreateMark.since - 1, CreateMark.since])
@on_fake_cluster
async def test_a_future_mark_is_kept_while_it_moves_or_if_the_cluster_is_too_old(cluster, version):
    cluster.store.data_version = version
    node, is_old = cluster.node(), version < CreateMark.since
    cluster.start(schedule, set_clock(cluster.node(), 1_000), 31, {"every": 5})
    await trio.sleep(6)
    cluster.start(schedule, node, inf, {"every": 5})
    await trio.sleep(33)
    assert (puts(node), cluster.take_logs()) == ([], ["WARNING"])
    await trio.sleep(4)

    assert (len(puts(node)), cluster.take_logs()) == ((0, []) if is_old else (1, ["WARNING"]))


@pytest.mark.parametrize(("ahead", "logs"), [(59, []), (61, ["WARNING"])])
@on_fake_cluster
async def test_a_mark_less_than_a_minute_ahead_is_not_a_wrong_clock(cluster, ahead, logs):
    await schedule(set_clock(cluster.node(), ahead), 0, {"every": 1})
    await schedule(node := cluster.node(), 0.5, {"every": 1})

    assert (puts(node), cluster.take_logs()) == ([], logs)
