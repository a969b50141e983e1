"""When an async workflow is suspended, and what it waits for first."""

from __future__ import annotations

import asyncio
import gc
import time
from concurrent.futures import Executor, Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial

import pytest
import trio

from huton.tasks import Retry, TaskFailed
from huton.tasks._calls.runtimes import TRIO, current_runtime
from huton.tasks._workflows import branches
from tests.tasks.random_workflows import concurrently
from tests.tasks.simulated import declare, in_memory, start_worker, work
from tests.tasks.timeout_styles import with_fail_after, with_timeout

pytestmark = pytest.mark.slow

async_styles = pytest.mark.parametrize("style", ["asyncio", "awork", "trio"])
asyncio_styles = pytest.mark.parametrize("style", ["asyncio", "awork"])


def seconds_of_work(tasks, style):
    began = time.monotonic()
    work(tasks, style)
    return time.monotonic() - began


def native_sleep(seconds):
    return (trio if current_runtime() is TRIO else asyncio).sleep(seconds)


def with_native(seconds, wait):
    return (with_fail_after if current_runtime() is TRIO else with_timeout)(seconds, wait)


class Thread(Executor):
    """Stands for a thread that needs *seconds* for each call. The workflow cannot see its timer."""

    def __init__(self, seconds):
        self._seconds, self._context = seconds, copy_context()

    def submit(self, _function):
        future = Future()
        future.set_running_or_notify_cancel()
        self._context.run(asyncio.get_running_loop().call_later, self._seconds, future.set_result, None)
        return future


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


@asyncio_styles
@pytest.mark.parametrize("is_main", [False, True])
@pytest.mark.parametrize("kind", ["executor", "future"])
@in_memory
def test_a_branch_that_awaits_a_thread_reaches_its_step(tasks, style, is_main, kind):
    thread, sent, replays = Thread(0.3), [], []

    async def flow(context):
        async def send():
            loop = asyncio.get_running_loop()
            await (loop.run_in_executor(thread, int) if kind == "executor" else asyncio.wrap_future(thread.submit(int)))
            await context.step("send", sent.append, "sent")

        replays.append(withdrawn := asyncio.ensure_future(context.event("withdrawn")))
        await (send() if is_main else asyncio.gather(send(), withdrawn))

    run = declare(tasks, style, flow).enqueue()

    assert seconds_of_work(tasks, style) < 2
    assert (sent, run.info().status) == (["sent"], "successful" if is_main else "waiting")
    assert len(replays) == (1 if (style, kind) == ("asyncio", "executor") else 2)


@in_memory
def test_a_run_gives_its_futures_more_time_whenever_one_was_too_late(tasks, monkeypatch):
    threads, sent = [Thread(seconds) for seconds in (0.01, 0.08, 0.3, 0.5)], []

    @tasks.workflow
    async def flow(context):
        answer = asyncio.ensure_future(context.event("answer"))
        await asyncio.wrap_future(threads.pop(0).submit(int))
        await context.step(f"send {len(threads)}", sent.append, len(threads))
        await answer

    run = flow.enqueue()
    work(tasks, "asyncio")
    assert sent == [2]
    run.send("other")
    tasks.node.transact(lambda it: (store := tasks._connection.store(it)).wake(run.id, store.state(run.id)))
    work(tasks, "asyncio")
    assert sent == [2, 0]


@in_memory
def test_a_workflow_that_returns_after_a_thread_does_not_wait_for_its_other_branch(tasks):
    thread = Thread(0.3)

    @tasks.workflow
    async def flow(context):
        withdrawn = asyncio.ensure_future(context.event("withdrawn"))
        await asyncio.wrap_future(thread.submit(int))
        return withdrawn.cancel()

    run = flow.enqueue()
    work(tasks, "asyncio")

    assert run.result(0) is True


@pytest.mark.parametrize("is_main", [False, True])
@in_memory
def test_a_future_that_another_branch_sets_delays_a_suspension_by_a_limited_time(tasks, is_main, caplog, monkeypatch):
    monkeypatch.setattr(branches, "UNWIND_S", 0.5)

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
    assert delays == pytest.approx([0.5, 0.5 * is_main], abs=0.1)
    assert caplog.text.count("interrupts a branch that awaits a future") == 1 + is_main


@async_styles
@in_memory
def test_each_outcome_gives_a_busy_branch_its_time_anew(tasks, style, monkeypatch):
    monkeypatch.setattr(branches, "BUSY_S", 0.5)
    sent = []

    async def flow(context):
        async def send():
            for name in "abc":
                await native_sleep(0.3)
                await context.step(name, sent.append, name)

        await concurrently(send, partial(context.event, "withdrawn"))

    declare(tasks, style, flow).enqueue()
    work(tasks, style)

    assert sent == ["a", "b", "c"]


@async_styles
@in_memory
def test_a_strict_run_waits_a_limited_time_for_a_busy_branch_to_reach_a_saved_step(tasks, style, monkeypatch):
    monkeypatch.setattr(branches, "BUSY_S", 0.5)
    effects, delays = [], [0.1, 100, 0]

    async def flow(context):
        async def slow():
            await native_sleep(delays.pop())
            await context.step("saved", effects.append, "saved")

        async def fast():
            await context.event("go")
            await context.step("new", effects.append, "new")

        await concurrently(slow, fast)

    run = declare(tasks, style, flow, strict=True).enqueue()
    work(tasks, style)
    run.send("go")
    monkeypatch.setattr(branches, "UNWIND_S", 0.1)

    assert 0.5 <= seconds_of_work(tasks, style) < 1
    assert (effects, "without reaching the saved step 'saved'" in run.info().errors[-1]) == (["saved"], True)
    work(tasks, style, 5)
    assert (run.result(0), effects) == (None, ["saved", "new"])


@async_styles
@pytest.mark.parametrize("ending", ["returns", "fails"])
@in_memory
def test_a_running_step_outlasts_only_a_workflow_that_will_be_replayed(tasks, style, ending):
    effects, divisors = [], [1, int(ending == "returns")]

    def upload():
        effects.append("begun")
        time.sleep(2)

    async def flow(context):
        await with_native(0.5, partial(context.step, "upload", upload))
        return 1 / divisors.pop()

    run = declare(tasks, style, flow, backoff=0).enqueue()

    assert seconds_of_work(tasks, style) == pytest.approx(0.5 if ending == "returns" else 2, abs=0.1)
    assert (run.result(0), effects) == (1, ["begun"])


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory
def test_a_timeout_that_cannot_be_followed_wakes_the_run_when_it_is_due_and_a_retry_restarts_it(tasks, style, caplog):
    async def flow(context):
        async def answers(name, seconds):
            yield await with_native(seconds, partial(context.event, name))

        async def ask(name, seconds):
            assert [each async for each in answers(name, seconds)] == ["yes"]

        await concurrently(partial(ask, "a", 20), partial(ask, "b", 10))

    run = declare(tasks, style, flow).enqueue()
    for number in (1, 2):
        began = time.time()
        work(tasks, style)
        assert run.info().wakes_at - began == pytest.approx(10, abs=0.1)
        assert caplog.text.count("has a timer that huton cannot follow") >= number
        if number == 1:
            assert caplog.text.count("has a timer that huton cannot follow") == 1
            work(tasks, style, 10.1)
            assert (run.info().status, len(run.info().errors)) == ("failed", 1)
            assert run.retry()

    run.send("a", "yes")
    run.send("b", "yes")
    work(tasks, style)
    assert run.result(0) is None


@async_styles
@in_memory
def test_a_retry_restarts_a_native_timeout_around_a_polling_step(tasks, style, caplog):
    polls = []

    def poll():
        polls.append(None)
        raise Retry(1, use_try=False)

    async def flow(context):
        await with_native(60, lambda: with_native(2.5, partial(context.step, "poll", poll)))

    run = declare(tasks, style, flow).enqueue()
    for number in (1, 2):
        work(tasks, style, *[1.01] * 4)
        assert (len(polls), caplog.text.count("has a timer that huton cannot follow")) == (4 * number, number)
        with pytest.raises(TaskFailed, match="cannot follow the timeout around the step 'poll'"):
            run.result(0)
        assert run.retry()


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@in_memory
def test_several_long_native_sleeps_each_wake_the_run(tasks, style, monkeypatch):
    monkeypatch.setattr(branches, "BUSY_S", 0.1)
    monkeypatch.setattr(branches, "UNWIND_S", 0.1)
    began, ends = time.time(), []

    async def flow(context):
        async def remind(name, seconds):
            await native_sleep(seconds)
            await context.step(name, lambda: ends.append((name, time.time() - began)))

        reminders = [partial(remind, *each) for each in (("late", 20), ("early", 10))]
        await with_native(3600, partial(concurrently, partial(context.event, "never"), *reminders))

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    assert run.info().wakes_at - began == pytest.approx(10, abs=0.5)
    work(tasks, style, 10, 10)

    assert [name for name, _ in ends] == ["early", "late"]
    assert ends[0][1] < 20 <= ends[1][1]


@in_memory
def test_a_timer_that_only_cleans_up_fires_once_it_is_due(tasks):
    fired = []

    @tasks.workflow
    async def flow(context):
        loop = asyncio.get_running_loop()
        loop.call_later(1, fired.append, "cleaned up")
        loop.call_later(float("inf"), fired.append, "never")
        await context.sleep("pause", 2)

    start_worker(tasks)

    assert (flow.enqueue().result(5), fired) == (None, ["cleaned up"])
