"""Push messages: replies that the server sends to a Redis client without a request."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest
import trio
import trio.lowlevel
import trustme

from huton._server.redis import server, session
from huton._server.redis.session import RedisSession
from tests.server.harness import open_servers, read_until
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.fixture
def sessions(monkeypatch: pytest.MonkeyPatch) -> list[RedisSession]:
    """Return a list that collects the clients' sessions in connection order."""
    known: list[RedisSession] = []
    monkeypatch.setattr(server, "RedisSession", lambda *given: known.append(RedisSession(*given)) or known[-1])
    return known


@pytest.mark.parametrize("secure", [False, True])
async def test_idle_client_gets_push_messages_immediately(
    tmp_path: Path, sessions: list[RedisSession], secure: bool
) -> None:
    """This also works with TLS, where a trio task does the reading."""
    authority, context = trustme.CA(), ssl.create_default_context()
    authority.configure_trust(context)
    own = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) if secure else None
    if own is not None:
        authority.issue_cert("127.0.0.1").configure_cert(own)
    async with open_servers(tmp_path, client_tls=own) as servers:
        plain = await servers.connect_resp()
        stream = trio.SSLStream(plain, context, server_hostname="127.0.0.1") if secure else plain
        async with stream:
            for number in range(3):
                await stream.send_all(b"PING\r\n")
                await read_until(stream, b"+PONG\r\n")
                sessions[0].push_message([b"news", number])
                sessions[0].push_message([b"more", number])
                reported = b"".join(b"*2\r\n$4\r\n%b\r\n:%d\r\n" % (word, number) for word in (b"news", b"more"))
                assert await read_until(stream, b"more\r\n:%d\r\n" % number) == reported


async def test_client_that_reads_no_push_messages_is_disconnected(
    tmp_path: Path, sessions: list[RedisSession], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its queue is freed. A single message may exceed the limit."""
    monkeypatch.setattr(session, "MESSAGES_BYTES_MAX", 1_000_000)
    async with (
        open_servers(tmp_path) as servers,
        await servers.connect_resp() as lazy,
        await servers.connect_resp() as other,
    ):
        for stream in (lazy, other):
            await stream.send_all(b"PING\r\n")
            await read_until(stream, b"+PONG\r\n")
        one, two = sessions
        two.push_message(bytes(2_000_000))
        assert len(await read_until(other, b"\0\r\n")) > 2_000_000
        with trio.fail_after(DEADLINE_S):
            while not one.closing:
                one.push_message(bytes(100_000))
                await trio.lowlevel.checkpoint()
        assert one.messages == []
        one.push_message(b"too late")
        received = await read_until(lazy)
        assert received.endswith(b"\0\r\n")
        assert received.count(b"$100000\r\n") * 100_011 == len(received)
