"""A program with restore on start opens a directory whose node a worker without backup settings is running."""

import pytest

import huton
from tests.support.waiting import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture
def backups(tmp_path):
    (folder := tmp_path / "backups").mkdir()
    return folder


def order(disk, backups, **settings):
    settings |= {"restore": backups, "backup_dir": backups, "request_timeout": DEADLINE_S}
    with huton.sync.open(backups.parent / disk, **settings) as node:
        return node.bucket("shop").increment("orders")


def order_beside_worker(disk, backups):
    with huton.sync.open(backups.parent / disk, request_timeout=DEADLINE_S) as worker:
        worker.bucket("schedules").set("tidy", b"")
        return order(disk, backups)


@pytest.mark.parametrize("disk", ["new", pytest.param("first", marks=pytest.mark.long)])
def test_a_new_or_outdated_directory_is_refused(backups, disk):
    order("first", backups, shared=False)
    order("second", backups, shared=False)
    with pytest.raises(huton.ConfigError, match=r"is not restored|is outdated"):
        order_beside_worker(disk, backups)


@pytest.mark.long
def test_a_first_deployment_opens(backups):
    assert order_beside_worker("first", backups) == 1


@pytest.mark.long
def test_a_restored_directory_opens(backups):
    order("first", backups, shared=False)
    order("second", backups, shared=False)
    assert order_beside_worker("second", backups) == 3
    assert order("third", backups, shared=False) == 4


@pytest.mark.long
def test_a_node_that_cannot_adopt_restore_on_start_is_refused(backups):
    order("first", backups, shared=False)
    backups.rename(backups.with_name("unmounted"))
    with pytest.raises(huton.ConfigError, match=r"would not be stored.*cannot adopt them"):
        order_beside_worker("first", backups)
