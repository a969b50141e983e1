"""Collections over HTTP: listings, pages of elements, bulk writes and access rules."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.core.access.harness import OTHER, OWN, http, open_secured, resp, secret
from tests.server.harness import Servers, in_thread, open_servers
from tests.server.http.chromium import TEXT, Chromium, click, needs_chromium, screenshot
from tests.support.mixed_bucket import MIXED, fill

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def get(servers: Servers, path: str, status: int = 200) -> Any:
    async with await servers.connect_http() as stream:
        await stream.send_all(f"GET /v1/buckets/0/{path} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
        response = b"".join([data async for data in stream])
    assert int(response[9:12]) == status, response
    return json.loads(response.partition(b"\r\n\r\n")[2])


async def put(servers: Servers, *lines: object, user: str = "", bucket: str = "0") -> tuple[int, bytes]:
    body = "\n".join(map(json.dumps, lines)).encode()
    return await http(servers, secret(user), "PUT", f"/v1/buckets/{bucket}/elements", body)


async def test_reads_name_the_type(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:
        await in_thread(lambda: fill(servers.redis()))
        assert [entry["value"] for entry in (await get(servers, "keys?limit=2"))["entries"]] == ["1", "2"]
        entries = (await get(servers, "keys?collections=true"))["entries"]
        assert [(e["key"].encode(), e.get("type", "string"), e.get("length")) for e in entries] == MIXED
        assert ["value" in entry for entry in entries] == [type == "string" for _, type, _ in MIXED]
        problem = await get(servers, "keys/hash", 409)
        assert (problem["error"], "holds a hash" in problem["message"]) == ("wrong-type", True)
        for path, status in [("a/elements", 409), ("none/elements", 404), ("set/elements?cursor=x", 400)]:
            await get(servers, f"keys/{path}", status)
        page = await get(servers, "keys/zset/elements?limit=2")
        assert page["elements"] == [{"member": "", "score": "-inf"}, {"member_base64": "/wA=", "score": 0.1}]
        assert (await get(servers, "keys/list/elements?cursor=99-"))["elements"] == []


async def test_a_cursor_survives_removals_and_long_members(tmp_path: Path) -> None:
    members = [f"{number:03}" for number in range(100)] + [f"{'x' * 5_000}{number:02}" for number in range(70)]
    async with open_servers(tmp_path) as servers:
        client, found, cursor = servers.redis(), [], ""
        await in_thread(lambda: client.sadd("s", *members))
        while cursor is not None:
            page = await get(servers, f"keys/s/elements?limit=30&cursor={cursor}")
            found, cursor = found + [element["member"] for element in page["elements"]], page["cursor"]
            await in_thread(lambda found=found: client.srem("s", *found[:100]))
        assert found == members


async def test_a_write_is_atomic_and_needs_the_role(tmp_path: Path) -> None:
    line = {"key": "new", "type": "set", "member": "x"}
    async with open_secured(tmp_path) as servers:
        assert (await put(servers, line, {"key": "a", "value": "1"}, user="write-own", bucket=OWN))[0] == 204
        for bad, status in [
            ({**line, "key": "a"}, 409),
            ({**line, "value": "x"}, 400),
            ({**line, "type": "zset", "score": "nan"}, 400),
            ({**line, "ttl": -1}, 400),
            ({"key": "s", "type": "stream", "id": "1-0", "fields": [{"name": "x"}]}, 400),
        ]:
            assert (await put(servers, {**line, "member": "y"}, bad, user="write", bucket=OWN))[0] == status
        for user, bucket in [("read", OWN), ("write-own", OTHER)]:
            assert (await put(servers, line, user=user, bucket=bucket))[0] == 403
        for user, bucket, status in [("read-own", OWN, 200), ("read-own", OTHER, 403), ("monitor", OWN, 403)]:
            assert (await http(servers, secret(user), "GET", f"/v1/buckets/{bucket}/keys/new/elements"))[0] == status
        commands = ("MOVE new 0", "COPY new new DB 0", "MULTI", "MOVE new 0", "EXEC")
        replies = await resp(servers, "write-own", "SELECT own", *commands, "SCARD new")
        assert ([reply[:7] for reply in replies[1:3]], replies[-1]) == ([b"-NOPERM"] * 2, b":1")
        assert await servers.node.bucket(OTHER).count() == 0


@pytest.mark.slow
@needs_chromium
async def test_the_key_browser_shows_elements(tmp_path: Path) -> None:
    def browse() -> None:
        fill(client := servers.redis())
        client.zadd("scores", {f"<img src=x> player {number}": number / 2 for number in range(1_000)})
        with Chromium(tmp_path) as browser:
            browser.open(f"http://{servers.http['n1']}/#data&bucket=0")
            click(browser, "scores")
            click(browser, "Next elements")
            browser.wait_until(TEXT, lambda text: "player 39" in text and "sorted set, 1,000 elements" in text)
            screenshot(browser, "sorted-set")
            for key, text in [("hash", "=1+1"), ("list", "Index"), ("set", "Member"), ("stream", "1-1")]:
                click(browser, key)
                browser.wait_until(
                    "document.getElementById('elements').innerText", lambda shown, text=text: text in shown
                )
                screenshot(browser, key, width=380 if key == "stream" else 1000)
            assert (browser.run("document.images.length"), browser.console_errors) == (0, [])

    async with open_servers(tmp_path) as servers:
        await in_thread(browse)
