"""When ``Queue.work`` returns, what it raises and logs, and what becomes of its jobs."""

from __future__ import annotations

import asyncio
import threading
from contextlib import ExitStack, nullcontext
from functools import partial
from math import inf
from types import SimpleNamespace

import pytest
import trio

from huton import Closed, InvalidRequest, LeaseLost, NoLeader, PermissionDenied
from huton._api.queues.child_signals import current_lease, running_workers
from huton._api.queues.worker import CONCURRENCY_MAX, Slot
from huton._runtime.backend.leases.lock_tasks import RELEASE_TIMEOUT_S
from huton._runtime.backend.simulation_hook import simulated_process
from huton._runtime.backend.transactions.groups import Proposal, propose_and_wait
from huton.core.kv.commands import TransactionCommand
from huton.core.kv.queries import ReadyAtQuery
from huton.core.kv.queues.commands import SettleJobs, Settlement, TakeJobs
from tests.runtime.backend.fake_cluster import TRANSIENT, about, block_process, on_fake_cluster, settle, takes

pytestmark = pytest.mark.slow


async def new_queue(cluster, values, **options):
    node = cluster.node()
    queue = node.queue("q", **{"codec": "json", "backoff": 1000, **options})
    await queue.put_many(values)
    return node, queue


async def states(cluster):
    """Return the numbers of the queue's jobs by state, and of its finished jobs and failed tries."""
    counts = await cluster.node().queue("q").counts()
    names = ("ready", "delayed", "leased", "dead", "finished", "failed")
    return {name: count for name in names if (count := getattr(counts, name))}


async def sleep_for_value(job):
    await trio.sleep(job.value)


# ------------------------------------------------------------------- stopping


@pytest.mark.parametrize(
    ("seconds", "grace", "expected"), [(3, 10, {"ready": 1, "finished": 2}), (30, 10, {"ready": 2, "finished": 1})]
)
@on_fake_cluster
async def test_a_stopped_worker_returns_when_its_last_job_or_its_grace_ends(cluster, seconds, grace, expected):
    node, queue = await new_queue(cluster, [2, seconds])
    stop = trio.Event()
    worker = cluster.start(queue.work, sleep_for_value, concurrency=3, stop=stop, grace=grace)
    await trio.sleep(1)
    assert running_workers
    stop.set()
    await queue.put(0)
    await worker.result()

    assert (worker.ended_at, await states(cluster)) == (about(min(seconds, 1 + grace)), expected)
    assert cluster.take_logs() == ["WARNING"] * (seconds > grace)
    await trio.sleep(20)
    assert not (node.backend.tasks or running_workers)


@on_fake_cluster
async def test_a_worker_starts_no_job_once_stop_is_set_even_before_its_wait_returns(cluster):
    _, queue = await new_queue(cluster, [0, 0])
    started = []
    stop = SimpleNamespace(is_set=lambda: bool(started), wait=trio.sleep_forever)
    with takes(0):
        await queue.work(started.append, concurrency=2, stop=stop)

    assert (len(started), await states(cluster)) == (1, {"ready": 1, "finished": 1})


@pytest.mark.parametrize("delay", [0.5, 60])
@pytest.mark.parametrize("when", ["running", "taking"])
@on_fake_cluster
async def test_a_cancelled_worker_waits_briefly_until_its_jobs_are_released(cluster, when, delay):
    node, queue = await new_queue(cluster, [inf] * 2, codec="msgpack")
    node.delay(delay, SettleJobs if when == "running" else TakeJobs, applied=when == "taking")
    with takes(0.1 + RELEASE_TIMEOUT_S if delay > 1 else 0.6 if when == "running" else 0.5), trio.move_on_after(0.1):
        await queue.work(sleep_for_value, concurrency=2)

    assert await states(cluster) == ({"ready": 2} if delay < 1 else {"leased": 2})
    cluster.take_logs()


@on_fake_cluster
async def test_a_worker_that_is_cancelled_before_it_starts_does_nothing(cluster):
    node = cluster.node()
    with trio.CancelScope() as scope:
        scope.cancel()
        await node.queue("q").work(sleep_for_value)

    assert (scope.cancelled_caught, node.backend.tasks) == (True, [])


@pytest.mark.parametrize("how", ["stop", "kill"])
@pytest.mark.parametrize("state", ["idle", "busy", "burst", "stopping"])
@on_fake_cluster
async def test_closing_the_node_ends_its_worker(cluster, how, state):
    node, queue = await new_queue(cluster, [] if state == "idle" else [100])
    stop = trio.Event()
    worker = cluster.start(queue.work, sleep_for_value, stop=stop, burst=state == "burst")
    await settle()
    if state == "stopping":
        stop.set()
        await settle()
    with takes(0), nullcontext() if state == "stopping" else pytest.raises(Closed):
        await getattr(node, how)()
        await worker.result()

    assert cluster.take_logs() == ["WARNING"] * (state != "idle")


@on_fake_cluster
async def test_a_refused_take_is_raised_after_the_running_jobs_have_finished(cluster):
    node, queue = await new_queue(cluster, [2])
    worker = cluster.start(queue.work, sleep_for_value, concurrency=3)
    await trio.sleep(1)
    node.fail(PermissionDenied, TakeJobs)
    await queue.put(0)
    with pytest.raises(PermissionDenied):
        await worker.result()

    assert (worker.ended_at, await states(cluster)) == (about(2), {"ready": 1, "finished": 1})


@on_fake_cluster
async def test_an_idle_worker_raises_a_refused_take(cluster):
    node, queue = await new_queue(cluster, [0])
    node.fail(PermissionDenied, TakeJobs)
    with takes(0), pytest.raises(PermissionDenied):
        await queue.work(sleep_for_value, concurrency=2)


@on_fake_cluster
async def test_each_slot_of_a_failed_worker_is_woken_once_for_each_advance(cluster):
    """The slots of threads and of asyncio rely on that, because no nursery ends them."""
    (node, queue), woken = await new_queue(cluster, [0]), []
    worker = queue._new_worker(print, concurrency=3, stop=None, grace=1, burst=False, is_async=False)
    slots = [Slot(worker, partial(woken.append, number)) for number in range(3)]
    node.fail(PermissionDenied, TakeJobs)
    await worker.start()
    slots[0].advance()
    slots[1].advance()
    await worker.wait()
    slots[2].advance()

    assert (sorted(woken), [slot.job for slot in slots]) == ([0, 1, 2], [None] * 3)


@on_fake_cluster
async def test_a_function_that_has_finished_its_job_keeps_its_slot_until_the_grace_ends(cluster):
    async def handle(job):
        await job.ack()
        await trio.sleep(25)

    (_, queue), stop = await new_queue(cluster, [0] * 3), trio.Event()
    worker = cluster.start(queue.work, handle, stop=stop, grace=5)
    await trio.sleep(30)
    stop.set()
    await worker.result()

    assert (worker.ended_at, await states(cluster)) == (about(35), {"ready": 1, "finished": 2})


@on_fake_cluster
async def test_a_slot_skips_a_job_that_is_lost_before_it_starts_and_takes_the_next_one(cluster):
    def handle(job):
        job.check()
        started.append(job.attempt)
        block_process(31 * (len(started) == 1))

    (_, queue), started = await new_queue(cluster, [0, 0]), []
    await queue.work(handle, concurrency=2, burst=True)

    assert (started, cluster.take_logs()) == ([1, 2, 2], ["WARNING"] * 2)


@on_fake_cluster
async def test_an_error_in_a_forked_child_of_a_job_is_raised_there(cluster):
    def handle(job):
        stack.enter_context(node.seen_from("child"))
        raise KeyError

    node, queue = await new_queue(cluster, [0])
    with ExitStack() as stack, pytest.raises(KeyError):
        await queue.work(handle, burst=True)


@pytest.mark.parametrize("count", [1, 2])
@on_fake_cluster
async def test_an_interrupt_is_raised_without_a_group_and_uses_no_try(cluster, count):
    async def interrupted(job):
        try:
            await trio.sleep(1 + job.id)
        finally:
            if job.id <= count:
                raise KeyboardInterrupt

    _, queue = await new_queue(cluster, [0] * 3)
    with takes(2), pytest.raises(KeyboardInterrupt if count == 1 else BaseExceptionGroup):
        await queue.work(interrupted, concurrency=3)

    assert await states(cluster) == {"ready": 3}
    assert "ERROR" not in cluster.take_logs()


# ------------------------------------------------------------------- bursts


@pytest.mark.parametrize("error", [*TRANSIENT, PermissionDenied, trio.ClosedResourceError])
@on_fake_cluster
async def test_a_burst_needs_the_clusters_word_that_no_job_is_ready(cluster, error):
    node, queue = await new_queue(cluster, [])
    node.fail(error, ReadyAtQuery, times=3)
    with takes(0.3 * (error in TRANSIENT)), nullcontext() if error in TRANSIENT else pytest.raises(error):
        await queue.work(sleep_for_value, burst=True)


@on_fake_cluster
async def test_a_burst_includes_the_jobs_that_arrive_while_it_asks(cluster):
    async def handle(job):
        if job.value:
            await trio.sleep(2)
            await queue.put(0)

    node, queue = await new_queue(cluster, [])
    node.delay(1, ReadyAtQuery, applied=True)
    worker = cluster.start(queue.work, handle, concurrency=2, burst=True)
    await settle()
    await queue.put(1)
    await worker.result()

    assert await states(cluster) == {"finished": 2}


@pytest.mark.parametrize("concurrency", [2, 8])
@on_fake_cluster
async def test_each_command_ends_the_quick_jobs_of_all_slots_and_takes_their_next_ones(cluster, concurrency):
    node, queue = await new_queue(cluster, [0] * 10 * concurrency)
    await queue.work(lambda job: None, concurrency=concurrency, burst=True)

    assert [len(each.settlements) for each in node.sent(TakeJobs)] == [0] + [concurrency] * 10


async def add_suspect(cluster, name):
    """Add a job that must run alone, and whose value is 5."""
    crashed = cluster.node()
    queue = crashed.queue(name, codec="json", lease=1, tries=2)
    await queue.put(5)
    await queue.take()
    await crashed.kill()
    await trio.sleep(2)


@on_fake_cluster
async def test_a_burst_waits_for_a_suspect_of_another_queue_without_spinning(cluster):
    await add_suspect(cluster, "q")
    node = cluster.node()
    cluster.start(node.queue("q", codec="json").work, sleep_for_value)
    await trio.sleep(1)
    await node.queue("other").put(b"")
    started = []
    await node.queue("other").work(lambda job: started.append(trio.current_time()), burst=True)

    assert started == [pytest.approx(7, abs=0.1)]
    assert len(node.sent(ReadyAtQuery)) < 50


# ------------------------------------------------------------------- logs


async def raise_error(error):
    raise error


async def fail_after_ack(job):
    await job.ack()
    raise KeyError


async def fail_after_loss(job):
    try:
        await trio.sleep_forever()
    finally:
        raise KeyError


@pytest.mark.parametrize(
    ("function", "is_refused", "logs", "expected"),
    [
        (lambda job: None, False, [], {"finished": 1}),
        (lambda job: job.retry(), False, [], {"delayed": 1, "failed": 1}),
        (lambda job: raise_error(KeyError()), False, ["ERROR"], {"delayed": 1, "failed": 1}),
        (lambda job: raise_error(LeaseLost("of another job")), False, ["ERROR"], {"delayed": 1, "failed": 1}),
        (lambda job: raise_error(NoLeader("")), False, ["WARNING"], {"delayed": 1}),
        (fail_after_ack, False, ["ERROR"], {"finished": 1}),
        (fail_after_loss, True, ["WARNING"], {"ready": 1}),
        (lambda job: None, True, ["WARNING"], {"leased": 1}),
        (lambda job: raise_error(KeyError()), True, ["ERROR"], {"leased": 1}),
    ],
)
@on_fake_cluster
async def test_each_failure_is_logged_once(cluster, function, is_refused, logs, expected):
    def handle(job):
        assert current_lease.get().token == job.token
        stop.set()
        return function(job)

    (node, queue), stop = await new_queue(cluster, [0]), trio.Event()
    if is_refused:
        node.fail(PermissionDenied, SettleJobs)
    await queue.work(handle, stop=stop)

    assert (cluster.take_logs(), await states(cluster)) == (logs, expected)


@on_fake_cluster
async def test_a_simulation_learns_of_failed_and_successful_tries_and_of_reading_a_failure(cluster):
    """``huton.testing`` fails a test that ignores a failed job."""

    async def handle(job):
        if job.value != "return":
            await getattr(job, job.value.removesuffix(" and raise"))()
        if job.value.endswith("raise"):
            raise KeyError

    _, queue = await new_queue(cluster, ["return", "ack", "retry", "fail and raise"])
    tries, reads = [], []
    errors = SimpleNamespace(
        on_try=lambda work, _, error: tries.append((work, bool(error))), on_failure_read=reads.append
    )
    token = simulated_process.set(SimpleNamespace(errors=errors))
    await queue.work(handle, burst=True)
    await queue.get(3)
    assert reads == []
    await queue.dead()
    await queue.revive(4)
    await (await queue.take()).retry(reason="why")
    await queue.get(4)
    simulated_process.reset(token)

    assert tries == [((b"q", 1), False), ((b"q", 2), False), ((b"q", 4), True)]
    assert (reads, cluster.take_logs()) == ([(b"q", 4)] * 2, ["ERROR"])


# ------------------------------------------------------------------- functions and arguments


def generator(job):
    yield


async def async_generator(job):
    yield


async def return_coroutine(job):
    return sleep_for_value(job)


@pytest.mark.parametrize("function", [lambda job: generator(job), lambda job: async_generator(job), return_coroutine])
@on_fake_cluster
async def test_a_result_that_has_not_run_ends_the_worker_at_once_and_loses_no_job(cluster, function):
    _, queue = await new_queue(cluster, [100, 0])
    with takes(0), pytest.raises(InvalidRequest, match="returned an object"):
        await queue.work(lambda job: (sleep_for_value if job.value else function)(job), concurrency=2)

    assert await states(cluster) == {"ready": 2}
    assert "ERROR" not in cluster.take_logs()


@on_fake_cluster
async def test_arguments_are_checked_before_any_job_is_taken(cluster):
    node, queue = await new_queue(cluster, [0])
    for arguments in (
        *({"function": each} for each in (None, generator, async_generator, lambda: None, lambda job, other: None)),
        *({"concurrency": each} for each in (0, CONCURRENCY_MAX + 1)),
        *({"stop": each} for each in (True, threading.Event(), asyncio.Event(), SimpleNamespace(wait=trio.sleep))),
        {"grace": -1},
    ):
        with pytest.raises(InvalidRequest):
            await queue.work(**{"function": sleep_for_value, "burst": True, **arguments})
    assert not node.sent(TakeJobs)

    def decorator(job):
        pass

    decorator.__wrapped__ = lambda job, session: None
    for function in (decorator, type):
        await queue.put(0)
        await queue.work(function, burst=True)
    assert await states(cluster) == {"finished": 3}


# ------------------------------------------------------------------- reserved jobs


async def finish_in_group(node, job):
    """Acknowledge *job* as a task's last commit does, which reserves the next job for the slot."""
    proposal = Proposal(b"b", job.token, Settlement(job.id, job.token.fence), writes={b"%d" % job.id: (b"", None)})
    await propose_and_wait(node.backend, proposal)
    assert proposal.is_committed


async def assert_no_job_is_running(node):
    """Otherwise the suspect would have to wait."""
    with trio.fail_after(60):
        await node.queue("suspects").work(lambda job: None, burst=True)


@pytest.mark.parametrize("slow", [TakeJobs, TransactionCommand])
@pytest.mark.parametrize("afterwards", [0, 2])
@on_fake_cluster
async def test_a_slot_takes_its_next_job_while_it_commits(cluster, slow, afterwards):
    async def handle(job):
        started.append((job.id, job.attempt))
        await finish_in_group(node, job)
        await trio.sleep(afterwards)

    (node, queue), started = await new_queue(cluster, [0] * 4), []
    await add_suspect(cluster, "suspects")
    node.delay(1, slow, times=inf, applied=True)
    await queue.work(handle, burst=True)

    assert (started, await states(cluster)) == ([(id, 1) for id in (1, 2, 3, 4)], {"finished": 4})
    assert node.times(TakeJobs)[1:4] == list(map(about, node.times(TransactionCommand)[:3]))
    await assert_no_job_is_running(node)


@on_fake_cluster
async def test_a_worker_raises_the_refusal_of_a_reserving_take(cluster):
    async def handle(job):
        node.fail(PermissionDenied, TakeJobs)
        await finish_in_group(node, job)
        await settle()

    node, queue = await new_queue(cluster, [0, 0])
    with pytest.raises(PermissionDenied):
        await queue.work(handle)


@pytest.mark.parametrize("how", ["stop", "cancel"])
@pytest.mark.parametrize("has_arrived", [False, True])
@on_fake_cluster
async def test_a_worker_that_ends_releases_its_reserved_job(cluster, how, has_arrived):
    async def handle(job):
        node.delay(0.5, TakeJobs, applied=True)
        await finish_in_group(node, job)
        await trio.sleep(has_arrived)
        (stop.set if how == "stop" else worker.cancel)()
        await settle()

    await add_suspect(cluster, "suspects")
    (node, queue), stop = await new_queue(cluster, [0] * 3), trio.Event()
    worker = cluster.start(queue.work, handle, stop=stop)
    await worker.result()

    assert await states(cluster) == {"ready": 2, "finished": 1}
    assert worker.ended_at < 3.1
    await assert_no_job_is_running(node)
    cluster.take_logs()
    await trio.sleep(20)
    assert not node.backend.tasks
