"""Streaming HTTP response bodies."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from pathlib import Path

import pytest
import trio

from huton._runtime.backend.server_context import ServerContext
from huton._server.http import routes, server
from huton._server.http.messages import Request, Response
from huton._server.http.routes import Route
from tests.server.harness import open_servers, read_until
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


class Source:
    """A route whose response body yields the chunks that the test sends to it.

    Attributes:
        asked: the number of chunks requested so far.
        closed: whether the body's generator has been closed.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.asked = 0
        self.closed = False
        self.send, self._made = trio.open_memory_channel[bytes | None](100)
        route = Route((b"pieces",), {b"GET": self._respond})
        monkeypatch.setattr(routes, "ROUTES", (*routes.ROUTES, route))
        monkeypatch.setitem(routes.ROUTE_NAMES, self._respond, "GET /pieces")

    async def _respond(self, _host: ServerContext, _request: Request) -> Response:
        return Response(200, (), self._pieces())

    async def _pieces(self) -> AsyncGenerator[bytes]:
        try:
            while True:
                self.asked += 1
                piece = await self._made.receive()
                if piece == b"broken":
                    raise ValueError("the source failed")
                if piece is None:
                    return
                yield piece
        finally:
            self.closed = True


@pytest.fixture
def source(monkeypatch: pytest.MonkeyPatch) -> Source:
    return Source(monkeypatch)


def request(method: bytes = b"GET", version: bytes = b"1.1") -> bytes:
    return b"%b /pieces HTTP/%b\r\nHost: localhost\r\n\r\n" % (method, version)


async def test_each_chunk_is_sent_immediately(tmp_path: Path, source: Source) -> None:
    """The connection is reusable afterwards."""
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        for _ in range(2):
            await stream.send_all(request())
            assert b"transfer-encoding: chunked\r\n" in (await read_until(stream, b"\r\n\r\n")).lower()
            for piece in (b"one", b"", b"two"):
                source.send.send_nowait(piece)
            assert await read_until(stream, b"two\r\n") == b"3\r\none\r\n3\r\ntwo\r\n"
            source.send.send_nowait(None)
            assert await read_until(stream, b"\r\n\r\n") == b"0\r\n\r\n"


async def test_http_1_0_stream_ends_by_closing_the_connection(tmp_path: Path, source: Source) -> None:
    """HTTP/1.0 has no chunked encoding. A HEAD request does not start the generator."""
    async with open_servers(tmp_path) as servers:
        async with await servers.connect_http() as stream:
            await stream.send_all(request(b"HEAD"))
            assert b"200 OK" in await read_until(stream, b"\r\n\r\n")
            assert source.asked == 0
            await stream.send_all(request(version=b"1.0"))
            source.send.send_nowait(b"one")
            source.send.send_nowait(None)
            head, _, body = (await read_until(stream)).partition(b"\r\n\r\n")
        assert (b"chunked" in head, body) == (False, b"one")


async def test_error_during_stream_omits_the_final_chunk(tmp_path: Path, source: Source) -> None:
    """RFC 9112 §8: a chunked message without its last chunk is incomplete."""
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        await stream.send_all(request())
        for piece in (b"one", b"broken"):
            source.send.send_nowait(piece)
        assert (await read_until(stream)).endswith(b"\r\n\r\n3\r\none\r\n")


async def test_client_that_does_not_read_is_disconnected(
    tmp_path: Path, source: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The generator gets backpressure, and is closed after the send timeout."""
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        await stream.send_all(request())
        await until(lambda: source.asked, "the start of the body")
        monkeypatch.setattr(server, "SEND_TIMEOUT_S", 0.2)
        for _ in range(100):
            source.send.send_nowait(bytes(100_000))
        await until(lambda: source.closed, "the end of the response")
        assert 0 < source.asked < 100
