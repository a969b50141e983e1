"""When an async workflow is suspended, and what it waits for first."""

from __future__ import annotations

import asyncio
import gc
import time
from contextlib import suppress
from functools import partial

import pytest

from huton.tasks._workflows import branches
from tests.tasks.in_memory import current
from tests.tasks.random_workflows import concurrently
from tests.tasks.simulated import declare, in_memory, race, work

pytestmark = pytest.mark.slow

async_styles = pytest.mark.parametrize("style", ["asyncio", "awork", "trio"])
asyncio_styles = pytest.mark.parametrize("style", ["asyncio", "awork"])


def seconds_of_work(tasks, style):
    began = time.monotonic()
    work(tasks, style)
    return time.monotonic() - began


@async_styles
@pytest.mark.parametrize("depth", [0, 1, 8])
@in_memory
def test_a_run_is_suspended_at_once_when_all_its_branches_wait(tasks, style, depth, caplog):
    async def flow(context):
        async def branch(level):
            await (concurrently(partial(branch, level - 1)) if level else context.event("deep"))

        await concurrently(partial(context.event, "shallow"), partial(branch, depth))

    run = declare(tasks, style, flow).enqueue()

    for event in ("shallow", "deep"):
        assert seconds_of_work(tasks, style) < 0.1
        assert (run.info().status, run.send(event)) == ("waiting", True)
    work(tasks, style)
    assert (run.result(0), caplog.text) == (None, "")


@asyncio_styles
@in_memory
def test_asyncio_does_not_log_the_suspension_of_a_task_that_nobody_awaits(tasks, style, caplog):
    async def flow(context):
        ignored = asyncio.ensure_future(context.event("ignored"))
        await context.event("answer")
        return ignored.cancel()

    run = declare(tasks, style, flow).enqueue()
    gc.disable()  # The task stays in the youngest generation, which is cheap to collect.
    try:
        work(tasks, style)
        gc.collect(0)
    finally:
        gc.enable()

    assert (run.info().status, caplog.text) == ("waiting", "")


@async_styles
@pytest.mark.parametrize("wait", ["sleep", "event", "block"])
@in_memory
def test_a_wait_ends_soon_although_another_branch_has_a_long_step(tasks, style, wait):
    began = time.time()

    def long():
        time.sleep(1)
        if wait == "event":
            run.send("answer")
        time.sleep(2)

    async def flow(context):
        async def other():
            with suppress(TimeoutError), context.timeout("limit", 1 if wait == "block" else 60):
                await (context.sleep("pause", 1) if wait == "sleep" else context.event("answer"))
            ends.append(await context.step("end", time.time) - began)

        ends = []
        await concurrently(partial(context.step, "long", long), other)
        return ends

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert 1 <= run.result(0)[0] < 1.1 + branches.LOOK_S


@pytest.mark.parametrize("is_main", [False, True])
@in_memory
def test_a_future_that_another_branch_sets_does_not_delay_a_suspension(tasks, is_main, caplog):
    @tasks.workflow
    async def flow(context):
        async def produce():
            for name in "ab":
                await context.event(name)
            answer.set_result(7)

        async def consume():
            return await answer

        answer = asyncio.Future()
        task = asyncio.create_task(produce() if is_main else consume())
        await (consume() if is_main else produce())
        await task
        return answer.result()

    run, delays = flow.enqueue(), []
    for name in "ab":
        delays.append(seconds_of_work(tasks, "asyncio"))
        run.send(name)
    work(tasks, "asyncio")

    assert run.result(0) == 7
    assert max(delays) < 0.1
    assert not caplog.text


@async_styles
@pytest.mark.parametrize("ending", ["returns", "fails"])
@in_memory
def test_a_running_step_outlasts_only_a_workflow_that_will_be_replayed(tasks, style, ending):
    effects, divisors = [], [1, int(ending == "returns")]

    def upload():
        effects.append("begun")
        time.sleep(2)

    async def flow(context):
        await race(context, "limit", 0.5, context.step("upload", upload))
        return 1 / divisors.pop()

    run = declare(tasks, style, flow, backoff=0).enqueue()

    assert seconds_of_work(tasks, style) == pytest.approx(0.5 if ending == "returns" else 2, abs=0.3)
    assert (run.result(0), effects) == (1, ["begun"])


@asyncio_styles
@in_memory
def test_a_branch_passes_nested_calls_of_gather_before_the_run_is_suspended(tasks, style):
    sent, replays = [], []

    async def nested(depth):
        await (asyncio.gather(nested(depth - 1)) if depth else asyncio.sleep(0))

    async def flow(context):
        async def send():
            await nested(10)
            await context.step("send", sent.append, "sent")

        replays.append(None)
        await asyncio.gather(send(), context.event("withdrawn"))

    declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (sent, len(replays)) == (["sent"], 1)


@async_styles
@in_memory
def test_a_branch_reacts_to_its_outcome_before_another_gets_the_next_one(tasks, style):
    async def flow(context):
        async def branch(name, rounds):
            await context.event(name)
            for _ in range(rounds):
                await asyncio.sleep(0)
            seen.append(name)

        seen = []
        await concurrently(partial(branch, "second", 0), partial(branch, "first", 4))
        return seen

    run = declare(tasks, style, flow).enqueue()
    for name in ("first", "second"):
        run.send(name)
    work(tasks, style)

    assert run.result(0) == ["first", "second"]


@async_styles
@pytest.mark.parametrize("order", ["block race event", "race block event", "event race block"])
@in_memory
def test_expiries_and_events_keep_their_order_without_a_worker(tasks, style, order):
    seconds, seen = {name: number for number, name in enumerate(order.split(), 1)}, []

    async def flow(context):
        async def branch(name):
            wait = partial(context.event, name)
            with suppress(TimeoutError), context.timeout(name, seconds[name] if name == "block" else 60):
                await (race(context, "limit", seconds[name], wait()) if name == "race" else wait())
            seen.append(name)

        await concurrently(*[partial(branch, name) for name in sorted(seconds)])
        await context.sleep("pause", 0)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    time.sleep(seconds["event"])
    run.send("event")
    time.sleep(4)
    run.send("unrelated")
    work(tasks, style)

    assert (run.result(0), seen) == (None, order.split() * 2)


@in_memory
def test_a_task_that_outlives_its_block_gets_an_event_that_came_after_the_deadline(tasks):
    def slow():
        time.sleep(1.5)
        run.send("answer", 7)
        time.sleep(1)

    @tasks.workflow
    async def flow(context):
        with suppress(TimeoutError), context.timeout("limit", 1):
            answer = asyncio.create_task(context.event("answer"))
            await context.step("slow", slow)
            await context.event("never")
        return await answer

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert run.result(0) == 7


@async_styles
@in_memory
def test_a_cancelled_wait_neither_wakes_the_run_nor_shows_in_its_state(tasks, style):
    async def flow(context):
        await race(context, "limit", 0.5, context.sleep("cancelled", 60))
        await context.event("answer")

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 0.6)

    assert (run.info().waiting_for, run.info().wakes_at) == ("answer", None)


@in_memory
def test_the_timers_that_a_step_leaves_behind_are_no_timeouts_of_the_workflow(tasks, caplog):
    async def connect():
        asyncio.get_running_loop().call_later(60, int)

    @tasks.workflow
    async def flow(context):
        await context.step("connect", connect)
        await context.event("answer")

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert (run.info().status, run.info().wakes_at, caplog.text) == ("waiting", None, "")


@async_styles
@in_memory
def test_a_wait_beside_a_long_step_costs_a_few_requests_per_second(tasks, style):
    async def flow(context):
        await concurrently(partial(context.step, "long", time.sleep, 2), partial(context.event, "answer"))

    declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert current.get().commits <= 4 + 2 / branches.LOOK_S
