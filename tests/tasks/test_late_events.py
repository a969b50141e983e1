"""An event whose wait was interrupted can be awaited again."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress

import pytest

from huton.tasks import EventTimeout, TaskFailed
from tests.tasks.random_workflows import resolved
from tests.tasks.simulated import declare, every_style, in_memory_and_simulated, race, simulated, work

pytestmark = pytest.mark.slow


@every_style
@in_memory_and_simulated
def test_each_replay_reads_the_event_in_the_same_wait(tasks, style):
    seen = []

    async def flow(context):
        for number in range(5):
            with suppress(TimeoutError), context.timeout(f"round {number}", 1):
                seen.append((await resolved(context.event("paid")), number))
                break
        await resolved(context.sleep("pause", 1))

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style, 1.1)
    time.sleep(1.1)
    assert run.send("paid", "receipt")
    work(tasks, style, 1.1)

    assert (run.result(0), seen) == (None, [("receipt", 2)] * 2)


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory_and_simulated
def test_a_lost_race_leaves_the_event_for_another_wait(tasks, style):
    async def flow(context):
        early = await race(context, "limit", 1, context.event("paid"))
        return [early, await context.event("paid")]

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style, 1.1)
    assert run.send("paid", "receipt")
    work(tasks, style)

    assert run.result(0) == [None, "receipt"]


@every_style
@in_memory_and_simulated
def test_the_second_wait_has_its_own_deadline_and_a_retry_starts_it_again(tasks, style):
    async def flow(context):
        with suppress(TimeoutError), context.timeout("payment", 1):
            await resolved(context.event("paid", timeout=2))
        await resolved(context.step("remind", int))
        return await resolved(context.event("paid", timeout=4))

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style, 1.1, 2)
    deadline = run.info().wakes_at
    assert deadline == pytest.approx(time.time() + 2, abs=0.5)
    tasks.node.transact(lambda it: (store := tasks._connection.store(it)).wake(run.id, store.state(run.id)))
    work(tasks, style)
    assert run.info().wakes_at == deadline
    work(tasks, style, 2.1)
    with pytest.raises(TaskFailed, match="EventTimeout"):
        run.result(0)

    assert run.retry()
    work(tasks, style)
    assert run.send("paid", "receipt")
    work(tasks, style)
    assert run.result(0) == "receipt"


@every_style
@in_memory_and_simulated
def test_a_saved_event_timeout_is_final(tasks, style):
    """No worker runs until both deadlines have passed, so the block interrupts the wait, and its timeout is saved."""

    async def flow(context):
        with suppress(TimeoutError), context.timeout("payment", 1):
            await resolved(context.event("paid", timeout=2))
        with suppress(EventTimeout):
            return await resolved(context.event("paid"))
        return "too late"

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style)
    time.sleep(3)
    assert not run.send("paid", "receipt")
    work(tasks, style)

    assert run.result(0) == "too late"


@pytest.mark.parametrize("first_wait", ["returned", "timed out", "in progress"])
@in_memory_and_simulated
def test_a_wait_that_was_not_interrupted_uses_up_the_name(tasks, first_wait):
    async def flow(context):
        if first_wait == "in progress":
            await asyncio.gather(context.event("paid"), context.event("paid"))
        with suppress(EventTimeout):
            await context.event("paid", timeout=1)
        await context.event("paid")

    run = declare(tasks, "asyncio", flow, strict=True).enqueue()
    if first_wait == "returned":
        run.send("paid")
    work(tasks, "asyncio", 1.1)

    with pytest.raises(TaskFailed, match="used twice"):
        run.result(0)


@every_style
@pytest.mark.parametrize("stops", [False, True])
@in_memory_and_simulated
def test_a_child_outlives_a_block_that_has_not_started_it(tasks, style, stops):
    slow = tasks.workflow(lambda context: context.sleep("work", 3), name="slow")

    async def flow(context):
        child = await resolved(context.start("child", slow))
        with suppress(TimeoutError), context.timeout("patience", 1):
            await resolved(context.result(child))
        if stops:
            await resolved(context.step("stop", slow.run(child.id).cancel))
        return child.id

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style, 1.1)
    child = slow.run(run.result(0))
    assert child.info().status == ("cancelled" if stops else "sleeping")
    work(tasks, style, 2)

    assert child.info().status == ("cancelled" if stops else "successful")


@simulated
def test_a_child_outlives_the_time_limit_of_its_parent(tasks):
    slow, children = tasks.workflow(lambda context: context.sleep("work", 3), name="slow"), []

    @tasks.workflow(timeout=1, tries=1)
    async def flow(context):
        children.append(await context.start("child", slow))
        await context.step("hang", asyncio.sleep, 10)

    run = flow.enqueue()
    work(tasks, "asyncio", 3.1)

    assert (run.info().status, slow.run(children[0].id).info().status) == ("failed", "successful")
