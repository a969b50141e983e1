"""The calls of a workflow's context: their arguments, their records, and what survives a crash."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import count

import pytest

import huton
from huton.tasks import EventTimeout, StepFailed, TaskCancelled, TaskFailed, Tasks
from huton.tasks._calls.runtimes import current_runtime
from huton.tasks._workflows import history, steps
from tests.tasks.in_memory import current, open_memory
from tests.tasks.random_workflows import concurrently, resolved
from tests.tasks.simulated import declare, every_style, in_memory, race, simulated, start_worker, work

pytestmark = pytest.mark.slow

other = Tasks("unused").task(lambda: None, name="other")

MISTAKES = {
    "the step's name": lambda context, child: context.step("", int),
    "needs a function, got 5$": lambda context, child: context.step("a", 5),
    "needs a function.*context.start": lambda context, child: context.step("a", child),
    "needs a plain function": lambda context, child: context.transact("a", lambda _: asyncio.sleep(0)),
    "cannot store the result": lambda context, child: context.step("a", object),
    "'a' is used twice": lambda context, child: [context.transact("a", lambda _: 0), context.sleep("a", 0)],
    "'b' is used twice": lambda context, child: [context.start("b", child), context.first("b", "event")],
    "'c' is used twice": lambda context, child: [context.timeout("c", 1), context.timeout("c", 1)],
    "events or children": lambda context, child: context.first("a"),
    "expected a task of": lambda context, child: context.start("a", other),
    "a child takes no key": lambda context, child: context.start("a", child.using(key="key")),
    "expected a child.*'a'": lambda context, child: context.result("a"),
    "expected a child.*'missing'": lambda context, child: context.result(steps.Child("id", "missing", child)),
    "expected a child.*'foreign'": lambda context, child: [
        context.start("a", child),
        context.first("b", steps.Child("foreign", "a", child)),
    ],
    "with a time zone": lambda context, child: context.sleep("a", datetime(2030, 1, 1)),  # the mistake
}


@pytest.mark.parametrize("message", MISTAKES)
@in_memory
def test_a_mistake_fails_the_run_with_its_cause(tasks, message):
    child = tasks.task(lambda: None, name="child")
    run = tasks.workflow(lambda context: MISTAKES[message](context, child), name="flow", tries=1).enqueue()
    work(tasks, "plain")

    with pytest.raises(TaskFailed, match=f"(?m)InvalidRequest: .*{message}"):
        run.result(0)


NESTED = {
    "sleep": lambda context, child: context.sleep("inner", 0),
    "event": lambda context, child: context.event("inner"),
    "timeout": lambda context, child: context.timeout("inner", 1),
    "result": lambda context, child: context.result(child),
}


@pytest.mark.parametrize("method", ["step", "transact"])
@pytest.mark.parametrize("inner", NESTED)
@in_memory
def test_a_step_cannot_call_the_context(tasks, method, inner):
    task = tasks.task(lambda: None, name="child")

    @tasks.workflow(tries=1)
    def flow(context):
        child = context.start("child", task)
        getattr(context, method)("outer", lambda *_: NESTED[inner](context, child))

    run = flow.enqueue()
    work(tasks, "plain")

    with pytest.raises(TaskFailed, match="cannot be nested"):
        run.result(0)


@pytest.mark.parametrize(
    ("calls", "fits"), [("sss", True), ("sst", True), ("ssss", False), ("ssst", False), ("ttts", False)]
)
@in_memory
def test_steps_and_timeouts_share_a_limit(tasks, calls, fits, monkeypatch):
    monkeypatch.setattr(steps, "STEPS_MAX", 3)
    mail = tasks.task(lambda: None, name="mail")

    @tasks.workflow
    def flow(context):
        mail.enqueue()
        for number, call in enumerate(calls):
            context.step(str(number), int) if call == "s" else context.timeout(str(number), 60)

    run = flow.enqueue()
    work(tasks, "plain")

    assert run.info().status == ("successful" if fits else "failed")
    assert ["at most 3 steps" in each for each in run.info().errors] == [True] * (not fits)


@every_style
def test_a_crash_after_any_commit_leaves_one_path_and_repeats_at_most_one_step(style):
    def play(crash_at):
        tasks, effects, answers = Tasks("unused"), Counter(), count()
        mail = tasks.task(lambda name: effects.update([name]), name="mail", tries=5)
        current.get().crash_at = crash_at

        def charge():
            if not next(answers):
                raise ConnectionError

        async def flow(context):
            try:
                await resolved(context.step("charge", charge))
            except StepFailed:
                await resolved(context.step("apologize", effects.update, ["apology"]))
            else:
                await resolved(context.step("thank", effects.update, ["thanks"]))
            with suppress(TimeoutError), context.timeout("limit", 1):
                await resolved(context.transact("count", lambda it: it.bucket("counts").set(f"n{next(answers)}", b"")))
                await resolved(context.event("never"))
            await resolved(mail.enqueue("enqueued") if style == "plain" else mail.aenqueue("enqueued"))
            await resolved(context.result(await resolved(context.start("child", mail, "child"))))
            return "done"

        run = declare(tasks, style, flow, tries=5, strict=True).enqueue()
        work(tasks, style, 1.1)
        assert run.result(0) == "done"
        assert len(tasks.node.bucket("counts").scan("n")) == 1
        assert len(effects.keys() & {"apology", "thanks"}) == 1
        assert effects.total() <= 3 + (crash_at != current.get().crash_at)
        return effects.keys() - {"apology", "thanks"}

    for crash_at in count():
        with open_memory() as memory:
            assert play(crash_at) == {"enqueued", "child"}
        if memory.crash_at == crash_at:  # The run has ended first.
            break
    assert crash_at > 10


@every_style
@in_memory
def test_the_records_show_how_long_each_step_took(tasks, style):
    child = tasks.task(lambda: None, name="child")

    def fail():
        time.sleep(3)
        raise ConnectionError

    async def flow(context):
        await resolved(context.step("slow", time.sleep, 2.25))
        with suppress(StepFailed):
            await resolved(context.step("failed", fail))
        with suppress(huton.InvalidRequest):
            await resolved(context.step("rejected", object))
        await resolved(context.start("child", child))
        await resolved(context.event("never"))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    durations = {step.name: step.duration for step in run.info().steps}
    assert (durations["slow"], durations["failed"]) == pytest.approx((2.25, 3), abs=0.02)
    assert durations["child"] is None


@pytest.mark.parametrize(("duration", "seconds"), [(2, 2), (0, 0), (-5, 0), ("in 2 s", 2), ("5 s ago", 0)])
@in_memory
def test_a_sleep_ends_after_its_duration_or_at_its_time(tasks, duration, seconds):
    began = time.time()
    if isinstance(duration, str):
        duration = datetime.fromtimestamp(began + (seconds or -5), UTC)
    start_worker(tasks)

    ended = tasks.workflow(lambda context: context.sleep("pause", duration) or time.time()).enqueue().result(5)

    assert ended - began == pytest.approx(seconds, abs=0.1)


@every_style
@in_memory
def test_first_returns_the_choice_that_has_ended_first(tasks, style):
    slow = tasks.workflow(lambda context: context.sleep("work", 2), name="slow")

    async def flow(context):
        child = await resolved(context.start("child", slow))
        choices = [await resolved(context.first(f"first {n}", "event", child, timeout=1.5)) for n in range(2)]
        await resolved(context.event("event"))
        return [choices[0], choices[1] is child, await resolved(context.first("again", "event", child)) is child]

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 1.6, 0.5)
    run.send("event")
    work(tasks, style)

    assert run.result(0) == [None, True, True]


@every_style
@in_memory
def test_each_wait_for_a_child_has_its_own_ending(tasks, style, monkeypatch):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0)
    slow, seen = tasks.workflow(lambda context: context.sleep("work", 2.5) or 7, name="slow"), []

    async def flow(context):
        child, results = await resolved(context.start("child", slow)), [None] * 4
        for number in range(3):
            with suppress(TimeoutError), context.timeout(f"round {number}", 1):
                results[number] = await resolved(context.result(child))
        results[3] = await resolved(context.result(child))
        seen.append(results)
        for name in "ab":
            await resolved(context.sleep(name, 0))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 1.1, 1.1, 0.5)

    assert (run.result(0), seen) == (None, [[None, None, 7, 7]] * 3)


@pytest.mark.parametrize("error", [TaskFailed, TaskCancelled])
@in_memory
def test_a_child_without_a_result_fails_its_parent_at_once(tasks, error):
    child, seen = tasks.task(lambda: 1 / 0, name="child", tries=1), []

    @tasks.workflow
    def flow(context):
        started = context.start("child", child)
        if error is TaskCancelled:
            context.step("cancel", child.run(started.id).cancel)
        try:
            context.result(started)
        except huton.HutonError as raised:
            seen.append(type(raised))
            raise

    run = flow.enqueue()
    work(tasks, "plain")

    assert (run.info().status, seen) == ("failed", [error])


@in_memory
def test_a_cancelled_parent_cancels_its_children(tasks):
    child = tasks.workflow(lambda context: context.event("never"), name="child")
    run = tasks.workflow(lambda context: context.result(context.start("child", child)), name="flow").enqueue()
    work(tasks, "plain")

    assert run.cancel()
    assert child.run(run.info().steps[0].value).info().status == "cancelled"


@every_style
@in_memory
def test_a_step_that_ends_after_a_cancellation_is_saved_and_none_follows(tasks, style):
    effects = []

    async def flow(context):
        with suppress(BaseException):
            await resolved(context.step("first", lambda: effects.append(run.cancel())))
        await resolved(context.step("second", effects.append, "second"))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (effects, [step.name for step in run.info().steps]) == ([True], ["first"])


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@pytest.mark.parametrize("is_async", [False, True])
@in_memory
def test_a_lost_race_stops_an_async_step_and_outlasts_a_plain_one(tasks, style, is_async):
    effects = []

    async def upload():
        await current_runtime().sleep(2)
        effects.append("uploaded")

    def upload_plainly():
        time.sleep(2)
        effects.append("uploaded")

    async def flow(context):
        await race(context, "limit", 1, context.step("upload", upload if is_async else upload_plainly))
        await context.step("outlast", time.sleep, 2)
        await context.sleep("pause", 0)

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style)

    assert (run.result(0), effects) == (None, [] if is_async else ["uploaded"])


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory
def test_a_step_finishes_although_its_sibling_has_failed(tasks, style):
    effects, divisors = [], [1, 0]

    async def upload():
        effects.append("begun")
        await current_runtime().sleep(2)

    async def flow(context):
        branches = partial(context.step, "upload", upload), partial(context.step, "flaky", lambda: 1 / divisors.pop())
        if style == "trio":
            await concurrently(*branches)
        else:
            async with asyncio.TaskGroup() as group:
                for branch in branches:
                    group.create_task(branch())

    run = declare(tasks, style, flow, backoff=0).enqueue()
    work(tasks, style)

    assert (run.result(0), effects, divisors) == (None, ["begun"], [])


@every_style
@pytest.mark.parametrize("method", ["step", "transact", "start"])
@pytest.mark.parametrize("is_kept", [False, True])
@in_memory
def test_a_retry_repeats_no_failure_that_a_saved_step_has_followed(tasks, style, method, is_kept, monkeypatch):
    monkeypatch.setattr(history, "KEPT_RECORDS_MIN", 0 if is_kept else 100)
    child, seen = tasks.task(lambda: None, name="child"), []

    async def flow(context):
        await resolved(getattr(context, method)("first", child if method == "start" else lambda *_: None))
        with suppress(EventTimeout):
            await resolved(context.event("coupon", timeout=0))
        await resolved(getattr(context, method)("second", child if method == "start" else lambda *_: None))
        for name in "ab":
            await resolved(context.sleep(name, 0))
        seen.append(None)
        return 1 / (len(seen) - 1)

    run = declare(tasks, style, flow, tries=1).enqueue()
    work(tasks, style)
    assert run.retry()
    assert not run.send("coupon")
    work(tasks, style)

    assert run.result(0) == 1


@simulated
def test_a_plain_workflow_is_suspended_only_after_the_steps_of_its_other_threads(tasks):
    calls = []

    @tasks.workflow(strict=False)
    def flow(context):
        threading.Thread(target=context.step, args=("slow", lambda: calls.append(time.sleep(1)))).start()
        time.sleep(0.1)
        context.event("go")

    run = flow.enqueue()
    work(tasks, "plain")

    assert (calls, [step.name for step in run.info().steps]) == ([None], ["slow"])


@every_style
@in_memory
def test_only_a_new_step_after_all_saved_ones_renews_the_tries(tasks, style):
    mail, tries = tasks.task(lambda _: None, name="mail"), Counter()

    async def flow(context, kind):
        tries[kind] += 1
        for number in range(min(tries[kind], 4)):
            if kind == "enqueue":
                await resolved(mail.enqueue(number) if style == "plain" else mail.aenqueue(number))
            else:
                await resolved(context.step(f"{number} {tries[kind] if kind == 'renamed' else ''}", int))
        raise ConnectionError

    declare(tasks, style, flow, tries=2, backoff=0).enqueue_many([("step",), ("renamed",), ("enqueue",)])
    work(tasks, style)

    assert tries == {"step": 5, "renamed": 2, "enqueue": 2}


@pytest.mark.parametrize("kind", ["plain", "async", "transact"])
def test_an_assertion_in_a_step_fails_a_simulated_test_even_if_the_workflow_handles_the_failure(kind):
    tasks, handled = Tasks("unused"), []

    def check(*_):
        raise AssertionError("planted")

    async def acheck():
        check()

    @tasks.workflow(tries=1)
    async def flow(context):
        call = context.transact if kind == "transact" else context.step
        try:
            await call("check", acheck if kind == "async" else check)
        except StepFailed:
            handled.append(kind)

    def main():
        flow.enqueue()
        tasks.work(burst=True)

    with pytest.raises(AssertionError, match="planted"), huton.testing.open_cluster(nodes=1) as cluster:
        cluster.start_main(main).wait()
    assert handled == [kind]
