"""``Node.publish`` and ``Node.subscribe``, on each runtime and each kind of backend."""

from __future__ import annotations

import asyncio
import pickle
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trio

import huton
import huton.aio
import huton.sync
from huton.core.replica import subscribers
from huton.errors import Conflict, InvalidRequest, MessagesLost, WrongProcess
from tests.runtime.node.cluster import local_cluster
from tests.server.harness import in_thread, open_servers
from tests.support.forking import forked_child
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@dataclass
class Order:
    """A typed message."""

    number: int


async def take(subscription: Any, count: int) -> list[Any]:
    with trio.fail_after(DEADLINE_S):
        return [(await subscription.next()).value for _ in range(count)]


@pytest.mark.parametrize("is_remote", [False, True])
async def test_messages_arrive_once_and_in_order(tmp_path: Path, is_remote: bool) -> None:
    """This covers patterns, transactions, Redis clients, a cancelled wait and an undecodable message."""
    async with open_servers(tmp_path) as servers, huton.connect(str(servers.node.address)) as client:
        node = client if is_remote else servers.node
        await node.publish("news", b"too early")
        async with node.subscribe("news", patterns=["n*", "é?"], codec="json") as messages:
            with trio.move_on_after(0.01):
                await messages.next()
            revision = await node.publish("news", 1, codec="json")
            await node.publish("sport", b"2")
            async with node.transaction() as transaction:
                transaction.publish("éa", Order(3), type=Order)
                transaction.publish("notes", b"")
            with pytest.raises(Conflict):  # the commit raises
                async with servers.node.transaction() as transaction:
                    transaction.bucket("b").get("k")
                    transaction.publish("news", b"4")
                    with huton.outside_transaction():
                        await node.bucket("b").set("k", b"")
            with servers.redis() as redis:
                assert await in_thread(lambda: redis.publish("news", "5")) == 2

            first, second, third, fourth = [await messages.next() for _ in range(4)]

            assert (first.channel, first.value, first.revision) == ("news", 1, revision)
            assert (second.channel, second.value, third.data, fourth.value) == ("éa", {"number": 3}, b"", 5)
            with pytest.raises(InvalidRequest, match="cannot decode"):
                _ = third.value
            assert messages.in_contact
            with pytest.raises(TypeError, match="cannot pickle a subscription"):
                pickle.dumps(messages)
            messages.close()
            assert [message async for message in messages] == []


@pytest.mark.parametrize("is_remote", [False, True])
async def test_slow_subscriber_gets_an_error_instead_of_a_gap(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_remote: bool
) -> None:
    """Other channels do not count against it, and entering the block again starts with new messages."""
    monkeypatch.setattr(subscribers, "QUEUED_BYTES_MAX", 1_000)
    async with open_servers(tmp_path) as servers, huton.connect(str(servers.node.address)) as client:
        node = client if is_remote else servers.node
        async with node.subscribe("a") as messages:
            for channel in ("a", "ab", "ab"):
                await node.publish(channel, bytes(2_000))
            assert await take(messages, 1) == [bytes(2_000)]
            for _ in range(2):
                await node.publish("a", bytes(600))
            for _ in range(2):
                with pytest.raises(MessagesLost):
                    await take(messages, 1)
        async with messages:
            await node.publish("a", b"new")
            assert await take(messages, 1) == [b"new"]


@pytest.mark.slow
async def test_remote_subscription_resumes_on_another_member(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, 3) as cluster:
        addresses = [str(node.address) for node in cluster.nodes.values()]
        async with huton.connect(addresses) as client, client.subscribe("a") as messages:
            serving = client.name
            other = next(node for name, node in cluster.nodes.items() if name != serving)
            await other.publish("a", b"1")
            assert await take(messages, 1) == [b"1"]
            await other.publish("a", b"2")
            await cluster.stop(serving)
            await other.publish("a", b"3")
            assert await take(messages, 2) == [b"2", b"3"]


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_threads(tmp_path: Path, shared: bool) -> None:
    with huton.sync.open(tmp_path, shared=shared) as node, node.subscribe("a", type=Order) as orders:
        with pytest.raises(TimeoutError, match="no message arrived"):
            orders.next(timeout=0.05)
        node.publish("a", Order(1), type=Order)
        node.transact(lambda transaction: transaction.publish("a", Order(2), type=Order))
        assert orders.next(timeout=DEADLINE_S).value == Order(1)

        def in_child() -> None:
            with pytest.raises(WrongProcess):
                orders.next()

        with forked_child(in_child):
            pass
        assert next(iter(orders)).value == Order(2)


def test_asyncio(tmp_path: Path) -> None:
    async def main() -> list[str]:
        async with huton.aio.open(tmp_path) as node, node.subscribe(patterns="*", codec="text") as messages:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(messages.next(), 0.01)
            await node.publish(b"\xff", "größe", codec="text")
            message = await anext(messages)
            await node.publish(message.channel, b"again")
            waiting = asyncio.ensure_future(anext(messages))
            return [message.value, (await waiting).channel]

    assert asyncio.run(main()) == ["größe", "\udcff"]


def test_invalid_arguments(tmp_path: Path) -> None:
    with huton.sync.open(tmp_path, max_value_bytes=1_000) as node:
        for call, error in [
            (lambda: node.publish("a", "text"), "expected a message of type bytes"),
            (lambda: node.publish("a", bytes(1_001)), "at most 1,000 bytes, got 1,001"),
            (lambda: node.publish("", b""), "channel name of 1 to 400 bytes"),
            (node.subscribe, "at least one channel or pattern"),
            (lambda: node.subscribe(["a"]), "channel name of type bytes or str, got list"),
            (lambda: node.subscribe(patterns=1), "patterns is 1"),
            (lambda: node.subscribe(*map(str, range(1_001))), "at most 1,000"),
        ]:
            with pytest.raises(InvalidRequest, match=error):
                call()
