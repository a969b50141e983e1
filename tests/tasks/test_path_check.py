"""A replay that leaves the saved steps is reported, or under ``strict=True`` stopped."""

from __future__ import annotations

import asyncio
import time
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import get_args

import attrs
import pytest
import trio

import huton
from huton._runtime.runs.records import StepKind
from huton.tasks import EventTimeout, StepFailed, TaskFailed, Tasks
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._calls.unwinding import Suspended
from huton.tasks._replay import Replayer
from huton.tasks._workflows.enqueues import Enqueues
from huton.tasks._workflows.path_check import PathCheck
from tests.tasks import native_programs
from tests.tasks.random_workflows import concurrently
from tests.tasks.simulated import in_memory_and_simulated, simulated, start_worker, start_worker_on
from tests.tasks.stored_run import StoredRun


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, 10, 20])
def test_random_native_programs_keep_their_path(first):
    assert set(native_programs.check(range(first, first + 4)).values()) == {"same"}


@pytest.mark.slow
def test_a_timeout_that_expires_by_itself_in_a_replay_does_not_stop_the_run():
    assert not native_programs.broken(native_programs.check([90, 184, 276]))


@in_memory_and_simulated
def test_a_timeout_around_steps_alone_expires_in_every_replay(tasks):
    seen = []

    @tasks.workflow(strict=True)
    async def flow(context):
        check = asyncio.create_task(context.step("check", time.sleep, 1))
        seen.append(len((await asyncio.wait([check], timeout=0.5))[0]))
        await check
        await context.sleep("pause", 0.1)

    start_worker(tasks)
    flow.enqueue().result(5)

    assert seen == [0, 0]


def deploy(effects, calls, *, strict):
    """Return tasks whose workflow makes *calls*, each "METHOD NAME", and then waits twice."""
    tasks = Tasks("unused")
    mail = tasks.task(lambda name: effects.append(name), name="mail")

    @tasks.workflow(strict=strict)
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


@pytest.mark.parametrize("strict", [False, True])
@in_memory_and_simulated
def test_a_timeout_that_expires_between_steps_is_noticed(tasks, strict):
    effects = []

    @tasks.workflow(strict=strict)
    async def flow(context):
        try:
            async with asyncio.timeout(0.5):
                await context.step("submit", asyncio.sleep, 0.3)
                await asyncio.sleep(0.3)
                await context.step("confirm", effects.append, "confirmed")
        except TimeoutError:
            await context.step("abandon", effects.append, "abandoned")
        await context.sleep("pause", 0.1)

    start_worker(tasks)
    run = flow.enqueue()
    time.sleep(2)

    assert (len(effects), len(run.info().errors), len(run.info().warnings)) == ((1, 1, 0) if strict else (2, 0, 1))


@pytest.mark.long
def test_a_replay_that_fails_after_losing_nested_timeouts_is_reported():
    """One timeout expires by itself while the replay waits for a native sleep, so the others are not recognized."""
    first = ("wait on", "1", 0.25, [("retried", "2", 0.4, [])])
    write = ("timeout", "4", 0.25, [("transact", "5", 0.4, [])])
    last = ("wait", "6", 0.8, [("nap", "7", 0.4, []), ("rejected", "8", 1.2, [])])
    tree = ("wait", "0", 6, [first, ("seq", "3", 0.8, [write, last])])

    def program_of(seed):
        return native_programs.Program(tree, "asyncio", seed == 1, [])

    assert native_programs.check([0, 1], program_of=program_of) == {0: "warned", 1: "stopped"}


@pytest.mark.parametrize("strict", [False, True])
@in_memory_and_simulated
def test_a_replay_that_fails_for_lack_of_a_cancelled_result_is_reported(tasks, strict):
    @tasks.workflow(strict=strict)
    async def flow(context):
        quote = asyncio.create_task(context.step("quote", asyncio.sleep, 1))
        await asyncio.sleep(0.3)
        price = quote.result() if quote.done() else None
        quote.cancel()
        await context.step("order", str, price)
        await context.sleep("pause", 0.1)

    start_worker(tasks)
    run = flow.enqueue()
    time.sleep(1.5)
    info = run.info()

    assert (info.status == "failed", len(info.warnings)) == ((False, 0) if strict else (True, 1))
    assert "fail with TimeoutError without reaching the saved step 'order'" in (info.warnings or info.errors)[-1]
    assert "context.timeout" in info.errors[-1]
    if not strict:
        assert run.retry()
        run.result(5)


@pytest.mark.parametrize("was_caught", [False, True])
@in_memory_and_simulated
def test_a_strict_run_stops_only_for_an_error_that_an_earlier_replay_has_gone_past(tasks, was_caught):
    replays = []

    @tasks.workflow(strict=True)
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


async def uncancellable_sleep(seconds):
    with trio.CancelScope(shield=True):
        await trio.sleep(seconds)


def start_late_call(tasks, worker, method, delays, *, strict, catches_error=False):
    """Start a run that makes a call within a deadline of 1 s, each time after the next of *delays*."""
    expiries, mail = [], tasks.task(lambda: None, name="mail", queue="mail")

    @tasks.workflow(strict=strict)
    async def flow(context):
        if catches_error:
            with suppress(EventTimeout):
                await context.event("coupon", timeout=0.1)
        with trio.move_on_after(1) as scope:
            await uncancellable_sleep(delays.pop(0) if delays else 0)
            if method == "transact":
                await context.transact("offer", lambda _: None)
            else:
                await (context.start("offer", mail) if method == "start" else mail.aenqueue())
        expiries.append(scope.cancelled_caught)
        await context.sleep("pause", 0.1)

    start_worker_on(tasks, worker, queues=["default"])
    return flow.enqueue(), expiries


@pytest.mark.parametrize("worker", ["trio"])
@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("method", ["enqueue", "transact", "start"])
@in_memory_and_simulated
def test_a_cancelled_call_is_cancelled_again_or_reported(tasks, worker, method, strict):
    run, expiries = start_late_call(tasks, worker, method, [1.1], strict=strict)
    run.result(10)
    info = run.info()

    if strict:
        assert (expiries, info.warnings, [step.name for step in info.steps]) == ([True, True], [], ["pause"])
    else:
        assert (expiries, ["had cancelled" in each for each in info.warnings]) == ([True, False], [True])


@pytest.mark.parametrize("worker", ["trio"])
@in_memory_and_simulated
def test_a_call_that_is_cancelled_after_a_caught_error_is_cancelled_again(tasks, worker):
    run, expiries = start_late_call(tasks, worker, "transact", [1.1], strict=True, catches_error=True)
    run.result(10)

    assert expiries == [True, True]


@pytest.mark.parametrize("worker", ["trio"])
@in_memory_and_simulated
def test_a_strict_run_stops_if_the_cancellation_comes_too_late(tasks, worker, monkeypatch):
    monkeypatch.setattr("huton.tasks._workflows.steps.BUSY_S", 0.2)
    run, expiries = start_late_call(tasks, worker, "transact", [1.1], strict=True)
    time.sleep(3)

    assert expiries == [True]
    assert "would finish the call 'offer', which the workflow had cancelled" in run.info().errors[-1]


@pytest.mark.parametrize("worker", ["trio"])
@in_memory_and_simulated
def test_a_saved_call_that_only_a_replay_cancels_is_reported(tasks, worker):
    run, expiries = start_late_call(tasks, worker, "enqueue", [0, 1.1], strict=False)
    run.result(10)

    assert expiries == [False, True]
    assert "without reaching the saved step 'enqueue " in run.info().warnings[0]


@pytest.mark.parametrize("worker", ["trio"])
@pytest.mark.parametrize("error", ["in a step", "outside a step"])
@in_memory_and_simulated
def test_a_cancelled_call_is_remembered_despite_an_unrelated_error(tasks, worker, error):
    expiries = []

    def check():
        if len(expiries) == 1:
            raise ConnectionError

    @tasks.workflow(backoff=0)
    async def flow(context):
        with trio.move_on_after(1) as scope:
            await uncancellable_sleep(0 if expiries else 1.1)
            await context.transact("offer", lambda _: None)
        expiries.append(scope.cancelled_caught)
        if error == "in a step":
            async with trio.open_nursery() as nursery:
                nursery.start_soon(context.step, "check", check)
        else:
            await context.step("log", int)
            check()
        await context.sleep("pause", 0.1)

    start_worker_on(tasks, worker)
    run = flow.enqueue()
    run.result(10)

    assert (expiries[:2], ["had cancelled" in each for each in run.info().warnings]) == ([True, False], [True])


@pytest.mark.parametrize("cleanup_fails", [False, True])
@in_memory_and_simulated
def test_a_call_that_an_error_has_cancelled_may_finish_after_a_cleanup_step(tasks, cleanup_fails):
    tries = []

    async def connect(is_needed=True):
        if is_needed and len(tries) == 1:
            raise ConnectionError

    @tasks.workflow(strict=True, backoff=0)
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

    async def divide():
        await asyncio.sleep(0.1)
        return 1 // divisors.pop()

    @tasks.workflow(backoff=0)
    async def flow(context):
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(divide())
                upload = group.create_task(context.step("upload", asyncio.sleep, 1, "uploaded"))
        finally:
            await context.step("cleanup", int)
        return upload.result()

    start_worker(tasks)
    run = flow.enqueue()
    with pytest.raises(TaskFailed):
        run.result(30)

    assert "an error outside a step" in run.info().errors[-1]
    assert (run.retry(), run.result(30)) == (True, "uploaded")


@pytest.mark.parametrize("has_cleanup", [False, True])
@in_memory_and_simulated
def test_a_call_that_a_failed_try_has_cancelled_may_finish(tasks, has_cleanup):
    errors = [ConnectionError()]

    @tasks.workflow(strict=True, backoff=0, tries=1 if has_cleanup else 2)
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


@pytest.mark.slow
@pytest.mark.parametrize("worker", ["asyncio"])
@simulated
def test_own_loop_fails_a_run_whose_timeout_in_a_generator_is_due_under_awork(tasks, worker):
    @asynccontextmanager
    async def approval(context):
        yield await asyncio.wait_for(context.event("approved"), 1)

    @tasks.workflow(own_loop=True)
    async def flow(context):
        async with approval(context):
            pass

    start_worker_on(tasks, worker)
    run = flow.enqueue()
    time.sleep(3)

    assert run.info().status == "failed"


@pytest.mark.parametrize("is_native", [False, True])
@in_memory_and_simulated
def test_a_heartbeat_stops_a_strict_run_only_with_a_native_sleep(tasks, is_native):
    @tasks.workflow(strict=True)
    async def flow(context):
        async def beat():
            for number in range(100):
                await context.step(f"beat {number}", int)
                await (asyncio.sleep(0.4) if is_native else context.sleep(f"rest {number}", 0.4))

        heartbeat = asyncio.create_task(beat())
        await context.step("work", asyncio.sleep, 1.5)
        heartbeat.cancel()
        await context.sleep("pause", 0.1)
        await context.step("report", int)

    start_worker(tasks)
    run = flow.enqueue()
    time.sleep(3)
    info = run.info()

    assert "report" not in [step.name for step in info.steps] if is_native else info.status == "successful"
    assert ["move any heartbeat" in each for each in info.errors] == [True] * is_native


@pytest.mark.parametrize("strict", [False, True])
@in_memory_and_simulated
def test_a_branch_that_is_on_its_way_to_a_saved_step_raises_no_alarm(tasks, strict):
    @tasks.workflow(strict=strict)
    async def flow(context):
        async def slow():
            await asyncio.sleep(0.2)
            await context.step("saved", int)

        async def fast():
            await context.sleep("pause", 1)
            await context.step("new", int)

        await asyncio.gather(slow(), fast())

    start_worker(tasks)
    run = flow.enqueue()
    run.result(5)

    assert (run.info().errors, run.info().warnings) == ([], [])


@in_memory_and_simulated
def test_a_branch_that_is_always_busy_does_not_hide_a_second_path(tasks):
    names = ["accept", "reject"]

    @tasks.workflow(backoff=0)
    async def flow(context):
        busy = asyncio.create_task(asyncio.sleep(100))
        try:
            await context.step(names.pop(), int)
            if names:
                raise ConnectionError
        finally:
            busy.cancel()

    start_worker(tasks)
    run = flow.enqueue()
    run.result(5)

    assert "the saved step 'reject'" in run.info().warnings[0]


@pytest.mark.parametrize("reaction", ["step", "enqueue"])
@in_memory_and_simulated
def test_a_strict_run_may_skip_its_reaction_to_a_failure_that_is_repeated(tasks, reaction):
    divisors, notify = [1, 0], tasks.task(lambda: None, name="notify")

    @tasks.workflow(strict=True, backoff=0, tries=1 if reaction == "step" else 2)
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

    assert (run.retry(), run.result(5)) == (reaction == "step", 0)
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
    for action in (run.retry, run.retry, lambda: run.send("arrived"), int):
        tasks.work(burst=True)
        seen.append((run.info().status, len(run.info().warnings)))
        action()

    assert seen == [("failed", 0), ("failed", 0), ("waiting", 1), ("successful", 1)]
    assert "refund" in run.info().warnings[0]
    assert caplog.text.count("may have changed its path") == 1


@in_memory_and_simulated
def test_a_retry_that_reaches_its_saved_cleanup_does_not_warn(tasks):
    divisors = [1, 0]

    @tasks.workflow(strict=True, tries=1)
    def flow(context):
        try:
            context.step("charge", lambda: 1 // divisors.pop())
            context.step("ship", int)
        finally:
            context.step("clean up", int)

    run = flow.enqueue()
    tasks.work(burst=True)
    assert run.retry()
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


@pytest.mark.parametrize("strict", [False, True])
def test_a_path_check_stops_in_every_replay_but_warns_only_in_the_first(strict, caplog):
    run = StoredRun()
    for name in "ba":
        run.save("step", name)
    path_check(run).check("new")
    assert "the saved step 'b'" in caplog.text

    with pytest.raises(Suspended) if strict else nullcontext():
        path_check(run, strict=strict).check("new")
    assert (caplog.text.count("may have changed its path"), run.attempt.refusal is not None) == (1, strict)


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

    trio.run(call)
    check.list_abandoned()
    is_dropped = is_saved and cause in ("none", "earlier", "itself")

    assert check.skipped(None) == ("call" if is_dropped else None)
    assert path_check(run).is_abandoned("call") == (not is_dropped and cause != "the end of the try")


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
            await concurrently(settle)

    trio.run(calls)

    assert [run.log.get(f"abandoned/{number}") for number in range(4)] == ["earlier", "a", "b", None]
    assert run.log.settled_calls == settled
