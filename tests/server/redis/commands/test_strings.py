"""String and expiry commands, compared with replies recorded from Redis 7.0.15."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.server.harness import in_thread, open_servers
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

EXCHANGES: list[tuple[str, Any]] = [
    ("SET a 1 EX 100000", b"OK"),
    ("TTL a", 100000),
    ("SET a 2", b"OK"),
    ("TTL a", -1),
    ("SET a 1 PX 100000000", b"OK"),
    ("SET a 2 KEEPTTL", b"OK"),
    ("TTL a", 100000),
    ("SET a 3 EX 0", "ERR invalid expire time in 'set' command"),
    ("SET a 3 EX -1", "ERR invalid expire time in 'set' command"),
    ("SET a 3 EX x", "ERR value is not an integer or out of range"),
    ("SET a 3 EX", "ERR syntax error"),
    ("SET a 3 EX 10 PX 10", "ERR syntax error"),
    ("SET a 3 EX 10 KEEPTTL", "ERR syntax error"),
    ("SET a 3 KEEPTTL EX 10", "ERR syntax error"),
    ("SET a 3 EX 9223372036854775807", "ERR invalid expire time in 'set' command"),
    ("SET a 3 EXAT 1", b"OK"),
    ("GET a", None),
    ("SET a 3 XX EXAT 1", None),
    ("SET a 3 NX EXAT 1", b"OK"),
    ("GET a", None),
    ("SET a 3 GET EXAT 1", None),
    ("SET a 4", b"OK"),
    ("SET a 3 NX PXAT 1", None),
    ("SET a 3 NX GET PXAT 1", b"4"),
    ("SET a 3 GET PXAT 1", b"4"),
    ("GET a", None),
    ("SET a 4", b"OK"),
    ("SET a 3 XX PXAT 1", b"OK"),
    ("GET a", None),
    ("SET a 3 NX GET EX 10000", None),
    ("GET a", b"3"),
    ("TTL a", 10000),
    ("SET a 4 XX GET KEEPTTL", b"3"),
    ("TTL a", 10000),
    ("SETEX b 10000 v", b"OK"),
    ("SETEX b 0 v", "ERR invalid expire time in 'setex' command"),
    ("SETEX b -1 v", "ERR invalid expire time in 'setex' command"),
    ("SETEX b x v", "ERR value is not an integer or out of range"),
    ("SETEX b 10", "ERR wrong number of arguments for 'setex' command"),
    ("PSETEX b 10000000 v", b"OK"),
    ("PSETEX b 0 v", "ERR invalid expire time in 'psetex' command"),
    ("TTL b", 10000),
    ("TTL nope", -2),
    ("PTTL nope", -2),
    ("EXPIRE nope 10000", 0),
    ("EXPIRE b -9223372036854776", "ERR invalid expire time in 'expire' command"),
    ("EXPIRE b 100000", 1),
    ("EXPIRE b 100000 NX", 0),
    ("EXPIRE b 200000 XX", 1),
    ("EXPIRE b 100000 GT", 0),
    ("EXPIRE b 300000 GT", 1),
    ("EXPIRE b 300000 LT", 0),
    ("EXPIRE b 200000 LT", 1),
    ("TTL b", 200000),
    ("PERSIST b", 1),
    ("PERSIST b", 0),
    ("PERSIST nope", 0),
    ("EXPIRE b 100000 GT", 0),
    ("EXPIRE b 100000 XX", 0),
    ("EXPIRE b 100000 LT", 1),
    ("TTL b", 100000),
    ("PERSIST b", 1),
    ("EXPIRE b 100000 XX LT", 0),
    ("EXPIRE b 100000 NX", 1),
    ("EXPIRE b 100 NX XX", "ERR NX and XX, GT or LT options at the same time are not compatible"),
    ("EXPIRE b 100 GT LT", "ERR GT and LT options at the same time are not compatible"),
    ("EXPIRE b 100000 XX LT", 0),
    ("EXPIRE b 100 FOO", "ERR Unsupported option FOO"),
    ("EXPIRE b x foo bar", "ERR Unsupported option foo"),
    ("EXPIRE b x", "ERR value is not an integer or out of range"),
    ("EXPIRE b 9223372036854775807", "ERR invalid expire time in 'expire' command"),
    ("PEXPIRE b 5000000", 1),
    ("TTL b", 5000),
    ("EXPIRE b -1", 1),
    ("EXISTS b", 0),
    ("SET b v", b"OK"),
    ("EXPIRE b 0", 1),
    ("EXISTS b", 0),
    ("SET b v", b"OK"),
    ("EXPIRETIME nope", -2),
    ("PEXPIRETIME nope", -2),
    ("SET c v", b"OK"),
    ("EXPIRETIME c", -1),
    ("EXPIREAT c 33177117420", 1),
    ("EXPIRETIME c", 33177117420),
    ("PEXPIRETIME c", 33177117420000),
    ("EXPIRE c 9000000000 GT", 0),
    ("EXPIREAT c 1", 1),
    ("EXISTS c", 0),
    ("SET b v EX 50000", b"OK"),
    ("GETEX b", b"v"),
    ("TTL b", 50000),
    ("GETEX b PERSIST", b"v"),
    ("TTL b", -1),
    ("GETEX b EX 70000", b"v"),
    ("TTL b", 70000),
    ("GETEX b PX 80000000", b"v"),
    ("TTL b", 80000),
    ("GETEX b EX 0", "ERR invalid expire time in 'getex' command"),
    ("GETEX b EX", "ERR syntax error"),
    ("GETEX b FOO", "ERR syntax error"),
    ("GETEX b EX 10 PERSIST", "ERR syntax error"),
    ("GETEX nope EX 10000", None),
    ("GETEX b EXAT 1", b"v"),
    ("EXISTS b", 0),
    ("GETDEL b", None),
    ("SET b v", b"OK"),
    ("GETDEL b", b"v"),
    ("GETDEL b", None),
    ("APPEND s abc", 3),
    ("APPEND s def", 6),
    ("GET s", b"abcdef"),
    ("STRLEN s", 6),
    ("GETRANGE s 0 2", b"abc"),
    ("GETRANGE s -3 -1", b"def"),
    ("GETRANGE s 1 -2", b"bcde"),
    ("GETRANGE s 5 2", b""),
    ("GETRANGE s -1 -3", b""),
    ("GETRANGE s -100 100", b"abcdef"),
    ("GETRANGE s 100 200", b""),
    ("GETRANGE s -100 -90", b"a"),
    ("GETRANGE s 0 -100", b"a"),
    ("GETRANGE s x 1", "ERR value is not an integer or out of range"),
    ("GETRANGE nope 0 1", b""),
    ("SETRANGE s 2 XY", 6),
    ("GET s", b"abXYef"),
    ("SETRANGE s 10 Z", 11),
    ("GET s", b"abXYef\x00\x00\x00\x00Z"),
    ('SETRANGE nope 3 ""', 0),
    ("EXISTS nope", 0),
    ("SETRANGE s -1 x", "ERR offset is out of range"),
    ("SETRANGE s 999999999999 x", "ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
    ("SETRANGE s x x", "ERR value is not an integer or out of range"),
    ('SETRANGE s 0 ""', 11),
    ("SET f 10.50", b"OK"),
    ("INCRBYFLOAT f 0.1", b"10.6"),
    ("INCRBYFLOAT f -5", b"5.6"),
    ("SET f 5.0e3", b"OK"),
    ("INCRBYFLOAT f 2.0e2", b"5200"),
    ("INCRBYFLOAT f abc", "ERR value is not a valid float"),
    ("SET f abc", b"OK"),
    ("INCRBYFLOAT f 1", "ERR value is not a valid float"),
    ("INCRBYFLOAT g 3", b"3"),
    ("INCRBYFLOAT g -3", b"0"),
    ("INCRBYFLOAT g -1e-18", b"0"),
    ("INCRBYFLOAT g inf", "ERR increment would produce NaN or Infinity"),
    ("INCRBYFLOAT g nan", "ERR value is not a valid float"),
    ("SET i 5 EX 100000", b"OK"),
    ("INCR i", 6),
    ("TTL i", 100000),
    ("APPEND i 1", 2),
    ("TTL i", 100000),
    ("GETSET i 9", b"61"),
    ("TTL i", -1),
    ("MSETNX x1 1 x2 2", 1),
    ("MSETNX x2 1 x3 2", 0),
    ("MSETNX x2 1 x3", "ERR wrong number of arguments for 'msetnx' command"),
    ("EXISTS x1 x2 x3", 2),
    ("TOUCH x1 x2 x3", 2),
    ("TOUCH", "ERR wrong number of arguments for 'touch' command"),
    ("FLUSHDB FOO", "ERR syntax error"),
    ("FLUSHDB ASYNC", b"OK"),
    ("DBSIZE", 0),
    ("RANDOMKEY", None),
    ("SET one 1", b"OK"),
    ("RANDOMKEY", b"one"),
    ("FLUSHALL SYNC", b"OK"),
    ("DBSIZE", 0),
    ("SET a 1 XX NX", "ERR syntax error"),
]
"""Pairs of a command and Redis' reply. ``ERR ...`` is an error."""


@pytest.mark.slow
async def test_string_and_expiry_commands_match_redis(tmp_path: Path) -> None:
    """The commands run in sequence on one connection."""
    async with open_servers(tmp_path) as servers:

        def run_commands() -> list[Any]:
            reported: list[Any] = []
            with servers.redis(protocol=2, single_connection_client=True) as client:
                client.response_callbacks.clear()
                for line, _ in EXCHANGES:
                    try:
                        reported.append(client.execute_command(*shlex.split(line)))
                    except redis.ResponseError as error:
                        reported.append(f"ERR {error}")
            return reported

        reported = await in_thread(run_commands)

    for (line, expected), answer in zip(EXCHANGES, reported, strict=True):
        if line.startswith("TTL") and expected > 0:
            # Allow for the time that the test takes.
            assert expected - DEADLINE_S <= answer <= expected, line
        else:
            assert answer == expected, line
