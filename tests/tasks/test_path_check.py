"""A replay that leaves the saved steps is stopped, or under ``strict=False`` reported."""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import get_args

import attrs
import pytest

import huton
from huton._runtime.runs.records import StepKind
from huton.tasks import EventTimeout, StepFailed, TaskFailed, Tasks
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._replay import Replayer
from huton.tasks._workflows.enqueues import Enqueues
from huton.tasks._workflows.path_check import PathCheck
from tests.tasks.simulated import in_memory_and_simulated, simulated, start_worker
from tests.tasks.stored_run import StoredRun


def deploy(effects, calls, *, strict):
    """Return tasks whose workflow makes *calls*, each "METHOD NAME", and then waits twice."""
    tasks = Tasks("unused")
    mail = tasks.task(lambda name: effects.append(name), name="mail")

    @tasks.workflow(**{} if strict else {"strict": False})
    def flow(context):
        for method, name in map(str.split, calls):
            if method == "enqueue":
                mail.enqueue(name)
            else:
                getattr(context, method)(name, lambda *_, name=name: effects.append(name))
        context.event("first")
        context.event("second")

    return tasks, flow


CHANGES = {
    "another step": (["step reject"], ["step accept"], "begin the step 'accept'"),
    "an inserted step": (["step reject"], ["step accept", "step reject"], "begin the step 'accept'"),
    "another method": (["step reject"], ["transact reject"], "begin the step 'reject'"),
    "a skipped enqueue": (["enqueue reject"], ["step accept"], "begin the step 'accept'"),
    "an early return": (["step reject"], [], "return"),
}


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("change", CHANGES)
@in_memory_and_simulated
def test_a_second_path_warns_once_or_stops_until_a_rollback(tasks, caplog, change, strict):
    effects, (before, after, action) = [], CHANGES[change]
    (old, flow), (new, _) = deploy(effects, before, strict=strict), deploy(effects, after, strict=strict)
    run = flow.enqueue()
    old.work(burst=True)
    for event in ("first", "second"):
        run.send(event)
        verdict = Replayer(new, ASYNCIO, 60).check(run.id).verdict
        new.work(burst=True)
    info = run.info()

    assert (verdict == "broken") == strict
    if strict:
        time.sleep(2)
        new.work(burst=True)
        assert (run.info().status, effects) == ("ready", ["reject"])
        assert f"would {action} without reaching the saved step" in run.info().errors[-1]
        start_worker(old)
        assert run.result() is None
    else:
        assert (info.status, caplog.text.count("may have changed its path")) == ("successful", 1)
        assert [f"{action} without reaching the saved step" in each for each in info.warnings] == [True]


@in_memory_and_simulated
def test_a_strict_run_accepts_a_step_after_its_saved_ones(tasks):
    effects = []
    old, flow = deploy(effects, ["step a"], strict=True)
    run = flow.enqueue()
    old.work(burst=True)
    run.send("first"), run.send("second")
    deploy(effects, ["step a", "step b"], strict=True)[0].work(burst=True)

    assert (run.info().status, effects) == ("successful", ["a", "b"])


@pytest.mark.parametrize("was_caught", [False, True])
@in_memory_and_simulated
def test_a_strict_run_stops_only_for_an_error_that_an_earlier_replay_has_gone_past(tasks, was_caught):
    replays = []

    @tasks.workflow
    def flow(context):
        replays.append(None)
        if len(replays) == 1 and not was_caught:
            context.step("before", int)
        with suppress(*[EventTimeout] * (was_caught and len(replays) == 2)):
            context.event("coupon", timeout=0.1)
        context.step("after", int)
        context.sleep("pause", 0.1)

    start_worker(tasks)
    run = flow.enqueue()
    time.sleep(1)
    info = run.info()

    assert (info.status == "failed", "ReplayMismatch" in info.errors[-1]) == (not was_caught, was_caught)


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("method", ["enqueue", "transact", "start"])
@in_memory_and_simulated
def test_a_replay_that_would_finish_a_cancelled_call_is_reported(tasks, method, strict):
    changes, mail = [None], tasks.task(lambda: None, name="mail")

    @tasks.workflow(strict=strict)
    async def flow(context):
        calls = {"enqueue": mail.aenqueue, "start": lambda: context.start("offer", mail)}
        offer = asyncio.create_task(calls[method]() if method in calls else context.transact("offer", lambda _: None))
        await asyncio.sleep(0)
        if changes and not changes.pop():
            offer.cancel()
        await asyncio.wait([offer])
        await context.event("go")

    run = flow.enqueue()
    tasks.work(burst=True)
    run.send("go")
    tasks.work(burst=True)
    info = run.info()

    assert info.status == ("ready" if strict else "successful")
    assert "cancelled" in (info.errors or info.warnings)[-1]


@in_memory_and_simulated
def test_a_heartbeat_does_not_stop_a_run(tasks):
    @tasks.workflow
    async def flow(context):
        async def beat():
            for number in range(100):
                await context.step(f"beat {number}", int)
                await context.sleep(f"rest {number}", 0.4)

        heartbeat = asyncio.create_task(beat())
        await context.step("work", asyncio.sleep, 1.5)
        heartbeat.cancel()
        await context.sleep("pause", 0.1)
        await context.step("report", int)

    start_worker(tasks)
    run = flow.enqueue()

    assert (run.result(5), run.info().errors) == (None, [])


@pytest.mark.parametrize("cause", ["strict=False", "a forced retry"])
@in_memory_and_simulated
def test_only_a_run_that_has_changed_its_path_unchecked_stays_exempt(tasks, cause):
    effects, divisors = [], [1, 0]

    def deploy_steps(names, **options):
        tasks = Tasks("unused")

        @tasks.workflow(tries=1, **options)
        def flow(context):
            try:
                context.step("hotel", lambda: cause == "strict=False" or 1 // divisors.pop())
            except StepFailed:
                context.step("refund", int)
                raise
            for name in names:
                context.step(name, effects.append, name)
                context.event(f"after {len(effects)}")

        tasks.work(burst=True)
        return flow

    run = deploy_steps("a").enqueue()
    deploy_steps("a")
    run.send("after 1") if cause == "strict=False" else run.retry(force=True)
    deploy_steps("b", strict=cause != "strict=False")
    assert len(run.info().warnings) == 1
    run.send(f"after {len(effects)}")
    deploy_steps("c")

    assert effects == (["a", "b", "c"] if cause == "strict=False" else ["b"])


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.slow
@simulated
def test_a_plain_workflow_calls_its_context_from_its_own_thread(tasks, strict):
    effects = []

    @tasks.workflow(strict=strict)
    def flow(context):
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda name: context.step(name, effects.append, name), "ab"))

    run = flow.enqueue()
    tasks.work(burst=True)

    assert (run.info().status, sorted(effects)) == (("ready", []) if strict else ("successful", ["a", "b"]))
    assert ["from another thread" in each for each in run.info().errors] == [True] * strict


@pytest.mark.parametrize("cleanup_fails", [False, True])
@in_memory_and_simulated
def test_a_call_that_an_error_has_cancelled_may_finish_after_a_cleanup_step(tasks, cleanup_fails):
    tries = []

    async def connect(is_needed=True):
        if is_needed and len(tries) == 1:
            raise ConnectionError

    @tasks.workflow(backoff=0)
    async def flow(context):
        tries.append(None)
        try:
            async with asyncio.TaskGroup() as group:
                booking = group.create_task(context.transact("book", lambda _: 7))
                group.create_task(connect())
        finally:
            await context.step("release", connect, cleanup_fails)
        return booking.result()

    start_worker(tasks)

    assert (flow.enqueue().result(5), len(tries)) == (7, 2)


@in_memory_and_simulated
def test_a_step_that_an_error_has_cancelled_before_a_cleanup_step_waits_for_a_retry(tasks):
    """Repeating it unasked could change the path, because the workflow may have cancelled it on purpose."""
    divisors = [1, 1, 1, 0]

    async def divide(context):
        await context.step("pause", asyncio.sleep, 0.1)
        return 1 // divisors.pop()

    @tasks.workflow(backoff=0)
    async def flow(context):
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(divide(context))
                upload = group.create_task(context.step("upload", asyncio.sleep, 1, "uploaded"))
        finally:
            await context.step("cleanup", int)
        return upload.result()

    start_worker(tasks)
    run = flow.enqueue()
    with pytest.raises(TaskFailed):
        run.result(30)

    assert "an error outside a step" in run.info().errors[-1]
    assert (run.retry(force=True), run.result(30)) == (True, "uploaded")


@pytest.mark.parametrize("has_cleanup", [False, True])
@in_memory_and_simulated
def test_a_call_that_a_failed_try_has_cancelled_may_finish(tasks, has_cleanup):
    errors = [ConnectionError()]

    @tasks.workflow(backoff=0, tries=1 if has_cleanup else 2)
    async def flow(context):
        booking = asyncio.create_task(context.transact("book", lambda _: 7))
        await asyncio.sleep(0)
        if errors:
            booking.cancel()
            await asyncio.wait([booking])
        if has_cleanup:
            await context.step("clean up", int)
        if errors:
            raise errors.pop()
        return await booking

    start_worker(tasks)
    run = flow.enqueue()
    with suppress(TaskFailed):
        run.result(5)

    assert (run.retry(), run.result(5)) == (has_cleanup, 7)


@pytest.mark.parametrize("reaction", ["step", "enqueue"])
@in_memory_and_simulated
def test_a_strict_run_may_skip_its_reaction_to_a_failure_that_is_repeated(tasks, reaction):
    divisors, notify = [1, 0], tasks.task(lambda: None, name="notify")

    @tasks.workflow(backoff=0, tries=1 if reaction == "step" else 2)
    def flow(context):
        try:
            context.step("charge", lambda: 1 // divisors.pop())
        except StepFailed:
            context.step("notify", int) if reaction == "step" else notify.enqueue()
            raise
        context.sleep("pause", 0.1)
        return context.step("ship", int)

    start_worker(tasks)
    run = flow.enqueue()
    with suppress(TaskFailed):
        run.result(5)

    assert (run.retry(force=True), run.result(5)) == (reaction == "step", 0)
    assert len(run.info().warnings) == (reaction == "step")


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("reaction", ["step", "enqueue"])
@in_memory_and_simulated
def test_a_retry_warns_once_it_has_gone_past_a_compensation(tasks, caplog, reaction, strict):
    divisors, refund = [1, 0, 0], tasks.task(lambda: None, name="refund")

    @tasks.workflow(strict=strict)
    def flow(context):
        try:
            context.using(tries=1).step("hotel", lambda: 1 // divisors.pop())
        except StepFailed:
            context.step("refund", int) if reaction == "step" else refund.enqueue()
            raise
        context.event("arrived")

    run, seen = flow.enqueue(), []
    retry = partial(run.retry, force=True)
    for action in (retry, retry, lambda: run.send("arrived"), int):
        tasks.work(burst=True)
        seen.append((run.info().status, len(run.info().warnings)))
        action()

    assert seen == [("failed", 0), ("failed", 0), ("waiting", 1), ("successful", 1)]
    assert "refund" in run.info().warnings[0]
    assert caplog.text.count("may have changed its path") == 1


@in_memory_and_simulated
def test_a_retry_that_reaches_its_saved_cleanup_does_not_warn(tasks):
    divisors = [1, 0]

    @tasks.workflow(tries=1)
    def flow(context):
        try:
            context.step("charge", lambda: 1 // divisors.pop())
            context.step("ship", int)
        finally:
            context.step("clean up", int)

    run = flow.enqueue()
    tasks.work(burst=True)
    assert run.retry(force=True)
    tasks.work(burst=True)

    assert (run.info().status, run.info().warnings) == ("successful", [])


def test_strict_is_a_flag_of_workflows():
    with pytest.raises(huton.InvalidRequest, match="only to workflows"):
        Tasks("unused").task(print, strict=True)
    with pytest.raises(huton.InvalidRequest, match="True or False"):
        Tasks("unused").workflow(lambda context: None, strict="yes")


def path_check(run, *reached, strict=False):
    """Return the check of another replay, which has *reached* these steps."""
    log = run.commit_and_replay()
    run.attempt.is_strict = strict
    return PathCheck(run.attempt, run.history, log, reached, Enqueues(run.attempt, run.history, log, None))


@pytest.mark.parametrize("kind", get_args(StepKind))
@pytest.mark.parametrize("error", [None, ["error", ""]], ids=["succeeded", "failed"])
def test_a_path_check_misses_only_the_steps_that_had_an_effect(kind, error):
    run = StoredRun()
    run.save(kind, "skipped", error=error)
    run.save("step", "reached")
    has_effect = kind in ("step", "transact", "start") and error is None

    assert path_check(run, "reached").skipped("new") == ("skipped" if has_effect else None)


UNFINISHED = [{"waits": {("event", "a"): None}}, {"is_lost": True}, {"is_timed_out": True}]


@pytest.mark.parametrize(("reached", "fields"), [(["after"], {}), ([], {}), *[([], each) for each in UNFINISHED]])
def test_a_path_check_reports_a_saved_error_only_if_a_later_step_was_skipped(reached, fields):
    run = StoredRun()
    run.save("step", "before")
    failures = [run.save("step", "failed", error=["error", ""])]
    run.save("step", "after")
    failures.append(run.save("step", "failed later", error=["error", ""]))
    check, error = path_check(run, *reached), ConnectionError()
    run.attempt.raised += [(error, each) for each in failures]
    for name, value in fields.items():
        setattr(run.attempt, name, value)

    check.check_failure(ValueError("a temporary error"))
    assert check.warning is None
    check.check_failure(error)
    assert ("the saved step 'after'" in (check.warning or "")) == (not reached and not fields)


@pytest.mark.parametrize("fields", [{}, {"refusal": ValueError()}, *UNFINISHED[1:]], ids=str)
@pytest.mark.parametrize("reached", [[], ["refund"]], ids=str)
def test_a_path_check_warns_of_a_skipped_step_from_before_a_retry(reached, fields):
    run = StoredRun()
    run.save("event", "unread")
    run.save("step", "charge", error=["error", ""])
    run.save("step", "refund")
    run.log.allow_restart()
    path_check(run)
    run.save("step", "after the retry")
    check = path_check(run, *reached)
    for name, value in fields.items():
        setattr(run.attempt, name, value)

    assert check.skipped(None) == "after the retry"
    check.check_retry(has_returned=False)
    assert check.warning is None
    check.check_retry(has_returned=True)
    assert (check.warning is not None) == (not reached and not fields)
    assert check.warning is None or "'refund'" in check.warning


@pytest.mark.parametrize("is_saved", [False, True])
@pytest.mark.parametrize("cause", ["none", "earlier", "itself", "another outcome", "the end of the try"])
def test_a_path_check_lists_a_cancelled_call_unless_only_this_replay_has_cancelled_it(is_saved, cause):
    run = StoredRun()
    other = run.save("event", "other")
    own = run.save("transact", "call") if is_saved else attrs.evolve(other, name="call")
    check = path_check(run, "call")
    run.log.latest = other if cause == "earlier" else None

    def cancel():
        run.log.latest = {"itself": own, "another outcome": other}.get(cause, run.log.latest)
        run.attempt.is_over = cause == "the end of the try"
        raise asyncio.CancelledError

    async def call():
        with pytest.raises(asyncio.CancelledError), check.calling("transact", "call"):
            cancel()

    asyncio.run(call())
    check.list_abandoned()
    is_dropped = is_saved and cause in ("none", "earlier", "itself")

    assert check.skipped(None) == ("call" if is_dropped else None)
    (later := path_check(run)).check_abandoned("call")
    assert (later.warning is not None) == (not is_dropped and cause != "the end of the try")


@pytest.mark.parametrize(("next_step", "settled"), [("own", 3), ("cleanup", 1), ("of another task", 1)])
def test_a_path_check_settles_the_cancelled_calls_of_a_task_that_goes_on(next_step, settled):
    run = StoredRun()
    run.log.put("abandoned/0", "earlier")
    check = path_check(run)

    async def settle():
        check.settle()

    async def calls():
        for name in ("earlier", "a", "b"):
            with suppress(asyncio.CancelledError), check.calling("transact", name):
                raise asyncio.CancelledError
        for _ in range(2):
            check.list_abandoned()
        if next_step == "own":
            check.settle()
        elif next_step == "cleanup":
            try:
                int("an error")
            except ValueError:
                check.settle()
        else:
            await asyncio.create_task(settle())

    asyncio.run(calls())

    assert [run.log.get(f"abandoned/{number}") for number in range(4)] == ["earlier", "a", "b", None]
    assert run.log.settled_calls == settled
