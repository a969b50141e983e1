"""Replays that take real time, because a branch sleeps outside steps while timeouts are running."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from itertools import count

import pytest

from tests.tasks import native_programs
from tests.tasks.simulated import declare, in_memory, work

pytestmark = pytest.mark.slow


def group(*children):
    return "group", 0, *children


def seq(*children):
    return "seq", 0, *children


def numbered(node, numbers):
    kind, seconds, *children = node
    return kind, str(next(numbers)), seconds, [numbered(each, numbers) for each in children]


STEP, SLEEP, NAP = ("step", 1.2), ("sleep", 1.2), ("nap", 1.2)

BESIDE_NATIVE_SLEEPS = {
    "a timeout expires before its turn": group(("timeout", 0.25, STEP), SLEEP, NAP),
    "the timeout of wait expires before its turn": group(STEP, SLEEP, ("wait", 0.25, NAP)),
    "another timeout has taken the place of an expired one": group(
        ("timeout", 6, seq(("nap", 0.4), ("sleep", 0.4))), STEP, ("timeout", 0.25, ("step", 0.4))
    ),
}


@pytest.mark.parametrize(
    ("case", "worker"),
    [
        (case, worker)
        for case, node in BESIDE_NATIVE_SLEEPS.items()
        for worker in native_programs.WORKERS
        if worker != "trio" or native_programs.kinds_in(numbered(node, count())).isdisjoint(("wait", "wait on"))
    ],
)
def test_a_native_sleep_does_not_stop_a_run_whose_code_is_unchanged(case, worker):
    tree = numbered(BESIDE_NATIVE_SLEEPS[case], count())
    program = native_programs.Program(tree, worker, is_strict=True, episodes=[])

    assert native_programs.check([0], in_memory=True, program_of=lambda _: program) == {0: "same"}


@pytest.mark.parametrize(
    ("seconds", "has_step"),
    [(5, False), (5, True), (0.5, False), (0.5, True), (0.1, False), (0.1, True)],
)
@in_memory
def test_another_timeout_around_a_native_sleep_does_not_hide_the_removal_of_an_expired_one(tasks, seconds, has_step):
    limit = 1

    async def flow(context):
        answer = asyncio.ensure_future(context.event("answer"))
        early = asyncio.ensure_future(context.step("early", time.sleep, 2) if has_step else asyncio.sleep(0))
        await asyncio.wait([asyncio.ensure_future(asyncio.sleep(0.3))], timeout=seconds)
        await asyncio.sleep(0.3)
        (done, _), _ = await asyncio.gather(asyncio.wait([answer], timeout=limit), context.step("slow", time.sleep, 2))
        await asyncio.gather(early, answer)
        return bool(done)

    run = declare(tasks, "asyncio", flow).enqueue()
    work(tasks, "asyncio")
    limit = None
    run.send("answer")
    work(tasks, "asyncio")

    assert "has expired, but huton cannot find it in the changed code" in run.info().errors[-1]


@pytest.mark.parametrize("style", ["asyncio", "awork"])
@in_memory
def test_a_block_that_has_interrupted_a_native_sleep_resumes_once_that_is_a_step(tasks, style):
    is_step = False

    async def flow(context):
        async def limited():
            await asyncio.sleep(0.4)
            with suppress(TimeoutError), context.timeout("limit", 0.25):
                await (context.step("fetch", asyncio.sleep, 1) if is_step else asyncio.sleep(1))
                return "in time"
            return "late"

        results = await asyncio.gather(limited(), context.step("other", time.sleep, 2), context.sleep("rest", 2))
        await context.event("go")
        return results[0]

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style)
    run.send("go")
    work(tasks, style)
    assert "a native sleep or I/O outside steps, and move it into a step" in run.info().errors[-1]

    is_step = True
    work(tasks, style, 700)
    assert run.result(0) == "late"


@in_memory
def test_a_timeout_that_would_interrupt_an_ended_wait_stops_the_run_until_the_native_sleep_is_a_step(tasks):
    is_step = False

    async def flow(context):
        async def limited(seconds, call):
            with suppress(TimeoutError):
                await asyncio.wait_for(call, seconds)
                return "in time"
            return "late"

        outcomes = await asyncio.gather(
            limited(0.8, context.sleep("short", 0.3)),
            limited(0.1, context.step("slow", asyncio.sleep, 0.2)),
            context.step("fetch", asyncio.sleep, 1.2) if is_step else asyncio.sleep(1.2),
            context.step("other", time.sleep, 1.2),
        )
        await context.event("go")
        return outcomes[:2]

    run = declare(tasks, "asyncio", flow, strict=True).enqueue()
    work(tasks, "asyncio")
    run.send("go")
    work(tasks, "asyncio")
    assert "the wait 'short' ended with the sleep 'short', but would now be interrupted" in run.info().errors[-1]

    is_step = True
    work(tasks, "asyncio", 700)
    assert run.result(0) == ["in time", "late"]
