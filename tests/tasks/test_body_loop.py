"""The body of an async workflow sees only its outcomes, in a fixed order. Anything else stops the run."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from functools import partial, wraps

import anyio
import pytest
import trio

import huton.aio
from huton._util.system import isolated_loop
from huton.tasks import EventTimeout, StepFailed, Tasks
from huton.tasks._calls.runtimes import ASYNCIO, current_runtime
from huton.tasks._replay import Replayer
from huton.tasks._workflows.branches import GRACE_S, Branches
from tests.support.waiting import DEADLINE_S, wait_until
from tests.tasks.simulated import declare, in_memory, race, simulated, work

async_styles = pytest.mark.parametrize("style", ["asyncio", "awork", "trio"])


async def within(block):
    async with block:
        await asyncio.sleep(0)


async def poll():
    while True:  # the mistake under test
        await asyncio.sleep(0)


async def unordered():
    for each in asyncio.as_completed([asyncio.sleep(0), asyncio.sleep(0)]):
        await each


async def swallow_everything():
    while True:
        with suppress(BaseException):
            await asyncio.sleep(1)


MISTAKES = {
    "sleep": (lambda: asyncio.sleep(1), "context.sleep"),
    "timeout": (lambda: within(asyncio.timeout(9)), "context.timeout"),
    "wait_for": (lambda: asyncio.wait_for(asyncio.Future(), 9), "context.timeout"),
    "thread": (lambda: asyncio.to_thread(int), "runs it in a thread"),
    "wrapped thread": (lambda: asyncio.wrap_future(Future()), "into a step"),
    "wait for gather": (lambda: asyncio.wait([asyncio.gather(asyncio.sleep(0))]), "create_task(context.gather"),
    "socket": (lambda: asyncio.open_connection("127.0.0.1", 0), "loop.create_connection"),
    "nursery": (lambda: within(trio.open_nursery()), "context.gather"),
    "trio sleep": (partial(trio.sleep, 1), "context.sleep"),
    "trio yield": (trio.lowlevel.cancel_shielded_checkpoint, "calls trio"),
    "future": (lambda: asyncio.Event().wait(), "none of its branches"),
    "polling": (poll, "asyncio.wait"),
    "as_completed": (unordered, "asyncio.create_task"),
    "endless handler": (swallow_everything, "context.sleep"),
}


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@pytest.mark.parametrize("mistake", MISTAKES)
@in_memory
def test_a_native_call_stops_the_run_until_the_code_is_corrected(tasks, style, mistake, monkeypatch):
    monkeypatch.setattr(isolated_loop, "CALLBACKS_MAX", 100)
    (call, remedy), effects, is_corrected = MISTAKES[mistake], [], False

    async def flow(context):
        await context.step("charge", effects.append, "charge")
        try:
            await (asyncio.sleep(0) if is_corrected else call())
        except Exception:
            await context.step("refund", effects.append, "refund")
        await context.step("ship", effects.append, "ship")

    run = declare(tasks, style, flow, tries=1, strict=False).enqueue()
    work(tasks, style)

    assert (run.info().status, effects) == ("ready", ["charge"])
    assert remedy in run.info().errors[-1].rpartition("ReplayMismatch")[2]
    assert Replayer(tasks, ASYNCIO, 60).check(run.id).verdict == "broken"
    is_corrected = True
    work(tasks, style, 2)
    assert (run.result(0), effects) == (None, ["charge", "ship"])


@in_memory
def test_the_stored_error_shows_the_line_to_correct(tasks):
    @tasks.workflow
    async def flow(context):
        await context.gather(context.event("paid"), asyncio.sleep(7))

    @tasks.workflow
    async def direct(_context):
        await asyncio.sleep(8)

    runs = [flow.enqueue(), direct.enqueue()]
    work(tasks, "asyncio")

    assert [run.info().status for run in runs] == ["ready", "ready"]
    assert "await asyncio.sleep(8)" in runs[1].info().errors[-1]


@pytest.mark.slow
@pytest.mark.parametrize("call", ["set", "send"])
@simulated
def test_a_call_of_huton_is_refused_before_it_is_sent(tasks, call):
    @tasks.workflow
    async def flow(_context):
        await (huton.aio.Node.from_sync(tasks.node).bucket("b").set("a", b"") if call == "set" else run.asend("a"))

    run = flow.enqueue()
    work(tasks, "asyncio", 0.5)

    assert "awaits a call of huton outside a step" in run.info().errors[-1]
    assert (tasks.node.bucket("b").get("a"), run.info().steps) == (None, [])


@async_styles
@in_memory
def test_a_step_cannot_wake_a_branch_behind_the_back_of_the_history(tasks, style):
    async def flow(context):
        async def signal():
            ready.set()

        ready = asyncio.Event()
        await context.gather(ready.wait(), context.step("signal", signal))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert "share no lock, queue or future with steps" in run.info().errors[-1]


@pytest.mark.parametrize("runs_it", [False, True])
@in_memory
def test_a_plain_decorator_may_return_the_coroutine_but_not_run_it(tasks, runs_it):
    async def flow(context):
        return await context.step("a", int, "7")

    def wrapper(context):
        coroutine = flow(context)
        try:
            return asyncio.run(coroutine) if runs_it else coroutine
        except RuntimeError:
            coroutine.close()
            raise

    run = tasks.workflow(wraps(flow)(wrapper)).enqueue()
    work(tasks, "asyncio")

    assert "remove any decorator" in run.info().errors[-1] if runs_it else run.result(0) == 7


@async_styles
@pytest.mark.parametrize("collector", ["wait", "futures", "as_completed", "bare steps"])
@in_memory
def test_branches_are_collected_in_the_same_order_by_every_replay(tasks, style, collector):
    orders, ballast = set(), []

    async def flow(context):
        ballast.append([asyncio.Future() for _ in range(len(ballast) * 3)])  # This shifts the addresses.
        steps = [context.step(name, str.upper, name) for name in "abcdefgh"]
        branches = steps if collector == "bare steps" else list(map(asyncio.create_task, steps))
        if collector in ("wait", "futures"):
            done, _ = await asyncio.wait(map(asyncio.shield, branches) if collector == "futures" else branches)
            orders.add("".join(each.result() for each in done))
        else:
            orders.add("".join([await each for each in asyncio.as_completed(branches)]))
        for name in "xyz":
            await context.sleep(name, 0)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), len(ballast), len(orders)) == (None, 4, 1)


@async_styles
@in_memory
def test_as_completed_takes_children_in_the_order_in_which_they_finish(tasks, style):
    child, orders = tasks.workflow(lambda context, delay: context.sleep("pause", delay) or delay, name="child"), set()

    async def flow(context):
        starts = [context.start(f"child {delay}", child, delay) for delay in (5, 1, 3)]
        results = [context.result(await each) for each in asyncio.as_completed(starts)]
        orders.add(tuple([await each for each in asyncio.as_completed(results)]))
        await context.sleep("replay", 0)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style, 2, 2, 2)

    assert (run.result(0), orders) == (None, {(1, 3, 5)})


@in_memory
def test_an_error_that_quotes_a_failed_step_is_no_misuse(tasks):
    def book():
        raise RuntimeError("<Lock> is bound to a different event loop")

    @tasks.workflow(tries=1)
    async def flow(context):
        try:
            await context.step("book", book)
        except StepFailed as error:
            raise RuntimeError(f"could not book: {error}") from None

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert run.info().status == "failed"


@in_memory
def test_a_wait_in_a_task_group_of_anyio_logs_no_error(tasks, caplog):
    @tasks.workflow
    async def flow(context):
        async with anyio.create_task_group() as group:
            group.start_soon(context.sleep, "pause", 0)

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert (run.result(0), [each.message for each in caplog.records if each.levelname == "ERROR"]) == (None, [])


@async_styles
@in_memory
def test_gather_returns_in_order_and_cancels_the_rest_after_an_error(tasks, style):
    async def wait(seconds):
        await current_runtime().sleep(seconds)
        return [seconds, current_runtime() is ASYNCIO]

    async def flow(context):
        async def patient():
            try:
                await context.event("never")
            finally:
                seen.append(await context.step("clean up", str, "cleaned"))

        seen = await context.gather(context.step("a", wait, 2), context.step("b", wait, 1))
        try:
            await context.gather(patient(), context.step("fail", int, "x"))
        except StepFailed as error:
            seen.append(error.error_type)
        await context.sleep("replay", 0)
        return [*seen, await context.gather()]

    run, on_asyncio = declare(tasks, style, flow).enqueue(), style != "trio"
    work(tasks, style)

    assert run.result(0) == [[2, on_asyncio], [1, on_asyncio], "cleaned", "builtins.ValueError", []]


@async_styles
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("is_plain", [False, True])
@in_memory
def test_a_compensation_follows_the_running_steps_of_a_failed_gather(tasks, style, is_plain, is_nested):
    effects = []

    def book():
        time.sleep(2)
        effects.append("booked")

    async def abook():
        await current_runtime().sleep(2)
        effects.append("booked")

    async def flow(context):
        async def trip():
            both = context.gather(context.step("hotel", book if is_plain else abook), context.step("car", int, "x"))
            try:
                await (context.gather(both) if is_nested else both)
            except StepFailed:
                await context.step("undo", effects.append, "undone")

        async def bystander():
            await context.step("pause", time.sleep, 1)
            await context.step("other", effects.append, "other")

        await context.gather(trip(), bystander())
        await context.sleep("replay", 0)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), effects[0], sorted(effects[1:])) == (None, "booked", ["other", "undone"])


@pytest.mark.parametrize("place", ["branch", "around branch", "new task", "caller", "after error in group"])
@in_memory
def test_a_compensation_follows_a_running_step_wherever_it_is(tasks, place):
    effects = []

    def charge():
        time.sleep(2)
        effects.append("charged")

    async def flow(context):
        refund = partial(context.step, "refund", effects.append, "refunded")

        async def pay():
            try:
                call = context.step("charge", charge)
                await (asyncio.gather(call) if place == "around branch" else call)
            except asyncio.CancelledError:
                if place.endswith("branch"):
                    await refund()
                raise

        async def attempt():
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(pay())
                    await context.step("pause", time.sleep, 1)
                    if place == "after error in group":
                        raise LookupError
                    group.create_task(context.step("car", int, "x"))
            except* StepFailed, LookupError:
                pass

        await (asyncio.create_task(attempt()) if place == "caller" else attempt())
        if not place.endswith("branch"):
            await (asyncio.create_task(refund()) if place == "new task" else refund())
        await context.sleep("replay", 0)

    run = declare(tasks, "asyncio", flow).enqueue()
    work(tasks, "asyncio")

    assert (run.result(0), effects) == (None, ["charged", "refunded"])


@async_styles
@pytest.mark.parametrize("form", ["alive", "finally", "except", "group"])
@pytest.mark.parametrize("error", [StepFailed, LookupError])
@in_memory
def test_a_heartbeat_ends_before_the_step_that_follows_its_cancellation(tasks, style, form, error):
    effects = []

    async def beat():
        try:
            await current_runtime().sleep(10_000)
        finally:
            effects.append("stopped")

    async def flow(context):
        async def fail():
            await context.step("pause", time.sleep, 1)
            await context.step("parse", int, "x" if error is StepFailed else "1")
            raise LookupError

        heartbeat = None if form == "group" else asyncio.create_task(context.step("beat", beat))
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(fail() if heartbeat else context.step("beat", beat))
                await (asyncio.sleep(0) if heartbeat else fail())
        except* error:
            if form == "except":
                heartbeat.cancel()
        finally:
            if form == "finally":
                heartbeat.cancel()
        await context.step("next", effects.append, "next")

    run, began = declare(tasks, style, flow, tries=1).enqueue(), time.time()
    work(tasks, style)

    assert (run.result(0), effects) == (None, ["next", "stopped"] if form == "alive" else ["stopped", "next"])
    assert time.time() - began < (GRACE_S + 5 if form != "alive" and error is StepFailed else 5)


@async_styles
@in_memory
def test_a_heartbeat_that_the_body_cancels_as_it_raises_lets_the_run_fail(tasks, style):
    async def beat():
        await current_runtime().sleep(10_000)

    async def flow(context):
        heartbeat = asyncio.create_task(context.step("beat", beat))
        try:
            await context.step("pause", time.sleep, 1)
            raise LookupError
        finally:
            heartbeat.cancel()

    run, began = declare(tasks, style, flow, tries=1).enqueue(), time.time()
    work(tasks, style)

    assert run.info().status == "failed"
    assert time.time() - began < 5


@pytest.mark.parametrize("library", ["context", "asyncio"])
@pytest.mark.parametrize("error", [StepFailed, LookupError])
@in_memory
def test_only_a_cancelled_branch_holds_up_a_step_and_the_worker_says_so(tasks, library, error, caplog):
    effects = []

    def charge():
        time.sleep(GRACE_S + 5)
        effects.append("charged")

    @tasks.workflow(tries=1)
    async def flow(context):
        async def fail():
            await context.step("parse", int, "x" if error is StepFailed else "1")
            raise LookupError

        with suppress(error):
            await (context if library == "context" else asyncio).gather(context.step("charge", charge), fail())
        await context.step("next", effects.append, "next")
        await context.sleep("replay", 20)

    flow.enqueue()
    work(tasks, "asyncio")

    assert effects == (["charged", "next"] if library == "context" else ["next", "charged"])
    assert ("held up by a step of a cancelled branch" in caplog.text) == (library == "context")


@pytest.mark.parametrize("kind", ["gather", "future", "task"])
@in_memory
def test_gather_takes_any_future_and_cancels_it_after_an_error(tasks, kind):
    def future_of(call):
        if kind != "future":
            return asyncio.gather(call) if kind == "gather" else asyncio.Task(call)
        future = asyncio.Future()
        asyncio.create_task(call).add_done_callback(lambda it: future.done() or future.set_result(it.result()))
        return future

    @tasks.workflow(tries=1)
    async def flow(context):
        results = await context.gather(context.step("a", int, "1"), future_of(context.sleep("b", 0)))
        with suppress(StepFailed):
            await context.gather(other := future_of(context.event("never")), context.step("c", int, "x"))
        return results, other.done()

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert run.result(0) == ([1, [None] if kind == "gather" else None], True)


@pytest.mark.parametrize("cause", ["expiry", "expiry at a step", "lost race", "handler"])
@in_memory
def test_a_cancellation_delays_no_step_for_an_unrelated_one(tasks, cause):
    @tasks.workflow(tries=1)
    async def flow(context):
        began = await context.step("began", time.time)
        export = asyncio.create_task(context.step("export", asyncio.sleep, 100))
        if cause == "expiry":
            with suppress(TimeoutError), context.timeout("limit", 1):
                await context.gather(context.event("a"), context.event("b"))
        elif cause == "expiry at a step":
            quote = asyncio.create_task(context.step("quote", time.sleep, 2))
            with suppress(TimeoutError), context.timeout("limit", 1):
                await quote
        elif cause == "lost race":
            await race(context, "limit", 1, context.gather(context.step("quote", time.sleep, 100)))
        else:
            reminder = asyncio.create_task(context.sleep("reminder", 50))
            try:
                await context.step("quote", int, "x")
            except StepFailed:
                reminder.cancel()
        delay = await context.step("next", time.time) - began
        await export
        return delay

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert run.result(0) < 3


@async_styles
@pytest.mark.parametrize("cause", ["deadline", "deadline of transact", "lost race", "lost race of transact"])
@in_memory
def test_a_step_that_waits_for_another_branch_does_not_begin_once_it_is_unwanted(tasks, style, cause):
    effects, paths = [], set()

    async def flow(context):
        export = asyncio.create_task(context.step("export", time.sleep, 100))
        with suppress(StepFailed):
            await context.gather(context.step("quote", int, "x"), export)
        bid = (context.transact if cause.endswith("transact") else context.step)("bid", lambda *_: effects.append(1))
        try:
            with context.timeout("limit", 5 if cause.startswith("deadline") else 200):
                await (race(context, "patience", 5, bid) if cause.startswith("lost") else bid)
            paths.add("in time")
        except TimeoutError:
            paths.add("late")
        await context.step("withdraw", int)
        await context.sleep("replay", 0)

    run = declare(tasks, style, flow, tries=1).enqueue()
    work(tasks, style)

    assert (run.result(0), effects, paths) == (None, [], {"in time" if cause.startswith("lost") else "late"})


@in_memory
def test_a_step_that_waits_for_another_branch_does_not_begin_once_an_error_has_cancelled_it(tasks):
    effects = []

    @tasks.workflow(tries=1)
    async def flow(context):
        with suppress(StepFailed):
            await context.gather(context.step("quote", int, "x"), context.step("export", time.sleep, 8))
        with suppress(EventTimeout):
            await context.gather(context.step("bid", effects.append, "bid"), context.event("approved", timeout=5))
        await context.step("withdraw", effects.append, "withdrawn")
        await context.sleep("replay", 0)

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert (run.result(0), effects) == (None, ["withdrawn"])


@pytest.mark.parametrize("wrapper", ["none", "shield", "gather"])
@pytest.mark.parametrize("start", [asyncio.create_task, asyncio.Task], ids=["create_task", "Task"])
@in_memory
def test_the_cleanup_of_a_lost_race_follows_its_step_even_in_a_new_task(tasks, wrapper, start):
    effects = []

    @tasks.workflow(tries=1)
    async def flow(context):
        async def pay():
            try:
                await context.step("charge", lambda: time.sleep(5) or effects.append("charged"))
            except asyncio.CancelledError:
                refund = context.step("refund", effects.append, "refunded")
                await {"none": lambda it: it, "shield": asyncio.shield, "gather": context.gather}[wrapper](refund)
                raise

        task = start(pay())
        await context.sleep("patience", 1)
        task.cancel()
        await context.sleep("replay", 10)

    run = flow.enqueue()
    work(tasks, "asyncio", 11)

    assert (run.result(0), effects) == (None, ["charged", "refunded"])


@in_memory
def test_a_caught_failure_of_a_task_group_makes_no_later_step_wait_for_a_lost_race(tasks):
    @tasks.workflow(tries=1)
    async def flow(context):
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(context.step("parse", int, "x"))
        began = await context.step("began", time.time)
        await race(context, "patience", 1, context.step("quote", time.sleep, 100))
        return await context.step("next", time.time) - began

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert run.result(0) < 3


@pytest.mark.parametrize("cause", ["error", "lost race"])
@in_memory
def test_a_cancelled_plain_step_gets_no_further_try(tasks, cause):
    tries = []

    def charge():
        tries.append(None)
        raise ConnectionError

    @tasks.workflow(tries=1)
    async def flow(context):
        call = context.using(tries=5, backoff=GRACE_S * 2).step("charge", charge)
        with suppress(StepFailed):
            await (
                context.gather(call, context.step("a", int, "x")) if cause == "error" else race(context, "a", 1, call)
            )
        await context.step("refund", int)
        await context.sleep("replay", GRACE_S * 4)

    run = flow.enqueue()
    work(tasks, "asyncio", GRACE_S * 5)

    assert (run.result(0), len(tries)) == (None, 1)


@async_styles
@in_memory
def test_a_step_that_is_cancelled_just_before_its_function_is_called_does_not_begin(tasks, style, monkeypatch):
    effects, await_replay_log = [], Branches.await_replay_log

    async def stall(branches, changes):
        await branches.runtime.sleep(2)
        await await_replay_log(branches, changes)

    async def beat():
        effects.append("beat")

    async def flow(context):
        await race(context, "patience", 1, context.step("beat", beat))
        await context.sleep("replay", 3)

    monkeypatch.setattr(Branches, "await_replay_log", stall)
    run = declare(tasks, style, flow, tries=1).enqueue()
    work(tasks, style, 4)

    assert (run.result(0), effects) == (None, [])


@pytest.mark.parametrize("library", ["context", "asyncio"])
@in_memory
def test_a_failed_try_saves_a_long_step_and_says_that_it_waits(tasks, library, caplog):
    @tasks.workflow(tries=1)
    async def flow(context):
        upload = context.step("upload", asyncio.sleep, GRACE_S * 3)
        await (context if library == "context" else asyncio).gather(upload, context.step("parse", int, "x"))

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert [step.name for step in run.info().steps] == ["upload"]
    assert "the end of the try is held up" in caplog.text
    assert "context.using(timeout=" in caplog.text


@async_styles
@pytest.mark.parametrize("library", ["context", "asyncio"])
@in_memory
def test_the_time_limit_of_a_heartbeat_ends_a_failed_try(tasks, style, library):
    async def beat():
        await current_runtime().sleep(10_000)

    async def flow(context):
        heartbeat = context.using(timeout=60).step("beat", beat)
        await (context if library == "context" else asyncio).gather(heartbeat, context.step("parse", int, "x"))

    run, began = declare(tasks, style, flow, tries=1).enqueue(), time.time()
    work(tasks, style)

    assert (run.info().status, time.time() - began < 70) == ("failed", True)


@async_styles
@in_memory
def test_progress_and_a_keyed_enqueue_work_in_the_body(tasks, style):
    mails = []
    mail = tasks.task(lambda: mails.append(None), name="mail")

    async def flow(context):
        await context.gather(mail.using(key="once").aenqueue(), tasks.aprogress(1), context.step("a", time.sleep, 1))
        await context.sleep("replay", 0)
        await tasks.aprogress(2)

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert (run.result(0), run.info().progress.done, len(mails)) == (None, 2, 1)


@in_memory
def test_a_task_that_the_loop_has_not_created_may_run_steps_and_branches(tasks):
    @tasks.workflow(tries=1)
    async def flow(context):
        async def branch():
            return [await context.step("a", int, "1"), *await context.gather(context.step("b", int, "2"))]

        return await asyncio.Task(branch())

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert run.result(0) == [1, 2]


@in_memory
def test_an_abandoned_generator_may_clean_up_with_a_step(tasks):
    @tasks.workflow
    async def flow(context):
        async def pages():
            try:
                yield 1
            finally:
                await context.step("close", int)

        async for _ in pages():
            break
        await context.event("go")

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert [step.name for step in run.info().steps] == ["close"]


@pytest.mark.real_time
@pytest.mark.usefixtures("steady_clock")
@pytest.mark.parametrize("ending", ["returns", "waits", "is refused", "times out"])
def test_the_thread_of_a_body_ends_with_its_replay(tmp_path, ending):
    threads = []
    with huton.sync.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as node:
        tasks = Tasks(node)

        @tasks.workflow(tries=1, timeout=0.2 if ending == "times out" else None)
        async def flow(context):
            threads.append(threading.current_thread())
            await context.step("a", asyncio.sleep, 3600 if ending == "times out" else 0)
            if ending != "returns":
                await (context.event("go") if ending == "waits" else asyncio.sleep(DEADLINE_S))

        flow.enqueue()
        tasks.work(burst=True)

    wait_until(lambda: not any(thread.is_alive() for thread in threads))
    assert threads or ending == "times out"
