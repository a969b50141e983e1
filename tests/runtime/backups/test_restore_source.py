"""What a restore takes from a prefix or a directory, and what it records about its origin."""

from __future__ import annotations

import errno
from types import SimpleNamespace

import pytest
import trio

from huton._lmdb.directory import SNAPSHOTS_DIRECTORY
from huton._runtime.backups.directory import backup_name
from huton._runtime.backups.fence import Fence
from huton._runtime.backups.restore_source import fetch_restore, open_backup_file
from huton._runtime.backups.takeover import restore_directory
from huton._runtime.node.restore import Origin, read_header, read_origin
from huton._runtime.node.system import system_env
from huton._util.version import DATA_VERSION, DATA_VERSION_MIN
from huton.config import Config, restores_on_start
from huton.core.archive.history import History, Timeline, history_path
from huton.core.archive.prefix import CLAIM_SIZE
from huton.core.archive.shipper import ShippingRules
from huton.errors import BackupUnavailable, ConfigError
from tests.guarantees.restore_on_start.jobs import put, run_job
from tests.guarantees.restore_on_start.model import Setup, read_state
from tests.guarantees.restore_on_start.world import Machine
from tests.runtime.backups.disk import CLUSTER, SECOND, Syncs, content
from tests.support.memory_store import URL, MemoryStore, use_memory_store
from tests.system.cluster.next_version import patch_data_version

pytestmark = pytest.mark.anyio

BUMP = 1 << 40
UPGRADE, LATER_UPGRADE = (DATA_VERSION, 1_750_000_000_000), (DATA_VERSION, 1_760_000_000_000)
NEW_HISTORY = {history_path(Timeline(0, CLUSTER.hex()).name): b"huton-history 2\n"}


@pytest.fixture
def fetch(tmp_path, monkeypatch):
    """Restores into ``tmp_path``. With ``backup_url=URL``, that is a restore on start."""

    async def fetch(source=URL, *, function=fetch_restore, **settings):
        config = Config(name="a", data_dir=tmp_path, restore=source, **settings)
        storage = SimpleNamespace(cluster_info=None, identity=SimpleNamespace(node_id="a"))
        if restores_on_start(config):
            return await restore_directory(config, env := system_env(config), storage, Fence(config, env))
        return await function(config, system_env(config), storage)

    use_memory_store(monkeypatch)
    Syncs(monkeypatch)
    (tmp_path / SNAPSHOTS_DIRECTORY).mkdir()
    return fetch


def store(revision, cluster=CLUSTER, *, named=None):
    """Store a backup that was written *revision* seconds after 1970."""
    name = backup_name(cluster.hex(), revision, named or revision)
    MemoryStore.objects[name] = content(revision, revision, cluster)
    return name


def store_timeline(floor, cluster=CLUSTER, seen=None, **attributes):
    timeline = Timeline(floor, cluster.hex(), **attributes)
    MemoryStore.objects[history_path(timeline.name)] = History(timeline, (), seen or {}).encode()


def claims():
    return [name for name in MemoryStore.objects if name.endswith(".claim")]


# ------------------------------------------------------------------ explicit restores


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("suffix", "revision"), [("", 9), (f"/{backup_name(CLUSTER.hex(), 5, 5)}", 5), ("?before=1970-01-01T00:00:07Z", 5)]
)
@pytest.mark.parametrize("backup_url", [None, "s3://bucket/other"])
async def test_each_choice_starts_above_all_backups(fetch, tmp_path, suffix, revision, backup_url):
    store(5)
    store(9)
    state = await fetch(URL + suffix, backup_url=backup_url)

    assert (read_header(state.path).revision, state.data_version, state.upgrade) == (revision, DATA_VERSION_MIN, None)
    assert read_origin(tmp_path) == Origin(
        "abababab", revision, 9 + BUMP, "" if suffix else URL, source=suffix and URL + suffix
    )
    assert len(MemoryStore.objects) == 2


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("name", "is_listable", "highest"),
    [(backup_name(CLUSTER.hex(), 0, 0), True, 9), (backup_name(CLUSTER.hex(), 0, 0), False, 0), ("renamed", True, 0)],
)
async def test_a_file_with_a_generated_name_starts_above_its_neighbors(
    fetch, tmp_path, name, is_listable, highest, caplog
):
    (tmp_path / name).write_bytes(content(0))
    (tmp_path / backup_name(CLUSTER.hex(), 9, 9)).touch()
    if not is_listable:
        (tmp_path / "huton-timelines").mkdir()
        for path, history in NEW_HISTORY.items():
            (tmp_path / path).write_bytes(history)
    await fetch(tmp_path / name, function=open_backup_file)

    assert read_origin(tmp_path) == Origin("abababab", 0, highest + BUMP, "", source=str(tmp_path / name))
    assert ("may repeat" in caplog.text) == (not is_listable)


@pytest.mark.real_time
async def test_one_backup_needs_no_permission_to_list_the_others(fetch, tmp_path, monkeypatch, caplog):
    async def refuse(_):
        raise PermissionError

    monkeypatch.setattr(MemoryStore, "names", refuse)
    await fetch(f"{URL}/{store(5)}")

    assert (read_origin(tmp_path).first_revision, "may repeat" in caplog.text) == (5 + BUMP, True)


@pytest.mark.real_time
@pytest.mark.parametrize("is_named", [False, True])
async def test_only_a_backup_that_huton_has_chosen_is_missing_for_a_moment(fetch, is_named, monkeypatch):
    async def download(*_):
        raise FileNotFoundError(errno.ENOENT, "no such object")
        yield

    monkeypatch.setattr(MemoryStore, "download", download)
    name = store(5)
    with pytest.raises(ConfigError) as raised:
        await fetch(f"{URL}/{name}" if is_named else URL)

    assert isinstance(raised.value, BackupUnavailable) != is_named


@pytest.mark.real_time
@pytest.mark.parametrize("backup_url", [None, URL])
async def test_a_damaged_backup_is_an_error_that_names_the_previous_one(fetch, backup_url):
    previous, last = store(5), store(9)
    MemoryStore.objects[last] = MemoryStore.objects[last][:-1]

    with pytest.raises(ConfigError, match=f"{last}: .*truncated.*add /{previous}"):
        await fetch(backup_url=backup_url)


# ------------------------------------------------------------------ restore on start


@pytest.mark.real_time
@pytest.mark.parametrize(("setting", "version"), [(None, DATA_VERSION), (DATA_VERSION_MIN, DATA_VERSION_MIN)])
async def test_an_empty_prefix_starts_without_data_and_with_a_warning(fetch, tmp_path, setting, version, caplog):
    MemoryStore.objects["notes.txt"] = b""
    state = await fetch(backup_url=URL, data_version=setting)

    assert (read_header(state.path).revision, read_origin(tmp_path).first_revision) == (0, 0)
    assert (state.data_version, "has no backup yet" in caplog.text) == (version, True)


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("objects", "reason"),
    [
        ({"renamed.backup": b""}, "no backup"),
        ({backup_name(cluster, 5, 5): b"" for cluster in ("abababab", "cdcdcdcd")}, "2 clusters"),
        (NEW_HISTORY, "newer version"),
    ],
)
async def test_a_start_that_cannot_choose_fails_and_claims_no_numbers(fetch, objects, reason):
    MemoryStore.objects.update(objects)
    with pytest.raises(ConfigError, match=reason):
        await fetch(backup_url=URL)

    assert claims() == []


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("revision", "first_revision"),
    [(5, 5 + CLAIM_SIZE), (5 + CLAIM_SIZE,) * 2, (2 * CLAIM_SIZE, 2 * CLAIM_SIZE + BUMP)],
)
async def test_a_start_exceeds_the_revision_of_a_renamed_backup(fetch, tmp_path, revision, first_revision):
    MemoryStore.objects[backup_name(CLUSTER.hex(), 5, 5)] = content(revision, 5)
    await fetch(backup_url=URL)

    assert read_origin(tmp_path) == Origin("abababab", revision, first_revision, URL, 5 * SECOND)
    assert len(claims()) == 1


@pytest.mark.real_time
@pytest.mark.parametrize("name", ["EACCES", "EPERM", "EROFS", "ENOSPC", "EDQUOT", "EAGAIN"])
async def test_a_start_fails_if_it_cannot_store_its_claim(fetch, name, monkeypatch):
    async def refuse(*_):
        raise OSError(getattr(errno, name), name)

    monkeypatch.setattr(MemoryStore, "create_empty", refuse)
    store(5)
    with pytest.raises(ConfigError, match=name) as raised:
        await fetch(backup_url=URL)

    assert isinstance(raised.value, BackupUnavailable) == (name in ("ENOSPC", "EAGAIN"))


@pytest.mark.real_time
@pytest.mark.parametrize("backup_url", [None, URL])
@pytest.mark.parametrize(
    ("version", "expected"), [(11, DATA_VERSION_MIN), (DATA_VERSION, DATA_VERSION), (DATA_VERSION + 1, DATA_VERSION)]
)
async def test_a_backup_has_the_version_and_the_upgrade_of_its_timeline(fetch, version, expected, backup_url):
    store_timeline(1, data_version=version, upgrade=UPGRADE)
    store(5)
    state = await fetch(backup_url=backup_url)

    assert (state.data_version, state.upgrade) == (expected, UPGRADE)


@pytest.mark.real_time
@pytest.mark.parametrize(("seen", "upgrade"), [(5, UPGRADE), (4, LATER_UPGRADE)])
async def test_the_upgrade_of_an_idle_start_counts_unless_its_predecessor_has_written_since(fetch, seen, upgrade):
    store_timeline(1, upgrade=LATER_UPGRADE)
    store(5)
    store_timeline(100, b"\xcd" * 16, {"abababab": seen}, counts_as_write=False, upgrade=UPGRADE)

    assert (await fetch(backup_url=URL)).upgrade == upgrade


# ------------------------------------------------------------------ archives, with real nodes on virtual time


def leftovers(machine):
    return list((machine.disk / SNAPSHOTS_DIRECTORY).iterdir())


@pytest.mark.slow
def test_a_backup_with_the_same_writes_replaces_a_damaged_archive(caplog):
    @Setup(interval=4).run
    async def _(deployment):
        await (machine := Machine(deployment.world)).start(**deployment.settings | {"restore": None})
        await put(machine, "a")
        await trio.sleep(6)
        await machine.kill()
        for path in deployment.world.backups.rglob("*.base"):
            path.write_bytes(path.read_bytes()[:-1])

        assert (await deployment.restore())[1].keys == {"a"}
        caplog.clear()
        assert (await read_state((await deployment.start_another()).node)).keys == {"a"}
        assert "is restored instead" in caplog.text

        for path in deployment.world.backups.rglob("*.base"):
            path.write_bytes(b"huton-archive 2\n")
        with pytest.raises(ConfigError, match="newer version"):
            await (refused := Machine(deployment.world)).start(**deployment.settings)
        assert leftovers(refused) == []


@pytest.mark.slow
@pytest.mark.parametrize("has_adopted_the_mode", [False, True])
def test_no_backup_replaces_a_damaged_archive_whose_last_segment_has_later_writes(has_adopted_the_mode):
    @Setup(interval=4).run
    async def _(deployment):
        machine = Machine(deployment.world)
        await run_job(machine, deployment.settings | ({"restore": None} if has_adopted_the_mode else {}), "a")
        await machine.start(**deployment.settings)
        await put(machine, "b")
        await trio.sleep(10)
        await put(machine, "c")
        await machine.kill()
        for path in deployment.world.backups.rglob("*.base"):
            path.write_bytes(path.read_bytes()[:-1])

        with pytest.raises(ConfigError):
            await deployment.start_another()


@pytest.mark.slow
@pytest.mark.parametrize(("share", "bases"), [(0.9, 0), (2, 1)])
def test_a_start_keeps_the_hold_and_its_first_write_waits_for_a_base_only_after_a_long_replay(
    share, bases, monkeypatch
):
    patch_data_version(monkeypatch)

    @Setup().run
    async def _(deployment):
        await run_job(machine := Machine(deployment.world), deployment.settings | {"data_version": DATA_VERSION}, "a")
        held_until = deployment.world.epoch + 7 * 86_400
        await trio.sleep(100)
        stored = deployment.world.objects().keys()
        monkeypatch.setattr(ShippingRules, "replay_share", lambda *_: share)
        machine = await deployment.start_another()
        await put(machine, "b")

        assert sum(name.endswith(".base") for name in deployment.world.objects().keys() - stored) == bases
        status = machine.node.status()
        assert (status.data_version, status.held_until) == (DATA_VERSION, pytest.approx(held_until, abs=1))
        await trio.sleep(1)
        assert leftovers(machine) == []
