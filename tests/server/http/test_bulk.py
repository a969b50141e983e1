"""Bulk reads and writes over HTTP, including TTLs."""

from __future__ import annotations

import json
from contextlib import suppress
from math import inf
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton._runtime.backend.submit import ReadWriteBackend
from huton._server.http import bulk
from huton._server.http.messages import HttpProblem
from huton.errors import NoLeader, OutcomeUnknown, RequestError
from tests.server.harness import open_servers
from tests.server.http.client import Client, key_path, run_with_client

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

LIST = "/v1/buckets/users/keys"


async def test_responses_include_the_ttl(tmp_path: Path) -> None:
    """An export over HTTP would otherwise lose the keys' expiry."""

    def ask(client: Client) -> None:
        assert client.request("PUT", key_path(b"ada") + "?ttl=5000")[0] == 204
        assert client.request("PUT", key_path(b"grace"))[0] == 204
        headers = client.request("GET", key_path(b"ada"))[1]
        assert 4000 < float(headers["x-huton-ttl"]) <= 5000
        assert "x-huton-ttl" not in client.request("GET", key_path(b"grace"))[1]
        ada, grace = json.loads(client.request("GET", LIST)[2])["entries"]
        assert (4000 < ada["ttl"] <= 5000, grace["ttl"]) == (True, None)

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)


async def test_listed_entries_can_be_written_back(tmp_path: Path) -> None:
    """TTLs are preserved, and keys without a TTL are written atomically."""

    def ask(client: Client) -> None:
        first = [
            {"key": "ä", "value": "", "ttl": 5000, "version": 7},
            {"key_base64": "/w==", "value_base64": "/gA="},
            {"key": "k", "value": "1", "ttl": 0.001},
            {"key": "k", "value": "2"},
        ]
        status, headers, body = client.request("PUT", LIST, "\n".join(map(json.dumps, first)) + "\r\n")
        assert (status, body) == (204, b"")
        page = json.loads(client.request("GET", LIST)[2])["entries"]
        assert max(entry["mod_revision"] for entry in page) == int(headers["x-huton-mod-revision"])
        assert client.request("PUT", LIST.replace("users", "copy"), "\n".join(map(json.dumps, page)))[0] == 204

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)
        for name in ("users", "copy"):
            k, ae, octets = await servers.node.bucket(name).scan()
            assert [(one.key, one.value, one.ttl == inf) for one in (k, ae, octets)] == [
                (b"k", b"2", True),
                ("ä".encode(), b"", False),
                (b"\xff", b"\xfe\x00", True),
            ]
            assert k.mod_revision == octets.mod_revision


@pytest.mark.parametrize(
    ("body", "code", "message"),
    [
        (b"", "invalid-request", "expected 1 to 250,000 keys"),
        (b"\n" * 10_001, "invalid-request", "more than 10000 lines"),
        (b'{"key":"k","value":"v"}\n[]', "bad-request", "line 2: Expected"),
        (b'{"key":"k","value":5}', "bad-request", "line 1: Expected"),
        (b'{"key":"k","value":"\xff"}', "bad-request", "line 1: Invalid UTF-8"),
        (b'{"key":"k"}', "bad-request", "line 1: expected one of key"),
        (b'{"key":"k","key_base64":"aw==","value":"v"}', "bad-request", "line 1: expected one of key"),
        (b'{"key":"k","value":"v"}\n{"key":"","value":"v"}', "invalid-request", "expected a key"),
        (b'{"key":"k","value":"v"}\n{"key":"l","value":"v","ttl":0}', "invalid-request", "ttl is 0"),
        (b'{"x":' + b"[" * 100_000, "bad-request", "line 1: "),
    ],
)
@pytest.mark.usefixtures("low_limits")
async def test_invalid_bulk_write_changes_nothing(body: bytes, code: str, message: str, tmp_path: Path) -> None:
    """The error names the invalid line."""

    def ask(client: Client) -> None:
        status, _, answer = client.request("PUT", LIST, body)
        problem = json.loads(answer)
        assert (status, problem["error"]) == (400, code)
        assert problem["message"].startswith(message)
        assert json.loads(client.request("GET", LIST)[2])["entries"] == []

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)


@pytest.mark.parametrize(
    ("failing", "outcome"), [([None], OutcomeUnknown), ([5 * 10**9], OutcomeUnknown), ([None, 5 * 10**9], NoLeader)]
)
async def test_partial_bulk_write_reports_outcome_unknown(
    failing: list[int | None], outcome: type[RequestError], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before transactions, keys with different TTLs are separate commands, so some can fail."""

    async def put(_backend: ReadWriteBackend, _bucket: bytes, items: dict[bytes, bytes], ttl: int | None) -> int:
        if ttl in failing:
            raise NoLeader("no leader")
        return len(items)

    monkeypatch.setattr(bulk, "put", put)

    with pytest.raises(outcome, match="no leader"):
        await bulk._put_each(None, b"b", {None: {b"k": b"v"}, 5 * 10**9: {b"l": b"v"}})


async def test_bulk_write_with_several_ttls_is_atomic(tmp_path: Path) -> None:
    def ask(client: Client) -> None:
        for size, is_written in ((20_000, False), (1, True)):
            lines = [{"key": "k", "value": "v", "ttl": 600}, {"key": "l", "value": "x" * size, "ttl": 900}]
            status = client.request("PUT", LIST, "\n".join(map(json.dumps, lines)).encode())[0]
            entries = json.loads(client.request("GET", LIST)[2])["entries"]
            assert (status == 204, len(entries)) == (is_written, 2 * is_written)
        assert entries[0]["mod_revision"] == entries[1]["mod_revision"]
        assert entries[1]["ttl"] - entries[0]["ttl"] == pytest.approx(300)

    async with open_servers(tmp_path) as servers:
        await servers.node.bucket("users").set_size_limit(10_000)
        await run_with_client(servers, ask)


@pytest.mark.parametrize(("mebibytes", "fits"), [(16, True), (32, False)])
def test_bulk_write_is_a_transaction_only_if_that_fits(mebibytes: int, fits: bool) -> None:
    value = bytes(1 << 20)
    by_ttl = {number + 1: {b"%d" % number: value} for number in range(mebibytes)}
    assert (bulk._as_transaction(b"b", by_ttl) is not None) == fits


@given(st.binary(max_size=60))
def test_random_bodies_do_not_crash_the_parser(body: bytes) -> None:
    """Every body is either parsed or rejected with a request error."""
    with suppress(HttpProblem, RequestError):
        bulk._parse_entries(body)
