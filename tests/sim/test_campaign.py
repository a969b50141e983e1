"""Campaigns: totals, parallel execution, independence of runs, and the journal."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import attrs
import pytest

from huton.sim.campaign import (
    COVERAGE_TIME_MIN_NS,
    SEEDS_PER_CHUNK,
    CampaignConfig,
    CampaignJournal,
    CampaignJournalError,
    CampaignStats,
    run_seeds,
)
from huton.sim.events import EVENTS, SITUATIONS
from huton.sim.fault_kinds import FAULTS, NON_SWARM_FAULTS, TIER_BY_FAULT
from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND, TIERS
from huton.sim.runner import RunReport, simulate
from tests.support.waiting import wait_until

SHORT = 2 * SECOND

PASSING_REPORT = RunReport(
    seed=1,
    failure=None,
    check=None,
    evidence="",
    at=SHORT,
    digest="0" * 32,
    events=1000,
    simulated_ns=3600 * SECOND,
    operations=50,
    unknown=2,
    happened=dict.fromkeys((*EVENTS, *FAULTS), 1),
    mixtures="0",
)


@pytest.mark.slow
def test_job_count_does_not_change_the_reports() -> None:
    """Two worker processes give the same reports as one job, in seed order."""
    seeds = range(5, 5 + SEEDS_PER_CHUNK + 3)
    alone = list(run_seeds(seeds, CampaignConfig(nodes=3, duration_ns=SECOND), jobs=1))
    shared = list(run_seeds(seeds, CampaignConfig(nodes=3, duration_ns=SECOND), jobs=2))

    assert [report.seed for report in alone] == list(seeds)
    assert shared == alone
    assert len({report.digest for report in alone}) == len(alone)


@pytest.mark.slow
def test_a_run_does_not_depend_on_those_before_it() -> None:
    """The reports are the same in reverse order or alone. Otherwise a failure could not be reproduced."""
    forwards = list(run_seeds(range(20, 26), CampaignConfig(duration_ns=SECOND), jobs=1))
    backwards = list(run_seeds(range(25, 19, -1), CampaignConfig(duration_ns=SECOND), jobs=1))

    assert forwards == backwards[::-1]
    assert forwards[3] == simulate(CampaignConfig(duration_ns=SECOND).schedule(23))


@pytest.mark.slow
def test_config_reaches_every_run() -> None:
    """The profiles, node count and duration also apply in worker processes."""
    runs = CampaignConfig(profiles=("disk", "clocks"), nodes=5, duration_ns=SECOND, beyond_model=True)
    schedules = [
        draw_schedule(seed, profile=profile, nodes=5, duration_ns=SECOND, beyond_model=True)
        for seed, profile in ((1, "clocks"), (2, "disk"))
    ]

    assert list(run_seeds([1, 2], runs, jobs=2)) == [simulate(schedule) for schedule in schedules]


def test_reports_are_yielded_lazily() -> None:
    """A caller that stops at the first failure does not have to run the remaining seeds."""
    reports = run_seeds(range(1_000_000_000), CampaignConfig(duration_ns=SECOND), jobs=1)

    assert next(reports).seed == 0
    assert next(reports).seed == 1


def test_stats_sum_the_reports() -> None:
    """The stats hold the totals, and the failures in order of arrival."""
    stats = CampaignStats()
    failures = [attrs.evolve(PASSING_REPORT, seed=seed, failure="safety", check="witness") for seed in (9, 4)]
    for report in (PASSING_REPORT, failures[0], PASSING_REPORT, failures[1]):
        stats.add(report)

    assert (stats.runs, stats.events, stats.operations, stats.unknown_outcomes) == (4, 4000, 200, 8)
    assert stats.simulated_ns == 4 * 3600 * SECOND
    assert stats.event_counts == dict.fromkeys((*EVENTS, *FAULTS), 4)
    assert stats.failures == failures
    assert stats.summary() == "4 runs  4.0 simulated hours  4,000 events  200 operations (8 unknown)  2 failed"


def test_missing_events_are_reported_only_after_enough_simulated_time() -> None:
    """A long campaign must cover every expected event, but a short one need not."""
    stats = CampaignStats()
    assert stats.missing_events() == []
    few = {**PASSING_REPORT.happened, "checkpoint_done": 0, "truncated": 0}
    stats.add(attrs.evolve(PASSING_REPORT, simulated_ns=COVERAGE_TIME_MIN_NS - 1, happened=few))

    assert stats.missing_events() == []
    stats.add(attrs.evolve(PASSING_REPORT, happened={**PASSING_REPORT.happened, "checkpoint_done": 0}))
    assert stats.missing_events() == ["checkpoint_done"]
    stats.add(PASSING_REPORT)
    assert stats.missing_events() == []


def test_long_campaign_of_the_default_mix_needs_every_rare_situation() -> None:
    stats = CampaignStats(expected_events=CampaignConfig(mix=True).expected_events)
    happened = PASSING_REPORT.happened | dict.fromkeys(SITUATIONS, 0)

    stats.add(attrs.evolve(PASSING_REPORT, simulated_ns=COVERAGE_TIME_MIN_NS, happened=happened))

    assert stats.missing_events() == list(SITUATIONS)


def test_expected_events_depend_on_the_profiles() -> None:
    """A campaign expects its profiles' faults and triggers, or every event if the profiles have all faults."""
    partitions = CampaignConfig(profiles=("partitions",)).expected_events
    both = CampaignConfig(profiles=("partitions", "big-snapshots")).expected_events

    assert partitions == ("isolate", "partition", "one_way", "ring")
    assert {*partitions, "crash", "snapshot_arrived"} < {*both}
    assert "fill_disk" not in both and "storage_full" not in both
    for tier in TIERS:
        of_tier = [
            fault for fault in FAULTS if TIER_BY_FAULT.get(fault, tier) == tier and fault not in NON_SWARM_FAULTS
        ]
        events = [event for event in EVENTS if event not in SITUATIONS and (event, tier) != ("message_refused", "wire")]
        assert CampaignConfig(profiles=("swarm", "members"), tier=tier).expected_events == (*events, *of_tier)


# ------------------------------------------------------------------ resuming a campaign


@pytest.mark.slow
def test_journal_restores_complete_reports(tmp_path: Path) -> None:
    """Complete lines are read back unchanged, and a truncated last line is dropped."""
    path, runs = tmp_path / "journal", CampaignConfig(duration_ns=SECOND)
    reports = [simulate(runs.schedule(seed)) for seed in (1, 2, 3)]
    journal = CampaignJournal(path, runs)
    assert journal.reports == []
    for report in reports:
        journal.add(report)
    path.write_text(path.read_text()[:-20])

    again = CampaignJournal(path, runs)

    assert again.reports == reports[:2]
    again.add(reports[2])
    assert CampaignJournal(path, runs).reports == reports


def test_a_journal_of_other_runs_is_refused(tmp_path: Path) -> None:
    """Resuming from such a journal would mix the results of different campaigns."""
    CampaignJournal(tmp_path / "journal", CampaignConfig(duration_ns=SECOND))

    with pytest.raises(CampaignJournalError, match="with other settings"):
        CampaignJournal(tmp_path / "journal", CampaignConfig(duration_ns=SHORT, nodes=5))


@pytest.mark.slow
@pytest.mark.real_time
@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="needs /proc")
def test_no_worker_outlives_a_campaign_that_is_killed(tmp_path: Path) -> None:
    """Orphaned workers would use the CPU for minutes, and hold their memory forever."""
    # These runs are too long to finish during the test.
    command = [sys.executable, "-m", "huton.sim", "campaign", "--seeds", "500", "--jobs", "2", "--time", "180m"]

    def workers(pid: int) -> list[str]:
        return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()

    def runs(pid: str) -> bool:
        """Return whether the process exists and is not a zombie."""
        status = Path(f"/proc/{pid}/status")
        return status.exists() and "State:\tZ" not in status.read_text()

    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as campaign:
        # Two workers, plus the resource tracker of multiprocessing.
        wait_until(lambda: len(workers(campaign.pid)) >= 3)
        left = workers(campaign.pid)
        campaign.kill()

    wait_until(lambda: not any(map(runs, left)), ignoring=OSError)
