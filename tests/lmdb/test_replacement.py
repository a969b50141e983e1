"""Replacing a data directory is atomic: there is always either the complete old one or the complete new one."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path

import attrs
import pytest

from huton._lmdb.directory import DataDirectory
from huton._lmdb.markers import is_data_directory
from huton._lmdb.storage import LmdbStorage
from tests.core.storage.harness import CLUSTER_INFO, IDENTITY, MAP_SIZE_BYTES, open_lmdb_storage
from tests.support.open_files import open_files_stay_in_place  # noqa: F401  # an autouse fixture

RECORDS = [(b"key", b"value")]


class Killed(BaseException):
    """Simulates a kill of the process."""


def open_at(path: Path) -> LmdbStorage:
    return open_lmdb_storage(path, IDENTITY.name, IDENTITY.incarnation, map_size_bytes=MAP_SIZE_BYTES)


def make(path: Path, number: int) -> None:
    """Create a data directory for a member of cluster *number*."""
    storage = open_at(path)
    storage.save_cluster_info(attrs.evolve(CLUSTER_INFO, cluster_id=b"cluster %08d" % number), RECORDS)
    storage.close()


def read_cluster_number(path: Path) -> int:
    storage = open_at(path)
    assert storage.cluster_info is not None
    assert dict(storage.state().scan(b"", None)) == dict(RECORDS)
    storage.close()
    return int(storage.cluster_info.cluster_id[-8:])


def replace(path: Path, number: int) -> None:
    held = DataDirectory(path, lambda: None)
    try:
        make(held.prepare_replacement(), number)
        held.replace()
    finally:
        held.close()


def test_previous_directory_is_kept_in_former(tmp_path: Path) -> None:
    """It stays complete, including the directory that it had replaced."""
    path = tmp_path / "data"
    make(path, 1)
    (path / "operator notes").touch()
    replace(path, 2)
    replace(path, 3)

    assert [read_cluster_number(path / way) for way in ("", "former", "former/former")] == [3, 2, 1]
    assert (path / "operator notes").exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change a file's owner")
def test_files_created_by_root_get_the_directory_owner(tmp_path: Path) -> None:
    """Otherwise the service could not read them."""
    path = tmp_path / "data"
    make(path, 1)
    os.chown(path, 1234, 5678)
    replace(path, 2)

    new = [each for each in path.rglob("*") if each.relative_to(path).parts[0] != "former"]
    assert len(new) > 5
    assert {(each.stat().st_uid, each.stat().st_gid) for each in new} == {(1234, 5678)}


@pytest.mark.slow
def test_a_crash_leaves_the_old_directory_or_the_new_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The process is killed after each rename, and again while the next process resumes the replacement."""
    before = tmp_path / "before"
    make(before, 1)
    replace(before, 2)
    left = 0

    def rename(self: Path, target: Path, rename=Path.replace) -> Path:
        nonlocal left
        left -= 1
        if left < 0:
            raise Killed
        return rename(self, target)

    found: list[int] = []
    for steps in count():
        path = tmp_path / str(steps)
        shutil.copytree(before, path)
        with monkeypatch.context() as patched:
            patched.setattr(Path, "replace", rename)
            left = steps
            try:
                replace(path, 3)
            except Killed:
                left = steps % 3
                with suppress(Killed):
                    open_at(path).close()
            else:
                break
        assert is_data_directory(path)
        found.append(read_cluster_number(path))
        assert read_cluster_number(path / "former") == found[-1] - 1
        assert not (path / "successor").exists()
    assert found == sorted(found)
    assert found.count(2) < 4
    assert found.count(3) > 8
