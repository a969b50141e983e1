"""Regression tests for fatal bugs of huton's prototype. Those that need processes are in test_leader_shutdown.py."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

from huton.errors import CompareFailed, NoLeader, NotAnInteger, OutcomeUnknown
from tests.runtime.node.cluster import LocalCluster, local_cluster, local_contents, wait_caught_up, write
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


async def restart(cluster: LocalCluster) -> None:
    """Restart all nodes, and wait until they are ready and caught up."""
    await cluster.stop()
    await cluster.start()
    await cluster.ready()
    await wait_caught_up(cluster)


@pytest.mark.slow
async def test_data_survives_full_restart_after_log_compaction(tmp_path: Path) -> None:
    """The prototype lost data after several checkpoints, a compaction and a restart of all nodes."""
    async with local_cluster(tmp_path, checkpoint_bytes=50_000, log_entries_kept=10, log_bytes_kept=0) as cluster:
        await cluster.ready()
        await write(cluster.node("n1"), 2000)
        await restart(cluster)

        node = cluster.node("n2")
        assert await node.bucket("b").count() == 2000
        await write(node, 100, begin=2000)
        await wait_caught_up(cluster)
        assert all(len(local_contents(node)) == 2100 for node in cluster.nodes.values())


@pytest.mark.slow
async def test_write_without_leader_raises_no_leader(tmp_path: Path) -> None:
    """The write times out without effect, and writes succeed again once there is a leader."""
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        await cluster.node("n1").bucket("b").set(b"before", b"v")
        await cluster.stop("n2", "n3")
        await restart_with(cluster, "n1", request_timeout=0.5)
        bucket = cluster.node("n1").bucket("b")

        for _ in range(3):
            started = cluster.clock.now()
            with trio.fail_after(DEADLINE_S), pytest.raises(NoLeader):
                await bucket.set(b"meanwhile", b"v")
            assert (cluster.clock.now() - started) / 1e9 < 0.5 + 1.0
        await cluster.start("n2", "n3")
        await cluster.ready()

        await until(lambda: bucket.set(b"after", b"v"), "a write", ignoring=(NoLeader, OutcomeUnknown))
        assert [entry.key for entry in await cluster.node("n2").bucket("b").scan()] == [b"after", b"before"]


async def fail_on_every_node(cluster: LocalCluster) -> None:
    """Run failing commands on every node, followed by successful ones."""
    for name, node in cluster.nodes.items():
        bucket = node.bucket("b")
        with pytest.raises(NotAnInteger):
            await bucket.increment(b"word")
        await bucket.increment(b"sum")
        with pytest.raises(CompareFailed):
            await bucket.set(b"word", name.encode(), only_if="absent")
        with pytest.raises(CompareFailed):
            await bucket.compare_and_set(b"word", name.encode(), expected_revision=1 << 40)
        await bucket.increment(b"sum")


@pytest.mark.slow
async def test_failing_command_changes_nothing(tmp_path: Path) -> None:
    """The caller gets a typed error, and every replica counts the command as applied.

    Later commands succeed, also when the log is replayed after a restart.
    """
    async with local_cluster(tmp_path) as cluster:
        await cluster.ready()
        revision = await cluster.node("n1").bucket("b").set(b"word", b"no number")

        for rounds in (1, 2):
            await fail_on_every_node(cluster)
            await restart(cluster)
            for node in cluster.nodes.values():
                assert local_contents(node) == [(b"sum", b"%d" % (6 * rounds)), (b"word", b"no number")]
                entry = await node.bucket("b").get_entry(b"word")
                assert entry is not None
                assert (entry.mod_revision, entry.version) == (revision, 1)
                assert node.status().leader is not None


# ------------------------------------------------------------------ inconsistent configurations


async def assert_not_bootstrapped(cluster: LocalCluster) -> None:
    """Assert that no running node is in a cluster, and that each refuses writes for that reason."""
    for node in cluster.nodes.values():
        with trio.fail_after(DEADLINE_S), pytest.raises(NoLeader, match="does not belong to a cluster"):
            await node.bucket("b").set(b"k", b"v")
        assert (node.status().role, node.status().cluster_id) == ("unborn", None)


async def assert_bootstrapped(cluster: LocalCluster, *names: str) -> None:
    """Assert that the nodes *names* form one working cluster."""
    with trio.fail_after(DEADLINE_S):
        for name in names:
            await cluster.node(name).wait_ready()
            write_name = partial(cluster.node(name).bucket("b").set, name.encode(), b"v")
            await until(write_name, "a write", ignoring=(NoLeader, OutcomeUnknown))
    statuses = [cluster.node(name).status() for name in names]
    assert len({status.cluster_id for status in statuses}) == 1
    assert all(tuple(member.name for member in status.members) == names for status in statuses)


async def restart_with(cluster: LocalCluster, name: str, **settings: Any) -> None:
    """Restart the node *name* with changed *settings*."""
    await cluster.stop(name)
    cluster.configs[name] = attrs.evolve(cluster.configs[name], **settings)
    await cluster.start(name)


@pytest.mark.slow
async def test_conflicting_expect_prevents_bootstrap(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Both sides log the mismatch, and the cluster bootstraps once it is corrected."""
    async with local_cluster(tmp_path, start=False, request_timeout=0.5) as cluster:
        cluster.configs["n2"] = attrs.evolve(cluster.configs["n2"], expect=2)
        await cluster.start()
        error_texts = ("expects 2 members, but this node expects 3", "expects 3 members, but this node expects 2")
        await until(lambda: all(error_text in caplog.text for error_text in error_texts), "warnings in the log")
        await assert_not_bootstrapped(cluster)

        await restart_with(cluster, "n2", expect=3)
        await assert_bootstrapped(cluster, "n1", "n2", "n3")


@pytest.mark.slow
async def test_incomplete_peer_lists_prevent_bootstrap(tmp_path: Path) -> None:
    """Two nodes wait for a third that knows no peers, until its peer list is corrected."""
    async with local_cluster(tmp_path, start=False, request_timeout=0.5) as cluster:
        seeds = cluster.configs["n1"].peers
        for name, known in (("n1", seeds[:2]), ("n2", seeds[:2]), ("n3", seeds[2:])):
            cluster.configs[name] = attrs.evolve(cluster.configs[name], peers=known)
        await cluster.start()
        await assert_not_bootstrapped(cluster)

        await restart_with(cluster, "n3", peers=seeds)
        await assert_bootstrapped(cluster, "n1", "n2", "n3")


@pytest.mark.slow
async def test_node_left_out_of_bootstrap_starts_no_second_cluster(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The others bootstrap without it, and it is refused whatever its ``expect`` is."""
    async with local_cluster(tmp_path, start=False, request_timeout=0.5, expect=2) as cluster:
        cluster.configs["n3"] = attrs.evolve(cluster.configs["n3"], expect=3)
        await cluster.start()
        await assert_bootstrapped(cluster, "n1", "n2")

        for expect in (3, 2):
            caplog.clear()
            await restart_with(cluster, "n3", expect=expect)
            await until(lambda: "bootstrapped without this node" in caplog.text, "a refusal in the log")
            with pytest.raises(NoLeader, match="does not belong to a cluster"):
                await cluster.node("n3").bucket("b").set(b"k", b"v")
            assert cluster.node("n3").status().cluster_id is None
        await assert_bootstrapped(cluster, "n1", "n2")
