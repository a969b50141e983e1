"""Examples of the commands on lists, sets and sorted sets.

``tests/compatibility/redis`` compares them all with Redis.
"""

from __future__ import annotations

from pathlib import Path

import pytest
import redis

from tests.server.harness import in_thread, open_servers, read_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

WRONG_TYPE = "-WRONGTYPE Operation against a key holding the wrong kind of value"

LISTS = [
    ("RPUSH l a b c a", ":4"),
    ("LPUSHX missing a", ":0"),
    ("LINSERT l AFTER b x", ":5"),
    ("LINSERT l BEFORE absent x", ":-1"),
    ("LPOS l a RANK -1 COUNT 0", "*2 :4 :0"),
    ("LSET l -1 z", "+OK"),
    ("LSET l 5 z", "-ERR index out of range"),
    ("LINDEX l 2", "$1 x"),
    ("LREM l 0 x", ":1"),
    ("LMOVE l l RIGHT LEFT", "$1 z"),
    ("SET text 1", "+OK"),
    ("RPOPLPUSH l text", WRONG_TYPE),
    ("LRANGE l 0 100", "*4 $1 z $1 a $1 b $1 c"),
    ("LTRIM l 1 -1", "+OK"),
    ("LPOP l -1", "-ERR value is out of range, must be positive"),
    ("LMPOP 2 missing l RIGHT COUNT 2", "*2 $1 l *2 $1 c $1 b"),
    ("LPOP l 5", "*1 $1 a"),
    ("LPOP l 5", "*-1"),
    ("EXISTS l", ":0"),
]

SETS = [
    ("SADD s c a b a", ":3"),
    ("SADD t b d", ":2"),
    ("SMISMEMBER s a d", "*2 :1 :0"),
    ("SUNION s t", "*4 $1 a $1 b $1 c $1 d"),
    ("SINTERCARD 2 s t LIMIT 5", ":1"),
    ("SDIFFSTORE s s t", ":2"),
    ("SMOVE s t a", ":1"),
    ("SSCAN t 0 MATCH [ab]", "*2 $1 0 *2 $1 a $1 b"),
    ("SRANDMEMBER s -2", "*2 $1 c $1 c"),
    ("SPOP s", "$1 c"),
    ("SINTERSTORE t s t", ":0"),
    ("EXISTS s t", ":0"),
]

SORTED_SETS = [
    ("ZADD z 1 a 2.5 b -inf c", ":3"),
    ("ZADD z GT CH 0 a 3 b", ":1"),
    ("ZADD z 1 d nan e", "-ERR value is not a valid float"),
    ("ZINCRBY z inf c", "-ERR resulting score is not a number (NaN)"),
    ("ZREVRANK z a WITHSCORE", "*2 :1 $1 1"),
    ("ZCOUNT z (1 +inf", ":1"),
    ("ZRANGE z +inf -inf BYSCORE REV LIMIT 1 2 WITHSCORES", "*4 $1 a $1 1 $1 c $4 -inf"),
    ("SADD s a", ":1"),
    ("ZINTER 2 z s WEIGHTS 2 0.5 WITHSCORES", "*2 $1 a $3 2.5"),
    ("ZUNIONSTORE lex 1 z WEIGHTS 0", ":3"),
    ("ZRANGEBYLEX lex (a [c", "*2 $1 b $1 c"),
    ("ZREMRANGEBYRANK z 0 0", ":1"),
    ("ZRANGE z [b + BYLEX", "*1 $1 b"),
    ("ZMPOP 1 z MAX", "*2 $1 z *1 *2 $1 b $1 3"),
    ("ZPOPMIN z", "*2 $1 a $1 1"),
    ("ZCARD s", WRONG_TYPE),
]


@pytest.mark.parametrize("exchanges", [LISTS, SETS, SORTED_SETS], ids=["lists", "sets", "sorted sets"])
async def test_replies_match_redis(tmp_path: Path, exchanges: list[tuple[str, str]]) -> None:
    """Each pair is a command and its reply, with line breaks replaced by spaces."""
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        await stream.send_all("".join(f"{line}\r\n" for line, _ in exchanges).encode() + b"ECHO end\r\n")
        replies = " ".join((await read_until(stream, b"end\r\n")).decode().splitlines())
        assert replies == " ".join([*[reply for _, reply in exchanges], "$3 end"])


async def test_watch_detects_changes_to_a_collection(tmp_path: Path) -> None:
    """EXEC aborts if another client has changed the collection, even if the changes cancel out."""
    async with open_servers(tmp_path) as servers:

        def commits_after(*commands: str) -> bool:
            with servers.redis() as client, client.pipeline() as pipeline:
                pipeline.watch("s")
                for command in commands:
                    client.execute_command(*command.split())
                pipeline.multi()
                try:
                    return bool(pipeline.set("done", 1).execute())
                except redis.WatchError:
                    return False

        def use() -> None:
            assert not commits_after("SADD s a", "SREM s a")
            assert not commits_after("SADD s a")
            assert commits_after("SADD s a", "SREM s b", "SMEMBERS s")
            assert not commits_after("SADD s b", "SREM s b")
            assert not commits_after("SREM s a")

        await in_thread(use)
