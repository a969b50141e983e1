"""``PUT /v1/buckets/{bucket}/commands`` runs Redis commands atomically."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec import msgpack

from tests.server.harness import open_servers
from tests.server.http.client import Client, run_with_client

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

TARGET = "/v1/buckets/users/commands"


def encode(*commands: str) -> bytes:
    return msgpack.encode([command.encode().split() for command in commands])


async def test_replies_have_the_types_of_resp2(tmp_path: Path) -> None:
    def ask(client: Client) -> None:
        written = client.request("PUT", TARGET, encode("SET k v", "HSET h f v", "ZADD z 1.5 m", "SADD s m"))[2]
        reads = encode("HGETALL h", "ZRANGE z 0 -1 WITHSCORES", "SMEMBERS s", "GET absent", "GET h")
        *replies, failure = msgpack.decode(client.request("PUT", TARGET, reads)[2])["replies"]

        assert msgpack.decode(written)["replies"] == [b"OK", 1, 1, 1]
        assert replies == [[b"f", b"v"], [b"m", b"1.5"], [b"m"], None]
        assert failure["error"] == "wrong-type"

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)


async def test_a_bad_command_or_body_writes_nothing(tmp_path: Path) -> None:
    def ask(client: Client) -> None:
        for bad in ("LPUSH k v", "NONSENSE", "GET", "", "FLUSHDB", "PUBLISH c m", "EVAL return 0"):
            assert client.request("PUT", TARGET, encode("SET k v", bad))[0] in (400, 409), bad
        too_many_words = msgpack.encode([[b"SADD", b"k", *[b""] * 300_000]] * 2)
        for body in (b"", b"{}", b"\x91" * 100_000, b"\xdd\xff\xff\xff\xff", msgpack.encode([[1]]), too_many_words):
            assert client.request("PUT", TARGET, body)[0] == 400

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)
        assert await servers.node.bucket("users").scan() == []
