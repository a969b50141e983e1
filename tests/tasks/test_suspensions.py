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
from tests.tasks.in_memory import current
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
                await native_sleep(0)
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
@pytest.mark.parametrize("order", ["block native event", "native block event", "event native block"])
@in_memory
def test_expiries_and_events_keep_their_order_without_a_worker(tasks, style, order):
    seconds, seen = {name: number for number, name in enumerate(order.split(), 1)}, []

    async def flow(context):
        async def branch(name):
            wait = partial(context.event, name)
            with suppress(TimeoutError), context.timeout(name, seconds[name] if name == "block" else 60):
                await (with_native(seconds[name], wait) if name == "native" else wait())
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
        await with_native(0.5, partial(concurrently, partial(context.sleep, "cancelled", 60)))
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


@in_memory
def test_a_future_that_the_suspension_itself_ends_causes_only_one_further_replay(tasks):
    replays = []

    @tasks.workflow
    async def flow(context):
        async def consume():
            await ended
            await context.step("clean up", int)

        replays.append(ended := asyncio.Future())
        task = asyncio.create_task(consume())
        try:
            await context.event("answer")
        finally:
            ended.set_result(None)
        await task

    run = flow.enqueue()

    assert seconds_of_work(tasks, "asyncio") < 2 * branches.SUSPEND_DELAY_MIN_S
    assert (run.info().status, len(replays)) == ("waiting", 2)


@pytest.mark.parametrize("style", ["asyncio", "trio"])
@pytest.mark.parametrize(("steps", "answer"), [(2, None), (3, "late")])
@in_memory
def test_an_expiry_beside_too_many_steps_leaves_no_record_and_stops_no_replay(tasks, style, steps, answer, monkeypatch):
    monkeypatch.setattr(branches, "WATCHED_STEPS_MAX", 2)

    async def flow(context):
        async def ask():
            answers.append(await with_native(0.5, partial(context.event, "answer")))

        answers = []
        await concurrently(*[partial(context.step, str(number), time.sleep, 1) for number in range(steps)], ask)
        await context.event("go")
        return answers

    run = declare(tasks, style, flow).enqueue()
    work(tasks, style)
    run.send("answer", "late")
    run.send("go")
    work(tasks, style)

    assert run.result(0) == [answer]
