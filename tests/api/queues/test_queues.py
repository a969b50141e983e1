"""One suite for the queue API, on each runtime and each backend. ``test_timing.py`` has the tests that need a clock."""

from __future__ import annotations

import itertools
import logging
from dataclasses import dataclass
from functools import partial

import pytest

import huton
from huton import outside_transaction
from huton.errors import Conflict, LeaseLost
from huton.testing import open_cluster
from tests.api.queues.runtimes import RUNTIMES

SHORT_LEASE = 0.6
"""For tests that delete a leased job. The worker learns of that from its next renewal."""

_numbers = itertools.count()
SCENARIOS = {}


def scenario(function):
    SCENARIOS[function.__name__] = function
    return function


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with huton.sync.open(tmp_path_factory.mktemp("server"), bind="127.0.0.1:0") as node:
        yield str(node.address)


@pytest.fixture(scope="module")
def shared_directory(tmp_path_factory):
    path = tmp_path_factory.mktemp("shared")
    with huton.sync.open(path, shared=True):
        yield path


@pytest.fixture(
    params=[
        "simulated",
        *(pytest.param(each, marks=pytest.mark.real_time) for each in ("connect", "embedded", "shared")),
    ]
)
def run(request, tmp_path):
    """A function that runs a scenario on a runtime."""

    def run_simulated(runtime, program):
        with open_cluster(nodes=1) as cluster:
            runtime.start(cluster, program).wait(300)

    if request.param == "simulated":
        return run_simulated
    if request.param == "connect":
        address = request.getfixturevalue("server")
        return lambda runtime, program: runtime.run(lambda api: api.connect(address), program)
    is_shared = request.param == "shared"
    path = request.getfixturevalue("shared_directory") if is_shared else tmp_path
    return lambda runtime, program: runtime.run(lambda api: api.open(path, shared=is_shared), program)


async def states(queue):
    counts = await queue.counts()
    return {state: count for state in ("ready", "delayed", "leased", "dead") if (count := getattr(counts, state))}


async def has_states(queue, **expected):
    return await states(queue) == expected


@dataclass
class Mail:
    """The value of a job."""

    to: str


@scenario
async def order_keys_and_codecs(rt, node, name):
    queue = node.queue(name, type=Mail, tries=7)
    assert await queue.take(timeout=0) is None
    assert await queue.take(timeout=0.01) is None
    ids = await queue.put_many(Mail(to) for to in "ab")
    urgent = await queue.put(Mail("c"), priority=2, key="c")
    later = await queue.put(Mail("d"), delay=3600)
    assert await queue.put(Mail("again"), key="c") == urgent
    assert await queue.put_many([]) == []
    assert (await node.queues())[name].ready == 3
    taken = []
    async for job in queue.jobs(timeout=0):
        async with job:
            taken.append((job.id, job.value.to, job.key, job.priority))
            assert (job.queue, job.attempt, job.tries) == (name, 1, 7)
    assert taken == [(urgent, "c", "c", 2), (ids[0], "a", None, 0), (ids[1], "b", None, 0)]
    status = await queue.get(later)
    assert (status.state, status.value, await queue.get(urgent)) == ("delayed", Mail("d"), None)
    assert await queue.purge() == 1


@scenario
async def failures_and_dead_letters(rt, node, name):
    queue = node.queue(name, codec="text", tries=2, backoff=0)
    first = await queue.put("a")
    for attempt in (1, 2):
        with pytest.raises(ValueError, match="no"):
            async with await queue.take() as job:
                assert job.attempt == attempt
                raise ValueError("no \ud800" + "x" * 5000)
    second = await queue.put("b")
    await (await queue.take()).release()
    async with await queue.take() as job:
        assert job.attempt == 1
        await job.fail("hopeless")
        await job.fail()
        with pytest.raises(LeaseLost, match="this worker failed the job"):
            await job.ack()
    await rt.until(partial(has_states, queue, dead=2))
    dead = [(job.id, job.value, job.attempts, job.reason[:16]) for job in await queue.dead()]
    assert dead == [(first, "a", 2, "ValueError: no ?"), (second, "b", 1, "hopeless")]
    assert [job.id for job in await queue.dead(after=first)] == [second]
    assert [await queue.revive(first), await queue.revive(first)] == [True, False]
    await (await queue.take()).retry(3600)
    assert await queue.revive_all() == 1
    await (await queue.take()).fail()
    assert await queue.purge(dead_only=True) == 1
    assert await states(queue) == {"delayed": 1}


@scenario
async def transactions(rt, node, name):
    queue, bucket = node.queue(name, codec="json"), node.bucket(name)
    with pytest.raises(Conflict):
        async with node.transaction() as t:
            t.bucket(name).get("n")
            t.queue(name, codec="json").put("lost")
            with outside_transaction():
                await bucket.set("n", b"0")
    async with node.transaction() as t:
        t.queue(name, codec="json").put_many([1, 2], priority=-1)
        t.queue(name, codec="json").put(0, key="chain")

    async def book(t, value):
        t.bucket(name).increment("n")
        if value == 0:
            t.queue(name, codec="json").put(3, key="chain")

    async def handle(job):
        await node.transact(book, job.value, finishing=job)
        with pytest.raises(LeaseLost, match="acknowledged"):
            await node.transact(book, job.value, finishing=job)
        await job.ack()

    async with await queue.take() as job:
        await handle(job)
    await queue.work(handle, burst=True)
    counts = await queue.counts()
    assert (await bucket.get("n"), counts.added, counts.finished, counts.failed) == (b"4", 4, 4, 0)


@scenario
async def lost_lease_neither_acknowledges_nor_writes(rt, node, name):
    """The worker has not noticed the loss yet, so the cluster has to refuse each request."""
    queue, bucket = node.queue(name), node.bucket(name)
    ids = await queue.put_many([b"a", b"b"])
    first, second = await queue.take(), await queue.take()
    await bucket.set("k", b"1", holding=first.token)
    for id in ids:
        assert await queue.delete(id)
    with pytest.raises(LeaseLost, match="nothing was written"):
        await bucket.set("k", b"2", holding=first.token)
    with pytest.raises(LeaseLost, match="nothing was written"):
        async with node.transaction(finishing=first) as t:
            t.bucket(name).set("k", b"3")
    with pytest.raises(LeaseLost):
        first.check()
    with pytest.raises(LeaseLost, match="deleted"):
        async with second:
            pass
    assert await bucket.get("k") == b"1"


@scenario
async def lost_lease_ends_the_block_but_not_the_worker(rt, node, name):
    queue, finished = node.queue(name, lease=SHORT_LEASE, tries=100), []
    await queue.put_many([b"lose", b"lose"])
    await node.queue(name).put(b"keep")

    async def handle(job):
        if job.value == b"lose":
            await queue.delete(job.id)
            await rt.wait_for_loss(job)
        finished.append(job.value)

    with pytest.raises(LeaseLost):
        async with await queue.take() as job:
            await handle(job)
    await queue.work(handle, burst=True)
    assert finished == [b"keep"]


@scenario
async def work_runs_jobs_concurrently_and_survives_errors(rt, node, name):
    queue, running, done = node.queue(name, codec="json", tries=2, backoff=0), [], []
    await queue.put_many(range(20))
    await node.queue(name, tries=2, backoff=0).put(b"not json")

    async def handle(job):
        running.append(job.value)
        await rt.until(lambda: len(running) >= 4)
        assert len(running) - len(done) <= 4
        done.append(job.value)
        if job.value == 5 and job.attempt == 1:
            raise OSError("try again") if rt.can_cancel else SystemExit(1)

    await queue.work(handle, concurrency=4, burst=True)
    assert sorted(done) == sorted([*range(20), 5])
    [dead] = await queue.dead()
    assert (dead.data, dead.attempts, "cannot decode" in dead.reason) == (b"not json", 2, True)
    assert await states(queue) == {"dead": 1}


@scenario
async def stop_lets_running_jobs_finish(rt, node, name):
    queue, stop, started = node.queue(name), rt.Event(), []

    async def handle(job):
        started.append(job.value)
        await rt.until(stop.is_set)
        await rt.sleep(0.01)

    async def control():
        await queue.put_many([b"a", b"b", b"c"])
        await rt.until(lambda: len(started) == 2)
        stop.set()

    await rt.gather(partial(queue.work, handle, concurrency=2, stop=stop), control)
    assert (sorted(started), await states(queue)) == ([b"a", b"b"], {"ready": 1})


@scenario
async def stop_releases_jobs_after_the_grace_period(rt, node, name):
    queue, stop = node.queue(name), rt.Event()
    id = await queue.put(b"slow")

    async def handle(job):
        stop.set()
        await rt.wait_for_loss(job)

    await queue.work(handle, concurrency=2, stop=stop, grace=0.01)
    await rt.until(partial(has_states, queue, ready=1))
    assert (await queue.get(id)).attempts == 0


@scenario
async def worker_waits_for_a_function_that_has_finished_its_job(rt, node, name):
    queue, stop, ended, events = node.queue(name), rt.Event(), rt.Event(), []
    await queue.put(b"first")

    async def handle(job):
        async with job:
            pass
        await rt.sleep(0.05)
        events.append(job.value)
        if job.value == b"first":
            await queue.put(b"second")

    async def use_grace(job):
        await job.ack()
        stop.set()
        await rt.sleep(0.05)
        events.append(job.value)

    async def outlast_grace(job):
        await job.ack()
        stop.set()
        await rt.until(ended.is_set)
        events.append(job.value)

    await queue.work(handle, concurrency=2, burst=True)
    await queue.put_many([b"third", b"fourth"])
    await queue.work(use_grace, stop=stop)
    stop = rt.Event()
    await queue.work(outlast_grace, stop=stop, grace=0.01)
    assert events == [b"first", b"second", b"third"]
    ended.set()


@scenario
async def interruption_releases_the_job(rt, node, name):
    queue = node.queue(name)
    id = await queue.put(b"a")
    with pytest.raises(KeyboardInterrupt):
        async with await queue.take():
            raise KeyboardInterrupt

    async def handle(started, job):
        started.set()
        await rt.sleep(3600)

    async def in_block(started):
        async with await queue.take() as job:
            await handle(started, job)

    for consume in (in_block, lambda started: queue.work(partial(handle, started))) if rt.can_cancel else ():
        started = rt.Event()
        await rt.cancel_when(started, partial(consume, started))
    await rt.until(partial(has_states, queue, ready=1))
    assert (await queue.get(id)).attempts == 0


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.parametrize("runtime", RUNTIMES)
def test_scenario(run, runtime, name, caplog):
    run(RUNTIMES[runtime], partial(SCENARIOS[name], name=f"q{next(_numbers)}"))

    errors = [record for record in caplog.records if record.name == "huton.queues" and record.levelno >= logging.ERROR]
    assert len(errors) == (3 if name == "work_runs_jobs_concurrently_and_survives_errors" else 0)
