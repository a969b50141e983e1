"""Every kind of client learns that a read has met a damaged record, and keeps its connection."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

import pytest
import redis

import huton
from huton._api.node import make_server_context
from tests.server.harness import Servers, in_thread, open_servers
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.slow]

COMMANDS = [
    ("GET", "damaged"),
    ("MGET", "a", "damaged"),
    ("STRLEN", "damaged"),
    ("TTL", "damaged"),
    ("EXISTS", "damaged"),
    ("TYPE", "damaged"),
    ("HGETALL", "damaged"),
    ("SCAN", 0, "COUNT", 1000),
    ("KEYS", "*"),
    ("EVAL_RO", "return redis.pcall('GET', 'damaged')", 0),
]


def check_redis(servers: Servers) -> None:
    with servers.redis(single_connection_client=True) as client:
        id = client.client_id()
        for command in COMMANDS:
            with pytest.raises(redis.ResponseError, match=r"^CORRUPT .*checksum"):
                client.execute_command(*command)
        assert client.info()["db0"]["keys"] == 5  # Many clients send INFO while they connect.
        with patch("huton._server.redis.commands.info.count_keys", side_effect=huton.CorruptRecord("a page")):
            assert str(client.pipeline(transaction=False).info().execute(False)[0]) == "CORRUPT a page"
        assert client.client_id() == id

        before, damaged, after = client.pipeline(transaction=False).get("a").get("damaged").get("z").execute(False)
        assert (before, after) == (b"1", b"2")
        assert str(damaged).startswith("CORRUPT")
        with pytest.raises(redis.ResponseError, match="CORRUPT"):
            client.pipeline().get("damaged").execute()


def check_threads(servers: Servers, address: str) -> None:
    with pytest.raises(huton.CorruptRecord, match="checksum"):
        servers.http_client().get("0", b"damaged")
    with huton.sync.connect(address) as node:
        with pytest.raises(huton.CorruptRecord, match="checksum"):
            node.bucket("0").get("damaged")
        with pytest.raises(huton.CorruptRecord, match="checksum"):
            node.transact(lambda transaction: node.bucket("0").within(transaction).get("damaged"))
        with node.view() as view, pytest.raises(huton.CorruptRecord, match="checksum"):
            view.bucket("0").get("damaged")
        assert node.bucket("0").get("a") == b"1"


async def test_a_read_of_a_damaged_key_names_the_cause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton._runtime.node.scrub.PAUSE_NS", 10**12)
    monkeypatch.setattr("huton._runtime.node.scrub.CATCH_UP_DELAY_NS", 10**12)
    async with open_servers(tmp_path, checkpoint_bytes=50_000) as servers:
        file, node = tmp_path / "n1" / "state.0" / "data.mdb", servers.node
        with servers.redis() as client:  # Its element is stored just before the expiry index, which INFO scans.
            await in_thread(lambda: client.rpush("list", b"the element" + bytes(8_000)))
        await node.bucket("0").set_many({"a": b"1", "damaged": b"the value", "filler": bytes(100_000), "z": b"2"})
        await until(lambda: make_server_context(node).backend.state().layers() == ({}, {}), "a checkpoint")
        with file.open("r+b") as opened:
            for text in (b"the value", b"the element"):
                opened.seek(file.read_bytes().index(text))
                opened.write(b"T")

        address = str(servers.cluster.configs["n1"].bind)
        await in_thread(lambda: check_redis(servers))
        await in_thread(lambda: check_threads(servers, address))
        async with huton.connect(address) as remote:
            with pytest.raises(huton.CorruptRecord, match="checksum"):
                await remote.bucket("0").get("damaged")
            with pytest.raises(huton.CorruptRecord, match="checksum"):
                _ = [key async for key in remote.bucket("0").items()]
