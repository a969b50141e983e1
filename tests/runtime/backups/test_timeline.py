"""How a running cluster begins its timeline. The member is a fake, on virtual time."""

from __future__ import annotations

import errno

import pytest
import trio

from huton._runtime.backups.timeline import OwnTimeline, claim_numbers
from huton._runtime.node.restore import Origin
from huton.core.archive.history import History, Timeline, history_path
from huton.core.archive.prefix import CLAIM_SIZE, survey_prefix
from huton.errors import CommandFailed
from tests.runtime.backups.disk import CLUSTER
from tests.runtime.backups.fake_node import FakeNode, store_names
from tests.runtime.node.mock_time import EPOCH_S, on_mock_time
from tests.support.memory_store import URL, MemoryStore, use_memory_store

BUMP = 1 << 40
SOURCE = b"\xcd" * 16
FIRST = 5 + BUMP
ORIGIN = Origin("cdcdcdcd", 5, FIRST, URL)


@pytest.fixture(autouse=True)
def _memory_store(monkeypatch):
    use_memory_store(monkeypatch)


def timeline_of(node, origin=None, *, is_latest=False):
    return OwnTimeline(node, node.config, node.guard, origin, is_latest=is_latest)


def begin_command(floor, cluster=CLUSTER, **attributes):
    return History(Timeline(floor, "", **attributes), (), {}).command(cluster)


@pytest.mark.parametrize(
    ("origin", "is_latest", "revision", "is_claimed", "counts_as_write"),
    [
        (None, False, 7, False, True),
        (ORIGIN, True, FIRST, True, False),
        (ORIGIN, False, FIRST, True, True),
        (ORIGIN, True, FIRST - 1, False, True),
        (ORIGIN, True, FIRST + BUMP, False, True),
        (Origin("cdcdcdcd", 5, FIRST, URL, epoch_ns=1), True, FIRST, False, True),
    ],
    ids=["new", "latest", "chosen", "abandoned restore", "recovered", "restored on start"],
)
@on_mock_time
async def test_only_an_explicit_restore_claims_numbers_and_continues_its_source(
    tmp_path, origin, is_latest, revision, is_claimed, counts_as_write
):
    store_names(5, cluster=SOURCE)
    history = await timeline_of(FakeNode(tmp_path, revision), origin, is_latest=is_latest).get_history()

    timeline = history.timeline
    assert (timeline.floor, timeline.cluster_id, timeline.started_ms) == (revision, CLUSTER.hex(), EPOCH_S * 1000)
    assert timeline.counts_as_write == counts_as_write
    assert any(name.endswith(".claim") for name in MemoryStore.objects) == is_claimed
    assert history.seen.get("cdcdcdcd") == 5 or not is_claimed


@pytest.mark.parametrize("latest_of", [URL, ""])
@on_mock_time
async def test_later_writes_of_the_source_raise_the_floor_and_only_a_rollback_replaces_them(tmp_path, latest_of):
    store_names(5, 2 * BUMP, cluster=SOURCE)
    origin = Origin("cdcdcdcd", 5, FIRST, latest_of)
    history = await timeline_of(FakeNode(tmp_path, FIRST), origin, is_latest=bool(latest_of)).get_history()

    assert (history.timeline.floor, history.timeline.counts_as_write) == (2 * BUMP + CLAIM_SIZE, True)
    assert ("cdcdcdcd" in history.seen) == (not latest_of)


@on_mock_time
async def test_two_nodes_that_claim_after_the_same_listing_get_different_numbers(tmp_path):
    store, env = MemoryStore(None), FakeNode(tmp_path).core.env
    survey = await survey_prefix(store)

    first, second = [(await claim_numbers(store, survey, env, unique * 16, 0))[0] for unique in (b"a", b"b")]
    assert second - first >= CLAIM_SIZE


@on_mock_time
async def test_a_restore_that_an_older_release_has_recorded_is_not_repeated(tmp_path):
    MemoryStore.objects["huton-abababab-replaces-cdcdcdcd-5.lineage"] = b""
    store_names(5, cluster=SOURCE)
    store_names(FIRST + 1)
    history = await timeline_of(FakeNode(tmp_path, FIRST + 1), ORIGIN, is_latest=True).get_history()

    assert (history.timeline.floor, history.timeline.counts_as_write) == (FIRST + 1, True)


@on_mock_time
async def test_a_recovered_cluster_continues_the_line_of_the_lost_one(tmp_path):
    (node := FakeNode(tmp_path, BUMP)).machine.apply(begin_command(1, SOURCE, line=(1, 2)))
    timeline = (await timeline_of(node).get_history()).timeline

    assert (timeline.cluster_id, timeline.floor, timeline.line) == (CLUSTER.hex(), BUMP, (1, 2))


@pytest.mark.parametrize("is_committed", [True, False], ids=["before", "meanwhile"])
@on_mock_time
async def test_a_member_adopts_the_timeline_that_another_has_begun(tmp_path, is_committed, monkeypatch):
    async def names(_):
        assert not is_committed, "a member that only lags needs no storage"
        node.pending.append(begin_command(3))
        return []

    monkeypatch.setattr(MemoryStore, "names", names)
    node = FakeNode(tmp_path, 7, members="ab")
    node.pending += [begin_command(3)] * is_committed

    assert (await timeline_of(node).get_history()).timeline.floor == 3


@on_mock_time
async def test_a_command_that_was_not_applied_in_time_is_a_temporary_failure(tmp_path):
    async def submit_late(encode):
        raise CommandFailed("has-timeline", "another member was faster")

    node = FakeNode(tmp_path)
    node.submit = submit_late
    with pytest.raises(BlockingIOError):
        await timeline_of(node).get_history()


@on_mock_time
async def test_a_copy_neither_begins_a_timeline_nor_uses_the_archive(tmp_path):
    store_names(7)
    timeline = timeline_of(node := FakeNode(tmp_path, 5, unconfirmed=5))
    with pytest.raises(OSError, match="is a copy") as raised:
        await timeline.get_history()
    assert raised.value.errno == errno.EEXIST

    node.machine.apply(begin_command(1))
    with pytest.raises(OSError, match="is a copy"):
        await timeline.archive(CLUSTER.hex()).store_history()


@pytest.mark.parametrize(
    ("settings", "origin", "has_timeline", "is_reserved"),
    [
        ({}, None, False, False),
        ({}, ORIGIN, False, True),
        ({}, ORIGIN, True, False),
        ({"members": "ab"}, ORIGIN, False, False),
    ],
)
@on_mock_time
async def test_a_restored_sole_member_stores_its_new_history_at_once(
    tmp_path, settings, origin, has_timeline, is_reserved
):
    node = FakeNode(tmp_path, FIRST, **settings)
    node.pending += [begin_command(FIRST)] * has_timeline

    await timeline_of(node, origin).reserve_numbers()
    assert (history_path(Timeline(FIRST, CLUSTER.hex()).name) in MemoryStore.objects) == is_reserved
    assert trio.current_time() == 0


@on_mock_time
async def test_the_data_of_an_older_release_rises_to_a_version_with_timelines_first(tmp_path):
    (node := FakeNode(tmp_path, FIRST)).configuration.version = 10

    assert (await timeline_of(node, ORIGIN).get_history()).timeline.data_version == 11
