"""One program closes, or one service stops, while others use the directory."""

from __future__ import annotations

import sys

import pytest
import redis

from huton._runtime.shared.deployments import RESTART_GRACE_S
from huton.cli.agent_process import free_addresses
from tests.guarantees.restore_on_start.services import RESTORE, running_host
from tests.support.waiting import DEADLINE_S, sleep_at_least

pytestmark = [pytest.mark.slow, pytest.mark.real_time, pytest.mark.skipif(sys.platform != "linux", reason="uses /proc")]


@pytest.fixture
def host(tmp_path):
    with running_host(tmp_path) as host:
        yield host


@pytest.mark.parametrize("settings", [{}, RESTORE], ids=["plain", "restore"])
def test_service_stops_while_another_keeps_its_lock(host, settings):
    host.start("web", **settings)
    worker = host.start("worker", **settings)
    worker.call("(held := (block := node.lock('l', ttl=600)).__enter__())")
    host.terminate("web")
    count = 0
    while host.processes("web"):
        assert worker.call("bucket.increment('n', holding=held)") == str(count := count + 1)
        assert count < 20 * DEADLINE_S, host.node_log()
        sleep_at_least(0.05)

    assert host.start("web", **settings).write() == str(count + 1)
    assert host.node_log().count("handing over") == 1


def test_program_without_settings_continues_those_of_the_node(host):
    (address,) = free_addresses(1)
    host.start("web", resp=str(address), max_value_bytes=3000, **RESTORE)
    worker = host.start("worker")
    with redis.Redis(address.host, address.port) as client:
        assert client.incr("visits") == 1
        host.terminate("web")
        host.wait_for_stop("web")

        assert client.incr("visits") == 2
    assert "changed settings: none" in host.node_log()
    assert (worker.write(), worker.close(), host.restore()) == ("1", None, 1)


def test_draining_program_of_a_stopping_container_loses_no_write(host):
    web = host.start("container", drains=True, **RESTORE)
    host.terminate("container")
    sleep_at_least(RESTART_GRACE_S)

    assert (web.write(), host.restore()) == ("1", 1)
