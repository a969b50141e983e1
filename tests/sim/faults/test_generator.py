"""The schedule generator produces valid and varied schedules that follow their profile."""

from __future__ import annotations

from functools import cache

import attrs
import pytest

from huton.sim.fault_kinds import FAULTS, NON_SWARM_FAULTS, TIER_BY_FAULT
from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND, TIERS, Options
from huton.sim.profile import PROFILE_NAMES, load_profile
from huton.sim.schedule import Schedule

SEEDS = range(200)


@cache
def schedules(profile: str, nodes: int | None = None, tier: str = "core") -> list[Schedule]:
    return [draw_schedule(seed, profile=profile, tier=tier, nodes=nodes, duration_ns=20 * SECOND) for seed in SEEDS]


@pytest.mark.slow
@pytest.mark.parametrize("profile", PROFILE_NAMES)
def test_profile_has_a_description_and_generates_schedules(profile: str) -> None:
    """The description is a sentence, and generating schedules raises no error."""
    assert load_profile(profile).about.endswith(".")
    for seed in range(40):
        assert draw_schedule(seed, profile=profile, duration_ns=20 * SECOND).profile == profile


@pytest.mark.slow
def test_members_that_need_a_relay_never_need_a_snapshot() -> None:
    """Snapshots are not relayed, so such a run would fail although the cluster behaves as documented."""
    relayed = [each for name in ("disk", "tiny-queues") for each in schedules(name, tier="wire") if each.options.apart]

    assert relayed
    assert not any(fault.do == "fill_disk" for schedule in relayed for fault in schedule.faults)
    assert min(schedule.options.log_bytes_kept for schedule in relayed) > 2_000


def test_calm_runs_have_no_faults() -> None:
    """Calm runs have no faults, but their clusters and workloads vary."""
    calm = schedules("calm")

    assert {schedule.faults for schedule in calm} == {()}
    assert len({schedule.options for schedule in calm}) > 100


@pytest.mark.slow
@pytest.mark.parametrize("tier", TIERS)
@pytest.mark.parametrize("profile", ["swarm", "everything"])
def test_a_swarm_has_all_kinds_of_faults(profile: str, tier: str) -> None:
    """Every kind of fault occurs in some run. Only the swarm profile has runs with at most two kinds."""
    kinds = [{fault.do for fault in schedule.faults} for schedule in schedules(profile, tier=tier)]

    # Only runs with operators change their membership.
    assert set().union(*kinds, ["reconfigure"]) == {
        fault for fault in FAULTS if TIER_BY_FAULT.get(fault, tier) == tier and fault not in NON_SWARM_FAULTS
    }
    assert (min(len(each) for each in kinds) <= 2) == (profile == "swarm")


@pytest.mark.slow
def test_every_option_is_drawn() -> None:
    """An option that always has its default value would be untested."""
    drawn = [schedule.options for profile in ("swarm", "members", "long-commands") for schedule in schedules(profile)]
    drawn += [
        draw_schedule(seed, profile=name).options for name in ("brief", "deployments", "versions") for seed in range(20)
    ]
    told = (
        "tier",
        "apart",
        "redis",
        "redis_guarantees",
        "programs",
        "failover",
        "duration_ns",
        "grace_ns",
        "heal_at_ns",
        "beyond_model",
        "survey_every",
        "request_timeout_ns",
    )

    for field in attrs.fields(Options):
        if field.name not in (*told, "request_timeout_ns"):
            assert len({getattr(options, field.name) for options in drawn}) > 1, field.name


@pytest.mark.slow
def test_core_is_a_majority_but_not_all_members() -> None:
    """About half of the runs have a core, and every member outside it has a permanent fault."""
    runs = [schedule for schedule in schedules("swarm", nodes=5) if schedule.options.core]

    assert len(SEEDS) // 3 < len(runs) < 2 * len(SEEDS) // 3
    for schedule in runs:
        assert 3 <= len(schedule.options.core) <= 4
        left = {fault.id for fault in schedule.faults if fault.id.startswith("z.")}
        assert left == {f"z.n{number}" for number in range(1, 6) if f"n{number}" not in schedule.options.core}


def test_one_seed_is_one_schedule() -> None:
    """The same seed gives the same schedule, and another seed or profile gives a different one."""
    assert draw_schedule(5) == draw_schedule(5)
    assert len({draw_schedule(seed, profile=profile) for seed in (5, 6) for profile in ("swarm", "disk")}) == 4


def test_unknown_profile_is_rejected() -> None:
    """The error lists the available profiles."""
    with pytest.raises(ValueError, match=r"unknown profile 'stormy': .*swarm"):
        draw_schedule(5, profile="stormy")
