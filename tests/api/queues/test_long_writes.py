"""Waiting behind writes that outlast a lease costs no try, lease or lock."""

from __future__ import annotations

from functools import partial

import pytest
import trio

import huton
from huton.core.kv.commands import Increment, decode_command
from huton.sim.model.pacer import SLICES, SimPacer
from huton.sim.model.replica import ObservedMachine
from huton.sim.options import Options
from huton.testing import faults, open_cluster

pytestmark = pytest.mark.slow

LEASE_S, WRITE_S = 2, 8


@pytest.fixture
def cluster(monkeypatch):
    """A simulated cluster that takes ``WRITE_S`` to apply the command of ``start_long_write``."""
    apply = ObservedMachine.apply

    def apply_slowly(machine, context, command, state):
        machine.pacer._slice_ns = WRITE_S * 10**9 // SLICES
        is_long = isinstance(decode_command(command), Increment) and not machine._member.replica.is_applying
        with monkeypatch.context() as patch:
            patch.setattr(SimPacer, "is_long", lambda *_: is_long)
            return apply(machine, context, command, state)

    monkeypatch.setattr(faults, "Options", partial(Options, long_commands=1e-12))
    monkeypatch.setattr(ObservedMachine, "apply", apply_slowly)
    with open_cluster() as cluster:
        yield cluster


async def long_writes(node, count):
    """Start each write just before the previous one ends."""
    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(node.bucket("b").increment, "long write")
            await trio.sleep(WRITE_S - 1)


async def start_long_write(node, count=1):
    node._backend.start_soon(long_writes, node, count)
    await trio.sleep(0.2)


def run(cluster, program):
    return cluster.start(program, on="n1", loop="trio").wait()["n1"]


@pytest.mark.parametrize("timeout", [None, 0])
@pytest.mark.parametrize("writes", [1, 3])
def test_take_uses_no_try(cluster, writes, timeout):
    async def program(node):
        queue = node.queue("q", lease=LEASE_S, tries=1)
        await queue.put_many([b"first", b"second"])
        await (await queue.take()).ack()
        await start_long_write(node, writes)
        async with await queue.take(timeout=timeout) as job:
            await trio.sleep(LEASE_S)
        return job.attempt

    assert run(cluster, program) == 1


def test_takes_of_several_workers_use_no_try(cluster):
    """Each take finds that the lease of the previous one has expired, and gets the same job."""
    attempts = []

    async def program(node, delay):
        queue = node.queue("q", lease=LEASE_S)
        first = await queue.take()
        await trio.sleep(1)
        await start_long_write(node, 0 if delay else 1)
        await trio.sleep(delay)
        node._backend.start_soon(first.ack)
        if job := await queue.take(timeout=WRITE_S):
            await trio.sleep(1)
            attempts.append((await queue.get(job.id)).attempts)
            await job.ack()

    cluster.queue("q", lease=60).put_many([b""] * 3)
    cluster.queue("q", lease=LEASE_S).put(b"")
    for worker in [cluster.start(partial(program, delay=2.6 * n), on=f"n{n + 1}", loop="trio") for n in range(3)]:
        worker.wait()

    assert attempts == [1]


@pytest.mark.parametrize("action", ["ack", "retry", "fail", "release"])
def test_end_of_a_job_is_confirmed(cluster, action):
    async def program(node):
        queue = node.queue("q", lease=LEASE_S)
        await queue.put(b"")
        job = await queue.take()
        await start_long_write(node)
        await getattr(job, action)()

    run(cluster, program)


def test_acknowledgement_gives_up_once_the_node_is_cut_off(cluster):
    async def program(node):
        await node.queue("q", lease=LEASE_S).put(b"")
        job = await node.queue("q").take()
        await start_long_write(node)
        await trio.sleep(WRITE_S + 1)
        with pytest.raises(huton.OutcomeUnknown):
            await job.ack()

    cluster.bucket("b").set("ready", b"")
    worker = cluster.start(program, on="n1", loop="trio")
    cluster.sleep(WRITE_S + 1)
    cluster.partition("n1", ["n2", "n3"], seconds=60)
    worker.wait(within=20)


@pytest.mark.parametrize("has_conflict", [False, True])
def test_finishing_transaction_keeps_its_lease(cluster, has_conflict):
    async def program(node):
        queue = node.queue("q", lease=LEASE_S, tries=1)
        await queue.put(b"")
        async with await queue.take() as job:
            try:
                async with node.transaction(finishing=job) as transaction:
                    transaction.bucket("b").get("long write" if has_conflict else "other")
                    with huton.outside_transaction():
                        await start_long_write(node)
            except huton.Conflict:
                await trio.sleep(2 * LEASE_S)
                return True
        return False

    assert run(cluster, program) == has_conflict


@pytest.mark.parametrize("is_permit", [False, True])
def test_lock_is_acquired_with_a_valid_lease_and_released(cluster, is_permit):
    async def program(node):
        new = partial(node.semaphore, "s", 1) if is_permit else partial(node.lock, "l")
        await start_long_write(node, 2)
        async with new(ttl=LEASE_S):
            await trio.sleep(LEASE_S)
            await start_long_write(node)
        async with new(ttl=LEASE_S, timeout=0):
            pass

    run(cluster, program)


def test_blocking_pop_returns_its_element(cluster):
    async def program(node):
        inbox = node.bucket("b").as_deque("inbox")
        await inbox.append(b"first")
        await start_long_write(node)
        return await inbox.popleft(timeout=1)

    assert run(cluster, program) == b"first"
