"""Key expiry through the public API."""

from __future__ import annotations

from datetime import timedelta
from math import inf
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from huton._api.bucket import Bucket
from huton._api.open import open_node
from huton._runtime.backend.replica_backend import ReplicaBackend
from huton.errors import CompareFailed, InvalidRequest, LockLost, NotUpgraded
from tests.runtime.backend.fake_backend import FakeBackend
from tests.runtime.node.cluster import local_cluster, single_node_config, wait_caught_up
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.mark.slow
async def test_key_expires_after_its_ttl(tmp_path: Path) -> None:
    """The key expires on every node, and is removed from storage even without further writes."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        bucket = cluster.node("n1").bucket("b")
        await bucket.set_many({"long": b"2", "longer": b"3"}, ttl=timedelta(hours=1))
        await bucket.set("brief", b"1", ttl=600)
        await wait_caught_up(cluster)
        assert [node.bucket("b").get_local("brief") for node in cluster.nodes.values()] == [b"1"] * 3

        started = trio.current_time()
        await bucket.set("brief", b"1", ttl=0.3)
        for node in cluster.nodes.values():
            await until(lambda node=node: node.bucket("b").get_local("brief") is None, "the key expires")
            assert trio.current_time() - started >= 0.3
            await until(lambda node=node: node.bucket("b").count_local() == 2, "the key is removed")
        assert [entry.key for entry in await bucket.scan()] == [b"long", b"longer"]
        assert 3600 - DEADLINE_S < (await cluster.node("n2").bucket("b").ttl("long") or 0) <= 3600


async def test_entries_report_their_remaining_ttl(tmp_path: Path) -> None:
    """Callers can copy a key with its TTL. The TTL decreases even without writes."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        await bucket.set("brief", b"1", ttl=5000)
        await bucket.set("endless", b"1")
        first = await bucket.get_entry("brief")
        assert first is not None
        await until(lambda: bucket.get_many_local(["brief"])[0].ttl < first.ttl - 0.1, "the TTL decreases")

        async with node.view() as view:
            shown = view.bucket("b")
            many, pages = ["brief", "endless"], node.bucket("b", codec="json")
            for entries in (
                [await bucket.get_entry("brief"), await bucket.get_entry("endless")],
                [bucket.get_entry_local("brief"), bucket.get_entry_local("endless")],
                [shown.get_entry("brief"), shown.get_entry("endless")],
                *(await bucket.get_many(many), bucket.get_many_local(many), shown.get_many(many)),
                *(await bucket.scan(), bucket.scan_local(), shown.scan(), await pages.scan()),
            ):
                brief, endless = entries
                assert brief is not None
                assert endless is not None
                assert (0 < brief.ttl < first.ttl, endless.ttl) == (True, inf)
        # The TTL is ignored in comparisons, so that equal entries mean an unchanged key.
        assert await bucket.get_entry("brief") == first


async def test_ttl_can_be_changed(tmp_path: Path) -> None:
    """Writes can change or keep the TTL; expire and persist change only the TTL."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        assert (await bucket.ttl("k"), await bucket.expire("k", 5), await bucket.persist("k")) == (None, False, False)
        revision = await bucket.set("k", b"1", ttl=5000)

        assert not await bucket.expire("k", 7000, when="shorter")
        assert await bucket.expire("k", 7000, when="longer", expected_revision=revision)
        assert 6000 < (await bucket.ttl("k") or 0) <= 7000
        await bucket.compare_and_set("k", b"2", expected_revision=revision, ttl="keep")
        assert await bucket.increment("k", ttl=5) == 3
        assert 6000 < (await bucket.ttl("k") or 0) <= 7000
        assert (await bucket.persist("k"), await bucket.persist("k"), await bucket.ttl("k")) == (True, False, inf)
        await bucket.set("k", b"4", ttl=5000)
        await bucket.set("k", b"5")
        assert await bucket.ttl("k") == inf

        with pytest.raises(CompareFailed):
            await bucket.compare_and_delete("k", expected_revision=revision)
        entry = await bucket.get_entry("k")
        assert entry is not None
        await bucket.compare_and_delete("k", expected_revision=entry.mod_revision)
        assert await bucket.get("k") is None
        with pytest.raises(CompareFailed, match="exists already"):
            await bucket.set_many({"a": b"1"}) and await bucket.set_many({"a": b"1", "c": b"2"}, only_if="absent")
        assert (await bucket.clear(), await bucket.count(), await node.buckets()) == (1, 0, [])


@pytest.mark.parametrize("ttl", [0, -1, float("nan"), inf, 1e10, 10**400, True, "5", None])
async def test_invalid_ttl_is_rejected(tmp_path: Path, ttl: object) -> None:
    """Nothing is written, and the error names the argument."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        await bucket.set("k", b"1")
        if ttl is not None:
            with pytest.raises(InvalidRequest, match="ttl is"):
                await bucket.set("k", b"2", ttl=ttl)  # type: ignore[arg-type]
        if ttl != 0:
            with pytest.raises(InvalidRequest, match="ttl is"):
                await bucket.expire("k", ttl)  # type: ignore[arg-type]
        assert (await bucket.get("k"), await bucket.ttl("k")) == (b"1", inf)


async def test_ttl_commands_are_refused_while_an_older_member_remains() -> None:
    """The error tells the user to upgrade."""
    backend = FakeBackend(data_version=1)
    bucket = Bucket(ReplicaBackend(backend), b"b")
    for write in (bucket.set("k", b"", ttl=5), bucket.expire("k", 5), bucket.clear(), bucket.increment("k", ttl=5)):
        with pytest.raises(NotUpgraded, match="upgrade it first"):
            await write
    assert backend.submitted == []


async def test_increment_can_require_that_the_key_exists(tmp_path: Path) -> None:
    """A counter that has expired is then not created again without its TTL."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        with pytest.raises(CompareFailed, match="does not exist"):
            await bucket.increment("n", only_if="present")
        assert await bucket.increment("n", ttl=1000, only_if="absent") == 1
        with pytest.raises(CompareFailed, match="exists already"):
            await bucket.increment("n", only_if="absent")

        async with node.lock("job") as lock:
            assert await bucket.increment("n", only_if="present", holding=lock) == 2
            with pytest.raises(CompareFailed):
                await bucket.increment("missing", only_if="present", holding=lock)
            token = SimpleNamespace(name=lock.name, fence=lock.fence)
        with pytest.raises(LockLost):
            await bucket.increment("n", only_if="present", holding=token)

        assert await node.transact(lambda t: t.bucket("b").increment("n", only_if="present")) == 3
        with pytest.raises(CompareFailed, match="does not exist"):
            await node.transact(lambda t: t.bucket("b").increment("missing", only_if="present"))
        assert [(entry.key, entry.ttl <= 1000) for entry in await bucket.scan()] == [(b"n", True)]
