"""``huton.aio``: using a node from asyncio."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from io import BytesIO
from pathlib import Path

import attrs
import pytest
import trio

import huton
from huton.aio import Bucket, Node, open_node
from huton.core.kv.backup import BackupReader
from tests.runtime.node.cluster import free_address, single_node_config
from tests.support.waiting import DEADLINE_S, asleep_at_least

pytestmark = pytest.mark.real_time


def test_node_and_bucket_calls_work(tmp_path: Path) -> None:
    """The results are the same as on trio."""

    async def main() -> None:
        async with asyncio.timeout(DEADLINE_S), open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            users = node.bucket("users")
            first = await users.set("ada", b"1")
            assert await users.get("ada") == users.get_local(b"ada") == b"1"
            assert await users.compare_and_set("ada", b"2", expected_revision=first) > first
            assert await users.increment("ada", 40) == 42
            await users.set_many({"bob": b"x", "cleo": b"y"})
            assert [entry.key for entry in await users.scan()] == [b"ada", b"bob", b"cleo"]
            assert [entry.key for entry in users.scan_local(start="b", limit=1, reverse=True)] == [b"cleo"]
            assert await users.get_many(["bob"]) == users.get_many_local([b"bob"]) == [await users.get_entry("bob")]
            async with node.view() as view:
                assert await users.delete("ada", "bob", "?") == 2
                assert view.bucket("users").count() == 3
                assert view.buckets() == await node.buckets() == [b"users"]
            assert await users.count() == users.count_local() == 1
            with pytest.raises(huton.CompareFailed):
                await users.set("ada", b"1", only_if="present")
            assert node.status().members == node.members()
            assert (await node.metrics()).keys == {b"users": 1}
            assert BackupReader(BytesIO(b"".join([block async for block in node.backup()]))).check() == 1
        with pytest.raises(huton.Closed, match="this node is closed"):
            await users.get("ada")
        with pytest.raises(huton.Closed, match="this node is closed"):
            users.get_local("ada")

    asyncio.run(main())


def test_a_cancelled_call_ends_on_both_sides(tmp_path: Path) -> None:
    """The two-node cluster never bootstraps, so each call waits until it is cancelled."""

    async def main() -> None:
        config = attrs.evolve(single_node_config(tmp_path), expect=2, peers=str(free_address()))
        async with open_node(config) as node:
            for wait in (node.wait_ready, node.buckets, lambda: node.bucket("b").set("k", b"v")):
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.02):
                        await wait()
            waiting = asyncio.create_task(node.wait_ready())
            await asyncio.sleep(0)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting

    asyncio.run(main())
    assert "huton" not in {thread.name for thread in threading.enumerate()}


def test_a_cancelled_block_closes_its_node(tmp_path: Path) -> None:
    """Whenever the cancellation arrives, the data directory can be opened again."""

    async def hold() -> None:
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            await asyncio.sleep(DEADLINE_S)

    async def main() -> None:
        for delay in (0, 0.001, 0.003, 0.01, 0.03, 0.1):
            task = asyncio.create_task(hold())
            await asleep_at_least(delay)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()

    asyncio.run(main())


def test_other_event_loops_and_threads_may_use_a_node(tmp_path: Path) -> None:
    """Each result is delivered to the event loop that made the call."""

    async def write(bucket: Bucket, key: str) -> bytes | None:
        await bucket.set(key, key.encode())
        return await bucket.get(key)

    async def main() -> None:
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            bucket = node.bucket("b")
            found = await asyncio.gather(
                *(asyncio.to_thread(asyncio.run, write(bucket, f"{number}")) for number in range(5)),
                *(write(bucket, f"{number}") for number in range(5, 10)),
            )
            assert found == [b"%d" % number for number in range(10)]

    asyncio.run(main())


def test_error_outside_asyncio_names_the_right_function(tmp_path: Path) -> None:
    """huton.open_node does the same under asyncio."""

    async def main() -> None:
        with pytest.raises(huton.WrongThread, match=r"huton\.open under trio"):
            async with open_node(single_node_config(tmp_path)):
                pass

    trio.run(main)


def fail(node: Node) -> Callable[[], None]:
    """Return a function that makes *node* fail with a fatal error."""
    core = node._inner._backend.core

    def end() -> None:
        core._fail(huton.NameTaken("another node has this name"))

    return end


def test_node_failure_cancels_the_block_and_raises(tmp_path: Path) -> None:
    """As on trio, the node's error is raised wherever the block waits, and no cancellation leaks out of it."""

    async def main() -> None:
        async def clean_up_badly(delay: float) -> None:
            try:
                await asleep_at_least(delay)
            finally:
                raise LookupError("the block's own")

        async def ignore(delay: float) -> None:
            with suppress(asyncio.CancelledError):
                await asleep_at_least(delay)

        for wait in (asyncio.sleep, clean_up_badly, ignore, None):
            with pytest.raises(huton.NameTaken, match="another node"):
                async with open_node(single_node_config(tmp_path)) as node:
                    await node.wait_ready()
                    node._loop.run_sync(fail(node))
                    if wait is not None:
                        await wait(DEADLINE_S)
        task = asyncio.current_task()
        assert task is not None
        assert not task.cancelling()
        await asyncio.sleep(0)

    asyncio.run(main())


def test_transactions_of_many_tasks(tmp_path: Path) -> None:
    """Functions may be async or plain. A cancelled or failed transaction writes nothing."""

    async def add(transaction: huton.aio.Transaction, amount: int) -> int:
        sums = transaction.bucket("sums", codec="json")
        total: int = sums.get("all", 0) + amount
        await asyncio.sleep(0)
        sums.set("all", total)
        return total

    def fail(transaction: huton.aio.Transaction) -> None:
        transaction.bucket("sums").delete("all")
        raise ZeroDivisionError

    async def main() -> None:
        async with asyncio.timeout(DEADLINE_S), open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            totals = await asyncio.gather(*[node.transact(add, 1) for _ in range(10)])
            assert sorted(totals) == list(range(1, 11))
            with pytest.raises(ZeroDivisionError):
                await node.transact(fail)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.01), node.transaction() as transaction:
                    transaction.bucket("sums").delete("all")
                    await asyncio.sleep(DEADLINE_S)
            with pytest.raises(huton.Conflict):
                async with node.transaction() as transaction:
                    assert transaction.bucket("sums").get("all") == b"10"
                    with huton.outside_transaction():
                        await node.bucket("sums").set("all", b"11")
                    transaction.bucket("sums").set("all", b"12")
            assert await node.bucket("sums").get("all") == b"11"

    asyncio.run(main())
