"""The HTTP server of real nodes, with real and with misbehaving clients."""

from __future__ import annotations

import base64
import gc
import json
import re
import shutil
import subprocess
import time
import tracemalloc
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import trio
import trio.testing

from huton._server.http import keys
from huton._server.http import server as http_server
from huton.errors import OutcomeUnknown
from tests.server.harness import in_thread, open_servers, read_until
from tests.server.http.client import Client, key_path, run_with_client
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")

HOST = b"Host: huton\r\n"


async def test_put_get_and_delete_key(tmp_path: Path) -> None:
    """PUT returns 204 and the revision, GET 200 and the value, and DELETE 204. A missing key is 404."""

    def live(client: Client) -> None:
        path, value = key_path(b"ada"), bytes(range(256))
        assert client.request("GET", path)[0] == 404
        status, put, body = client.request("PUT", path, value)
        assert (status, body) == (204, b"")
        assert put["etag"] == f'"{put["x-huton-mod-revision"]}"'
        status, got, body = client.request("GET", path)
        assert (status, body, got["content-type"]) == (200, value, "application/octet-stream")
        assert (got["etag"], got["x-huton-version"]) == (put["etag"], "1")
        assert got["x-huton-create-revision"] == put["x-huton-mod-revision"]
        status, head, body = client.request("HEAD", path)
        assert (status, {**head, "date": got["date"]}, body) == (200, got, b"")
        assert client.request("PUT", path, b"")[0] == 204
        assert client.request("GET", path + "?local=true")[2] == b""
        assert client.request("DELETE", path)[0] == 204
        status, _, body = client.request("DELETE", path)
        assert (status, json.loads(body)["error"]) == (404, "not-found")
        assert client.request("HEAD", path)[0] == 404

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, live)


async def test_keys_and_buckets_are_any_bytes(tmp_path: Path) -> None:
    """Percent-encoding handles slashes, percent signs, dots and invalid UTF-8."""
    names = [b"a/b", b"/", b"..", b"%2F", b"a b+c?d#e&f", b"\x00\xff", b"k" * 8192]

    def put(client: Client) -> None:
        for name in names:
            assert client.request("PUT", key_path(name, bucket=name[:64]), name)[0] == 204

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, put)
        for name in names:
            assert servers.node.bucket(name[:64]).get_local(name) == name


async def test_preconditions_compare_and_set(tmp_path: Path) -> None:
    """``If-None-Match: *`` creates, ``If-Match: *`` replaces, and a revision swaps. A failed condition is 412."""

    def swap(client: Client) -> None:
        path = key_path(b"ada")
        assert client.request("PUT", path, b"0", If_Match="*")[0] == 412
        assert client.request("PUT", path, b"1", If_None_Match="*")[0] == 204
        status, _, body = client.request("PUT", path, b"2", If_None_Match="*")
        assert (status, json.loads(body)["error"]) == (412, "compare-failed")
        etag = client.request("HEAD", path)[1]["etag"]
        newer = client.request("PUT", path, b"3", If_Match=etag)[1]["etag"]
        assert client.request("PUT", path, b"4", If_Match=etag)[0] == 412
        assert client.request("PUT", path, b"5", If_Match="*")[0] == 204
        assert client.request("GET", path, If_Match=newer)[0] == 412
        newest = client.request("HEAD", path)[1]["etag"]
        assert client.request("GET", path, If_None_Match=newest)[0] == 304
        assert client.request("GET", path, If_None_Match=newer)[2] == b"5"
        for headers in ({"If_Match": '"0"'}, {"If_None_Match": newest}, {"If_Match": "*", "If_None_Match": "*"}):
            assert client.request("PUT", path, b"6", **headers)[0] == 412
        date = "Sat, 29 Oct 1994 19:43:31 GMT"
        assert client.request("PUT", path, b"6", If_Unmodified_Since=date)[0] == 400
        assert client.request("PUT", path, b"5", If_Match="*", If_Unmodified_Since=date)[0] == 204
        assert client.request("GET", path)[2] == b"5"

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, swap)


async def test_conditional_delete(tmp_path: Path) -> None:
    """DELETE supports the same conditions as PUT. A missing key is always 404 (RFC 9110 §13.2.1)."""

    def remove(client: Client) -> None:
        path = key_path(b"ada")
        for method in ("GET", "DELETE"):
            for headers in ({"If_Match": "*"}, {"If_Match": '"1"'}, {"If_None_Match": "*"}, {"If_Match": '"1", "2"'}):
                assert client.request(method, path, **headers)[0] == 404, (method, headers)
        old = client.request("PUT", path, b"1")[1]["etag"]
        new = client.request("PUT", path, b"2")[1]["etag"]
        for headers in ({"If_Match": old}, {"If_None_Match": "*"}, {"If_None_Match": f"{old}, {new}"}):
            assert client.request("DELETE", path, **headers)[0] == 412, headers
        assert client.request("GET", path)[2] == b"2"
        for headers in ({"If_Match": new}, {"If_Match": "*"}, {"If_None_Match": old}):
            assert client.request("DELETE", path, **headers)[0] == 204, headers
            assert client.request("GET", path)[0] == 404
            new = client.request("PUT", path, b"3")[1]["etag"]

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, remove)


async def test_precondition_may_list_several_revisions(tmp_path: Path) -> None:
    """Caches and proxies send such lists. Any tag may match, and a weak tag is enough for 304."""

    def swap(client: Client) -> None:
        path, other = key_path(b"ada"), '"another server\'s"'
        first = client.request("PUT", path, b"1")[1]["etag"]
        assert client.request("GET", path, If_None_Match=f"W/{first}, {other}")[0] == 304
        assert client.request("GET", path, If_Match=f"W/{first}")[0] == 412
        second = client.request("PUT", path, b"2", If_Match=f"{first}, {other}")[1]["etag"]
        assert client.request("PUT", path, b"3", If_Match=f'{first}, "{int(first[1:-1]) + 1_000}"')[0] == 412
        third = client.request("PUT", path, b"3", If_Match=f"{first}, {second}")[1]["etag"]
        assert client.request("PUT", path, b"4", If_None_Match=f"{first}, {third}")[0] == 412
        assert client.request("PUT", path, b"4", If_None_Match=f"{first}, {second}")[0] == 204
        assert client.request("PUT", key_path(b"new"), b"5", If_None_Match=first)[0] == 204
        range_of, dated = {"Range": "bytes=0-0"}, {"If_Modified_Since": "Sat, 29 Oct 2094 19:43:31 GMT"}
        assert client.request("GET", path, **range_of, **dated)[::2] == (200, b"4")

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, swap)


async def test_keys_are_listed_in_pages(tmp_path: Path) -> None:
    """The list supports prefix, start, stop, limit, reverse and after."""

    def found(client: Client, **query: Any) -> tuple[list[str], bool]:
        status, _, body = client.request("GET", f"/v1/buckets/users/keys?{urlencode(query)}")
        assert status == 200, body
        page = json.loads(body)
        return [entry["key"] for entry in page["entries"]], page["more"]

    def read(client: Client) -> None:
        assert found(client) == (["a1", "a2", "a3", "b1", "b2"], False)
        assert found(client, prefix="a") == (["a1", "a2", "a3"], False)
        assert found(client, start="a2", stop="b2") == (["a2", "a3", "b1"], False)
        assert found(client, limit=2) == (["a1", "a2"], True)
        assert found(client, limit=2, after="a2") == (["a3", "b1"], True)
        assert found(client, limit=2, after="b1") == (["b2"], False)
        assert found(client, limit=5) == (["a1", "a2", "a3", "b1", "b2"], False)
        assert found(client, limit=2, reverse="true") == (["b2", "b1"], True)
        assert found(client, limit=2, reverse="true", after="b1", prefix="a") == (["a3", "a2"], True)
        assert found(client, local="true", start="b", after="a1") == (["b1", "b2"], False)
        assert client.request("GET", "/v1/buckets/users/keys?limit=10001")[0] == 400
        assert client.request("GET", "/v1/buckets/users/keys?prefx=a")[0] == 400
        assert found(client, prefix="missing") == ([], False)

    async with open_servers(tmp_path) as servers:
        await servers.node.bucket("users").set_many({key.encode(): b"v" for key in ("a1", "a2", "a3", "b1", "b2")})
        await run_with_client(servers, read)


async def test_list_uses_base64_for_non_utf8(tmp_path: Path) -> None:
    """Text is in ``key`` and ``value``, other bytes in ``key_base64`` and ``value_base64``."""

    def read(client: Client) -> None:
        page = json.loads(client.request("GET", "/v1/buckets/users/keys")[2])
        text, octets = page["entries"]
        assert (text["key"], text["value"], text["version"]) == ("ä", "", 2)
        assert text["mod_revision"] > text["create_revision"] > 0
        assert base64.b64decode(octets["key_base64"]) == b"\xff"
        assert base64.b64decode(octets["value_base64"]) == b"\xfe\x00"
        assert not {"key", "value"} & set(octets)

    async with open_servers(tmp_path) as servers:
        bucket = servers.node.bucket("users")
        await bucket.set("ä".encode(), b"x")
        await bucket.set_many({"ä".encode(): b"", b"\xff": b"\xfe\x00"})
        await run_with_client(servers, read)


@pytest.mark.slow
async def test_page_of_large_values_is_limited_in_size(tmp_path: Path) -> None:
    """A client that continues after the last key misses no entry."""
    keys = [f"k{number:03}" for number in range(150)]

    def read(client: Client) -> None:
        listed: list[str] = []
        pages = 0
        more = True
        while more:
            after = {"after": listed[-1]} if listed else {}
            _, _, body = client.request("GET", f"/v1/buckets/users/keys?{urlencode(after)}")
            assert len(body) < 12 << 20
            page = json.loads(body)
            assert page["entries"]
            listed += [entry["key"] for entry in page["entries"]]
            more = page["more"]
            pages += 1
        assert listed == keys
        assert pages > 1

    async with open_servers(tmp_path) as servers:
        for key in keys:
            await servers.node.bucket("users").set(key.encode(), b"x" * 100_000)
        await run_with_client(servers, read)


async def test_status_describes_the_cluster(tmp_path: Path) -> None:
    """The response matches ``node.status()``."""

    def read(client: Client) -> None:
        status, headers, body = client.request("GET", "/v1/status")
        assert (status, headers["content-type"]) == (200, "application/json")
        reported.update(json.loads(body))

    reported: dict[str, Any] = {}
    async with open_servers(tmp_path, size=3) as servers:
        leader = await servers.cluster.leader()
        await run_with_client(servers, read, "n2")
        status = servers.cluster.node("n2").status()
    assert (reported["name"], reported["leader"], reported["term"]) == ("n2", leader, status.term)
    assert (reported["role"], reported["cluster_id"]) == (status.role, status.cluster_id)
    assert reported["applied_index"] <= reported["commit_index"] <= status.commit_index
    assert [member["name"] for member in reported["members"]] == ["n1", "n2", "n3"]
    assert [member["name"] for member in reported["members"] if member["leader"]] == [leader]
    assert all(len(member["incarnation"]) == 32 and ":" in member["address"] for member in reported["members"])


async def test_responses_have_date_and_cache_control(tmp_path: Path) -> None:
    """RFC 9110 §6.6.1: 'An origin server with a clock MUST generate a Date header field'."""

    def read(client: Client) -> None:
        client.request("PUT", key_path(b"k"), b"v")
        for path, kept in ((key_path(b"k"), "no-cache"), ("/v1/status", "no-store"), (key_path(b"l"), "no-store")):
            _, headers, _ = client.request("GET", path)
            assert headers["cache-control"] == kept
            assert abs(parsedate_to_datetime(headers["date"]).timestamp() - time.time()) < DEADLINE_S

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, read)


async def test_health_and_readiness_probes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """``/health`` always succeeds, and ``/ready`` needs a quorum. Neither needs a token or reveals data."""

    def ask(wanted: int) -> Callable[[Client], None]:
        def probe(client: Client) -> None:
            answers = [client.request("GET", path) for path in ("/health", "/ready?from=anywhere")]
            assert [status for status, _, _ in answers] == [200, wanted]
            assert answers[0][2] == b'{"status":"ok"}\n'
            assert (b"it is waiting for " in answers[1][2]) == (wanted == 503)
            assert b"127.0.0.1" not in answers[1][2]
            assert client.request("HEAD", "/ready")[0] == wanted
            assert client.request("GET", "/health", b"anything")[0] == 413

        return probe

    async with open_servers(tmp_path, size=3, token="t") as servers:
        await run_with_client(servers, ask(200))
        await servers.cluster.stop("n2", "n3")
        await until(lambda: servers.node.status().leader is None, "quorum loss")
        monkeypatch.setattr("huton._server.http.routes.READY_TIMEOUT_S", 0.1)
        await run_with_client(servers, ask(503))


async def test_options_lists_methods_without_cors_headers(tmp_path: Path) -> None:
    """The failed preflight stops cross-origin writes from a browser."""

    def ask(client: Client) -> None:
        preflight = {"Origin": "http://evil.example", "Access_Control_Request_Method": "PUT"}
        status, headers, _ = client.request("OPTIONS", key_path(b"k"), **preflight)
        assert (status, headers["allow"]) == (204, "DELETE, GET, HEAD, OPTIONS, PUT")
        assert not [name for name in headers if name.startswith("access-control")]

    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)


async def test_every_node_serves_writes_and_reads(tmp_path: Path) -> None:
    """A write that one node has acknowledged is visible on all nodes."""
    async with open_servers(tmp_path, size=3) as servers:

        def write_and_read() -> None:
            for writer in servers.http:
                with Client(servers.http[writer]) as client:
                    assert client.request("PUT", key_path(b"who"), writer.encode())[0] == 204
                for reader in servers.http:
                    with Client(servers.http[reader]) as client:
                        assert client.request("GET", key_path(b"who"))[2] == writer.encode()

        await in_thread(write_and_read)


# ---------------------------------------------------------------------- curl


def curl(*words: object, stdin: bytes = b"") -> Callable[[], str]:
    command = ["curl", "-sS", "--max-time", str(DEADLINE_S), *[str(word) for word in words]]
    return lambda: subprocess.run(command, input=stdin, capture_output=True, check=True).stdout.decode()


@needs_curl
async def test_curl_works(tmp_path: Path) -> None:
    """Write, read, list and delete, including Expect: 100-continue, a chunked body and HTTP/1.0."""
    async with open_servers(tmp_path) as servers:
        users = f"http://{servers.http['n1']}/v1/buckets/users/keys"
        code = ["-w", "%{http_code}"]
        assert await in_thread(curl(*code, "-X", "PUT", "-d", "1815", f"{users}/ada")) == "204"
        assert await in_thread(curl(f"{users}/ada")) == "1815"
        assert await in_thread(curl("-0", f"{users}/ada")) == "1815"
        assert '"key":"ada"' in await in_thread(curl(users))
        assert await in_thread(curl(*code, "-X", "DELETE", f"{users}/ada")) == "204"
        long = b"x" * 1_000_000
        options = ["-T", "-", "-H", "Expect: 100-continue", "-H", "Transfer-Encoding: chunked"]
        assert await in_thread(curl(*code, *options, f"{users}/long", stdin=long)) == "204"
        assert servers.node.bucket("users").get_local(b"long") == long


# ------------------------------------------------------------------ raw requests


def request(line: bytes, *headers: bytes, body: bytes = b"") -> bytes:
    return line + b" HTTP/1.1\r\n" + HOST + b"".join(header + b"\r\n" for header in headers) + b"\r\n" + body


async def test_pipelined_requests_are_answered_in_order(tmp_path: Path) -> None:
    """RFC 9112 §9.3.2: a server 'MUST send the corresponding responses in the same order'."""
    key = b" /v1/buckets/b/keys/k"
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        await stream.send_all(
            request(b"PUT" + key, b"Content-Length: 1", body=b"1")
            + request(b"GET" + key)
            + request(b"PUT" + key, b"Transfer-Encoding: chunked", body=b"1\r\n2\r\n1\r\n3\r\n0\r\n\r\n")
            + request(b"POST" + key, b"Content-Length: 4", body=b"GET ")
            + request(b"GET" + key, b"Connection: close")
        )
        received = await read_until(stream)
    assert re.findall(rb"HTTP/1.1 (\d+)", received) == [b"204", b"200", b"204", b"405", b"200"]
    assert received.endswith(b"\r\n\r\n23")


async def test_100_continue_is_sent_only_for_valid_requests(tmp_path: Path) -> None:
    """RFC 9110 §10.1.1: the client gets either 100 or a final status."""
    expect = (b"Expect: 100-continue", b"Content-Length: 1")
    async with open_servers(tmp_path) as servers:
        async with await servers.connect_http() as stream:
            await stream.send_all(request(b"PUT /v1/buckets/b/keys/k", *expect))
            assert await read_until(stream, b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
            await stream.send_all(b"v")
            assert (await read_until(stream, b"\r\n\r\n")).startswith(b"HTTP/1.1 204 ")
        for line, status in ((b"PUT /v2", b"404"), (b"PUT /v1/status", b"405")):
            async with await servers.connect_http() as stream:
                await stream.send_all(request(line, *expect))
                received = await read_until(stream)
            assert received.startswith(b"HTTP/1.1 " + status)
            assert b"\r\nConnection: close\r\n" in received


async def test_upgrade_header_is_ignored(tmp_path: Path) -> None:
    """RFC 9110 §7.8: 'A server MAY ignore a received Upgrade header field'. Java's client sends one at first."""
    offer = (b"Connection: Upgrade, HTTP2-Settings", b"Upgrade: h2c", b"HTTP2-Settings: AAMAAABkAARAAAAA")
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        for _ in range(2):
            await stream.send_all(request(b"PUT /v1/buckets/b/keys/k", *offer, b"Content-Length: 1", body=b"v"))
            received = await read_until(stream, b"\r\n\r\n")
            assert received.startswith(b"HTTP/1.1 204 ")
            assert b"onnection" not in received


async def test_http_1_0_client_is_served_and_disconnected(tmp_path: Path) -> None:
    """HTTP/1.0 has no persistent connections, chunked encoding or Host header."""
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        await stream.send_all(b"GET /v1/status HTTP/1.0\r\n\r\n")
        received = await read_until(stream)
    assert received.startswith(b"HTTP/1.1 200 OK\r\n")
    assert b"\r\nContent-Length: " in received
    assert json.loads(received.partition(b"\r\n\r\n")[2])["name"] == "n1"


BODY_MAX = http_server.BODY_BYTES_MAX


@pytest.mark.parametrize(
    ("sent", "status", "code"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00\r\n\r\n", 400, "bad-request"),
        (b"*1\r\n$4\r\nPING\r\n\r\n", 400, "bad-request"),
        (b"GET /v1/status HTTP/1.1\r\n\r\n", 400, "bad-request"),
        (request(b"GET v1/status"), 400, "bad-target"),
        (request(b"GET /v1/buckets/b/keys/%4"), 400, "bad-target"),
        (request(b"GET /v1/buckets/b/keys/"), 400, "invalid-request"),
        (request(b"GET /v1/buckets//keys/k"), 400, "invalid-request"),
        (request(b"GET /v1/buckets/b/keys/" + b"k" * 8193), 400, "invalid-request"),
        (request(b"GET /v1/buckets/b/keys/k?loca=true"), 400, "bad-query"),
        (request(b"GET /v1/nothing"), 404, "no-such-resource"),
        (request(b"PATCH /v1/buckets/b/keys/k"), 405, "method-not-allowed"),
        (request(b"POST /v1/status"), 405, "method-not-allowed"),
        (request(b"GET /" + b"a" * http_server.TARGET_BYTES_MAX), 414, "target-too-long"),
        (request(b"GET /", b"A: " + b"a" * 300_000), 431, "bad-request"),
        (request(b"PUT /v1/buckets/b/keys/k", b"Content-Length: %d" % (BODY_MAX + 1)), 413, "body-too-large"),
        (request(b"PUT /v1/buckets/b/keys/k", b"Content-Length: 1", b"Content-Length: 2"), 400, "bad-request"),
        (request(b"PUT /v1/buckets/b/keys/k", b"Transfer-Encoding: gzip"), 501, "bad-request"),
        (request(b"PUT /v1/buckets/b/keys/k", b"Transfer-Encoding: chunked", body=b"x\r\n"), 400, "bad-request"),
    ],
)
async def test_bad_request_gets_an_error_and_affects_no_other_connection(
    tmp_path: Path, sent: bytes, status: int, code: str
) -> None:
    """The response has a status, an error code and a message."""
    async with open_servers(tmp_path) as servers, await servers.connect_http() as other:
        await other.send_all(b"GET /v1/status HT")
        async with await servers.connect_http() as stream:
            await stream.send_all(sent)
            received = await read_until(stream, b"}\n")
        head, _, body = received.partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 %d %b\r\n" % (status, HTTPStatus(status).phrase.encode()))
        problem = json.loads(body)
        assert problem["error"] == code
        assert problem["message"]
        await other.send_all(b"TP/1.1\r\n" + HOST + b"\r\n")
        assert (await read_until(other, b"}\n")).startswith(b"HTTP/1.1 200 ")


async def test_malformed_header_is_quoted_in_the_error(tmp_path: Path) -> None:
    """This helps users who write requests by hand."""
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        await stream.send_all(request(b"GET /v1/status", b"no colon"))
        assert b'"message":"illegal header line: \'no colon\'"}' in await read_until(stream)


async def test_chunked_body_size_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A body without Content-Length gets 413 once it exceeds the limit."""
    monkeypatch.setattr(http_server, "BODY_BYTES_MAX", 1_000)
    chunk = b"64\r\n" + b"x" * 100 + b"\r\n"
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        await stream.send_all(request(b"PUT /v1/buckets/b/keys/k", b"Transfer-Encoding: chunked", body=chunk * 11))
        assert (await read_until(stream)).startswith(b"HTTP/1.1 413 ")


@pytest.mark.parametrize(
    "sent",
    [
        b"GET /v1/sta",
        request(b"PUT /v1/buckets/b/keys/k", b"Content-Length: 2", body=b"a"),
    ],
)
async def test_stalled_request_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sent: bytes) -> None:
    """The client gets 408, so that its partial request does not hold memory forever."""
    monkeypatch.setattr(http_server, "REQUEST_TIMEOUT_S", 0.05)
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        await stream.send_all(sent)
        assert (await read_until(stream)).startswith(b"HTTP/1.1 408 Request Timeout\r\n")


@pytest.mark.slow
async def test_malformed_request_is_freed_without_gc(tmp_path: Path) -> None:
    """The error's traceback forms a cycle with frames that reference the received data."""

    def remembered() -> list[object]:
        return [each for each in gc.get_objects() if type(each) is http_server._HttpConnection]

    async with open_servers(tmp_path) as servers:
        gc.collect()
        gc.disable()
        try:
            async with await servers.connect_http() as stream:
                chunks = b"186a0\r\n" + bytes(100_000) + b"\r\nno chunk\r\n"
                await stream.send_all(request(b"PUT /v1/buckets/b/keys/k", b"Transfer-Encoding: chunked", body=chunks))
                assert (await read_until(stream)).startswith(b"HTTP/1.1 400 ")
            await until(lambda: not remembered(), "the connection to be freed")
        finally:
            gc.enable()


async def test_idle_connection_frees_its_last_response(tmp_path: Path) -> None:
    """Many clients keep their connections open after large reads."""
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        for number in range(8):
            await servers.node.bucket("b").set(b"%d" % number, bytes(100_000))
        tracemalloc.start()
        try:
            before, _ = tracemalloc.get_traced_memory()
            await stream.send_all(request(b"GET /v1/buckets/b/keys"))
            assert len(await read_until(stream, b"}\n")) > 800_000
            await until(lambda: tracemalloc.get_traced_memory()[0] < before + 400_000, "the response to be freed")
        finally:
            tracemalloc.stop()


async def test_idle_connection_is_closed_silently(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client would take an unsolicited response for the answer to its next request."""
    async with open_servers(tmp_path) as servers, await servers.connect_http() as stream:
        # The short timeout must begin only after the second request.
        await stream.send_all(request(b"HEAD /v1/status"))
        await read_until(stream, b"\r\n\r\n")
        await trio.testing.wait_all_tasks_blocked()
        monkeypatch.setattr(http_server, "IDLE_TIMEOUT_S", 0.05)
        await stream.send_all(request(b"HEAD /v1/status"))
        received = await read_until(stream)
    assert received.count(b"HTTP/1.1") == 1
    assert received.endswith(b"\r\n\r\n")


async def test_connection_over_the_limit_gets_503(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Health checks still succeed, and the slot is reused once a client disconnects."""
    monkeypatch.setattr(http_server, "CONNECTIONS_MAX", 1)
    status = request(b"HEAD /v1/status")
    async with open_servers(tmp_path) as servers:
        async with await servers.connect_http() as first:
            await first.send_all(status)
            await read_until(first, b"\r\n\r\n")
            async with await servers.connect_http() as second:
                await second.send_all(status.replace(b"HEAD", b"GET"))
                received = await read_until(second)
            async with await servers.connect_http() as probe:
                await probe.send_all(request(b"GET /health"))
                assert (await read_until(probe)).startswith(b"HTTP/1.1 200 ")
        assert received.startswith(b"HTTP/1.1 503 ")
        assert json.loads(received.partition(b"\r\n\r\n")[2])["error"] == "overloaded"

        async def is_served() -> bool:
            async with await servers.connect_http() as third:
                await third.send_all(status)
                return (await read_until(third, b"\r\n\r\n")).startswith(b"HTTP/1.1 200 ")

        await until(is_served)


# ------------------------------------------------------------------- no quorum


async def test_requests_before_bootstrap_get_503(tmp_path: Path) -> None:
    """The error is no-leader with Retry-After. The status endpoint works without a cluster."""

    def ask(client: Client) -> None:
        for method in ("GET", "PUT", "DELETE"):
            status, headers, body = client.request(method, key_path(b"k"), b"v" if method == "PUT" else None)
            assert (status, json.loads(body)["error"], headers["retry-after"]) == (503, "no-leader", "1")
        assert client.request("GET", key_path(b"k") + "?local=true")[0] == 503
        status, _, body = client.request("GET", "/v1/status")
        assert (status, json.loads(body)["role"], json.loads(body)["state"]) == (200, "unborn", "joining")

    async with open_servers(tmp_path, size=3, ready=False, request_timeout=0.2) as servers:
        await run_with_client(servers, ask)


async def test_unknown_write_outcome_gets_504(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """There is no Retry-After, because a retry could apply the write twice."""

    async def lost(*_: Any, **__: Any) -> int:
        raise OutcomeUnknown("no answer came in time; the write may have happened")

    def ask(client: Client) -> None:
        status, headers, body = client.request("PUT", key_path(b"k"), b"v")
        assert (status, json.loads(body)["error"]) == (504, "outcome-unknown")
        assert "retry-after" not in headers

    monkeypatch.setattr(keys, "put", lost)
    async with open_servers(tmp_path) as servers:
        await run_with_client(servers, ask)
