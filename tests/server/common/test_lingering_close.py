"""An error response reaches a client that is still sending, with and without TLS."""

from __future__ import annotations

import http.client
import socket
import ssl
from itertools import count
from pathlib import Path

import pytest
import trio
import trustme

from huton._server.common import lingering_close
from huton._server.http import server as http_server
from huton.cli.client.http_client import HttpClient
from huton.errors import InvalidRequest
from tests.server.harness import in_thread, open_servers, read_until
from tests.support.waiting import DEADLINE_S, asleep_at_least

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

LONG = bytes(40 << 20)
"""Larger than any kernel's socket buffers."""


@pytest.fixture(scope="module")
def contexts() -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the TLS contexts of a server and a client."""
    authority, server = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client = ssl.create_default_context()
    authority.issue_cert("127.0.0.1").configure_cert(server)
    authority.configure_trust(client)
    return server, client


@pytest.mark.slow
@pytest.mark.parametrize("secure", [False, True])
async def test_client_that_sends_before_reading_gets_the_error(
    tmp_path: Path, contexts: tuple[ssl.SSLContext, ssl.SSLContext], secure: bool
) -> None:
    """Clients such as urllib get 413 for an oversized body and 401 for a wrong token."""
    server, client = contexts if secure else (None, None)

    def ask(token: str) -> tuple[int, bool]:
        kind = http.client.HTTPConnection if client is None else http.client.HTTPSConnection
        options = {} if client is None else {"context": client}
        connection = kind(address.host, address.port, timeout=DEADLINE_S, **options)
        connection.request("PUT", "/v1/buckets/b/keys/k", LONG, {"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        response.read()
        connection.close()
        with pytest.raises(InvalidRequest):
            HttpClient(address, client, token, timeout=DEADLINE_S).set("b", b"k", LONG)
        return response.status, response.will_close

    async with open_servers(tmp_path, token="t", client_tls=server) as servers:
        address = servers.http["n1"]
        assert await in_thread(lambda: ask("t")) == (413, True)
        assert await in_thread(lambda: ask("another")) == (401, True)


async def test_tls_connection_ends_with_close_notify(
    tmp_path: Path, contexts: tuple[ssl.SSLContext, ssl.SSLContext]
) -> None:
    """Without close_notify, a client cannot distinguish a clean close from truncation."""
    server, client = contexts

    def ask() -> bytes:
        with (
            socket.create_connection((address.host, address.port), timeout=DEADLINE_S) as plain,
            client.wrap_socket(plain, server_hostname=address.host, suppress_ragged_eofs=False) as stream,
        ):
            stream.sendall(b"PUT / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999\r\n\r\n")
            received = b""
            while data := stream.recv(65_536):
                received += data
            return received

    async with open_servers(tmp_path, client_tls=server) as servers:
        address = servers.http["n1"]
        assert (await in_thread(ask)).startswith(b"HTTP/1.1 413 ")


async def test_client_that_keeps_sending_is_disconnected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server drains at most ``LINGER_BYTES_MAX`` bytes."""
    monkeypatch.setattr(lingering_close, "LINGER_BYTES_MAX", 1_000)
    monkeypatch.setattr(http_server, "BODY_BYTES_MAX", 10)
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        await stream.send_all(b"PUT / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999\r\n\r\n")
        assert (await read_until(stream)).startswith(b"HTTP/1.1 413 ")
        with trio.fail_after(DEADLINE_S), pytest.raises(trio.BrokenResourceError):
            while True:
                await stream.send_all(bytes(100_000))


@pytest.mark.parametrize("secure", [False, True])
async def test_idle_client_is_disconnected_while_draining(
    tmp_path: Path,
    contexts: tuple[ssl.SSLContext, ssl.SSLContext],
    secure: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Idle clients that never close would otherwise use up the connection slots."""
    monkeypatch.setattr(lingering_close, "IDLE_TIMEOUT_S", 0.05)
    server, client = contexts if secure else (None, None)
    async with open_servers(tmp_path, client_tls=server) as servers, await servers.connect_http() as plain:
        stream = plain if client is None else trio.SSLStream(plain, client, server_hostname="127.0.0.1")
        await stream.send_all(b"PUT / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999\r\n\r\n")
        await read_until(stream, b"}\n")
        with trio.fail_after(DEADLINE_S), pytest.raises(trio.BrokenResourceError):
            for pause in count(1):
                await asleep_at_least(0.05 * pause)
                await plain.send_all(b"?")
