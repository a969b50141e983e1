"""MULTI, EXEC and WATCH, as clients use them."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest
import redis

from huton.core.kv.commands import COMMAND_SINCE, TransactionCommand
from huton.core.raft.types import DATA_VERSION
from tests.server.harness import in_thread, open_servers, read_until
from tests.support.waiting import DEADLINE_S, sleep_at_least

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

NOT_AN_INTEGER = "-ERR value is not an integer or out of range"

EXCHANGES = [
    ("SET n 5", "+OK"),
    ("MULTI", "+OK"),
    ("MULTI", "-ERR MULTI calls can not be nested"),
    ("SET a 1 EX 1000", "+QUEUED"),
    ("GET a", "+QUEUED"),
    ("INCR a", "+QUEUED"),
    ("INCR word", "+QUEUED"),
    ("GETSET a 7", "+QUEUED"),
    ("TTL n", "+QUEUED"),
    ("SET n 6 NX", "+QUEUED"),
    ("GETEX n", "+QUEUED"),
    ("MGET a missing n", "+QUEUED"),
    ("EXISTS a a missing", "+QUEUED"),
    ("INCRBYFLOAT n 0.5", "+QUEUED"),
    ("SETRANGE n x y", "+QUEUED"),
    ("PING", "+QUEUED"),
    ("DEL a missing", "+QUEUED"),
    ("EXEC", f"*14 +OK $1 1 :2 :1 $1 2 :-1 $-1 $1 5 *3 $1 7 $-1 $1 5 :2 $3 5.5 {NOT_AN_INTEGER} +PONG :1"),
    ("MULTI", "+OK"),
    ("SET n 6 NX EXAT 1 GET", "+QUEUED"),
    ("SET missing 6 NX EXAT 1", "+QUEUED"),
    ("EXISTS missing", "+QUEUED"),
    ("EXEC", "*3 $3 5.5 +OK :0"),
    ("EXEC", "-ERR EXEC without MULTI"),
    ("DISCARD", "-ERR DISCARD without MULTI"),
    ("MULTI", "+OK"),
    ("SET a 3", "+QUEUED"),
    ("DISCARD", "+OK"),
    ("EXISTS a", ":0"),
    ("MULTI", "+OK"),
    ("SET a 3", "+QUEUED"),
    ("GET", "-ERR wrong number of arguments for 'get' command"),
    ("SET a 4", "+QUEUED"),
    ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
    ("EXISTS a", ":0"),
    ("MULTI", "+OK"),
    ("FLUSHALL", "-ERR FLUSHALL is not allowed in a transaction"),
    ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
    ("MULTI", "+OK"),
    ("SET x 1", "+QUEUED"),
    ("MSET x 2 y 3", "+QUEUED"),
    ("SET y 4", "+QUEUED"),
    ("SELECT 5", "+QUEUED"),
    ("SET y 5", "+QUEUED"),
    ("SET x 6", "+QUEUED"),
    ("SELECT 0", "+QUEUED"),
    ("MGET x y", "+QUEUED"),
    ("EXEC", "*8 +OK +OK +OK +OK +OK +OK +OK *2 $1 2 $1 4"),
    ("MULTI", "+OK"),
    ("EXEC", "*0"),
    ("MULTI", "+OK"),
    ("WATCH n", "-ERR WATCH inside MULTI is not allowed"),
    ("SET n 7", "+QUEUED"),
    ("EXEC", "*1 +OK"),
    ("WATCH n", "+OK"),
    ("SET n 1", "+OK"),
    ("MULTI", "+OK"),
    ("SET n 2", "+QUEUED"),
    ("EXEC", "*-1"),
    ("GET n", "$1 1"),
    ("MULTI", "+OK"),
    ("SELECT 5", "+QUEUED"),
    ("SET n five", "+QUEUED"),
    ("EXEC", "*2 +OK +OK"),
    ("GET n", "$4 five"),
]
"""Pairs of a command and its reply, with line breaks replaced by spaces."""


async def test_transactions_match_redis(tmp_path: Path) -> None:
    """Commands reply as they do outside MULTI. A failing command does not roll back the others."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        for line, expected in EXCHANGES:
            await stream.send_all(line.encode() + b"\r\n")
            reply = b""
            while len(reply.split()) < len(expected.split()) or not reply.endswith(b"\r\n"):
                reply += await stream.receive_some(65536)
            assert " ".join(reply.decode().splitlines()) == expected, line


async def test_a_refusal_aborts_the_transaction(tmp_path: Path) -> None:
    """That holds whether the server or the state machine refuses the command, but not for Redis' own errors."""
    refusals = [
        (("SET", "k" * 8193, 1), "expected a key"),
        (("MSET", "b", 1, "c", "v" * (2**23 + 1)), "expected a value"),
        (("HSET", "h", "f", "v" * (2**23 + 1)), "expected a value"),
        (("HSCAN", "h", 17), "invalid cursor"),
        (("CLIENT", "PAUSE", "1"), "unknown subcommand"),
    ]
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                for words, reason in refusals:
                    with pytest.raises(redis.exceptions.ExecAbortError, match=reason):
                        client.pipeline().set("a", 1).execute_command(*words).execute()
                    assert client.dbsize() == 0
                pipeline = client.pipeline().hscan("h", "x").wait(1, -1).set("a", 1)
                assert pipeline.execute(raise_on_error=False)[2] is True

        await in_thread(ask)


CHANGES: dict[str, Any] = {
    "another value": lambda other: other.set("a", 2),
    "another TTL": lambda other: other.expire("a", 1000),
    "expired": lambda other: (other.pexpire("a", 1), sleep_at_least(0.05)),
    "a cleared bucket": lambda other: other.flushdb(),
    "deleted and recreated": lambda other: (other.delete("a"), other.set("a", 1)),
    "a new key": lambda other: other.set("b", 1),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_exec_does_nothing_if_a_watched_key_has_changed(tmp_path: Path, change: str) -> None:
    """Every kind of change by another client aborts the transaction."""
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client, servers.redis() as other:
                client.set("a", 1)
                with client.pipeline() as pipeline:
                    pipeline.watch("a", "b")
                    pipeline.multi()
                    pipeline.set("c", 1)
                    CHANGES[change](other)
                    with pytest.raises(redis.WatchError):
                        pipeline.execute()
                    pipeline.watch("a", "b")
                    pipeline.multi()
                    assert pipeline.set("c", 1).execute() == [True]

        await in_thread(ask)


@pytest.mark.slow
async def test_concurrent_transfers_preserve_the_total(tmp_path: Path) -> None:
    """redis-py's ``transaction`` retries a read-modify-write after a conflict."""
    async with open_servers(tmp_path) as servers:

        def move(client: redis.Redis, source: str, target: str) -> None:
            def pay(pipeline: Any) -> None:
                left = int(pipeline.get(source))
                pipeline.multi()
                if left:
                    pipeline.decr(source).incr(target)

            for _ in range(20):
                client.transaction(pay, source)

        def work() -> None:
            with servers.redis() as client:
                client.mset({"a": 30, "b": 30})
                pairs = [("a", "b"), ("b", "a"), ("a", "b")]
                threads = [threading.Thread(target=move, args=(client, *pair)) for pair in pairs]
                for thread in threads:
                    thread.start()
                for thread in threads:
                    thread.join()
                assert sum(map(int, client.mget("a", "b"))) == 60

        await in_thread(work)


@pytest.mark.slow
@pytest.mark.usefixtures("low_limits")
async def test_transaction_size_is_limited(tmp_path: Path) -> None:
    """The excess command is rejected when it is queued, and the connection remains usable."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        await stream.send_all(b"MULTI\r\n" + b"SET a 1\r\n" * 10_001 + b"EXEC\r\nEXISTS a\r\nQUIT\r\n")
        answers = (await read_until(stream)).splitlines()

    assert answers[10_001].startswith(b"-ERR a transaction is limited to 10000 commands")
    assert [answer.split()[0] for answer in answers[10_002:]] == [b"-EXECABORT", b":0", b"+OK"]


async def test_a_pipeline_of_redis_py_is_one_transaction(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """redis-py wraps pipelines in MULTI and EXEC by default. With older members, they fail without effect."""
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                done = client.pipeline().set("a", 1).incr("a").expire("a", 1000).ttl("a").execute()
                assert done[:3] == [True, 2, True]
                assert 1000 - DEADLINE_S <= done[3] <= 1000
                monkeypatch.setitem(COMMAND_SINCE, TransactionCommand, DATA_VERSION + 1)
                with pytest.raises(redis.ResponseError, match="upgrade"):
                    client.pipeline().incr("a").execute()
                assert client.get("a") == b"2"

        await in_thread(ask)
