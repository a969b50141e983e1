"""Which backup under a prefix is the latest, and which backups expire."""

from __future__ import annotations

import pytest

from huton._runtime.backups.directory import BackupFile, backup_name
from huton._runtime.backups.target import expired_backups
from huton.config import Config
from huton.core.archive.lineage import Lineage, select_backup
from huton.core.bootstrap.force_new_cluster import REVISION_BUMP

A, B, C = "aaaaaaaa", "bbbbbbbb", "cccccccc"
DAY = 86_400


def backup(cluster: str, day: int, revision: int, restores: int = 0) -> str:
    return backup_name(cluster, day * DAY, restores * REVISION_BUMP + revision)


def replaces_marker(new: str, old: str, revision: int) -> str:
    return f"huton-{new}-replaces-{old}-{revision}.lineage"


A_LAST = backup(A, 2, 20)
A_ALL = [backup(A, 1, 10), A_LAST]
B_LAST = backup(B, 3, 25, restores=1)
B_FROM_A = [replaces_marker(B, A, 20), B_LAST]
B_IS_A_COPY = [*B_FROM_A, f"huton-{B}-unchanged-{REVISION_BUMP + 25}.lineage"]
C_LAST = backup(C, 4, 30, restores=2)
C_FROM_B = [replaces_marker(C, B, REVISION_BUMP + 25), C_LAST]

CASES = {
    "a clock was ahead": ([*A_ALL, backup(A, 9, 15)], [A_LAST]),
    "invalid date": ([*A_ALL, f"huton-{A}-20269999T000000Z-99.backup"], [A_LAST]),
    "restored": ([*A_ALL, *B_FROM_A], [B_LAST]),
    "restored after a clock was ahead": ([backup(A, 9, 20), *B_FROM_A], [B_LAST]),
    "restored, but not backed up yet": ([*A_ALL, B_FROM_A[0]], [A_LAST]),
    "the cluster in between was deleted": ([*A_ALL, B_FROM_A[0], *C_FROM_B], [C_LAST]),
    "the old cluster went on": ([backup(A, 2, 21), *B_FROM_A], [B_LAST, backup(A, 2, 21)]),
    "the old cluster went on beside a copy": ([backup(A, 2, 21), *B_IS_A_COPY], [backup(A, 2, 21)]),
    "the copy was written to": ([*A_ALL, *B_IS_A_COPY, backup(B, 3, 26, 1)], [backup(B, 3, 26, 1)]),
    "only the copy is left": ([backup(C, 0, 1), replaces_marker(A, C, 1), *B_IS_A_COPY], [B_LAST]),
    "the copy's origin was replaced and deleted": ([*B_IS_A_COPY, replaces_marker(C, A, 30), C_LAST], [C_LAST]),
    "restored from elsewhere": ([*A_ALL, *C_FROM_B], [C_LAST, A_LAST]),
    "a new cluster": ([*A_ALL, backup(C, 5, 1)], [A_LAST, backup(C, 5, 1)]),
    "contradicting markers": ([*A_ALL, *B_FROM_A, replaces_marker(A, B, 2**50)], [B_LAST, A_LAST]),
    "0.4: restored twice": ([*A_ALL, B_LAST, C_LAST], [C_LAST]),
    "0.4: restored after a clock was ahead": ([*A_ALL, backup(A, 9, 15), B_LAST], [B_LAST]),
    "0.4: rolled back": ([*A_ALL, backup(B, 3, 11, 1)], [backup(B, 3, 11, 1)]),
    "0.4: the old cluster went on": ([backup(A, 4, 21), B_LAST], [B_LAST, backup(A, 4, 21)]),
    "0.4: two restores of one cluster": ([*A_ALL, B_LAST, backup(C, 4, 21, 1)], [B_LAST, backup(C, 4, 21, 1)]),
    "0.4, then markers": ([*A_ALL, B_LAST, *C_FROM_B], [C_LAST]),
}


@pytest.mark.parametrize("case", CASES)
def test_heads(case: str) -> None:
    names, expected = CASES[case]
    for ordered in (names, names[::-1]):
        assert [head.name for head in Lineage(ordered).heads()] == expected


def test_several_heads_are_listed_instead_of_chosen() -> None:
    with pytest.raises(OSError, match=f"2 clusters.*: {A_LAST}, {backup(C, 5, 1)}$"):
        select_backup([*A_ALL, backup(C, 5, 1)])


def test_before_hides_later_backups_and_their_markers() -> None:
    names = [*A_ALL, *B_FROM_A]

    assert select_backup(names, 3 * 86_400).name == A_LAST
    with pytest.raises(FileNotFoundError):
        select_backup(names, 86_400)


def test_frequent_stops_do_not_displace_the_first_backups_of_intervals() -> None:
    config = Config(name="a", data_dir="data", backup_dir="backups", backup_interval=100, backup_keep=3)
    backups = [(str(second), second) for second in (300, 230, 220, 210, 200, 100, 0)]

    assert expired_backups(backups, BackupFile("300", 300 * 10**9, 1, 1, 1), config) == ["210", "0"]
