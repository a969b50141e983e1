"""The commit mark is stored without a sync, so its loss must do no harm."""

from __future__ import annotations

from pathlib import Path

import pytest

from huton.core.raft.types import NO_COMMIT_MARK
from tests.core.storage.harness import CLUSTER_INFO, LmdbDisk

MARK = (7, 2, 1 << 62)


@pytest.mark.parametrize(
    ("damage", "expected"),
    [(bytes, MARK), (lambda data: data[:-1], NO_COMMIT_MARK), (lambda data: data[:-1] + b"x", NO_COMMIT_MARK)],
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
