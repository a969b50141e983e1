"""``GET /v1/buckets/{bucket}/watch``: server-sent events, and the command that reads them."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from huton._server.http import server, watch
from tests.server.harness import in_thread, open_servers, read_until
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

REQUEST = b"GET /v1/buckets/users/watch%b HTTP/1.0\r\nHost: localhost\r\n%b\r\n"
"""Uses HTTP/1.0, so that there is no chunk framing between the events."""


@pytest.fixture(autouse=True)
def _short_keep_alive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "KEEP_ALIVE_INTERVAL_S", 0.05)


class Events:
    """Reads server-sent events from a connection."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._received = b""

    async def until(self, end: bytes) -> bytes:
        with trio.fail_after(DEADLINE_S):
            while end not in self._received:
                self._received += await self._stream.receive_some()
        found, _, self._received = self._received.partition(end)
        return found

    async def next(self) -> tuple[bytes, dict]:
        """Return the id and the data of the next event that has data."""
        while True:
            number, _, data = (await self.until(b"\n\n")).partition(b"\n")
            if data:
                return number, json.loads(data.removeprefix(b"data: "))


async def test_last_event_id_resumes_the_watch(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:
        users = servers.node.bucket("users")
        first = await users.set("ada", b"1815")
        async with await servers.connect_http() as stream:
            await stream.send_all(REQUEST % (b"?prefix=a", b""))
            events = Events(stream)
            head = await events.until(b"\r\n\r\n")
            assert b"200 OK" in head
            assert b"text/event-stream" in head
            id, batch = await events.next()
            assert id == b"id: %d" % first
            change = {"kind": "set", "key": "ada", "value": "1815", "mod_revision": first, "ttl": None}
            assert batch == {"revision": first, "reset": True, "complete": True, "changes": [change]}
            second = await users.set("alan", b"\xff", ttl=1000)
            id, batch = await events.next()
            assert (id, batch["reset"]) == (b"id: %d" % second, False)
            assert batch["changes"][0]["value_base64"] == "/w=="
            assert 1000 - DEADLINE_S <= batch["changes"][0]["ttl"] <= 1000
        await until(lambda: not len(servers.node._backend.replica.watchers), "the watch ends with its connection")
        await users.delete("ada")
        async with await servers.connect_http() as stream:
            await stream.send_all(REQUEST % (b"?since=1&previous=true", b"Last-Event-ID: %d\r\n" % second))
            events = Events(stream)
            await events.until(b"\r\n\r\n")
            _, batch = await events.next()
            assert batch["changes"] == [{"kind": "deleted", "key": "ada", "previous": "1815"}]


async def test_invalid_watch_request_gets_400(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:
        for query, header in ((b"?since=x", b""), (b"", b"Last-Event-ID: -1\r\n"), (b"?before=1", b"")):
            async with await servers.connect_http() as stream:
                await stream.send_all(REQUEST % (query, header))
                assert b"400 Bad Request" in await read_until(stream, b"}\n")
        async with await servers.connect_http() as stream:
            await stream.send_all((REQUEST % (b"", b"")).replace(b"GET", b"HEAD"))
            assert b"200 OK" in await read_until(stream, b"\r\n\r\n")
        await until(lambda: not len(servers.node._backend.replica.watchers), "nothing is open")


async def test_http_client_yields_batches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton.cli.client.http_client.STREAM_TIMEOUT_S", DEADLINE_S)
    async with open_servers(tmp_path) as servers:
        await servers.node.bucket("users").set("ada", b"1815")
        batches = servers.http_client().watch("users")
        assert (await in_thread(lambda: next(batches)))["reset"]
        assert (await in_thread(lambda: next(batches)))["changes"] == []
        await in_thread(batches.close)


@pytest.mark.slow
async def test_watch_command_prints_changes_and_exits_quietly(tmp_path: Path) -> None:
    """It prints no error on Ctrl-C or when its stdout is closed."""
    async with open_servers(tmp_path) as servers:
        users = servers.node.bucket("users")
        await users.set("ada", b"18\t15")
        command = [
            sys.executable,
            "-m",
            "huton",
            "watch",
            "users",
            "--prefix",
            "a",
            "--address",
            str(servers.http["n1"]),
        ]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        one, other = [await in_thread(lambda: subprocess.Popen(command, **pipes)) for _ in range(2)]
        try:
            for process in (one, other):
                assert await in_thread(process.stdout.readline) == b"set\tada\t18\\x0915\n"
            other.stdout.close()
            await users.delete("ada")
            assert await in_thread(one.stdout.readline) == b"deleted\tada\n"
            one.send_signal(signal.SIGINT)
            assert await in_thread(one.stderr.read) == b""
            assert await in_thread(one.wait) == 130
            assert await in_thread(other.stderr.read) == b""
            assert await in_thread(other.wait) in (0, 5)
        finally:
            for process in (one, other):
                process.kill()
                process.wait()
                process.stdout.close()
                process.stderr.close()


async def test_watcher_that_does_not_read_is_disconnected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Until then, the server buffers only one batch for it."""
    async with open_servers(tmp_path) as servers:
        users = servers.node.bucket("users")
        async with await servers.connect_http() as stream:
            await stream.send_all(REQUEST % (b"", b""))
            await until(lambda: len(servers.node._backend.replica.watchers), "the watch has begun")
            monkeypatch.setattr(server, "SEND_TIMEOUT_S", 0.2)
            for _ in range(16):
                await users.set("long", bytes(1 << 20))
            await until(lambda: not len(servers.node._backend.replica.watchers), "the client is disconnected")
