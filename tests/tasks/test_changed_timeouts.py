"""Native timeouts that are running while the code around them changes."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from functools import partial

import pytest
import trio

from huton.tasks._calls.replay_log import ReplayLog
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._replay import Replayer
from huton.tasks._workflows import timeouts
from tests.tasks.random_workflows import concurrently
from tests.tasks.simulated import declare, in_memory, work
from tests.tasks.timeout_styles import with_fail_after, with_timeout

pytestmark = pytest.mark.slow

every_timeout = pytest.mark.parametrize(("style", "limit"), [("asyncio", with_timeout), ("trio", with_fail_after)])


async def in_turn(context, names):
    for name in names:
        await context.event(name)
    return "in time"


def seconds_left(run):
    return pytest.approx(run.info().wakes_at - time.time(), abs=0.2)


@every_timeout
@pytest.mark.parametrize(
    ("outer", "inner"), [("", "abc"), ("x", "abc"), ("", "xabc"), ("", "bc"), ("", "ac"), ("x", "bc")]
)
@in_memory
def test_a_timeout_keeps_its_deadline_if_waits_are_added_or_removed(tasks, style, limit, outer, inner, caplog):
    names = ["", "abc"]

    async def flow(context):
        await in_turn(context, names[0])
        result = await limit(10, partial(in_turn, context, names[1]))
        await limit(20, partial(context.event, "end"))
        return result

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    time.sleep(2)
    run.send("a")
    work(tasks, style)
    names = [outer, inner]
    time.sleep(2)
    for name in "xb":
        run.send(name)
    work(tasks, style)

    assert (run.info().waiting_for, seconds_left(run)) == ("c", 6)
    work(tasks, style, 6.1)
    assert (run.info().waiting_for, seconds_left(run)) == ("end", 20)
    run.send("c")
    run.send("end")
    work(tasks, style)
    assert (run.result(0), caplog.text) == (None, "")


@every_timeout
@pytest.mark.parametrize(("count", "left", "warns"), [(0, None, False), (1, 7, False), (2, 10, True)])
@in_memory
def test_a_timeout_starts_again_with_a_warning_if_its_function_gains_another(
    tasks, style, limit, *, count, left, warns, caplog
):
    depth = 1

    async def flow(context):
        async def nested(level):
            await (limit(10 * level, partial(nested, level - 1)) if level else in_turn(context, "ab"))

        await nested(depth)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    time.sleep(3)
    run.send("a")
    depth = count
    work(tasks, style)

    assert (run.info().wakes_at and seconds_left(run), "so it may start again" in caplog.text) == (left, warns)


@every_timeout
@pytest.mark.parametrize("is_renamed", [False, True])
@in_memory
def test_a_timeout_that_was_stored_without_a_snapshot_keeps_its_deadline(tasks, style, limit, is_renamed):
    async def renamed(seconds, wait):
        if style == "trio":
            with trio.move_on_after(seconds):
                await wait()
        else:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await wait()

    async def flow(context):
        await in_turn(context, outer)
        await limits[0](10, partial(in_turn, context, "abc"))

    outer, limits = "", [limit]
    run = declare(tasks, style, flow).enqueue()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ReplayLog, "save", lambda _self, _store, state: state)  # As in version 0.5.
        work(tasks, style)
    time.sleep(3)
    limits = [renamed if is_renamed else limit]
    run.send("a")
    work(tasks, style)
    assert seconds_left(run) == 7

    outer = "x"  # Only a snapshot can tell that the timeout comes after this wait.
    for name in "xb":
        run.send(name)
    work(tasks, style)
    assert (run.info().waiting_for, seconds_left(run)) == ("c", 7)


@pytest.mark.parametrize("is_late", [False, True])
@in_memory
def test_a_timeout_that_has_expired_can_be_removed_only_if_its_block_had_ended(tasks, is_late):
    seconds = 1

    @tasks.workflow
    async def flow(context):
        answer = asyncio.ensure_future(context.event("answer"))
        await asyncio.wait([answer], timeout=seconds)
        await answer
        await context.event("end")

    run = flow.enqueue()
    work(tasks, "asyncio")
    time.sleep(2 * is_late)
    run.send("answer")
    time.sleep(2)
    run.send("unrelated")
    work(tasks, "asyncio")
    seconds = None

    assert (Replayer(tasks, ASYNCIO, 600).check(run.id).verdict == "broken") == is_late


@pytest.mark.parametrize("pause", [0, 0.05])
@in_memory
def test_a_timeout_that_has_expired_at_a_wait_beside_a_step_cannot_be_removed(tasks, pause):
    seconds = 1

    @tasks.workflow
    async def flow(context):
        await asyncio.sleep(pause)
        answer = asyncio.ensure_future(context.event("answer"))
        await asyncio.gather(asyncio.wait([answer], timeout=seconds), context.step("slow", time.sleep, 2))
        await answer

    run = flow.enqueue()
    work(tasks, "asyncio")
    seconds = None
    run.send("answer")
    work(tasks, "asyncio")

    assert "has expired, but huton cannot find it" in run.info().errors[-1]


@in_memory
def test_a_timeout_does_not_take_the_place_of_a_cancellation_that_was_removed(tasks):
    is_cancelled = True

    @tasks.workflow
    async def flow(context):
        async with asyncio.timeout(5):
            answer = asyncio.ensure_future(context.event("answer"))
            await context.step("ask", int)
            if is_cancelled:
                answer.cancel()
            await asyncio.wait([answer])
        await context.event("end")

    run = flow.enqueue()
    work(tasks, "asyncio")
    is_cancelled = False
    run.send("end")
    work(tasks, "asyncio")

    assert "the wait 'answer' was cancelled, but would now continue" in run.info().errors[-1]


@every_timeout
@in_memory
def test_a_step_that_is_added_within_an_expired_timeout_runs_once(tasks, style, limit):
    effects, steps = [], []

    async def flow(context):
        async def body():
            for name in steps:
                await context.step(name, effects.append, name)
            return await context.event("paid")

        paid = await limit(1, body)
        await in_turn(context, "ab")
        return paid

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 1.1)
    steps += ["audit", "remind"]
    for name in ("paid", "a", "b"):
        run.send(name, True)
        work(tasks, style)

    assert (run.result(0), effects) == (None, steps)


@every_timeout
@pytest.mark.parametrize(("at_waits", "status"), [(2, "waiting"), (3, "failed")])
@in_memory
def test_the_expiries_around_steps_take_no_room_from_those_at_waits(tasks, style, limit, at_waits, status, monkeypatch):
    monkeypatch.setattr(timeouts, "EXPIRED_MAX", 2)
    sleep = (trio if style == "trio" else asyncio).sleep

    async def flow(context):
        for name in "ab":
            await limit(1, partial(context.step, name, sleep, 5))
        for number in range(at_waits):
            await limit(1, partial(context.event, str(number)))
        await limit(60, partial(context.event, "last"))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 1.1, 1.1, 1.1)

    assert run.info().status == status
    assert ["at most 2 expired timeouts" in each for each in run.info().errors] == [True] * (status == "failed")


@every_timeout
@in_memory
def test_a_timeout_that_expired_beside_a_step_lets_no_saved_step_overtake_it(tasks, style, limit):
    seen = []

    async def flow(context):
        async def ask():
            for name in "ab":
                seen.append(await limit(1, partial(context.event, name)) or name)

        async def steps():
            for name, seconds in (("x", 0.5), ("y", 1), ("z", 1)):
                await context.step(name, time.sleep, seconds)
                seen.append(name)

        await concurrently(ask, steps)
        await context.sleep("pause", 0)

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style)

    assert (run.result(0), "".join(seen)) == (None, "xaybz" * 2)


@every_timeout
@in_memory
def test_a_short_timeout_that_expired_without_a_record_expires_again(tasks, style, limit, monkeypatch):
    monkeypatch.setattr(timeouts, "EXPIRED_MAX", -1)

    async def flow(context):
        async def ask():
            answers.append(await limit(0.1, partial(context.event, "answer")))

        answers = []
        await concurrently(ask, partial(context.step, "slow", time.sleep, 1))
        await context.event("go")
        return answers

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    run.send("answer", "late")
    run.send("go")
    work(tasks, style)

    assert run.result(0) == [None]
