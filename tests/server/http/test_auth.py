"""The ``Host`` header check that prevents DNS rebinding."""

from __future__ import annotations

import http.client
import json
from functools import partial
from pathlib import Path

import pytest

from huton._server.http.auth import allowed_hosts, is_allowed_host
from huton._server.http.server import serve_http
from huton.config import Address
from huton.errors import ConfigError
from tests.server import harness as helpers
from tests.server.harness import in_thread, open_servers
from tests.support.agents import Agent, make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S

LOOPBACK = Address("127.0.0.1", 7422)


def ask(address: Address, host: str | None, path: str = "/v1/status", method: str = "GET") -> tuple[int, str]:
    """Send a request with the given ``Host`` header. Return the status and the error code, if any."""
    connection = http.client.HTTPConnection(address.host, address.port, timeout=DEADLINE_S)
    connection.putrequest(method, path, skip_host=True)
    if host is not None:
        connection.putheader("Host", host)
    connection.endheaders()
    response = connection.getresponse()
    body = json.loads(response.read() or b"{}")
    connection.close()
    assert response.headers["Cross-Origin-Resource-Policy"] == "same-origin"
    return response.status, body.get("error", "")


@pytest.mark.parametrize(
    "host",
    [
        "localhost",
        "LocalHost:7422",
        "localhost.",
        "app.localhost:80",
        "127.0.0.1:7422",
        "127.1",
        "[::1]:7422",
        "10.0.0.7",
        "node-a",
        "Node-A:1",
        "db.example",
        "",
    ],
)
def test_loopback_names_addresses_and_configured_names_are_allowed(host: str) -> None:
    """An attacker cannot rebind loopback names or IP addresses."""
    known = allowed_hosts(LOOPBACK, "node-a:7420", ["DB.example."])

    assert known is not None
    assert is_allowed_host(host, known)


@pytest.mark.parametrize(
    "host",
    [
        "evil.example",
        "evil.example:7422",
        "127.0.0.1.evil.example",
        "localhost.evil.example",
        "notlocalhost",
        "node-ab",
        "evil.example/127.0.0.1",
        "evil@localhost",
        "127.0.0.1 evil",
        "localhost:80:80",
        "1.2.3.4e",
        "x[::1]",
    ],
)
def test_other_host_names_are_rejected(host: str) -> None:
    """The owner of such a name could point it to the user's machine."""
    assert not is_allowed_host(host, frozenset({"node-a"}))


def test_non_loopback_address_allows_any_name_unless_configured() -> None:
    """Only the operator knows which names other machines use."""
    assert allowed_hosts(Address("10.0.0.1", 7422), "10.0.0.1:7420", []) is None
    assert allowed_hosts(Address("0.0.0.0", 7422), "node-a:7420", ["kv.local"]) == {"node-a", "kv.local"}
    assert allowed_hosts(Address("localhost", 7422), "[::1]:7420", []) == {"[::1]"}


@pytest.mark.parametrize("name", ["", "http://node-a", "node a", "::1"])
def test_invalid_host_name_is_a_config_error(name: str) -> None:
    """A misspelled option is not ignored."""
    with pytest.raises(ConfigError, match="http-host"):
        allowed_hosts(LOOPBACK, "node-a:7420", [name])


@pytest.mark.real_time
@pytest.mark.anyio
async def test_unknown_host_gets_421_except_on_probes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Probes return no data, so load balancers may send any host name."""
    monkeypatch.setattr(helpers, "serve_http", partial(serve_http, hosts=["node-a"]))

    def run_client() -> None:
        for path in ("/v1/status", "/v1/buckets/b/keys", "/nothing"):
            assert ask(servers.http["n1"], "evil.example:80", path) == (421, "unknown-host")
        assert ask(servers.http["n1"], "evil.example", "/health") == (200, "")
        assert [ask(servers.http["n1"], name) for name in ("node-a", "localhost")] == [(200, ""), (200, "")]

    async with open_servers(tmp_path) as servers:
        await in_thread(run_client)


@pytest.mark.real_time
@pytest.mark.anyio
async def test_token_disables_the_host_check(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A malicious page lacks the token, so any name is safe, such as that of a proxy."""
    monkeypatch.setattr(helpers, "serve_http", partial(serve_http, hosts=[]))

    async with open_servers(tmp_path, token="t") as servers:
        assert await in_thread(lambda: ask(servers.http["n1"], "kv.example")) == (401, "unauthorized")


@pytest.mark.slow
@pytest.mark.real_time
def test_agent_accepts_names_from_http_host_option(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The option can be repeated. An agent on loopback rejects other names."""
    plain = Agent.arguments
    named = ["--http-host", "kv.example", "--http-host", "other.example"]
    monkeypatch.setattr(Agent, "arguments", lambda child: [*plain(child), *named])
    (child,) = make_agents(["named"], tmp_path)
    with stop_on_exit([child]):
        child.start()
        child.wait_ready()
        found = [ask(child.http, host) for host in ("kv.example", "other.example:7422", "127.0.0.1", "evil.example")]

    assert found == [(200, "")] * 3 + [(421, "unknown-host")]
