"""A full disk or quota: writes are refused, reads continue, and the node recovers when space is freed."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import attrs
import pytest
import trio

from huton._api.node import Node, make_server_context
from huton._api.open import open_node
from huton._lmdb.state import state_headroom
from huton._runtime.node.system import system_env
from huton.config import Config
from huton.core.kv.limits import LIMITS
from huton.core.storage.interface import FreeSpace, Storage
from huton.errors import NoLeader, OutcomeUnknown, StorageFull
from tests.runtime.node.clocks import HOUR, Machine
from tests.runtime.node.cluster import local_cluster, single_node_config
from tests.server.harness import in_thread, open_servers
from tests.support.waiting import DEADLINE_S, sleep_at_least, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

MIB = 1 << 20
VALUE = bytes(range(256)) * 40
QUOTA: dict[str, Any] = {"checkpoint_bytes": 200_000, "log_entries_kept": 10, "log_bytes_kept": 0}

NO_SPACE = (StorageFull, OutcomeUnknown)
"""A write has an unknown outcome if a full disk refuses its retry, because the first attempt may be in a log."""


def quota_config(directory: Path, **settings: Any) -> Config:
    return single_node_config(directory, **(QUOTA | settings))


async def fill(node: Node) -> int:
    """Write 10 KiB values until the disk is full; return their number."""
    bucket = node.bucket("b")
    for number in range(10_000):
        try:
            await bucket.set(b"%06d" % number, VALUE)
        except StorageFull:
            return number
        except OutcomeUnknown:
            continue  # The leader ran out of space and stepped down.
    raise AssertionError("the disk never filled up")


async def assert_readable(node: Node, count: int) -> None:
    assert await node.bucket("b").count() == count
    assert node.bucket("b").get_local(b"%06d" % (count - 1)) == VALUE


@pytest.mark.slow
async def test_full_quota_refuses_writes_but_serves_reads(tmp_path: Path) -> None:
    """The map size is the quota. After it is raised, the data is intact and writes work."""
    async with open_node(quota_config(tmp_path, map_size_bytes=4 * MIB)) as node:
        await node.wait_ready()
        count = await fill(node)
        assert count > 50
        for _ in range(3):
            with pytest.raises(StorageFull):
                await node.bucket("b").set(b"one more", VALUE)
            await assert_readable(node, count)
    async with open_node(quota_config(tmp_path, map_size_bytes=4 * MIB)) as node:
        await node.wait_ready()
        await assert_readable(node, count)
    async with open_node(quota_config(tmp_path, map_size_bytes=64 * MIB)) as node:
        await node.wait_ready()
        await assert_readable(node, count)
        await node.bucket("b").set(b"one more", VALUE)


@pytest.mark.slow
async def test_leader_with_full_quota_steps_down(tmp_path: Path) -> None:
    """Two of three members have space, so writes continue, even through the full member."""
    async with local_cluster(tmp_path, start=False, steady=False, **QUOTA) as cluster:
        await cluster.start()
        await cluster.ready()
        small = await cluster.leader()
        await cluster.stop()
        cluster.configs[small] = attrs.evolve(cluster.configs[small], map_size_bytes=3 * MIB, election_timeout=0.2)
        await cluster.start()
        await cluster.ready()
        bucket = cluster.node(small).bucket("b")
        for number in range(400):
            await until(partial(bucket.set, b"%06d" % number, VALUE), "a leader with space", ignoring=NO_SPACE)

        healthy = next(node for node in cluster.nodes.values() if node.name != small)

        async def full_members() -> list[str]:
            return [name for name, report in (await healthy.report()).items() if report.full]

        await until(lambda: healthy.status().leader not in (None, small), "another leader")
        assert await until(full_members) == [small]
        await assert_readable(healthy, 400)
        assert cluster.node(small).status().applied_index < healthy.status().applied_index
        await cluster.stop(small)
        cluster.configs[small] = attrs.evolve(cluster.configs[small], map_size_bytes=64 * MIB)
        await cluster.start(small)
        await until(lambda: cluster.node(small).bucket("b").count_local() == 400, "an equal copy")


@pytest.mark.slow
async def test_follower_with_full_quota_recovers_by_deletes_behind_other_writes(tmp_path: Path) -> None:
    """The leader still has all the entries that the follower refuses."""
    async with local_cluster(tmp_path, start=False, checkpoint_bytes=200_000) as cluster:
        cluster.configs["n3"] = attrs.evolve(cluster.configs["n3"], map_size_bytes=3 * MIB)
        await cluster.start()
        await cluster.ready()
        bucket, small = cluster.node("n1").bucket("b"), cluster.node("n3").bucket("b")
        for number in range(400):
            await until(partial(bucket.set, b"%06d" % number, VALUE), "a leader with space", ignoring=NO_SPACE)
        assert small.count_local() < 400

        for number in range(1, 400):
            await bucket.delete(b"%06d" % number)
        await bucket.set(b"last", VALUE)
        await until(lambda: small.get_local(b"last") == VALUE, "the follower to catch up")
        assert small.count_local() == 2


@pytest.mark.slow
async def test_reads_work_when_all_quotas_are_full(tmp_path: Path) -> None:
    """A leader is elected and confirms reads, although no member has space for another command."""
    async with local_cluster(tmp_path, map_size_bytes=4 * MIB, steady=False, **QUOTA) as cluster:
        await cluster.ready()
        leader = cluster.node(await cluster.leader())
        assert await fill(leader) > 50
        for name in cluster.configs:
            bucket = cluster.node(name).bucket("b")
            with trio.fail_after(DEADLINE_S):
                assert await bucket.get(b"%06d" % 0) == VALUE
            with pytest.raises(StorageFull):
                await bucket.set(b"one more", VALUE)


async def fill_quickly(node: Node, ttl: float | None = None) -> int:
    """Like ``fill``, but write five keys per request."""
    number = 0
    while number < 10_000:
        try:
            await node.bucket("b").set_many({b"%06d" % each: VALUE for each in range(number, number + 5)}, ttl=ttl)
        except StorageFull:
            return number
        except OutcomeUnknown:
            continue  # The leader stepped down; retry the same keys.
        number += 5
    raise AssertionError("the disk never filled up")


async def write_when_space_is_free(node: Node) -> int:
    return await until(lambda: node.bucket("b").set(b"one more", VALUE), "free space", ignoring=NO_SPACE)


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
async def test_deletes_free_space_on_full_disks(tmp_path: Path, size: int) -> None:
    """Neither a restart nor a larger disk is needed."""
    async with local_cluster(tmp_path, size, map_size_bytes=4 * MIB, steady=False, **QUOTA) as cluster:
        await cluster.ready()
        node = cluster.node(f"n{size}")
        for _ in range(2):
            count = await fill_quickly(node)
            assert count > 100
            for start in range(0, count, 5):
                assert await node.bucket("b").delete(*(b"%06d" % each for each in range(start, start + 5))) == 5
            await write_when_space_is_free(node)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_deletes_free_space_after_a_burst_exceeds_the_quota(tmp_path: Path, seed: int) -> None:
    """Writes in flight are committed before the node is full, so the state must have room for all of them."""
    random, stored = Random(seed), []
    value = bytes(random.choice((2100, 30_000, 200_000)))
    per_write = 200_000 // len(value)

    async def write(node: Node, name: int) -> None:
        keys = [f"{name}-{number}" for number in range(per_write)]
        with suppress(*NO_SPACE):
            await node.bucket("b").set_many(dict.fromkeys(keys, value))
            stored.extend(keys)

    async with local_cluster(tmp_path, 1 + 2 * (seed % 2), map_size_bytes=8 * MIB, steady=False) as cluster:
        await cluster.ready()
        for name in range(15):
            await write(cluster.node("n1"), name)
        async with trio.open_nursery() as nursery:
            for name in range(15, 60):
                nursery.start_soon(write, random.choice(list(cluster.nodes.values())), name)
        if random.random() < 0.5:
            await cluster.stop()
            await cluster.start()
        bucket = cluster.node("n1").bucket("b")
        found = await until(partial(bucket.get_many, stored), "a read", ignoring=NoLeader)
        assert [each.value for each in found] == [value] * len(stored)

        async def clear() -> bool:
            await bucket.clear()
            return True

        await until(clear, "a deletion", ignoring=(*NO_SPACE, NoLeader))
        await write_when_space_is_free(cluster.node("n1"))


def test_headroom_takes_the_largest_command() -> None:
    """A short script can generate far more data than a small quota holds."""
    assert state_headroom(MIB) >= 2 * LIMITS.written_bytes


@pytest.mark.slow
async def test_cached_free_space_does_not_defeat_the_quota(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A fast disk can fill a small quota before the cached measurement expires."""
    monkeypatch.setattr("huton._runtime.node.disk.FREE_SPACE_CACHE_NS", 1 << 60)
    async with open_node(quota_config(tmp_path, map_size_bytes=32 * MIB)) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        with suppress(StorageFull):
            for number in range(100):
                await bucket.set(str(number), bytes(MIB - 1000))
        assert 24 < await bucket.count() <= 32


@pytest.mark.slow
async def test_expiry_frees_space_on_full_disks(tmp_path: Path) -> None:
    """The space is reclaimed automatically on all members."""
    machine = Machine()
    async with local_cluster(tmp_path, start=False, map_size_bytes=4 * MIB, **QUOTA) as cluster:
        for name in cluster.names:
            await cluster.start(name, env=machine.env(cluster.configs[name]))
        await cluster.ready()
        node = cluster.node("n2")
        assert await fill_quickly(node, ttl=HOUR) > 100

        async def expire() -> bool:
            # The members may be electing a leader, and a jump between a vote and its count is left out of cluster time.
            machine.hours += 2
            return await node.bucket("b").get(b"%06d" % 0) is None

        await until(expire, "expired keys")
        await write_when_space_is_free(node)


@pytest.mark.slow
async def test_log_does_not_fill_the_quota(tmp_path: Path) -> None:
    """With default settings, repeatedly overwriting a few large values never fills the quota."""
    async with open_node(single_node_config(tmp_path, map_size_bytes=16 * MIB)) as node:
        await node.wait_ready()
        for number in range(100):
            await node.bucket("b").set(b"%d" % (number % 3), bytes(MIB // 2))
        assert await node.bucket("b").count() == 3


class SlowCheckpoints:
    """Wraps the real storage, and delays each checkpoint by ``seconds``."""

    seconds = 0.0

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def __getattr__(self, name: str) -> object:
        return getattr(self._storage, name)

    def checkpoint(self, *written: Any) -> None:
        sleep_at_least(self.seconds)
        self._storage.checkpoint(*written)


@pytest.mark.slow
async def test_overwrites_during_slow_checkpoints_do_not_fill_the_quota(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next checkpoint fits, however many keys are overwritten during the current one."""
    config = quota_config(tmp_path, map_size_bytes=8 * MIB)
    env, keys = system_env(config), Random(1)

    def open_storage(path: Path, name: str, incarnation: bytes) -> Storage:
        return SlowCheckpoints(env.open_storage(path, name, incarnation))  # type: ignore[return-value]  # by __getattr__

    async with open_node(config, env=attrs.evolve(env, open_storage=open_storage)) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        names = [b"%06d" % number for number in range(2_500)]
        for start in range(0, len(names), 100):
            await bucket.set_many(dict.fromkeys(names[start : start + 100], bytes(1000)))
        monkeypatch.setattr(SlowCheckpoints, "seconds", 0.2)
        for _ in range(50):
            await bucket.set_many(dict.fromkeys(keys.sample(names, 100), b"1" * 1000))
        assert await bucket.count() == len(names)


async def test_free_space_is_counted_in_pages(tmp_path: Path) -> None:
    """Each write uses whole pages, however small it is."""
    config = quota_config(tmp_path, map_size_bytes=64 * MIB)
    env, page = system_env(config), 16 << 10

    class OtherPages:
        """Wraps the real storage, and reports a different page size."""

        def __init__(self, storage: Storage) -> None:
            self._storage = storage

        def __getattr__(self, name: str) -> object:
            return getattr(self._storage, name)

        def free_space(self) -> FreeSpace:
            return attrs.evolve(self._storage.free_space(), page=page)

    def open_storage(path: Path, name: str, incarnation: bytes) -> Storage:
        return OtherPages(env.open_storage(path, name, incarnation))  # type: ignore[return-value]  # by __getattr__

    async with open_node(config, env=attrs.evolve(env, open_storage=open_storage)) as node:
        await node.wait_ready()
        await node.bucket("b").set(b"k", b"v")
        page = 4 * MIB
        with trio.fail_after(DEADLINE_S), pytest.raises(NO_SPACE):
            while True:
                await node.bucket("b").set(b"k", b"more")


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 40 MiB."""
    disk = tmp_path / "disk"
    disk.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=40m", "none", str(disk)]
    try:
        mounted = subprocess.run(command, capture_output=True, check=False).returncode == 0
    except OSError:
        mounted = False
    if not mounted:
        pytest.skip("a file system can't be mounted here")
    yield disk
    subprocess.run(["umount", str(disk)], check=True)


async def test_node_recovers_when_another_program_frees_disk_space(small_disk: Path) -> None:
    """No restart is needed."""
    config = quota_config(small_disk / "n1", map_size_bytes=1 << 30, disk_reserve_bytes=8 * MIB)
    async with open_node(config) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        await bucket.set(b"k", b"v")
        ballast = small_disk / "ballast"
        ballast.write_bytes(bytes(os.statvfs(small_disk).f_bavail * 4096 - 4 * MIB))

        # The outcome is unknown for entries appended before the leader noticed: they may be on other disks.
        with trio.fail_after(DEADLINE_S), pytest.raises(NO_SPACE):
            while True:
                await bucket.set(b"k", VALUE)
        assert await bucket.get(b"k") in (b"v", VALUE)
        with pytest.raises(StorageFull):
            await bucket.set(b"k", b"more")

        ballast.unlink()
        await until(lambda: bucket.set(b"k", b"written"), "free space", ignoring=NO_SPACE)
        assert await bucket.get(b"k") == b"written"


@pytest.mark.slow
async def test_member_whose_checkpoint_does_not_fit_recovers_by_many_deletes(small_disk: Path) -> None:
    """Copies of all the pages with deleted keys would not fit."""
    (small_disk / "n3").mkdir()
    (small_disk.parent / "n3").symlink_to(small_disk / "n3")
    async with open_servers(small_disk.parent, 3, disk_reserve_bytes=4 * MIB, **QUOTA) as servers:
        small, keys = servers.cluster.node("n3"), [b"%06d" % number for number in range(12_000)]
        if await servers.cluster.leader() == "n3":
            await small.transfer_leadership("n1")
        for start in range(0, len(keys), 200):
            await servers.node.bucket("0").set_many(dict.fromkeys(keys[start : start + 200], bytes(1000)))
        await until(lambda: small.bucket("0").count_local() == len(keys), "the follower to catch up")
        (small_disk / "ballast").write_bytes(bytes(os.statvfs(small_disk).f_bavail * 4096 - 10 * MIB))

        async def is_full() -> bool:
            return (await servers.node.report())["n3"].full

        with servers.redis() as client:
            await in_thread(lambda: client.eval("for i = 1, 3 do redis.call('SETBIT', 's' .. i, 4e7, 1) end", 0))
            await until(is_full, "a checkpoint that does not fit")
            for start in range(0, len(keys), 100):
                await in_thread(partial(client.delete, *keys[start : start + 100]))
            await in_thread(partial(client.delete, "s1", "s2", "s3"))
        await until(lambda: make_server_context(small).backend.state().bytes_total < MIB, "a checkpoint")
        await small.bucket("0").set("again", VALUE)
        await until(lambda: small.bucket("0").get_local("again") == VALUE, "the follower to catch up")
