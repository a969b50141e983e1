"""The fixture ``huton_tasks``, and what is easiest to see with it: the durations of steps, and tracebacks."""

from __future__ import annotations

import asyncio
import itertools
import time
from datetime import UTC, datetime, timedelta

import pytest
import trio

import huton.testing
from huton.tasks import EventTimeout, StepFailed, TaskFailed, Tasks
from huton.testing import simulated_tasks
from huton.testing.simulation import Simulation

DAY = 86_400


@pytest.fixture
def tasks(tmp_path):
    yield Tasks(tmp_path / "unused")
    assert not (tmp_path / "unused").exists()


def test_backoffs_pass_at_once(huton_tasks, tasks):
    calls = []

    @tasks.task(backoff=(3600, DAY))
    def flaky():
        calls.append(time.time())
        return 1 // (len(calls) // 3)

    huton_tasks.start(tasks)
    assert flaky.enqueue().result() == 1
    assert 3600 < calls[2] - calls[0] < DAY


def test_clock_stops_for_the_test_and_for_each_wait_of_a_workflow(huton_tasks, tasks):
    @tasks.workflow
    def trial(context):
        context.sleep("trial", timedelta(days=30))
        try:
            return context.event("paid", timeout=7 * DAY)
        except EventTimeout:
            return context.step("now", time.time)

    huton_tasks.start(tasks)
    began, paid, unpaid = time.time(), trial.enqueue(), trial.enqueue()
    with pytest.raises(TimeoutError, match="still sleeping"):
        paid.result(timeout=29 * DAY)
    huton_tasks.sleep(timedelta(days=7))
    assert (paid.info().status, paid.send("paid", "card"), paid.result()) == ("waiting", True, "card")
    assert unpaid.result() - began == pytest.approx(37 * DAY, abs=2)


@pytest.mark.slow
def test_every_slot_runs_on_time(huton_tasks, tasks):
    slots = []
    tasks.task(lambda: slots.append(f"{datetime.now(UTC):%d %H:%M:%S}"), name="report", cron="30 9 * * *")
    huton_tasks.start(tasks)
    time.sleep(3 * DAY)  # virtual
    assert slots == ["01 09:30:00", "02 09:30:00", "03 09:30:00"]


@pytest.fixture
def steps(monkeypatch):
    """Count the events of the simulation. Simulating an hour takes more than 20,000."""
    count, step = itertools.count(), Simulation._step
    monkeypatch.setattr(Simulation, "_step", lambda self: (next(count), step(self)))
    return count


@pytest.mark.slow
@pytest.mark.parametrize("library", [asyncio, trio])
def test_time_limit_ends_an_async_task(huton_tasks, tasks, library, steps):
    @tasks.task(timeout=3600, tries=1)
    async def hang():
        await library.sleep(DAY)

    async def main():
        await (await hang.aenqueue()).aresult()

    huton_tasks.start(tasks, loop=library.__name__)
    with pytest.raises(TaskFailed, match="TaskTimeout"):
        asyncio.run(main())
    assert time.monotonic() == pytest.approx(3600, abs=5)
    assert next(steps) < 2_000


@pytest.mark.slow
def test_clock_skips_to_the_timers_of_a_running_function(huton_tasks, tasks, steps):
    calls = []

    def flaky():
        calls.append(round(time.monotonic() / 3600))
        time.sleep(3600)  # virtual
        return 1 // (len(calls) - 1)

    @tasks.workflow(timeout=DAY, tries=1)
    def flow(context):
        for _ in range(5):
            time.sleep(0.1)  # virtual
        context.using(tries=2, backoff=(3000, 3000), timeout=4000).step("flaky", flaky)
        time.sleep(200 * DAY)  # virtual

    other = tasks.task(lambda: time.sleep(200 * DAY) or 7, name="other", tries=1)  # virtual
    huton_tasks.start(tasks)
    run, longer = flow.enqueue(), other.enqueue()

    with pytest.raises(TaskFailed, match="TaskTimeout"):
        run.result()
    assert (calls, round(time.monotonic() / 3600)) == ([0, 2], 24)
    assert longer.result() == 7
    assert next(steps) < 5_000


@pytest.mark.slow
def test_clock_does_not_skip_a_cancellation(huton_tasks, tasks):
    ends = []

    @tasks.task
    async def nap():
        try:
            await asyncio.sleep(3600)
        finally:
            ends.append(time.monotonic())

    huton_tasks.start(tasks)
    run = nap.enqueue()
    huton_tasks.sleep(100)
    run.cancel()
    huton_tasks.sleep(DAY)
    assert 100 < ends[0] < 115


@pytest.mark.slow
@pytest.mark.parametrize(("every", "message"), [(None, "wait forever"), (3600, "skipped 3 times")])
def test_endless_wait_fails(huton_tasks, tasks, monkeypatch, every, message):
    monkeypatch.setattr(simulated_tasks, "SKIPS_MAX", 3)
    if every:
        tasks.task(lambda: None, name="tick", every=every)
    approval = tasks.workflow(lambda context: context.event("approved"), name="approval")
    huton_tasks.start(tasks)
    with pytest.raises(huton.testing.TestFailed, match=message):
        approval.enqueue().result()


def test_start_reports_an_invalid_option(huton_tasks, tasks):
    with pytest.raises(huton.InvalidRequest, match="concurrency"):
        huton_tasks.start(tasks, concurrency=0)


@pytest.fixture
def enqueued(huton_tasks, tasks):
    task = tasks.task(lambda: 7, name="seven")
    huton_tasks.start(tasks)
    return task.using(delay=DAY).enqueue()


def test_fixture_that_requests_it_shares_the_node(enqueued):
    assert enqueued.result() == 7


@pytest.mark.slow
def test_steps_have_durations_and_tracebacks_begin_in_the_application(huton_tasks, tasks, caplog):
    def charge():
        time.sleep(1)  # virtual
        raise KeyError("card")

    @tasks.workflow(tries=1)
    def order(context):
        context.step("pack", time.sleep, 2)
        try:
            context.step("charge", charge)
        except StepFailed as error:
            context.transact("refund", lambda _: None)
            raise ExceptionGroup("lost", [error]) from None

    huton_tasks.start(tasks)
    with pytest.raises(TaskFailed) as failure:
        (run := order.enqueue()).result()
    steps = run.info().steps
    assert [(step.name, round(step.duration)) for step in steps] == [("pack", 2), ("refund", 0)]
    parts = failure.value.traceback.split("(most recent call last):\n")[1:]
    first_frames = [part.partition("\n")[0].rpartition(" in ")[2] for part in parts]
    assert first_frames == ["order", "charge", "order", "charge"]  # The last is quoted by ``StepFailed``.
    huton_tasks.sleep(1)
    assert caplog.records[-1].exc_info[2].tb_frame.f_code is order.function.__code__
