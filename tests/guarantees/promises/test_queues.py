"""The promises about work queues."""

from __future__ import annotations

import math
import os
import time
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import pairwise

import anyio

import huton
from tests.guarantees.promises.crossings import CONFLICT, LOST_LEASE, MARK, crossed, until


async def drain(queue):
    """Acknowledge all ready jobs, and return them."""
    jobs = []
    async for job in queue.jobs(timeout=0):
        async with job:
            jobs.append(job)
    return jobs


@crossed
async def test_a_job_is_put_once_and_kept(trial):
    queue = trial.node.queue("jobs")

    def body(transaction):
        transaction.queue("jobs").put(MARK, key="key")
        transaction.queue("twins").put(b"without a key")
        transaction.bucket("data").set("key", b"")

    async def direct():
        await queue.put(MARK, key="key")

    outcome = await trial.write(body, None if trial.has(LOST_LEASE) else direct)

    async def after_restart():
        await trial.settle()
        queue = trial.node.queue("jobs")
        outcome.check(count := (await queue.counts()).ready)
        twins = (await trial.node.queue("twins").counts()).ready
        assert twins == await trial.node.bucket("data").count()
        assert twins == count or (trial.example.crossings.isdisjoint({CONFLICT, LOST_LEASE}) and not twins)
        await queue.put(b"repeated", key="key")
        assert [job.value for job in await drain(queue)] == [MARK if count else b"repeated"]
        assert await drain(queue) == []

    return after_restart


@crossed
async def test_finishing_a_job_writes_exactly_once(trial):
    """The second member starts a worker when the caller's transaction is interrupted."""
    queue = trial.node.queue("jobs", lease=trial.lease, backoff=0)
    id = await queue.put(b"")

    def pay(transaction):
        transaction.bucket("data").as_deque("payments").append(MARK)  # A read would make a second payment conflict.

    async def handle(job):
        outcome = await trial.write(pay, finishing=job)
        if trial.cluster.now - began > 4 and trial.has(LOST_LEASE):
            trial.note_loss(job)
        if outcome.error and trial.choose(False, True):  # Otherwise, the job catches the error and returns.
            raise outcome.error

    async def take_over(node):
        await node.queue("jobs").work(lambda job: node.transact(pay, finishing=job))

    trial.start_at_interruption(take_over)
    began, job = trial.cluster.now, await queue.take()
    try:
        async with job:
            await handle(job)
    except huton.LeaseLost:
        trial.note_loss(job)
    except huton.OutcomeUnknown:
        pass
    await trial.settle()
    with anyio.fail_after(8):
        while await queue.get(id):
            await anyio.sleep(0.5)

    assert await trial.node.bucket("data").as_deque("payments").count() == 1


@crossed
async def test_a_job_has_one_valid_lease(trial):
    """The worker's write with ``holding`` is crossed while the second member waits for the job."""
    queue, bucket = trial.node.queue("jobs", lease=trial.lease, backoff=0), trial.node.bucket("data")
    await queue.put(b"")
    job = await queue.take()

    async def take_over(node):
        async with await node.queue("jobs").take() as successor:
            with suppress(huton.LeaseLost):
                job.check()
                raise AssertionError("two workers hold the job")
            value = await node.bucket("data").get("key")
            await until(lambda: is_done)
            successor.check()
        return successor, value

    is_done, rival = False, trial.start(take_over)
    await anyio.sleep(1.3)  # A short lease needs renewals.
    job.check()
    outcome = await trial.write(
        lambda each: each.bucket("data").set("key", MARK), partial(bucket.set, "key", MARK), holding=job.token
    )
    trial.note_loss(job)
    await trial.settle()
    with suppress(huton.LeaseLost):
        await (job.ack() if LOST_LEASE in trial.reached else job.release())
        assert LOST_LEASE not in trial.reached, "a job was acknowledged without its lease"
    with suppress(huton.LeaseLost):
        await bucket.set("key", b"too late", holding=job.token)
    is_done = True
    successor, value = await rival()

    assert await bucket.get("key") == value
    outcome.check(value is not None)
    assert successor.token.fence > job.token.fence
    assert successor.attempt == (2 if LOST_LEASE in trial.reached else 1)


@crossed
async def test_only_a_failure_uses_a_try(trial):
    """The only worker survives its interruption. huton refuses one try, and the job fails in all others.

    The worker's handle has other options than the one that puts the job.
    """
    tries, failed, refused = trial.random.randint(2, 3), [], []
    queue = trial.node.queue("jobs", lease=trial.lease, tries=tries, backoff=0.3)
    id = await queue.put(b"")

    async def handle(job):
        if not deliveries:
            deliveries.append(job)
            outcome = await trial.write(lambda each: each.bucket("data").set("key", MARK), holding=job.token)
            trial.note_loss(job)
            await trial.settle()
            if not outcome.has_returned and outcome.error is None:
                worker.cancel()
                await anyio.sleep_forever()
        if not refused:
            refused.append(job)
            raise huton.Overloaded("refused") if trial.choose(True, False) else huton.StorageFull("refused")
        failed.append((job.attempt, trial.cluster.now))
        raise ValueError("broken")

    async def watch(job):
        try:
            await handle(job)
        except anyio.get_cancelled_exc_class():
            if not worker.cancel_called:
                trial.note_loss(job)
            raise

    async def stop_when_dead():
        await until(lambda: len(failed) >= tries or trial.cluster.now > 30)
        await anyio.sleep(1.5)
        group.cancel_scope.cancel()

    deliveries = []
    async with anyio.create_task_group() as group:
        group.start_soon(stop_when_dead)
        while True:
            with anyio.CancelScope() as worker:
                await trial.node.queue("jobs", lease=60, tries=9, backoff=0).work(watch)

    assert [attempt for attempt, _ in failed] == list(range(1, tries + 1))
    assert all(end - start >= 0.3 for (_, start), (_, end) in pairwise(failed))
    assert [(job.id, job.reason) for job in await queue.dead()] == [(id, "ValueError: broken")]
    assert await queue.revive(id)
    assert [(job.id, job.attempt) for job in await drain(queue)] == [(id, 1)]


@crossed
async def test_jobs_keep_their_order_and_delay(trial):
    """The request that takes, releases or fails the first job is crossed."""
    queue, priorities = trial.node.queue(MARK, lease=trial.lease, backoff=0), [0, 1, 0, -1, 1, 0]
    trial.random.shuffle(priorities)
    jobs = [(-priority, await queue.put(b"", priority=priority)) for priority in priorities]
    ready_at, late = trial.cluster.now + 10, await queue.put(b"", priority=5, delay=10)
    expected = [id for _, id in sorted(jobs)]

    request = trial.choose("take", "take", "release", "fail", "fail")
    job = await queue.take() if trial.has(LOST_LEASE) or request != "take" else None
    with trial.crossed() as outcome:
        await (job.fail("broken") if request == "fail" else (job or await queue.take()).release())
        trial.note_timeout()
    if job and outcome.error:
        trial.note_loss(job)
    await trial.settle()
    await anyio.sleep(1)

    if request == "fail":
        outcome.check(len(dead := await queue.dead()))
        assert [(job.id, job.reason) for job in dead] == [(expected.pop(0), "broken") for _ in dead]
    taken = [(job.id, job.attempt) for job in await drain(queue)]
    assert [each for each in taken if each[0] != late] == [(id, 1) for id in expected]
    if (late, 1) not in taken:
        assert (await queue.take()).id == late
    assert trial.cluster.now >= ready_at - 0.05


@crossed
async def test_each_slot_is_enqueued_once(trial):
    """The second member joins the schedule either at once, which races for a slot, or after slots were missed.

    Both also run a schedule with a key, whose first job stays unfinished.
    """
    every, late_by = trial.choose((1, 4), (1, 4), (1, 0), (4, 0))
    slots, queue = [], trial.node.queue("jobs")

    def note(job):
        slots.append(datetime.fromisoformat(job.key.partition("@")[2]).timestamp())

    def with_key(node):
        return node.queue("single").periodic("tick", b"", every=every, key="key")

    async def join(node):
        await anyio.sleep(late_by)
        async with node.queue("jobs").periodic("tick", MARK, every=every, catch_up=100), with_key(node):
            await node.queue("jobs").work(note)  # A finished job frees its key, which would hide a repeated slot.

    trial.start_at_interruption(join)
    with trial.crossed(None):
        async with queue.periodic("tick", MARK, every=every, catch_up=100), with_key(trial.node):
            async with await queue.take() as first:
                note(first)
            trial.aim()
            await anyio.sleep(every + 7.5)
    await trial.settle()
    await anyio.sleep(late_by + 1)

    assert [later - earlier for earlier, later in pairwise(slots)] == [every] * (len(slots) - 1)
    assert 0 <= time.time() - slots[-1] < every + 0.5
    assert (await trial.node.queue("single").counts()).ready == 1


@crossed
async def test_a_deployment_changes_a_schedule(trial):
    """A slot of the old version is crossed while the second member starts the new one. Later, that stops too."""
    old, new = trial.choose((2, 1), (1, 2))
    jobs, queue, is_removed = [], trial.node.queue("jobs"), False

    def note(job):
        jobs.append((datetime.fromisoformat(job.key.partition("@")[2]).timestamp(), job.value))

    async def deploy(node):
        async with node.queue("jobs").periodic("tick", b"new", every=new, catch_up=100):
            await until(lambda: is_removed)

    trial.start(lambda node: node.queue("jobs").work(note))
    trial.start_at_interruption(deploy)
    with trial.crossed(None):
        async with queue.periodic("tick", MARK, every=old, catch_up=100):
            await until(lambda: jobs and (jobs[-1][0] + old) % new == 0)  # Both versions have the next slot.
            trial.aim()
            await anyio.sleep(old + trial.cut + 0.5)
    await trial.settle()
    replaced_at = time.time()
    await anyio.sleep(2 * new + 0.5)
    removed_at, is_removed = time.time(), True
    await anyio.sleep(2.5)

    gaps = {later[0] - earlier[0] for earlier, later in pairwise(sorted(jobs))}
    assert gaps <= {old, new}, jobs
    slots = range(math.ceil(replaced_at / new) * new, math.floor(removed_at - 0.2) + 1, new)
    assert [job for job in sorted(jobs) if replaced_at <= job[0] <= slots[-1]] == [(slot, b"new") for slot in slots]
    assert max(jobs)[0] < removed_at + 0.2


@crossed
async def test_a_stopping_worker_finishes_or_releases_its_jobs(trial):
    """The write of one job is crossed during the grace period. A second job hangs, and a third has not started."""
    queue, started, ended = trial.node.queue("jobs", lease=trial.lease, backoff=0), [], []
    ids, stop, grace = (
        [await queue.put(value) for value in (b"hangs", b"writes", b"waits")],
        anyio.Event(),
        trial.cut + 2,
    )

    async def handle(job):
        started.append(job.value)
        if job.value == b"hangs":
            await anyio.sleep_forever()
        await anyio.sleep(0.1)
        stop.set()
        try:
            await trial.write(lambda each: each.bucket("data").set("key", MARK), holding=job.token)
            ended.append(job.value)
        finally:
            trial.note_loss(job)

    with anyio.fail_after(grace + 2):
        await queue.work(handle, concurrency=2, stop=stop, grace=grace)
    await trial.settle()
    await anyio.sleep(1)

    assert sorted(started) == [b"hangs", b"writes"]
    assert ended or trial.has(LOST_LEASE)
    left = ids if trial.has(LOST_LEASE) else ids[::2]
    assert sorted((job.id, job.attempt) for job in await drain(queue)) == [(id, 1) for id in left]


@crossed
async def test_only_the_job_that_crashes_workers_ends_up_dead(trial):
    """The take of the first worker is crossed. Each worker is a process of its own on the caller's member."""
    queue, workers, finished = trial.node.queue(MARK, lease=1, tries=trial.choose(2, 3), backoff=0), [], []
    ids = [await queue.put(value) for value in (b"innocent", b"crashes", b"innocent")]

    async def handle(job):
        if len(workers) == 1:
            trial.note_timeout()
            trial.note_expiry(1)
        await anyio.sleep(0.1 if job.value == b"crashes" else 0.3)
        if job.value == b"crashes":
            workers.append(False)
            os._exit(0)
        finished.append(job.id)

    async def work(node):
        await node.queue(MARK).work(handle, concurrency=3)

    async def count_unfinished(node):
        counts = await node.queue(MARK).counts()
        return counts.ready + counts.delayed + counts.leased

    with trial.crossed():
        while await trial.elsewhere(count_unfinished):
            if not workers or not workers[-1]:
                workers.append(True)
                trial.cluster.start(work, on=trial.caller, loop=trial.example.loop)
            await anyio.sleep(0.5)
    await trial.settle()

    assert [job.id for job in await queue.dead()] == [ids[1]]
    assert set(finished) == {ids[0], ids[2]}
