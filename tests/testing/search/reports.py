"""Record a failing simulated test, and build its report."""

from __future__ import annotations

from typing import Any

from huton.sim.explain import Recording
from huton.testing import SyncCluster, TestFailed
from huton.testing.search.failure_report import format_timeline
from huton.testing.search.seed_search import FailedRun, SeedSearch
from huton.testing.search.timeline import build_timeline


def record(program: Any, *, loop: Any = None, cut_off: bool = False) -> FailedRun:
    """Run *program* on n2 in a test that fails afterwards, and return the recorded run."""

    def test(cluster: SyncCluster) -> None:
        programs = cluster.start(program, on="n2", loop=loop)
        if cut_off:
            cluster.sleep(1)
            cluster.partition("n2", seconds=7)
        programs.wait()
        raise TestFailed("as planned")

    return record_failure(SeedSearch(test, (), 0, 3, "trio", 600), "as planned")


def record_failure(search: SeedSearch, message: str = "") -> FailedRun:
    failure = search.find_first_failure(range(1, 101))
    assert failure is not None
    assert message in str(failure.error), failure.error
    recorded = search.rerun(failure, Recording())
    assert recorded is not None
    return recorded


def report_of(failure: FailedRun) -> str:
    return "\n".join(format_timeline(build_timeline(failure.event_log, failure.world.now)))
