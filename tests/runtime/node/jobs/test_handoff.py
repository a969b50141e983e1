"""A put and the take of a waiting worker share one log entry."""

from __future__ import annotations

from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
import trio

import huton
from huton._runtime.backend.remote import waiters
from huton._runtime.node.jobs import handoff as job_handoff
from huton._runtime.node.request_waiters import WriteWaiters
from huton.core.kv.commands import encode_command
from huton.core.kv.queues.commands import PutJobs, TakeJobs
from huton.core.kv.queues.state import QUEUE_NAMESPACE
from tests.runtime.node.cluster import local_cluster
from tests.support.waiting import DEADLINE_S, until

PUT = encode_command(PutJobs(b"q", (b"",)))


def on_real_nodes(test):
    return pytest.mark.anyio(pytest.mark.real_time(pytest.mark.slow(test)))


@pytest.fixture
def batches(monkeypatch):
    """The number of writes in each batch that a node submits. Holds and turns never time out."""
    sizes, submit_batch = [], WriteWaiters.submit_batch

    def record(self, now):
        sizes.append(len(self.queued))
        return submit_batch(self, now)

    monkeypatch.setattr(WriteWaiters, "submit_batch", record)
    monkeypatch.setattr(job_handoff, "HOLD_NS", 3600 * 10**9)
    monkeypatch.setattr(waiters, "CLAIM_S", 3600)
    monkeypatch.setattr("huton._api.queues.consumer.IDLE_CHECK_NS", 3600 * 10**9)
    return sizes


async def wait_for_waiters(node, count):
    queues = node._backend.replica.watchers.wait_queues.values()
    await until(lambda: sum(each.is_idle for queue in queues for each in queue._waiters) == count, "the waiters")


@on_real_nodes
@pytest.mark.parametrize("is_remote", [False, True])
async def test_put_and_take_are_submitted_together(tmp_path, batches, is_remote):
    async def put_in(transaction):
        transaction.queue("q").put(b"")

    async with local_cluster(tmp_path, 1) as cluster, AsyncExitStack() as stack:
        node = user = cluster.node("n1")
        await node.wait_ready()
        if is_remote:
            connection = huton.connect(str(node.address), request_timeout=DEADLINE_S)
            user = await stack.enter_async_context(connection)
        queue = user.queue("q", lease=3600)
        await queue.put(b"", key="used", delay=3600)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(queue.work, lambda job: None)
            for put, expected in [
                (lambda: queue.put(b""), [2, 1]),
                (lambda: queue.put(b"", key="new"), [2, 1]),
                (lambda: user.transact(put_in), [2, 1]),
                (lambda: queue.put(b"", key="used"), [1]),
                (lambda: queue.put(b"", delay=3600), [1]),
                (lambda: user.queue("other").put(b""), [1]),
            ]:
                await wait_for_waiters(node, 1)
                batches.clear()
                with trio.fail_after(DEADLINE_S):
                    await put()
                await wait_for_waiters(node, 1)
                assert batches == expected
            nursery.cancel_scope.cancel()


@on_real_nodes
async def test_job_passes_a_paused_worker_without_using_a_try(tmp_path, monkeypatch):
    monkeypatch.setattr(waiters, "CLAIM_S", 0.05)
    async with (
        local_cluster(tmp_path, 1) as cluster,
        huton.connect(str(cluster.node("n1").address), request_timeout=DEADLINE_S) as client,
    ):
        node = cluster.node("n1")
        await node.wait_ready()
        queue = node.queue("q", lease=3600, tries=1)
        with trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(client._backend.new_job_waiter(b"q").wait_for_turn)
                await wait_for_waiters(node, 1)
                await queue.put(b"")
            async with await queue.take() as job:
                assert job.attempt == 1


@on_real_nodes
async def test_poll_ends_after_its_wait_time_and_keeps_its_place(tmp_path, monkeypatch):
    monkeypatch.setattr(waiters, "CLAIM_S", 3600)
    async with local_cluster(tmp_path, 1) as cluster:
        node = cluster.node("n1")
        await node.wait_ready()
        queues = node._backend.replica.watchers.wait_queues
        async with huton.connect(str(node.address), request_timeout=DEADLINE_S) as client:
            for _ in range(2):
                assert await client._backend.connection.call("job", bytes(16), b"q", False, 1_000_000) == b""
                assert len(queues) == 1
        await until(lambda: not queues, "the end of the connection")


@pytest.fixture
def handoff():
    """The handoff of a node that always has an idle worker."""
    watchers = SimpleNamespace(wait_queues={(QUEUE_NAMESPACE, b"q", 0): SimpleNamespace(give_early_turn=lambda: True)})
    raft = SimpleNamespace(disk_full=False)
    return job_handoff.JobHandoff(SimpleNamespace(watchers=watchers, raft=raft, is_applying=False))


@pytest.mark.parametrize("write", [PUT, PUT[:2], b""])
def test_no_write_waits_behind_a_held_put(handoff, write):
    handoff.on_write(0, PUT, is_alone=True)
    assert handoff.is_holding(0)
    handoff.on_write(0, write, is_alone=False)
    assert not handoff.is_holding(0)


def test_slow_worker_delays_few_puts(handoff):
    def is_held():
        handoff.on_write(0, PUT, is_alone=True)
        return handoff.is_holding(0)

    def is_held_in_vain():
        return is_held() and not handoff.is_holding(job_handoff.HOLD_NS)

    assert [number for number in range(255) if is_held_in_vain()] == [0, 1, 3, 7, 15, 31, 63, 127, 191]
    assert is_held()
    handoff.on_write(0, encode_command(TakeJobs(b"q")), is_alone=False)
    assert [number for number in range(4) if is_held_in_vain()] == [0, 1, 3]
