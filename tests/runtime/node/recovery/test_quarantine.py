"""Real members detect a planted difference, and the outvoted one replaces its state."""

from __future__ import annotations

import json
import os
import re
from pathlib import Path

import pytest
import trio

from huton._api.node import Node
from huton._runtime.node.local_node import LocalNode
from huton._runtime.node.recovery import repair, startup
from huton._runtime.node.recovery.force_new_cluster import force_new_cluster, is_disputed, open_salvaged_directories
from huton._server.http.diagnostics import diagnose
from huton.core.replica import Replica
from huton.errors import NoLeader, ViewExpired
from tests.runtime.node.cluster import LocalCluster, local_cluster, write
from tests.support.command import huton
from tests.support.waiting import until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(startup, "COMPARE_INTERVAL_NS", 300_000_000)
    monkeypatch.setattr(repair, "RETRY_DELAY_NS", 100_000_000)


def core(node: Node) -> LocalNode:
    return node._backend.core


def markers(directory: Path) -> list[Path]:
    return sorted(directory.glob("n?/state.*/disputed"))


async def plant(cluster: LocalCluster, name: str) -> Node:
    """Store 1000 under a key, which then becomes 7000 on the member *name* without any log entry."""
    await cluster.ready()
    node = cluster.node(name)
    await node.bucket("a").set("n", b"1000")
    await node.bucket("a").get("n")
    overlay = core(node).driver.replica.overlay
    ((key, record),) = [item for item in overlay.scan(b"k", b"l") if item[1].endswith(b"1000")]
    transaction = overlay.begin()
    transaction.put(key, record[:-4] + b"7000")
    transaction.commit()
    overlay.unhashed.clear()
    return node


async def wait_repaired(node: Node, differences: int = 0) -> None:
    await until(lambda: core(node).event_log.differences > differences, "the alert")
    await until(lambda: core(node).driver.is_open and not core(node).driver.replica.comparison.differing, "the repair")


async def write_beyond_log(cluster: LocalCluster, index: int) -> None:
    """Write until the running members have compacted the entry *index*."""
    while any(core(node).driver.replica.raft.log.base_index < index for node in cluster.nodes.values()):
        await write(cluster.node("n1"), 20)


async def verify(cluster: LocalCluster, name: str) -> tuple[int, list[str]]:
    """Run ``huton verify`` on the member *name*, and return the exit code and each member's result."""
    done = await trio.to_thread.run_sync(huton, "verify", "--json", "--data-dir", str(cluster.directory / name))
    assert done.stdout, done.stderr
    return done.returncode, [member["result"] for member in json.loads(done.stdout)["members"]]


async def test_outvoted_member_is_repaired_while_it_stays_open(tmp_path: Path) -> None:
    """The same member differs twice, first as the leader. Its wrong state is kept as evidence."""
    async with local_cluster(tmp_path) as cluster:
        name = await cluster.leader()
        other = next(node for node in cluster.nodes.values() if node.name != name)
        for _ in range(2):
            # The scan of a repaired state would find the next difference before the increment.
            await until(lambda: not core(cluster.node(name)).driver.replica.comparison.is_copy, "the scan")
            node = await plant(cluster, name)
            before, view = await node.metrics(), core(node).open_read_snapshot()

            await other.bucket("a").increment("n")
            await wait_repaired(node, before.state_differences)

            assert [await each.bucket("a").get("n") for each in cluster.nodes.values()] == [b"1001"] * 3
            assert b"7001" in (tmp_path / name / "quarantine" / "data.mdb").read_bytes()
            assert node.status().term >= before.status.term
            with pytest.raises(ViewExpired):
                view.state()
        assert (await other.metrics()).state_differences
        assert [each for each in cluster.names if (tmp_path / each / "quarantine").exists()] == [name]


async def test_quarantine_refuses_requests_and_survives_a_restart(tmp_path: Path) -> None:
    async with local_cluster(tmp_path) as cluster:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Replica, "offer_repair", lambda *_: False)
            await plant(cluster, "n1")
            await cluster.node("n2").bucket("a").increment("n")
            await until(lambda: core(cluster.node("n1")).is_quarantined, "the quarantine")
            for _ in range(2):
                node = cluster.node("n1")
                with pytest.raises(NoLeader, match="differs from the majority"):
                    node.bucket("a").get_local("n")
                with pytest.raises(NoLeader, match="differs from the majority"):
                    await node.bucket("a").set("other", b"")
                details = node._backend.server_context(node).status_details()
                assert "differs from the majority" in diagnose(await node.metrics(), details, {}, [])[0].problem
                await cluster.stop("n1")
                (salvaged,) = open_salvaged_directories([tmp_path / "n1"], 1 << 30)
                salvaged.close()
                assert "differs from the majority" in salvaged.losses[0]
                await cluster.start("n1")

        await cluster.ready()
        assert await cluster.node("n1").bucket("a").get("n") == b"1001"


async def test_verify_finds_a_difference_that_no_write_has_met(tmp_path: Path) -> None:
    async with local_cluster(tmp_path) as cluster:
        node = await plant(cluster, "n1")

        assert await verify(cluster, "n1") == (1, ["differs", "equal", "equal"])

        await wait_repaired(node)
        assert await node.bucket("a").get("n") == b"1000"
        await cluster.stop("n3")
        await cluster.ready()
        assert await verify(cluster, "n1") == (3, ["equal", "equal", "no-reply"])


async def test_without_a_majority_nothing_changes_until_an_operator_decides(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Both members keep serving, and neither gives its state to the third voter."""
    async with local_cluster(tmp_path, checkpoint_bytes=20_000, log_entries_kept=1, log_bytes_kept=0) as cluster:
        await plant(cluster, "n1")
        await cluster.stop("n3")
        await cluster.node("n2").bucket("a").increment("n")
        await write_beyond_log(cluster, 30)
        assert await verify(cluster, "n2") == (1, ["no-majority", "no-majority", "no-reply"])
        await cluster.start("n3")
        await until(lambda: "no majority confirms it" in caplog.text, "a withheld snapshot")

        assert [await cluster.node(name).bucket("a").get("n") for name in ("n1", "n2")] == [b"7001", b"1001"]
        assert "n1" in (await cluster.node("n2").metrics()).differing_members

        await cluster.stop("n1")
        (next(cluster.directory.glob("n1/state.*")) / "differs-at-1").touch()
        await cluster.start("n1")
        await cluster.ready()
        assert [await node.bucket("a").get("n") for node in cluster.nodes.values()] == [b"1001"] * 3


async def test_an_operator_can_undo_a_quarantine_that_nobody_can_repair(tmp_path: Path) -> None:
    async with local_cluster(tmp_path, 2) as cluster:
        await cluster.ready()
        await cluster.node("n1").bucket("a").set("n", b"1")
        await cluster.stop("n1")
        (marker := next(cluster.directory.glob("n1/state.*")) / "differs-at-1000").touch()
        await cluster.start("n1")
        assert core(cluster.node("n1")).is_quarantined

        await cluster.stop("n1")
        marker.unlink()
        await cluster.start("n1")

        await cluster.ready()
        assert await cluster.node("n1").bucket("a").increment("n") == 2


async def test_dispute_survives_a_restart_until_an_operator_ends_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The operator chooses the wrong state, so the snapshot that replaces the correct one must not destroy it."""
    async with local_cluster(tmp_path, checkpoint_bytes=20_000, log_entries_kept=1, log_bytes_kept=0) as cluster:
        await plant(cluster, "n1")
        await cluster.stop("n3")
        await write_beyond_log(cluster, 30)
        assert await verify(cluster, "n2") == (1, ["no-majority", "no-majority", "no-reply"])
        await until(lambda: len(markers(tmp_path)) == 2, "the markers")
        await cluster.stop("n2")
        await cluster.stop("n1")
        caplog.clear()
        await cluster.start("n1")
        await cluster.start("n3")
        await until(lambda: "no majority confirms it" in caplog.text, "a withheld snapshot")
        assert "disputed by n2" in caplog.text
        assert (await cluster.node("n1").metrics()).differing_members == ("n2",)

        await cluster.stop("n1")
        markers(tmp_path)[0].unlink()
        await cluster.start("n1")
        await cluster.ready()
        await write_beyond_log(cluster, core(cluster.node("n1")).driver.replica.raft.log.last_index + 1)

        await cluster.start("n2")

        await until((tmp_path / "n2" / "quarantine").exists, "the old state")
        await until(lambda: not markers(tmp_path), "the end of the dispute")


async def test_disputed_members_write_no_backups(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (target := tmp_path / "backups").mkdir()
    async with local_cluster(tmp_path / "data", backup_dir=target, backup_interval=1) as cluster:
        node = await plant(cluster, "n1")
        await cluster.stop("n3")
        await write(node, 1)
        await node.bucket("a").increment("n")
        await until(lambda: len(markers(cluster.directory)) == 2, "the markers")
        caplog.clear()
        await until(lambda: re.search("backup failed.*disputed", caplog.text), "a refused backup")
        before = set(target.glob("*.backup"))
        await write(node, 1)

    assert set(target.glob("*.backup")) <= before


async def test_marker_without_rivals_ends_with_a_scan_or_a_recovery(tmp_path: Path) -> None:
    """Release 0.5.0 never removed its empty marker, and a crash can tear the list."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        for name, content in zip(cluster.names, (b"", b'["n', b""), strict=True):
            await cluster.stop(name)
            (next(cluster.directory.glob(f"{name}/state.*")) / "disputed").write_bytes(content)

        (salvaged,) = open_salvaged_directories([tmp_path / "n3"], 1 << 30)
        assert is_disputed(salvaged)
        force_new_cluster(salvaged, 1 << 30, os.urandom)
        await cluster.start("n1")
        assert (await cluster.node("n1").metrics()).differing_members == ("n2", "n3")
        await cluster.start("n2")

        await until(lambda: not markers(tmp_path), "the end of the disputes")
