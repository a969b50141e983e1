"""Time passes while real nodes are closed, killed or suspended. The tests move the clocks by hours."""

from unittest.mock import AsyncMock

import pytest

from huton._runtime.backend.submit import submit
from huton._runtime.node import direct_reads
from huton._runtime.node.clock_store import ClockStore
from huton.core.kv.commands import Acquire
from huton.core.kv.coordination.semaphores import AcquirePermit
from huton.core.kv.queues.commands import TakeJobs
from huton.core.kv.results import LockResult, TakeResult
from tests.runtime.node.clocks import HOUR, Machine
from tests.runtime.node.cluster import local_cluster
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.slow]


async def hours_left(node):
    return round((await node.bucket("b").get_entry("long")).ttl / HOUR)


async def fill(node):
    await node.bucket("b").set("short", b"", ttl=HOUR)
    await node.bucket("b").set("long", b"", ttl=10 * HOUR)


async def test_closed_time_counts_once_and_a_clock_set_back_revives_nothing(tmp_path):
    machine, done = Machine(), []
    async with machine.run(tmp_path) as node:
        await fill(node)
        await node.queue("q").put(b"", delay=HOUR)
        assert await node.rate_limit("api", 1, per=HOUR)
    for machine.wrong_hours in (2, 2, -5):
        async with machine.run(tmp_path) as node:
            assert node.bucket("b").get_local("short") is None
            assert await hours_left(node) == 8
            assert bool(await node.rate_limit("api", 1, per=HOUR)) == (not done)
            await node.queue("q", lease=DEADLINE_S).work(done.append, burst=True)
            assert len(done) == 1


async def test_crash_counts_idle_time_and_downtime_but_not_a_clock_that_was_set_earlier(tmp_path, monkeypatch):
    monkeypatch.setattr(ClockStore, "close", AsyncMock())
    machine = Machine()
    async with machine.run(tmp_path) as node:
        machine.wrong_hours = 100
        await fill(node)
        machine.hours = 2
    machine.hours, machine.boot_id = 5, b"second"
    async with machine.run(tmp_path) as node:
        assert await hours_left(node) == 5


async def test_time_that_the_setting_paused_never_counts(tmp_path):
    machine = Machine()
    async with machine.run(tmp_path) as node:
        await fill(node)
    for is_paused in (True, False):
        machine.hours += 2
        async with machine.run(tmp_path, pause_time_while_down=is_paused) as node:
            assert await hours_left(node) == 10


@pytest.mark.parametrize(
    "command",
    [
        Acquire(b"a", b"t", HOUR * 10**9, "", ""),
        AcquirePermit(b"a", b"t", HOUR * 10**9, "", "", permits=1),
        TakeJobs(b"q"),
    ],
    ids=["lock", "permit", "job"],
)
async def test_wall_clock_does_not_end_a_lease_during_a_restart(tmp_path, command):
    machine = Machine()
    async with machine.run(tmp_path) as node:
        await fill(node)
        await node.queue("q", lease=HOUR).put(b"")
        await submit(node._backend, command, TakeResult if isinstance(command, TakeJobs) else LockResult)
    machine.wrong_hours = 5
    async with machine.run(tmp_path) as node:
        assert await hours_left(node) == 10


async def test_first_read_after_a_suspend_sees_the_expiry(tmp_path, monkeypatch):
    machine = Machine()
    monkeypatch.setattr(direct_reads, "boot_clock_ns", machine.now)
    async with machine.run(tmp_path) as node:
        await fill(node)
        bucket = node.bucket("b")
        machine.hours = 2
        assert bucket.get_local("short") is None
        with node.view_local() as view:
            assert view.bucket("b").get("short") is None
        assert await bucket.get("short") is None
        assert await hours_left(node) == 8
        assert await bucket.increment("in a new session") == 1


@pytest.mark.long
async def test_cluster_counts_its_downtime_but_not_one_fast_clock(tmp_path):
    async with local_cluster(tmp_path, start=False) as cluster:
        machines = {name: Machine() for name in cluster.names}

        async def start():
            for name, machine in machines.items():
                await cluster.start(name, env=machine.env(cluster.configs[name]))
            await cluster.ready()

        await start()
        await fill(cluster.node("n1"))
        await cluster.ready()
        await cluster.stop()
        for machine, hours in zip(machines.values(), (100, 2, 2), strict=True):
            machine.wrong_hours = hours
        await start()
        assert await hours_left(cluster.node("n1")) == 8
        for machine in machines.values():
            machine.hours = 3
        await cluster.ready()
        assert await hours_left(cluster.node("n2")) == 5
