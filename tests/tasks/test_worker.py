"""``Tasks.work`` and ``Tasks.awork`` behave alike on threads, asyncio and trio."""

from __future__ import annotations

import asyncio
import threading
from functools import partial

import pytest
import trio

import huton
from huton._runtime.runs.records import busy_key
from huton.tasks import Tasks
from tests.support.waiting import DEADLINE_S, asleep_at_least, sleep_at_least, wait_until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

RUNTIMES = ("threads", "asyncio", "trio")


@pytest.fixture
def tasks(tmp_path):
    with huton.sync.open(tmp_path / "data", shared=False, bind="127.0.0.1:0", request_timeout=DEADLINE_S) as node:
        yield Tasks(node)


def work(runtime, tasks, **options):
    if runtime == "threads":
        tasks.work(**options)
    elif runtime == "asyncio":
        asyncio.run(tasks.awork(**options))
    else:
        trio.run(partial(tasks.awork, **options))


@pytest.mark.parametrize("runtime", RUNTIMES)
def test_a_burst_includes_what_it_enqueues_in_another_queue(tasks, runtime):
    second = tasks.task(lambda: 2, name="second", queue="other")

    @tasks.task
    def first():
        sleep_at_least(0.2)  # The other queue's burst ends meanwhile.
        second.enqueue()

    first.enqueue()
    work(runtime, tasks, burst=True)

    assert [run.status for run in tasks.runs()] == ["successful"] * 2


@pytest.mark.parametrize("runtime", RUNTIMES)
def test_an_invalid_argument_raises_a_plain_error(tasks, runtime):
    for options in ({"concurrency": 0}, {"stop": True}, {"grace": -1}):
        with pytest.raises(huton.InvalidRequest, match=next(iter(options))):
            work(runtime, tasks, queues=["a", "b"], **options)


@pytest.mark.parametrize("runtime", RUNTIMES)
def test_a_run_that_outlasts_the_grace_period_is_ready_with_all_its_tries(tasks, runtime):
    stop = {"threads": threading, "asyncio": asyncio, "trio": trio}[runtime].Event()
    may_return = threading.Event()

    @tasks.task(tries=1, lease=DEADLINE_S)
    async def hang():
        stop.set()
        while not may_return.is_set():
            await asleep_at_least(0.02)

    run = hang.enqueue()
    work(runtime, tasks, stop=stop, grace=0)
    status = run.info().status
    may_return.set()
    wait_until(lambda: tasks.node.bucket(tasks.bucket).get(busy_key(run.id)) is None)
    work(runtime, tasks, burst=True)

    assert (status, run.info().status, run.info().errors) == ("ready", "successful", [])


@pytest.mark.parametrize("library", [asyncio, trio])
def test_cancelling_the_worker_releases_its_runs(tasks, library):
    cancel = []

    @tasks.task(tries=1, lease=DEADLINE_S)
    async def hang():
        cancel[0]()
        await library.Event().wait()

    async def main():
        if library is trio:
            with trio.CancelScope() as scope:
                cancel.append(scope.cancel)
                await tasks.awork(grace=DEADLINE_S)
        else:
            cancel.append((worker := asyncio.create_task(tasks.awork(grace=DEADLINE_S))).cancel)
            await asyncio.wait([worker])

    run = hang.enqueue()
    library.run(main if library is trio else main())

    assert run.info().status == "ready"
    wait_until(lambda: tasks.node.queue("tasks/default").counts().ready == 1)


def test_a_remote_client_in_the_process_of_its_node_purges_runs(tasks):
    run = tasks.task(lambda: None).enqueue()

    with huton.sync.connect(tasks.node.address, request_timeout=DEADLINE_S) as client:
        assert client.queue("tasks/default").purge() == 1

    assert run.info().status == "failed"
