"""Blocking pops through the Redis protocol."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from huton._runtime.eventloop.coroutines import CallbackFuture
from huton._runtime.node.backend import ReactorBackend
from huton._server.redis.client_io import StreamTransport
from tests.server.harness import Servers, open_servers, read_until
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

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


async def test_replies_match_redis(tmp_path: Path) -> None:
    """Each command pops at once if it can, and does not wait inside MULTI."""
    async with open_clients(tmp_path) as clients:
        replies = await clients.ask("\r\n".join(line for line, _ in EXCHANGES))
        assert replies == " ".join(expected for _, expected in EXCHANGES)


@pytest.mark.slow
async def test_waiters_are_served_in_order_of_arrival(tmp_path: Path) -> None:
    """One push of several elements serves as many waiters, also on another node. Waiting writes nothing."""
    async with open_clients(tmp_path, 3) as clients:
        await clients.ask("SET s 1")
        before = clients.servers.node.status().commit_index
        commands = ["BLPOP q 0", "BLMOVE q r LEFT LEFT 0", "BLPOP other q 0", "BLPOP q 0"]
        waiting = [await clients.block(command, "n2") for command in commands]
        assert await clients.ask("BLPOP q 0.01") == "*-1"
        assert clients.servers.node.status().commit_index == before
        await clients.ask("RPUSH q a b c", "n3")
        assert [await reply(stream) for stream in waiting[:3]] == ["*2 $1 q $1 a", "$1 b", "*2 $1 q $1 c"]
        await clients.ask("RENAME r q")
        assert await reply(waiting[3]) == "*2 $1 q $1 b"


async def test_waiter_keeps_its_place_if_its_task_starts_late(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A blocked client continues in a trio task, and trio runs ready tasks in any order."""
    watch, has_arrived, may_start = StreamTransport._watch_for_disconnect, trio.Event(), trio.Event()

    async def watch_late(*arguments: Any) -> bytes:
        monkeypatch.undo()
        has_arrived.set()
        await may_start.wait()
        return await watch(*arguments)

    async with open_clients(tmp_path) as clients:
        monkeypatch.setattr(StreamTransport, "_watch_for_disconnect", watch_late)
        first = await clients.start("BLPOP q 0")
        await has_arrived.wait()
        await clients.block("BLPOP q 0")
        await clients.ask("RPUSH q a")
        await clients.ask("RPUSH q b")
        may_start.set()

        assert await reply(first) == "*2 $1 q $1 a"


async def test_client_is_reported_as_blocked_after_its_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in Redis, a blocked client keeps waiting if its key gets another type. Only its first read checks the type."""
    reads = []
    async with open_clients(tmp_path) as clients:
        with monkeypatch.context() as patch:
            patch.setattr(ReactorBackend, "confirm_read", lambda _: CallbackFuture(reads.append))
            waiting = await clients.start("BLPOP q 0")
            [finish_read] = await until(lambda: reads)
        assert await clients.count_blocked() == 0
        assert "flags=b" not in await clients.ask("CLIENT LIST")

        finish_read(None)

        await clients.wait_for_blocked(1)
        for command in ("SET q s", "DEL q", "RPUSH q a"):
            await clients.ask(command)
        assert await reply(waiting) == "*2 $1 q $1 a"


async def test_earlier_replies_are_sent_before_a_command_blocks(tmp_path: Path) -> None:
    """A client can read its id, and another client can use the id to end the wait."""
    async with open_clients(tmp_path) as clients:
        for reason, expected in [("", "*-1"), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")]:
            stream = await clients.block("CLIENT ID\r\nBLPOP q 0")
            client_id = int((await read_until(stream, b"\r\n"))[1:])
            assert await clients.ask(f"CLIENT UNBLOCK {client_id} {reason}") == ":1"
            assert await reply(stream) == expected
            assert await clients.ask(f"CLIENT UNBLOCK {client_id}") == ":0"


async def test_client_that_hangs_up_leaves_the_queue(tmp_path: Path) -> None:
    """The next waiter gets the element, and the client's later commands are not executed."""
    async with open_clients(tmp_path) as clients:
        first, second = await clients.block("BLPOP q 0\r\nSET s 1"), await clients.block("BLPOP q 0")
        await first.aclose()
        await clients.wait_for_blocked(1)
        await clients.ask("RPUSH q a")
        assert await reply(second) == "*2 $1 q $1 a"
        assert await clients.ask("EXISTS s") == ":0"


@pytest.mark.parametrize(
    "command", ["BRPOP l 0", "BLMPOP 0 1 l LEFT COUNT 2", "BLMOVE l m RIGHT LEFT 0", "BZMPOP 0 1 z MAX COUNT 2"]
)
async def test_element_for_a_client_that_has_gone_is_put_back(tmp_path: Path, command: str) -> None:
    """The client closes its connection while the pop is being committed."""
    # An election would add an entry to the log.
    async with open_clients(tmp_path, election_timeout=DEADLINE_S) as clients:
        await clients.ask("RPUSH l a b c\r\nRPUSH m c\r\nZADD z 1 a 2 b 3 c")
        read = "LRANGE l 0 -1\r\nLRANGE m 0 -1\r\nZRANGE z 0 -1 WITHSCORES"
        contents, node = await clients.ask(read), clients.servers.node
        before = node.status().applied_index
        stream = await clients.servers.connect_resp()
        await stream.socket.send(f"{command}\r\n".encode())
        stream.socket.close()
        await until(lambda: node.status().applied_index >= before + 2)
        assert await clients.ask(read) == contents
