"""Detection and repair of corruption in a member's on-disk state."""

from __future__ import annotations

import errno
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import trio

from huton._api.open import open_node
from huton._lmdb.pages import BRANCH, NODE, Page
from huton._lmdb.verify import open_file_tree
from huton._runtime.node.driver import ReplicaDriver
from huton.core.raft.events import Timeout
from huton.errors import CorruptRecord, NoLeader, OutcomeUnknown, StorageError
from tests.runtime.node.cluster import local_cluster, local_contents, single_node_config, wait_caught_up, write
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

TINY: dict[str, Any] = {"checkpoint_bytes": 50_000, "log_entries_kept": 10, "log_bytes_kept": 0}


@pytest.fixture(autouse=True)
def _verify_the_whole_state_at_startup(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton._runtime.node.recovery.startup.VERIFY_BUDGET_NS", DEADLINE_S * 10**9)


def damage(data_dir: Path) -> None:
    """Corrupt a key in the root page, which makes some child pages unreachable."""
    (state,) = data_dir.glob("state.*")
    file = state / "data.mdb"
    with open_file_tree(file) as tree:
        root = Page(tree.file, tree.file.tree.root, BRANCH)
    with file.open("r+b") as opened:
        opened.seek(root.number * 4096 + root.offsets[len(root.offsets) // 2] + NODE.size + 12)
        opened.write(b"~")


async def test_startup_detects_corrupt_state(tmp_path: Path) -> None:
    """The node fails before it serves any request."""
    config = single_node_config(tmp_path, **TINY)
    async with open_node(config) as node:
        await node.wait_ready()
        await write(node, 1500)
    damage(tmp_path)

    with pytest.raises(CorruptRecord, match=r"state\.0/data\.mdb: page \d+ is damaged"):
        async with open_node(config):
            pass


@pytest.mark.slow
async def test_sole_member_leaves_a_large_state_to_reads_and_the_scrub(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The start reads none of it. The scrub's first steps find the damage, and no later start passes it."""
    config, file = single_node_config(tmp_path, checkpoint_bytes=1 << 20), tmp_path / "state.0" / "data.mdb"
    async with open_node(config) as node:
        await node.wait_ready()
        await node.bucket("b").set_many({b"key-%05d" % number: bytes(1000) for number in range(3000)})
    async with open_node(config) as node:
        await until(lambda: b"key-02000" in file.read_bytes(), "a checkpoint")
    file.write_bytes(file.read_bytes().replace(b"key-02000", b"key-0200!"))

    monkeypatch.setattr("huton._runtime.node.scrub.PAUSE_NS", 10**12)
    monkeypatch.setattr("huton._runtime.node.scrub.CATCH_UP_DELAY_NS", 10**12)
    async with open_node(config) as node:
        await node.wait_ready()
        assert await node.bucket("b").get(b"key-01000") == bytes(1000)
        with pytest.raises(CorruptRecord):
            await node.bucket("b").get(b"key-02000")
    (file.parent / "damaged").unlink()

    monkeypatch.setattr("huton._runtime.node.scrub.CATCH_UP_DELAY_NS", 0)
    with trio.fail_after(DEADLINE_S), pytest.raises(CorruptRecord):
        async with open_node(config):
            await trio.sleep_forever()
    with pytest.raises(CorruptRecord):
        async with open_node(config):
            pytest.fail("the start has passed the damage")


@pytest.mark.slow
@pytest.mark.parametrize("whole", [True, False], ids=["a page", "the file"])
async def test_member_repairs_its_state_from_a_peer(tmp_path: Path, whole: bool) -> None:
    """The member serves nothing until it is repaired. The snapshot may or may not be newer than its log."""
    async with local_cluster(tmp_path, **TINY) as cluster:
        leader = cluster.node(await cluster.leader())
        away = next(name for name in cluster.names if name != leader.name)
        await write(leader, 1500)
        await wait_caught_up(cluster)
        for more in (0, 1500):
            await cluster.stop(away)
            await write(leader, more, begin=1500)
            if whole:
                damage(tmp_path / away)
            else:
                (state,) = (tmp_path / away).glob("state.*")
                (state / "data.mdb").unlink()
            await cluster.start(away)
            node = cluster.node(away)
            with pytest.raises(NoLeader, match="state is corrupt"):
                node.bucket("b").get_local(b"00000")

            await until(lambda node=node: node.status().leader is not None, "the state of another member")
            await wait_caught_up(cluster)
            assert local_contents(node) == local_contents(leader)
            await write(node, 10, begin=9000)


@pytest.mark.slow
async def test_member_that_meets_damage_while_applying_stops_and_is_repaired(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its next start finds the damage, although it has no time to check the whole state."""
    monkeypatch.setattr("huton._runtime.node.recovery.startup.VERIFY_BUDGET_NS", 0)
    monkeypatch.setattr("huton._runtime.node.scrub.PAUSE_NS", 10**12)
    async with local_cluster(tmp_path, checkpoint_bytes=50_000) as cluster:
        leader = cluster.node(await cluster.leader())
        away = next(name for name in cluster.names if name != leader.name)
        file = tmp_path / away / "state.0" / "data.mdb"
        await write(leader, 100)
        await leader.bucket("bank").set_many({b"account-1": b"1000", b"filler": bytes(100_000)})
        await until(lambda: b"account-1" in file.read_bytes(), "a checkpoint")
        await cluster.stop(away)
        file.write_bytes(file.read_bytes().replace(b"account-1", b"account-3"))
        assert await leader.bucket("bank").increment(b"account-1") == 1001

        with trio.fail_after(DEADLINE_S), pytest.raises(CorruptRecord, match="account-3"):
            async with open_node(cluster.configs[away]):
                await trio.sleep_forever()

        await cluster.start(away)
        await until(lambda: cluster.node(away).status().leader is not None, "the state of another member")
        await wait_caught_up(cluster)
        assert [node.bucket("bank").get_local(b"account-1") for node in cluster.nodes.values()] == [b"1001"] * 3


@pytest.mark.slow
async def test_scrub_stops_a_running_node_on_corruption(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The corruption is found even if no client reads the page."""
    monkeypatch.setattr("huton._runtime.node.scrub.PAUSE_NS", 1_000_000)
    config = single_node_config(tmp_path, **TINY)
    with pytest.raises(CorruptRecord, match=r"page \d+ is damaged"):
        async with open_node(config) as node:
            await node.wait_ready()
            await write(node, 1500)
            # Repeat, because a checkpoint may have written a new root page.
            await until(lambda: damage(tmp_path), "the node to stop", ignoring=(CorruptRecord, IndexError))


async def test_scrub_retries_when_too_many_files_or_views_are_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither error is a disk failure."""
    monkeypatch.setattr("huton._runtime.node.scrub.PAUSE_NS", 1_000_000)
    failures = [OSError(errno.EMFILE, "Too many open files"), StorageError("254 scans are unfinished")]

    def fail(*args: object) -> bytes | None:
        if failures:
            raise failures.pop()
        return None

    monkeypatch.setattr("huton._lmdb.storage.scrub_from", fail)
    async with open_node(single_node_config(tmp_path)) as node:
        await node.wait_ready()
        await until(lambda: not failures, "both errors")
        assert await node.bucket("b").set(b"k", b"v")


async def test_no_event_follows_a_step_that_met_damage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A timer or a disk write may still deliver an event while the node's tasks are being cancelled."""
    steps, step_batch = [], ReplicaDriver._step_batch

    def fail(*args: object, **options: object) -> None:
        steps.append(args)
        raise CorruptRecord("damaged")

    def step_with_late_event(driver: ReplicaDriver) -> None:
        try:
            step_batch(driver)
        finally:
            driver._step(driver._now, Timeout())

    with trio.fail_after(DEADLINE_S), pytest.raises(CorruptRecord):
        async with open_node(single_node_config(tmp_path)) as node:
            await node.wait_ready()
            monkeypatch.setattr("huton.core.replica.Replica.step", fail)
            monkeypatch.setattr(ReplicaDriver, "_step_batch", step_with_late_event)
            with suppress(OutcomeUnknown):
                await node.bucket("b").set(b"k", b"v")
            await trio.sleep_forever()
    assert len(steps) == 1
