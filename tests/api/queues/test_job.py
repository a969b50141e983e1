"""How the methods and the block of a ``Job`` end its delivery."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from math import inf

import pytest
import trio

import huton
from huton import InvalidRequest, LeaseLost, NoLeader, OutcomeUnknown, PermissionDenied
from huton._api.queues import failures
from huton._api.queues.child_signals import current_lease
from huton._runtime.backend.leases.lock_tasks import RELEASE_TIMEOUT_S
from huton.core.kv.commands import TransactionCommand
from huton.core.kv.queues.commands import SettleJobs
from tests.runtime.backend.fake_cluster import on_fake_cluster, settle, takes

pytestmark = pytest.mark.slow

REFUSALS = (NoLeader, huton.NotUpgraded, huton.Overloaded, huton.StorageFull)


async def take_one(cluster, *, attempt=1, **options):
    node = cluster.node()
    queue = node.queue("q", **{"codec": "json", "backoff": 100, **options})
    await queue.put([])
    for _ in range(attempt - 1):
        await (await queue.take()).retry(0)
    return node, await queue.take()


async def stored(cluster, job):
    """Return the state of *job*, the tries that it has used, and the reason of its last failure."""
    status = await cluster.node().queue("q").get(job.id)
    return status and (status.state, status.attempts, status.reason)


def raised_from(cause):
    error = ValueError()
    error.__cause__ = cause or error
    return error


def group(*errors):
    return BaseExceptionGroup("", errors)


# The error, and the job's state and used tries after the first and after the last of two tries.
POSTPONED, FAILED, UNKNOWN = (("delayed", 0), ("delayed", 1)), (("delayed", 1), ("dead", 2)), (("delayed", 1),) * 2
ENDINGS = [
    *[(kind(""), POSTPONED) for kind in REFUSALS],
    (raised_from(raised_from(NoLeader(""))), POSTPONED),
    (group(NoLeader(""), KeyboardInterrupt()), POSTPONED),
    (OutcomeUnknown(""), UNKNOWN),
    (group(NoLeader(""), OutcomeUnknown("")), UNKNOWN),
    (group(OutcomeUnknown(""), ValueError()), FAILED),
    (raised_from(None), FAILED),
    (SystemExit(), FAILED),
    *[(kind(), (("ready", 0), ("ready", 1))) for kind in (KeyboardInterrupt, GeneratorExit)],
]


def test_the_table_of_refusals_is_complete():
    assert set(REFUSALS) == set(failures.REFUSALS)


@pytest.mark.parametrize(("error", "expected"), ENDINGS, ids=[repr(error) for error, _ in ENDINGS])
@on_fake_cluster
async def test_the_error_of_a_block_decides_whether_the_try_counts(cluster, error, expected):
    for attempt in (1, 2):
        node, job = await take_one(cluster, attempt=attempt, tries=2)
        with pytest.raises(type(error)):
            async with job:
                raise error
        assert (await stored(cluster, job))[:2] == expected[attempt - 1]
        await node.queue("q").purge()


ACTIONS = {
    "ack": ((), None),
    "retry": ((), ("delayed", 1, "")),
    "fail": (("why",), ("dead", 1, "why")),
    "release": ((), ("ready", 0, "")),
}


@pytest.mark.parametrize("action", ACTIONS)
@on_fake_cluster
async def test_a_method_waits_for_its_confirmation_and_excludes_the_other_methods(cluster, action):
    (node, job), (arguments, expected) = await take_one(cluster), ACTIONS[action]
    assert job.value is job.value
    node.fail(NoLeader, SettleJobs, times=20)
    async with job:
        with takes(20 * 0.101):
            with trio.move_on_after(1):
                await getattr(job, action)(*arguments)
            await getattr(job, action)(*arguments)
        for other in ACTIONS:
            with nullcontext() if other == action else pytest.raises(LeaseLost, match="this worker"):
                await getattr(job, other)()

    assert await stored(cluster, job) == expected
    with pytest.raises(LeaseLost):
        await job.__aenter__()


@on_fake_cluster
async def test_retry_stores_its_delay_and_reason(cluster):
    node, job = await take_one(cluster)
    await job.retry(7, reason="busy")

    assert await stored(cluster, job) == ("delayed", 1, "busy")
    with takes(7):
        await node.queue("q").take()


@pytest.mark.parametrize("error", [None, KeyError])
@on_fake_cluster
async def test_only_an_acknowledgement_makes_the_end_of_a_block_wait_and_fail(cluster, error):
    node, job = await take_one(cluster, lease=2)
    node.fail(NoLeader, SettleJobs, times=inf)
    with takes(RELEASE_TIMEOUT_S if error else 1.98), pytest.raises(error or OutcomeUnknown):
        async with job:
            if error:
                raise error


@pytest.mark.parametrize("body", ["waits", "ends normally", "raises", "releases"])
@on_fake_cluster
async def test_what_leaves_the_block_after_a_loss(cluster, body):
    node, job = await take_one(cluster, lease=3)
    node.fail(PermissionDenied, SettleJobs)
    with takes(1 if body == "waits" else 2), pytest.raises(KeyError if body == "raises" else LeaseLost):
        async with job:
            with trio.CancelScope(shield=body != "waits"):
                await trio.sleep(2)
                if body == "releases":
                    with pytest.raises(LeaseLost, match="was lost"):
                        await job.release()
            if body == "raises":
                raise KeyError
    await settle()

    assert await stored(cluster, job) == ("ready", 0, "")


@on_fake_cluster
async def test_a_cancelled_task_can_enter_a_block_which_then_releases_the_job(cluster):
    _, job = await take_one(cluster)
    with trio.CancelScope() as scope:
        scope.cancel()
        async with job:
            await trio.sleep_forever()
    await settle()

    assert (scope.cancelled_caught, await stored(cluster, job)) == (True, ("ready", 0, ""))


@pytest.mark.parametrize("attempt", [1, 2])
@on_fake_cluster
async def test_a_job_whose_transaction_may_be_lost_is_neither_acknowledged_nor_dead(cluster, attempt):
    node, job = await take_one(cluster, attempt=attempt, tries=2)
    node.fail(OutcomeUnknown, TransactionCommand)
    async with job:
        with pytest.raises(OutcomeUnknown):
            await node.transact(lambda _: None, finishing=job)

    assert (await stored(cluster, job))[:2] == ("delayed", 1)


@on_fake_cluster
async def test_a_refused_call_or_block_leaves_the_job_to_its_holder(cluster):
    node, job = await take_one(cluster)
    async with job:
        with pytest.raises(InvalidRequest, match="already in a with block"):
            await job.__aenter__()
        with pytest.raises(InvalidRequest, match="expected a job"):
            node.transaction(finishing=job.token)
        for where, error in (("thread", huton.WrongThread), ("child", huton.WrongProcess)):
            for call in (job.ack, job.__aenter__, node.transaction(finishing=job).__aenter__):
                with node.seen_from(where), pytest.raises(error):
                    await call()
        with node.seen_from("child"), pytest.raises(huton.WrongProcess):
            job.check()
        await trio.sleep(60)
        job.check()
    assert await stored(cluster, job) is None
    with node.seen_from("child"), pytest.raises(huton.WrongProcess):
        await job.ack()


@on_fake_cluster
async def test_a_forked_child_that_leaves_the_block_does_not_end_the_job(cluster):
    node, job = await take_one(cluster)
    await job.__aenter__()
    with node.seen_from("child"):
        await job.__aexit__(None, None, None)

    assert await stored(cluster, job) == ("leased", 1, "")


@on_fake_cluster
async def test_the_innermost_block_names_the_running_job(cluster):
    (_, outer), (_, inner) = await take_one(cluster), await take_one(cluster)
    async with outer:
        with suppress(KeyError):
            async with inner:
                running = current_lease.get().token
                raise KeyError
        assert (running, current_lease.get().token) == (inner.token, outer.token)

    assert current_lease.get() is None


@on_fake_cluster
async def test_a_block_whose_exit_an_interrupt_has_skipped_releases_its_job(cluster):
    _, job = await take_one(cluster)
    exit_method = job.__aexit__
    await job.__aenter__()
    del exit_method
    await settle()

    assert (await stored(cluster, job), current_lease.get()) == (("ready", 0, ""), None)
