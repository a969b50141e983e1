"""The promises about the time limits, retries, hooks, debounce, pause, concurrency, limits and schedules of tasks."""

from __future__ import annotations

import socket
import time
from collections import Counter
from contextlib import contextmanager
from itertools import pairwise

import anyio
import pytest

from huton.tasks import Fail, Retry, TaskFailed
from tests.guarantees.promises.crossings import CONFLICT, LOST_LEASE, MARK, crossed, until
from tests.guarantees.promises.workers import NAME, book, new_tasks, note_takeover, work_until


@crossed
async def test_a_try_ends_at_its_time_limit(trial):
    """The commit of the first timeout is crossed. A plain function outlives its limit, and then returns."""
    tasks, members, spans, attempts, limit = new_tasks(), [], [], [], 0.3

    def begin():
        note_takeover(trial, members)
        attempts.append(tasks.current().attempt)
        return time.monotonic()

    async def hang():
        began = begin()
        try:
            await anyio.sleep_forever()
        finally:
            spans.append((began, time.monotonic()))

    def overrun():
        began = begin()
        time.sleep(0.7)
        spans.append((began, time.monotonic()))
        return "too late"

    async def wait(node):
        with pytest.raises(TaskFailed) as failure:
            await run.aresult()
        await until(lambda: len(spans) == len(attempts))
        return failure.value

    function = trial.choose(hang, overrun)
    task = tasks.task(function, timeout=limit, tries=3, backoff=0, retry_if=ConnectionError, lease=trial.lease)
    run = await task.aenqueue()
    failure = await work_until(trial, tasks, wait, b"TaskTimeout", concurrency=2)

    assert failure.error_type.endswith("TaskTimeout")
    assert attempts in ([1, 2, 3], [1, 1, 2, 3])  # The interrupted try may be refunded.
    assert all(earlier[1] <= later[0] for earlier, later in pairwise(sorted(spans)))
    if function is hang:
        assert [end - began for began, end in spans] == [pytest.approx(limit, abs=0.05)] * len(spans)


@crossed
async def test_hooks_surround_the_tries_that_a_task_asks_for(trial):
    """A step is crossed. The workflow's child then polls, fails in a way that is retried, and fails for good."""
    tasks, members, events, tries, inside = new_tasks(), [], [], [], []
    last_error = trial.choose(Fail("gone"), KeyError("unexpected"))
    errors = [Retry(after=0.5, use_try=False), ConnectionError(), last_error]

    @tasks.on_start
    def start():
        events.append((socket.gethostname(), "start"))

    @tasks.on_stop
    def stop():
        events.append((socket.gethostname(), "stop"))

    @tasks.on_enqueue
    def add_header(task, headers):
        headers.setdefault("origin", task)

    @tasks.around
    def surround(run):
        events.append((socket.gethostname(), "try"))
        inside.append(key := (run.id, socket.gethostname()))
        try:
            yield
        finally:
            inside.remove(key)

    @tasks.task(name="poll", tries=5, backoff=0, retry_if=ConnectionError)
    async def poll():
        run = tasks.current()
        tries.append((run.attempt, time.monotonic(), dict(run.headers), (run.id, socket.gethostname()) in inside))
        raise errors[len(tries) - 1]

    @tasks.workflow(name="flow", lease=trial.lease, backoff=0)
    async def flow(context):
        note_takeover(trial, members)
        await context.transact("book", book(trial))
        with pytest.raises(TaskFailed):
            await context.result(await context.start("poll", poll))

    run = await flow.aenqueue()
    await work_until(trial, tasks, lambda node: run.aresult(), None)

    attempts, times, headers, were_inside = zip(*tries, strict=True)
    assert attempts == (1, 1, 2)
    assert times[1] - times[0] >= 0.49
    assert headers == ({"origin": "flow"},) * 3
    assert all(were_inside)
    for member in (trial.caller, trial.other):
        own = [event for host, event in events if host == member]
        assert own == ["start", *["try"] * own.count("try"), *["stop"] * (member == trial.caller)]


@crossed
async def test_a_debounced_run_gets_the_last_arguments(trial):
    """The second call is crossed, and a worker waits on the second member."""
    tasks, starts, delay = new_tasks(), [], 9

    @tasks.task
    async def save(text: str):
        starts.append((text, time.monotonic()))

    async def direct():
        await save.using(key="key", debounce=delay).aenqueue(NAME)

    def body(transaction):
        save.using(key="key", debounce=delay, transaction=transaction).enqueue(NAME)

    called_at = {"first": time.monotonic()}
    await save.using(key="key", debounce=delay).aenqueue("first")
    trial.start(lambda node: tasks.awork())
    await anyio.sleep(0.5)
    called_at[NAME] = time.monotonic()
    outcome = await trial.write(body, None if trial.has(LOST_LEASE) else direct)
    await trial.settle()
    await until(lambda: starts)
    await anyio.sleep(1)

    [(text, started_at)] = starts
    outcome.check(text == NAME)
    assert started_at >= called_at[text] + delay - 0.05
    await (await save.using(key="key", debounce=0.1).aenqueue("later")).aresult(5)
    assert [text for text, _ in starts[1:]] == ["later"]


@crossed
async def test_a_paused_queue_starts_no_try(trial):
    """A running try pauses its own queue, and its next step is crossed. Other runs wait meanwhile."""
    tasks, members, starts, pause = new_tasks(), [], [], []

    async def pause_queue():
        await tasks.apause()
        pause.append(time.monotonic())
        runs.append(await other.aenqueue())

    async def pause_once():
        if not pause:
            await trial.elsewhere(lambda node: pause_queue())

    @tasks.task
    async def other():
        starts.append(time.monotonic())

    @tasks.workflow(lease=trial.lease, backoff=0, tries=2)
    async def flow(context):
        note_takeover(trial, members)
        starts.append(time.monotonic())
        await context.step("pause", pause_once)
        return await context.transact("book", book(trial))

    async def wait(node):
        await until(lambda: pause)
        await anyio.sleep(max(trial.cut, 1) + 1.5)
        pause.append(time.monotonic())
        await tasks.aresume()
        return [await run.aresult(5) for run in runs]

    runs = [await flow.aenqueue()]
    assert await work_until(trial, tasks, wait, None, concurrency=2) == [1, None]

    assert [start for start in starts if pause[0] < start < pause[1]] == []


@crossed
async def test_each_queue_has_its_own_concurrency(trial):
    """Runs that never end fill one queue of each worker. A step in the other queue is crossed."""
    tasks, members, running, peaks = new_tasks(), [], Counter(), Counter()
    concurrency = trial.choose(1, 2)

    @contextmanager
    def counted(queue):
        running[key := (socket.gethostname(), queue)] += 1
        peaks[queue] = max(peaks[queue], running[key])
        try:
            yield
        finally:
            running[key] -= 1

    @tasks.task(queue="slow", lease=trial.lease, backoff=0, tries=9)
    async def hang():
        with counted("slow"):
            await anyio.sleep_forever()

    @tasks.workflow(lease=trial.lease, backoff=0)
    async def flow(context):
        note_takeover(trial, members)
        with counted("default"):
            await context.transact("book", book(trial))

    @tasks.task(lease=trial.lease, backoff=0)
    async def nap():
        with counted("default"):
            await anyio.sleep(0.3)

    async def wait(node):
        for run in runs:
            await run.aresult()

    for _ in range(2 * concurrency + 1):
        await hang.aenqueue()
    runs = [await task.aenqueue() for task in (flow, nap, nap, nap)]
    await work_until(trial, tasks, wait, None, concurrency=concurrency)

    assert peaks == {"slow": concurrency, "default": concurrency}


@crossed
async def test_tasks_share_a_limit(trial):
    """A step of the first run is crossed. A run has its slot at least from its first start to its last end."""
    tasks, members, spans, starts = new_tasks(), [], {}, []
    rate = trial.choose(None, (2, 1))
    api = tasks.limit("api", per_key=1, total=2, rate=rate)
    options = {"limit": api, "limit_by": "tenant", "lease": trial.lease, "backoff": 0}

    def note(name):
        spans[name] = spans.get(name, [time.monotonic()])[0], time.monotonic()

    @tasks.workflow(**options)
    async def flow(context, tenant: str, name: str):
        note_takeover(trial, members)
        note(name)
        await context.transact("book", book(trial))
        note(name)

    @tasks.task(**options)
    async def update(tenant: str, name: str):
        starts.append(time.monotonic())
        note(name)
        await anyio.sleep(0.3)
        note(name)

    async def wait(node):
        for run in runs:
            await run.aresult()

    runs = [await flow.aenqueue("ann", "ann 1")]
    runs += [await update.aenqueue(name[:3], name) for name in ("bob 1", "ann 2", "cat 1", "dan 1")]
    runs.append(await update.using(priority=1).aenqueue("eve", "eve 1"))
    await work_until(trial, tasks, wait, None, concurrency=4)

    for began, _ in spans.values():
        tenants = [name[:3] for name, (first, last) in spans.items() if first <= began < last]
        assert len(set(tenants)) == len(tenants) <= 2, spans
    assert spans["eve 1"][0] < spans["dan 1"][0]
    if rate:
        assert all(later - earlier > 0.85 for earlier, later in zip(starts, starts[2:], strict=False))


@crossed
async def test_a_scheduled_task_runs_once_for_a_slot(trial):
    """Either the commit that enqueues a slot's run is crossed, or a step of that run."""
    tasks, members, slots, spans, overlap = new_tasks(), [], {}, {}, trial.choose(True, False)
    crosses_step = trial.has(CONFLICT) or trial.has(LOST_LEASE)

    @tasks.on_enqueue
    def aim(task, headers):
        if not crosses_step:
            headers["marker"] = NAME + " in a header"
            trial.aim(headers["marker"].encode())

    @tasks.workflow(every=1, overlap=overlap, lease=trial.lease, backoff=0)
    async def report(context):
        run = tasks.current()
        slots[run.id] = run.slot
        spans.setdefault(run.id, [time.monotonic(), None])
        if crosses_step and run.id == next(iter(slots)):
            note_takeover(trial, members)
            await context.transact("book", book(trial))
        await context.step("work", anyio.sleep, 0 if overlap else 1.2)
        spans[run.id][1] = time.monotonic()

    async def wait(node):
        await until(lambda: trial.is_healed)
        count = len(slots)
        await until(lambda: len(slots) > count + overlap and next(iter(spans.values()))[1])

    await work_until(trial, tasks, wait, None, concurrency=3)

    assert set(Counter(slots.values()).values()) == {1}
    assert await trial.node.bucket("data").get(MARK) == (b"1" if crosses_step else None)
    if not overlap:
        assert all(end and end <= began for (_, end), (began, _) in pairwise(spans.values())), spans
