"""Reads, iterators, watches and mirrors on a bucket that holds collections beside strings."""

from __future__ import annotations

import copy
import pickle
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path

import pytest

import huton
from tests.server.harness import Servers, in_thread, open_servers
from tests.support.mixed_bucket import MIXED, fill
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

STRINGS = {b"a": b"1", b"m": b"2"}


@asynccontextmanager
async def open_mixed(directory: Path, backend: str) -> AsyncIterator[tuple[Servers, huton.Node]]:
    async with open_servers(directory, peer_secret="members", client_token="clients") as servers:
        await in_thread(lambda: fill(servers.redis()))
        if backend == "embedded":
            yield servers, servers.node
        else:
            async with huton.connect(str(servers.node.address), token="clients") as node:
                yield servers, node


@pytest.mark.parametrize("backend", ["embedded", "remote"])
async def test_reads_describe_collections(tmp_path: Path, backend: str) -> None:
    async with open_mixed(tmp_path, backend) as (_, node):
        for bucket in (node.bucket("0"), node.bucket("0", codec="json")):
            entries = await bucket.scan()
            assert [(entry.key, entry.type, entry.length) for entry in entries] == MIXED
            assert await bucket.get_many([key for key, _, _ in MIXED]) == entries
            entry = await bucket.get_entry("hash")
            assert entry is not None
            assert (entry, 1_000 - DEADLINE_S < entry.ttl <= 1_000, "length=4" in repr(entry)) == (
                copy.copy(entries[1]),
                True,
                True,
            )
            with pytest.raises(huton.WrongType, match="holds a hash"):
                _ = entry.value
            with pytest.raises(huton.WrongType, match="holds a list"):
                await bucket.get("list")
            assert [key async for key in bucket] == [key for key, _, _ in MIXED]
            with pytest.raises(huton.WrongType, match="b'hash' holds a collection"):
                _ = [item async for item in bucket.items()]
        entries = await node.bucket("0").scan()
        assert pickle.loads(pickle.dumps(entries)) == entries


async def test_views_and_transactions(tmp_path: Path) -> None:
    async with open_mixed(tmp_path, "embedded") as (servers, node):
        async with node.view() as view:
            assert ("set" in view.bucket("0"), dict(view.bucket("0").items("m"))) == (True, {b"m": b"2"})
            with pytest.raises(huton.WrongType):
                dict(view.bucket("0").items())
        with pytest.raises(huton.Conflict):
            async with node.transaction() as transaction:
                bucket = transaction.bucket("0")
                assert ("set" in bucket, len(list(bucket))) == (True, len(MIXED))
                with pytest.raises(huton.WrongType):
                    dict(bucket.items())
                with pytest.raises(huton.WrongType):
                    bucket.get("set")
                bucket.expire("set", 5)
                assert [(entry.type, entry.ttl) for entry in bucket.scan("set")] == [("set", 5)]
                await in_thread(lambda: servers.redis().sadd("set", "new"))


async def test_an_iterator_continues_after_each_collection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton.core.kv.queries.PAGE_KEYS", 2)
    async with open_mixed(tmp_path, "remote") as (_, node):
        values = node.bucket("0").values(reverse=True)
        for key, _, _ in reversed(MIXED):
            with nullcontext() if key in STRINGS else pytest.raises(huton.WrongType):
                assert await anext(values) == STRINGS[key]


@pytest.mark.parametrize("backend", ["embedded", "remote"])
async def test_watches_and_mirrors(tmp_path: Path, backend: str) -> None:
    async with open_mixed(tmp_path, backend) as (servers, node):
        bucket, client = node.bucket("0", codec="json"), servers.redis()
        async with bucket.watch(previous=True) as watch, bucket.mirror() as mirror:
            first = await anext(watch)
            assert [(change.key, change.type or "string", change.length) for change in first.changes] == MIXED
            assert (list(mirror), mirror["m"]) == ([key for key, _, _ in MIXED], 2)
            with pytest.raises(huton.WrongType, match="holds a collection"):
                mirror.get("hash")
            for command, expected in [
                ("RPUSH list x", ("changed", None, None, "list", 5)),
                ("EXPIRE list 1000", ("changed", None, None, "list", 5)),
                ("SUNIONSTORE m set", ("changed", None, 2, "set", 4)),
                ("DEL hash", ("deleted", None, None, None, None)),
                ("SET zset 3", ("set", 3, None, None, None)),
            ]:
                await in_thread(lambda command=command: client.execute_command(*command.split()))
                batch = await anext(watch)
                (change,) = batch.changes
                assert (change.kind, change.value, change.previous, change.type, change.length) == expected
            await mirror.wait(batch.revision)
            assert {key: mirror[key] for key in mirror.keys() - mirror.undecodable} == {b"a": 1, b"zset": 3}


@pytest.mark.slow
async def test_expiry_and_eviction_reach_watches(tmp_path: Path) -> None:
    async with open_mixed(tmp_path, "embedded") as (servers, node):
        bucket, client = node.bucket("0"), servers.redis()
        await in_thread(lambda: client.rpush("list", *range(5_000)))
        async with bucket.watch("list") as watch:
            await anext(watch)
            await bucket.expire("list", 0.01)
            assert [(await anext(watch)).changes[0].kind for _ in range(2)] == ["changed", "expired"]
            await in_thread(lambda: client.rpush("list", *range(5_000)))
            await bucket.set_size_limit(10_000)
            assert [(await anext(watch)).changes[0].kind for _ in range(2)] == ["changed", "deleted"]
