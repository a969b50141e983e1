"""The commit mark is stored without a sync, so its loss must do no harm."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from huton._lmdb.commit_mark import CommitMarkFile
from huton.core.raft.types import NO_COMMIT_MARK
from tests.core.storage.harness import CLUSTER_INFO, LmdbDisk
from tests.support.open_files import open_files_in

MARK = (7, 2, 1 << 62)


@pytest.mark.parametrize(
    ("damage", "expected"),
    [
        (bytes, MARK),
        (lambda data: data + bytes(10), MARK),
        (lambda data: data[:-1], NO_COMMIT_MARK),
        (lambda data: data[:-1] + b"x", NO_COMMIT_MARK),
    ],
)
def test_only_an_intact_mark_is_recovered(tmp_path: Path, damage, expected) -> None:
    disk, file = LmdbDisk(tmp_path), tmp_path / "log" / "committed"
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    storage.save_commit_mark((1, 1, 1))
    storage.save_commit_mark(MARK)
    disk.close()

    file.write_bytes(damage(file.read_bytes()))

    assert disk.open().recover().commit_mark == expected
    disk.close()


def test_a_mark_that_cannot_be_written_is_dropped(tmp_path: Path) -> None:
    disk = LmdbDisk(tmp_path)
    storage = disk.open()
    storage.save_cluster_info(CLUSTER_INFO)
    (tmp_path / "log" / "committed").mkdir()

    storage.save_commit_mark(MARK)

    assert storage.recover().commit_mark == NO_COMMIT_MARK
    disk.close()


def test_the_file_is_open_once_and_only_between_a_write_and_a_close(tmp_path: Path) -> None:
    file = CommitMarkFile(tmp_path)
    for index in (1, 2):
        file.write(0, MARK)
        file.write(0, (index, 1, 1))
        assert len(open_files_in(tmp_path)) <= 1
        file.close_handles()
        file.close_handles()
        assert (file.read(0), open_files_in(tmp_path)) == ((index, 1, 1), [])


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change a file's owner")
def test_a_file_created_by_root_belongs_to_the_owner_of_the_directory(tmp_path: Path) -> None:
    os.chown(tmp_path, 1234, 1234)
    file = CommitMarkFile(tmp_path)
    file.write(0, MARK)
    file.close_handles()

    assert [path.stat().st_uid for path in tmp_path.iterdir()] == [1234]
