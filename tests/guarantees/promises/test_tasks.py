"""The promises about tasks and workflows."""

from __future__ import annotations

import time
from datetime import date
from itertools import pairwise

import anyio
import pytest

from huton.tasks import TaskCancelled, TaskFailed
from tests.guarantees.promises.crossings import CONFLICT, LOST_LEASE, MARK, crossed, until
from tests.guarantees.promises.workers import NAME, new_tasks, note_takeover, work_until


@crossed
async def test_a_run_is_enqueued_once(trial):
    tasks, calls, value = new_tasks(), [], {NAME: (date(2027, 1, trial.random.randint(1, 28)), b"\xff")}

    @tasks.task
    async def echo(value, label):
        calls.append(label)
        return value

    def body(transaction):
        echo.using(transaction=transaction, key="key").enqueue(value, "first")
        transaction.bucket("data").set("key", b"")

    async def direct():
        await echo.using(key="key").aenqueue(value, "first")

    await tasks.aruns()
    outcome = await trial.write(body, None if trial.has(LOST_LEASE) else direct)
    await trial.settle()
    outcome.check(count := len(await tasks.aruns()))
    assert count >= await trial.node.bucket("data").count()

    run = await echo.using(key="key").aenqueue(value, "repeated")
    await tasks.awork(burst=True)
    assert await run.aresult(0) == value
    assert calls == ["first" if count else "repeated"]


@crossed
async def test_a_workflow_resumes_after_its_saved_steps(trial):
    """Each variant crosses another commit of the workflow."""
    tasks, members, keys, saved, children, times = new_tasks(), [], [], [], [], []
    target = trial.choose("step", "start", "transact", "transact", "sleep", "step", "result")
    if trial.has(CONFLICT):
        target = "transact"

    def aim_at(point):
        if point == target and point != "transact":
            trial.aim(b"" if point == "result" else NAME.encode() + point.encode())

    async def charge(key):
        keys.append(key)
        aim_at("step")
        return len(keys)

    def book(transaction):
        if target == "transact":
            trial.contend(transaction)
        return transaction.bucket("data").increment(MARK)

    async def now():
        return time.time()

    @tasks.task(lease=trial.lease, backoff=0)
    async def child() -> str:
        children.append(tasks.current().id)
        return children[-1]

    @tasks.workflow(lease=trial.lease, backoff=0)
    async def flow(context):
        note_takeover(trial, members)
        receipt = await context.step(NAME + "step", charge, context.key("step"))
        saved.append((receipt, len(keys)))
        aim_at("start")
        started = await context.start(NAME + "start", child)
        total = await context.transact("book", book)
        before = await context.step("before", now)
        aim_at("sleep")
        await context.sleep(NAME + "sleep", 1)
        times.append(time.time() - before)
        result = [total, await context.event("early", int), await context.result(started)]
        aim_at("result")
        return result

    run = await flow.aenqueue()
    assert await run.asend("early", 7)
    assert not await run.asend("early", 8)
    result = await work_until(trial, tasks, lambda node: run.aresult(), None)

    assert result == [1, 7, children[0]]
    assert await trial.node.bucket("data").get(MARK) == b"1"
    assert len(set(children)) == len(set(keys)) == len(set(saved)) == 1
    assert len(await tasks.aruns()) == 2
    assert min(times) >= 0.99


@crossed
async def test_a_run_fails_once_after_its_tries(trial):
    """The commit of the first or the last failure is crossed."""
    tasks, attempts, members, reports, keys, tries = new_tasks(), [], [], {}, set(), 3

    @tasks.on_failure
    async def report(run):
        note_takeover(trial, members)
        reports[tasks.current().id] = run.id

    @tasks.task(lease=trial.lease, tries=tries, backoff=0.2)
    async def broken():
        note_takeover(trial, members)
        attempts.append(tasks.current().attempt)
        keys.add(tasks.current().idempotency_key)
        raise ValueError(NAME if len(attempts) == trial.choose(1, tries, 1) else "broken")

    async def wait(node):
        with pytest.raises(TaskFailed):
            await run.aresult()
        await until(lambda: reports)

    run = await broken.aenqueue()
    await work_until(trial, tasks, wait, b"ValueError: " + MARK)
    await tasks.awork(burst=True)

    assert attempts == sorted(attempts)
    assert set(attempts) == {1, 2, 3}
    assert len(keys) == 1
    assert len(attempts) <= tries + 1  # The interrupted try may be refunded.
    assert list(reports.values()) == [run.id]


@crossed
async def test_a_cancelled_run_stays_cancelled_until_its_retry(trial):
    """The call of ``cancel`` is crossed while the second member runs the workflow and its child."""
    tasks, calls = new_tasks(), []

    async def note(name):
        calls.append(name)

    @tasks.workflow
    async def child(context):
        await context.step("child", note, "child waits")
        await context.event("go")
        await context.step("late", note, "child continues")

    @tasks.workflow
    async def parent(context):
        await context.step("parent", note, "parent")
        children.append(started := await context.start("child", child))
        await context.result(started)
        return "done"

    children, run = [], await parent.aenqueue()
    trial.start(lambda node: tasks.awork())
    await until(lambda: len(calls) == 2)
    await anyio.sleep(0.5)
    with trial.crossed(run.id.encode()) as outcome:
        assert await run.acancel()
    await trial.settle()

    is_cancelled = (await run.ainfo()).status == "cancelled"
    assert is_cancelled or not outcome.has_returned
    assert await run.acancel() != is_cancelled
    descendant = tasks.run(children[0].id)
    with pytest.raises(TaskCancelled):
        await descendant.aresult(0 if outcome.has_returned else 30)
    assert not await descendant.asend("go")

    assert await run.aretry()
    await anyio.sleep(0.5)
    assert await descendant.asend("go")
    assert await run.aresult(10) == "done"
    assert calls == ["parent", "child waits", "child continues"]


@crossed
async def test_limited_runs_go_one_by_one(trial):
    """The commit of the first run's result or failure is crossed."""
    tasks, members, starts, running = new_tasks(), [], [], []
    rate = trial.choose((1, 1), None)

    @tasks.task(limit=1, limit_by="account", rate=rate, lease=trial.lease, backoff=0.5)
    async def sync(account: str, number: int) -> str:
        note_takeover(trial, members)
        assert not running
        running.append(number)
        starts.append((number, time.monotonic()))
        try:
            await anyio.sleep(0.1)
        finally:
            running.pop()
        if len(starts) == 1 and trial.choose(False, False, True):
            raise ValueError(NAME)
        return NAME

    async def wait(node):
        return [await run.aresult() for run in runs]

    runs = [await sync.aenqueue("ann", number) for number in range(3)]
    assert await work_until(trial, tasks, wait, concurrency=3) == [NAME] * 3

    assert starts == sorted(starts)
    if rate:
        assert all(later[1] - earlier[1] > 0.85 for earlier, later in pairwise(starts))

    # A week is too long to simulate, so this checks when the records of the crossed run will expire.
    bucket, age = trial.node.bucket("tasks"), time.time() - (await runs[0].ainfo()).finished_at
    ttls = [await bucket.ttl(entry.key) for entry in await bucket.scan(runs[0].id)]
    assert ttls
    assert ttls == [pytest.approx(7 * 24 * 3600 - age, abs=trial.cut + 1)] * len(ttls)
