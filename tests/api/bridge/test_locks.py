"""Locks on asyncio and in threads, and how each runtime reports a lost lock."""

from __future__ import annotations

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

import pytest

import huton
from huton._api.bridge import threads
from huton._api.bridge.asyncio import call
from huton._runtime.backend.submit import submit
from huton.core.kv.commands import Release
from huton.core.kv.results import ChangeResult
from tests.api.bridge.interrupts import Injection, Interrupt, interrupt
from tests.runtime.node.cluster import single_node_config
from tests.support.waiting import DEADLINE_S, asleep_at_least, wait_until

pytestmark = pytest.mark.real_time


@pytest.mark.usefixtures("steady_clock")
def test_locks_on_asyncio(tmp_path: Path) -> None:
    """Losing the lock cancels the block and raises LockLost. Other cancellations propagate unchanged."""

    async def main() -> None:
        async with asyncio.timeout(DEADLINE_S), huton.aio.open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            inside = 0

            async def work() -> int:
                nonlocal inside
                async with node.lock("job") as lock:
                    inside += 1
                    assert inside == 1
                    await node.bucket("b").set("k", b"", holding=lock)
                    inside -= 1
                    return lock.fence

            assert len(set(await asyncio.gather(*[work() for _ in range(5)]))) == 5

            with pytest.raises(huton.LockLost, match="was lost"):
                async with node.lock("job", ttl=0.5) as lock:
                    await force_release(node, lock)
                    await asyncio.sleep(DEADLINE_S)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05), node.lock("job"):
                    await asyncio.sleep(DEADLINE_S)
            task = asyncio.current_task()
            assert task is not None
            assert not task.cancelling()

            fences = []
            async for term in node.lead("scheduler", ttl=0.5):
                async with term:
                    fences.append(term.fence)
                    if len(fences) == 1:
                        await force_release(node, term)
                        await asyncio.sleep(DEADLINE_S)
                if len(fences) == 2:
                    break
            assert fences[0] < fences[1]

    asyncio.run(main())


async def force_release(node: huton.aio.Node, lock: huton.aio.Lock) -> None:
    """Release *lock* without its holder's knowledge."""
    await call(node._loop, steal, lock._inner)


async def steal(lock: huton.Lock) -> None:
    """Release *lock* without its holder's knowledge. Runs in the node's event loop."""
    assert lock._acquisition is not None
    assert lock._acquisition.lease is not None
    await submit(lock._backend.replica, Release(lock.name, lock._acquisition.lease._command.token), ChangeResult)


def test_cancelled_acquire_does_not_keep_the_lock(tmp_path: Path) -> None:
    """This holds whenever the cancellation arrives."""

    async def main() -> None:
        async with asyncio.timeout(DEADLINE_S), huton.aio.open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            for wait in range(12):
                task = asyncio.create_task(node.lock("job").acquire())
                for _ in range(wait):
                    await asyncio.sleep(0)
                await asleep_at_least(0.001 * (wait % 3))
                taken = task.done()
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task
                if not taken:
                    async with node.lock("job", timeout=DEADLINE_S):
                        pass
                else:
                    return

    asyncio.run(main())


@pytest.mark.usefixtures("steady_clock")
def test_locks_in_threads(tmp_path: Path) -> None:
    """``check`` raises LockLost after a loss, and so does the end of a block, unless it raises or is a term."""
    with huton.sync.open_node(single_node_config(tmp_path)) as node:
        node.wait_ready(timeout=DEADLINE_S)
        inside: list[int] = []

        def work() -> None:
            with node.lock("job") as lock:
                inside.append(1)
                assert len(inside) == 1
                lock.check()
                node.bucket("b").set("k", b"", holding=lock)
                inside.pop()

        def lose(lock: huton.sync.Lock) -> None:
            threads.call(node._loop, None, steal, lock._inner)
            with pytest.raises(huton.LockLost, match="is not held"):
                wait_until(lock.check, "LockLost")

        with ThreadPoolExecutor(5) as pool:
            for future in [pool.submit(work) for _ in range(5)]:
                future.result()

        with node.lock("job"):
            with pytest.raises(huton.LockTaken):
                node.lock("job", timeout=0).acquire()
            with pytest.raises(TimeoutError):
                node.lock("job").acquire(timeout=0.05)

        with pytest.raises(huton.LockLost, match="was lost"), node.lock("job", ttl=0.3) as lock:
            lose(lock)
        with pytest.raises(KeyError), node.lock("job", ttl=0.3) as lock:
            lose(lock)
            raise KeyError

        for term in node.lead("scheduler", ttl=0.3):
            with term:
                lose(term)
                term.check()
            break
        with node.lock("scheduler", timeout=DEADLINE_S):
            pass


def test_a_thread_that_fails_to_acquire_releases_nothing(tmp_path: Path) -> None:
    """The holder keeps the lock if another thread is refused or interrupted, even if that thread calls ``release``."""

    def fail() -> None:
        for number in count():
            injection = Injection(number, interrupt)
            with pytest.raises((huton.InvalidRequest, Interrupt)), injection.active(), lock:
                pass
            if injection.where is None:
                break
        with pytest.raises(huton.InvalidRequest, match="in use"):
            lock.acquire(timeout=0)
        lock.release()

    with huton.sync.open_node(single_node_config(tmp_path)) as node, ThreadPoolExecutor(1) as other:
        node.wait_ready(timeout=DEADLINE_S)
        with node.lock("job", ttl=600) as lock:
            other.submit(fail).result()
            node.bucket("b").set("k", b"", holding=lock)


def test_locks_are_not_reentrant(tmp_path: Path) -> None:
    """A thread or an asyncio task gets an error instead of a deadlock."""

    async def main() -> None:
        async with asyncio.timeout(DEADLINE_S), huton.aio.open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            async with node.lock("job"):
                with pytest.raises(huton.InvalidRequest, match="not re-entrant"):
                    await node.lock("job").acquire()
                child = asyncio.create_task(node.lock("job").acquire())
                await asyncio.sleep(0)
            assert await child

    asyncio.run(main())
    with huton.sync.open_node(single_node_config(tmp_path)) as node:
        node.wait_ready(timeout=DEADLINE_S)
        with node.lock("job"), pytest.raises(huton.InvalidRequest, match="not re-entrant"), node.lock("job"):
            pass


def test_a_block_may_be_left_in_another_thread(tmp_path: Path) -> None:
    """Web frameworks enter and leave a dependency in different pool threads. Inspecting ``__exit__`` has no effect."""
    with huton.sync.open_node(single_node_config(tmp_path)) as node, ThreadPoolExecutor(1) as other:
        node.wait_ready(timeout=DEADLINE_S)
        stack = ExitStack()
        lock = stack.enter_context(node.lock("job", ttl=600))
        inspect.getmembers(lock)
        node.bucket("b").set("k", b"", holding=lock)
        other.submit(stack.close).result()
        assert node.lock("job").acquire(timeout=DEADLINE_S)
