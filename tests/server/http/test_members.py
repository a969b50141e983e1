"""The HTTP endpoints for membership and leadership, and their authorization."""

from __future__ import annotations

import http.client
import json
from pathlib import Path

import pytest

from huton._server.http.routes import ROUTES
from huton.config import Address
from tests.runtime.node.cluster import free_address
from tests.server.harness import Servers, in_thread, open_servers
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


def ask(address: Address, method: str, target: str, token: str | None = None) -> tuple[int, dict[str, object]]:
    connection = http.client.HTTPConnection(address.host, address.port, timeout=DEADLINE_S)
    connection.request(method, target, headers={} if token is None else {"Authorization": f"Bearer {token}"})
    response = connection.getresponse()
    body = json.loads(response.read() or b"{}")
    connection.close()
    return response.status, body


@pytest.mark.slow
async def test_any_node_lists_members_and_accepts_admin_operations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Transfer leadership to each member, then remove one."""
    monkeypatch.setattr("huton._server.http.members.REPORT_TIMEOUT_S", DEADLINE_S)

    def run_client(servers: Servers) -> None:
        for name in ("n1", "n2", "n3", "n1"):
            assert ask(servers.http["n2"], "PUT", f"/v1/leader?to={name}") == (204, {})
            wait_until(lambda name=name: servers.cluster.node("n3").status().leader == name)
            status, found = ask(servers.http["n3"], "GET", "/v1/members")
            assert status == 200
            assert [(one["name"], one["part"], one["reachable"]) for one in found["members"]] == [
                (each, "voter", True) for each in ("n1", "n2", "n3")
            ]
            assert [one["name"] for one in found["members"] if one["leader"]] == [name]
            assert all(one["behind"] >= 0 for one in found["members"])
        assert ask(servers.http["n1"], "DELETE", "/v1/members/n2") == (204, {})
        assert [one["name"] for one in ask(servers.http["n1"], "GET", "/v1/members")[1]["members"]] == ["n1", "n3"]

    async with open_servers(tmp_path, 3) as servers:
        # A removed node exits, which would otherwise fail the test.
        servers.cluster.configs.pop("n2")
        await in_thread(lambda: run_client(servers))


@pytest.mark.parametrize(
    ("method", "target", "status", "code"),
    [
        ("DELETE", "/v1/members/missing", 400, "invalid-request"),
        ("DELETE", "/v1/members/n1?by=n1", 400, "invalid-request"),
        ("DELETE", "/v1/members/n%FF", 400, "invalid-request"),
        ("PUT", "/v1/members/missing/vote", 400, "invalid-request"),
        ("PUT", "/v1/members", 400, "bad-query"),
        ("PUT", "/v1/members?address=there", 400, "invalid-request"),
        ("PUT", "/v1/members?address=127.0.0.1:7&learner=perhaps", 400, "bad-query"),
        ("PUT", "/v1/leader?from=n1", 400, "bad-query"),
        ("PUT", "/v1/leader?to=missing", 400, "invalid-request"),
        ("PUT", "/v1/verification?timeout=0", 400, "bad-query"),
        ("POST", "/v1/leader", 405, "method-not-allowed"),
    ],
)
async def test_invalid_admin_request_is_rejected(
    tmp_path: Path, method: str, target: str, status: int, code: str
) -> None:
    """The membership is unchanged, and the response has an error code."""
    async with open_servers(tmp_path) as servers:
        found, problem = await in_thread(lambda: ask(servers.http["n1"], method, target))

        assert (found, problem["error"]) == (status, code), problem
        assert [member.name for member in servers.node.members()] == ["n1"]


async def test_refused_admin_operation_gets_409(tmp_path: Path) -> None:
    """Adding an unreachable node and removing the last member are both refused."""
    unused_address = free_address()
    async with open_servers(tmp_path) as servers:
        for method, target in (("PUT", f"/v1/members?address={unused_address}"), ("DELETE", "/v1/members/n1")):
            status, problem = await in_thread(lambda m=method, t=target: ask(servers.http["n1"], m, t))

            assert (status, problem["error"]) == (409, "order-refused"), problem


async def test_admin_operations_require_the_admin_token(tmp_path: Path) -> None:
    """The admin token also grants access to the data."""
    async with open_servers(tmp_path, token="data", admin_token="orders") as servers:
        address = servers.http["n1"]
        for target in ("/v1/leader?to=n1", "/v1/members/n1/vote"):
            codes = [await in_thread(lambda t=target, s=shown: ask(address, "PUT", t, s)[0]) for shown in TOKENS]
            assert codes == [401, 401, 401, 204]
        for target in ("/v1/members", "/v1/status", "/v1/buckets/b/keys"):
            codes = [await in_thread(lambda t=target, s=shown: ask(address, "GET", t, s)[0]) for shown in TOKENS]
            assert codes == [401, 401, 200, 200]


TOKENS = (None, "wrong", "data", "orders")


async def test_admin_operations_are_disabled_with_only_a_data_token(tmp_path: Path) -> None:
    """The data token never grants admin rights."""
    async with open_servers(tmp_path, token="data") as servers:
        status, problem = await in_thread(lambda: ask(servers.http["n1"], "PUT", "/v1/leader?to=n1", "data"))

        assert (status, problem["error"]) == (403, "forbidden")
        assert "--admin-token-file" in str(problem["message"])


def test_no_route_accepts_post() -> None:
    """Browsers send a CORS preflight before PUT and DELETE, but not before POST."""
    assert not [route for route in ROUTES if b"POST" in route.methods]
