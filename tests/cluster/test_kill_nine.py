"""Three real agents with real disks and Redis and HTTP clients survive kill -9."""

from __future__ import annotations

import statistics
import sys
import time
from pathlib import Path
from typing import Final

import pytest

from huton.cli.demo.tour import find_leader
from tests.soak.report import Report
from tests.soak.soak import Options, under_load
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.real_time

KILLS: Final = 10


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")
def test_cluster_under_load_survives_repeated_sigkill(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Kill the leader 10 times, then all three members at once.

    Every acknowledged write must survive, and the history must be linearizable. The test prints the failover times.
    """
    report = Report()
    gaps: list[float] = []
    with under_load(Options(seconds=60, seed=2, rate=150, clients=6, pause_s=DEADLINE_S), tmp_path, report) as cluster:
        for _ in range(KILLS):
            victim = find_leader(list(cluster.members.values()))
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
            f"\n{KILLS} leaders killed: median gap {statistics.median(gaps):.2f} s, longest {max(gaps):.2f} s ({shown})"
        )
    assert statistics.median(gaps) < 10
