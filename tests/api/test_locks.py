"""``Node.lock`` and ``Node.lead``: mutual exclusion, queueing, loss and fencing."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.lowlevel

import huton
from huton import InvalidRequest, LockLost, LockTaken, Node, open_node
from huton._runtime.backend.submit import submit
from huton.core.kv.commands import Release
from huton.core.kv.coordination.locks import get_lock
from huton.core.kv.results import ChangeResult
from tests.runtime.node.cluster import local_cluster, single_node_config
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@asynccontextmanager
async def open_ready_node(tmp_path: Path) -> AsyncIterator[Node]:
    with trio.fail_after(DEADLINE_S):
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            yield node


def waiter_labels(node: Node, name: bytes) -> list[str]:
    """Return the labels of the waiters for the lock *name*."""
    lock = get_lock(node._backend.replica.state(), name)
    return [] if lock is None else [party.label for party in lock.queue]


async def force_release(node: Node, name: bytes) -> None:
    """Release the lock *name* without its holder's knowledge, as an operator would."""
    lock = get_lock(node._backend.replica.state(), name)
    assert lock is not None
    await submit(node._backend.replica, Release(name, lock.holder.token), ChangeResult)


@pytest.mark.slow
async def test_lock_is_exclusive_and_granted_in_arrival_order(tmp_path: Path) -> None:
    """Waiters on several nodes get the lock without delay, each with a higher fencing token."""
    held: list[tuple[int, int]] = []
    inside = 0

    async def work(node: Node, number: int) -> None:
        nonlocal inside
        async with node.lock("nightly", label=str(number)) as lock:
            inside += 1
            assert inside == 1
            held.append((lock.fence, number))
            await trio.lowlevel.checkpoint()
            lock.check()
            inside -= 1

    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        first = cluster.node("n1")
        with trio.fail_after(DEADLINE_S):  # The TTLs are longer.
            async with trio.open_nursery() as nursery, first.lock("nightly"):
                for number in range(9):
                    nursery.start_soon(work, cluster.node(f"n{number % 3 + 1}"), number)
                    await until(lambda: len(waiter_labels(first, b"nightly")) == number + 1, "a place in the queue")  # noqa: B023

    assert held == sorted(held)
    assert [number for _, number in held] == list(range(9))


async def test_uncontended_lock_costs_two_writes(tmp_path: Path) -> None:
    """One write acquires the lock, and one releases it."""
    async with open_ready_node(tmp_path) as node:
        for _ in range(3):
            before = node._backend.replica.revision
            async with node.lock("quiet"):
                pass
            assert node._backend.replica.revision == before + 2


@pytest.mark.usefixtures("steady_clock")
async def test_lock_is_renewed_while_the_block_runs(tmp_path: Path) -> None:
    """A waiter gets the lock after the block, not when the first TTL ends."""
    async with open_ready_node(tmp_path) as node:
        async with node.lock("long", ttl=0.4) as lock:
            since = node._backend.replica.cluster_time
            while node._backend.replica.cluster_time - since <= 2 * 0.4e9:
                with pytest.raises(LockTaken):
                    async with node.lock("long", ttl=0.4, timeout=1):
                        pass
            lock.check()
        async with node.lock("long", timeout=0) as other:
            assert other.fence > lock.fence
        with pytest.raises(LockLost, match="released"):
            lock.check()


@pytest.mark.usefixtures("steady_clock")
async def test_losing_the_lock_cancels_the_block_and_raises(tmp_path: Path) -> None:
    """The next renewal detects that an operator has released the lock."""
    async with open_ready_node(tmp_path) as node:
        with pytest.raises(LockLost, match="another client released it"):
            async with node.lock("job", ttl=0.6):
                await force_release(node, b"job")
                await trio.sleep_forever()
        with pytest.raises(ZeroDivisionError):
            async with node.lock("job", timeout=0):
                raise ZeroDivisionError


async def test_waiter_leaves_the_queue_on_timeout_or_cancellation(tmp_path: Path) -> None:
    async with open_ready_node(tmp_path) as node, node.lock("busy"):
        with pytest.raises(TimeoutError):
            await node.lock("busy", timeout=0.05).acquire()
        await until(lambda: waiter_labels(node, b"busy") == [], "an empty queue")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.lock("busy", label="me").acquire)
            await until(lambda: waiter_labels(node, b"busy") == ["me"], "a place in the queue")
            nursery.cancel_scope.cancel()
        await until(lambda: waiter_labels(node, b"busy") == [], "an empty queue")


async def test_lock_object_serves_one_holder_at_a_time(tmp_path: Path) -> None:
    """Otherwise one caller could release another caller's lock."""
    async with open_ready_node(tmp_path) as node:
        lock = node.lock("mine")
        assert lock.fence == 0
        with pytest.raises(LockLost, match="not acquired"):
            lock.check()
        async with lock:
            with pytest.raises(InvalidRequest, match="in use"):
                await lock.acquire()
            lock.check()
        async with lock:
            lock.check()


@pytest.mark.usefixtures("steady_clock")
async def test_lead_yields_a_new_term_after_each_block(tmp_path: Path) -> None:
    """The loop continues after a loss, and the lock is released when a block ends."""
    fences = []
    async with open_ready_node(tmp_path) as node, aclosing(node.lead("scheduler", ttl=0.6)) as terms:
        async for term in terms:
            async with term:
                fences.append(term.fence)
                if len(fences) == 1:
                    await force_release(node, b"scheduler")
                    await trio.sleep_forever()
            if len(fences) == 3:
                break
        await node.lock("scheduler", timeout=0).acquire()

    assert fences == sorted(set(fences))


async def test_bad_arguments_are_refused(tmp_path: Path) -> None:
    """The error is raised immediately, and names the argument."""
    async with open_ready_node(tmp_path) as node:
        for bad, message in (
            ({"name": ""}, "lock name .* got 0"),
            ({"name": 7}, "lock name .* got int"),
            ({"name": "x", "ttl": 0}, "ttl is 0"),
            ({"name": "x", "label": "l" * 101}, "label .* got 101"),
            ({"name": "x", "timeout": -1}, "timeout is -1"),
        ):
            with pytest.raises(huton.InvalidRequest, match=message):
                node.lock(**bad)  # type: ignore[arg-type]


async def test_fenced_writes_succeed_only_while_the_lock_is_held(tmp_path: Path) -> None:
    """This covers every write, transactions, conditions, and tokens built from a name and a fence."""
    async with open_ready_node(tmp_path) as node:
        bucket, coded = node.bucket("b"), node.bucket("j", codec="json")
        async with node.lock("writer") as lock:
            revision = await bucket.set("k", b"1", holding=lock)
            with pytest.raises(huton.CompareFailed):
                await bucket.set("k", b"1", only_if="absent", holding=lock)
            assert await bucket.compare_and_set("k", b"2", expected_revision=revision, holding=lock) > revision
            assert await coded.set("k", [1], ttl=600, holding=SimpleNamespace(name="writer", fence=lock.fence))
            assert await bucket.increment("n", holding=lock) == 1
            assert await node.transact(lambda t: t.bucket("b").set("t", b"1"), holding=lock) is None

        def write(t: huton.Transaction) -> None:
            t.bucket("b").set("t", b"2")

        before = [(entry.key, entry.value) for entry in await bucket.scan()]
        late: list[Callable[[], Awaitable[object]]] = [
            lambda: bucket.set("k", b"late", holding=lock),
            lambda: bucket.set_many({"k": b"late"}, holding=lock),
            lambda: bucket.compare_and_set("new", b"late", expected_revision=0, holding=lock),
            lambda: bucket.compare_and_delete("k", expected_revision=revision, holding=lock),
            lambda: bucket.delete("k", holding=lock),
            lambda: bucket.clear(holding=lock),
            lambda: bucket.increment("n", holding=lock),
            lambda: bucket.expire("k", 1, holding=lock),
            lambda: bucket.persist("k", holding=lock),
            lambda: coded.delete("k", holding=lock),
            lambda: node.transact(write, holding=lock),
        ]
        for write_late in late:
            with pytest.raises(LockLost, match="nothing was written"):
                await write_late()
        assert [(entry.key, entry.value) for entry in await bucket.scan()] == before
        with pytest.raises(InvalidRequest, match="expected a lock"):
            await bucket.set("k", b"", holding="writer")  # type: ignore[arg-type]
        with pytest.raises(LockLost, match="was not acquired"):
            await bucket.set("k", b"", holding=node.lock("writer"))


async def test_waiting_for_a_lock_inside_its_block_is_refused(tmp_path: Path) -> None:
    """The deadlock check applies only to the same task, and only without a timeout."""
    async with open_ready_node(tmp_path) as node, trio.open_nursery() as nursery:
        async with node.lock("job"), node.lock("other"):
            with pytest.raises(InvalidRequest, match="not re-entrant"):
                async with node.lock("job"):
                    pass
            with pytest.raises(InvalidRequest, match="not re-entrant"):
                await anext(node.lead("job"))
            with pytest.raises(LockTaken):
                await node.lock("job").acquire(timeout=0.01)
            nursery.start_soon(node.lock("job", label="child").acquire)
            await until(lambda: waiter_labels(node, b"job") == ["child"], "a place in the queue")
        async with node.lock("other"):
            pass


async def test_a_task_that_fails_to_acquire_releases_nothing(tmp_path: Path) -> None:
    """A task may still release a lock that another task acquired on its behalf."""

    async def fail() -> None:
        with pytest.raises(InvalidRequest, match="in use"):
            await lock.acquire()
        await lock.release()

    async with open_ready_node(tmp_path) as node:
        lock = node.lock("job")
        await lock.acquire()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail)
        lock.check()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lock.release)
        assert await node.lock("job").acquire(timeout=0)
