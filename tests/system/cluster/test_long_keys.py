"""Keys of 8 KiB work through every interface of real nodes, and survive snapshots and recovery."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from random import SystemRandom
from typing import Any
from urllib.parse import quote
from urllib.request import ProxyHandler, build_opener

import pytest
import trio

import huton
from huton._runtime.node.recovery.force_new_cluster import force_new_cluster, open_salvaged_directories
from huton.core.kv.keyspace import scan
from huton.core.kv.record_families import audit_state
from huton.core.storage.long_keys import ENTRY_HEAD
from tests.runtime.node.cluster import local_cluster, local_contents, single_node_config
from tests.server.harness import in_thread, open_servers
from tests.support.command import huton as run_huton
from tests.support.waiting import DEADLINE_S, until
from tests.system.cluster.stored_data import MAP_SIZE_BYTES, open_storage

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.slow]

PREFIX = "é".encode() * 4095
KEYS = [PREFIX + b"%02d" % number for number in range(12)]
ITEMS = {key: key[-2:] for key in KEYS}
TINY: dict[str, Any] = {"checkpoint_bytes": 20_000, "log_entries_kept": 2, "log_bytes_kept": 0}


async def test_python_api(tmp_path: Path) -> None:
    async with (
        open_servers(
            tmp_path, peer_secret="members", client_token="clients", view_age_max=DEADLINE_S, **TINY
        ) as servers,
        huton.connect(str(servers.node.address), token="clients", request_timeout=DEADLINE_S) as remote,
    ):
        for node in (servers.node, remote):
            bucket = node.bucket("b")
            await bucket.set_many(ITEMS, ttl=3600)
            assert [key async for key in bucket.keys(PREFIX)] == KEYS
            found = await bucket.scan(start=KEYS[2] + b"\0", stop=KEYS[6], reverse=True)
            assert [entry.key for entry in found] == KEYS[5:2:-1]
            async with bucket.watch(KEYS[0]) as watch:
                await bucket.expire(KEYS[0], 0.001)
                with trio.fail_after(DEADLINE_S):
                    while (await watch.next()).changes[0].value is not None:
                        pass
            assert await bucket.get(KEYS[0]) is None
            await bucket.as_dict(KEYS[0]).set(KEYS[1], b"v")
            assert await bucket.as_dict(KEYS[0]).get(KEYS[1]) == b"v"

        async def scan_and_race(key: bytes) -> None:
            async with servers.node.transaction() as transaction:
                transaction.bucket("b").scan(start=KEYS[2], stop=KEYS[4])
                transaction.bucket("b").set(KEYS[9], b"new")
                with huton.outside_transaction():
                    await bucket.delete(key)

        await scan_and_race(KEYS[4])
        with pytest.raises(huton.Conflict):
            await scan_and_race(KEYS[3])

        cache = remote.bucket("cache")
        await cache.set_size_limit(30_000)
        for key in KEYS:
            await cache.set(key, b"")
        assert [key async for key in cache] == KEYS[-3:]


async def test_redis_http_and_command_line(tmp_path: Path) -> None:
    def use() -> None:
        client = servers.redis()
        client.mset(ITEMS)
        assert list(client.scan_iter(PREFIX + b"*", count=5)) == client.keys(PREFIX + b"??") == KEYS
        assert client.eval("return redis.call('GET', ARGV[1] .. '03')", 0, PREFIX) == client.get(KEYS[3]) == b"03"
        query = f"prefix={quote(PREFIX)}&start={quote(KEYS[1])}&stop={quote(KEYS[3])}"
        with build_opener(ProxyHandler({})).open(f"http://{servers.http['n1']}/v1/buckets/0/keys?{query}") as reply:
            body = reply.read()
        assert [key for key in KEYS if key in body] == KEYS[1:3]
        assert run_huton("get", KEYS[3], "--address", str(servers.http["n1"])).stdout.strip() == b"03"

    async with open_servers(tmp_path, **TINY) as servers:
        await in_thread(use)


async def test_recovery_needs_no_branch_record(tmp_path: Path) -> None:
    file, branch = tmp_path / "state.0" / "data.mdb", ENTRY_HEAD.pack(len(KEYS), 8117)
    async with huton.open_node(single_node_config(tmp_path, **TINY)) as node:
        await node.wait_ready()
        await node.bucket("b").set_many(ITEMS, ttl=3600)
        await until(lambda: branch in file.read_bytes(), "a checkpoint")
    file.write_bytes(file.read_bytes().replace(branch, bytes(len(branch))))

    [remains] = open_salvaged_directories([tmp_path], MAP_SIZE_BYTES)
    assert remains.needs_repair
    force_new_cluster(remains, MAP_SIZE_BYTES, SystemRandom().randbytes)

    with closing(open_storage(tmp_path, "n1")) as storage:
        assert {entry.key: entry.value for entry in scan(storage.state(), b"b")} == ITEMS
        assert list(audit_state(storage.state())) == []


async def test_member_without_a_state_receives_a_snapshot(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, **TINY) as cluster:
        leader = cluster.node(await cluster.leader())
        away = next(name for name in cluster.names if name != leader.name)
        await cluster.ready()
        for key, value in ITEMS.items():
            await leader.bucket("b").set(key, value)
        await cluster.stop(away)
        next((tmp_path / away).glob("state.*/data.mdb")).unlink()
        await cluster.start(away)
        node = cluster.node(away)
        await until(lambda: node.status().leader is not None, "the state of another member")
        await until(lambda: dict(local_contents(node)) == ITEMS, "all keys")
