"""RENAME, RENAMENX, MOVE and COPY."""

from __future__ import annotations

from pathlib import Path
from threading import Thread

import pytest
import redis

from huton.core.kv.commands import COMMAND_SINCE, TransactionCommand
from huton.core.kv.redis.calls import Call
from huton.core.raft.types import DATA_VERSION
from tests.server.harness import in_thread, open_servers

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def test_rename_copy_and_move_keep_the_ttl(tmp_path: Path) -> None:
    """The target's previous value and TTL are replaced."""
    async with open_servers(tmp_path) as servers:

        def move() -> None:
            with servers.redis() as client, servers.redis(db=5) as other:
                client.set("a", 1, ex=6000)
                client.mset({"b": 2, "c": 3})
                assert (client.renamenx("a", "b"), client.rename("a", "b"), client.renamenx("b", "d")) == (0, True, 1)
                assert 3000 <= client.ttl("d") <= 6000
                assert (client.rename("c", "d"), client.get("d"), client.ttl("d")) == (True, b"3", -1)
                assert (client.rename("d", "d"), client.renamenx("d", "d"), client.keys()) == (True, 0, [b"d"])
                client.expire("d", 6000)
                assert (client.copy("d", "e"), client.copy("d", "e"), client.copy("none", "e")) == (True, False, False)
                assert (client.copy("d", "e", replace=True), client.mget("d", "e")) == (True, [b"3", b"3"])
                assert (client.copy("d", "d", destination_db=5), other.get("d")) == (True, b"3")
                assert 3000 <= other.ttl("d") <= 6000
                assert (client.move("d", 5), client.move("e", 5), client.move("e", 5)) == (False, True, False)
                assert (client.keys(), other.keys()) == ([b"d"], [b"d", b"e"])
                # In the year 3021.
                client.expireat("d", 33_177_117_420)
                client.rename("d", "f")
                with client.pipeline() as pipeline:
                    pipeline.expiretime("f").pexpiretime("f")
                    assert pipeline.execute() == [33_177_117_420, 33_177_117_420_000]

        await in_thread(move)


async def test_invalid_rename_copy_and_move_are_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Errors follow Redis. A cluster without transaction support gets an explanation."""
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                for words, command in {
                    "no such key": "RENAME a b",
                    "^no such key": "RENAMENX a a",
                    "source and destination objects are the same": "COPY a a",
                    "objects are the same$": "MOVE a 0",
                    "syntax error": "COPY a b DB",
                    "8192": f"RENAME a {'k' * 8193}",
                }.items():
                    with pytest.raises(redis.ResponseError, match=words):
                        client.execute_command(*command.split())
                client.set("a", 1)
                assert client.pipeline().rename("a", "b").keys().rename("b", "a").execute() == [True, [b"b"], True]
                monkeypatch.setitem(COMMAND_SINCE, Call, DATA_VERSION + 1)
                monkeypatch.setitem(COMMAND_SINCE, TransactionCommand, DATA_VERSION + 1)
                for act in (client.rename, client.renamenx, client.copy):
                    with pytest.raises(redis.ResponseError, match="upgrade"):
                        act("a", "b")
                assert client.keys() == [b"a"]

        await in_thread(ask)


@pytest.mark.slow
async def test_rename_loses_no_concurrent_increments(tmp_path: Path) -> None:
    """Every increment ends up in either the old or the new key."""
    async with open_servers(tmp_path) as servers:

        def add() -> None:
            with servers.redis() as client:
                for _ in range(50):
                    client.incr("hits")

        def move() -> None:
            with servers.redis() as client:
                threads = [Thread(target=add) for _ in range(3)]
                for thread in threads:
                    thread.start()
                for number in range(40):
                    if client.exists("hits"):
                        client.rename("hits", f"old {number}")
                for thread in threads:
                    thread.join()
                assert sum(map(int, client.mget(client.keys()))) == 150

        await in_thread(move)
