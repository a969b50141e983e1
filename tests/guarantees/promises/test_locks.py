"""The promises about locks, semaphores, elections and rate limits."""

from __future__ import annotations

import itertools
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial

import anyio
import pytest

import huton
from huton._runtime.backend.leases.lock_lease import RENEWALS_PER_TTL
from huton.core.kv.coordination.locks import CLAIM_WINDOW_NS
from tests.guarantees.promises.crossings import CONFLICT, MARK, UNKNOWN, crossed, take_lock, until


class Holders:
    """Takes a lock, a permit or a leadership, and checks that each has only one holder.

    The semaphore has one permit, because the caller asks for one. The other member asks for three.
    """

    def __init__(self, trial, kind):
        self.trial, self.kind, self.inside, self.fences = trial, kind, [], []

    def new_lock(self, node, **options):
        if self.kind == "semaphore":
            return node.semaphore(MARK, 1 if node is self.trial.node else 3, **options)
        return node.lock(MARK, **options)

    @asynccontextmanager
    async def hold(self, node, **options):
        if self.kind == "election":
            async with aclosing(node.lead(MARK, **options)) as terms, await anext(terms) as lock, self._count(lock):
                yield lock
        else:
            async with self.new_lock(node, **options) as lock, self._count(lock):
                yield lock

    @asynccontextmanager
    async def _count(self, lock):
        assert not self.inside, "two holders"
        assert lock.fence > max(self.fences, default=0)
        try:
            lock.check()
        except huton.LockLost:
            pytest.fail("the block starts with a lost lock")
        self.fences.append(lock.fence)
        self.inside.append(lock)
        try:
            yield
        finally:
            self.leave(lock)

    def leave(self, lock):
        self.inside = [each for each in self.inside if each is not lock]


@crossed
async def test_a_lock_passes_from_holder_to_waiters(trial):
    """The holder's write is crossed while others wait."""
    holders, served, outcome = Holders(trial, trial.choose("lock", "semaphore", "election")), [], None
    bucket, served_at = trial.node.bucket("data"), []

    async def wait(node, number):
        async with holders.hold(node, ttl=30):
            served_at.append(trial.cluster.now)
            served.append((number, await node.bucket("data").get("key")))

    with suppress(huton.LockLost):
        async with holders.hold(trial.node, ttl=trial.lease) as lock:
            waiters = []
            for number in range(1 if holders.kind == "semaphore" else 3):
                waiters.append(trial.start(wait, number))
                await anyio.sleep(0.2)
            if holders.kind == "lock":
                with pytest.raises(huton.InvalidRequest):
                    await trial.node.lock(MARK).acquire()
            await anyio.sleep(1.2)  # A short TTL needs renewals.
            lock.check()
            held_until = trial.cluster.now + trial.lease * (1 - 1 / RENEWALS_PER_TTL)
            async with anyio.create_task_group() as group:
                # The write outlives the block's cancellation, like that of a thread.
                async def write():
                    nonlocal outcome
                    with anyio.CancelScope(shield=True):
                        outcome = await trial.write(
                            lambda each: each.bucket("data").set("key", MARK),
                            partial(bucket.set, "key", MARK),
                            holding=lock,
                        )

                group.start_soon(write)
                try:
                    await until(lambda: outcome)
                except anyio.get_cancelled_exc_class():
                    trial.note_loss(lock)
                    holders.leave(lock)
                    raise
    await trial.settle()
    with anyio.fail_after(8):  # A long TTL has not run out by then.
        for waiter in waiters:
            await waiter()

    outcome.check((value := await bucket.get("key")) is not None)
    if served_at[0] > held_until + CLAIM_WINDOW_NS / 1e9:  # An election has cost the waiters their places.
        served.sort()
    assert served == [(number, value) for number in range(len(waiters))]
    with pytest.raises(huton.LockLost):
        await bucket.set("key", b"too late", holding=lock)


@crossed
async def test_an_interrupted_request_leaves_no_holder(trial):
    holders = Holders(trial, trial.choose("lock", "semaphore"))

    async def hold(node, seconds):
        async with holders.hold(node, ttl=30):
            await anyio.sleep(seconds)

    if trial.has(CONFLICT):
        rival = trial.start(hold, 0.6)
        await until(lambda: holders.inside)
        with pytest.raises(huton.HutonError) as refusal:
            await holders.new_lock(trial.node, timeout=trial.choose(0, 0.1)).acquire()
        trial.note_refusal(refusal.type, huton.LockTaken)
        await rival()
        await anyio.sleep(0.1)

    ttl = min(trial.lease, 9)
    with trial.crossed():
        async with holders.hold(trial.node, ttl=ttl, timeout=trial.choose(None, None, 0)) as lock:
            await trial.node.bucket("data").set("key", b"", holding=lock)
    trial.note_expiry(ttl)
    await trial.settle()
    # A request whose outcome is unknown may hold the lock until its TTL ends.
    with anyio.fail_after(ttl + 2 if trial.has(UNKNOWN) else 3):
        await trial.elsewhere(hold, 0)

    await (kept := holders.new_lock(trial.node, ttl=30)).acquire()

    async def after_restart():
        with pytest.raises(huton.LockTaken):
            await holders.new_lock(trial.node, timeout=0).acquire()
        await trial.node.bucket("data").set("key", b"", holding=kept)

    return after_restart


@crossed
async def test_a_limiter_admits_at_most_its_tokens(trial):
    """One limiter refills too slowly to matter, so its tokens can be counted. The other is under pressure."""
    burst, cost, admitted = 10, trial.random.randint(1, 4), []

    def hit(node, cost):
        return node.rate_limit(MARK, 1, per=1000, burst=burst, cost=cost)

    async def press(node):
        for _ in range(8):
            call = trial.cluster.now
            if await node.rate_limit("busy", 1, per=1, burst=2):
                admitted.append((call, trial.cluster.now))
            await anyio.sleep(0.1)

    if trial.has(CONFLICT):
        assert await trial.elsewhere(lambda node: node.rate_limit("busy", 1, per=1, burst=2, cost=2))
        denied = await trial.node.rate_limit("busy", 1, per=1, burst=2)
        trial.note_refusal(bool(denied), False)
        await anyio.sleep(denied.retry_after)
        assert await trial.node.rate_limit("busy", 1, per=1, burst=2)

    assert await trial.elsewhere(hit, 1)
    trial.start_at_interruption(press)
    with trial.crossed() as outcome:
        assert await hit(trial.node, cost)
    await trial.settle()
    await press(trial.node)

    assert not await hit(trial.node, burst)
    left = (await hit(trial.node, 0)).remaining
    outcome.check((burst - 1 - left) / cost)
    admitted.sort()
    for first, last in itertools.combinations(range(len(admitted)), 2):
        hits = admitted[first : last + 1]
        assert len(hits) <= 2 + max(end for _, end in hits) - hits[0][0] + 0.05

    async def after_restart():
        await trial.node.bucket(MARK).clear()
        assert (await hit(trial.node, 0)).remaining == left

    return after_restart


@crossed
async def test_a_waiter_outlasts_an_outage(trial):
    """The second member releases the lock, and the request with which the waiting caller takes it is crossed."""
    holders, ttl = Holders(trial, "lock"), min(trial.lease, 6)

    async def hold(node):
        async with holders.hold(node, ttl=30):
            await anyio.sleep(0.5)
            trial.aim(b"the waiter's label")

    trial.start(hold)
    await until(lambda: holders.inside)
    with trial.crossed(None) as outcome, anyio.fail_after(20):
        async with holders.hold(trial.node, ttl=ttl, label="the waiter's label"):
            trial.note_timeout()
    trial.note_expiry(ttl)

    assert outcome.error is None
    assert len(holders.fences) == 2 or not outcome.has_returned


@crossed
async def test_a_stopped_program_loses_nothing(trial):
    """A program with a lock and a job pops an element. The crossing's cancellation is around its whole block."""
    queue, deque = trial.node.queue("jobs", tries=2, backoff=0), trial.node.bucket("data").as_deque(MARK)
    await queue.put(b"")
    await deque.append(b"element")
    popped, cleanups = [], []

    with trial.crossed(None):
        async with trial.open_again() as node:
            try:
                async with node.lock("lock", ttl=12):
                    await node.queue("jobs", lease=12).take()
                    trial.aim()
                    popped.append(await node.bucket("data").as_deque(MARK).popleft(timeout=30))
                    trial.note_timeout()
            finally:
                with anyio.CancelScope(shield=True):
                    cleanups.append(await node.bucket("data").increment("cleanups"))
                left_at = trial.cluster.now
    assert trial.cluster.now - left_at < 2
    await trial.settle()

    assert cleanups == [1]
    assert popped + await deque.slice() == [b"element"]
    with anyio.fail_after(3):  # The leases have not run out by then.
        await trial.elsewhere(take_lock, "lock")
        assert (await queue.take()).attempt == 1
