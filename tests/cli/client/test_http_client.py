"""Error reporting of the HTTP client, in particular whether a failed write may have been applied."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import attrs
import pytest

from huton.cli.client.http_client import HttpClient, Unreachable
from huton.config import Address
from huton.errors import AdminRequestRefused, ConfigError, InvalidRequest, NoLeader, OutcomeUnknown
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

LARGE_VALUE = bytes(32 << 20)
"""A value larger than any socket buffer, so that sending blocks if the server does not read."""

ERROR_RESPONSE = (
    b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 46\r\nConnection: close\r\n\r\n"
    b'{"error": "body-too-large", "message": "no!!"}'
)


@contextmanager
def server(handle: Callable[[socket.socket], None]) -> Iterator[HttpClient]:
    """Yield a client for a server that passes one connection to *handle* and then closes it."""

    def accept() -> None:
        connection, _ = listener.accept()
        with connection:
            handle(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=accept, daemon=True)
        thread.start()
        yield HttpClient(Address("127.0.0.1", listener.getsockname()[1]), timeout=DEADLINE_S)
        thread.join()


def read(connection: socket.socket, end: bytes) -> None:
    received = b""
    while not received.endswith(end):
        received += connection.recv(1)


def test_error_response_is_read_after_send_fails() -> None:
    """The server replies and closes while the client is still sending; the client reports that reply."""

    def refuse(connection: socket.socket) -> None:
        read(connection, b"\r\n\r\n")
        connection.sendall(ERROR_RESPONSE)

    with server(refuse) as client, pytest.raises(InvalidRequest, match="no!!"):
        client.set("b", b"k", LARGE_VALUE)


def test_a_missing_token_names_the_option() -> None:
    def refuse(connection: socket.socket) -> None:
        read(connection, b"\r\n\r\n")
        connection.sendall(ERROR_RESPONSE.replace(b"413 Content Too Large", b"401 Unauthorized"))

    with server(refuse) as client, pytest.raises(InvalidRequest, match="--token-file"):
        client.get("b", b"k")


def test_partially_sent_request_raises_unreachable() -> None:
    """An agent never executes an incomplete request, so the outcome is known."""
    silent = server(lambda connection: read(connection, b"\r\n\r\n"))
    with silent as client, pytest.raises(Unreachable, match="whole request"):
        client.set("b", b"k", LARGE_VALUE)


def test_lost_response_raises_outcome_unknown() -> None:
    """The whole request was sent, so the agent may have applied it before it died."""
    silent = server(lambda connection: read(connection, b"value"))
    with silent as client, pytest.raises(OutcomeUnknown, match="lost"):
        client.set("b", b"k", b"value")


HTML_PAGE = b"<html>It works!</html>"


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(HTML_PAGE), HTML_PAGE),
        b'HTTP/1.1 200 OK\r\nContent-Length: 15\r\n\r\n{"hello": "hi"}',
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]",
        b"HTTP/1.1 302 Found\r\nLocation: /login\r\nContent-Length: 0\r\n\r\n",
        b'HTTP/1.1 404 Not Found\r\nContent-Length: 22\r\n\r\n{"error": "Not Found"}',
        b"-ERR unknown command 'GET'\r\n",
    ],
)
def test_non_huton_server_raises_unreachable(answer: bytes) -> None:
    """Another server's response is never taken for a value or for a successful write."""

    def serve(connection: socket.socket) -> None:
        read(connection, b"\r\n\r\n")
        connection.sendall(answer)

    requests: list[Callable[[HttpClient], object]] = [
        lambda client: client.get("b", b"k"),
        lambda client: client.set("b", b"k", b""),
        lambda client: client.delete("b", b"k"),
        lambda client: list(client.scan("b")),
        HttpClient.status,
        HttpClient.members,
        HttpClient.transfer_leadership,
    ]
    for request in requests:
        with server(serve) as client, pytest.raises(Unreachable, match="not a huton agent"):
            request(client)


def test_token_is_not_sent_unencrypted_to_other_machines() -> None:
    """Without TLS, a token needs a local address or ``insecure``."""
    for host in ("127.0.0.1", "::1", "localhost", "0.0.0.0", "::"):
        assert HttpClient(Address(host, 7422), token="t").token == "t"
    assert HttpClient(Address("10.0.0.1", 7422)).token is None
    assert HttpClient(Address("10.0.0.1", 7422), ssl.create_default_context(), "t").token == "t"
    assert HttpClient(Address("10.0.0.1", 7422), token="t", insecure=True).token == "t"
    for host in ("10.0.0.1", "node.example", "::2"):
        with pytest.raises(ConfigError, match="token unencrypted"):
            HttpClient(Address(host, 7422), token="t")


def test_control_characters_in_errors_are_escaped() -> None:
    """An error message may quote untrusted input."""
    body = b'{"error": "order-refused", "message": "there is no \\u001b[2Jc"}'

    def refuse(connection: socket.socket) -> None:
        read(connection, b"\r\n\r\n")
        connection.sendall(b"HTTP/1.1 409 Conflict\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    with server(refuse) as client, pytest.raises(AdminRequestRefused, match=r"^there is no \\x1b\[2Jc$"):
        client.remove_member("c")


def test_retry_timeout_waits_for_leader() -> None:
    """With ``retry_timeout`` a request outlasts an election; without it, ``NoLeader`` is raised immediately."""
    busy = b'{"error": "no-leader", "message": "no leader"}'
    answers = [
        b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: %d\r\n\r\n%b" % (len(busy), busy),
        b"HTTP/1.1 204 No Content\r\nX-Huton-Mod-Revision: 7\r\n\r\n",
    ]

    def serve(listener: socket.socket) -> None:
        for answer in (answers[0], *answers):
            connection, _ = listener.accept()
            with connection:
                read(connection, b"\r\n\r\n")
                connection.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, args=(listener,), daemon=True)
        thread.start()
        client = HttpClient(Address("127.0.0.1", listener.getsockname()[1]), timeout=DEADLINE_S)
        with pytest.raises(NoLeader):
            client.set("b", b"k", b"")
        assert attrs.evolve(client, retry_timeout=DEADLINE_S).set("b", b"k", b"") == 7
        thread.join()
