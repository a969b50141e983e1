"""The decisions about timelines, on listings without data."""

from __future__ import annotations

import pytest
import trio

from huton._runtime.backups.directory import backup_name
from huton.core.archive import plan
from huton.core.archive.catalog import BASE, SEGMENT, Archived
from huton.core.archive.history import Fork, History, Timeline, decode_history, history_path
from huton.core.archive.prefix import next_floor, survey_prefix
from huton.core.archive.survey import Survey
from huton.core.bootstrap.force_new_cluster import REVISION_BUMP
from tests.support.memory_store import MemoryStore

RETENTION = plan.Retention(10**9, 1)


class Prefix(MemoryStore):
    """Each event takes ten seconds."""

    def __init__(self) -> None:
        self.objects, self.now_ms = {}, 0

    def tick(self) -> int:
        self.now_ms += 10_000
        return self.now_ms

    def survey(self) -> Survey:
        return trio.run(lambda: survey_prefix(self, whole=True))

    def choices(self) -> list[str]:
        return [each.timeline or each.name for each in plan.choices(self.survey())]

    def create(self, floor: int = 0, restored: plan.Restored | None = None, name: str = "") -> Cluster:
        timeline = Timeline(floor, f"{name or self.tick():0>8}{self.tick():024}", self.now_ms)
        return Cluster(self, plan.history_of_cluster(self.survey(), timeline, restored)).store(BASE)

    def start(self) -> Cluster:
        survey = self.survey()
        latest = plan.restore_plan(survey)
        last = latest.catalog and latest.catalog.last
        fork = last and Fork(last.last + 1, last.stamp, last.time_ms, 11)
        history = plan.history_of_start(survey, next_floor(survey), self.tick(), latest.timeline, fork)
        return Cluster(self, decode_history(history.command(bytes.fromhex(f"{self.now_ms:08}" * 4)).history))


class Cluster:
    """Stores the objects of one timeline."""

    def __init__(self, prefix: Prefix, history: History) -> None:
        self.prefix, self.history, self.timeline = prefix, history, history.timeline
        self.name, self.revision = self.timeline.name, self.timeline.floor
        self.index = self.timeline.fork.index if self.timeline.fork else 1
        prefix.objects[history_path(self.name)] = history.encode()

    def store(self, kind: str) -> Cluster:
        self.index, now_ms = self.index + (kind != BASE), self.prefix.tick()
        archived = Archived(self.index, self.index * (kind != BASE), now_ms * 10**6, self.revision, now_ms, kind, 0)
        self.prefix.objects[self.timeline.folder + archived.name] = b""
        return self

    def write(self) -> Cluster:
        self.revision += 1
        return self.store(SEGMENT)

    def back_up(self) -> Cluster:
        self.backup = backup_name(self.timeline.cluster, self.prefix.tick() // 1000, self.revision)
        self.prefix.objects[self.backup] = b""
        return self

    def prune(self) -> Cluster:
        for path in plan.prune_plan(trio.run(survey_prefix, self.prefix, self.history), self.history, RETENTION):
            del self.prefix.objects[path]
        return self


@pytest.fixture
def prefix(monkeypatch: pytest.MonkeyPatch) -> Prefix:
    monkeypatch.setattr(plan, "HISTORIES_KEPT", 1)
    monkeypatch.setattr(plan, "TIMELINES_REMEMBERED", 1)
    return Prefix()


def restart_often(prefix: Prefix) -> Cluster:
    return [prefix.start().write().write().store(BASE).prune() for _ in range(6)][-1]


def test_an_idle_predecessor_is_no_conflict_until_it_writes(prefix: Prefix) -> None:
    old, new = prefix.create().write(), prefix.start().write()
    old.store(SEGMENT).store(BASE).back_up()
    assert prefix.choices() == [new.name]
    old.write()
    assert prefix.choices() == [new.name, old.name]


def test_the_base_of_a_reader_counts_only_while_it_has_all_writes(prefix: Prefix) -> None:
    service, reader = prefix.create().write(), prefix.start().store(BASE)
    assert prefix.choices() == [reader.name]
    service.write()
    assert prefix.choices() == [service.name]


def test_nothing_is_pruned_during_a_conflict(prefix: Prefix) -> None:
    old, new = prefix.create(), prefix.start()
    for cluster in (old, new) * 5:
        assert plan.prune_plan(prefix.survey(), cluster.history, RETENTION) == []
        cluster.write().store(BASE)
    assert plan.shares_retention(prefix.survey(), new.timeline) == []


def test_restarts_and_readers_leave_a_bounded_number_of_objects(prefix: Prefix) -> None:
    prefix.create()
    sizes = [(len(restart_often(prefix).history.others), len(prefix.objects)) for _ in range(2)]
    counts = [prefix.start().back_up().prune() and len(prefix.objects) for _ in range(6)]
    assert (sizes[0], counts[-2]) == (sizes[1], counts[-1])


def test_the_backup_of_an_idle_head_stays_after_a_rollback(prefix: Prefix) -> None:
    """The idle head may have pruned the backup that it restored, so its own may be the last one of that state."""
    first = prefix.create().write()
    idle = prefix.start().store(BASE).back_up()
    rollback = prefix.create(REVISION_BUMP, plan.Restored(first.timeline.cluster, 0, is_latest=False))
    readers = [prefix.start().back_up().prune() for _ in range(3)]
    rollback.prune()
    assert [each.name for each in prefix.survey().backups] == [readers[-1].backup, idle.backup]


def test_readers_of_an_older_release_prune_each_others_backups(prefix: Prefix) -> None:
    prefix.objects[old := backup_name("0" * 8, 0, 1)] = b""
    readers = [prefix.start().back_up().prune() for _ in range(4)]
    assert [each.name for each in prefix.survey().backups] == [readers[-1].backup, readers[-2].backup, old]


def test_a_recovered_cluster_replaces_a_member_that_was_cut_off(prefix: Prefix) -> None:
    lost = prefix.create().write()
    recovered = prefix.create(REVISION_BUMP, name=lost.timeline.cluster)
    lost.write().back_up()
    assert prefix.choices() == [recovered.name]
    assert "was recovered from this one" in plan.describe_conflict(prefix.survey(), lost.timeline.cluster_id)
    successor = prefix.start().write()
    lost.write()
    assert prefix.choices() == [successor.name]


def test_a_rollback_to_a_forgotten_ancestor_replaces_the_head(prefix: Prefix) -> None:
    first = prefix.create().write()
    restart_often(prefix)
    rollback = prefix.create(REVISION_BUMP, plan.Restored(first.timeline.cluster, 1, is_latest=False))
    assert prefix.choices() == [rollback.name]


def test_a_moment_before_the_retention_does_not_select_the_replaced_cluster(prefix: Prefix) -> None:
    replaced, quiet_ms = prefix.create().write(), prefix.tick()
    prefix.create(REVISION_BUMP, plan.Restored(replaced.timeline.cluster, 0, is_latest=False)).write()
    expired_ms = prefix.tick()
    restart_often(prefix)

    assert plan.restore_plan(prefix.survey(), quiet_ms).timeline == replaced.name
    with pytest.raises(FileNotFoundError, match=r"last good time.*next good time"):
        plan.restore_plan(prefix.survey(), expired_ms)


def test_a_moment_is_ambiguous_only_once_both_clusters_have_written(prefix: Prefix) -> None:
    old, new = prefix.create(), prefix.start()
    old.write()
    moment_ms = prefix.tick()
    new.write()

    assert plan.restore_plan(prefix.survey(), moment_ms).timeline == old.name
    with pytest.raises(OSError, match="2 clusters"):
        plan.restore_plan(prefix.survey(), prefix.tick())


def test_a_quiet_moment_before_the_first_base_restores_the_backup_of_the_start(prefix: Prefix) -> None:
    old = prefix.create()
    old.revision += 1
    old.back_up()
    new, moment_ms = prefix.start(), prefix.tick()
    new.store(BASE).write()
    assert plan.restore_plan(prefix.survey(), moment_ms).name == old.backup


def test_such_a_moment_restores_the_backup_of_an_old_release(prefix: Prefix) -> None:
    prefix.objects[old := backup_name("aaaaaaaa", 0, 5)] = b""
    new, moment_ms = prefix.start(), prefix.tick()
    new.store(BASE).write()
    assert plan.restore_plan(prefix.survey(), moment_ms).name == old


def test_before_ignores_the_backup_of_a_stale_reader(prefix: Prefix) -> None:
    service, reader = prefix.create(), prefix.start()
    service.write().back_up()
    reader.back_up()
    assert plan.backup_before(prefix.survey(), prefix.tick() / 1000).name == service.backup


def test_a_late_write_of_an_old_release_is_a_conflict(prefix: Prefix) -> None:
    prefix.objects[backup_name("aaaaaaaa", 0, 5)] = b""
    new = prefix.start().store(BASE).write()
    assert prefix.choices() == [new.name]
    prefix.objects[late := backup_name("aaaaaaaa", 1, 6)] = b""
    assert prefix.choices() == [new.name, late]


def test_a_damaged_history_leaves_the_choice_to_the_operator(prefix: Prefix) -> None:
    old, new = prefix.create(), prefix.start().write()
    prefix.objects[history_path(new.name)] = new.history.encode()[:-1]
    assert prefix.choices() == [new.name, old.name]
    with pytest.raises(OSError, match=f"{new.name}.history is damaged.*Choose one"):
        prefix.start()
    del prefix.objects[history_path(new.name)]
    with pytest.raises(OSError, match=f"{new.name}.history is missing.*Choose one"):
        prefix.start()
