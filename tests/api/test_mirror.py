"""``Bucket.mirror``."""

from __future__ import annotations

import gc
import os
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

import huton
import huton.sync
import huton.testing
from huton._api.mirror import Mirror
from huton._runtime.backend.changes import Batch, Change
from huton._runtime.backend.leases.lock_tasks import HeldLeases
from tests.runtime.node.cluster import single_node_config
from tests.support.waiting import DEADLINE_S, wait_until


@pytest.fixture(scope="module")
def embedded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[huton.sync.Node]:
    with huton.sync.open_node(single_node_config(tmp_path_factory.mktemp("node"))) as node:
        node.wait_ready()
        yield node


@pytest.fixture(params=["embedded", "remote"])
def node(embedded: huton.sync.Node, request: pytest.FixtureRequest) -> Iterator[huton.sync.Node]:
    embedded.bucket("b").clear()
    with huton.sync.connect(embedded.address) as client:
        yield embedded if request.param == "embedded" else client


@pytest.mark.real_time
def test_a_mirror_follows_its_prefix(node: huton.sync.Node) -> None:
    """It starts complete, even with more keys than one page holds, and applies sets, deletions and ``clear``."""
    bucket = node.bucket("b", type=int, key_type=str)
    expected = {f"{number:04}": number for number in range(1500)}
    revision = bucket.set_many({"other": 0, **{f"p/{key}": value for key, value in expected.items()}})

    with bucket.mirror("p/") as mirror:
        assert mirror.revision >= revision  # The sweeps after an earlier ``clear`` also use revisions.
        assert (mirror.in_contact, len(mirror)) == (True, 1500)
        assert mirror == expected
        bucket.clear()
        bucket.set_many({"p/b": 2, "p/c": 3, "q/d": 4})
        bucket.expire("p/b", 1000)
        bucket.delete("p/c")
        mirror.wait(bucket.set("p/a", 1), timeout=DEADLINE_S)
        assert list(mirror.items()) == [("a", 1), ("b", 2)]
        assert (mirror["a"], mirror[b"a"], mirror.get("c", 0), "c" in mirror) == (1, 1, 0, False)
        with pytest.raises(KeyError):
            mirror["c"]
        with pytest.raises(TypeError):
            mirror["c"] = 3  # type: ignore[index]
        with pytest.raises(TimeoutError):
            mirror.wait(mirror.revision + 1000, timeout=0.01)

    assert not mirror.in_contact
    with pytest.raises(huton.Closed):
        mirror.get("a")


@pytest.mark.real_time
def test_an_undecodable_value_raises_only_when_it_is_read(node: huton.sync.Node) -> None:
    """The mirror keeps running, and returns the value once it is repaired."""
    raw = node.bucket("b")
    raw.set_many({"bad": b"1", "good": b"1"})
    with node.bucket("b", codec="json").mirror() as mirror:
        raw.set("bad", b"{")
        mirror.wait(raw.set("good", b"2"), timeout=DEADLINE_S)

        assert (list(mirror), len(mirror), "bad" in mirror, mirror["good"]) == ([b"bad", b"good"], 2, True, 2)
        for read in (mirror.copy, mirror.values, mirror.items, lambda: mirror.get("bad", 0)):
            with pytest.raises(huton.InvalidRequest, match="cannot decode the value of b'bad'"):
                read()
        assert "cannot decode the value of b'bad'" in mirror.undecodable[b"bad"]
        mirror.wait(raw.set("bad", b"3"), timeout=DEADLINE_S)
        assert (mirror["bad"], mirror.undecodable) == (3, {})


@pytest.mark.real_time
def test_the_size_is_bounded(node: huton.sync.Node) -> None:
    """Replaced and deleted values do not count. A mirror that is too large fails, and the node keeps running."""
    bucket = node.bucket("b")
    with bucket.mirror(max_bytes=1000) as mirror:
        for key in "abc":
            bucket.set(key, bytes(700))
            mirror.wait(bucket.set(key, bytes(700)), timeout=DEADLINE_S)
            del bucket[key]
        revision = bucket.set_many({"a": bytes(700), "b": bytes(700)})
        with pytest.raises(huton.InvalidRequest, match="limit of 1,000 bytes"):
            mirror.wait(revision, timeout=DEADLINE_S)
        with pytest.raises(huton.InvalidRequest, match="max_bytes"):
            mirror.get("a")
    with pytest.raises(huton.InvalidRequest, match="max_bytes"):
        bucket.mirror(max_bytes=1000)
    assert len(bucket) == 2


@pytest.mark.real_time
def test_the_codec_runs_in_the_thread_of_the_reader(embedded: huton.sync.Node) -> None:
    """A slow codec cannot stall the node."""
    embedded.bucket("threads").set("k", b"")
    bucket = embedded.bucket("threads", codec=(bytes, lambda _: threading.current_thread()))

    with bucket.mirror() as mirror:
        assert mirror["k"] is threading.current_thread()


@pytest.mark.real_time
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_reads_fail_in_a_forked_child_and_after_the_node_closes(tmp_path: Path) -> None:
    """In both cases nothing keeps the mirror current."""
    with huton.sync.open_node(single_node_config(tmp_path)) as node:
        mirror = node.bucket("b").mirror()
        if (child := os.fork()) == 0:
            try:
                mirror.get("k")
            except huton.WrongProcess:
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0

    with pytest.raises(huton.Closed):
        mirror.get("k")
    mirror.close()


@pytest.mark.real_time
def test_an_unreferenced_mirror_closes_its_watch(embedded: huton.sync.Node) -> None:
    """``huton.sync`` needs no ``with`` block."""
    mirror = embedded.bucket("b").mirror()
    inner = mirror._inner
    del mirror
    gc.collect()

    wait_until(lambda: not inner._watch.is_open)


class ScriptedWatch:
    """A watch that delivers the batches that the test sends."""

    in_contact = True

    def __init__(self) -> None:
        self.sender, self._receiver = trio.open_memory_channel[Batch[bytes] | Exception](10)

    async def __aenter__(self) -> None:
        pass

    async def next(self) -> Batch[bytes]:
        item = await self._receiver.receive()
        if isinstance(item, Exception):
            raise item
        return item

    def close(self) -> None:
        self.sender.send_nowait(huton.Closed())

    async def deliver(self, item: Batch[bytes] | Exception) -> None:
        self.sender.send_nowait(item)
        await trio.testing.wait_all_tasks_blocked()


@asynccontextmanager
async def scripted_mirror() -> AsyncIterator[tuple[Mirror[bytes, bytes], ScriptedWatch]]:
    watch: Any = ScriptedWatch()
    watch.sender.send_nowait(Batch(5, (Change("set", b"old", b"1"),), reset=True))
    async with trio.open_nursery() as nursery:
        backend: Any = SimpleNamespace(start_soon=nursery.start_soon, held_leases=HeldLeases())
        async with Mirror(watch, b"b", b"", 10_000, backend) as mirror:
            yield mirror, watch


@pytest.mark.anyio
async def test_a_reset_replaces_the_contents_only_when_it_is_complete() -> None:
    """A reset that starts again discards its earlier pages."""
    async with scripted_mirror() as (mirror, watch):
        for key in (b"discarded", b"a"):
            await watch.deliver(Batch(0, (Change("set", key, b"2"),), reset=True, complete=False))
            assert (mirror.copy(), mirror.revision) == ({b"old": b"1"}, 5)
        await watch.deliver(Batch(9, (Change("set", b"b", b"2"),)))
        assert (mirror.copy(), mirror.revision) == ({b"a": b"2", b"b": b"2"}, 9)


@pytest.mark.anyio
async def test_an_error_of_the_watch_reaches_the_readers() -> None:
    """It does not escape from the task that the node runs."""
    async with scripted_mirror() as (mirror, watch):
        await watch.deliver(huton.NoLeader("a second cluster"))
        assert not mirror.in_contact
        with pytest.raises(huton.NoLeader, match="a second cluster"):
            mirror.get("old")


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
def test_mirrors_stay_consistent_and_converge_under_faults(loop: Any) -> None:
    """Every member mirrors two keys that are always written together."""

    @huton.testing.simulate(seeds=2, faults="crash partition pause", lasting=4, loop=loop)
    async def run(cluster: huton.testing.Cluster) -> None:
        async def follow(node: Any) -> None:
            async with node.bucket("b", type=int).mirror() as mirror:
                last = 0
                while last < 10:
                    if mirror.get("x", 0) == last:
                        await mirror.wait(mirror.revision + 1)
                    assert mirror.get("x", 0) == mirror.get("y", 0) >= last
                    last = mirror.get("x", 0)

        cluster.start(follow)
        for number in range(1, 11):
            await cluster.bucket("b").set_many(dict.fromkeys("xy", b"%d" % number))
            await cluster.sleep(0.4)
        await cluster.finished()

    run()


@huton.testing.simulate(seeds=1, faults="")
async def test_a_mirror_reports_an_outage_and_catches_up(cluster: huton.testing.Cluster) -> None:
    """It keeps its contents while its member is cut off."""
    mirrors = []

    async def follow(node: huton.Node) -> None:
        async with node.bucket("b").mirror() as mirror:
            mirrors.append(mirror)
            await trio.sleep_forever()

    follower = next(name for name in cluster.names if name != cluster.leader)
    await cluster.bucket("b").set("k", b"old")
    cluster.start(follow, on=follower)
    await cluster.sleep(1)
    cluster.partition(follower)
    await cluster.bucket("b").set("k", b"new")
    await cluster.sleep(8)
    assert (mirrors[0].in_contact, mirrors[0]["k"]) == (False, b"old")
    cluster.heal()
    await cluster.sleep(5)
    assert (mirrors[0].in_contact, mirrors[0]["k"]) == (True, b"new")


@pytest.mark.slow
def test_wait_returns_promptly_after_writes_to_other_keys() -> None:
    """The watch itself reports them only after seconds."""

    async def program(node: huton.Node) -> None:
        async with node.bucket("b").mirror("in/") as mirror:
            for _ in range(3):
                revision, started = await node.bucket("b").set("out", b""), trio.current_time()
                await mirror.wait()
                assert mirror.revision >= revision
                assert trio.current_time() - started < 0.5

    with huton.testing.open_cluster() as cluster:
        cluster.start(program, loop="trio").wait()
