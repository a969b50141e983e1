"""The key browser of the status page, and ``GET /v1/browse``."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.server.harness import Servers, in_thread, open_servers
from tests.server.http.chromium import TEXT, Chromium, click, needs_chromium, screenshot
from tests.server.http.client import get
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


KEYS = "[...document.querySelectorAll('#rows a')].map(link => link.textContent)"
VALUE = "document.getElementById('entry-value')?.textContent"


@asynccontextmanager
async def open_pages(servers: Servers, query: str) -> AsyncIterator[Callable[[], Awaitable[Any]]]:
    """Yield a function that returns the next page of the stream."""
    received = bytearray()

    async def next_page() -> Any:
        while b"\n\n" not in received:
            data = await stream.receive_some()
            assert data, received
            received.extend(data)
        event, _, received[:] = received.partition(b"\n\n")
        return json.loads(event.partition(b"data: ")[2])

    async with await servers.connect_http() as stream:
        await stream.send_all(f"GET /v1/browse?{query} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        yield next_page


def names(page: Any) -> list[bytes]:
    return [b64decode(entry["key"]) for entry in page["entries"]]


async def test_the_selected_key_reports_a_patch_beyond_the_bytes_shown(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:
        await servers.node.bucket("b", type=list[Any]).set_many({"patched": [("x" * 70_000,)], "plain": []})
        for key in ("patched", "plain"):
            async with open_pages(servers, f"bucket=b&key={key}") as next_page:
                assert (await next_page())["selected"].get("has_patch", False) == (key == "patched")


async def test_a_page_is_bounded_and_follows_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the watch can cause the second page, because the periodic one is switched off."""
    monkeypatch.setattr("huton._server.http.browse.INTERVAL_S_MAX", 1000)
    async with open_servers(tmp_path) as servers:
        bucket = servers.node.bucket("b")
        await bucket.set_many({"a": b"", **{f"k{number:03}": b"x" * 200 for number in range(60)}})
        async with open_pages(servers, "bucket=b&prefix=k&key=k000") as next_page:
            page = await next_page()
            assert (names(page)[0], len(names(page)), b64decode(page["next"]), page["keys"]) == (
                b"k000",
                50,
                b"k050",
                61,
            )
            assert [len(b64decode(entry["value"])) for entry in (page["entries"][0], page["selected"])] == [100, 200]
            assert (await servers.node.metrics()).watches == 1
            revision = await bucket.set("k000", b"y" * 100_000, ttl=10_000)
            with trio.fail_after(DEADLINE_S):
                selected = (await next_page())["selected"]
            assert (selected["mod_revision"], selected["size"]) == (revision, 100_000)
            assert (len(b64decode(selected["value"])), round(selected["ttl"], -3)) == (65536, 10_000)

        async def has_no_watch() -> bool:
            await bucket.set("k001", b"")
            return not (await servers.node.metrics()).watches

        await until(has_no_watch)
        async with open_pages(servers, "bucket=b&prefix=k&start=k050") as next_page:
            page = await next_page()
            assert (len(names(page)), page["next"]) == (10, None)


async def test_buckets_are_listed_by_prefix_and_bad_queries_are_refused(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:
        for name in ("a", "b1", "b2", "c"):
            await servers.node.bucket(name).set("k", b"")
        for query, expected in {"": [b"a", b"b1", b"b2", b"c"], "prefix=b&start=b2": [b"b2"], "prefix=%FF": []}.items():
            async with open_pages(servers, query) as next_page:
                assert names(await next_page()) == expected
        for query in ("bucket=", "bucket=a&key=", f"prefix={'x' * 9000}", "limit=1"):
            assert (await get(servers, f"/v1/browse?{query}"))[0] == 400


def search(browser: Chromium, prefix: str) -> None:
    browser.run("document.getElementById('prefix').focus(); document.getElementById('prefix').select()")
    browser.call("Input.insertText", text=prefix)


SCRIPT = "<img src=x onerror=document.title='broken'>"
HOSTILE_KEYS = {
    b"\0\n": r"\x00\x0a",
    b"#token=x&bucket=y+%41": "#token=x&bucket=y+%41",
    b"..": "..",
    SCRIPT.encode(): SCRIPT,
    rb"\xff": r"\\xff",
    b"javascript:alert(1)": "javascript:alert(1)",
    b"w" * 400: "w" * 400,
    "é😀\u202egnp.exe".encode(): r"é😀\xe2\x80\xaegnp.exe",
    b"\xff": r"\xff",
}
"""Keys in byte order, and how the page shows them."""


@pytest.mark.slow
@needs_chromium
async def test_hostile_keys_and_values_stay_text(tmp_path: Path) -> None:
    def browse(url: str) -> None:
        with Chromium(tmp_path) as browser:
            browser.open(f"{url}#token=secret")
            click(browser, "Data")
            assert "secret" not in browser.run("location.href")
            click(browser, "..")
            browser.wait_until(KEYS, lambda keys: keys == list(HOSTILE_KEYS.values()))
            for number, shown in enumerate(HOSTILE_KEYS.values()):
                click(browser, shown)
                browser.wait_until(VALUE, lambda value, number=number: value == f"</pre>{SCRIPT}\n\\x1b{number}")
            screenshot(browser, "hostile")
            search(browser, r"\xff")
            browser.wait_until(KEYS, lambda keys: keys == [r"\xff"])

            click(browser, "Buckets")
            click(browser, "values")
            click(browser, "json")
            expected = '{\n  "id": 12345678901234567890,\n  "tags": [],\n  "text": "a, {b}: \\"c\\""\n}'
            browser.wait_until(VALUE, lambda value: value == expected)
            assert " min" in browser.run("document.getElementById('entry-facts').textContent")
            screenshot(browser, "json", dark=True)
            screenshot(browser, "narrow", width=380)
            trio.from_thread.run(values.set, "json", b"changed")
            browser.wait_until(VALUE, lambda value: value == "changed")
            trio.from_thread.run(values.delete, "json")
            browser.wait_until(TEXT, lambda text: "This key does not exist." in text)
            click(browser, "binary")
            browser.wait_until(VALUE, lambda value: value.startswith("000000  ff 41 ff 41"))
            assert "Only the first 64 KiB are shown." in browser.run(TEXT)
            screenshot(browser, "hex")
            click(browser, "Status")
            browser.wait_until(TEXT, lambda text: "15 min" in text and "per second" in text)
            screenshot(browser, "status")
            assert (browser.run("document.images.length"), browser.console_errors) == (0, [])

    async with open_servers(tmp_path, token="secret") as servers:
        hostile = {key: f"</pre>{SCRIPT}\n\x1b{number}".encode() for number, key in enumerate(HOSTILE_KEYS)}
        await servers.node.bucket("..").set_many(hostile)
        values = servers.node.bucket("values")
        await values.set("json", b'{"id": 12345678901234567890, "tags": [], "text": "a, {b}: \\"c\\""}', ttl=625)
        await values.set("binary", b"\xffA" * 500_000)
        await in_thread(lambda: browse(f"http://{servers.http['n1']}/"))


@pytest.mark.long
@needs_chromium
async def test_a_bucket_with_a_million_keys(tmp_path: Path) -> None:
    def browse(url: str) -> None:
        with Chromium(tmp_path) as browser:
            browser.open(f"{url}#data")
            click(browser, "users")
            click(browser, "Next page")
            browser.wait_until(KEYS, lambda keys: keys[:1] == ["user:0000050"])
            assert "This bucket has 1,000,000 keys." in browser.run(TEXT)
            search(browser, "user:099999")
            browser.wait_until(KEYS, lambda keys: keys == [f"user:099999{digit}" for digit in range(10)])
            screenshot(browser, "million")
            received = "performance.getEntriesByType('resource').reduce((sum, each) => sum + each.transferSize, 0)"
            assert browser.run(received) < 1_000_000
            assert browser.console_errors == []

    async with open_servers(tmp_path) as servers:
        for first in range(0, 1_000_000, 10_000):
            items = {b"user:%07d" % number: b"%d" % number for number in range(first, first + 10_000)}
            await servers.node.bucket("users").set_many(items)
        await in_thread(lambda: browse(f"http://{servers.http['n1']}/"))
