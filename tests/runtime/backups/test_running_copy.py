"""A running member keeps away from the backups of another copy of its directory. It is a fake, on virtual time."""

from __future__ import annotations

import pytest

from huton._lmdb.directory import SNAPSHOTS_DIRECTORY
from huton._runtime.backups import directory
from huton._runtime.backups.target import StoredBackups
from huton._runtime.backups.timeline import OwnTimeline
from huton.core.archive.history import History, Timeline, history_path
from huton.core.archive.lineage import list_backups
from huton.core.archive.plan import HISTORIES_KEPT
from huton.core.archive.survey import Position
from tests.guarantees.restore_on_start.world import Threads
from tests.runtime.backups.disk import CLUSTER, SECOND, Syncs, save
from tests.runtime.backups.fake_node import FakeNode, store_names, stored_backups
from tests.runtime.node.mock_time import on_mock_time
from tests.support.memory_store import MemoryStore, use_memory_store

OWN = CLUSTER.hex()[:8]
TIMELINE = Timeline(1, CLUSTER.hex(), counts_as_write=False)


@pytest.fixture(autouse=True)
def _storage(tmp_path, monkeypatch):
    use_memory_store(monkeypatch)
    Syncs(monkeypatch)
    monkeypatch.setattr(directory, "run_sync", Threads().run_sync)
    monkeypatch.setattr("trio.from_thread.check_cancelled", lambda: None)
    (tmp_path / SNAPSHOTS_DIRECTORY).mkdir()


def with_timeline(node):
    node.machine.apply(History(TIMELINE, (), {}).command(CLUSTER))
    return node


def target_of(node):
    archive = OwnTimeline(node, node.config, node.guard, None, is_latest=False).archive(CLUSTER.hex())
    return StoredBackups(node.config, CLUSTER.hex(), archive, node.guard)


def stored():
    return {(each.cluster, each.revision) for each in list_backups(MemoryStore.objects)}


def positions():
    return sorted(name for name in MemoryStore.objects if name.endswith(".position"))


@pytest.mark.parametrize("event", [None, "manual backup", "join", "comparison"])
@on_mock_time
async def test_new_writes_do_not_hide_a_copy_that_started_unchecked(tmp_path, event, caplog):
    """After each of the events, a backup with the member's later revision may be its own."""
    node = FakeNode(tmp_path, 5, unconfirmed=5)
    if event == "manual backup":
        node.guard.note_manual_backup()
    elif event == "comparison":
        await node.guard.finish_start_check()
    node.members += "b" * (event == "join")
    node.write(9)
    store_names(7)

    for _ in range(2):
        assert await node.guard.prepare_backup()
        assert node.guard.is_copy == node.guard.may_be_copy == bool(node.guard.alias) == (event is None)
    assert caplog.text.count("data is outdated") == (event is None)


@on_mock_time
async def test_a_copy_that_started_unchecked_may_not_use_the_archive(tmp_path):
    store_names(7)

    with pytest.raises(FileExistsError):
        await FakeNode(tmp_path, 5, unconfirmed=5).guard.require_original()


@pytest.mark.parametrize(("committed", "has_writes"), [(3, False), (5, True)])
@on_mock_time
async def test_a_copy_applies_its_log_and_backs_up_only_writes_of_its_own(tmp_path, committed, has_writes):
    node = FakeNode(tmp_path, 0, unconfirmed=committed)
    node.committed, target = committed, StoredBackups(node.config, CLUSTER.hex(), None, node.guard)
    store_names(3)
    await save(stored_backups(node.config, CLUSTER.hex()), 7)

    assert await target.find(0, SECOND) is None, "the other copy's backup is not adopted"
    assert await target.has(committed) == (not has_writes)
    if has_writes:
        await save(target, committed)
        assert "a restore cannot choose" in await target.find_conflict()
    else:
        with pytest.raises(FileExistsError, match="is a copy"):
            await save(target, committed)
    assert stored() == {(OWN, 3), (OWN, 7)} | ({(node.guard.alias, 5)} if has_writes else set())


@pytest.mark.parametrize("committed", [7, 6])
@on_mock_time
async def test_a_member_that_lags_behind_its_leader_is_no_copy(tmp_path, committed):
    (node := FakeNode(tmp_path, 5, members="ab")).committed = committed
    store_names(7)
    await node.guard.prepare_backup()

    assert node.guard.is_copy == (committed < 7)


@on_mock_time
async def test_a_copy_keeps_its_alias_and_prunes_only_its_own_backups(tmp_path):
    store_names(1, 2, 7)
    for start in (5, 7):
        node = FakeNode(tmp_path, start, unconfirmed=start, seed=start, backup_keep=1, backup_interval=1)
        target = target_of(node)
        for revision in range(start, start + 3):
            node.write(revision)
            await target.prune(await save(target, revision, start + revision))

    assert stored() == {(OWN, 1), (OWN, 2), (OWN, 7), (node.guard.alias, 9)}
    assert len(MemoryStore.objects) == 4


@pytest.mark.parametrize("change", ["other backups gone", "new place of a fleet", "restored anew"])
@on_mock_time
async def test_an_alias_ends_with_its_cause(tmp_path, change):
    store_names(7)
    node = FakeNode(tmp_path, 5, unconfirmed=5)
    assert await node.guard.prepare_backup()
    assert node.guard.alias
    MemoryStore.objects.clear()
    if change == "other backups gone":
        await node.guard.require_original()
        assert node.guard.describe_conflict() is None
    cluster = bytes(16) if change == "restored anew" else CLUSTER
    store_names(5, cluster=cluster)

    node = FakeNode(tmp_path, 5, members="ab" if "fleet" in change else "a", cluster=cluster)
    assert (await node.guard.prepare_backup(), node.guard.is_copy, node.guard.alias) == (True, False, "")


@on_mock_time
async def test_a_member_of_a_fleet_keeps_the_alias_that_has_backups(tmp_path):
    store_names(7)
    await save(target_of(FakeNode(tmp_path, 5, members="ab")), 5)
    await save(target_of(node := FakeNode(tmp_path, 8, members="ab", seed=1)), 8)

    assert stored() == {(OWN, 7), (node.guard.alias, 5), (node.guard.alias, 8)}


@pytest.mark.parametrize(
    ("entry", "members", "is_copy"),
    [
        ((9, 900), "a", False),
        ((9, 901), "a", True),
        ((10, 900), "a", True),
        ((2, 1), "a", False),
        ((9, 1), "ab", False),
    ],
    ids=["same", "other time", "beyond the log", "compacted", "fleet"],
)
@on_mock_time
async def test_the_log_tells_copies_with_the_same_revision_apart(tmp_path, entry, members, is_copy):
    store_names(5)
    MemoryStore.objects[Position(TIMELINE.name, 0, 5, entry).path] = b""
    node = with_timeline(FakeNode(tmp_path, 5, members=members))

    assert (await target_of(node).has(5), node.guard.is_copy) == (not is_copy, is_copy)


@pytest.mark.parametrize(
    ("revision", "members", "stamps", "entries"),
    [(2, "a", {9: 900}, [(9, 900)]), (1, "a", {9: 900}, []), (2, "ab", {9: 900}, []), (2, "a", {}, [])],
    ids=["write", "idle", "fleet", "compacted"],
)
@on_mock_time
async def test_a_sole_member_stores_the_position_of_a_backup_with_writes(tmp_path, revision, members, stamps, entries):
    (node := with_timeline(FakeNode(tmp_path, revision, members=members))).stamps = stamps
    await save(target_of(node), revision, 30)

    assert positions() == [Position(TIMELINE.name, 30, revision, entry).path for entry in entries]


@on_mock_time
async def test_backups_of_the_same_writes_share_an_entry_and_positions_expire_with_them(tmp_path):
    node = with_timeline(FakeNode(tmp_path, backup_keep=2, backup_interval=1))
    target, raft = target_of(node), node.driver.replica.raft
    for index, revision in ((10, 2), (11, 3), (12, 3)):
        raft.applied = raft.log.last_index = node.stamps[index] = index
        node.write(revision)
        await target.prune(backup := await save(target, revision, index))

    assert positions() == [Position(TIMELINE.name, second, 3, (11, 11)).path for second in (11, 12)]
    assert await target.find(12 * SECOND, 13 * SECOND) == backup


@on_mock_time
async def test_a_scheduled_backup_prunes_the_histories_of_idle_starts(tmp_path):
    for number in range(HISTORIES_KEPT + 1):
        idle = Timeline(0, f"{number:032}", counts_as_write=False)
        MemoryStore.objects[history_path(idle.name)] = History(idle, (), {}).encode()
    target = target_of(with_timeline(FakeNode(tmp_path, 5)))
    await target.prune(await save(target, 5))

    assert sum(name.endswith(".history") for name in MemoryStore.objects) == HISTORIES_KEPT
