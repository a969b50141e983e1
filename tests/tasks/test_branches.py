"""Workflows with branches, several waits, failures and trees of children."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from huton._runtime.runs import trees
from huton.tasks import EventTimeout, StepFailed, TaskFailed
from huton.tasks._calls.runtimes import BLOCKING, complete
from tests.tasks import random_workflows
from tests.tasks.simulated import in_memory_and_simulated, simulated, start_worker


def fail_once(calls, name, seconds=0):
    calls[name] += 1
    time.sleep(seconds)
    if calls[name] == 1:
        raise ConnectionError(name)


@pytest.mark.parametrize("sibling", ["waits", "fails"])
@simulated
def test_a_step_runs_once_beside_a_branch_that_waits_or_fails(tasks, sibling):
    calls = Counter(pay=1)

    @tasks.workflow(backoff=0)
    async def flow(context):
        other = context.sleep("pause", 1) if sibling == "waits" else context.step("flaky", fail_once, calls, "flaky")
        await asyncio.gather(context.step("pay", fail_once, calls, "pay", 3), other)

    start_worker(tasks, concurrency=2)
    flow.enqueue().result()

    assert calls["pay"] == 2


@pytest.mark.parametrize("winner", ["approve", "reject", None])
@in_memory_and_simulated
def test_the_first_of_several_waits_wins_in_every_replay(tasks, winner):
    @tasks.workflow
    def with_first(context):
        choice = context.first("decision", "approve", "reject", timeout=5)
        context.sleep("pause", 10)
        return choice

    @tasks.workflow
    async def with_asyncio(context):
        waits = {asyncio.ensure_future(context.event(name)): name for name in ("approve", "reject")}
        waits[asyncio.ensure_future(context.sleep("limit", 5))] = None
        [done], pending = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        for wait in pending:
            wait.cancel()
        await context.sleep("pause", 10)
        return waits[done]

    runs = [with_first.enqueue(), with_asyncio.enqueue()]
    start_worker(tasks)
    time.sleep(1 if winner else 6)
    for run in runs:
        for name in (winner or "reject", "approve", "reject"):
            run.send(name)

    assert [run.result() for run in runs] == [winner] * 2


@pytest.mark.parametrize("collector", ["wait", "gather"])
@in_memory_and_simulated
def test_a_suspension_is_not_taken_for_the_outcome_of_a_branch(tasks, collector):
    seen = []

    @tasks.workflow(tries=1)
    async def flow(context):
        branches = [asyncio.ensure_future(context.sleep(name, 0)) for name in "ab"]
        try:
            await (asyncio.wait(branches) if collector == "wait" else asyncio.gather(*branches, return_exceptions=True))
        except asyncio.CancelledError:
            seen.append("cancelled")
        seen.append([branch.exception() for branch in branches])

    start_worker(tasks)
    flow.enqueue().result()

    assert seen == [[None, None]]


@pytest.mark.parametrize("rival", ["step", "sleep", "event"])
@simulated
def test_a_step_that_loses_a_race_loses_it_in_every_replay_and_runs_once(tasks, rival):
    calls, winners = [], []

    async def slow():
        calls.append(None)
        await asyncio.sleep(30)

    @tasks.workflow
    async def flow(context):
        rivals = {"step": partial(context.step, "a", time.sleep, 1), "sleep": partial(context.sleep, "a", 1)}
        loser = asyncio.ensure_future(context.step("slow", slow))
        other = asyncio.ensure_future(rivals.get(rival, partial(context.event, "a"))())
        await asyncio.wait([loser, other], return_when=asyncio.FIRST_COMPLETED)
        winners.append(other.done() and loser.cancel())
        for name in "bc":
            await context.sleep(name, 0)

    start_worker(tasks)
    run = flow.enqueue()
    time.sleep(1)
    run.send("a")
    run.result(timeout=5)

    assert (winners, len(calls)) == ([True] * 3, 1)


@pytest.mark.slow
@simulated
def test_a_workflow_sleeps_until_a_time_even_if_that_has_passed(tasks):
    @tasks.workflow(tries=1)
    def flow(context, due: datetime):
        context.sleep("date", due)
        context.sleep("duration", due - datetime.now(UTC))
        return time.time() - due.timestamp()

    now = datetime.fromtimestamp(time.time(), UTC)
    start_worker(tasks)

    assert [round(flow.enqueue(now + timedelta(seconds=each)).result()) for each in (-60, 20)] == [60, 0]


@in_memory_and_simulated
def test_the_timeout_of_an_event_holds_without_a_worker(tasks):
    run = tasks.workflow(lambda context: context.event("late", timeout=2)).enqueue()
    tasks.work(burst=True)
    time.sleep(3)

    assert not run.send("late")
    tasks.work(burst=True)
    with pytest.raises(TaskFailed, match=EventTimeout.__name__):
        run.result(0)


@in_memory_and_simulated
def test_retry_repeats_a_saved_failure_but_not_the_cleanup(tasks):
    calls = Counter(cleanup=1)

    @tasks.workflow(backoff=0)
    def flow(context):
        try:
            context.step("upload", fail_once, calls, "upload")
        finally:
            context.step("cleanup", fail_once, calls, "cleanup")

    start_worker(tasks)
    run = flow.enqueue()
    with pytest.raises(TaskFailed):
        run.result()

    assert (run.retry(force=True), run.result(), calls) == (True, None, {"upload": 2, "cleanup": 2})


@in_memory_and_simulated
def test_progress_renews_the_tries_and_only_progress(tasks):
    calls = Counter()

    @tasks.workflow(backoff=0, tries=2)
    def flow(context):
        for page in "abcde":
            context.step(page, fail_once, calls, page)
        context.step("broken", lambda: fail_once(Counter(), "broken"))

    start_worker(tasks)
    run = flow.enqueue()

    with pytest.raises(TaskFailed, match="broken"):
        run.result()
    assert len(run.info().errors) == 5 + 2


@simulated
def test_retrying_all_skips_only_the_failures_that_a_workflow_has_handled(tasks):
    calls = Counter()
    charge = tasks.task(lambda name: fail_once(calls, name), name="charge", tries=1)

    @tasks.workflow
    def order(context, name):
        try:
            context.result(context.start("charge", charge, name))
        except TaskFailed:
            if name != "unhandled":
                context.step("withdraw", int)
            if name != "handled":
                raise

    for name in ("handled", "reraised", "unhandled"):
        order.enqueue(name)
    tasks.work(burst=True)
    failed = [info.id for info in tasks.runs("failed")]
    complete(trees.retry(tasks._connection.access(BLOCKING), failed, skip_handled=True))
    tasks.work(burst=True)

    assert calls == {"handled": 1, "reraised": 1, "unhandled": 2}


@in_memory_and_simulated
def test_enqueue_in_a_workflow_happens_once(tasks):
    sent = []
    mail = tasks.task(lambda number: sent.append(number), name="mail")

    @tasks.workflow
    def flow(context, is_changing):
        for _ in range(2):
            mail.enqueue(time.time() if is_changing else 1)
        context.sleep("pause", 1)

    start_worker(tasks)
    flow.enqueue(False).result()
    assert sent == [1, 1]
    run = flow.enqueue(True)
    time.sleep(3)
    assert "use context.start" in run.info().errors[-1].rpartition("ReplayMismatch")[2]
    assert len(sent) == 4


@simulated
def test_enqueue_leaves_a_workflow_its_tries(tasks):
    calls = Counter()
    alert = tasks.task(lambda names: calls.update(names), name="alert")
    flaky = tasks.task(lambda: fail_once(calls, "task"), name="flaky", tries=1)

    @tasks.workflow(backoff=0)
    def flow(context):
        try:
            context.step("step", fail_once, calls, "step")
        finally:
            alert.enqueue(["a", "b"][:: 1 if calls["step"] == 1 else -1])  # As a set does in another process.
        flaky.enqueue().result()

    start_worker(tasks, concurrency=2)
    flow.enqueue().result()

    assert calls == {"step": 2, "task": 2, "a": 1, "b": 1}


@in_memory_and_simulated
def test_a_step_with_a_new_name_in_each_try_is_no_progress(tasks):
    run = tasks.workflow(lambda context: context.step(str(time.time()), int) / 0, backoff=0, strict=False).enqueue()
    start_worker(tasks)

    with pytest.raises(TaskFailed):
        run.result(timeout=10)
    assert len(run.info().errors) == 3


@pytest.mark.parametrize(("ending", "charges"), [("raises", 2), ("has a bug", 1)])
@in_memory_and_simulated
def test_retry_repeats_a_compensated_step_only_if_the_workflow_has_raised_its_failure(tasks, ending, charges):
    calls, fixes = Counter(), []

    @tasks.workflow(tries=1)
    def flow(context):
        try:
            context.step("charge", fail_once, calls, "charge")
        except StepFailed:
            context.step("refund", int)
            if ending == "raises":
                raise ValueError("refunded") from None
            fixes.pop()

    run = flow.enqueue()
    tasks.work(burst=True)
    fixes.append(None)
    assert run.retry(force=ending == "raises")
    tasks.work(burst=True)

    assert (run.result(0), calls["charge"]) == (None, charges)


@simulated
def test_a_child_that_a_retry_would_start_again_is_not_deleted(tasks):
    child = tasks.task(lambda: None, name="child")
    parent = tasks.workflow(lambda context: context.start("child", child).missing, name="parent", tries=1).enqueue()
    tasks.work(burst=True)
    run = tasks.run(parent.info().steps[0].value)

    assert [run.delete(), parent.delete(), run.delete()] == [False, True, True]


@simulated
def test_a_loop_that_catches_everything_does_not_hold_the_worker(tasks):
    @tasks.workflow
    def flow(context):
        while True:
            with suppress(BaseException):
                return context.event("go")
            time.sleep(0.1)

    @tasks.workflow
    def bare(context):
        while True:
            try:
                return context.event("go")
            except:  # noqa: E722  # the mistake under test
                time.sleep(0.1)

    runs = [flow.enqueue(), bare.enqueue()]
    tasks.work(burst=True)
    for run in runs:
        run.send("go", 7)
    tasks.work(burst=True)

    assert [run.result(0) for run in runs] == [7, 7]


@in_memory_and_simulated
def test_a_compensated_step_is_not_repeated_by_the_next_try(tasks):
    calls = Counter(refund=1)

    @tasks.workflow(backoff=0)
    def flow(context):
        try:
            context.step("charge", fail_once, calls, "charge")
        except StepFailed:
            context.step("refund", fail_once, calls, "refund")
            raise

    start_worker(tasks)
    with pytest.raises(TaskFailed):
        flow.enqueue().result()
    assert calls == {"charge": 1, "refund": 2}


@pytest.mark.slow
@simulated
def test_no_descendant_starts_after_cancel_has_returned(tasks, monkeypatch):
    monkeypatch.setattr(trees, "BATCH_RUNS", 4)
    started = []
    leaf = tasks.task(lambda: started.append(time.sleep(0.01)), name="leaf")

    @tasks.workflow
    def tree(context, depth):
        task, args = (tree, [depth - 1]) if depth else (leaf, [])
        for child in [context.start(str(number), task, *args) for number in range(6)]:
            context.result(child)

    start_worker(tasks, concurrency=3)
    run = tree.enqueue(1)
    while len(started) < 3:
        time.sleep(0.01)

    assert run.cancel()
    count = len(started)
    time.sleep(5)
    assert len(started) <= count + 3 < 36
    assert {info.status for info in tasks.runs()} <= {"successful", "cancelled"}
    assert (run.retry(), run.result()) == (True, None)
    assert 36 <= len(started) <= 36 + 3


@pytest.mark.slow
@pytest.mark.parametrize("worker", random_workflows.WORKERS)
def test_a_replay_sees_a_step_and_a_child_end_in_the_same_order(worker):
    assert random_workflows.check(random_workflows.Case([["race", "0", 0]], worker, None)) > 0


@pytest.mark.long
@pytest.mark.parametrize("fault", random_workflows.FAULTS)
def test_a_limit_keeps_its_order_after_a_fault_at_every_third_commit(fault):
    case = random_workflows.Case([["line", "0", 0]], "threads", None)

    for target in range(1 + random_workflows.FAULTS.index(fault), random_workflows.check(case) + 1, 3):
        assert random_workflows.check(case, fault, target) >= target


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_a_random_workflow_agrees_with_the_model(seed):
    assert random_workflows.check_seed(seed, faults=()) > 0


@pytest.mark.slow
@pytest.mark.parametrize("fault", random_workflows.FAULTS)
@pytest.mark.parametrize("seed", [pytest.param(7, marks=pytest.mark.long), 14])
def test_a_random_workflow_survives_a_fault_at_each_commit(seed, fault):
    assert random_workflows.check_seed(seed, faults=[fault]) > 10


@pytest.mark.slow
@pytest.mark.parametrize(
    "worker", ["threads", *[pytest.param(it, marks=pytest.mark.long) for it in ("asyncio", "trio")]]
)
def test_a_compensation_a_transaction_and_a_late_event_survive_crashes(worker):
    case = random_workflows.Case([["broken", "0", 1], ["transact", "1", 0], ["event", "2", 2]], worker, None)

    for target in range(1 + random_workflows.WORKERS.index(worker), random_workflows.check(case) + 1, 6):
        assert random_workflows.check(case, random_workflows.FAULTS[target % 2], target) >= target
