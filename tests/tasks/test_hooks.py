"""The hooks of a ``Tasks`` object, on virtual time."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import suppress
from contextvars import ContextVar

import pytest
import trio

import huton
from huton.core.kv.queues.state import LEASE_EXPIRED
from huton.tasks import Fail, TaskFailed, Tasks
from huton.tasks._calls.runtimes import current_runtime
from tests.tasks.simulated import WORKERS, simulated, start_async, start_worker, start_worker_on

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("worker", WORKERS)
@simulated
def test_async_hooks_of_a_worker_run_in_the_loop_of_its_tasks(tasks, worker):
    events = []

    def note(label):
        async def function():
            await current_runtime().sleep(0.1)
            events.append((label, threading.current_thread()))

        return function

    tasks.on_start(note("start"))
    tasks.on_stop(note("stop"))
    tasks.on_stop(lambda: 1 / 0)
    tasks.task(note("task")).enqueue()
    if worker == "threads":
        tasks.work(burst=True)
    else:
        start_worker_on(tasks, worker, burst=True)
        time.sleep(2)

    assert events == [(label, events[0][1]) for label in ("start", "task", "stop")]


@pytest.mark.parametrize("worker", ["asyncio", "trio"])
@simulated
def test_a_cancelled_worker_calls_its_hooks(tasks, worker):
    stops = []

    @tasks.on_stop
    async def stop():
        stops.append(await current_runtime().sleep(0.1))

    async def main():
        if worker == "trio":
            with trio.move_on_after(1):
                await tasks.awork()
        else:
            with suppress(TimeoutError):
                await asyncio.wait_for(tasks.awork(), 1)

    start_async(main, worker)
    time.sleep(3)

    assert len(stops) == 1


@simulated
def test_a_worker_whose_hook_fails_at_the_start_takes_no_job(tasks):
    tasks.on_start(lambda: 1 / 0)
    run = tasks.task(lambda: None).enqueue()

    with pytest.raises(ZeroDivisionError):
        tasks.work(burst=True)
    assert run.info().attempt == 0


@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize("is_async", [False, True])
@simulated
def test_a_hook_surrounds_each_try_of_a_task(tasks, worker, is_async):
    events, attempt = [], ContextVar("attempt")

    @tasks.around
    def outer(run):
        attempt.set(run.attempt)
        try:
            yield
        except BaseException as error:  # This does not make the try succeed.
            events.append(type(error).__name__)
        else:
            events.append("ok")

    @tasks.around
    async def inner(_run):
        events.append("async")
        yield

    def plain():
        return 1 // (attempt.get() - 1)

    async def awaited():
        return plain()

    start_worker_on(tasks, worker)

    assert tasks.task(awaited if is_async else plain, backoff=0).enqueue().result() == 1
    assert [each for each in events if each != "async"] == ["ZeroDivisionError", "ok"]
    assert events.count("async") == 2 * is_async


@pytest.mark.parametrize("waits", [False, True])
@simulated
def test_the_error_of_a_hook_fails_the_try(tasks, waits):
    @tasks.around
    def refuse(_run):
        yield
        raise Fail("refused")

    run = tasks.workflow(lambda context: waits and context.event("never")).enqueue()
    tasks.work(burst=True)

    with pytest.raises(TaskFailed, match="refused"):
        run.result(timeout=0)


@simulated
def test_headers_reach_children_and_each_enqueue_calls_the_hook_once(tasks):
    names, tenant = [], ContextVar("tenant", default=None)

    @tasks.on_enqueue
    def add(task, headers):
        names.append(task)
        if tenant.get():
            headers["tenant"] = tenant.get()

    leaf = tasks.task(lambda: dict(tasks.current().headers), name="leaf")

    @tasks.workflow
    def flow(context):
        return [leaf.enqueue().id, context.result(context.start("child", leaf))]

    start_worker(tasks)
    tenant.set("acme")
    run_id, headers = flow.enqueue().result()

    assert headers == leaf.run(run_id).result() == {"tenant": "acme"}
    assert names == ["flow", "leaf", "leaf"]
    for tenant_id in (7, "x" * 20_000):
        tenant.set(tenant_id)
        with pytest.raises(huton.InvalidRequest, match="header"):
            leaf.enqueue()


@simulated
def test_the_hook_of_a_failure_has_the_headers_of_the_run(tasks):
    seen = []
    tasks.on_enqueue(lambda _, headers: headers.update(tenant="acme"))
    tasks.on_failure(lambda _: seen.append(dict(tasks.current().headers)))

    tasks.task(lambda: 1 / 0, name="divide", tries=1).enqueue()
    tasks.work(burst=True)

    assert seen == [{"tenant": "acme"}]


@pytest.mark.parametrize(("losses", "status"), [(1, "successful"), (2, "failed")])
@simulated
def test_a_run_keeps_its_last_try_once_if_its_worker_is_lost_before_the_start(tasks, losses, status):
    run = tasks.task(lambda: None, name="once", tries=1).enqueue()

    for _ in range(losses):
        tasks.node.queue("tasks/default").take(timeout=0).fail(LEASE_EXPIRED)
        tasks.pause()
        tasks.work(burst=True)
        tasks.resume()
    tasks.work(burst=True)

    assert run.info().status == status


@simulated
def test_only_the_final_failure_of_a_run_reaches_the_hook(tasks):
    failures = []

    @tasks.on_failure
    def alert(run):
        failures.append((run.id, run.task, run.error_type))
        raise Fail("the hook's own failure reaches no hook")

    run = tasks.task(lambda: 1 / 0, name="divide", queue="math", backoff=0).enqueue()
    tasks.task(lambda: None, name="fine", queue="math").enqueue()
    tasks.work(burst=True)
    run.retry()
    tasks.work(burst=True)

    assert failures == [(run.id, "divide", "builtins.ZeroDivisionError")] * 2


def test_a_lost_worker_reaches_the_hook():
    tasks, failures = Tasks("unused"), []
    tasks.on_failure(lambda run: failures.append(run.error_type))
    slow = tasks.task(lambda: time.sleep(100), name="slow", tries=1, lease=1)

    with huton.testing.open_cluster(nodes=1) as cluster:
        cluster.start_main(slow.enqueue).wait()
        cluster.start_main(tasks.work)
        cluster.sleep(1)
        cluster.kill("n1", back_after=0.1)
        cluster.sleep(20)

    assert failures == ["huton.tasks.errors.WorkerLost"]


@pytest.mark.parametrize(
    ("kind", "hook"),
    [
        ("around", lambda _: None),
        ("on_start", lambda _: None),
        ("on_stop", 3),
        ("on_enqueue", asyncio.sleep),
        ("on_failure", lambda: None),
    ],
)
def test_an_unsuitable_hook_is_refused(kind, hook):
    with pytest.raises(huton.InvalidRequest, match=kind):
        getattr(Tasks("unused"), kind)(hook)
