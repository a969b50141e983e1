"""Leases, delays and outages of queues on each runtime, in virtual time on a simulated cluster."""

from __future__ import annotations

import gc
from contextlib import suppress

import pytest
import trio

from huton.errors import LeaseLost, NoLeader, OutcomeUnknown, StorageFull
from huton.testing import open_cluster, simulate
from tests.api.queues.runtimes import RUNTIMES

each_runtime = pytest.mark.parametrize("rt", RUNTIMES.values(), ids=RUNTIMES)
TRIO = RUNTIMES["trio"]


@pytest.fixture
def cluster():
    with open_cluster() as cluster:
        cluster.bucket("b").set("ready", b"")
        yield cluster


def revision(cluster):
    return max(member.replica.revision for member in cluster._simulation.world.members.values())


def follower(cluster):
    return next(name for name in cluster.names if name != cluster.leader)


def start_worker(cluster, rt, handle, on, **options):
    async def program(rt, node):
        async def call(job):
            await handle(job)

        await node.queue("q").work(call, **options)

    return rt.start(cluster, program, on=on)


@each_runtime
def test_idle_workers_write_nothing_and_wake_for_a_delayed_job(cluster, rt):
    """Each of the three members has 34 idle workers. A job costs at most one take on each member."""
    started = []

    async def handle(job):
        started.append(job.id)

    start_worker(cluster, rt, handle, "*", concurrency=34)
    before = revision(cluster)
    cluster.sleep(3)
    assert revision(cluster) == before

    cluster.queue("q").put(b"", delay=1)
    cluster.sleep(0.9)
    assert (started, revision(cluster)) == ([], before + 1)
    cluster.sleep(0.3)
    assert len(started) == 1
    assert revision(cluster) - before <= 6, "the put, a sweep, three takes and the acknowledgement"


def test_one_command_acknowledges_jobs_and_takes_the_next_ones(cluster):
    async def handle(job):
        pass

    cluster.queue("q").put_many([b""] * 80)
    before = revision(cluster)
    start_worker(cluster, TRIO, handle, "n1", concurrency=8, burst=True).wait()

    assert cluster.queue("q").counts().finished == 80
    assert revision(cluster) - before <= 12


@each_runtime
def test_lease_is_renewed_until_the_worker_dies(cluster, rt, caplog):
    attempts = []

    async def handle(job):
        attempts.append(job.attempt)
        await rt.sleep(60 if job.attempt == 1 else 0)

    cluster.queue("q", lease=1).put(b"")
    victim = follower(cluster)
    start_worker(cluster, rt, handle, victim)
    cluster.sleep(0.5)
    start_worker(cluster, rt, handle, cluster.leader)
    cluster.sleep(2.5)
    assert attempts == [1]
    cluster.kill(victim)
    cluster.sleep(1.2)

    assert (attempts, cluster.queue("q").counts().finished) == ([1, 2], 1)
    assert "lease" not in caplog.text, "a killed process logs nothing"


def test_lease_that_expired_during_a_pause_is_logged_as_a_loss_and_not_as_a_failure(cluster, caplog):
    async def handle(job):
        # As after a pause: the function resumes before the consumer's timer does.
        job._lease.renewed_at -= job._lease.delivery.lease
        job.check()

    cluster.queue("q", tries=1).put(b"")
    start_worker(cluster, TRIO, handle, cluster.leader)
    cluster.sleep(1)

    assert [each.levelname for each in caplog.records if each.name == "huton.queues"] == ["WARNING"]
    assert "was lost" in caplog.text


@each_runtime
def test_isolated_worker_stops_before_another_one_starts(cluster, rt):
    events = []

    async def hold(rt, node):
        with pytest.raises(LeaseLost, match="could not be renewed"):
            async with await node.queue("q").take() as job:
                await rt.wait_for_loss(job)
        events.append("lost")

    async def handle(job):
        events.append("taken")

    cluster.queue("q", lease=3).put(b"")
    isolated = follower(cluster)
    rt.start(cluster, hold, on=isolated)
    cluster.sleep(0.2)
    start_worker(cluster, rt, handle, cluster.leader)
    cluster.partition(isolated, seconds=10)
    cluster.sleep(3.3)

    assert events == ["lost", "taken"]


@each_runtime
def test_worker_continues_after_a_loss_of_quorum_that_costs_no_try(cluster, rt):
    done = []

    async def handle(job):
        await rt.sleep(1)
        job.check()
        done.append((job.value, job.attempt))

    cluster.queue("q", lease=6, tries=1).put_many([b"a", b"b"])
    start_worker(cluster, rt, handle, "n1")
    cluster.sleep(0.5)
    cluster.kill(["n2", "n3"], back_after=8)
    cluster.sleep(14)

    assert done == [(b"a", 1), (b"b", 1)]
    assert cluster.queue("q").counts().finished == 2


def test_take_that_outlasts_its_lease_is_repeated(cluster):
    """The member submits the take, and is cut off before it learns the result."""

    async def late(rt, node):
        queue = node.queue("q", lease=2, tries=1)
        await queue.put(b"")
        cluster.partition("n1", "n2", "n3", seconds=3)
        async with await queue.take() as job:
            await trio.sleep(1)
            return job.attempt

    assert TRIO.start(cluster, late, on=cluster.leader).wait().popitem()[1] == 1


def test_timeout_without_a_quorum_does_not_claim_that_the_queue_is_empty(cluster):
    async def program(rt, node):
        cluster.kill(["n2", "n3"])
        with pytest.raises(NoLeader):
            await node.queue("q").take(timeout=1)

    TRIO.start(cluster, program).wait()


def test_transaction_with_an_unknown_outcome_is_not_followed_by_an_acknowledgement(cluster):
    """The commit is lost with its isolated leader. Acknowledging the job would lose its effects."""

    async def program(rt, node):
        await node.queue("q", lease=60, backoff=0).put(b"")

        async def handle(job):
            with suppress(OutcomeUnknown):
                async with node.transaction(finishing=job) as transaction:
                    transaction.bucket("b").increment("n")
                    if job.attempt == 1:
                        cluster.partition(node.name, seconds=6)

        await node.queue("q").work(handle, burst=True)

    TRIO.start(cluster, program, on=cluster.leader).wait()

    assert (cluster.bucket("b").get("n"), cluster.queue("q").counts().finished) == (b"1", 1)


@pytest.mark.slow
def test_renewal_that_follows_the_finishing_transaction_is_not_a_loss(cluster):
    """Some of the transactions are in flight when a renewal is due."""

    async def program(rt, node):
        queue = node.queue("q", lease=0.3)
        for step in range(12):
            await queue.put(b"")
            async with await queue.take() as job:
                async with node.transaction(finishing=job):
                    await trio.sleep(max(0, job._lease.renew_at - job._lease.ledger.now() - step * 200_000) / 1e9)
                await trio.sleep(0.02)

    TRIO.start(cluster, program, on=follower(cluster)).wait()

    assert cluster.queue("q").counts().finished == 12


@pytest.mark.slow
def test_cancelled_takes_use_no_try(cluster):
    """The delays grow, so some takes are cancelled while they are being committed."""

    async def program(rt, node):
        queue = node.queue("q", tries=1)
        id = await queue.put(b"")
        for step in range(16):
            with trio.move_on_after(0.0001 * 1.5**step):
                await (await queue.take()).release()
            await trio.sleep(0.25)
            assert (await queue.get(id)).attempts == 0

    TRIO.start(cluster, program).wait()


def test_dropped_job_expires_and_the_consumer_ends(cluster):
    async def program(rt, node):
        queue = node.queue("q", lease=1)
        await queue.put(b"")
        await queue.take()
        gc.collect(0)
        async with await queue.take(timeout=2) as job:
            assert job.attempt == 2
        await trio.sleep(11)
        assert not node._backend.held_leases.consumers

    TRIO.start(cluster, program).wait()


def test_workers_drain_a_queue_on_a_full_disk(cluster):
    async def program(rt, node):
        with pytest.raises(StorageFull):
            await node.queue("q").put(b"")
        await node.queue("q").work(lambda job: None, burst=True)

    cluster.queue("q").put(b"")
    cluster.fill_disk("*", 30)
    cluster.sleep(2)
    TRIO.start(cluster, program).wait(10)

    assert cluster.queue("q").counts().finished == 1


def test_the_test_itself_can_take_a_job(cluster):
    cluster.queue("q").put(b"job")

    assert cluster.queue("q").take().value == b"job"


@pytest.mark.slow
@simulate(seeds=6, faults="crash partition pause")
async def test_transactional_effects_happen_once_under_faults(cluster):
    def book(transaction, value):
        transaction.bucket("b").increment(f"job {value}")

    async def worker(node):
        await node.queue("q", codec="json").work(
            lambda job: node.transact(book, job.value, finishing=job), concurrency=2
        )

    queue = cluster.queue("q", codec="json", lease=3, tries=100, backoff=0.1)
    await queue.put_many(range(12))
    cluster.start(worker)
    with trio.fail_after(200):
        while (await queue.counts()).finished < 12:
            await trio.sleep(1)

    assert [entry.value for entry in await cluster.bucket("b").scan()] == [b"1"] * 12
