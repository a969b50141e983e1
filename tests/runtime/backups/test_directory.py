"""The files of scheduled backups: their names, verification, pruning, and directories that fail."""

from __future__ import annotations

import errno
import gzip
import os
import threading
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest
import trio

from huton._runtime.backups import directory as backup_directory
from huton._runtime.backups.directory import NewFile, run_on_disk
from huton._runtime.backups.target import StoredBackups
from huton._util.system import files
from huton.config import Config
from huton.errors import CorruptRecord
from tests.runtime.backups.disk import CLUSTER, SECOND, Syncs, as_root, blocks, content, descriptors_in, save
from tests.runtime.backups.fake_node import stored_backups
from tests.runtime.node.mock_time import on_mock_time
from tests.support.open_files import open_files_stay_in_place  # noqa: F401  # an autouse fixture
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup_directory, "STALL_S", DEADLINE_S)
    monkeypatch.setattr(backup_directory, "CLEANUP_WAIT_S", DEADLINE_S)


@pytest.fixture(params=["unnamed", "named"])
def path(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty backup directory, on a file system with or without unnamed files."""
    if request.param == "named":
        monkeypatch.delattr(os, "O_TMPFILE", raising=False)
    for name in ("data", "backups"):
        (tmp_path / name).mkdir()
    return tmp_path / "backups"


def open_directory(path: Path, cluster: bytes = CLUSTER, **settings: int) -> StoredBackups:
    config = Config(name="a", data_dir=path.parent / "data", backup_dir=path, **{"backup_keep": 2, **settings})
    return stored_backups(config, cluster.hex())


def new_file(path: Path, **settings: int) -> NewFile:
    file = NewFile(Config(name="a", data_dir=path.parent / "data", **settings), path / "temporary")
    file.create()
    return file


def names(path: Path) -> list[str]:
    return sorted(entry.name for entry in path.iterdir())


async def test_file_is_private_and_named_after_its_content(path: Path) -> None:
    backup = await save(open_directory(path), 7, 86_401)

    assert names(path) == [backup.name] == ["huton-abababab-19700102T000001Z-7.backup"]
    assert ((path / backup.name).stat().st_mode & 0o777, (path / backup.name).stat().st_size) == (0o600, backup.size)
    assert gzip.decompress((path / backup.name).read_bytes()) == content(7, 86_401)
    assert descriptors_in(path) == []


async def test_file_is_durable_before_it_gets_its_name(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def confirm() -> None:
        synced_sizes.extend(size for _, size, _ in syncs.files)

    syncs, synced_sizes = Syncs(monkeypatch), list[int]()
    backup = await open_directory(path).save(blocks(1), confirm)

    assert synced_sizes == [backup.size]
    assert syncs.is_durable(path, backup.name)


@as_root
async def test_file_belongs_to_the_owner_of_the_directory(path: Path) -> None:
    os.chown(path, 1234, 1234)
    backup = await save(open_directory(path), 1)

    assert (path / backup.name).stat().st_uid == 1234


async def test_same_backup_may_be_saved_twice(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup_directory, "READ_BYTES", 16)
    backup = await save(open_directory(path), 1)

    assert await save(open_directory(path), 1) == backup
    assert (names(path), (path / backup.name).stat().st_size) == ([backup.name], backup.size)


def test_large_file_is_synced_in_parts(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup_directory, "SYNC_BYTES", 20)
    syncs, file = Syncs(monkeypatch), new_file(path)
    for _ in range(5):
        file.write(bytes(10))
    file.publish(path / "whole")
    file.close()

    assert [size for _, size, _ in syncs.files][:3] == [20, 40, 50]


def test_closed_file_is_not_created_by_an_abandoned_thread(path: Path) -> None:
    file = NewFile(Config(name="a", data_dir=path.parent / "data"), path / "temporary")
    file.close()
    file.create()

    assert (names(path), descriptors_in(path)) == ([], [])


async def test_cancelled_backup_leaves_no_file(path: Path) -> None:
    async def cancel() -> AsyncIterator[bytes]:
        scope.cancel()
        await trio.lowlevel.checkpoint()
        yield b""

    with trio.CancelScope() as scope:
        await open_directory(path).save(cancel(), trio.lowlevel.checkpoint)

    assert (scope.cancelled_caught, names(path), descriptors_in(path)) == (True, [], [])


async def test_read_error_is_not_taken_for_damage(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: int) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(files, "pread", fail)
    with pytest.raises(OSError, match="Input/output error"):
        await save(open_directory(path), 1)


async def test_file_that_reads_back_damaged_gets_no_name(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pread = os.pread
    monkeypatch.setattr(files, "pread", lambda *args: pread(*args).replace(CLUSTER[:1], b"x"))

    with pytest.raises(CorruptRecord):
        await save(open_directory(path), 1)
    assert names(path) == []


async def test_unconfirmed_file_gets_no_name(path: Path) -> None:
    async def refuse() -> None:
        assert not any(name.endswith(".backup") for name in names(path))
        raise LookupError

    with pytest.raises(LookupError):
        await open_directory(path).save(blocks(1), refuse)
    assert names(path) == []


async def test_prune_deletes_only_old_backups_of_this_cluster(path: Path) -> None:
    """The order is by revision, because the clock may have jumped."""
    directory = open_directory(path, backup_interval=1)
    oldest, older = await save(directory, 1, 50), await save(directory, 2, 20)
    await save(open_directory(path, bytes(16)), 1, 1, bytes(16))
    (path / oldest.name.replace("-1.", "-0.")).write_bytes((path / oldest.name).read_bytes())
    (path / oldest.name.replace("-1.", "-00.")).write_text("notes")
    os.mkfifo(path / oldest.name.replace("-1.", "-000."))
    newest = await save(directory, 3, 10)
    before = names(path)
    await directory.prune(newest)

    assert set(before) - set(names(path)) == {oldest.name}
    assert {older.name, newest.name} < set(names(path))


async def test_prune_keeps_the_new_backup_and_those_with_higher_revisions(path: Path) -> None:
    """A data directory from an old disk image has lower revisions than the existing backups."""
    directory = open_directory(path, backup_keep=1, backup_interval=1)
    other = await save(directory, 9)
    await directory.prune(newest := await save(directory, 1, 1))

    assert names(path) == [other.name, newest.name]


async def test_find_returns_only_an_intact_backup_of_the_period(path: Path) -> None:
    directory = open_directory(path)
    backup = await save(directory, 1, 5)

    assert await directory.find(5 * SECOND, 6 * SECOND) == backup
    assert await directory.find(6 * SECOND, 7 * SECOND) is None
    whole = (path / backup.name).read_bytes()
    for damaged in (whole[:-1], whole[:-8] + bytes(8)):
        (path / backup.name).write_bytes(damaged)
        assert await directory.find(5 * SECOND, 6 * SECOND) is None


async def test_find_makes_the_name_of_a_crashed_members_backup_durable(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = await save(open_directory(path), 1)
    monkeypatch.setattr(backup_directory, "sync_directory", (synced := list[Path]()).append)

    assert (await open_directory(path).find(0, SECOND), synced) == (backup, [path])


async def test_incomplete_files_are_removed(path: Path) -> None:
    kept = [".huton-00000000-a.incomplete", "notes.incomplete"]
    for name in (*kept, ".huton-abababab-a.incomplete", ".huton-abababab-b.incomplete"):
        (path / name).touch()

    await open_directory(path).remove_incomplete("a")
    assert names(path) == sorted([*kept, ".huton-abababab-b.incomplete"])
    await open_directory(path).remove_incomplete()
    assert names(path) == kept


async def test_backup_leaves_the_last_free_space_to_the_node(path: Path) -> None:
    with pytest.raises(OSError, match="almost full") as raised:
        await save(open_directory(path, disk_reserve_bytes=1 << 60), 1)

    assert (raised.value.errno, names(path)) == (errno.ENOSPC, [])


def test_file_grows_until_twice_the_reserve_is_left(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "free_disk_bytes", lambda _: 2 * (1 << 30) + 10)
    with closing(new_file(path, disk_reserve_bytes=1 << 30)) as file:
        file.write(bytes(10))
        with pytest.raises(OSError, match="almost full"):
            file.write(bytes(11))


@pytest.mark.parametrize(("size", "extra_s"), [(0, 0), (100 << 20, 100)])
@on_mock_time
async def test_larger_file_gets_more_time_for_its_verification(size: int, extra_s: int) -> None:
    responds = threading.Event()
    with pytest.raises(TimeoutError):
        await run_on_disk(lambda: responds.wait(DEADLINE_S), trio.CapacityLimiter(1), size)
    responds.set()

    assert trio.current_time() == backup_directory.STALL_S + extra_s


async def test_hung_disk_fails_the_backup_and_is_cleaned_up_later(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory, responds = open_directory(path), threading.Event()
    with monkeypatch.context() as patch:
        patch.setattr(backup_directory, "STALL_S", 0.2)
        patch.setattr(backup_directory, "CLEANUP_WAIT_S", 0.01)
        patch.setattr(backup_directory, "sync_file", lambda _: responds.wait(DEADLINE_S))
        with pytest.raises(TimeoutError, match="did not respond"):
            await save(directory, 1)
    responds.set()

    await until(lambda: not names(path), "the cleanup")
    assert (await save(directory, 2)).revision == 2
