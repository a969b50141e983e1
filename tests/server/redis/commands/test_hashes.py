"""Hashes through the Redis protocol: plain, pipelined and in transactions."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest
import redis

from huton.core.kv.redis.command_table import TABLE
from huton.core.raft.types import DATA_VERSION
from huton.errors import WrongType
from tests.server.harness import in_thread, open_servers, read_until
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

WRONG_TYPE = "-WRONGTYPE Operation against a key holding the wrong kind of value"

EXCHANGES = [
    ("HSET h b 2 a 1 a 0", ":2"),
    ("HSET h c", "-ERR wrong number of arguments for 'hset' command"),
    ("HSET h c 3 d", "-ERR wrong number of arguments for 'hset' command"),
    ("HSETNX h a 5", ":0"),
    ("HMSET h c x", "+OK"),
    ("HMGET h a missing", "*2 $1 0 $-1"),
    ("HINCRBY h a 9223372036854775807", ":9223372036854775807"),
    ("HINCRBY h a 1", "-ERR increment or decrement would overflow"),
    ("HINCRBY h c 1", "-ERR hash value is not an integer"),
    ("HINCRBYFLOAT h b 0.5", "$3 2.5"),
    ("HINCRBYFLOAT h c 1", "-ERR hash value is not a float"),
    ("HINCRBYFLOAT h b inf", "-ERR value is NaN or Infinity"),
    ("HSTRLEN h b", ":3"),
    ("HDEL h a a missing", ":1"),
    ("HEXISTS h a", ":0"),
    ("HGETALL h", "*4 $1 b $3 2.5 $1 c $1 x"),
    ("HRANDFIELD h 5 WITHVALUES", "*4 $1 b $3 2.5 $1 c $1 x"),
    ("HSCAN h 0 MATCH c*", "*2 $1 0 *2 $1 c $1 x"),
    ("HSCAN h x", "-ERR invalid cursor"),
    ("SET s 1", "+OK"),
    ("HLEN s", WRONG_TYPE),
    ("GET h", WRONG_TYPE),
    ("STRLEN h", WRONG_TYPE),
    ("GETEX h", WRONG_TYPE),
    ("GETSET h 1", WRONG_TYPE),
    ("INCR h", WRONG_TYPE),
    ("MGET h s", "*2 $-1 $1 1"),
    ("EXISTS h s", ":2"),
    ("SCAN 0 TYPE hash", "*2 $1 0 *1 $1 h"),
    ("EXPIRE h 1000", ":1"),
    ("RENAME h g", "+OK"),
    ("TYPE g", "+hash"),
    ("MULTI", "+OK"),
    ("GETSET g 1", "+QUEUED"),
    ("HVALS g", "+QUEUED"),
    ("HSET g e 5", "+QUEUED"),
    ("HLEN g", "+QUEUED"),
    ("EXEC", f"*4 {WRONG_TYPE} *2 $3 2.5 $1 x :1 :3"),
    ("MSET g 1 t 2", "+OK"),
    ("GET g", "$1 1"),
]
"""Pairs of a command and its reply, with line breaks replaced by spaces."""


async def test_pipelined_replies_match_redis(tmp_path: Path) -> None:
    """Reads in a pipeline see the earlier writes, and an error affects only its own command."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        await stream.send_all("".join(f"{line}\r\n" for line, _ in EXCHANGES).encode() + b"ECHO end\r\n")
        replies = " ".join((await read_until(stream, b"end\r\n")).decode().splitlines())
        assert replies == " ".join([*[reply for _, reply in EXCHANGES], "$3 end"])


@pytest.mark.slow
async def test_one_command_can_set_more_than_ten_thousand_fields(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:

        def use() -> None:
            with servers.redis() as client:
                assert client.hset("h", mapping=dict.fromkeys(range(10_100), 1)) == 10_100

        await in_thread(use)


async def test_hashes_through_client_libraries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Covers RESP3, cursors in and outside MULTI, the paths that bypass the table, and a cluster that is too old."""
    # An election would add an entry to the log.
    async with open_servers(tmp_path, election_timeout=DEADLINE_S) as servers:
        fields = {b"%03d" % number: b"v" * number for number in range(200)}

        def use() -> None:
            with servers.redis(protocol=3) as client:
                client.hset("h", mapping=fields)
                client.mset({"a": 1, "b": 2})
                assert client.hgetall("h") == dict(client.hscan_iter("h", count=7)) == fields
                [[field, value]] = client.execute_command("HRANDFIELD", "h", 1, "WITHVALUES")
                assert fields[field] == value
                cursor, first = client.scan(0, count=1)
                [(cursor, second)] = client.pipeline().scan(cursor, count=1).execute()
                assert [*first, *second, *client.scan(cursor)[1]] == [b"a", b"b", b"h"]
                with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
                    client.get("h")

                before = client.info()["commit_index"]
                assert client.pipeline().hlen("h").get("a").execute() == [200, b"1"]
                assert client.info()["commit_index"] == before

                for name in (b"HSET", b"HLEN"):
                    monkeypatch.setitem(
                        TABLE, name, attrs.evolve(TABLE[name], since=DATA_VERSION + 1, revised=DATA_VERSION + 1)
                    )
                monkeypatch.setattr("huton._server.redis.pipeline.REVISED_MAX", DATA_VERSION + 1)
                mixed = client.pipeline(transaction=False).set("a", 1).hset("g", "f", 1).set("a", 1)
                earlier, refusal, later = mixed.execute(raise_on_error=False)
                assert (earlier, "upgrade it first" in str(refusal), later) == (True, True, True)
                for act in (lambda to: to.hset("g", "f", 1), lambda to: to.hlen("h")):
                    with pytest.raises(redis.ResponseError, match="upgrade it first"):
                        act(client)
                    with pytest.raises(redis.ResponseError, match="upgrade it first"):
                        act(client.pipeline().delete("a")).execute()
                assert client.keys() == [b"a", b"b", b"h"]

        await in_thread(use)
        bucket = servers.node.bucket("0")
        with pytest.raises(WrongType):
            await bucket.get("h")
        with pytest.raises(WrongType):
            bucket.get_local("h")
