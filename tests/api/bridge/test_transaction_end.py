"""What a transaction does with calls that outlive its block, and with a second block."""

import asyncio
import threading
from contextlib import nullcontext, suppress

import pytest
import trio

import huton
import huton.aio
import huton.sync
from huton._runtime.backend.transactions.transaction_buffer import TransactionBuffer
from huton.cli.agent_process import free_addresses
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    (bind,) = free_addresses(1)
    with huton.sync.open(tmp_path_factory.mktemp("member") / "data", shared=False, bind=bind) as node:
        node.wait_ready()
        yield node


@pytest.mark.parametrize("is_awaited", [False, True])
def test_task_cannot_write_while_another_thread_commits(member, monkeypatch, is_awaited):
    """On asyncio, such a write could be lost after it had returned, or be committed in part."""
    commit, has_tried = TransactionBuffer.commit, threading.Event()

    async def commit_late(buffer):
        await trio.to_thread.run_sync(has_tried.wait, DEADLINE_S)
        await commit(buffer)

    async def write(transaction, bucket):
        try:
            if is_awaited:
                await bucket.within(transaction).set("late", b"")
            else:
                transaction.bucket(bucket.name).set("late", b"")
        finally:
            has_tried.set()

    async def main():
        async with huton.aio.connect(member.address, request_timeout=DEADLINE_S) as node:
            bucket = node.bucket(f"late {is_awaited}")
            async with node.transaction() as transaction:
                await bucket.within(transaction).set("early", b"")
                task = asyncio.create_task(write(transaction, bucket))
            with pytest.raises(huton.Closed):
                await task
            assert [key async for key in bucket] == [b"early"]

    monkeypatch.setattr(TransactionBuffer, "commit", commit_late)
    asyncio.run(main())


@pytest.mark.parametrize("is_remote", [False, True])
def test_each_block_of_a_thread_starts_a_new_transaction(member, is_remote):
    with huton.sync.connect(member.address, request_timeout=DEADLINE_S) as client:
        node = client if is_remote else member
        bucket, transaction = node.bucket(f"again {is_remote}", codec="json"), node.transaction()
        for number in range(4):
            with suppress(KeyError), transaction:
                assert transaction.revision is None
                joined = bucket.within(transaction)
                joined.increment("count")
                joined.as_deque("log").append(number)
                if number == 1:
                    raise KeyError
        assert (bucket["count"], list(bucket.as_deque("log"))) == (3, [0, 2, 3])


def test_block_can_be_retried_after_a_conflict(member):
    async def main():
        async with huton.aio.connect(member.address, request_timeout=DEADLINE_S) as node:
            bucket, transaction = node.bucket("retried", codec="json"), node.transaction()
            for has_rival in (True, False):
                with pytest.raises(huton.Conflict) if has_rival else nullcontext():
                    async with transaction:
                        await bucket.within(transaction).increment("n")
                        with huton.outside_transaction():
                            await bucket.increment("n" if has_rival else "other", 10)
            assert await bucket.get("n") == 11

    asyncio.run(main())


def test_block_of_a_coded_watch_returns_that_watch(member):
    async def main():
        async with huton.connect(member.address, request_timeout=DEADLINE_S) as node:
            watch = node.bucket("watched", codec="json").watch()
            async with watch as entered:
                assert entered is aiter(watch) is watch

    trio.run(main)


def test_busy_client_does_not_wait_for_a_member_in_its_own_loop(tmp_path):
    (bind,) = free_addresses(1)

    async def main():
        async with huton.open(tmp_path, shared=False, bind=bind) as node:
            await node.wait_ready()
            client = await trio.to_thread.run_sync(lambda: huton.sync.connect(bind, request_timeout=DEADLINE_S))
            try:
                transaction = await trio.to_thread.run_sync(lambda: client.transaction().__enter__())
                lock = client._inner._backend.connection.blocking_client._lock
                with lock, pytest.raises(huton.InvalidRequest, match="member runs"):
                    transaction.bucket("b").get("k")
            finally:
                await trio.to_thread.run_sync(client.close)

    trio.run(main)


@pytest.mark.parametrize("is_waiting_for_reply", [False, True])
def test_call_from_an_earlier_block_does_not_join_the_next_one(member, is_waiting_for_reply):
    """``asyncio.gather`` leaves its other calls running after a conflict, while a loop enters the block again."""

    async def main():
        async with huton.aio.connect(member.address, request_timeout=DEADLINE_S) as node:
            bucket, transaction = node.bucket(f"earlier {is_waiting_for_reply}"), node.transaction()
            is_waiting, may_continue = asyncio.Event(), asyncio.Event()
            async with transaction:
                joined, awaited = bucket.within(transaction), transaction._inner._awaited
                name = "_query_at" if is_waiting_for_reply else "_checkpoint"
                original = getattr(awaited, name)

                async def delayed(*args):
                    is_waiting.set()
                    await may_continue.wait()
                    return await original(*args)

                setattr(awaited, name, delayed)
                task = asyncio.create_task(joined.increment("earlier"))
                await is_waiting.wait()
            async with transaction:
                may_continue.set()
                with pytest.raises(huton.Closed):
                    await task
                await joined.increment("next")
            assert [key async for key in bucket] == [b"next"]

    asyncio.run(main())
