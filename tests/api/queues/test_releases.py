"""A job that is released again and again backs off, and is logged."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from itertools import pairwise

import pytest
import trio

from huton.testing import SyncCluster


def with_release(node, deliveries):
    for _ in range(7):
        job = node.queue("q").take()
        deliveries.append((time.monotonic(), job.attempt))
        job.release()


async def with_timeout_around_the_block(node, deliveries):
    for _ in range(7):
        job = await node.queue("q").take()
        deliveries.append((time.monotonic(), job.attempt))
        with suppress(TimeoutError):
            async with asyncio.timeout(0.01), job:
                await asyncio.sleep(60)


async def with_cancelled_workers(node, deliveries):
    async def handle(job):
        deliveries.append((time.monotonic(), job.attempt))
        scope.cancel()
        await trio.sleep_forever()

    for _ in range(7):
        with trio.CancelScope() as scope:
            await node.queue("q").work(handle)


@pytest.mark.parametrize(
    ("program", "options"),
    [
        (with_release, {}),
        (with_timeout_around_the_block, {"loop": "asyncio"}),
        (with_cancelled_workers, {"loop": "trio"}),
    ],
)
def test_repeated_releases_back_off_without_using_a_try(huton_cluster: SyncCluster, caplog, program, options):
    id, deliveries = huton_cluster.queue("q", tries=1).put(b""), []
    huton_cluster.start(program, deliveries, on="n1", **options)
    huton_cluster.finished()

    assert [round(later[0] - earlier[0]) for earlier, later in pairwise(deliveries)] == [0, 0, 0, 1, 2, 4]
    assert {attempt for _, attempt in deliveries} == {1}
    assert huton_cluster.queue("q").get(id).state == "delayed"
    assert f"job {id} of the queue 'q' was released 7 times in a row, and will run again in 8 s" in caplog.text


def test_only_the_releases_of_one_job_in_a_row_count(huton_cluster: SyncCluster):
    def program(node):
        queue = node.queue("q", backoff=0)
        queue.put_many([b"", b""])
        for _ in range(2):
            for _ in range(3):
                for job in [queue.take(), queue.take()]:
                    job.release()
                assert queue.counts().ready == 2
            for job in [queue.take(), queue.take()]:
                job.retry()

    huton_cluster.start(program, on="n1")
    huton_cluster.finished()
