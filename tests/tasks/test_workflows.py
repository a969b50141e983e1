"""Durable steps."""

from __future__ import annotations

import asyncio
import time
from datetime import date
from types import SimpleNamespace

import pytest

import huton
from huton._runtime.runs import trees
from huton.tasks import EventTimeout, StepFailed, TaskFailed, Tasks
from huton.tasks._calls.runtimes import BLOCKING, complete
from tests.tasks.simulated import simulated, start_worker


def count(transaction, key) -> int:
    return transaction.bucket("counts").increment(key)


@simulated
def test_a_retry_resumes_after_the_saved_steps(tasks):
    keys, divisors, seen = [], [1, 0], []

    def today(key) -> date:
        keys.append(key)
        return date(2026, 1, 1)

    @tasks.workflow(backoff=0)
    def flow(context):
        key = context.key("day")
        seen.append((key, context.step("day", today, key), context.step("pair", lambda: (1, 2))))
        return context.transact("count", count, "a") + context.step("flaky", lambda: 1 // divisors.pop())

    start_worker(tasks)
    run = flow.enqueue()

    assert run.result() == 2
    assert seen == [(*keys, date(2026, 1, 1), (1, 2))] * 2
    assert [step.name for step in run.info().steps] == ["day", "pair", "count", "flaky"]
    assert "In the step 'flaky'" in run.info().errors[0]


@simulated
def test_a_caught_failure_is_replayed(tasks):
    divisors = [1, 0]

    @tasks.workflow
    def flow(context):
        try:
            return context.step("flaky", lambda: 1 // divisors.pop())
        except StepFailed as error:
            context.sleep("pause", 0)
            return error.error_type

    start_worker(tasks)
    assert flow.enqueue().result() == "builtins.ZeroDivisionError"


class Card:
    """Gives its error a dotted name."""

    class Declined(Exception):
        """An error whose constructor needs an argument."""

        def __init__(self, *, code):
            super().__init__(f"declined with {code}")


def decline():
    raise Card.Declined(code=51)


@simulated
def test_a_replayed_failure_has_a_cause_of_the_same_class(tasks):
    @tasks.workflow
    def flow(context):
        try:
            context.step("charge", decline)
        except StepFailed as error:
            context.step("ask" if isinstance(error.__cause__, Card.Declined) else "cancel", int)
        context.sleep("pause", 1)

    start_worker(tasks)
    run = flow.enqueue()
    run.result()

    assert [step.name for step in run.info().steps] == ["charge", "ask", "pause"]


@simulated
def test_a_replayed_failure_ends_the_run_with_its_saved_traceback(tasks):
    @tasks.workflow
    def flow(context):
        try:
            context.step("charge", decline)
        except StepFailed:
            context.sleep("pause", 1)
            raise

    start_worker(tasks)
    with pytest.raises(TaskFailed, match="declined with 51"):
        flow.enqueue().result()


@simulated
def test_a_sleep_holds_no_worker_and_runs_no_cleanup_step_early(tasks):
    @tasks.workflow(tries=1)
    def flow(context):
        began = context.step("begin", time.time)
        try:
            context.sleep("pause", 3)
        finally:
            ended = context.step("end", time.time)
        return round(ended - began)

    start_worker(tasks)
    runs = [flow.enqueue() for _ in range(2)]
    time.sleep(1)

    assert [info.waiting_for for info in tasks.runs("sleeping")] == ["pause"] * 2
    assert [run.result() for run in runs] == [3, 3]


@simulated
def test_an_event_arrives_early_in_time_or_too_late(tasks):
    @tasks.workflow
    def flow(context):
        try:
            day = context.event("due", date, timeout=2).day
        except EventTimeout:
            day = None
        context.sleep("pause", 4)
        return day

    early, in_time, late = runs = [flow.enqueue() for _ in range(3)]
    assert [early.send("due", date(2026, 1, day)) for day in (1, 9)] == [True, False]
    start_worker(tasks)
    time.sleep(1)
    assert in_time.send("due", date(2026, 1, 2))
    time.sleep(2)

    assert not late.send("due", date(2026, 1, 3))
    assert in_time.info().status == "sleeping", "the event's obsolete timer must not end the sleep"
    assert [run.result() for run in runs] == [1, 2, None]


@simulated
def test_retrying_a_parent_retries_only_its_failed_child(tasks):
    divisors, calls = {"a": 1, "b": 0}, []
    divide = tasks.task(lambda name: calls.append(name) or 6 // divisors[name], tries=1)

    @tasks.workflow
    def flow(context):
        return [context.result(child) for child in [context.start(name, divide, name) for name in divisors]]

    start_worker(tasks)
    run = flow.enqueue()
    with pytest.raises(TaskFailed, match="ZeroDivisionError"):
        run.result()
    divisors["b"] = 2

    assert run.retry()
    assert (run.result(), calls, run.retry()) == ([6, 3], ["a", "b", "b"], False)


@pytest.mark.slow
@simulated
def test_cancel_retry_and_retention_cover_all_records_of_all_descendants(tasks):
    @tasks.workflow(retention=2)
    def nest(context, depth):
        context.step("large", lambda: "x" * 2000)
        return context.result(context.start("child", nest, depth - 1)) if depth else context.event("go")

    start_worker(tasks)
    run = nest.enqueue(2)
    time.sleep(1)
    run.cancel()
    assert [info.status for info in tasks.runs()] == ["cancelled"] * 3

    run.retry()
    time.sleep(3)
    assert [len(info.steps) for info in tasks.runs("waiting")] == [1, 2, 2]
    tasks.run(tasks.runs()[0].id).send("go", 7)
    assert run.result() == 7

    time.sleep(3)
    assert [key for name in tasks.node.buckets() for key in tasks.node.bucket(name)] == []


@pytest.mark.slow
@pytest.mark.parametrize("commits", range(1, 7))
@simulated
def test_a_retry_takes_over_from_a_cancellation_that_is_still_descending(tasks, commits):
    @tasks.workflow
    def nest(context, depth):
        return context.result(context.start("child", nest, depth - 1)) if depth else context.event("go")

    access, results = tasks._connection.access(BLOCKING), []

    async def transact_and_retry(change):
        results.append(await access.transact(change))
        if len(results) == commits:
            assert run.retry()
        return results[-1]

    start_worker(tasks)
    run = nest.enqueue(2)
    time.sleep(1)
    complete(trees.cancel(SimpleNamespace(transact=transact_and_retry, delete_job=access.delete_job), [run.id]))
    time.sleep(3)

    assert len(results) >= commits
    assert [info.status for info in tasks.runs()] == ["waiting"] * 3
    tasks.run(tasks.runs()[0].id).send("go", 7)
    assert run.result() == 7


@simulated
def test_a_try_that_exceeded_its_time_limit_commits_nothing(tasks):
    @tasks.workflow(timeout=1, tries=1)
    def flow(context):
        context.transact("count", lambda transaction: time.sleep(2) or count(transaction, "a"))

    start_worker(tasks)
    run = flow.enqueue()
    time.sleep(4)

    assert (run.info().status, tasks.node.bucket("counts").get("a")) == ("failed", None)


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (lambda context: [context.step("a", int) for _ in range(2)], "used twice"),
        (lambda context: context.step("a", context.sleep, "b", 1), "cannot be nested"),
        (lambda context: context.step("a", asyncio.sleep, 0), "needs a plain function"),
        (lambda context: context.step("a", lambda: object()), "cannot store the result of the step"),
        (lambda context: context.start("a", print), "expected a task"),
    ],
)
@simulated
def test_a_mistake_fails_the_run_with_its_cause(tasks, function, message):
    run = tasks.workflow(function, tries=1).enqueue()
    tasks.work(burst=True)

    with pytest.raises(TaskFailed, match=message):
        run.result(0)


@simulated
def test_new_code_keeps_the_steps_whose_names_remain(tasks):
    def version(*names):
        return lambda context: [[context.transact(name, count, "a") for name in names], context.event("go")]

    run, new = tasks.workflow(version("removed", "kept")).enqueue(), Tasks("unused")
    tasks.work(burst=True)
    new.workflow(version("added", "kept"), strict=False)
    run.send("go")
    new.work(burst=True)

    assert run.result(0) == [[3, 2], None]


def check_exactly_once(cluster, loop):
    tasks = Tasks("unused")
    options = {"lease": 3, "tries": 20, "backoff": 0}

    @tasks.workflow(**options)
    def child(context, key):
        return context.transact("count", count, f"{key} child")

    @tasks.workflow(**options)
    async def parent(context, key):
        first = await context.transact("count", count, key)
        await context.sleep("pause", 1)
        return first + await context.result(await context.start("child", child, key)) + await context.event("go")

    async def call():
        for key in "ab":
            run = await parent.using(key=key).aenqueue(key)
            await run.asend("go", 1)
            assert await run.aresult() == 3

    cluster.start_main(tasks.awork, on=("n2", "n3"), loop=loop)
    cluster.start_main(call, on="n1", loop=loop).wait(within=200)
    assert [entry.value for entry in cluster.bucket("counts").scan()] == [b"1"] * 4


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["asyncio", "trio"])
@huton.testing.simulate(seeds=2, faults="crash pause partition")
def test_transactional_steps_apply_once_under_faults(cluster, loop):
    check_exactly_once(cluster, loop)


@pytest.mark.long
@huton.testing.simulate(seeds=80, faults="all")
def test_transactional_steps_apply_once_under_many_faults(cluster):
    check_exactly_once(cluster, "asyncio")


@simulated
def test_an_event_that_is_too_late_for_a_block_is_stored_for_a_later_wait(tasks):
    @tasks.workflow(strict=True)
    def flow(context):
        try:
            with context.timeout("approval", 1):
                return context.event("approved")
        except TimeoutError:
            return ["late", context.first("grace", "approved", timeout=60)]

    run = flow.enqueue()
    tasks.work(burst=True)
    time.sleep(2)

    assert run.send("approved")
    tasks.work(burst=True)
    assert run.result(0) == ["late", "approved"]


@simulated
def test_the_error_for_an_event_of_the_wrong_type_names_a_remedy_that_works(tasks, caplog):
    run = tasks.workflow(lambda context: context.event("approved", str), name="flow").enqueue()
    assert run.send("approved", True)
    tasks.work(burst=True)

    with pytest.raises(TaskFailed, match="retry the run, and then send the event again"):
        run.result(0)
    assert "failed in attempt 1, with an error that is not retried" in caplog.text
    assert [run.send("approved", "ann"), run.retry(), run.send("approved", "ann")] == [False, True, True]
    tasks.work(burst=True)
    assert run.result(0) == "ann"
