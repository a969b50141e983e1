"""A task knows its run and controls its tries, on virtual time."""

from __future__ import annotations

import asyncio
import re
import time
from itertools import pairwise

import pytest

import huton
from huton.tasks import Fail, Retry, StepFailed, TaskError, TaskFailed, Tasks
from huton.tasks._calls.runtimes import current_runtime
from tests.tasks.simulated import WORKERS, in_memory, simulated, start_worker, start_worker_on

pytestmark = pytest.mark.slow


def gaps(times):
    return [later - earlier for earlier, later in pairwise(times)]


@simulated
def test_a_task_knows_its_run(tasks):
    seen = []

    @tasks.task(tries=2, backoff=0, retention=1)
    def probe():
        seen.append(run := tasks.current())
        tasks.node.transact(lambda each: each.bucket("b").set("k", b""), holding=run.token)
        if not run.is_last:
            raise ValueError

    start_worker(tasks)
    (run := probe.using(key="a").enqueue()).result()
    time.sleep(3)
    probe.using(key="a").enqueue().result()

    assert [(it.id, it.task, it.attempt, it.slot) for it in seen] == [(run.id, "probe", n, None) for n in (1, 2)] * 2
    assert seen[0].idempotency_key == seen[1].idempotency_key != seen[2].idempotency_key
    with pytest.raises(TaskError, match="outside"):
        probe.function()


@in_memory
def test_the_log_counts_the_failed_tries_and_the_error_names_the_task(tasks, caplog):
    run = tasks.task(lambda: 1 / 0, name="divide", tries=3, backoff=0).enqueue()
    start_worker(tasks)

    with pytest.raises(TaskFailed) as raised:
        run.result()

    assert re.findall(r"attempt (\d+)\D+(\d+)", caplog.text) == [("1", "3"), ("2", "3"), ("3", "3")]
    assert "divide" in str(raised.value).splitlines()[0]
    assert str(raised.value).endswith(raised.value.traceback.rstrip())


@simulated
def test_a_scheduled_run_knows_its_slot(tasks):
    slots = []
    tasks.task(lambda: slots.append(tasks.current().slot.timestamp()), name="tick", every=2)

    start_worker(tasks)
    time.sleep(7)

    assert gaps(slots)[:2] == [2, 2]
    assert slots[0] % 2 == 0


@pytest.mark.parametrize("is_step", [pytest.param(False, marks=pytest.mark.long), True])
@pytest.mark.parametrize(
    ("error", "retry_if", "count"),
    [
        (Fail("gone"), None, 1),
        (KeyError(), OSError, 1),
        (ConnectionError(), (ValueError, OSError), 3),
        (ExceptionGroup("", [OSError(), KeyError()]), OSError, 1),
        (Retry(), OSError, 3),
        (KeyError("a"), lambda error: error.args == ("b",), 1),
        (KeyError(), lambda error: error.missing, 3),
    ],
)
@simulated
def test_the_error_decides_whether_a_run_is_tried_again(tasks, error, retry_if, count, is_step):
    calls = []

    def act():
        calls.append(None)
        raise error

    flow = tasks.workflow(lambda it: it.step("act", act) if is_step else act(), backoff=0, retry_if=retry_if)
    run = flow.enqueue()
    tasks.work(burst=True)

    assert (run.info().status, len(calls)) == ("failed", count)


@simulated
def test_retry_chooses_the_delay_and_may_use_no_try(tasks):
    errors, times, attempts = [Retry(7, use_try=False), Retry(3), Retry(2, use_try=False)], [], []

    @tasks.task(tries=2, backoff=100)
    def poll():
        times.append(time.monotonic())
        attempts.append(tasks.current().attempt)
        if errors:
            raise errors.pop(0)

    start_worker(tasks)
    (run := poll.enqueue()).result()

    assert gaps(times) == pytest.approx([7, 3, 2], abs=0.3)
    assert (attempts, len(run.info().errors)) == ([1, 1, 2, 2], 1)


@simulated
def test_runs_that_fail_together_return_at_different_times(tasks):
    times = {}

    @tasks.task(tries=3, backoff=(4, 100))
    def fail():
        times.setdefault(tasks.current().id, []).append(time.monotonic())
        raise OSError

    start_worker(tasks, concurrency=8)
    for _ in range(8):
        fail.enqueue()
    time.sleep(16)

    first, second = zip(*map(gaps, times.values()), strict=True)
    assert 4 <= min(first) < max(first) - 0.3 < 5
    assert 8 <= min(second) < max(second) - 0.6 < 10


@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize("kind", ["plain", "async", "lambda"])
@simulated
def test_a_step_has_its_own_tries_and_time_limit(tasks, worker, kind):
    calls, replays = [], []

    def plain():
        calls.append(None)
        time.sleep(0.5)
        raise OSError

    async def hang():
        calls.append(None)
        await current_runtime().sleep(100)

    @tasks.workflow
    async def flow(context):
        replays.append(None)
        function = {"plain": plain, "async": hang, "lambda": lambda: hang()}[kind]
        try:
            await context.using(tries=4, backoff=0, timeout=1).step("call", function)
        except StepFailed as error:
            return error.error_type.rpartition(".")[2]

    start_worker_on(tasks, worker)

    assert flow.enqueue().result(timeout=10) == ("OSError" if kind == "plain" else "TaskTimeout")
    assert (len(calls), len(replays)) == (4, 1)


@simulated
def test_the_last_try_of_a_step_fails_the_run_until_it_is_retried(tasks):
    times = []

    def act():
        times.append(time.monotonic())
        if len(times) <= 3:
            raise OSError if len(times) == 1 else Retry(after=5)

    run = tasks.workflow(lambda context: context.using(tries=3, backoff=2).step("act", act)).enqueue()
    start_worker(tasks)

    with pytest.raises(TaskFailed, match="Retry"):
        run.result()
    assert gaps(times) == pytest.approx([2.25, 5], abs=0.26)
    assert (run.retry(), run.result(), len(times)) == (True, None, 4)


@pytest.mark.parametrize("tries", [None, 5])
@simulated
def test_a_step_never_overlaps_its_own_thread(tasks, tries):
    times = []

    def slow():
        times.append(time.monotonic())
        time.sleep(3.5 if len(times) == 1 else 0)
        return len(times)

    flow = tasks.workflow(lambda it: it.using(tries=tries, backoff=0, timeout=1).step("slow", slow), backoff=0)
    start_worker(tasks)
    start_worker(tasks)

    assert flow.enqueue().result() == (1 if tries else 2)
    assert all(gap >= 3.5 for gap in gaps(times))


@simulated
def test_a_cancellation_ends_the_tries_of_a_step(tasks):
    calls = []

    def act():
        calls.append(None)
        raise OSError

    run = tasks.workflow(lambda it: it.using(tries=9, backoff=5).step("act", act), lease=1).enqueue()
    start_worker(tasks)
    time.sleep(1)
    run.cancel()
    time.sleep(10)

    assert len(calls) == 1


@pytest.mark.parametrize("retry_if", [3, int, (), (OSError, 1), asyncio.sleep])
def test_an_invalid_retry_if_is_refused(retry_if):
    with pytest.raises(huton.InvalidRequest, match="retry_if"):
        Tasks("unused").task(print, retry_if=retry_if)


@pytest.mark.parametrize("after", [-1, "1", float("nan")])
def test_an_invalid_delay_is_refused(after):
    with pytest.raises(huton.InvalidRequest, match="after"):
        Retry(after)
