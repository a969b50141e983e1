"""Programs and nodes of this code and of huton 0.7 stop beside each other."""

from __future__ import annotations

import sys

import pytest

from tests.guarantees.restore_on_start.services import RESTORE, check_close_in_outage, check_drain, running_host
from tests.support.releases import released_python

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.skipif(sys.platform != "linux", reason="uses /proc")]

NEW = (sys.executable,)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return released_python("4fcf740c", tmp_path_factory.mktemp("release"))


@pytest.fixture
def host(tmp_path):
    with running_host(tmp_path) as host:
        yield host


def test_old_script_that_closes_in_an_outage_fails_no_write(host, old):
    assert all(map(str.isdigit, check_close_in_outage(host, NEW, old)))


def test_old_node_backs_up_for_a_new_script_or_says_so(host, old):
    check_close_in_outage(host, old, NEW)


def test_new_node_protects_an_old_draining_program(host, old):
    check_drain(host, NEW, old)


def test_old_node_protects_a_new_draining_program(host, old):
    check_drain(host, old, NEW)


@pytest.mark.parametrize("first", ["old", "new"])
def test_service_stops_beside_one_of_the_other_release(host, old, first):
    pythons = (old, NEW) if first == "old" else (NEW, old)
    host.start("web", pythons[0], **RESTORE)
    worker = host.start("worker", pythons[1], **RESTORE)
    assert worker.write() == "1"
    host.terminate("web")
    host.wait_for_stop("web")

    assert (worker.write(), worker.close(), host.restore()) == ("2", None, 2)
