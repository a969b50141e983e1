"""Time limits, queues and schedules of tasks that misbehave or change, on virtual time."""

from __future__ import annotations

import asyncio
import gc
import runpy
import sys
import time
from contextlib import suppress
from functools import wraps
from itertools import pairwise
from math import inf
from types import ModuleType

import pytest

import huton
from huton._runtime.runs.store import RunStore
from huton.tasks import TaskError, TaskFailed, Tasks, UnknownRun
from huton.tasks._calls import loops
from huton.tasks._calls.connection import Connection
from huton.tasks._calls.runtimes import ASYNCIO
from huton.tasks._calls.supervisor import ABANDONED_THREADS_MIN
from tests.tasks.simulated import simulated, start_worker


@pytest.mark.slow
@simulated
def test_the_tries_of_a_run_never_overlap_even_in_two_workers(tasks):
    times = []

    @tasks.task(timeout=1, backoff=0, lease=2)
    def slow():
        times.append(time.monotonic())
        time.sleep(5)

    start_worker(tasks)
    start_worker(tasks)

    with pytest.raises(TaskFailed, match="TaskTimeout"):
        slow.enqueue().result()
    assert [5 <= later - earlier < 8 for earlier, later in pairwise(times)] == [True, True]


@pytest.mark.slow
@simulated
def test_a_retry_after_a_cancellation_waits_for_the_running_function(tasks):
    times = []

    @tasks.task
    def slow():
        times.append(time.monotonic())
        time.sleep(5)

    start_worker(tasks, concurrency=2)
    run = slow.enqueue()
    time.sleep(1)

    assert (run.cancel(), run.retry(), run.result()) == (True, True, None)
    assert 5 <= times[1] - times[0] < 8


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "thread of an async workflow", "async"])
@pytest.mark.parametrize("lease", [1, 30])  # With the short one, the worker notices the cancellation during the step.
@simulated
def test_a_step_that_succeeds_during_a_cancellation_is_not_repeated(tasks, kind, lease):
    calls = []

    def pay():
        calls.append(time.sleep(2))
        return len(calls)

    async def apay():
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(2)
        calls.append(None)
        return len(calls)

    async def flow(context):
        return await context.step("pay", apay if kind == "async" else pay)

    function = (lambda context: context.step("pay", pay)) if kind == "plain" else flow
    run = tasks.workflow(function, lease=lease).enqueue()
    start_worker(tasks, concurrency=2)
    time.sleep(0.5)

    assert (run.cancel(), run.retry(), run.result(), len(calls)) == (True, True, 1, 1)


@simulated
def test_a_step_is_saved_if_its_try_is_cancelled_during_the_save(tasks, monkeypatch):
    calls, transact = [], Connection.transact

    async def delayed(connection, runtime, *args, **kwargs):
        if runtime is ASYNCIO and len(calls) == 1:
            await asyncio.sleep(20)
        return await transact(connection, runtime, *args, **kwargs)

    @tasks.workflow(lease=1)
    async def flow(context):
        await context.step("pay", calls.append, None)

    monkeypatch.setattr(Connection, "transact", delayed)
    run = flow.enqueue()
    start_worker(tasks)
    time.sleep(0.5)

    assert (run.cancel(), run.retry(), run.result(), len(calls)) == (True, True, None, 1)


@pytest.mark.slow
@simulated
def test_a_worker_with_too_many_hung_threads_raises(tasks):
    hang = tasks.task(lambda: time.sleep(400), timeout=0.01, tries=1)
    for _ in range(ABANDONED_THREADS_MIN + 1):
        hang.enqueue()

    with pytest.raises(TaskError, match="needs a new process"):
        tasks.work()


@pytest.mark.parametrize("own_loop", [False, True])
@simulated
def test_an_async_task_that_blocks_costs_others_no_try(tasks, own_loop):
    @tasks.task(own_loop=own_loop, lease=1)
    async def block():
        await asyncio.sleep(0.1)
        time.sleep(8)  # noqa: ASYNC251  # the mistake under test

    @tasks.task(timeout=2, tries=1, lease=1)
    async def neighbor():
        began = time.monotonic()
        await asyncio.sleep(1)
        return round(time.monotonic() - began)

    runs = [block.enqueue(), neighbor.enqueue()]
    start_worker(tasks, concurrency=2)

    assert [run.result() for run in runs] == [None, 1 if own_loop else 8]
    assert [run.info().errors for run in runs] == [[], []]


@simulated
def test_the_threads_of_a_task_are_bounded_and_delay_no_other_task(tasks, monkeypatch):
    monkeypatch.setattr(loops, "THREADS_MAX", 2)
    executor = loops.AttemptExecutor()  # A simulated loop has no default executor.

    @tasks.task
    async def nap(count):
        began, loop = time.monotonic(), asyncio.get_running_loop()
        await asyncio.gather(*[loop.run_in_executor(executor, time.sleep, 1) for _ in range(count)])
        return round(time.monotonic() - began)

    runs = [nap.enqueue(5), nap.enqueue(2)]
    start_worker(tasks, concurrency=2)

    assert [run.result() for run in runs] == [3, 1]


@simulated
def test_a_thread_that_outlives_the_block_of_use_opens_no_other_node(tasks):
    opened = []
    other = Tasks(lambda: opened.append(None) or tasks.node)
    slow = other.task(lambda: time.sleep(3), timeout=1, tries=1)

    with other.use(tasks.node):
        slow.enqueue()
        other.work(burst=True)
    assert tasks.node.bucket("tasks").scan("busy/")
    time.sleep(3)

    assert (opened, list(tasks.node.bucket("tasks").scan("busy/"))) == ([], [])


@simulated
def test_waiting_for_a_run_that_no_worker_can_take_raises(tasks):
    inner = tasks.task(lambda: 1, name="inner")
    outer = tasks.task(lambda: inner.enqueue().result(), name="outer")
    start_worker(tasks)

    with pytest.raises(TaskFailed, match=r"context\.start and context\.result"):
        outer.enqueue().result()
    start_worker(tasks)
    assert outer.enqueue().result() == 1


@pytest.mark.slow
@simulated
def test_a_task_that_has_stopped_waiting_causes_no_false_deadlock(tasks):
    inner = tasks.task(lambda: 1, name="inner", priority=-1)

    @tasks.task
    async def impatient():
        with suppress(TimeoutError):
            await asyncio.wait_for((await inner.aenqueue()).aresult(), 7)
        await asyncio.sleep(20)

    impatient.enqueue()
    run = tasks.task(lambda: inner.enqueue().result(), name="patient").enqueue()
    start_worker(tasks, concurrency=2)

    assert run.result() == 1


def test_a_decorated_task_of_a_script_belongs_to_that_script(tmp_path):
    (script := tmp_path / "jobs.py").write_text("add = tasks.task(wrap(lambda: 1))")

    def wrap(function):
        return wraps(function)(lambda: function())

    names = runpy.run_path(str(script), {"tasks": Tasks("unused"), "wrap": wrap}, run_name="__main__")

    assert names["add"]._origin == "jobs"


@simulated
def test_a_worker_leaves_a_new_queue_to_newer_workers(tasks):
    start_worker(declare("carts")[0])
    time.sleep(1)
    run = declare("carts", queue="gpu")[1].enqueue()
    time.sleep(20)

    assert (run.info().status, run.info().queue) == ("ready", "gpu")


def declare(module, **options):
    """Return a new application with a function ``purge`` that is defined in *module*."""

    def purge():
        return module

    purge.__module__, tasks = module, Tasks("unused")
    return tasks, tasks.task(purge, **options)


@simulated
def test_a_run_executes_no_namesake_unless_the_function_has_moved(tasks):
    run = declare("carts")[1].enqueue()
    declare("drafts")[0].work(burst=True)
    assert run.info().status == "ready"

    time.sleep(2)
    declare("shop.baskets", name="purge")[0].work(burst=True)
    assert run.result(0) == "shop.baskets"


@simulated
def test_a_run_follows_a_function_that_has_left_a_module_of_its_application(tasks):
    (_, old), (application, _) = declare("carts"), declare("baskets")
    run, module = old.enqueue(), ModuleType("carts")
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "carts", module)
        module.tasks, module.purge = application, old
        application.work(burst=True)
        assert run.info().status == "ready"

        del module.purge
        time.sleep(2)
        application.work(burst=True)
    assert run.result(0) == "baskets"


@simulated
def test_a_run_follows_its_task_to_another_queue(tasks):
    old = declare("carts")[1]
    runs = [old.enqueue(), old.using(delay=20).enqueue()]
    time.sleep(1)
    start_worker(declare("carts", queue="cleanup")[0])

    assert [run.result(timeout=40) for run in runs] == ["carts"] * 2


@simulated
def test_a_purge_fails_the_runs_which_can_then_be_retried(tasks):
    flow = tasks.workflow(lambda context: context.sleep("pause", 3))
    sleeping = flow.enqueue()
    tasks.work(burst=True)
    ready = flow.enqueue()

    tasks.node.queue("tasks/default").purge()

    assert [(run.info().status, run.retry()) for run in (sleeping, ready)] == [("failed", True)] * 2
    start_worker(tasks)
    assert [run.result(timeout=10) for run in (sleeping, ready)] == [None, None]


@simulated
def test_only_a_finished_run_can_be_deleted(tasks):
    run = tasks.workflow(lambda context: context.step("a", int)).enqueue()
    assert not run.delete()
    tasks.work(burst=True)

    assert [run.delete(), run.delete()] == [True, False]
    assert tasks.node.bucket("tasks").count() == 0
    with pytest.raises(UnknownRun):
        run.info()


@pytest.mark.parametrize("overlap", [False, True])
@simulated
def test_a_slow_schedule_skips_slots_or_warns(tasks, overlap, caplog):
    tasks.task(lambda: time.sleep(3), every=1, overlap=overlap)
    start_worker(tasks)
    time.sleep(15)

    backlog = tasks.node.queue("tasks/default").counts().ready
    assert backlog > 5 if overlap else backlog <= 1
    assert ("overlap=False" in caplog.text) == overlap


def test_overlap_needs_a_schedule():
    with pytest.raises(huton.InvalidRequest, match="needs a schedule"):
        Tasks("unused").task(print, overlap=False)


@pytest.mark.slow
def test_the_shared_loop_ends_with_its_simulated_process(caplog):
    @simulated
    def program(tasks):
        tasks.task(asyncio.sleep).enqueue(0)
        tasks.work(burst=True)

    program()
    gc.collect()

    assert "Task was destroyed" not in caplog.text


def deploy(queue, slots, *, keeps=None, **options):
    """Return an application whose schedule is in *queue*, and appends the number of each of its slots to *slots*."""
    tasks = Tasks("unused")
    tasks.task(lambda: slots.append(int(time.time() // 10)), name="tick", queue=queue, every=10, **options)
    if keeps is not None:
        tasks.task(print, queue=keeps)
    return tasks


def sleep_past_slot():
    """Sleep until 2 s after the next slot, and return its number."""
    time.sleep(12 - time.time() % 10)
    return int(time.time() // 10)


def leave_job(tasks, queue, key=None):
    """Let the next slot get its job in *queue*, as a worker of version 0.4 does that has no time to take it."""
    with tasks.node.queue(f"tasks/{queue}").periodic("tick", b"@tick", every=10, key=key):
        return sleep_past_slot()


@pytest.mark.slow
@simulated
def test_a_schedule_catches_up_once_after_each_change_of_its_queue(tasks):
    slots, expected = [], []
    deploy("a", slots).work(burst=True)
    for queue in "bca":
        expected.append(sleep_past_slot())
        deploy(queue, slots).work(burst=True)
        assert slots == expected
        deploy("b", slots).work(burst=True)
        assert slots == expected


@pytest.mark.parametrize(("keeps", "key"), [(None, None), ("a", "tick")])
@simulated
def test_the_job_of_a_slot_follows_its_schedule_to_another_queue(tasks, keeps, key):
    slots = []
    slot = leave_job(tasks, "a", key)

    deploy("b", slots, keeps=keeps, overlap=key is None).work(queues=["b"], burst=True)

    assert (slots, tasks.node.queue("tasks/a").counts().ready) == ([slot], 0)


@pytest.mark.slow
@pytest.mark.parametrize("overlap", [False, True])
@simulated
def test_each_slot_runs_once_while_workers_of_two_queues_overlap(tasks, overlap):
    slots, first = [], sleep_past_slot() + 1
    start_worker(deploy("a", slots, overlap=overlap))
    sleep_past_slot()
    start_worker(deploy("b", slots, overlap=overlap))
    time.sleep(20)

    assert slots == [first, first + 1, first + 2]


@pytest.mark.slow
@simulated
def test_a_backlog_in_the_former_queue_runs_only_the_slots_that_the_new_one_lacks(tasks):
    slots, old = [], tasks.node.queue("tasks/a")
    with old.periodic("tick", b"@tick", every=10):
        first = sleep_past_slot()
        held = old.take(timeout=0)  # The queue seems to be served.
        start_worker(deploy("b", slots))
        time.sleep(20)
        assert (slots, old.counts().ready) == ([first + 1, first + 2], 2)
        held.release()
    deploy("a", slots).work(burst=True)
    time.sleep(1)

    assert len(slots) == 3


@simulated
def test_a_batch_reads_its_own_writes_and_keeps_their_ttls(tasks):
    bucket = tasks.node.bucket("tasks")
    bucket.set_many({"a/1": b"old", "a/2": b"old"})

    def change(transaction):
        store = RunStore(transaction, "tasks", 0)
        with store.batch(["a/1", "a/2"]):
            store.bucket.set("a/1", b"new", ttl=50)
            store.bucket.delete("a/2")
            assert store.get("a/2", "a/1") == [None, b"new"]
            store.bucket.set("a/3", b"new")
            assert [entry.key for entry in store.bucket.scan("a/")] == [b"a/1", b"a/3"]
            store.bucket.set("a/4", b"new")
            store.bucket.expire(b"a/4", 70)
            store.bucket.set("a/5", b"last")

    tasks.node.transact(change)

    assert [(entry.key, entry.ttl) for entry in bucket.scan("a/")] == [
        (key, pytest.approx(ttl, abs=1)) for key, ttl in [(b"a/1", 50), (b"a/3", inf), (b"a/4", 70), (b"a/5", inf)]
    ]
