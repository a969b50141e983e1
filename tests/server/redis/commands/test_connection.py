"""The Redis server commands INFO, TIME and WAIT."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest
import redis

from huton._server.redis import ttl_counts
from tests.server.harness import in_thread, open_servers
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def test_info_counts_the_keys_of_each_database(tmp_path: Path) -> None:
    """As in Redis, empty databases are omitted."""
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                assert client.info("keyspace") == {}
                client.mset({"a": 1, "b": 2})
                client.execute_command("SELECT", "12")
                client.set("c", 3)
                assert client.info("keyspace") == {"db0": {"keys": 2} | no_ttls, "db12": {"keys": 1} | no_ttls}
                assert client.info()["db0"] == {"keys": 2} | no_ttls

        no_ttls = {"expires": 0, "avg_ttl": 0}
        await in_thread(ask)


@pytest.mark.parametrize("step_entries", [100, 3])
async def test_info_counts_the_keys_with_a_ttl(tmp_path: Path, monkeypatch, step_entries: int) -> None:
    """Cleared keys and other databases do not count. A long index is counted in several steps."""
    monkeypatch.setattr(ttl_counts, "STEP_ENTRIES", step_entries)
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                client.set("cleared", 1, ex=10**7)
                client.flushdb()
                client.set("endless", 1)
                for number in range(5):
                    client.set(number, 1, ex=10**5 * (number + 1))
                client.move(4, 1)
                wait_until(lambda: client.info("keyspace")["db1"]["expires"] == 1)
                line = client.info("keyspace")["db0"]
                assert (line["keys"], line["expires"], round(line["avg_ttl"], -7)) == (5, 4, 250_000_000)
                client.persist(0)
                wait_until(lambda: client.info("keyspace")["db0"]["expires"] == 3)
                client.flushdb()
                client.set("endless", 1)
                assert client.info("keyspace")["db0"] == {"keys": 1, "expires": 0, "avg_ttl": 0}

        await in_thread(ask)


async def test_info_counts_hits_and_misses(tmp_path: Path) -> None:
    """Each key of a read counts once: alone, in a pipeline, and in a transaction. Writes do not count."""
    reads = ["GET k", "GET none", "MGET k none k", "STRLEN none", "TTL k", "TTL none", "HGET h x", "ZUNION 1 none"]
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                client.set("k", 1)
                client.hset("h", "f", 1)
                for count, sender in enumerate((client, client.pipeline(transaction=False), client.pipeline()), 1):
                    for read in reads:
                        sender.execute_command(*read.split())
                    if sender is not client:
                        sender.execute()
                    stats = client.info("stats")
                    assert (stats["keyspace_hits"], stats["keyspace_misses"]) == (5 * count, 5 * count)

        await in_thread(ask)


async def test_info_reports_the_process_and_the_selected_bucket(tmp_path: Path) -> None:
    async with open_servers(tmp_path) as servers:
        await servers.node.bucket("0").set_size_limit(3 << 19)

        def ask() -> None:
            with servers.redis() as client:
                client.eval("return redis.call('SET', 'k', 'v')", 0)
                before, info, after = os.times(), client.info(), os.times()
                assert before.user - 0.001 <= info["used_cpu_user"] <= after.user + 0.001
                assert 10 << 20 < info["used_memory"] < info["used_memory_rss"] <= info["used_memory_peak"]
                assert (info["maxmemory_human"], info["maxmemory_policy"]) == ("1.50M", "allkeys-lru")
                assert (info["used_memory_dataset"], info["number_of_cached_scripts"]) == (130, 1)
                client.execute_command("SELECT", "1")
                assert client.info("memory")["maxmemory_policy"] == "noeviction"

        await in_thread(ask)


async def test_time_returns_unix_time(tmp_path: Path) -> None:
    """Rate limiting libraries use it for their windows."""
    async with open_servers(tmp_path) as servers:

        def ask() -> None:
            with servers.redis() as client:
                before = time.time()
                seconds, microseconds = client.time()
                assert before - 0.001 <= seconds + microseconds / 1e6 <= time.time()

        await in_thread(ask)


@pytest.mark.slow
async def test_wait_returns_the_guaranteed_replica_count(tmp_path: Path) -> None:
    """An acknowledged write is on a quorum: with three members, on at least one replica."""
    async with open_servers(tmp_path, 3) as servers:

        def ask() -> None:
            with servers.redis() as client:
                client.set("a", 1)
                assert client.wait(1, 1000) == 1
                assert client.wait(2, 1000) == 1
                with pytest.raises(redis.ResponseError, match="timeout is negative"):
                    client.wait(1, -1)
                with pytest.raises(redis.ResponseError, match="not an integer"):
                    client.execute_command("WAIT", "one", "0")

        await in_thread(ask)
