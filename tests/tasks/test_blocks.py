"""``Context.timeout``."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

import pytest
import trio

from huton.tasks import Retry, TaskFailed
from huton.tasks.runtimes import complete
from tests.tasks.random_workflows import concurrently, resolved
from tests.tasks.simulated import simulated, start_worker

pytestmark = pytest.mark.slow

every_style = pytest.mark.parametrize("style", ["plain", "asyncio", "trio"])


def declare(tasks, style, flow):
    return tasks.workflow((lambda context: complete(flow(context))) if style == "plain" else flow, name="flow")


def work(tasks, style, *pauses):
    """Run a burst now, and one after each of *pauses*."""
    for seconds in (0, *pauses):
        time.sleep(seconds)
        if style == "trio":
            trio.run(partial(tasks.awork, burst=True))
        elif style == "awork":
            asyncio.run(tasks.awork(burst=True))
        else:
            tasks.work(burst=True)


@every_style
@simulated
def test_a_timeout_spans_its_waits_without_a_worker_and_a_retry_starts_it_again(tasks, style):
    async def flow(context):
        with context.timeout("answer", 2), suppress(Exception):
            await resolved(context.sleep("pause", 1))
            return await resolved(context.event("answer"))

    early, late = declare(tasks, style, flow).enqueue_many([(), ()])
    work(tasks, style, 1.2)
    assert (late.info().waiting_for, [step.name for step in late.info().steps]) == ("answer", ["pause"])
    early.send("answer", 1)
    time.sleep(1)
    late.send("answer", 2)
    work(tasks, style)

    with pytest.raises(TaskFailed, match="TimeoutError: the timeout 'answer' has expired"):
        late.result(0)
    assert late.retry()
    work(tasks, style)
    assert [early.result(0), late.result(0)] == [1, 2]


@every_style
@simulated
def test_a_running_step_finishes_and_the_next_does_not_begin(tasks, style):
    seen = []

    async def flow(context):
        with suppress(TimeoutError), context.timeout("outer", 1):
            with suppress(TimeoutError), context.timeout("inner", 60):
                seen.append(await resolved(context.step("slow", lambda: time.sleep(1.5) or "slow")))
                await resolved(context.step("next", seen.append, "next"))
            seen.append("after the inner block")
        await resolved(context.sleep("rest", 0))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), seen) == (None, ["slow"] * 2)


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@simulated
def test_a_late_event_does_not_pass_while_another_branch_finishes_its_step(tasks, style):
    seen = []

    async def flow(context):
        async def note(call, *args):
            await call(*args)
            seen.append(args[0])

        def slow():
            time.sleep(1.5)
            run.send("late")
            time.sleep(1)

        with suppress(TimeoutError):
            async with context.timeout("both", 1):
                await concurrently(partial(note, context.event, "late"), partial(note, context.step, "slow", slow))
        await context.sleep("rest", 0)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), seen) == (None, ["slow"] * 2)


@simulated
def test_a_timeout_ends_a_wait_in_an_earlier_task_and_in_a_generator(tasks):
    @tasks.workflow
    async def flow(context):
        async def answers():
            earlier = asyncio.ensure_future(context.event("a"))
            for name in "ab":
                try:
                    with context.timeout(name, 0.5):
                        await (earlier if name == "a" else context.event(name))
                except TimeoutError:
                    yield "expired"

        return [each async for each in answers()]

    start_worker(tasks)
    assert flow.enqueue().result(3) == ["expired"] * 2


@pytest.mark.parametrize(("style", "pause", "polls"), [("plain", 0.8, 3), ("asyncio", 3_600, 1)])
@simulated
def test_a_timeout_ends_a_step_that_polls(tasks, style, pause, polls):
    calls = []

    def poll():
        calls.append(None)
        raise Retry(pause, use_try=False)

    async def flow(context):
        with suppress(TimeoutError), context.timeout("export", 2):
            await resolved(context.step("poll", poll))

    run = declare(tasks, style, flow).enqueue()
    start_worker(tasks)

    assert (run.result(3), len(calls)) == (None, polls)


@simulated
def test_a_block_that_has_ended_in_time_does_not_expire_for_an_added_step(tasks):
    due, names = datetime.fromtimestamp(time.time() + 1, UTC), ["old"]

    @tasks.workflow
    def flow(context):
        with context.timeout("due", due):
            done = [context.step(name, str, name) for name in names]
        context.sleep("rest", 1.5)
        return done

    run = flow.enqueue()
    work(tasks, "plain")
    names.append("new")
    work(tasks, "plain", 2)

    assert run.result(0) == ["old", "new"]


@simulated
def test_a_bad_name_or_duration_is_refused(tasks):
    flow = tasks.workflow(lambda context, calls: [context.timeout(*each) for each in calls], tries=1)
    cases = {"used twice": [["a", 1]] * 2, "the timeout's name": [[5, 1]], "duration": [["a", "soon"]]}
    start_worker(tasks)

    for message, calls in cases.items():
        with pytest.raises(TaskFailed, match=f"InvalidRequest: .*{message}"):
            flow.enqueue(calls).result()
