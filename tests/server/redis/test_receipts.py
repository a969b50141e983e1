"""A blocking pop keeps its element if its node fails, and repeats it for no other reason."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis
import trio

import huton
from huton._lmdb.journal import Journal
from huton._runtime.eventloop.coroutines import CallbackFuture
from huton._runtime.node.backend import ReactorBackend
from huton._server.redis import connection, deliveries
from huton.core.kv import receipts
from tests.runtime.node.cluster import free_address
from tests.server.harness import in_thread, read_until
from tests.server.redis.commands.pops import Clients, open_clients, reply
from tests.support.waiting import DEADLINE_S, sleep_at_least, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

BLOCKING_POPS = {
    "BLPOP l 0": "LLEN l",
    "BRPOP l 0": "LLEN l",
    "BLMPOP 0 1 l LEFT": "LLEN l",
    "BLMOVE l m LEFT LEFT 0": "LLEN l",
    "BRPOPLPUSH l m 0": "LLEN l",
    "BZPOPMIN z 0": "ZCARD z",
    "BZPOPMAX z 0": "ZCARD z",
    "BZMPOP 0 1 z MIN": "ZCARD z",
}
"""Each blocking pop, and the command that counts the elements of its key."""


def count_receipts(clients: Clients) -> int:
    return len(list(receipts.scan_receipts(clients.servers.node._backend.replica.state())))


async def wait_until_settled(clients: Clients) -> None:
    await until(lambda: not count_receipts(clients), "the receipts to be settled")


@pytest.mark.slow
@pytest.mark.parametrize("at_most_once", [False, True])
async def test_an_unconfirmed_pop_returns_unless_pops_are_at_most_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, at_most_once: bool
) -> None:
    """The node never confirms, as if it had been killed. A pop that does not block is always at-most-once."""
    monkeypatch.setattr(receipts, "RECEIPT_TTL_NS", 10_000_000)
    monkeypatch.setattr(deliveries.Deliveries, "delete_receipt", lambda *_: None)
    async with open_clients(tmp_path, resp=(address := free_address()), at_most_once_pops=at_most_once) as clients:
        clients.servers.resp["n1"] = address
        for pop, count in (BLOCKING_POPS | {"RPOP l": "LLEN l"}).items():
            await clients.ask("DEL l m z\r\nRPUSH l job\r\nZADD z 1 job")
            assert "job" in await clients.ask(pop)
            await wait_until_settled(clients)

            assert await clients.ask(count) == (":0" if at_most_once or pop == "RPOP l" else ":1"), pop


async def test_a_broker_cannot_pop_at_most_once(tmp_path: Path) -> None:
    with pytest.raises(huton.ConfigError, match="broker, at_most_once_pops"):
        async with huton.open(tmp_path, shared=False, resp="127.0.0.1:0", broker=True, at_most_once_pops=True):
            pass


@pytest.mark.slow
@pytest.mark.usefixtures("steady_clock")
async def test_a_client_that_pops_and_disconnects_keeps_its_element(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rest of its pipeline fails, because it never reads that reply."""
    monkeypatch.setattr(connection, "FLUSH_INTERVAL_NS", 1 << 60)
    async with open_clients(tmp_path) as clients:
        await clients.servers.node.bucket("0").set("large", bytes(6 << 20))
        await clients.ask("RPUSH l job")
        async with await clients.servers.connect_resp() as stream:
            await stream.send_all(b"CLIENT SETNAME leaver\r\n")
            await read_until(stream, b"+OK\r\n")
            await stream.send_all(b"BLPOP l 0\r\n" + b"GET large\r\n" * 3)
            assert b"job" in await stream.receive_some(100)

        async def is_alone() -> bool:
            return "name=leaver" not in await clients.ask("CLIENT LIST")

        await until(is_alone, "the connection to end")
        await wait_until_settled(clients)
        assert await clients.ask("LLEN l") == ":0"


@pytest.mark.slow
@pytest.mark.usefixtures("steady_clock")
async def test_a_node_confirms_its_last_pop_before_it_stops(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deliveries, "CONFIRM_DELAY_NS", 1_000_000_000)
    address = free_address()
    async with huton.open(tmp_path, shared=False, resp=address, request_timeout=DEADLINE_S) as node:
        await node.wait_ready()
        async with await trio.open_tcp_stream(address.host, address.port) as stream:
            await stream.send_all(b"RPUSH l job\r\nBLPOP l 0\r\n")
            await read_until(stream, b"job\r\n")
    async with huton.open(tmp_path, shared=False, request_timeout=DEADLINE_S) as node:
        assert not await node.bucket("0").count()
        assert not list(receipts.scan_receipts(node._backend.replica.state()))


@pytest.mark.long
@pytest.mark.timing
@pytest.mark.parametrize(("is_broker", "slow_sync"), [(False, 1), (False, 2), (True, 1), (True, 2)])
async def test_one_sync_of_five_seconds_repeats_no_pop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_broker: bool, slow_sync: int
) -> None:
    """The first sync is that of the pop, and the second that of its confirmation."""
    address, append, syncs = free_address(), Journal.append, []

    def append_slowly(*arguments, **keywords):
        syncs.append(None)
        if len(syncs) == slow_sync:
            sleep_at_least(5)
        return append(*arguments, **keywords)

    async with huton.open(tmp_path, shared=False, resp=address, broker=is_broker) as node:
        with redis.Redis(address.host, address.port, socket_timeout=DEADLINE_S) as client:
            await in_thread(lambda: client.rpush("l", "job"))
            monkeypatch.setattr(Journal, "append", append_slowly)
            assert await in_thread(lambda: client.blpop("l")) == (b"l", b"job")
            await until(lambda: not list(receipts.scan_receipts(node._backend.replica.state())), "the confirmation")

            assert len(syncs) >= slow_sync
            assert await in_thread(lambda: client.llen("l")) == 0


@pytest.mark.usefixtures("steady_clock")
async def test_a_pop_that_outlasts_its_receipt_is_delivered_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The result of the first write reaches the connection only after the leader has put the element back."""
    submit, delayed = ReactorBackend.submit, []

    async def submit_slowly(backend, command):
        result = await submit(backend, command)
        if not delayed:
            await CallbackFuture(delayed.append)
        return result

    async with open_clients(tmp_path) as clients:
        await clients.ask("RPUSH l job")
        with monkeypatch.context() as slow:
            slow.setattr(receipts, "RECEIPT_TTL_NS", 10_000_000)
            slow.setattr(ReactorBackend, "submit", submit_slowly)
            worker = await clients.start("BLPOP l 0")
            await until(lambda: delayed, "the pop")
            await wait_until_settled(clients)
        clients.servers.node._backend.core.reactor.call_soon(lambda: delayed[0](None))

        assert await reply(worker) == "*2 $1 l $3 job"
        await wait_until_settled(clients)
        assert await clients.ask("LLEN l") == ":0"


@pytest.mark.slow
@pytest.mark.usefixtures("steady_clock")
@pytest.mark.parametrize("hangs_up", [False, True])
async def test_a_client_that_reads_slowly_gets_its_elements_once(tmp_path: Path, hangs_up: bool) -> None:
    """The reply does not fit into the socket. Its elements return only if the client never reads it."""
    async with open_clients(tmp_path) as clients:
        with clients.servers.redis() as producer:
            for _ in range(3):
                await in_thread(lambda: producer.rpush("l", bytes(6 << 20)))
        worker = await clients.start("BLMPOP 0 1 l LEFT COUNT 3")
        await worker.receive_some(1)
        await wait_until_settled(clients)
        assert await clients.ask("LLEN l") == ":0"

        async def has_returned() -> bool:
            return await clients.ask("LLEN l") == ":3"

        if hangs_up:
            await worker.aclose()
            await until(has_returned, "the elements to return")
        else:
            assert len(await read_until(worker, b"end\r\n")) > 18 << 20
            assert await clients.ask("LLEN l") == ":0"
