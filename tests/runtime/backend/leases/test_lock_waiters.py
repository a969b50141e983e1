"""A model of the callers that wait for a lock or a permit: when each wait ends, and how many callers are woken."""

from __future__ import annotations

from random import Random

import pytest

from huton._runtime.backend.leases.lock_lease import RETRY_NS, wait_until_available
from huton._runtime.eventloop.coroutines import CallbackFuture, Coroutine
from huton.core.kv.commands import Acquire, Release, encode_command
from huton.core.kv.coordination.locks import CLAIM_WINDOW_NS, WAITERS_MAX, acquirable_at, get_lock
from huton.core.kv.coordination.semaphores import AcquirePermit, ReleasePermit, permit_waiter_times
from tests.runtime.backend.fake_backend import FakeBackend, run_now

NAME = b"job"
TICK_NS = CLAIM_WINDOW_NS // 2
TTL = 6 * CLAIM_WINDOW_NS


class Loop:
    """An event loop on the clock of *backend*. It is the ``Sleeper`` of its callers."""

    def __init__(self, backend):
        self.loop, self.backend, self.sleeping, self.wakeups = self, backend, {}, 0

    def now(self):
        return self.backend.cluster_time

    def wake_at(self, deadline_ns, watcher=None):
        def start(resume):
            self.sleeping[resume] = deadline_ns, watcher
            if watcher is not None:
                watcher.wait(lambda: self.sleeping.update({resume: (0, watcher)}))

        return CallbackFuture(start)

    def run(self):
        while due := [resume for resume, (deadline, _) in self.sleeping.items() if deadline <= self.now()]:
            for resume in due:
                if watcher := self.sleeping.pop(resume)[1]:
                    watcher.cancel_wait()
                self.wakeups += 1
                resume(None)


class World:
    """One node with two event loops, of which the second never runs. ``waits`` has the waits that have not ended."""

    def __init__(self):
        self.backend = FakeBackend(9)
        self.loop, self.blocked_loop, self.waits = Loop(self.backend), Loop(self.backend), {}

    def apply(self, command):
        run_now(self.backend.submit(encode_command(command)))

    def release(self, request):
        self.apply((ReleasePermit if isinstance(request, AcquirePermit) else Release)(NAME, request.token))

    def wait(self, request):
        work = wait_until_available(self.backend, self.loop, NAME, request.token)
        self.waits[request] = Coroutine(work, lambda _: self.waits.pop(request))
        self.waits[request].resume()

    def cancel(self, request):
        if request in self.waits:
            self.waits.pop(request).stop()

    def run(self, elapsed_ns=0):
        self.backend.advance_time(elapsed_ns)
        self.backend.watchers.dispatch(self.loop.now())
        self.loop.run()

    def granted_at(self, request):
        """Return when the cluster would grant *request*, or None if it is not queued."""
        if isinstance(request, AcquirePermit):
            return permit_waiter_times(self.backend.state(), NAME).get(request.token)
        lock = get_lock(self.backend.state(), NAME)
        is_queued = lock is not None and request.token in [waiter.token for waiter in lock.queue]
        return acquirable_at(lock, request.token) if is_queued else None


def new_request(number, node, permits):
    """Return a request for the semaphore, or for the lock of the same name if *permits* is 0."""
    fields = NAME, b"%d" % number, TTL, node, "", True
    return AcquirePermit(*fields, permits) if permits else Acquire(*fields)


@pytest.mark.slow
@pytest.mark.parametrize("permits", [(0,), (2,), (1, 2, 4), (0, 3)], ids=str)
def test_a_wait_ends_exactly_when_the_cluster_would_grant_the_request(permits) -> None:
    """This holds behind holders and waiters that have crashed, are blocked or wait on another node."""
    overtaken = 0
    for seed in range(25):
        random, world = Random(seed), World()
        requests = [new_request(number, random.choice("aabcd"), random.choice(permits)) for number in range(10)]
        blocked = []
        for step in range(150):
            request = random.choice(requests)
            action = random.choice(["ask", "ask", "wait", "wait", "wait", "crash", "release", "tick", "tick", "stall"])
            if action in ("ask", "wait") and request not in world.waits:
                world.apply(request)
                if action == "wait" and world.granted_at(request) is not None:
                    world.wait(request)
                elif not step % 3:
                    blocked.append(wait_until_available(world.backend, world.blocked_loop, NAME, request.token))
                    Coroutine(blocked[-1], lambda _: None).resume()
            elif action in ("crash", "release"):
                world.cancel(request)
                if action == "release":
                    world.release(request)
            waiting = list(world.waits)
            if action == "stall" and not step % 4:
                # The others claim their turns while this node does not run, so its waiters can lose their places.
                world.backend.advance_time(TTL + 2 * CLAIM_WINDOW_NS)
                world.apply(request)
            world.run(TICK_NS if action == "tick" else 0)
            if any(world.granted_at(each) is None for each in world.waits):
                world.run(RETRY_NS)
                assert all(world.granted_at(each) is not None for each in world.waits), (seed, step)
                world.run(TICK_NS - RETRY_NS)
            for each in waiting:
                if (time := world.granted_at(each)) is not None:
                    assert (each in world.waits) == (world.loop.now() < time), (seed, step, each)
                    overtaken += action == "tick" and each not in world.waits
        for request in requests:
            world.cancel(request)
        for work in blocked:
            work.close()
        assert not len(world.backend.watchers)
    assert overtaken > 25


@pytest.mark.slow
@pytest.mark.parametrize("permits", [0, 3])
@pytest.mark.parametrize("held_ns", [0, 3 * CLAIM_WINDOW_NS])
def test_a_handover_wakes_only_the_front_of_the_queue(permits, held_ns) -> None:
    """The next waiter gets the lock, and the one behind it sets a timer in case that waiter has crashed."""
    world, holders = World(), max(permits, 1)
    requests = [new_request(number, "abc"[number % 3], permits) for number in range(holders + WAITERS_MAX // 10)]
    for request in requests:
        world.apply(request)
    for request in requests[holders:]:
        world.wait(request)
    world.run()
    for holder, successor in zip(requests[:20], requests[holders:], strict=False):
        world.loop.wakeups, waiting = 0, [each for each in world.waits if each is not successor]
        world.release(holder)
        world.run()
        assert list(world.waits) == waiting
        world.apply(successor)
        world.run(held_ns // holders)
        assert world.loop.wakeups <= 3


def test_waiters_that_share_a_claim_window_keep_their_order() -> None:
    """A remote client's wait restarts with each long poll, so the order of the waits is not that of the queue."""
    world, ended = World(), []
    holder, crashed, *requests = [new_request(number, "a", 0) for number in range(5)]
    for request in (holder, crashed, *requests):
        world.apply(request)
    for request in reversed(requests):
        work = wait_until_available(world.backend, world.loop, NAME, request.token)
        Coroutine(work, lambda _, request=request: ended.append(request)).resume()
    world.release(holder)
    world.run()
    world.run(CLAIM_WINDOW_NS)
    assert ended == requests


def test_every_waiter_uses_its_own_timer_while_the_node_has_no_contact() -> None:
    """The cluster time then stands still, so the waiters must not wait out their times one after another."""
    world = World()
    requests = [new_request(number, "a", 1) for number in range(4)]
    for request in requests:
        world.apply(request)
    for request in requests[1:]:
        world.wait(request)
    world.backend.watchers.in_contact = False
    world.release(requests[0])
    world.loop.run()
    world.backend.watchers.catch_up()
    world.loop.run()
    world.loop.now = lambda: CLAIM_WINDOW_NS
    world.loop.run()
    assert not world.waits


@pytest.mark.parametrize("is_released", [False, True])
def test_a_waiter_that_the_node_has_not_queued_pauses_until_the_lock_changes(is_released) -> None:
    """A lagging node would otherwise send one request after another to the leader."""
    world, holder = World(), new_request(0, "a", 0)
    world.apply(holder)
    world.run()
    world.wait(new_request(1, "a", 0))
    world.run(RETRY_NS // 2)
    assert world.waits

    if is_released:
        world.release(holder)
    world.run(0 if is_released else RETRY_NS)
    assert not world.waits
