"""The methods of ``Queue`` that read and change many jobs, and puts on a full disk. See also ``test_queues.py``."""

from __future__ import annotations

import pytest
from trio.testing import assert_checkpoints

import huton
from huton import InvalidRequest, StorageFull
from huton._runtime.backend.blocking import on_discard
from huton.core.kv.commands import TransactionCommand, decode_result, encode_command
from huton.core.kv.queries import DeadJobsQuery, QueuesQuery
from huton.core.kv.queues.commands import PutJobs, SettleJobs, Settlement, TakeJobs
from huton.core.kv.queues.fields import BATCH_JOBS_MAX
from tests.runtime.backend.fake_cluster import on_fake_cluster, settle


async def add_dead_jobs(cluster, count):
    ids = await cluster.node().queue("q").put_many([b""] * count)
    while jobs := decode_result(await cluster.apply(encode_command(TakeJobs(b"q", BATCH_JOBS_MAX)))).jobs:
        await cluster.apply(encode_command(SettleJobs(b"q", tuple(Settlement(j.id, j.fence, "fail") for j in jobs))))
    return ids


@on_fake_cluster
async def test_dead_jobs_are_listed_across_pages(cluster, monkeypatch):
    monkeypatch.setattr("huton._api.queues.queue.BATCH_JOBS_MAX", 3)
    node, ids = cluster.node(), await add_dead_jobs(cluster, 8)
    queue = node.queue("q")
    for after in (0, 2, 8):
        for limit in (1, 3, 4, 7, 8, 9):
            assert [job.id for job in await queue.dead(after=after, limit=limit)] == ids[after : after + limit]
    assert {query.limit for query in node.sent(DeadJobsQuery)} == {1, 2, 3}
    for arguments in ({"limit": 0}, {"after": -1}):
        with pytest.raises(InvalidRequest):
            await queue.dead(**arguments)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["revive_all", "purge"])
@on_fake_cluster
async def test_all_dead_jobs_are_changed_across_batches(cluster, method):
    queue, ids = cluster.node().queue("q"), await add_dead_jobs(cluster, BATCH_JOBS_MAX + 1)
    await queue.put(b"")

    assert await (queue.revive_all() if method == "revive_all" else queue.purge(dead_only=True)) == len(ids)
    counts = await queue.counts()
    assert (counts.dead, counts.ready) == (0, 1 + len(ids) * (method == "revive_all"))


@on_fake_cluster
async def test_queues_are_listed_across_pages(cluster, monkeypatch):
    node, evaluate = cluster.node(), QueuesQuery.evaluate

    def two_at_a_time(query, context):
        page, _ = evaluate(query, context)
        return page[:2], len(page) > 2

    monkeypatch.setattr(QueuesQuery, "evaluate", two_at_a_time)
    expected = dict(zip("abcde", range(1, 6), strict=True))
    for name, count in expected.items():
        await node.queue(name).put_many([b""] * count)

    assert {name: counts.ready for name, counts in (await node.queues()).items()} == expected
    assert len(node.sent(QueuesQuery)) == 3


@on_fake_cluster
async def test_only_a_running_job_can_add_jobs_to_a_full_store(cluster):
    node = cluster.node()
    queue = node.queue("q")
    await queue.put_many([b"first", b"second"])
    node.fail(StorageFull, PutJobs, times=5)
    with pytest.raises(StorageFull):
        await queue.put(b"outside")
    async with await queue.take() as job:
        assert (await queue.put(b"child"), await queue.put_many([b"a", b"b"])) == (3, [4, 5])
        await job.ack()
        with pytest.raises(StorageFull):
            await queue.put(b"after the end")
    assert len(node.sent(TransactionCommand)) == 2
    with pytest.raises(StorageFull):
        async with await queue.take() as job:
            await queue.delete(job.id)
            await queue.put(b"after an unnoticed loss")

    assert (await queue.counts()).added == 5


@on_fake_cluster
async def test_a_transaction_adds_jobs_with_the_options_of_a_plain_put(cluster):
    node = cluster.node()
    queue = node.queue("q", codec="json")
    async with node.transaction() as transaction:
        inside = transaction.queue("q", codec="json", tries=7)
        inside.put("default")
        inside.put_many(["default"])
        inside.put("options", delay=5, priority=3, key="k")
        inside.put_many(["options"], delay=5, priority=3)
        inside.put_many([])
        with huton.outside_transaction():
            assert (inside.name, (await queue.counts()).added) == ("q", 0)

    jobs = [await queue.get(id) for id in (1, 2, 3, 4)]
    assert [(job.value, job.state, job.priority, job.key, job.tries) for job in jobs] == [
        *[("default", "ready", 0, None, 7)] * 2,
        ("options", "delayed", 3, "k", 7),
        ("options", "delayed", 3, None, 7),
    ]


@on_fake_cluster
async def test_a_put_of_no_jobs_is_only_a_checkpoint(cluster):
    node = cluster.node()
    with assert_checkpoints():
        assert await node.queue("q").put_many([]) == []

    assert node.sent() == []


@on_fake_cluster
async def test_a_job_that_does_not_reach_its_caller_in_another_thread_is_released(cluster):
    queue, undo = cluster.node().queue("q"), []
    await queue.put(b"")
    on_discard.set(undo.append)
    job = await queue.take()
    undo.pop()()
    await settle()

    assert (await queue.get(job.id)).state == "ready"
