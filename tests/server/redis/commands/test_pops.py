"""Blocking pops through the Redis protocol."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from huton._runtime.eventloop.coroutines import CallbackFuture
from huton._runtime.node.backend import ReactorBackend
from huton._server.redis.client_io import StreamTransport
from tests.server.harness import read_until
from tests.server.redis.commands.pops import EXCHANGES, open_clients, reply
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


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
