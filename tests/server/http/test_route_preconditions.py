"""Every route evaluates or refuses preconditions, and no write accepts an encoded body."""

from __future__ import annotations

import gzip
from pathlib import Path
from urllib.parse import quote

import pytest

from huton._runtime.runs.records import Call, State, keys_of
from huton._server.http.routes import ROUTES
from huton.core.kv.queues.commands import PutJobs
from tests.server.harness import Servers, open_servers, read_until
from tests.support.jobs import apply

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

KEY = "/v1/buckets/x/keys/x"
RUN_ID = "0" * 32


def example_path(parts: tuple[bytes | None, ...]) -> str:
    path = "/" + "/".join((part or b"x").decode() for part in parts)
    return path.replace("jobs/x", "jobs/1").replace("runs/x", f"runs/{RUN_ID}")


REQUESTS = [(verb.decode(), example_path(route.path)) for route in ROUTES for verb in route.methods]
READS = ["/", *(path for verb, path in REQUESTS if verb == "GET" and path != KEY)]
WRITES = [(verb, path) for verb, path in REQUESTS if verb != "GET"]


async def ask(servers: Servers, verb: str, path: str, header: str, body: bytes = b"") -> bytes:
    """Send one request with an extra *header*, and return the whole response."""
    head = f"{verb} {path} HTTP/1.1\r\nHost: localhost\r\nAccept: text/html\r\nConnection: close\r\n{header}\r\n"
    async with await servers.connect_http() as stream:
        await stream.send_all(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        return await read_until(stream)


@pytest.mark.slow
async def test_reads_without_an_etag_evaluate_preconditions(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:
        await ask(servers, "PUT", "/v1/locks/x?token=t&ttl=600", "User-Agent: test")
        await ask(servers, "PUT", "/v1/buckets/x/elements", "User-Agent: test", b'{"key":"x","type":"set","member":""}')
        await apply(servers.node, PutJobs(b"x", (b"",)))
        call = Call(module="", name="x", args=[], kwargs={}, queue_name="x", priority=0, run_after=None, enqueued_at=0)
        for key, record in zip(keys_of(RUN_ID), (call, State(status="READY")), strict=True):
            await ask(servers, "PUT", f"/v1/buckets/x/keys/{quote(key, safe='')}", "User-Agent: test", record.encode())
        for path in READS:
            for verb, header, status in [
                ("GET", 'If-Match: "1"', b"412"),
                ("GET", "If-None-Match: *", b"304"),
                ("GET", "If-Match: nonsense", b"400"),
                ("HEAD", "If-Match: *", b"200"),
                ("HEAD", 'If-None-Match: "1"', b"200"),
                ("HEAD", "If-Unmodified-Since: Sat, 29 Oct 1994 19:43:31 GMT", b"200"),
            ]:
                assert (await ask(servers, verb, path, header))[9:12] == status, (path, header)


async def test_an_error_takes_precedence_over_a_precondition(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton._server.http.routes.READY_TIMEOUT_S", 0.01)
    async with open_servers(tmp_path, 3, ready=False) as servers:
        assert (await ask(servers, "GET", "/ready", "If-None-Match: *"))[9:12] == b"503"
        assert (await ask(servers, "OPTIONS", "/ready", 'If-Match: "1"'))[9:12] == b"204"


async def test_writes_without_an_etag_refuse_preconditions(tmp_path: Path) -> None:
    headers = ['If-Match: "1"', "If-None-Match: *", "If-Unmodified-Since: Sat, 29 Oct 1994 19:43:31 GMT"]
    async with open_servers(tmp_path) as servers:
        for verb, path in WRITES:
            for header in headers if path != KEY else ():
                response = await ask(servers, verb, f"{path}?token=t", header)
                assert response[9:12] == b"400", (verb, path, header)
                assert b"bad-precondition" in response, (verb, path, header)


async def test_an_encoded_body_is_refused(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:
        for verb, path in WRITES:
            for coding in ("gzip", "identity, BR"):
                response = await ask(servers, verb, path, f"Content-Encoding: {coding}", gzip.compress(b"value"))
                assert response[9:12] == b"415", (verb, path)
                assert b"Accept-Encoding: identity" in response
        assert await servers.node.bucket("x").get(b"x") is None

        assert (await ask(servers, "PUT", KEY, "Content-Encoding: Identity", b"value"))[9:12] == b"204"
        assert await servers.node.bucket("x").get(b"x") == b"value"
