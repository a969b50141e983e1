"""Periodic jobs on a simulated cluster, and on each runtime and backend."""

import asyncio
from datetime import datetime

import pytest
import trio

import huton
import huton.aio
import huton.sync
from huton.testing import open_cluster, simulate
from huton.testing.runtime.stdlib_patches import START_UNIX_TIME_S
from huton.testing.simulated_node import VirtualClock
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
@simulate(seeds=6, faults="all", lasting=5)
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
