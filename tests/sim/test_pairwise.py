"""Pairwise coverage of single runs and of campaigns."""

from __future__ import annotations

import pytest

from huton.sim.campaign import DEFAULT_PROFILES
from huton.sim.fault_kinds import FAULTS
from huton.sim.faults.generator import draw_schedule
from huton.sim.options import MS, SECOND, Options
from huton.sim.pairwise import FEATURES, RARE_EVENTS, CampaignCoverage, PairwiseCoverage

CALM = Options(nodes=3, election_timeout_ns=300 * MS)
FIVE = Options(nodes=5, election_timeout_ns=300 * MS, chunk_ns=50 * MS)


def merge_coverage(*runs: PairwiseCoverage) -> CampaignCoverage:
    """Merge the coverage of *runs*."""
    all_of_them = CampaignCoverage()
    for run in runs:
        all_of_them.add(str(run))
    return all_of_them


def test_events_overlap_within_an_election_timeout() -> None:
    """Events that are more than an election timeout apart do not count as a pair."""
    run = PairwiseCoverage(CALM)
    run.record(1 * SECOND, "became_leader")
    run.record(1 * SECOND + 300 * MS, "snapshot_arrived")
    run.record(1 * SECOND + 301 * MS, "crashed")

    assert merge_coverage(run).missing_pairs() == [("became_leader", "crashed")]


def test_fault_overlaps_events_during_its_duration() -> None:
    """A disk that is slow for 2 s is paired with an election in that time."""
    run = PairwiseCoverage(CALM)
    run.record(1 * SECOND, "slow_disk", 2 * SECOND)
    run.record(3 * SECOND, "campaigned")
    run.record(4 * SECOND, "truncated")

    assert merge_coverage(run).missing_pairs() == [("campaigned", "truncated"), ("truncated", "slow_disk")]


def test_features_overlap_with_everything() -> None:
    """A feature is active for the whole run."""
    run = PairwiseCoverage(FIVE)
    run.record(1 * SECOND, "crashed")

    assert [name for name, has in FEATURES.items() if has(FIVE)] == ["five members", "slow transfers"]
    assert merge_coverage(run).missing_pairs() == []
    assert merge_coverage(run).summary() == "coverage: 3 of 3 pairs, 1 of 1 triples"


def test_campaign_merges_pairs_of_its_runs() -> None:
    """Factors that occurred only in different runs do not count as a pair."""
    five, calm = PairwiseCoverage(FIVE), PairwiseCoverage(CALM)
    five.record(1 * SECOND, "crashed")
    calm.record(1 * SECOND, "truncated")

    both = merge_coverage(five, calm)

    assert both.missing_pairs() == [
        ("five members", "truncated"),
        ("slow transfers", "truncated"),
        ("truncated", "crashed"),
    ]
    assert both.summary() == (
        "coverage: 3 of 6 pairs, 1 of 2 triples; missing: five members and truncated, slow transfers and truncated, "
        "truncated and crashed"
    )


@pytest.mark.long
def test_mixtures_profile_pairs_every_fault_with_every_event() -> None:
    """Even in rotation with other profiles, this takes no more runs than there are combinations."""
    place = DEFAULT_PROFILES.index("mixtures")
    mixtures = len(FAULTS) * len(RARE_EVENTS)
    for seeds in (range(mixtures // 4), range(place, mixtures * len(DEFAULT_PROFILES), len(DEFAULT_PROFILES))):
        schedules = [draw_schedule(seed, profile="mixtures", duration_ns=10 * SECOND) for seed in seeds]
        strikes = {
            (fault.do, fault.when.event)
            for schedule in schedules
            for fault in schedule.faults
            if fault.id.startswith("a") and fault.when is not None
        }
        kinds = {do for do, _ in strikes}

        assert {"crash", "rot", "cut_transfers", "partition", "clock_jump"} < kinds
        assert strikes == {(do, event) for do in kinds for event in RARE_EVENTS}
