"""Queues on real nodes: misuse, closing, signals, forks, pickling, failover and many clients."""

from __future__ import annotations

import asyncio
import pickle
import signal
import threading
from functools import partial
from math import inf, nan

import pytest
import trio

import huton
from huton.core.kv.queues.fields import QUEUES_SINCE
from huton.errors import InvalidRequest, LeaseLost, NotUpgraded, WrongProcess
from tests.api.queues.runtimes import RUNTIMES
from tests.runtime.node.cluster import local_cluster
from tests.support.forking import forked_child
from tests.support.waiting import DEADLINE_S, sleep_at_least, until, wait_until

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with huton.sync.open(tmp_path_factory.mktemp("node"), bind="127.0.0.1:0") as node:
        yield node


@pytest.fixture
def queue(node):
    queue = node.queue("q")
    queue.purge()
    return queue


async def async_function(job):
    pass


def generator_function(job):
    yield


INVALID = {
    "queue name of 1 to 200": lambda node, queue: node.queue("x" * 201),
    "lease is nan": lambda node, queue: node.queue("q", lease=nan),
    "lease is 0.001": lambda node, queue: node.queue("q", lease=0.001),
    "tries must be from 1": lambda node, queue: node.queue("q", tries=0),
    "shorter delay first": lambda node, queue: node.queue("q", backoff=(2, 1)),
    "backoff is inf": lambda node, queue: node.queue("q", backoff=(1, inf)),
    "delay is -1: expected at least 0": lambda node, queue: queue.put(b"", delay=-1),
    "priority must be from": lambda node, queue: queue.put(b"", priority=10**30),
    "key of 1 to 400": lambda node, queue: queue.put(b"", key=""),
    "a queue with a codec., got str": lambda node, queue: queue.put("text"),
    "job of at most 8,388,608": lambda node, queue: queue.put(bytes(2**23 + 1)),
    "list of values": lambda node, queue: queue.put_many(b"ab"),
    "at most 10,000 values": lambda node, queue: queue.put_many(iter(bytes, None)),
    "bytes": lambda node, queue: queue.put_many([bytes(2**20)] * 33),
    "timeout is nan": lambda node, queue: queue.jobs(timeout=nan),
    "concurrency must be": lambda node, queue: queue.work(id, concurrency=0),
    "grace is -1": lambda node, queue: queue.work(id, grace=-1),
    "expected a threading.Event": lambda node, queue: queue.work(id, stop=asyncio.Event()),
    "does not run async": lambda node, queue: queue.work(async_function),
    "does not run generator": lambda node, queue: queue.work(generator_function),
    "with one argument": lambda node, queue: queue.work(lambda: None),
    "expected a job": lambda node, queue: node.transaction(finishing=7),
}


@pytest.mark.parametrize("message", INVALID)
@pytest.mark.usefixtures("low_limits")
def test_invalid_argument_is_named_and_adds_no_job(node, queue, message):
    with pytest.raises(InvalidRequest, match=message):
        INVALID[message](node, queue)

    assert queue.counts().added == 0


def test_function_that_returns_a_coroutine_does_not_lose_its_job(node, queue):
    id = queue.put(b"")

    with pytest.raises(InvalidRequest, match="coroutine"):
        queue.work(lambda job: async_function(job))

    job = queue.take()
    assert (job.id, job.attempt) == (id, 1)
    with pytest.raises(InvalidRequest, match=r"job\.token"):
        node.bucket("b").set("k", b"", holding=job)
    with job:
        with pytest.raises(InvalidRequest, match="already in a with block"), job:
            pass
        job.check()


@pytest.mark.parametrize(("runtime", "other"), [("trio", "asyncio"), ("asyncio", "trio"), ("trio", "threads")])
def test_async_worker_calls_plain_functions_and_refuses_other_events(node, queue, runtime, other):
    async def scenario(rt, client):
        with pytest.raises(InvalidRequest, match="Event of the running async library"):
            await client.queue("q").work(id, stop=RUNTIMES[other].Event())
        await client.queue("q").work(lambda job: seen.append(job.value), burst=True)

    seen = []
    queue.put(b"a")
    RUNTIMES[runtime].run(lambda api: api.connect(node.address), scenario)

    assert (seen, queue.counts().finished) == ([b"a"], 1)


def test_cancellation_of_another_task_is_a_failed_try(node, queue):
    async def handle(job):
        task = asyncio.create_task(asyncio.sleep(DEADLINE_S))
        task.cancel()
        await task

    node.queue("q", tries=1).put(b"")
    asyncio.run(huton.aio.Node.from_sync(node).queue("q").work(handle, burst=True))

    assert "CancelledError" in queue.dead()[0].reason


@pytest.mark.anyio
async def test_job_that_blocks_the_event_loop_uses_its_tries(tmp_path):
    async with huton.open(tmp_path, shared=False) as node:
        queue = node.queue("q", lease=0.05, tries=2)
        await queue.put(b"")

        async def work():
            await queue.work(lambda job: sleep_at_least(0.0498), burst=True)
            return await queue.dead()

        await until(work, "a dead job")


def test_interrupt_lets_the_running_job_finish(queue):
    def handle(job):
        ledger = job._inner._lease.ledger
        wait_until(lambda: ledger.has_receivers)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        wait_until(lambda: not ledger.has_receivers)  # The idle slot leaves when the worker stops.

    queue.put(b"")
    with pytest.raises(KeyboardInterrupt):
        queue.work(handle, concurrency=2)

    assert queue.counts().finished == 1


@pytest.mark.parametrize("is_remote", [False, True])
def test_closing_the_node_releases_jobs_and_ends_workers(node, queue, tmp_path, is_remote):
    def open_client():
        return huton.sync.connect(node.address) if is_remote else huton.sync.open(tmp_path, shared=False)

    def work():
        with pytest.raises(huton.Closed):
            client.queue("q").work(lambda job: started.set() or closed.wait(DEADLINE_S))
        ended.set()

    started, closed, ended = threading.Event(), threading.Event(), threading.Event()
    with open_client() as client:
        client.queue("q").put_many([b"a", b"b"])
        job = client.queue("q").take()
        threading.Thread(target=work).start()
        assert started.wait(DEADLINE_S)
    assert ended.wait(DEADLINE_S)
    closed.set()
    with pytest.raises(LeaseLost, match="node was closed"):
        job.check()
    with pytest.raises(huton.Closed):
        client.queue("q").take()
    with open_client() as client:
        assert [client.queue("q").take(timeout=0).attempt for _ in "ab"] == [1, 1]


@pytest.mark.anyio
async def test_older_cluster_refuses_queues(tmp_path, monkeypatch):
    async with huton.open(tmp_path, shared=False) as node:
        await node.wait_ready()
        queue, token = node.queue("q"), huton.JobToken(b"q", 1, 1)
        monkeypatch.setattr(type(node._backend.replica), "data_version", QUEUES_SINCE - 1)
        for call in (
            partial(queue.put, b""),
            queue.take,
            partial(queue.take, timeout=0),
            partial(queue.work, async_function, concurrency=2),
            partial(node.transact, lambda transaction: transaction.queue("q").put(b"")),
            partial(node.bucket("b").set, "k", b"", holding=token),
        ):
            with pytest.raises(NotUpgraded):
                await call()


@pytest.mark.slow
def test_forked_child_uses_the_queue_but_not_its_parents_job(tmp_path):
    def in_child():
        with pytest.raises(WrongProcess):
            job.ack()
        assert not job.__exit__(None, None, None)
        queue.work(lambda other: node.bucket("b").set("k", other.value, holding=job.token), burst=True)

    with huton.sync.open(tmp_path, shared=True) as node:
        queue = node.queue("q")
        queue.put_many([b"parent", b"child"])
        with queue.take() as job, forked_child(in_child):
            assert queue.get(job.id).state == "leased"
        assert (node.bucket("b").get("k"), queue.counts().finished) == (b"child", 2)


@pytest.mark.slow
def test_queue_and_token_can_be_pickled_but_a_job_cannot(node):
    """The child's connection ends with the child."""

    def in_child():
        received = pickle.loads(data)
        received.put([2])
        received.work(lambda job: received.put([]) if job.value else None, burst=True)

    queue = node.queue("pickled", type=list[int], tries=3)
    queue.put([1])
    with queue.take() as job:
        assert pickle.loads(pickle.dumps(job.token)) == job.token
        with pytest.raises(TypeError, match=r"cannot pickle a job.*job\.token"):
            pickle.dumps(job)
    data = pickle.dumps(queue)
    with forked_child(in_child):
        assert queue.counts().finished == 3


@pytest.mark.anyio
@pytest.mark.slow
async def test_one_job_costs_one_take_among_many_clients(tmp_path):
    async with local_cluster(tmp_path, 1) as cluster, trio.open_nursery() as nursery:
        node, served = cluster.node("n1"), []
        replica = node._backend.replica

        def count_waiters():
            return sum(len(each._waiters) for each in replica.watchers.wait_queues.values())

        async def work(number):
            async with huton.connect(str(node.address)) as client:
                await client.queue("q").put(b"", delay=3600)  # The first write opens a session.
                await client.queue("q").work(lambda job: served.append(number), concurrency=5)

        await node.wait_ready()
        for number in range(20):
            nursery.start_soon(work, number)
        await until(lambda: count_waiters() == 20, "the workers")
        for count in range(1, 6):
            before = replica.revision
            await node.queue("q").put(b"")
            await until(lambda: replica.revision >= before + 3, "the acknowledgement")  # noqa: B023
            assert (replica.revision, len(set(served))) == (before + 3, count)
        nursery.cancel_scope.cancel()


@pytest.mark.anyio
@pytest.mark.slow
async def test_remote_worker_keeps_its_lease_when_its_member_stops(tmp_path):
    async with local_cluster(tmp_path, 3) as cluster:
        addresses = [str(each.address) for each in cluster.nodes.values()]
        async with huton.connect(addresses, request_timeout=DEADLINE_S) as client:
            queue, stop, seen = client.queue("q", tries=1), trio.Event(), []

            async def handle(job):
                seen.append(job.value)
                if job.value == b"first":
                    await cluster.stop(client.name)
                    await queue.put(b"second")
                    await stop.wait()  # The other slot must wait on another member to get the second job.
                stop.set()

            await queue.put(b"first")
            with trio.fail_after(DEADLINE_S):
                await queue.work(handle, concurrency=2, stop=stop)
            assert (seen, (await queue.counts()).finished) == ([b"first", b"second"], 2)
