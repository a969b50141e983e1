"""A directory as the store of an archive."""

from __future__ import annotations

import errno
import os
from itertools import product
from pathlib import Path

import pytest
import trio

from huton._runtime.backups import archive_store
from huton._runtime.backups import directory as backup_directory
from huton._runtime.backups.archive_store import DirectoryStore, open_store
from huton._runtime.backups.directory import NewFile
from huton.config import Config
from tests.runtime.backups.disk import Syncs, as_root, descriptors_in
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.anyio, pytest.mark.real_time]

NAME = "timelines/archive/segments/1"


@pytest.fixture(params=["unnamed", "named"])
def store(request, tmp_path, monkeypatch):
    """A store that transfers 4 bytes at a time, on a file system with or without unnamed files."""
    if request.param == "named":
        monkeypatch.delattr(os, "O_TMPFILE", raising=False)
    monkeypatch.setattr(archive_store, "READ_BYTES", 4)
    for name in ("STALL_S", "CLEANUP_WAIT_S"):
        monkeypatch.setattr(backup_directory, name, DEADLINE_S)
    for name in ("data", "backups"):
        (tmp_path / name).mkdir()
    return DirectoryStore(tmp_path / "backups", Config(name="a", data_dir=tmp_path / "data"))


@pytest.fixture(autouse=True)
def syncs(monkeypatch):
    return Syncs(monkeypatch)


async def upload(store, name, content):
    await store.upload(name, len(content), lambda count, offset: content[offset : offset + count])


def tree(store):
    return sorted(path.relative_to(store.url).as_posix() for path in store.url.rglob("*"))


@pytest.mark.parametrize("content", [b"", b"1", b"12345678", b"12345"])
async def test_an_object_is_private_and_durable_and_reads_back(store, syncs, content):
    await (upload(store, NAME, content) if content else store.create_empty(NAME))

    assert syncs.is_durable(store.url, NAME)
    assert [(store.url / name).stat().st_mode & 0o777 for name in tree(store)] == [0o700, 0o700, 0o700, 0o600]
    assert await store.read(NAME, len(content)) == content
    for size in (None, len(content)):
        assert b"".join([part async for part in store.download(NAME, size)]) == content
    assert descriptors_in(store.url) == []


@as_root
async def test_objects_and_folders_belong_to_the_owner_of_the_directory(store):
    os.chown(store.url, 1234, 1234)
    await upload(store, NAME, b"1")
    await store.create_empty("timelines/claim")

    assert [(store.url / name).stat().st_uid for name in tree(store)] == [1234] * 5


async def test_concurrent_and_repeated_uploads_succeed_after_a_crash(store):
    names = ["folder/1", "folder/1", "folder/2", "folder/1.history", "folder/2.history"]
    (store.url / "folder").mkdir()
    for name in (".a.incomplete", ".a-1.incomplete", ".b.incomplete"):
        (store.url / "folder" / name).touch()
    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(upload, store, name, name.encode())

    assert tree(store) == sorted({"folder", "folder/.b.incomplete", *names})
    assert [(store.url / name).read_text() for name in names] == names


async def test_a_failed_upload_leaves_no_file(store):
    def read(count, offset):
        if offset:
            raise OSError(errno.EIO, "Input/output error")
        return bytes(count)

    with pytest.raises(OSError, match="Input/output error"):
        await store.upload("object", 8, read)

    assert (tree(store), descriptors_in(store.url)) == ([], [])


def test_an_abandoned_upload_does_not_remove_the_file_of_a_later_one(tmp_path, monkeypatch):
    monkeypatch.delattr(os, "O_TMPFILE", raising=False)
    abandoned = NewFile(Config(name="a", data_dir=tmp_path), temporary := tmp_path / "temporary")
    abandoned.create()
    temporary.unlink()
    temporary.write_text("later")
    abandoned.close()

    assert temporary.read_text() == "later"


async def test_a_listing_has_the_paths_between_its_bounds(store):
    sizes = {"b": 1, "c/d": 2, "c/e/f": 3, "g": 4}
    for name, size in sizes.items():
        await upload(store, f"folder/{name}", bytes(size))
    await store.create_empty("other")

    assert sorted(await store.names()) == ["folder/", "other"]
    assert await store.sizes("missing/") == {}
    for start, stop in product(["", "b", "c/d", "c/e/"], ["c/", "c/e/f", "g", "~"]):
        assert await store.sizes("folder/", start, stop) == {key: n for key, n in sizes.items() if start < key < stop}


async def test_a_missing_mount_is_neither_empty_nor_created(store):
    store.url.rmdir()
    for request in (store.names, lambda: store.sizes("folder/"), lambda: upload(store, NAME, b"1")):
        with pytest.raises(FileNotFoundError) as raised:
            await request()
        assert raised.value.filename == str(store.url)


async def test_the_last_deletion_removes_the_folders_of_an_archive(store):
    for name in (NAME, f"{NAME}0"):
        await store.create_empty(name)
    for _ in range(2):
        await store.delete(NAME)
        assert await store.sizes("") == {f"{NAME}0": 0}
    await store.delete(f"{NAME}0")

    assert tree(store) == ["timelines"]


@pytest.mark.parametrize(
    ("location", "name"),
    [
        ("", ""),
        ("huton-abababab.archive", "huton-abababab.archive"),
        (f"huton-timelines/{1:020}-{'ab' * 16}.archive", "huton-abababab.archive"),
    ],
)
def test_a_path_selects_a_directory_or_an_archive_in_it(location, name):
    store, selected = open_store(Path("backups", location))

    assert (store.url, selected) == (Path("backups"), name)
