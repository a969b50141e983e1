"""Tasks work with a program's own node and event loop."""

from __future__ import annotations

import asyncio
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from functools import partial

import pytest
import trio

import huton
import huton.aio
from huton.tasks import TaskFailed, Tasks
from tests.support.waiting import DEADLINE_S, sleep_at_least, until

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.anyio]


@pytest.mark.parametrize("shared", [False, True])
async def test_tasks_use_a_trio_node(tmp_path, caplog, shared):
    async with huton.open(tmp_path, shared=shared, request_timeout=DEADLINE_S) as node:
        tasks, began = Tasks(node), trio.Event()
        read = tasks.task(lambda: tasks.node.bucket("counts").get("n"), name="read", limit=1, lease=DEADLINE_S)

        @tasks.task(lease=DEADLINE_S)
        async def hang():
            began.set()
            await trio.sleep_forever()

        @tasks.workflow(lease=DEADLINE_S)
        async def flow(context):
            await context.transact("count", lambda it: it.bucket("counts").increment("n"))
            await context.step("count again", node.bucket("counts").increment, "n", await context.event("by"))
            await hang.aenqueue()
            return await context.result(await context.start("read", read))

        blocking = tasks.workflow(await_nothing(read.enqueue), name="blocking", lease=DEADLINE_S)
        async with node.transaction() as transaction:
            run = await flow.using(key="k", transaction=transaction).aenqueue()
        stopped = await blocking.aenqueue()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(tasks.awork, concurrency=3))
            await run.asend("by", 2)
            assert await run.aresult() == b"3"
            assert await trio.to_thread.run_sync(lambda: read.enqueue().result()) == b"3"
            with pytest.raises(huton.WrongThread, match="aenqueue"):
                read.enqueue()
            await began.wait()
            await until(lambda: "is postponed" in caplog.text)
            nursery.cancel_scope.cancel()

        assert "ReplayMismatch" in (await stopped.ainfo()).errors[-1]
        assert "hang" in [each.task for each in await tasks.aruns("ready")]
        assert "lost" not in caplog.text
    with pytest.raises(huton.Closed):
        await read.aenqueue()


def await_nothing(function):
    async def flow(_context):
        function()

    return flow


@pytest.mark.parametrize("how", ["function", "use", "connect"])
async def test_a_trio_node_can_be_given_later(tmp_path, how):
    tasks = Tasks(lambda: node)
    add = tasks.task(lambda a, b: a + b, name="add", lease=DEADLINE_S)
    async with (
        huton.open(tmp_path, shared=False, bind="127.0.0.1:0", request_timeout=DEADLINE_S) as node,
        huton.connect(str(node.address), request_timeout=DEADLINE_S) as client,
    ):
        with nullcontext() if how == "function" else tasks.use(client if how == "connect" else node):
            run = await add.aenqueue(1, 2)
            await tasks.awork(burst=True)

            assert await run.aresult() == 3


async def test_a_trio_node_of_another_event_loop_is_refused(tmp_path):
    async with huton.open(tmp_path, shared=False) as node:
        with ThreadPoolExecutor() as pool, pytest.raises(huton.WrongThread, match="another event loop"):
            pool.submit(Tasks, node).result()


def test_a_thread_keeps_its_slot_under_awork_and_the_program_keeps_its_executor(tmp_path):
    release, writers = threading.Event(), []

    def thread_name():
        return threading.current_thread().name

    async def main():
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(thread_name_prefix="own"))
        original = loop.run_in_executor
        async with huton.aio.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as node:
            tasks, stop = Tasks(node), asyncio.Event()

            @tasks.task(limit=1, timeout=0.2, tries=1, lease=DEADLINE_S)
            async def write():
                await asyncio.to_thread(lambda: writers.append(release.is_set()) or release.wait(DEADLINE_S))

            earlier = asyncio.create_task(tasks.awork(queues=["other"], stop=(stop_earlier := asyncio.Event())))
            worker = asyncio.create_task(tasks.awork(concurrency=2, stop=stop))
            assert (await asyncio.to_thread(thread_name)).startswith("own")
            stop_earlier.set()
            await earlier
            first, second = await write.aenqueue_many([(), ()])
            with pytest.raises(TaskFailed, match="time limit"):
                await first.aresult()
            await asyncio.to_thread(sleep_at_least, 0.5)
            release.set()
            with suppress(TaskFailed):  # A stall can exceed the time limit.
                await second.aresult()
            stop.set()
            await worker
        assert loop.run_in_executor == original

    asyncio.run(main())

    assert writers.count(False) <= 1


@pytest.mark.parametrize("how", ["cancel", "stop"])
def test_a_worker_that_releases_its_jobs_reports_no_lost_lease(tmp_path, caplog, how):
    async def main():
        async with huton.aio.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as node:
            queue, began, stop = node.queue("mail", lease=DEADLINE_S), asyncio.Event(), asyncio.Event()

            async def handle(_job):
                began.set()
                await asyncio.Event().wait()

            await queue.put(b"")
            worker = asyncio.create_task(queue.work(handle, stop=stop, grace=0))
            await began.wait()
            worker.cancel() if how == "cancel" else stop.set()
            await asyncio.wait([worker])

    asyncio.run(main())

    warnings = [each.message for each in caplog.records if each.levelno >= logging.WARNING and "job" in each.message]
    assert ["outlasted the worker's grace period" in each for each in warnings] == [True] * (how == "stop")
