"""Raw connections for blocking pops, and commands with their expected replies."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from tests.server.harness import Servers, open_servers, read_until
from tests.support.waiting import until

WRONG_TYPE = "-WRONGTYPE Operation against a key holding the wrong kind of value"

EXCHANGES = [
    ("RPUSH l a b c d e f", ":6"),
    ("BLPOP none l 0", "*2 $1 l $1 a"),
    ("brpop l none 0", "*2 $1 l $1 f"),
    ("BLMPOP 0 2 none l RIGHT COUNT 2", "*2 $1 l *2 $1 e $1 d"),
    ("BLMOVE l m LEFT RIGHT 0", "$1 b"),
    ("BRPOPLPUSH l m 0", "$1 c"),
    ("LRANGE m 0 -1", "*2 $1 c $1 b"),
    ("ZADD z 1 a 2.5 b 3 c", ":3"),
    ("BZPOPMIN none z 0", "*3 $1 z $1 a $1 1"),
    ("BZPOPMAX z 0", "*3 $1 z $1 c $1 3"),
    ("BZMPOP 0 1 z MIN", "*2 $1 z *1 *2 $1 b $3 2.5"),
    ("BLPOP l 0.0001", "*-1"),
    ("BLMOVE l m LEFT LEFT 0.001", "*-1"),
    ("BLPOP l -1", "-ERR timeout is negative"),
    ("BLPOP l x", "-ERR timeout is not a float or out of range"),
    ("BLPOP l inf", "-ERR timeout is out of range"),
    ("BLMOVE l m UP LEFT x", "-ERR syntax error"),
    ("BZMPOP x 0 z MIN", "-ERR numkeys should be greater than 0"),
    (f"BLPOP {' '.join(map(str, range(1025)))} 0", "-ERR expected 1 to 1,024 keys to wait for, got 1,025"),
    ("BZPOPMIN none m 0", WRONG_TYPE),
    ("MULTI", "+OK"),
    ("BLPOP l 0", "+QUEUED"),
    ("BLMOVE l m LEFT LEFT 0", "+QUEUED"),
    ("BLPOP m 0", "+QUEUED"),
    ("EXEC", "*3 *-1 $-1 *2 $1 m $1 c"),
]
"""Pairs of a command and its reply, with line breaks replaced by spaces."""


class Clients:
    """Raw connections to *servers*, which are closed with *stack*."""

    def __init__(self, servers: Servers, stack: AsyncExitStack) -> None:
        self.servers = servers
        self._stack = stack

    async def start(self, command: str, name: str = "n1") -> trio.SocketStream:
        """Send *command* on a new connection, without reading the reply."""
        stream = await self._stack.enter_async_context(await self.servers.connect_resp(name))
        await stream.send_all(f"{command}\r\nECHO end\r\n".encode())
        return stream

    async def ask(self, command: str, name: str = "n1") -> str:
        return await reply(await self.start(command, name))

    async def block(self, command: str, name: str = "n1") -> trio.SocketStream:
        """Send *command*, and wait until the server reports one more blocked client."""
        before = await self.count_blocked(name)
        stream = await self.start(command, name)
        await self.wait_for_blocked(before + 1, name)
        return stream

    async def count_blocked(self, name: str = "n1") -> int:
        return int((await self.ask("INFO clients", name)).partition("blocked_clients:")[2].split()[0])

    async def wait_for_blocked(self, count: int, name: str = "n1") -> None:
        async def is_reached() -> bool:
            return await self.count_blocked(name) == count

        await until(is_reached, f"{count} blocked clients")


async def reply(stream: trio.SocketStream) -> str:
    return " ".join((await read_until(stream, b"$3\r\nend\r\n")).decode().splitlines()[:-2])


@asynccontextmanager
async def open_clients(directory: Path, size: int = 1, **settings: Any) -> AsyncIterator[Clients]:
    async with open_servers(directory, size, **settings) as servers, AsyncExitStack() as stack:
        yield Clients(servers, stack)
