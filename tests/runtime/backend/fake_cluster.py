"""The trio API on one in-memory state machine, on virtual time, with faults aimed at single requests.

There is no Raft, so a test takes a few milliseconds. Use it for what a client does about each reply; use
``huton.testing`` for what a cluster does.

    @on_fake_cluster
    async def test_a_lost_reply(cluster):
        node = cluster.node()
        node.fail(OutcomeUnknown, Acquire, applied=True)
        ...

A test also fails if one of its faults met no request, or if huton logged a warning that ``take_logs`` did not return.
"""

from __future__ import annotations

import inspect
import logging
from contextlib import contextmanager
from functools import wraps
from logging.handlers import BufferingHandler
from math import inf
from random import Random
from threading import get_ident
from uuid import uuid4

import attrs
import pytest
import trio
from trio.testing import MockClock

import huton
from huton._runtime.backend.leases.lock_lease import local_lease
from huton._runtime.backend.leases.lock_tasks import HeldLeases, TaskSleeper
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton._runtime.backend.waiting.job_waiter import JobWaiter
from huton._runtime.eventloop.thread_guard import NO_THREAD, ThreadGuard
from huton._runtime.eventloop.wakeup import Wakeup
from huton.core.kv.commands import decode_command
from huton.core.kv.machine import KeyValueMachine
from huton.core.raft.types import DATA_VERSION
from tests.runtime.backend.fake_backend import FakeBackend

S = 1_000_000_000
ROUND_TRIP_S = 0.002
TEST_S_MAX = 3_600

TRANSIENT = (huton.NoLeader, huton.OutcomeUnknown, huton.Overloaded, huton.StorageFull)
"""The errors that background work outlasts. ``test_lock_lease.py`` compares this list with the product's."""


def on_fake_cluster(test):
    """Run the async *test* with a ``FakeCluster`` as its first argument."""

    async def main(arguments, logs):
        levels = None
        with trio.fail_after(TEST_S_MAX):
            async with trio.open_nursery() as nursery:
                cluster = FakeCluster(nursery, logs)
                await test(cluster, **arguments)
                levels = cluster.take_logs()
                nursery.cancel_scope.cancel()
        assert levels is not None, "a stray cancellation has ended the test"
        assert levels == [], f"unexpected log records: {levels}"
        assert all(fault.hits for fault in cluster.faults), f"a fault met no request: {cluster.faults}"

    @wraps(test)
    def run(**arguments):
        logger, handler, thread = logging.getLogger("huton"), BufferingHandler(inf), get_ident()
        handler.addFilter(lambda record: record.levelno >= logging.WARNING and record.thread == thread)
        logger.addHandler(handler)
        try:
            trio.run(main, arguments, handler.buffer, clock=MockClock(autojump_threshold=0))
        finally:
            logger.removeHandler(handler)

    run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
    return run


def about(seconds):
    """Return a value that equals *seconds*, give or take a few round trips."""
    return pytest.approx(seconds, abs=10 * ROUND_TRIP_S)


@contextmanager
def takes(seconds):
    """Check the duration of the block."""
    started = trio.current_time()
    yield
    assert trio.current_time() - started == about(seconds)


async def settle():
    """Let the requests in progress end."""
    await trio.sleep(5 * ROUND_TRIP_S)


def block_process(seconds):
    """Let time pass while no task runs."""
    trio.lowlevel.current_clock().jump(seconds)


def bug():
    """Return an unexpected error. Its message is unique, because huton logs each one only once."""
    return ZeroDivisionError(uuid4().hex)


class Clock:
    """trio's clock in nanoseconds, from an arbitrary start. The wall clock starts at ``utc_start``."""

    utc_start = 1_800_000_000 * S

    def now(self):
        return 10_000 * S + round(trio.current_time() * S)

    def utc(self):
        return self.utc_start + round(trio.current_time() * S)

    async def sleep_until(self, deadline_ns):
        await trio.sleep(max(0, deadline_ns - self.now()) / S)


@attrs.define(eq=False)
class Fault:
    """Delays the next *times* commands or queries of the type *kind*, and then fails them if it has an *error*."""

    node: FakeNode = attrs.field(repr=False)
    kind: type
    error: object
    delay_s: float
    times: float
    applied: bool
    hits: int = 0

    def end(self):
        self.times = 0

    async def strike(self):
        await trio.sleep(self.delay_s)
        if self.error is not None:
            raise self.error("injected") if isinstance(self.error, type) else self.error


class FakeCluster:
    """The state machine, and a task that sweeps it as a leader does."""

    def __init__(self, nursery, logs):
        self.store = FakeBackend(DATA_VERSION)
        self.faults = []
        self.nursery = nursery
        self._logs = logs
        self._count = 0
        self._changed = Wakeup()
        nursery.start_soon(self._sweep)

    def node(self):
        """Return the node of a new process."""
        self._count += 1
        return FakeNode(self, self._count)

    def start(self, function, *args, **kwargs):
        """Call the async *function* in the background."""
        call = Call()
        self.nursery.start_soon(call.run, function, args, kwargs)
        return call

    def take_logs(self):
        """Return the levels of the warnings and errors since the last call."""
        levels = [record.levelname for record in self._logs]
        self._logs.clear()
        return levels

    def update_time(self):
        self.store.advance_time(round(trio.current_time() * S) - self.store.cluster_time)
        return self.store.cluster_time

    async def apply(self, command):
        self.update_time()
        result = await self.store.submit(command)
        self.store.watchers.dispatch(self.store.cluster_time)
        self._changed.set()
        return result

    async def _sweep(self):
        while True:
            due_at, command = KeyValueMachine().next_maintenance(self.store.state()) or (inf, b"")
            with trio.move_on_at(max(due_at / S, trio.current_time()) + ROUND_TRIP_S) as timer:
                await self._changed.wait()
            if timer.cancelled_caught:
                await self.apply(command)


class Call:
    """A call in the background. ``outcome`` is its result or its exception, once ``ended_at`` is set."""

    def __init__(self):
        self.outcome = self.ended_at = None
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self.cancel = self._scope.cancel

    async def run(self, function, args, kwargs):
        with self._scope:
            try:
                self.outcome = await function(*args, **kwargs)
            except Exception as error:
                self.outcome = error
        self.ended_at = trio.current_time()
        self._ended.set()

    async def result(self):
        await self._ended.wait()
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome


class FakeNode(huton.Node):
    """A node with controls for tests."""

    def __init__(self, cluster, number):
        self.backend = _Backend(cluster, self, number)
        super().__init__(self.backend)

    def fail(self, error, kind=object, *, times=1, applied=False, after=0):
        """Raise *error* for requests of the type *kind*. With *applied*, they take effect first."""
        self.backend.cluster.faults.append(fault := Fault(self, kind, error, after, times, applied))
        return fault

    def delay(self, seconds, kind=object, *, times=1, applied=False):
        """Delay requests of the type *kind*, or with *applied* only their replies."""
        return self.fail(None, kind, times=times, applied=applied, after=seconds)

    def sent(self, kind=object):
        """Return the commands and queries of the type *kind* that this node has sent."""
        return [request for _, request in self.backend.requests if isinstance(request, kind)]

    def times(self, kind):
        """Return when those were sent."""
        return [time for time, request in self.backend.requests if isinstance(request, kind)]

    async def stop(self):
        """Close the node."""
        await self.backend.held_leases.release_all(lambda: True)
        await self.kill()

    async def kill(self):
        """End the node's tasks without releasing anything."""
        self.backend.guard.close()
        for call in self.backend.tasks:
            call.cancel()
        await trio.sleep(1e-6)

    @contextmanager
    def seen_from(self, where):
        """Make the calls of the block look as if they came from another "thread" or from a forked "child"."""
        thread_id = self.backend.guard.thread_id
        own, thread_id[0] = thread_id[0], {"thread": thread_id[0] + 1, "child": NO_THREAD}[where]
        try:
            yield
        finally:
            thread_id[0] = own


class _Backend(ReplicaBackend):
    """The ``NodeBackend``. It reports a long command up to the time ``delayed_until`` on trio's clock."""

    is_remote = False

    def __init__(self, cluster, node, number):
        super().__init__(_Replica(cluster, self))
        self.cluster, self.node, self.name = cluster, node, f"n{number}"
        self.guard, self.clock, self.random, self.held_leases = ThreadGuard(), Clock(), Random(number), HeldLeases()
        self.requests, self.tasks = [], []
        self.delayed_until = -inf

    def start_soon(self, work, *args):
        async def run(scope):
            with scope:
                await work(*args)
            self.tasks.remove(scope)

        if self.guard.is_open:
            self.tasks.append(scope := trio.CancelScope())
            self.cluster.nursery.start_soon(run, scope)

    def was_delayed_since(self, time):
        now = trio.current_time()
        return time <= self.clock.now() - (now - min(now, self.delayed_until)) * S

    def new_lease(self, command, on_lost):
        return local_lease(self.replica, TaskSleeper(self.replica, self.clock), command, on_lost)

    def new_job_waiter(self, name):
        return JobWaiter(self.replica, name)

    async def query(self, query, min_revision=None):
        return await self.request(query, super().query, query, min_revision)

    async def request(self, request, execute, *args):
        await trio.lowlevel.checkpoint_if_cancelled()
        self.requests.append((trio.current_time(), request))
        faults = [each for each in self.cluster.faults if each.node is self.node and each.hits < each.times]
        if fault := next((each for each in faults if isinstance(request, each.kind)), None):
            fault.hits += 1
        await trio.sleep(ROUND_TRIP_S / 2)
        if fault and not fault.applied:
            await fault.strike()
        result = await execute(*args)
        if fault and fault.applied:
            await fault.strike()
        await trio.sleep(ROUND_TRIP_S / 2)
        return result


class _Replica:
    """One node's access to the store. Like a remote client, it learns of a new data version only by asking."""

    def __init__(self, cluster, backend):
        self.data_version = cluster.store.data_version
        self._cluster, self._backend = cluster, backend

    def __getattr__(self, name):
        self._cluster.update_time()
        return getattr(self._cluster.store, name)

    async def wait_for_cluster(self):
        self.data_version = self._cluster.store.data_version

    async def request_version(self, version):
        pass

    async def checkpoint(self):
        await trio.lowlevel.checkpoint()

    async def submit(self, source):
        command = source if isinstance(source, bytes) else source()
        return await self._backend.request(decode_command(command), self._cluster.apply, command)

    async def wait_for_wakeup(self, watcher):
        woken = trio.Event()
        watcher.wait(woken.set)
        try:
            await woken.wait()
        finally:
            watcher.cancel_wait()
