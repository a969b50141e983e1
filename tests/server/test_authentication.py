"""Client authentication and encryption: the Redis password, the HTTP token, and TLS."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
import trustme

from huton._server.common import listener
from huton._server.redis import client_io as resp_client
from huton._server.redis import resp as resp_protocol
from huton._server.redis import server as resp
from huton.config import load_client_tls, load_server_tls
from huton.errors import ConfigError, InvalidRequest
from tests.server.harness import Servers, in_thread, open_servers, read_until
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

PASSWORD = "päßword"
TOKEN = "a-tökén-€"


# ------------------------------------------------------------------ redis


async def replies(servers: Servers, sent: bytes, count: int) -> list[bytes]:
    """Send *sent* and return the first *count* lines of the replies."""
    async with await servers.connect_resp() as stream:
        await stream.send_all(sent)
        received = b""
        while received.count(b"\r\n") < count:
            received += await read_until(stream, b"\r\n")
    return received.split(b"\r\n")[:count]


@pytest.mark.parametrize(
    "command", [b"GET k", b"SET k v", b"PING", b"INFO", b"COMMAND", b"CLIENT ID", b"nonsense", b"KEYS *", b"GET"]
)
async def test_commands_before_auth_get_noauth(tmp_path: Path, command: bytes) -> None:
    """The error is Redis' own, and does not reveal whether the command exists."""
    async with open_servers(tmp_path, password=PASSWORD) as servers:
        assert await replies(servers, command + b"\r\n", 1) == [b"-NOAUTH Authentication required."]


async def test_auth_takes_effect_in_the_middle_of_a_pipeline(tmp_path: Path) -> None:
    """Earlier commands are refused, and later ones are executed."""
    async with open_servers(tmp_path, password=PASSWORD) as servers:
        sent = b"SET k 1\r\nAUTH wrong\r\nAUTH %b\r\nSET k 2\r\nGET k\r\n" % PASSWORD.encode()

        lines = await replies(servers, sent, 6)

        assert [line[:9] for line in lines[:2]] == [b"-NOAUTH A", b"-WRONGPAS"]
        assert lines[2:] == [b"+OK", b"+OK", b"$1", b"2"]


@pytest.mark.parametrize("protocol", [2, 3])
async def test_redis_py_authenticates(tmp_path: Path, protocol: int) -> None:
    """AUTH and HELLO AUTH both work, with and without the user name "default"."""

    def run_client(servers: Servers) -> None:
        for user in (None, "default"):
            with servers.redis(password=PASSWORD, username=user, protocol=protocol) as client:
                assert client.set("k", "v")
        for user, password in ((None, "wrong"), ("alice", PASSWORD)):
            with (
                servers.redis(password=password, username=user, protocol=protocol) as client,
                pytest.raises(redis.AuthenticationError),
            ):
                client.get("k")

    async with open_servers(tmp_path, password=PASSWORD) as servers:
        await in_thread(lambda: run_client(servers))


async def test_reset_requires_authenticating_again(tmp_path: Path) -> None:
    """RESET restores the state of a new connection."""
    async with open_servers(tmp_path, password="p") as servers:
        lines = await replies(servers, b"AUTH p\r\nRESET\r\nGET k\r\n", 3)

        assert lines == [b"+OK", b"+RESET", b"-NOAUTH Authentication required."]


async def test_idle_unauthenticated_client_is_disconnected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such clients could use up all slots. Authenticated clients may stay idle."""
    async with open_servers(tmp_path, password="secret") as servers, await servers.connect_resp() as known:
        await known.send_all(b"AUTH secret\r\n")
        assert await read_until(known, b"\r\n") == b"+OK\r\n"
        monkeypatch.setattr(resp_client, "PARTIAL_COMMAND_TIMEOUT_S", 0.05)
        async with await servers.connect_resp() as unauthenticated:
            assert await read_until(unauthenticated) == b""
        await known.send_all(b"PING\r\n")
        assert await read_until(known, b"\r\n") == b"+PONG\r\n"


@pytest.mark.parametrize("sent", [b"*11\r\n", b"*2\r\n$3\r\nGET\r\n$16385\r\n"])
async def test_large_command_before_auth_closes_the_connection(tmp_path: Path, sent: bytes) -> None:
    """The server rejects it without buffering it."""
    async with open_servers(tmp_path, password="p") as servers:
        async with await servers.connect_resp() as stream:
            await stream.send_all(sent)
            assert (await read_until(stream)).startswith(b"-ERR Protocol error: ")
        async with await servers.connect_resp() as stream:
            await stream.send_all(b"AUTH p\r\n")
            assert await read_until(stream, b"\r\n") == b"+OK\r\n"
            await stream.send_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$20000\r\n" + bytes(20_000) + b"\r\n")
            assert await read_until(stream, b"\r\n") == b"+OK\r\n"


# ------------------------------------------------------------------ HTTP


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"Authorization": "Bearer wrong"},
        {"Authorization": TOKEN.encode()},
        {"Authorization": f"Basic {TOKEN}".encode()},
        {"Authorization": "Bearer"},
    ],
)
@pytest.mark.parametrize(("method", "path"), [("GET", "/v1/status"), ("PUT", "/v1/buckets/b/keys/k"), ("GET", "/")])
async def test_request_without_valid_token_gets_401(
    tmp_path: Path, headers: dict[str, str | bytes], method: str, path: str
) -> None:
    """Every path returns a challenge (RFC 6750)."""

    def ask(servers: Servers) -> None:
        address = servers.http["n1"]
        connection = http.client.HTTPConnection(address.host, address.port, timeout=DEADLINE_S)
        connection.request(method, path, b"v" if method == "PUT" else None, headers)
        response = connection.getresponse()
        body = json.loads(response.read())
        assert (response.status, body["error"]) == (401, "unauthorized")
        assert response.headers["WWW-Authenticate"] == 'Bearer realm="huton"'
        connection.close()

    async with open_servers(tmp_path, token=TOKEN) as servers:
        await in_thread(lambda: ask(servers))


async def test_cli_client_authenticates_with_token(tmp_path: Path) -> None:
    """The right token is accepted, and a wrong one raises ``InvalidRequest``."""

    def run_client(servers: Servers) -> None:
        client = servers.http_client(token=TOKEN)
        client.set("b", b"k", b"v")
        assert client.get("b", b"k") == b"v"
        with pytest.raises(InvalidRequest, match="Authorization"):
            servers.http_client(token="wrong").get("b", b"k")

    async with open_servers(tmp_path, token=TOKEN) as servers:
        await in_thread(lambda: run_client(servers))


# ------------------------------------------------------------------ TLS


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
def files(authority: trustme.CA, tmp_path: Path) -> Iterator[Path]:
    """A directory with ca.crt, and server.crt and server.key for 127.0.0.1."""
    issued = authority.issue_cert("127.0.0.1")
    authority.cert_pem.write_to_path(tmp_path / "ca.crt")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "server.crt")
    issued.private_key_pem.write_to_path(tmp_path / "server.key")
    yield tmp_path


async def test_clients_connect_with_tls(files: Path) -> None:
    """Both redis-py and huton's HTTP client verify the server's certificate."""

    def run_client(servers: Servers) -> None:
        with servers.redis(ssl=True, ssl_ca_certs=str(files / "ca.crt")) as client:
            assert client.set("k", b"v" * 1_000_000)
            assert client.get("k") == b"v" * 1_000_000
        http_client = servers.http_client(tls=load_client_tls(files / "ca.crt"))
        http_client.set("b", b"k", b"v")
        assert http_client.get("b", b"k") == b"v"

    tls = load_server_tls(files / "server.crt", files / "server.key")
    async with open_servers(files / "data", client_tls=tls) as servers:
        await in_thread(lambda: run_client(servers))


@pytest.mark.parametrize("most", [0, 9])
async def test_tls_handshake_times_out(most: int, files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This includes a connection over the limit, whose pending handshake holds a file descriptor."""
    monkeypatch.setattr(listener, "HANDSHAKE_TIMEOUT_S", 0.05)
    monkeypatch.setattr(resp, "CONNECTIONS_MAX", most)
    tls = load_server_tls(files / "server.crt", files / "server.key")
    async with open_servers(files / "data", client_tls=tls) as servers, await servers.connect_resp() as silent:
        assert await read_until(silent) == b""


async def test_closing_errors_reach_tls_clients(files: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The errors for an oversized command and for too many clients arrive before the close."""

    def run_client(servers: Servers, expected: str) -> None:
        options = {"ssl": True, "ssl_ca_certs": str(files / "ca.crt"), "retry": None}
        with servers.redis(**options) as client, pytest.raises(redis.RedisError, match=expected):
            client.set("k", b"v" * 1_000_000)

    tls = load_server_tls(files / "server.crt", files / "server.key")
    async with open_servers(files / "data", client_tls=tls) as servers:
        monkeypatch.setattr(resp_protocol, "COMMAND_BYTES_MAX", 500_000)
        await in_thread(lambda: run_client(servers, "at most 500000 bytes"))
    monkeypatch.setattr(resp, "CONNECTIONS_MAX", 0)
    async with open_servers(files / "data", client_tls=tls) as servers:
        await in_thread(lambda: run_client(servers, "max number of clients reached"))


async def test_plaintext_client_on_tls_port_is_disconnected(files: Path) -> None:
    """Other clients can still connect."""
    tls = load_server_tls(files / "server.crt", files / "server.key")
    async with open_servers(files / "data", client_tls=tls) as servers:
        for connect in (servers.connect_resp, servers.connect_http):
            async with await connect() as stream:
                await stream.send_all(b"GET / HTTP/1.1\r\n\r\n")
                assert b"HTTP/" not in await read_until(stream)

        def run_client() -> None:
            with servers.redis(ssl=True, ssl_ca_certs=str(files / "ca.crt")) as client:
                assert client.ping()

        await in_thread(run_client)


@pytest.mark.parametrize(
    ("cert", "key", "message"),
    [
        ("missing", "server.key", "tls_cert: .*missing: No such file"),
        ("server.crt", "missing", "tls_key: .*missing: No such file"),
        ("server.key", "server.crt", "not a valid certificate"),
        ("ca.crt", "server.key", "not a valid certificate"),
    ],
)
def test_invalid_certificate_files_are_rejected(files: Path, cert: str, key: str, message: str) -> None:
    """The error names the file."""
    with pytest.raises(ConfigError, match=message):
        load_server_tls(files / cert, files / key)
