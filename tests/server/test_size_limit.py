"""Size limits, as Python, Redis, HTTP and command-line clients see them."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis
from click.testing import CliRunner

import huton
from huton.cli.main import main
from tests.server.harness import in_thread, open_servers, read_until
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def test_python_api(tmp_path: Path) -> None:
    """A watcher sees an eviction in the batch of the write that caused it."""
    async with huton.open(tmp_path, request_timeout=DEADLINE_S) as node:
        cache = node.bucket("cache")
        await cache.set_size_limit(300)
        await cache.set("a", b"1")
        revision = await cache.set("b", b"2")
        await cache.set_size_limit(300)
        assert await cache.set("c", b"3") == revision + 1, "an unchanged limit costs no write"
        async with cache.watch(since=revision) as watch:
            batch = await anext(aiter(watch))
        assert [(change.kind, change.key) for change in batch.changes] == [("set", b"c"), ("deleted", b"a")]
        assert await cache.usage() == huton.BucketUsage(keys=2, size=260, size_limit=300)
        with pytest.raises(huton.ValueTooLarge):
            await cache.set("c", bytes(300))
        for wrong in (0, -1, 1.5, True, "1MB", 1 << 63):
            with pytest.raises(huton.InvalidRequest, match="size limit"):
                await cache.set_size_limit(wrong)
        await cache.clear()
        assert await cache.usage() == huton.BucketUsage(keys=0, size=0, size_limit=300)


async def test_redis_clients_get_the_limit_that_the_command_line_sets(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:

        def size_limit(*words: str) -> tuple[int, str]:
            result = CliRunner().invoke(main, ["size-limit", "--address", str(servers.http["n1"]), *words])
            return result.exit_code, result.output

        def use() -> None:
            assert size_limit("0.5KiB") == (0, "0 keys, 0 of 512 bytes\n")
            assert size_limit("0")[0] == size_limit("lots")[0] == 2
            with servers.redis() as client:
                for number in range(5):
                    client.set(f"k{number}", "v")
                assert client.keys() == [b"k2", b"k3", b"k4"]
                assert client.info("stats")["evicted_keys"] == 2
                assert client.config_get("maxmemory*") == {"maxmemory": "512", "maxmemory-policy": "allkeys-lru"}
                # A value that is too large aborts a transaction, but must not fail the other writes of a pipeline.
                with pytest.raises(redis.OutOfMemoryError):
                    client.pipeline().set("a", "1").set("b", "x" * 512).execute()
                assert client.keys() == [b"k2", b"k3", b"k4"]
                pipeline = client.pipeline(transaction=False).set("a", "1").set("b", "x" * 512).set("c", "3")
                first, refused, last = pipeline.execute(raise_on_error=False)
                assert (first, type(refused), last) == (True, redis.OutOfMemoryError, True)
                assert client.mget("a", "b", "c") == [b"1", None, b"3"]
            assert size_limit("none") == (0, "3 keys, no size limit\n")

        await in_thread(use)


async def test_http_statuses_and_metric(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:

        async def ask(request: bytes, body: bytes = b"") -> bytes:
            async with await servers.connect_http() as stream:
                headers = b"Host: localhost\r\nConnection: close\r\nContent-Length: %d" % len(body)
                await stream.send_all(b"%b HTTP/1.1\r\n%b\r\n\r\n%b" % (request, headers, body))
                return await read_until(stream)

        assert b" 400 " in await ask(b"PUT /v1/buckets/c/size-limit")
        assert b" 204 " in await ask(b"PUT /v1/buckets/c/size-limit?bytes=200")
        assert b" 413 " in await ask(b"PUT /v1/buckets/c/keys/k", bytes(200))
        for key in (b"a", b"b"):
            assert b" 204 " in await ask(b"PUT /v1/buckets/c/keys/" + key)
        assert b'{"keys":1,"size":129,"size_limit":200}' in await ask(b"GET /v1/buckets/c/usage")
        assert b'huton_evicted_keys_total{bucket="c"} 1\n' in await ask(b"GET /metrics")
