"""Three real agents with real disks and Redis and HTTP clients survive kill -9."""

from __future__ import annotations

import statistics
import sys
import time
from pathlib import Path

import pytest

from huton.cli.demo.tour import find_leader
from huton.errors import HutonError
from tests.support.agents import make_agents, stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.soak.report import Report
from tests.system.soak.soak import Options, under_load

pytestmark = pytest.mark.real_time


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")
@pytest.mark.parametrize("kills", [3, pytest.param(10, marks=pytest.mark.long)])
def test_cluster_under_load_survives_repeated_sigkill(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], kills: int
) -> None:
    """Kill the leader repeatedly, then all three members at once.

    Every acknowledged write must survive, and the history must be linearizable. The test prints the failover times.
    """
    report = Report()
    gaps: list[float] = []
    with under_load(Options(seconds=60, seed=2, rate=150, clients=6, pause_s=DEADLINE_S), tmp_path, report) as cluster:
        for _ in range(kills):
            victim = wait_until(cluster.leader, "a leader")
            with cluster.mark_unavailable(victim):
                cluster.kill(victim)
                killed = time.monotonic()
                cluster.retry_admin_request("a write", lambda one: one.client.set("gaps", b"key", b"value"))
                gaps.append(time.monotonic() - killed)
                cluster.start(victim)
            victim.wait_ready(DEADLINE_S)

    assert report.findings == {}
    with capsys.disabled():
        shown = ", ".join(f"{gap:.2f}" for gap in gaps)
        print(
            f"\n{kills} leaders killed: median gap {statistics.median(gaps):.2f} s, longest {max(gaps):.2f} s ({shown})"
        )


@pytest.mark.slow
@pytest.mark.timing
def test_writes_resume_within_ten_seconds_after_the_leader_is_killed(tmp_path: Path) -> None:
    agents = make_agents("abc", tmp_path, request_timeout=10)
    with stop_on_exit(agents):
        for agent in agents:
            agent.start()
        for agent in agents:
            agent.wait_ready()
        leader = find_leader(agents)
        survivor = next(agent for agent in agents if agent is not leader)

        leader.kill()
        killed = time.monotonic()
        wait_until(lambda: survivor.client.set("gaps", b"key", b"value"), "a write", ignoring=HutonError)

        assert time.monotonic() - killed < 10
