"""Views: consistent snapshots of a node's local state, with a limited lifetime."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from huton import Config, InvalidRequest, NoLeader, Overloaded, ViewExpired, open_node
from huton._runtime.node.read_snapshots import VIEWS_MAX
from tests.runtime.node.cluster import (
    free_address,
    local_cluster,
    local_contents,
    single_node_config,
    wait_caught_up,
    write,
)
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def test_view_is_unaffected_by_later_writes(tmp_path: Path) -> None:
    """This holds for every read method."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        bucket = node.bucket("b")
        await bucket.set_many({b"k1": b"old", b"k2": b"old"})
        revision = await bucket.set(b"k3", b"old")
        async with node.view() as view:
            await bucket.set(b"k1", b"new")
            await bucket.delete(b"k2")
            await bucket.set(b"k4", b"new")
            await node.bucket("c").set(b"k", b"new")

            shown = view.bucket("b")
            assert shown.name == b"b"
            assert view.revision == revision
            assert view.buckets() == [b"b"]
            assert (shown.get(b"k1"), shown.get(b"k4"), shown.count()) == (b"old", None, 3)
            assert [entry.key for entry in shown.scan()] == [b"k1", b"k2", b"k3"]
            assert [entry.key for entry in shown.scan(b"k", limit=2, reverse=True)] == [b"k3", b"k2"]
            assert [entry and entry.value for entry in shown.get_many([b"k4", b"k1"])] == [None, b"old"]
            entry = shown.get_entry(b"k3")
            assert entry is not None
            assert entry.mod_revision == revision
            assert view.bucket("c").count() == 0
        assert bucket.get_local(b"k1") == b"new"


@pytest.mark.slow
async def test_view_survives_checkpoints(tmp_path: Path) -> None:
    """The view's data is in memory when it opens, and later checkpoints write newer data to disk."""
    async with open_node(single_node_config(tmp_path, checkpoint_bytes=50_000)) as node:
        await node.wait_ready()
        views = []
        for begin in range(0, 2000, 400):
            await write(node, 400, begin=begin)
            views.append(node.view_local())
        await write(node, 2000)

        for number, view in enumerate(views, 1):
            assert [entry.key for entry in view.bucket("b").scan()] == [b"%05d" % key for key in range(400 * number)]
            view.close()


@pytest.mark.slow
async def test_view_survives_snapshot_installation(tmp_path: Path) -> None:
    """The replaced state is deleted only after the view is closed."""
    tiny: dict[str, Any] = {"checkpoint_bytes": 50_000, "log_entries_kept": 10, "log_bytes_kept": 0}
    async with local_cluster(tmp_path, **tiny) as cluster:
        await cluster.ready()
        await write(cluster.node("n1"), 100)
        await wait_caught_up(cluster)
        await cluster.stop("n3")
        await write(cluster.node("n1"), 2000)
        await cluster.start("n3")
        view = cluster.node("n3").view_local()
        shown = local_contents(cluster.node("n3"))
        await wait_caught_up(cluster)

        replaced = tmp_path / "n3" / "state.0"
        assert [(entry.key, entry.value) for entry in view.bucket("b").scan()] == shown
        assert len(shown) < 2000
        assert len(local_contents(cluster.node("n3"))) == 2000
        assert replaced.exists()
        view.close()
        await until(lambda: not replaced.exists(), "the old state is deleted")


# ------------------------------------------------------------------ limits


async def test_view_expires_after_view_age_max(tmp_path: Path) -> None:
    """A forgotten view releases its LMDB pages, and its reads raise ViewExpired."""
    async with open_node(single_node_config(tmp_path, view_age_max=0.05)) as node:
        await node.wait_ready()
        await node.bucket("b").set(b"k", b"v")
        started, view = trio.current_time(), node.view_local()

        with pytest.raises(ViewExpired, match=r"0\.05 seconds"):
            await until(lambda: view.bucket("b").get(b"k") != b"v", "ViewExpired")
        assert trio.current_time() - started >= 0.05
        with pytest.raises(ViewExpired):
            view.buckets()
        view.close()


async def test_view_closes_with_its_block_or_its_node(tmp_path: Path) -> None:
    """Closing one view does not affect another."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        async with node.view() as closed:
            pass
        left = node.view_local()
        for view in (closed, closed):
            with pytest.raises(trio.ClosedResourceError, match="this view is closed"):
                view.bucket("b").count()
            view.close()
        assert left.bucket("b").count() == 0
    with pytest.raises(trio.ClosedResourceError, match="this node is closed"):
        left.bucket("b").count()
    with pytest.raises(trio.ClosedResourceError, match="this node is closed"):
        node.view_local()


async def test_views_are_bounded(tmp_path: Path) -> None:
    """A view beyond the limit raises Overloaded, and closing one frees a slot."""
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        views = [node.view_local() for _ in range(VIEWS_MAX)]
        with pytest.raises(Overloaded, match="64 views are open"):
            node.view_local()
        views[7].close()
        node.view_local().close()


async def test_view_rejects_invalid_arguments(tmp_path: Path) -> None:
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        async with node.view() as view:
            with pytest.raises(InvalidRequest):
                view.bucket("")
            with pytest.raises(InvalidRequest):
                view.bucket("b").get(b"")


async def test_view_raises_no_leader_before_bootstrap(tmp_path: Path) -> None:
    """Local reads raise the same error."""
    config = Config(name="n1", data_dir=tmp_path / "n1", bind="127.0.0.1:0", peers=str(free_address()), expect=2)
    async with open_node(config) as node:
        with pytest.raises(NoLeader, match="cluster yet"):
            node.view_local()
