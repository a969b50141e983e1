"""What ``take`` returns and raises after each delay and error of its requests, and what it costs."""

from __future__ import annotations

from math import inf

import pytest
import trio

import huton
from huton import Closed, LeaseLost, NoLeader, NotUpgraded, PermissionDenied
from huton._api.queues.consumer import IDLE_CHECK_NS
from huton._runtime.backend.blocking import GRACE_S
from huton.core.kv.commands import Set, encode_command
from huton.core.kv.queries import ReadyAtQuery
from huton.core.kv.queues.commands import QueueCommand, SettleJobs, TakeJobs, TakeJobsApart
from huton.core.kv.queues.fields import FAIR_TRIES_SINCE, QUEUES_SINCE
from tests.runtime.backend.fake_cluster import TRANSIENT, S, about, bug, on_fake_cluster, settle, takes

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seconds", [0, 0.5, 25])
@on_fake_cluster
async def test_an_empty_queue_costs_no_write_and_its_consumer_ends_when_it_is_unused(cluster, seconds):
    node = cluster.node()
    with takes(seconds):
        assert await node.queue("q").take(timeout=seconds) is None
    await settle()
    assert (node.sent(QueueCommand), len(cluster.store.watchers)) == ([], 0)
    assert node.backend.tasks, "the next take needs no new tasks"
    await trio.sleep(IDLE_CHECK_NS / S)

    assert (node.backend.tasks, node.backend.held_leases.consumers) == ([], {})


@on_fake_cluster
async def test_waiting_processes_get_the_jobs_in_turn_with_one_take_each(cluster):
    nodes, takers = [cluster.node() for _ in range(3)], []

    async def consume(node):
        async for job in node.queue("q").jobs():
            takers.append(node)
            await job.ack()

    for node in nodes:
        cluster.start(consume, node)
        cluster.start(consume, node)
        await settle()
    for count in range(1, 7):
        await cluster.node().queue("q").put(b"")
        await settle()
        assert len(takers) == count

    assert takers == nodes * 2
    assert [len(node.sent(QueueCommand)) for node in nodes] == [4] * 3, "a take and an acknowledgement for each job"


@on_fake_cluster
async def test_a_process_whose_take_was_too_slow_gets_the_next_job(cluster):
    slow, other = cluster.node(), cluster.node()
    queue, calls = other.queue("q"), []
    slow.delay(1, TakeJobs)
    calls.append(cluster.start(slow.queue("q").take))
    await settle()
    await queue.put(b"")
    await (await queue.take(timeout=0)).ack()
    calls.append(cluster.start(queue.take))
    await trio.sleep(2)
    await queue.put(b"")
    await settle()

    assert [call.outcome is not None for call in calls] == [True, False]


@pytest.mark.parametrize("error", TRANSIENT)
@on_fake_cluster
async def test_take_outlasts_transient_errors(cluster, error, monkeypatch):
    node = cluster.node()
    id = await node.queue("q").put(b"")
    errors, new_waiter = [error(""), error("")], node.backend.new_job_waiter

    def fail_to_wait(name):
        if errors:
            raise errors.pop()
        return new_waiter(name)

    monkeypatch.setattr(node.backend, "new_job_waiter", fail_to_wait)
    node.fail(error, TakeJobs, times=3)
    with takes(0.5):
        assert (await node.queue("q").take()).id == id


@pytest.mark.parametrize("step", ["wait", "take"])
@pytest.mark.parametrize("error", [PermissionDenied, trio.ClosedResourceError, ZeroDivisionError])
@on_fake_cluster
async def test_other_errors_end_the_waits_but_not_the_queue(cluster, step, error, monkeypatch):
    node, is_bug = cluster.node(), error is ZeroDivisionError
    queue, failure = node.queue("q"), bug() if is_bug else error("")
    await queue.put(b"")
    held = await queue.take()

    def fail(_):
        raise failure

    with monkeypatch.context() as patch:
        if step == "wait":
            patch.setattr(node.backend, "new_job_waiter", fail)
        else:
            node.fail(failure, TakeJobs)
        await queue.put(b"")
        with takes(0), pytest.raises(Closed if is_bug else error):
            await queue.take()

    assert cluster.take_logs() == ["ERROR"] * is_bug
    assert await queue.take() is not None
    if is_bug:
        with pytest.raises(LeaseLost):
            held.check()
    else:
        await held.ack()


@on_fake_cluster
async def test_a_reply_of_the_wrong_type_is_an_error(cluster, monkeypatch):
    node = cluster.node()
    await node.queue("q").put(b"")
    monkeypatch.setattr(node.backend, "submit", lambda _: cluster.apply(encode_command(Set(b"b", b"k", b"", None))))

    with pytest.raises(huton.errors.RemoteError):
        await node.queue("q").take()


@pytest.mark.parametrize("is_long_command", [False, True])
@on_fake_cluster
async def test_a_take_without_a_reply_does_not_claim_that_the_queue_is_empty(cluster, is_long_command):
    node = cluster.node()
    queue = node.queue("q", lease=60, tries=1)
    id = await queue.put(b"")
    node.delay(12, TakeJobs, applied=True)
    node.backend.delayed_until = 12 if is_long_command else -inf
    if not is_long_command:
        with takes(1 + GRACE_S), pytest.raises(NoLeader):
            await queue.take(timeout=1)

    assert (await queue.take(timeout=1 if is_long_command else 10)).id == id


@on_fake_cluster
async def test_a_take_that_does_not_wait_still_tries_again_while_jobs_are_ready(cluster, monkeypatch):
    monkeypatch.setattr("huton.core.kv.queues.commands.TAKE_BYTES_MAX", 1)
    queue = cluster.node().queue("q")
    ids = await queue.put_many([b"large"] * 6)
    calls = [cluster.start(queue.take, timeout=0) for _ in ids]

    assert sorted([(await call.result()).id for call in calls]) == ids


@on_fake_cluster
async def test_a_take_does_not_wait_until_the_process_has_nothing_left_to_send(cluster):
    async def acknowledge(jobs):
        for job in jobs:
            cluster.start(job.ack)
            await trio.sleep(0.07)

    node = cluster.node()
    queue = node.queue("q")
    cluster.start(acknowledge, [await queue.take() for _ in await queue.put_many([b""] * 10)])
    node.delay(0.1, QueueCommand, times=inf)
    await settle()
    with takes(0.2 - 0.01):
        assert await queue.take(timeout=0) is None


@on_fake_cluster
async def test_a_take_ends_as_soon_as_it_has_a_job(cluster):
    node = cluster.node()
    await node.queue("q").put(b"")
    node.delay(5, ReadyAtQuery)
    with takes(0):
        assert await node.queue("q").take(timeout=0) is not None


@on_fake_cluster
async def test_a_take_that_is_cancelled_as_its_job_arrives_releases_the_job(cluster):
    node = cluster.node()
    queue, submit = node.queue("q", tries=1), node.backend.submit
    id = await queue.put(b"")

    async def cancel_at_the_reply(command):
        result = await submit(command)
        scope.cancel()
        return result

    node.backend.submit = cancel_at_the_reply
    with trio.CancelScope() as scope:
        await queue.take()
    await settle()

    assert (scope.cancelled_caught, (await queue.get(id)).state) == (True, "ready")


@on_fake_cluster
async def test_separate_renewals_keep_a_lease_while_a_command_is_delayed(cluster):
    node = cluster.node()
    queue = node.queue("q", lease=6)
    await queue.put(b"")
    async with await queue.take():
        node.delay(20, SettleJobs, applied=True)
        node.fail(NoLeader, SettleJobs)
        node.fail(trio.ClosedResourceError, SettleJobs)
        await trio.sleep(25)

    assert node.times(SettleJobs)[:4] == [about(2), about(3), about(4), about(5)]


@on_fake_cluster
async def test_a_consumer_learns_of_an_upgrade(cluster):
    cluster.store.data_version = QUEUES_SINCE - 1
    node = cluster.node()
    for timeout in (0, None):
        with pytest.raises(NotUpgraded):
            await node.queue("q").take(timeout=timeout)
    cluster.store.data_version = FAIR_TRIES_SINCE - 1
    cluster.start(node.queue("q").work, lambda job: None)
    for pause in (1, IDLE_CHECK_NS / S, 1, 1):
        await cluster.node().queue("q").put(b"")
        await trio.sleep(pause)
        cluster.store.data_version = FAIR_TRIES_SINCE

    assert [type(each) for each in node.sent(TakeJobs)] == [TakeJobs] * 5 + [TakeJobsApart] * 3


@on_fake_cluster
async def test_repeated_releases_are_counted_although_the_consumer_was_idle(cluster):
    queue = cluster.node().queue("q")
    await queue.put(b"")
    for _ in range(4):
        await trio.sleep(2 * IDLE_CHECK_NS / S)
        assert cluster.take_logs() == []
        await (await queue.take()).release()

    assert ((await queue.counts()).delayed, cluster.take_logs()) == (1, ["WARNING"])


@pytest.mark.parametrize("how", ["stop", "kill"])
@on_fake_cluster
async def test_a_stopped_node_ends_its_takes_and_jobs(cluster, how):
    node = cluster.node()
    queue = node.queue("q")
    await queue.put(b"")
    job, waiting = await queue.take(), cluster.start(queue.take)
    with node.seen_from("thread"), pytest.raises(huton.WrongThread):
        await queue.take()
    await settle()
    with takes(0):
        await getattr(node, how)()
        with pytest.raises(Closed):
            await waiting.result()

    with pytest.raises(LeaseLost, match="closed"):
        job.check()
    assert (await cluster.node().queue("q").get(job.id)).state == ("ready" if how == "stop" else "leased")
