"""Broker mode: at-least-once pops, and errors that task queues survive."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton._server.redis import deliveries
from huton._server.redis.commands import pops
from huton.core.kv import receipts
from huton.errors import NoLeader, OutcomeUnknown, Overloaded, StorageFull
from tests.runtime.node.cluster import free_address
from tests.server.harness import read_until
from tests.server.redis.commands.pops import EXCHANGES, open_clients
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.mark.usefixtures("steady_clock")
async def test_delivered_pops_are_confirmed_and_others_return(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The replies are those of an ordinary server. This test uses the setting of an embedded node."""
    async with open_clients(tmp_path, resp=(address := free_address()), broker=True) as clients:
        clients.servers.resp["n1"] = address
        state = clients.servers.node._backend.replica.state
        replies = await clients.ask("\r\n".join(line for line, _ in EXCHANGES))
        assert replies == " ".join(expected for _, expected in EXCHANGES)
        await until(lambda: not any(receipts.scan_receipts(state())), "the confirmations")
        assert await clients.ask("EXISTS l z") == ":0"

        monkeypatch.setattr(receipts, "RECEIPT_TTL_NS", 50_000_000)
        monkeypatch.setattr(deliveries.Deliveries, "hold", lambda *_: None)
        assert await clients.ask("RPUSH q a\r\nLPOP q\r\nBLPOP q 0") == ":1 $1 a *2 $1 q $1 a"


@pytest.mark.usefixtures("steady_clock")
async def test_outage_returns_the_last_element_of_each_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Celery drops a popped job if its next write fails. A client that has popped again has kept the earlier job."""
    monkeypatch.setattr(deliveries, "HOLD_TENTHS", 8)
    monkeypatch.setattr(receipts, "RECEIPT_TTL_NS", 2_000_000_000)
    async with open_clients(tmp_path, resp=(address := free_address()), broker=True) as clients:
        clients.servers.resp["n1"] = address
        worker = await clients.start("RPUSH q a b\r\nBLPOP q 0")
        await read_until(worker, b"end\r\n")
        await worker.send_all(b"BLPOP q 0\r\n")
        await read_until(worker, b"b\r\n")

        async def fail(*_: object) -> None:
            raise NoLeader("no quorum")

        with monkeypatch.context() as outage:
            outage.setattr(pops, "require_version", fail)
            assert await clients.ask("BLPOP other 0") == "-LOADING no quorum"
        state = clients.servers.node._backend.replica.state
        await until(lambda: not any(receipts.scan_receipts(state())), "the receipts to be settled")

        assert await clients.ask("LRANGE q 0 -1") == "*1 $1 b"


@pytest.mark.parametrize("is_broker", [False, True])
async def test_outage_looks_like_a_connection_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_broker: bool
) -> None:
    """A broker replies with LOADING if nothing was written, and closes the connection if the outcome is unknown."""
    errors = [NoLeader("a"), Overloaded("b"), StorageFull("c"), OutcomeUnknown("d")]

    async def fail(*_: object) -> None:
        raise errors.pop(0)

    monkeypatch.setattr(pops, "require_version", fail)
    async with open_clients(tmp_path, resp=(address := free_address()), broker=is_broker) as clients:
        clients.servers.resp["n1"] = address
        stream = await clients.start("BLPOP q 0\r\n" * 4 + "QUIT")
        replies = (await read_until(stream)).decode().splitlines()
    if is_broker:
        assert replies == ["-LOADING a", "-LOADING b", "-LOADING c"]
    else:
        assert replies[1:] == ["-OVERLOADED b", "-STORAGEFULL c", "-OUTCOMEUNKNOWN d", "+OK"]
