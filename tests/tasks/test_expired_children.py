"""An expired block cancels the children that it has started and is waiting for, and no others."""

from __future__ import annotations

import time
from contextlib import suppress

import pytest

from huton.tasks import Fail, TaskCancelled, TaskFailed
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._replay import Replayer
from tests.tasks.in_memory import current
from tests.tasks.random_workflows import resolved
from tests.tasks.simulated import declare, every_style, in_memory, in_memory_and_simulated, work


def declare_child(tasks):
    """Return a workflow that waits for an event, below *depth* others, and the ids of its runs by name."""
    ids = {}

    @tasks.workflow
    def child(context, name, depth=0):
        ids[name] = context.id
        return context.result(context.start("next", child, f"{name}+", depth - 1)) if depth else context.event("go")

    return child, ids


def statuses(tasks, ids):
    return {name: tasks.run(each).info().status for name, each in ids.items()}


@every_style
@pytest.mark.parametrize("method", ["result", "first"])
@in_memory_and_simulated
def test_only_the_awaited_children_of_the_block_are_cancelled_before_the_next_step(tasks, style, method):
    child, ids = declare_child(tasks)

    async def flow(context):
        outer = await resolved(context.start("outer", child, "outer"))
        with suppress(TimeoutError), context.timeout("limit", 1):
            await resolved(context.start("ignored", child, "ignored"))
            inner = await resolved(context.start("inner", child, "inner", 1))
            await resolved(context.result(inner) if method == "result" else context.first("any", outer, inner))
        seen = await resolved(context.step("refund", statuses, tasks, ids))
        with pytest.raises(TaskCancelled):
            await resolved(context.result(inner))
        return seen

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 1.5)

    assert run.result(0) == {"outer": "waiting", "ignored": "waiting", "inner": "cancelled", "inner+": "cancelled"}


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory
def test_a_block_cancels_the_child_of_each_branch_but_a_lost_race_cancels_none(tasks, style):
    child, ids = declare_child(tasks)

    async def flow(context):
        async def wait(name):
            await context.result(await context.start(name, child, name))

        async def fail():
            await context.sleep("pause", 0)
            raise LookupError

        with suppress(TimeoutError), context.timeout("limit", 1):
            with suppress(LookupError):
                await context.gather(wait("lost"), fail())
            await context.gather(wait("a"), wait("b"))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 1.5)

    assert (run.result(0), statuses(tasks, ids)) == (None, {"lost": "waiting", "a": "cancelled", "b": "cancelled"})


@every_style
@pytest.mark.parametrize("commits", range(1, 7))
@in_memory
def test_a_crash_loses_no_cancellation(tasks, style, commits):
    child, ids = declare_child(tasks)

    async def flow(context):
        with suppress(TimeoutError), context.timeout("limit", 1):
            await resolved(context.result(await resolved(context.start("child", child, "child"))))
        return await resolved(context.step("refund", statuses, tasks, ids))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    current.get().crash_at = current.get().commits + commits
    work(tasks, style, 1.5, 2, 2)

    assert run.result(0) == {"child": "cancelled"}


@every_style
@pytest.mark.parametrize("has_cleanup", [False, True])
@in_memory
def test_a_retry_starts_the_timeout_again_and_resumes_the_child(tasks, style, has_cleanup):
    child, ids = declare_child(tasks)

    async def flow(context):
        try:
            with context.timeout("limit", 1):
                return await resolved(context.result(await resolved(context.start("child", child, "child"))))
        finally:
            if has_cleanup:
                await resolved(context.step("clean up", int))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 1.5)
    assert (run.info().status, statuses(tasks, ids)) == ("failed", {"child": "cancelled"})

    assert run.retry(force=has_cleanup)
    assert tasks.run(ids["child"]).send("go", 7)
    work(tasks, style)
    assert run.result(0) == 7


@in_memory
def test_the_child_of_a_failed_run_continues(tasks):
    child, ids = declare_child(tasks)

    @tasks.workflow
    def flow(context):
        with context.timeout("limit", 1):
            context.start("refund", child, "refund")
            raise Fail("declined")

    run = flow.enqueue()
    work(tasks, "plain", 1.5)

    with pytest.raises(TaskFailed):
        run.result(0)
    assert statuses(tasks, ids) == {"refund": "waiting"}


@in_memory
def test_a_dry_run_cancels_nothing(tasks):
    child, ids = declare_child(tasks)

    @tasks.workflow
    def flow(context):
        with suppress(TimeoutError), context.timeout("limit", 1):
            context.result(context.start("child", child, "child"))

    run = flow.enqueue()
    work(tasks, "plain")
    time.sleep(2)
    run.send("other")  # This saves the expiry.

    assert Replayer(tasks, ASYNCIO, 60).check(run.id).verdict != "broken"
    assert statuses(tasks, ids) == {"child": "waiting"}
