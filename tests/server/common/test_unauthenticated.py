"""Unauthenticated connections cannot lock out clients, however many there are and however long they stay."""

from __future__ import annotations

import ssl
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio

from huton._server.common import listener
from tests.server.harness import Servers, open_servers, read_until
from tests.support.waiting import DEADLINE_S, asleep_at_least, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

HEALTH = b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n"
STATUS = b"GET /v1/status HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer t\r\n\r\n"


async def connect(servers: Servers, kind: str) -> trio.SocketStream:
    return await (servers.connect_http() if kind == "http" else servers.connect_resp())


@pytest.mark.parametrize(
    ("kind", "hello", "answer"), [("http", STATUS, b"HTTP/1.1 200"), ("resp", b"AUTH p\r\n", b"+OK")]
)
async def test_oldest_unauthenticated_connection_is_evicted(
    kind: str,
    hello: bytes,
    answer: bytes,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Silent connections lock out no probes, operators or clients, and their eviction is logged."""
    monkeypatch.setattr(listener, "UNAUTHENTICATED_MAX", 1)
    monkeypatch.setattr("huton._server.http.server.CONNECTIONS_MAX", 3)
    monkeypatch.setattr("huton._server.redis.server.CONNECTIONS_MAX", 3)
    async with open_servers(tmp_path, password="p", token="t") as servers, await connect(servers, kind) as client:
        await client.send_all(hello)
        assert (await client.receive_some(1000)).startswith(answer)
        unauthenticated_streams = [await connect(servers, kind) for _ in range(9)]
        for gone in unauthenticated_streams[:6]:
            assert await read_until(gone) == b""
        assert "evicted an unauthenticated connection from 127.0.0.1" in caplog.text
        if kind == "http":
            async with await connect(servers, kind) as probe:
                await probe.send_all(HEALTH)
                assert (await read_until(probe)).startswith(b"HTTP/1.1 200")
        async with await connect(servers, kind) as late:
            await late.send_all(hello)
            assert (await late.receive_some(1000)).startswith(answer)
        await client.send_all(hello)
        assert (await client.receive_some(1000)).startswith(answer)
        for unauthenticated in unauthenticated_streams:
            await unauthenticated.aclose()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "hello", "answer"), [("http", STATUS, b"HTTP/1.1 200"), ("resp", b"AUTH p\r\n", b"+OK")]
)
async def test_clients_that_connect_at_once_are_all_served(
    kind: str, hello: bytes, answer: bytes, tmp_path: Path
) -> None:
    """All are accepted before the first one authenticates, as after a restart with TLS."""
    async with open_servers(tmp_path, password="p", token="t") as servers, AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(await connect(servers, kind)) for _ in range(200)]
        for client in reversed(clients):
            await client.send_all(hello)
            assert (await client.receive_some(1000)).startswith(answer)


@pytest.mark.parametrize(
    ("kind", "word"), [("http", b"x"), ("http", HEALTH[:-2]), ("resp", b"GET k\r\n"), ("resp", b"AUTH wrong\r\n")]
)
async def test_authentication_deadline_is_not_extended_by_traffic(
    kind: str, word: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The connection is closed after ``AUTH_TIMEOUT_S`` even if it keeps sending."""
    monkeypatch.setattr(listener, "AUTH_TIMEOUT_S", 0.3)
    monkeypatch.setattr("huton._server.redis.server.AUTH_TIMEOUT_S", 0.3)
    async with open_servers(tmp_path, password="p", token="t") as servers, await connect(servers, kind) as stream:
        with trio.fail_after(DEADLINE_S), pytest.raises((trio.BrokenResourceError, AssertionError)):
            while True:
                await stream.send_all(word)
                with trio.move_on_after(0.03):
                    assert await stream.receive_some(1000)


async def test_a_tls_handshake_timeout_is_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(listener, "HANDSHAKE_TIMEOUT_S", 0.05)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    async with open_servers(tmp_path, client_tls=tls) as servers, await servers.connect_resp() as stream:
        assert await read_until(stream) == b""
        await until(lambda: "handshake timeout from 127.0.0.1" in caplog.text)


async def test_idle_connection_stays_open_without_password(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Connection pools open connections before they need them."""
    monkeypatch.setattr("huton._server.redis.server.AUTH_TIMEOUT_S", 0.1)
    async with open_servers(tmp_path) as servers, await servers.connect_resp() as stream:
        await asleep_at_least(0.3)
        await stream.send_all(b"PING\r\n")
        assert await stream.receive_some(100) == b"+PONG\r\n"
