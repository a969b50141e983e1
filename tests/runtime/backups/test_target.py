"""Finding and pruning the scheduled backups of a cluster without a timeline, in object storage."""

from __future__ import annotations

import pytest

from huton._lmdb.directory import SNAPSHOTS_DIRECTORY
from huton._runtime.backups.directory import BackupFile, backup_name
from huton._runtime.backups.target import expired_backups
from huton.config import Config
from huton.core.archive.lineage import list_backups
from tests.runtime.backups.disk import CLUSTER, SECOND, Syncs, content, save
from tests.runtime.backups.fake_node import stored_backups
from tests.support.memory_store import URL, MemoryStore, use_memory_store

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.fixture
def target(tmp_path, monkeypatch):
    use_memory_store(monkeypatch)
    Syncs(monkeypatch)
    (tmp_path / SNAPSHOTS_DIRECTORY).mkdir()
    config = Config(name="a", data_dir=tmp_path, backup_url=URL, backup_interval=10, backup_keep=3)
    return stored_backups(config, CLUSTER.hex())


def store(revision, second, cluster=CLUSTER):
    MemoryStore.objects[backup_name(cluster.hex(), second, revision)] = content(revision, second, cluster)


@pytest.mark.parametrize(
    ("second", "start", "stop", "is_found"),
    [
        (5, 5, 5 + 1e-9, True),
        (5, 4, 5, False),
        (5.5, 5.5, 6, True),
        (5.5, 5.6, 7, False),
        (5.5, 4, 5.5, False),
        (5.5, 4, 5.6, True),
    ],
)
async def test_a_period_includes_its_start_but_not_its_end(target, second, start, stop, is_found):
    backup = await save(target, 1, second)

    assert await target.find(round(start * SECOND), round(stop * SECOND)) == (backup if is_found else None)


async def test_damaged_renamed_and_foreign_backups_are_not_found(target):
    backup = await save(target, 1, 5)
    MemoryStore.objects[backup_name(CLUSTER.hex(), 5, 2)] = content(2, 5)[:-1]
    MemoryStore.objects[backup_name(CLUSTER.hex(), 5, 3)] = content(4, 5)
    store(5, 5, bytes(16))

    assert await target.find(0, 10 * SECOND) == backup
    assert [revision for revision in (0, 1, 5) if await target.has(revision)] == [1]
    assert await target.find_conflict() is None


@pytest.mark.parametrize(
    ("method", "count", "left"),
    [("prune", 8, [8, 7, 6, 1]), ("trim", 8, [8, 7, 6, 5, 4, 1]), ("trim", 7, [7, 6, 5, 4, 3, 1])],
)
async def test_trimming_leaves_twice_as_many_backups_and_both_keep_the_intervals_first(target, method, count, left):
    for revision in range(1, count):
        store(revision, revision)
    await getattr(target, method)(await save(target, count, count))

    assert [each.revision for each in list_backups(MemoryStore.objects)] == left


async def test_the_backups_of_other_clusters_do_not_count_towards_the_limit(target):
    for revision in range(1, 6):
        store(revision, revision)
        store(revision, revision, bytes(16))
    await target.trim(await save(target, 6, 6))

    assert len(MemoryStore.objects) == 11


@pytest.mark.parametrize(
    ("keep", "seconds", "expired"),
    [
        (1, [30, 20, 10], [20, 10]),
        (2, [30, 20, 10], [10]),
        (2, [35, 34, 33, 32, 25, 22, 15], [33, 25, 15]),
        (1, [35, 30, 29], [29]),
        (1, [30, 29, 28], [29, 28]),
        (1, [39, 38, 37], [38]),
        (2, [5, 35, 25], [25]),
    ],
)
def test_the_last_backups_and_the_first_of_each_interval_stay(keep, seconds, expired):
    """*seconds* has the time of each backup, highest revision first."""
    config = Config(name="a", data_dir="data", backup_dir="backups", backup_interval=10, backup_keep=keep)
    newest = BackupFile(str(seconds[0]), seconds[0] * SECOND, 0, 0, 0)

    assert expired_backups([(str(each), each) for each in seconds], newest, config) == list(map(str, expired))
