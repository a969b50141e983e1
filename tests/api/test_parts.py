"""Cached values in parts, on a simulated cluster. The parts are tiny, so that a value takes many requests."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

import huton
from huton._runtime.backend import parts
from huton.core.kv.conditions import AtRevision
from huton.testing import SyncCluster

pytestmark = pytest.mark.slow

SIZE = 50_001


@pytest.fixture(autouse=True)
def tiny_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parts, "PART_BYTES", 3000)
    monkeypatch.setattr(parts, "REQUEST_PARTS", 2)


@pytest.fixture
def run(huton_cluster: SyncCluster):
    """A decorator that runs a function with the bucket "cache" of a member."""

    def run(function) -> None:
        async def program(node):
            await function(node.bucket("cache"))

        huton_cluster.start(program, on=huton_cluster.names[0], loop="trio")
        huton_cluster.finished()

    return run


async def write(bucket, letter: bytes, key: bytes = b"k", **options) -> bool:
    return await parts.write_parts(bucket._backend, bucket.name, key, letter * SIZE, None, **options)


async def read(bucket, key: bytes = b"k") -> bytes | None:
    return await parts.read_value(bucket._backend, bucket.name, key)


async def wait_for_first_part(bucket) -> None:
    while not await bucket.scan("huton:parts:"):  # virtual time
        await trio.sleep(0.001)


def test_concurrent_writers_mix_and_leak_nothing_during_a_failover(huton_cluster: SyncCluster) -> None:
    cluster, found = huton_cluster, set()

    async def program(node):
        for _ in range(4):
            with suppress(huton.RequestError):
                await write(node.bucket("cache"), node.name[-1].encode())
                found.add(await read(node.bucket("cache")))

    for name in cluster.names:
        cluster.start(program, on=name, loop="trio")
    cluster.sleep(0.1)
    cluster.kill(cluster.leader)
    cluster.sleep(15)
    assert {(len(data), len(set(data))) for data in found - {None}} == {(SIZE, 1)}
    assert all(entry.key == b"k" or entry.ttl <= 60 for entry in cluster.bucket("cache").scan())


@pytest.mark.parametrize("new", [b"b" * SIZE, b"small"], ids=["large", "small"])
def test_a_reader_starts_again_if_the_value_is_replaced(run, new: bytes) -> None:
    @run
    async def _(bucket):
        class ReplacesMidway:
            queries = 0

            async def query(self, query):
                self.queries += 1
                if self.queries == 5:
                    await (bucket.set("k", new) if new == b"small" else write(bucket, b"b"))
                return await bucket._backend.query(query)

        await write(bucket, b"a")
        assert await parts.read_value(ReplacesMidway(), bucket.name, b"k") == new


def test_a_missing_part_is_a_miss(run) -> None:
    @run
    async def _(bucket):
        await write(bucket, b"a")
        await bucket.as_dict("k").pop(min([field async for field in bucket.as_dict("k")]))
        assert await read(bucket) is None


def test_one_conditional_writer_wins_and_the_others_leave_nothing(run) -> None:
    @run
    async def _(bucket):
        winners = []

        async def add(letter):
            if await write(bucket, letter, conditions=(AtRevision(bucket.name, b"k", (0,)),)):
                winners.append(letter * SIZE)

        async with trio.open_nursery() as nursery:
            for letter in (b"a", b"b", b"c"):
                nursery.start_soon(add, letter)
        await trio.sleep(1)
        assert (winners, await bucket.count()) == ([await read(bucket)], 1)


def test_the_parts_of_a_killed_writer_expire(huton_cluster: SyncCluster) -> None:
    async def program(node):
        await write(node.bucket("cache"), b"a" * 20)

    bucket, member = huton_cluster.bucket("cache"), huton_cluster.names[-1]
    bucket.set("k", b"old")
    huton_cluster.start(program, on=member, loop="trio")
    while bucket.count() == 1:
        huton_cluster.sleep(0.001)
    huton_cluster.kill(member)
    huton_cluster.sleep(70)
    assert (bucket.count(), bucket.get("k")) == (1, b"old")


@pytest.mark.parametrize("event", ["cancel", "clear"])
def test_an_interrupted_write_leaves_nothing(run, event: str) -> None:
    @run
    async def _(bucket):
        async def fail():
            with pytest.raises(huton.ValueTooLarge, match="while it was written"):
                await write(bucket, b"a" * 20)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail)
            await wait_for_first_part(bucket)
            if event == "cancel":
                nursery.cancel_scope.cancel()
            else:
                await bucket.clear()
        await trio.sleep(1)
        assert await bucket.count() == 0


def test_a_write_evicts_only_what_it_must(run) -> None:
    @run
    async def _(bucket):
        await bucket.set_size_limit(SIZE * 3 // 2)
        await bucket.set("oldest", b"")
        await write(bucket, b"a")
        await write(bucket, b"b")
        with pytest.raises(huton.ValueTooLarge, match="size limit"):
            await write(bucket, b"cc", b"other")
        assert (await read(bucket, b"oldest"), await read(bucket)) == (b"", b"b" * SIZE)
        await write(bucket, b"d", b"other")
        assert [key async for key in bucket] == [b"other"]


@pytest.mark.parametrize(("limit", "message"), [("PARTS_SINCE", "upgraded"), ("CACHED_BYTES_MAX", "at most 1,000")])
def test_a_refusal_names_its_cause(run, monkeypatch: pytest.MonkeyPatch, limit: str, message: str) -> None:
    monkeypatch.setattr(parts, limit, 1000)

    @run
    async def _(bucket):
        with pytest.raises(huton.InvalidRequest, match=message):
            await write(bucket, b"a")


def test_an_invalidation_stops_a_result_that_is_being_written(run) -> None:
    @run
    async def _(bucket):
        @bucket.memoize(ttl=None, name="f")
        async def large():
            return bytes(9 << 20)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(large)
            await wait_for_first_part(bucket)
            await large.invalidate()
        await trio.sleep(1)
        assert await bucket.count() == 0
