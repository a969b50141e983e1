"""Commands that fail whatever the keys hold, and that the generator's random damage seldom or never produces."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from huton.core.kv.limits import BUCKET_NAME_BYTES_MAX, INTEGER_MAX, KEY_BYTES_MAX

_LONG_KEY: Final = "HSET " + "k" * (KEY_BYTES_MAX + 1) + " field value"

_BY_MESSAGE: Final = {
    "syntax error": (
        "FLUSHDB NOW",
        "GETEX t1 SOON",
        "HRANDFIELD h1 1 WITHSCORES",
        "LMPOP 2 l1 LEFT",
        "LMPOP 1 l1 LEFT COUNT",
        "LPOS l1 e1 RANK",
        "SCAN 0 COUNT 0",
        "SPOP s1 1 1",
        "SRANDMEMBER s1 1 1",
        "XADD x1 LIMIT 1 * field value",
        "XREAD COUNT 1 COUNT 1",
        "XREAD BLOCK 1 FROM x1 0",
        "XTRIM x1 LIMIT 0",
        "XTRIM x1 MAXLEN 1 MINID 1",
        "ZPOPMIN z1 1 1",
        "ZRANDMEMBER z1 1 WITHVALUES",
        "ZRANGE lex - + BYLEX WITHSCORES",
        "ZRANGE z1 0 1 LIMIT 0 1",
        "ZUNION 2 z1",
    ),
    "out of range": (
        f"HRANDFIELD h1 {INTEGER_MAX} WITHVALUES",
        f"SRANDMEMBER s1 {-INTEGER_MAX - 1}",
        f"ZRANDMEMBER z1 {INTEGER_MAX} WITHSCORES",
    ),
    "wrong number of arguments": ("ZRANK z1 e1 WITHSCORE WITHSCORE",),
    "at least 1 input key": ("ZUNION 0 z1",),
    "greater than number of args": ("SINTERCARD 2 s1",),
    "not compatible": ("EXPIRE h1 1 GT LT",),
    "overflow": (f"DECRBY t1 {-INTEGER_MAX - 1}",),
    "not valid string range": ("ZLEXCOUNT lex a b",),
    "timeout is negative": ("XREAD BLOCK -1 STREAMS x1 0",),
    "are the same": ("COPY h1 h1",),
    "unknown command": ("NOTHING h1",),
    "expected a key": (_LONG_KEY,),
    "expected a bucket name": ("MOVE h1 " + "b" * (BUCKET_NAME_BYTES_MAX + 1),),
}

INVALID_COMMANDS: Final[Mapping[tuple[bytes, ...], str]] = {
    tuple(command.encode().split()): message for message, commands in _BY_MESSAGE.items() for command in commands
}
"""The words of each command, and a part of its error message."""

REFUSED_COMMANDS: Final = (tuple(_LONG_KEY.encode().split()),)
"""Those that Redis would run, and that therefore abort a transaction."""

MALFORMED_COMMANDS: Final = tuple(
    tuple(command.encode().split())
    for command in (
        # An option of a related command.
        *("ZDIFF 1 k WEIGHTS 1", "ZDIFF 1 k AGGREGATE SUM", "ZUNIONSTORE k 1 k WITHSCORES"),
        *("ZRANGESTORE k k 0 1 WITHSCORES", "ZRANGEBYSCORE k 0 1 REV", "ZREVRANGE k 0 1 BYSCORE", "XTRIM k NOMKSTREAM"),
        *("XTRIM k MAXLEN 1 NOMKSTREAM", "XGROUP SETID k g 0 MKSTREAM", "SCAN 0 SIZE 1"),
        *("XGROUP CREATE k g + MKSTREAM", "XTRIM k MAXLEN = 1 LIMIT 0", "GETEX k SOON 1"),
        *("SINTERCARD 1 k COUNT 1", "ZUNION 1 k COMBINE SUM", "XTRIM k LIMIT 1 MAXLEN", "XREAD COUNT 1 COUNT"),
        # Options that exclude each other, or that are repeated.
        *("ZRANGE k 0 1 REV REV", "ZRANGE k 0 1 BYSCORE BYSCORE", "ZRANGE k - + BYSCORE BYLEX", "SET k v NX XX"),
        *("SET k v XX NX", "SET k v EX 1 KEEPTTL", "SET k v KEEPTTL EX 1", "SET k v EX 1 PX 1"),
        # An option without its value.
        *("ZUNION 1 k WEIGHTS", "ZUNION 1 k AGGREGATE", "ZRANGE k 0 1 BYSCORE LIMIT 0", "SINTERCARD 1 k LIMIT"),
        *("ZADD k NX CH", "XADD k MAXLEN 1 *", "XRANGE k - + COUNT", "LMPOP 1 k LEFT SIZE 1"),
        # A number just outside its range.
        *("LPOS k e RANK 0", "XAUTOCLAIM k g c 0 0 COUNT 0", "INCRBYFLOAT k 1e5000", "INCRBYFLOAT k " + "0" * 6000),
        *(f"SET k v EX {INTEGER_MAX}", f"EXPIRE k {INTEGER_MAX}", f"SETRANGE k {1 << 40} v"),
    )
)
"""Further commands that must fail. Each client tries all of them once, on a scratch copy."""
