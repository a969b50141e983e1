"""A short soak test passes on huton, and detects processes that exit incorrectly."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.support.agents import stop_on_exit
from tests.support.waiting import DEADLINE_S, wait_until
from tests.system.soak.cluster import Cluster, Member
from tests.system.soak.report import Report
from tests.system.soak.soak import Options, soak
from tests.system.soak.watchdog import StallDetector, Watchdog

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc, and all of 127.0.0.0/8"),
    pytest.mark.real_time,
]


@pytest.mark.long
def test_a_short_soak_has_no_findings(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Run three agents with clients and faults. No stall reaches the pause limit."""
    report = Report()

    soak(Options(seconds=8, seed=1, rate=100, clients=6, pause_s=DEADLINE_S), tmp_path, report)

    assert report.findings == {}
    output = capsys.readouterr().out
    assert "kill -9 all, start them again" in output
    assert "wrong      nothing" in output


# ------------------------------------------------------------------ exits


def member_that_is(program: str, cluster: Cluster) -> Member:
    """Return a member of *cluster* that runs *program* instead of an agent."""
    member = next(iter(cluster.members.values()))
    member.command = (sys.executable, "-c", f"import signal, sys; {program}")
    return member


def test_an_unexpected_exit_is_reported(tmp_path: Path) -> None:
    """Each exit is reported once, with its code and the end of the log."""
    report = Report()
    cluster = Cluster(tmp_path, report)
    watch = Watchdog(cluster, [], report, StallDetector(report, 5))
    watch.start()

    member = member_that_is("sys.exit('no more')", cluster)
    cluster.start(member)

    wait_until(lambda: bool(report.findings))
    watch.stop.set()
    watch.join()
    member.wait()
    cluster.links.close()
    [ended] = report.findings["end"]
    assert ended.startswith("n1 exited unexpectedly with code 1")
    assert "no more" in ended


def test_a_nonzero_exit_after_sigterm_is_reported(tmp_path: Path) -> None:
    """A clean shutdown must exit with code 0."""
    report = Report()
    cluster = Cluster(tmp_path, report)
    member = member_that_is("signal.signal(signal.SIGTERM, lambda *_: sys.exit(3)); signal.pause()", cluster)
    with stop_on_exit([member]):
        member.start()
        cluster.stop(member)

    assert list(report.findings) == ["exit"]
