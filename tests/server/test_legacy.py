"""The fallbacks for clusters with old members give the same replies as an upgraded cluster."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from huton.core.kv.commands import COMMAND_SINCE, TransactionCommand
from huton.core.kv.redis.calls import Call
from huton.core.raft.types import DATA_VERSION
from tests.server.harness import open_servers, read_until

pytestmark = pytest.mark.real_time

STRINGS = "GETSET a 1; SET a 2 NX GET; SET a 3 XX GET; APPEND a 4; SETRANGE a 0 5; INCRBYFLOAT a 1; GETDEL a; GET a"
KEYS = "SET a 1; COPY a b; COPY a b; RENAMENX a b; RENAME a c; RENAME a c; MOVE c 1; MGET a b c; DEL b"


@pytest.mark.parametrize(
    ("commands", "missing"), [(STRINGS, TransactionCommand), (KEYS, Call)], ids=["strings", "keys"]
)
def test_redis_commands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, commands: str, missing: type) -> None:
    """The old cluster lacks the log command *missing*."""

    async def replies(directory: Path) -> bytes:
        async with open_servers(directory) as servers, await servers.connect_resp() as stream:
            await stream.send_all(f"{commands}; QUIT; ".replace("; ", "\r\n").encode())
            return await read_until(stream)

    expected = trio.run(replies, tmp_path / "new")
    monkeypatch.setitem(COMMAND_SINCE, missing, DATA_VERSION + 1)

    assert trio.run(replies, tmp_path / "old") == expected


def test_conditional_http_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An upgraded cluster checks these conditions in a transaction."""
    monkeypatch.setitem(COMMAND_SINCE, TransactionCommand, DATA_VERSION + 1)

    async def main() -> None:
        async with open_servers(tmp_path) as servers:
            for method, header, status, value in (
                ("PUT", "If-Match", 412, None),
                ("PUT", "If-None-Match", 204, b"v"),
                ("DELETE", "If-Match", 412, b"v"),
                ("DELETE", "If-None-Match", 204, None),
                ("DELETE", "If-None-Match", 404, None),
            ):
                body = "v" * (method == "PUT")
                async with await servers.connect_http() as stream:
                    await stream.send_all(
                        f'{method} /v1/buckets/b/keys/k HTTP/1.1\r\nHost: localhost\r\n{header}: "998", "999"\r\n'
                        f"Connection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
                    )
                    assert int((await read_until(stream)).split()[1]) == status
                assert await servers.node.bucket("b").get("k") == value

    trio.run(main)
