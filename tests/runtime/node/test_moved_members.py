"""Members that change their address, and copies of members, with real nodes on loopback."""

from __future__ import annotations

import shutil
from pathlib import Path

import attrs
import pytest
import trio

from huton._api.open import open_node
from huton._runtime.node import readiness
from huton.core.peers import clone_detection
from huton.errors import DuplicateMember, OutdatedCopy
from tests.runtime.node.cluster import free_address, local_cluster
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.mark.slow
async def test_two_moved_members_find_each_other_through_gossip(tmp_path: Path) -> None:
    """They keep serving after the third member stops. The status shows current addresses and reachability."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop("n2", "n3")
        for name in ("n2", "n3"):
            moved = attrs.evolve(cluster.configs[name], bind=free_address(), peers=(cluster.configs["n1"].bind,))
            cluster.configs[name] = moved
            await cluster.start(name)
        await cluster.ready()
        await cluster.stop("n1")

        await cluster.ready()
        assert await cluster.node("n2").bucket("b").set(b"k", b"v")
        for name in ("n2", "n3"):
            members = {member.name: member for member in cluster.node(name).members()}
            assert [members[other].address for other in ("n2", "n3")] == [
                str(cluster.configs[other].bind) for other in ("n2", "n3")
            ]
            assert [member.reachable for member in members.values()] == [False, True, True]


@pytest.mark.slow
async def test_copy_of_running_member_stops_and_keeps_its_data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The original member keeps running."""
    # Make the member count as older, however soon the copy starts.
    monkeypatch.setattr(clone_detection, "AGE_TOLERANCE_NS", 0)
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.node("n2").bucket("b").set(b"k", b"v")
        await until(lambda: cluster.node("n2").bucket("b").get_local(b"k"), "the key on its own disk")
        shutil.copytree(tmp_path / "n2", tmp_path / "copy")
        config = attrs.evolve(cluster.configs["n2"], data_dir=tmp_path / "copy", bind=free_address())

        with pytest.raises(DuplicateMember, match=r"n2#.* is refused: the same member runs at"):
            async with open_node(config):
                await trio.sleep_forever()

        assert (tmp_path / "copy" / "log" / "data.mdb").stat().st_size
        await cluster.node("n2").bucket("b").set(b"k", b"w")


@pytest.mark.slow
@pytest.mark.parametrize("needs_repair", [False, True])
async def test_outdated_copy_is_refused_without_take_over(tmp_path: Path, needs_repair: bool) -> None:
    """The other members remember acknowledged entries that the copy lacks."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.stop("n3")
        shutil.copytree(tmp_path / "n3", tmp_path / "copy")
        if needs_repair:
            (next(cluster.directory.glob("copy/state.*")) / "differs-at-1").touch()
        await cluster.start("n3")
        await cluster.ready()
        bucket = cluster.node("n1").bucket("b")
        await bucket.set(b"k", b"v")
        await until(lambda: cluster.node("n3").bucket("b").get_local(b"k"), "a copy of the key")
        await cluster.stop("n3")
        cluster.configs["n3"] = attrs.evolve(cluster.configs["n3"], data_dir=tmp_path / "copy")

        with pytest.raises(OutdatedCopy, match="is an old copy"):
            async with open_node(cluster.configs["n3"]) as copy:
                await copy.wait_ready()
        assert not (tmp_path / "copy" / "quarantine").exists()

        cluster.configs["n3"] = attrs.evolve(cluster.configs["n3"], take_over=True)
        await cluster.start("n3")
        await until(lambda: cluster.node("n1").members()[2].reachable, "the copy to be accepted")
        await cluster.ready()
        await until(lambda: cluster.node("n3").bucket("b").get_local(b"k"), "the copy to catch up")


async def test_waiting_node_logs_unreachable_peers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """An embedded node also logs why each peer is unreachable."""
    monkeypatch.setattr(readiness, "LOG_INTERVAL_NS", 100_000_000)
    async with local_cluster(tmp_path, start=False) as cluster:
        await cluster.start("n1")
        other = cluster.configs["n2"].bind
        await until(lambda: "still waiting for the other initial members" in caplog.text, "a warning")
        await until(lambda: f"{other}: connection refused" in caplog.text, "a reason")
