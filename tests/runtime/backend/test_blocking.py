"""``blocking_pop``, which serves the blocking pops of the Python API, on local and remote backends."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest
import trio

import huton
from huton._api.bridge.trio_thread import LoopCall
from huton._runtime.backend.blocking import blocking_pop
from huton._runtime.backend.remote import waiters
from huton._runtime.backend.submit import submit
from huton.core.kv.commands import decode_command
from huton.core.kv.queries import CallQuery
from huton.core.kv.results import CallResult
from huton.core.kv.trees.collection import LIST
from huton.core.kv.values.pops import PutBack
from huton.errors import StorageFull, WrongType
from tests.core.kv.call_harness import BUCKET, make_call
from tests.runtime.node.cluster import LocalCluster, local_cluster
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

BLPOP = (b"BLPOP", b"q", b"0")


def connect(cluster: LocalCluster) -> AbstractAsyncContextManager[huton.Node]:
    return huton.connect(str(cluster.node("n1").address), request_timeout=DEADLINE_S)


async def write(backend: Any, *words: object) -> None:
    await submit(backend, make_call(*words), CallResult)


def count_waiters(node: huton.Node) -> int:
    return sum(len(queue._waiters) for queue in node._backend.replica.watchers.wait_queues.values())


async def wait_for_list(backend: Any, expected: list[bytes]) -> None:
    async def matches() -> bool:
        return await backend.query(CallQuery(BUCKET, (b"LRANGE", b"q", b"0", b"-1"))) == expected

    await until(matches, f"the list {expected}")


async def test_local_and_remote_callers_share_one_queue(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each element costs one write, and a caller that has timed out leaves the queue."""
    monkeypatch.setattr(waiters, "CLAIM_S", DEADLINE_S)
    async with local_cluster(tmp_path, 1) as cluster, connect(cluster) as client:
        node, replies = cluster.node("n1"), {}

        async def pop(number: int, backend: Any) -> None:
            replies[number] = await blocking_pop(backend, BUCKET, BLPOP, None)

        await write(client._backend, "SET", "s", 1)
        for backend in (node._backend, client._backend):
            assert await blocking_pop(backend, BUCKET, BLPOP, 0.01) is None
            with pytest.raises(WrongType):
                await blocking_pop(backend, BUCKET, (b"BLPOP", b"s", b"0"), None)
        await until(lambda: not count_waiters(node), "an empty queue")
        async with trio.open_nursery() as nursery:
            for number, owner in enumerate([client, node, client, node]):
                nursery.start_soon(pop, number, owner._backend)
                await until(lambda: count_waiters(node) == number + 1, "the waiter")  # noqa: B023
            for number in range(4):
                revision = node._backend.replica.revision
                await write(node._backend, "RPUSH", "q", number)
                await until(lambda: number in replies, "the pop")  # noqa: B023
                assert node._backend.replica.revision == revision + 2
        assert replies == {number: [b"q", b"%d" % number] for number in range(4)}


@pytest.mark.parametrize("is_remote", [False, True])
async def test_abandoned_call_loses_no_element(tmp_path: Path, is_remote: bool) -> None:
    """The call is cancelled while its pop is in flight, or its caller in another thread discards the result."""
    async with local_cluster(tmp_path, 1) as cluster, connect(cluster) as client:
        backend: Any = (client if is_remote else cluster.node("n1"))._backend
        await write(backend, "RPUSH", "q", "a", "b")
        replica = cluster.node("n1")._backend.replica
        revision, original = replica.revision, backend.submit
        with trio.CancelScope() as scope:
            backend.submit = lambda command: scope.cancel() or original(command)
            await blocking_pop(backend, BUCKET, BLPOP, None)
        assert scope.cancelled_caught
        await until(lambda: replica.revision == revision + 2, "the pop and its reversal")
        await wait_for_list(backend, [b"a", b"b"])

        call = LoopCall(lambda: blocking_pop(backend, BUCKET, BLPOP, None), lambda: None)
        await call.run()
        assert call.result() == [b"q", b"a"]
        call.abandon()
        await wait_for_list(backend, [b"a", b"b"])


async def test_stalled_remote_client_does_not_block_the_queue(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client gets a turn, but neither pops nor leaves."""
    monkeypatch.setattr(waiters, "CLAIM_S", 0.05)
    async with local_cluster(tmp_path, 1) as cluster, connect(cluster) as client:
        await write(client._backend, "RPUSH", "q", "a")
        assert await client._backend.new_waiter(BUCKET, [b"q"], LIST.tag).wait_for_turn()
        with trio.fail_after(DEADLINE_S):
            assert await blocking_pop(cluster.node("n1")._backend, BUCKET, BLPOP, None) == [b"q", b"a"]


async def test_a_pop_never_overtakes_an_element_that_a_full_store_refuses(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, 1) as cluster:
        backend: Any = cluster.node("n1")._backend
        await write(backend, "RPUSH", "q", "a", "b")
        call = LoopCall(lambda: blocking_pop(backend, BUCKET, BLPOP, None), lambda: None)
        await call.run()
        original = backend.submit

        async def refuse_put_back(command: Any) -> bytes:
            if isinstance(decode_command(command()), PutBack):
                raise StorageFull("the quota is used up")
            return await original(command)

        backend.submit = refuse_put_back
        call.abandon()
        with trio.fail_after(DEADLINE_S):
            with pytest.raises(StorageFull, match="cancelled pop"):
                await blocking_pop(backend, BUCKET, BLPOP, None)
            backend.submit = original
            assert await blocking_pop(backend, BUCKET, BLPOP, None) == [b"q", b"a"]


@pytest.mark.parametrize("is_remote", [False, True])
async def test_a_pop_waits_for_the_call_that_another_thread_has_just_abandoned(tmp_path: Path, is_remote: bool) -> None:
    """The task of that call has not noticed its cancellation yet, and the list is empty."""
    async with local_cluster(tmp_path, 1) as cluster, connect(cluster) as client, trio.open_nursery() as nursery:
        backend: Any = (client if is_remote else cluster.node("n1"))._backend
        await write(backend, "RPUSH", "q", "a")
        original, has_popped, may_reply = backend.submit, trio.Event(), trio.Event()

        async def delay_reply(command: Any) -> bytes:
            result = await original(command)
            has_popped.set()
            await may_reply.wait()
            return result

        backend.submit = delay_reply
        call = LoopCall(lambda: blocking_pop(backend, BUCKET, BLPOP, None), lambda: None)
        nursery.start_soon(call.run)
        await has_popped.wait()
        call.abandon()
        may_reply.set()

        assert await blocking_pop(backend, BUCKET, BLPOP, 1e-9) == [b"q", b"a"]


async def test_the_pops_that_wait_for_an_abandoned_one_keep_their_order(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, 1) as cluster:
        node, replies = cluster.node("n1"), {}
        backend: Any = node._backend
        await write(backend, "RPUSH", "q", 0)
        call = LoopCall(lambda: blocking_pop(backend, BUCKET, BLPOP, None), lambda: None)
        await call.run()
        original, may_write = backend.submit, trio.Event()

        async def delay(command: Any) -> bytes:
            await may_write.wait()
            return await original(command)

        async def pop(number: int) -> None:
            replies[number] = await blocking_pop(backend, BUCKET, BLPOP, None)

        backend.submit = delay
        call.abandon()
        (undo,) = backend.held_leases.pop_undos
        async with trio.open_nursery() as nursery:
            for number in range(8):
                nursery.start_soon(pop, number)
                await until(lambda: len(undo.waiters) == number + 1, "the waiter")  # noqa: B023
            may_write.set()
            for number in range(1, 8):
                await until(lambda: len(replies) == number, "the pop")  # noqa: B023
                await write(backend, "RPUSH", "q", number)
        assert replies == {number: [b"q", b"%d" % number] for number in range(8)}
