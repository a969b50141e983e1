"""The timeouts of asyncio and trio around the waits of a workflow."""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from functools import partial

import pytest
import trio

import huton
from huton._runtime.runs.admin import reads
from huton._runtime.runs.records import State, keys_of
from huton.tasks import TaskFailed
from huton.tasks._workflows import timeouts
from tests.tasks.random_workflows import concurrently
from tests.tasks.simulated import in_memory_and_simulated, simulated, start_worker, start_worker_on
from tests.tasks.timeout_styles import with_fail_after, with_timeout, with_wait, with_wait_for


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


async def with_as_completed(seconds, wait):
    for first in asyncio.as_completed([task := asyncio.ensure_future(wait())], timeout=seconds):
        with suppress(TimeoutError):
            return await first
    task.cancel()
    return None


async def with_async_stack(seconds, wait):
    with suppress(TimeoutError):
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(asyncio.timeout(seconds))
            return await wait()
    return None


async def with_stack(seconds, wait):
    with suppress(trio.TooSlowError), ExitStack() as stack:
        stack.enter_context(trio.fail_after(seconds))
        return await wait()
    return None


async def with_nursery(seconds, wait):
    results = [None]

    async def branch():
        results.append(await wait())

    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.deadline = trio.current_time() + seconds
        nursery.start_soon(branch)
    return results[-1]


LIMITS = {
    with_timeout: "asyncio",
    with_wait_for: "threads",
    with_wait: "threads",
    with_wrapper: "threads",
    with_move_on_after: "trio",
    with_fail_after: "trio",
    with_as_completed: "threads",
    with_async_stack: "threads",
    with_stack: "trio",
    with_nursery: "trio",
}

# How a workflow moves a deadline of 5 s after the events at 2 s and 4 s, and when the timeout then expires.
MOVES = {
    "reset": (lambda old, now: now + 5, 9),
    "extend": (lambda old, now: old + 3, 11),
    "shorten": (lambda old, now: now + 1, 3),
    "shorten by": (lambda old, now: old - 2, 3),
    "shorten into the past": (lambda old, now: old - 4, 2),
    "leave at least": (lambda old, now: max(old, now + 2), 6),
    "leave at most": (lambda old, now: min(old, now + 4), 5),
}


async def move_on_events(worker, move, events):
    """Await each of *events* within one timeout of 5 s, and *move* its deadline after each. Return how many came."""
    count = 0
    if worker == "trio":
        with trio.move_on_after(5) as scope:
            for event in events:
                await event()
                scope.deadline, count = move(scope.deadline, trio.current_time()), count + 1
        return count
    with suppress(TimeoutError):
        async with asyncio.timeout(5) as timeout:
            for event in events:
                await event()
                timeout.reschedule(move(timeout.when(), asyncio.get_running_loop().time()))
                count += 1
    return count


@pytest.mark.parametrize(("limit", "worker"), LIMITS.items())
@in_memory_and_simulated
def test_a_timeout_covers_all_waits_in_its_block_and_ends_alike_in_every_replay(tasks, limit, worker):
    outcomes = {"in time": [], "late": []}

    @tasks.workflow(tries=1)
    async def flow(context, name):
        async def wait():
            await context.sleep("pause", 3)
            return await context.event("answer")

        began = await context.step("begin", time.time)
        answer = await limit(5, wait)
        outcomes[name].append((answer, round(await context.step("end", time.time) - began)))
        await context.sleep("rest", 4)

    start_worker_on(tasks, worker)
    runs = [flow.enqueue(name) for name in outcomes]
    time.sleep(2)
    for run, expected in zip(runs, [("sleeping", "pause"), ("waiting", "answer")], strict=True):
        assert (runs[1].info().status, runs[1].info().waiting_for) == expected
        time.sleep(2)
        assert run.send("answer", "yes")
    for run in runs:
        run.result(timeout=10)

    assert outcomes == {"in time": [("yes", 4)] * 2, "late": [(None, 5)] * 2}


@pytest.mark.parametrize("worker", ["threads", "asyncio", "trio"])
@in_memory_and_simulated
def test_nested_and_concurrent_timeouts_each_end_at_their_own_time(tasks, worker):
    limit = with_move_on_after if worker == "trio" else with_timeout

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

    start_worker_on(tasks, worker)
    assert flow.enqueue().result(timeout=10) == {"first": 1, "second": 2, "short": 3, "outer": 4, "long": 6}


@pytest.mark.parametrize(
    ("limit", "worker"), [(each, LIMITS[each]) for each in (with_timeout, with_wait, with_move_on_after)]
)
@in_memory_and_simulated
def test_a_timeout_beside_a_running_step_expires_in_every_replay(tasks, limit, worker):
    seen = []

    @tasks.workflow(tries=1)
    async def flow(context):
        async def ask():
            seen.extend([await limit(0.5, partial(context.event, name)) for name in "ab"])

        async def work():
            seen.append(await context.step("work", lambda: time.sleep(2) or "done"))

        await concurrently(ask, work)
        await context.sleep("pause", 1)

    start_worker_on(tasks, worker)
    run = flow.enqueue()
    time.sleep(1.5)
    run.send("a", "late")
    run.result(timeout=10)

    assert seen == [None, None, "done"] * 2


@pytest.mark.parametrize("worker", ["asyncio", "trio"])
@in_memory_and_simulated
def test_a_moved_deadline_holds_in_every_replay(tasks, worker):
    outcomes = {name: [] for name in MOVES}

    @tasks.workflow(tries=1)
    async def flow(context, name):
        began = await context.step("begin", time.time)
        count = await move_on_events(worker, MOVES[name][0], [partial(context.event, each) for each in "abc"])
        outcomes[name].append((count, round(await context.step("end", time.time) - began)))
        await context.sleep("rest", 3)

    start_worker_on(tasks, worker)
    runs = [flow.enqueue(name) for name in MOVES]
    for event in "ab":
        time.sleep(2)
        for run in runs:
            run.send(event)
    for run in runs:
        run.result(timeout=15)

    assert outcomes == {name: [(1 if end < 4 else 2, end)] * 2 for name, (_, end) in MOVES.items()}


@in_memory_and_simulated
def test_a_deadline_moves_as_of_its_event_although_the_old_one_passes_without_a_worker(tasks):
    @tasks.workflow(tries=1)
    async def flow(context, name):
        count = await move_on_events("asyncio", MOVES[name][0], [partial(context.event, each) for each in "abc"])
        await context.sleep("rest", 1)
        return count

    began, runs = time.time(), [flow.enqueue(name) for name in ("reset", "extend")]
    tasks.work(burst=True)
    for event in "ab":
        time.sleep(2)
        for run in runs:
            run.send(event)
    time.sleep(3)
    tasks.work(burst=True)

    assert [round(run.info().wakes_at - began) for run in runs] == [9, 11]
    start_worker(tasks)
    assert [run.result(10) for run in runs] == [2, 2]


@in_memory_and_simulated
def test_a_timeout_that_is_switched_off_does_not_expire(tasks):
    @tasks.workflow(tries=1)
    async def flow(context):
        async with asyncio.timeout(2) as timeout:
            await context.event("a")
            timeout.reschedule(None)
            return await context.event("b")

    run = flow.enqueue()
    tasks.work(burst=True)
    for event in "ab":
        run.send(event, event)
        time.sleep(3)
        tasks.work(burst=True)

    assert run.result(0) == "b"


@simulated
def test_a_summary_names_the_step_within_a_timeout(tasks):
    @tasks.workflow(tries=1)
    async def flow(context):
        await asyncio.wait_for(context.sleep("night", 60), 5)

    with huton.sync.open("unused") as node, tasks.use(node):
        run = flow.enqueue()
        tasks.work(burst=True)
        state = State.decode(node.bucket("tasks").get(keys_of(run.id)[1]))

    summary = reads._summarize(run.id, state, time.time())
    assert summary["waiting"] == {"kind": "sleep", "name": "night", "until": state.wakes_at}


@in_memory_and_simulated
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


@in_memory_and_simulated
def test_a_loop_that_polls_too_often_fails_its_run(tasks, monkeypatch):
    monkeypatch.setattr(timeouts, "EXPIRED_MAX", 2)

    @tasks.workflow
    async def flow(context):
        answer, polls = asyncio.ensure_future(context.event("answer")), 0
        while not (await asyncio.wait([answer], timeout=0.5))[0]:
            polls += 1
        return polls

    start_worker(tasks)
    answered, unanswered = flow.enqueue(), flow.enqueue()
    time.sleep(1.4)
    answered.send("answer")

    assert answered.result() == 2
    with pytest.raises(TaskFailed, match=r"InvalidRequest: a run has at most 2 expired timeouts.*context\.first"):
        unanswered.result(timeout=5)
    assert len(unanswered.info().errors) == 1
