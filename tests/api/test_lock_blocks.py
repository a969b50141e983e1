"""How a lock, a permit and a term of leadership end: after a loss, an error, a release, a fork or a shutdown."""

from __future__ import annotations

from contextlib import aclosing, nullcontext
from math import inf

import pytest
import trio
from trio.testing import assert_checkpoints

import huton
from huton import Closed, InvalidRequest, LockLost, LockTaken, NoLeader, PermissionDenied
from huton._api.locks import ELECTION_RETRY_S
from huton._runtime.backend.leases.lock_tasks import RELEASE_TIMEOUT_S
from huton.core.kv.commands import Acquire, Release, Renew
from huton.core.kv.coordination.locks import get_lock
from tests.runtime.backend.fake_cluster import TRANSIENT, about, block_process, bug, on_fake_cluster, settle, takes

pytestmark = pytest.mark.slow


def plain_lock(node, **options):
    return node.lock("job", **options)


def only_permit(node, **options):
    return node.semaphore("job", 1, **options)


each_kind = pytest.mark.parametrize("new", [plain_lock, only_permit])


async def is_free(cluster, new=plain_lock):
    try:
        async with new(cluster.node(), timeout=0):
            return True
    except LockTaken:
        return False


async def wait(_):
    await trio.sleep_forever()


async def outlast_loss(lock):
    with trio.CancelScope(shield=True):
        await trio.sleep(5)
    with pytest.raises(LockLost, match="injected"):
        lock.check()


async def raise_in_children(*errors):
    async def child(error):
        try:
            await trio.sleep_forever()
        finally:
            if error is not None:
                raise error

    async with trio.open_nursery() as nursery:
        for error in errors:
            nursery.start_soon(child, error)


async def raise_after_loss(lock, error):
    await outlast_loss(lock)
    raise error


# What the block does, what leaves the block of a lock, and what leaves the block of a term. A list is a group.
AFTER_A_LOSS = {
    "waits": (wait, LockLost, None),
    "ends normally": (outlast_loss, LockLost, None),
    "raises": (lambda lock: raise_after_loss(lock, KeyError()), KeyError, KeyError),
    "checks": (lambda lock: raise_after_loss(lock, LockLost("")), LockLost, None),
    "children wait": (lambda _: raise_in_children(None, None), LockLost, None),
    "a child raises": (lambda _: raise_in_children(None, KeyError()), [KeyError], [KeyError]),
    "a child checks": (lambda _: raise_in_children(None, LockLost("")), [LockLost], None),
    "children differ": (lambda _: raise_in_children(KeyError(), LockLost("")), [KeyError, LockLost], [KeyError]),
}


async def error_of(lock, body):
    try:
        async with lock:
            await body(lock)
    except ExceptionGroup as group:
        return sorted(map(type, group.exceptions), key=lambda kind: kind.__name__)
    except Exception as error:
        return type(error)


@pytest.mark.parametrize("case", AFTER_A_LOSS)
@on_fake_cluster
async def test_what_leaves_the_block_after_a_loss(cluster, case):
    body, from_lock, from_term = AFTER_A_LOSS[case]
    node = cluster.node()
    node.fail(PermissionDenied, Renew, times=2)

    assert await error_of(node.lock("job"), body) == from_lock
    assert await is_free(cluster)
    async with aclosing(node.lead("job")) as terms:
        assert await error_of(await anext(terms), body) == from_term
        assert await is_free(cluster)


@each_kind
@on_fake_cluster
async def test_a_block_keeps_its_lock_until_it_ends_in_any_way(cluster, new):
    lock, fences = new(cluster.node(), ttl=3), []
    for error in (None, KeyError, trio.TooSlowError):
        with pytest.raises(error) if error else nullcontext(), trio.fail_after(10):
            async with lock as entered:
                await trio.sleep(7)
                assert entered is lock
                assert not await is_free(cluster, new)
                fences.append(lock.fence)
                await trio.sleep(inf if error is trio.TooSlowError else 0)
                if error:
                    raise error
        await settle()
        assert await is_free(cluster, new)
        with pytest.raises(LockLost, match="released"):
            lock.check()

    assert 0 < fences[0] < fences[1] < fences[2]
    assert not lock._backend.tasks


@on_fake_cluster
async def test_check_notices_an_expiry_before_any_other_task_has_run(cluster):
    lock = cluster.node().lock("job", ttl=100)
    await lock.acquire()
    block_process(98.9)
    lock.check()
    block_process(0.2)

    with pytest.raises(LockLost, match="expired"):
        lock.check()


@on_fake_cluster
async def test_an_unexpected_error_in_a_renewal_is_logged_and_ends_the_block(cluster):
    node = cluster.node()
    for error, logs in ((bug(), ["ERROR"]), (Closed, [])):
        node.fail(error, Renew)
        with takes(1), pytest.raises(LockLost):
            async with node.lock(repr(error), ttl=3):
                await trio.sleep_forever()
        assert cluster.take_logs() == logs


@on_fake_cluster
async def test_a_lost_lock_is_released_at_once_and_may_be_requested_again_in_its_block(cluster):
    node = cluster.node()
    node.fail(PermissionDenied, Renew)
    with pytest.raises(LockLost, match="was lost"):
        async with node.lock("job") as lock:
            await outlast_loss(lock)
            with takes(0), trio.CancelScope(shield=True):
                await node.lock("job").acquire()


@on_fake_cluster
async def test_a_block_whose_exit_an_interrupt_has_skipped_releases_its_lock(cluster):
    lock = cluster.node().lock("job")
    exit_method = lock.__aexit__
    await lock.__aenter__()
    del exit_method
    await settle()

    assert await is_free(cluster)


# ------------------------------------------------------------------- acquiring


@each_kind
@on_fake_cluster
async def test_a_waiter_follows_a_dead_holder_when_its_ttl_ends(cluster, new):
    dead, node = cluster.node(), cluster.node()
    await new(dead, ttl=3).acquire()
    await dead.kill()
    with takes(3):
        await new(node).acquire()

    assert len(node.sent()) == 2


@on_fake_cluster
async def test_a_wait_that_has_timed_out_asks_the_cluster_once_more(cluster):
    node = cluster.node()
    await cluster.node().lock("job").acquire()
    call = cluster.start(node.lock("job").acquire, timeout=0.5)
    await settle()
    node.fail(NoLeader, Acquire)

    with pytest.raises(NoLeader):
        await call.result()


@each_kind
@pytest.mark.parametrize("error", [*TRANSIENT, PermissionDenied])
@on_fake_cluster
async def test_a_failed_request_is_raised_and_withdrawn(cluster, new, error):
    node = cluster.node()
    node.fail(error, applied=True)
    lock = new(node)
    with pytest.raises(error):
        await lock.acquire()
    await settle()

    assert await is_free(cluster, new)
    assert await lock.acquire() is True


@each_kind
@on_fake_cluster
async def test_a_caller_that_gives_up_leaves_no_trace(cluster, new):
    holder, node = new(cluster.node()), cluster.node()
    lock = new(node)
    await holder.acquire()
    with trio.CancelScope() as scope:
        scope.cancel()
        await lock.acquire()
    with pytest.raises(LockTaken):
        await lock.acquire(timeout=0)
    await settle()
    assert len(node.sent()) == 1, "only the refused request, which joined no queue"
    with takes(2), pytest.raises(LockTaken):
        await lock.acquire(timeout=2)
    with trio.move_on_after(1):
        await lock.acquire()
    with trio.move_on_after(1):
        async with lock:
            pytest.fail("the lock is taken")
    with pytest.raises(LockLost, match="not acquired"):
        lock.check()
    await settle()
    await holder.release()

    assert await is_free(cluster, new)


@pytest.mark.parametrize(("delay", "is_long_command", "requests"), [(1.9, False, 1), (2.1, False, 2), (2.1, True, 5)])
@on_fake_cluster
async def test_a_late_grant_is_requested_once_more_or_while_a_long_command_explains_it(
    cluster, delay, is_long_command, requests
):
    node = cluster.node()
    node.delay(delay, Acquire, times=4, applied=True)
    node.backend.delayed_until = inf if is_long_command else -inf
    await node.lock("job", ttl=3).acquire(timeout=0)

    assert len(node.sent(Acquire)) == requests


@pytest.mark.parametrize("is_long_command", [False, True])
@on_fake_cluster
async def test_the_timeout_includes_the_wait_for_a_late_grant(cluster, is_long_command):
    node = cluster.node()
    node.delay(4, Acquire, applied=True)
    node.backend.delayed_until = inf if is_long_command else -inf
    late = cluster.start(node.lock("job", ttl=3).acquire, timeout=10)
    await trio.sleep(3.5)
    node.delay(1, Acquire, applied=True)
    await cluster.node().lock("job", ttl=60).acquire()

    with pytest.raises(LockTaken):
        await late.result()
    assert late.ended_at == about(10)


@on_fake_cluster
async def test_only_a_wait_that_could_never_end_is_refused(cluster):
    async def must_wait(lock):
        with trio.move_on_after(1):
            await lock.acquire()
            pytest.fail("the lock is taken")

    node = cluster.node()
    async with node.lock("job"), node.semaphore("job", 2):
        await must_wait(cluster.node().lock("job"))
        with pytest.raises(InvalidRequest, match="not re-entrant"):
            await node.lock("job").acquire()
        with pytest.raises(InvalidRequest, match="all permits"):
            await node.semaphore("job", 1).acquire()
        async with node.semaphore("job", 3), node.semaphore("other", 1):
            with pytest.raises(InvalidRequest, match="all permits"):
                await node.semaphore("job", 3).acquire()
    held = node.lock("job")
    await held.acquire()
    await must_wait(node.lock("job"))


# ------------------------------------------------------------------- releasing


@on_fake_cluster
async def test_release_waits_briefly_for_the_cluster_and_then_continues_in_the_background(cluster):
    node = cluster.node()
    lock = node.lock("job")
    node.delay(0.5, Release)
    outage = node.fail(NoLeader, Release, times=inf)
    for seconds in (0.5, RELEASE_TIMEOUT_S):
        await lock.acquire()
        with takes(seconds):
            await lock.release()
    assert not await is_free(cluster)
    outage.end()
    await trio.sleep(0.2)

    assert await is_free(cluster)


@on_fake_cluster
async def test_release_does_not_end_another_tasks_wait(cluster):
    holder, lock = cluster.node().lock("job"), cluster.node().lock("job")
    await holder.acquire()
    waiter = cluster.start(lock.acquire)
    await settle()
    with assert_checkpoints():
        await lock.release()
    await holder.release()

    assert await waiter.result()


@on_fake_cluster
async def test_a_failed_acquire_disarms_only_the_next_release_of_its_task(cluster):
    lock = cluster.node().lock("job")

    async def acquire_elsewhere_and_fail_here():
        await cluster.start(lock.acquire).result()
        with pytest.raises(InvalidRequest, match="in use"):
            await lock.acquire()

    await acquire_elsewhere_and_fail_here()
    await lock.release()
    lock.check()
    await lock.release()
    assert await is_free(cluster)

    await acquire_elsewhere_and_fail_here()
    await cluster.start(lock.release).result()
    await lock.acquire()
    await cluster.start(lock.release).result()
    await cluster.start(lock.acquire).result()
    await lock.release()
    assert await is_free(cluster), "a successful acquire ends that too"


@on_fake_cluster
async def test_other_threads_and_forked_children_cannot_disturb_the_holder(cluster):
    node = cluster.node()
    lock = node.lock("job")
    async with lock:
        for where, error in (("thread", huton.WrongThread), ("child", huton.WrongProcess)):
            for call in (lock.acquire, lock.release, lock.__aenter__, node.lock("other").acquire):
                with node.seen_from(where), pytest.raises(error):
                    await call()
        with node.seen_from("child"), pytest.raises(huton.WrongProcess):
            lock.check()
        lock.check()
    await lock.__aenter__()
    with node.seen_from("child"):
        await lock.__aexit__(None, None, None)
    await settle()

    assert not await is_free(cluster)


@on_fake_cluster
async def test_a_stopped_node_ends_its_holders_and_waiters(cluster):
    async def hold():
        async with node.lock("job"):
            await trio.sleep_forever()

    for how in ("stop", "kill"):
        node = cluster.node()
        lock = node.lock(how)
        await lock.acquire()
        holder = cluster.start(hold)
        await settle()
        waiter = cluster.start(hold)
        await settle()
        with takes(0):
            await getattr(node, how)()
            with pytest.raises(LockLost):
                await holder.result()
            with pytest.raises(Closed):
                await waiter.result()
            await lock.release()
            with pytest.raises(Closed):
                await lock.acquire()
        assert await is_free(cluster) == (how == "stop")


# ------------------------------------------------------------------- elections


@pytest.mark.parametrize("error", TRANSIENT)
@on_fake_cluster
async def test_a_candidate_outlasts_transient_errors_only(cluster, error):
    node = cluster.node()
    node.fail(error, Acquire, times=2)
    async with aclosing(node.lead("job", label="me")) as terms:
        with takes(2 * ELECTION_RETRY_S):
            await anext(terms)
        holder = get_lock(cluster.store.state(), b"job").holder
        assert (holder.node, holder.label) == (node.name, "me")
    assert await is_free(cluster)
    node.fail(PermissionDenied, Acquire)
    with pytest.raises(PermissionDenied):
        await anext(node.lead("job"))


@on_fake_cluster
async def test_the_block_of_a_term_that_is_already_lost_is_cancelled_at_once(cluster):
    node = cluster.node()
    node.fail(PermissionDenied, Renew)
    async with aclosing(node.lead("job")) as terms:
        term = await anext(terms)
        await outlast_loss(term)
        with takes(0), assert_checkpoints():
            async with term:
                await trio.sleep(1)


@on_fake_cluster
async def test_a_candidate_does_not_fall_back_on_a_grant_that_came_too_late(cluster):
    node = cluster.node()
    node.delay(4, Acquire, applied=True)
    node.fail(NoLeader, Acquire)
    async with aclosing(node.lead("job", ttl=3)) as terms:
        (await anext(terms)).check()
