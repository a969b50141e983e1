"""The timeouts of asyncio and trio around the waits of a workflow."""

from __future__ import annotations

import asyncio
import time
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
import trio

import huton
from huton.tasks import TaskFailed, Tasks, timeouts
from tests.tasks.random_workflows import concurrently
from tests.tasks.simulated import simulated, start_worker


async def with_timeout(seconds, wait):
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            return await wait()
    return None


async def with_wait_for(seconds, wait):
    with suppress(TimeoutError):
        return await asyncio.wait_for(wait(), seconds)
    return None


async def with_wait(seconds, wait):
    await asyncio.wait([task := asyncio.ensure_future(wait())], timeout=seconds)
    return None if task.cancel() else task.result()


async def with_wrapper(seconds, wait):
    @asynccontextmanager
    async def patience():
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                yield

    async with patience():
        return await wait()
    return None


async def with_move_on_after(seconds, wait):
    with trio.move_on_after(seconds):
        return await wait()
    return None


async def with_fail_after(seconds, wait):
    with suppress(trio.TooSlowError), trio.fail_after(seconds):
        return await wait()
    return None


LIMITS = {
    with_timeout: "asyncio",
    with_wait_for: "threads",
    with_wait: "threads",
    with_wrapper: "threads",
    with_move_on_after: "trio",
    with_fail_after: "trio",
}


def run_with_worker(tasks, worker, client):
    with huton.testing.open_cluster(nodes=1) as cluster:
        cluster.start_main(tasks.work) if worker == "threads" else cluster.start_main(tasks.awork, loop=worker)
        cluster.start_main(client).wait()


@pytest.mark.slow
@pytest.mark.parametrize("limit", LIMITS)
def test_a_timeout_covers_all_waits_in_its_block_and_ends_alike_in_every_replay(limit):
    tasks, outcomes = Tasks("unused"), {"in time": [], "late": []}

    @tasks.workflow(tries=1)
    async def flow(context, name):
        async def wait():
            await context.sleep("pause", 3)
            return await context.event("answer")

        began = await context.step("begin", time.time)
        answer = await limit(5, wait)
        outcomes[name].append((answer, round(await context.step("end", time.time) - began)))
        await context.sleep("rest", 4)

    def client():
        runs = [flow.enqueue(name) for name in outcomes]
        time.sleep(2)
        for run, expected in zip(runs, [("sleeping", "pause"), ("waiting", "answer")], strict=True):
            assert (runs[1].info().status, runs[1].info().waiting_for) == expected
            time.sleep(2)
            assert run.send("answer", "yes")
        for run in runs:
            run.result(timeout=10)

    run_with_worker(tasks, LIMITS[limit], client)

    assert outcomes == {"in time": [("yes", 4)] * 2, "late": [(None, 5)] * 2}


@pytest.mark.slow
@pytest.mark.parametrize("worker", ["threads", "asyncio", "trio"])
def test_nested_and_concurrent_timeouts_each_end_at_their_own_time(worker):
    tasks, limit = Tasks("unused"), with_move_on_after if worker == "trio" else with_timeout

    @tasks.workflow(tries=1)
    async def flow(context):
        began, ends = await context.step("begin", time.time), {}

        async def branch(name, seconds, wait=None):
            await limit(seconds, wait or (lambda: context.event(name)))
            ends[name] = round(await context.step(f"end {name}", time.time) - began)

        async def nested():
            await branch("first", 1)
            await branch("second", 1)
            await branch("never", 60)

        await concurrently(*[partial(branch, *arm) for arm in [("long", 6), ("outer", 4, nested), ("short", 3)]])
        return ends

    def client():
        assert flow.enqueue().result(timeout=10) == {"first": 1, "second": 2, "short": 3, "outer": 4, "long": 6}

    run_with_worker(tasks, worker, client)


@pytest.mark.slow
@pytest.mark.parametrize("limit", [with_timeout, with_wait, with_move_on_after])
def test_a_timeout_beside_a_running_step_expires_in_every_replay(limit):
    tasks, seen = Tasks("unused"), []

    @tasks.workflow(tries=1)
    async def flow(context):
        async def ask():
            seen.extend([await limit(0.5, partial(context.event, name)) for name in "ab"])

        async def work():
            seen.append(await context.step("work", lambda: time.sleep(2) or "done"))

        await concurrently(ask, work)
        await context.sleep("pause", 1)

    def client():
        run = flow.enqueue()
        time.sleep(1.5)
        run.send("a", "late")
        run.result(timeout=10)

    run_with_worker(tasks, LIMITS[limit], client)

    assert seen == [None, None, "done"] * 2


@simulated
def test_a_timeout_holds_without_a_worker_and_a_retry_starts_it_again(tasks):
    @tasks.workflow(tries=1)
    async def flow(context):
        return await asyncio.wait_for(context.event("answer"), 2)

    early, late = flow.enqueue(), flow.enqueue()
    tasks.work(burst=True)
    early.send("answer", 1)
    time.sleep(3)
    late.send("answer", 2)
    tasks.work(burst=True)

    with pytest.raises(TaskFailed, match="TimeoutError"):
        late.result(0)
    assert late.retry()
    tasks.work(burst=True)
    assert [early.result(0), late.result(0)] == [1, 2]


@simulated
def test_a_loop_that_polls_stops_waking_its_run(tasks, monkeypatch, caplog):
    monkeypatch.setattr(timeouts, "EXPIRED_MAX", 2)

    @tasks.workflow(tries=1)
    async def flow(context):
        answer, polls = asyncio.ensure_future(context.event("answer")), 0
        while not (await asyncio.wait([answer], timeout=0.5))[0]:
            polls += 1
        return polls

    start_worker(tasks)
    run = flow.enqueue()
    time.sleep(3)
    run.send("answer")

    assert run.result() == 2
    assert "context.first" in caplog.text
