"""``PUT /v1/transaction`` compares revisions and writes atomically."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.server.harness import open_servers
from tests.server.http.client import Client, key_path, run_with_client

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

TARGET = "/v1/transaction"


def lines(*entries: dict[str, object]) -> str:
    return "\n".join(map(json.dumps, entries))


async def test_transaction_commits_if_keys_are_unchanged(tmp_path: Path) -> None:
    """It spans two buckets, with keys that are set, deleted, only compared, or must be absent."""

    def ask(client: Client) -> None:
        for key in (b"ada", b"alan"):
            client.request("PUT", key_path(key), b"100")
        ada, alan = json.loads(client.request("GET", "/v1/buckets/users/keys")[2])["entries"]
        move = lines(
            {**ada, "bucket": "users", "value": "70"},
            {"bucket": "users", "key": "alan", "mod_revision": alan["mod_revision"]},
            {"bucket_base64": "/w==", "key": "grace", "mod_revision": 0, "value_base64": "MzA=", "ttl": 5000},
        )
        status, _, body = client.request("PUT", TARGET, move)
        assert status == 200
        revision = json.loads(body)["revision"]
        assert client.request("GET", key_path(b"ada"))[1]["x-huton-mod-revision"] == str(revision)
        status, _, body = client.request("PUT", TARGET, move)
        assert (status, json.loads(body)["error"]) == (412, "compare-failed")
        assert client.request("PUT", TARGET, lines({"bucket": "users", "key": "alan", "delete": True}))[0] == 200

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)
        assert [(entry.key, entry.value) for entry in await servers.node.bucket("users").scan()] == [(b"ada", b"70")]
        [grace] = await servers.node.bucket(b"\xff").scan()
        assert (grace.value, grace.version, 4000 < grace.ttl <= 5000) == (b"30", 1, True)


async def test_invalid_line_rejects_the_whole_transaction(tmp_path: Path) -> None:
    """The error has the line number, and earlier valid lines are not written."""
    good = {"bucket": "b", "key": "k", "value": "v"}
    bad: list[tuple[dict[str, object], str]] = [
        (good, "line 2: duplicate key"),
        ({"bucket": "b", "key": "l"}, "line 2: expected mod_revision"),
        ({"key": "l", "value": "v"}, "line 2: expected one bucket"),
        ({"bucket": "b", "key": "l", "value": "v", "delete": True}, "line 2: expected one bucket"),
        ({"bucket": "b", "key": "l", "value": "v", "value_base64": ""}, "line 2: expected one bucket"),
        ({"bucket": "b", "key": "l", "deleted": True}, "line 2: Object contains unknown field"),
        ({"bucket": "b", "key": "l", "mod_revision": -1}, "got -1"),
        ({"bucket": "b", "key": "", "value": "v"}, "key"),
    ]

    def ask(client: Client) -> None:
        for line, words in bad:
            status, _, body = client.request("PUT", TARGET, lines(good, line))
            assert (status, words in json.loads(body)["message"]) == (400, True), body
        assert client.request("PUT", TARGET, "\n")[0] == 400
        assert client.request("PUT", f"{TARGET}?lock=l&fence=7", lines(good))[0] == 412

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)
        assert await servers.node.bucket("b").scan() == []
