"""The autopilot workload."""

from __future__ import annotations

import attrs
import pytest

from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND
from huton.sim.workloads import fleet
from huton.sim.workloads.fleet import Fleet
from huton.sim.world import World


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 11))])
def test_all_members_are_replaced_ten_times_under_partitions(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The fleet also grows from 3 to 9 members and shrinks again, and restarts as a whole."""
    monkeypatch.setattr(fleet, "OPERATIONS", ("scale", "restart", "ban"))
    schedule = draw_schedule(seed, profile="deployments", duration_ns=120 * SECOND)
    options = attrs.evolve(schedule.options, expect=3, deployments=10, heal_at_ns=117 * SECOND, grace_ns=2 * SECOND)
    world = World(attrs.evolve(schedule, options=options))

    world.run()

    assert sorted(world.workloads_of(Fleet)[0].finished) == ["ban", *["deploy"] * 10, "restart", "scale"]
    assert world.event_counts["partition"] + world.event_counts["one_way"] > 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("operation", "expect"),
    [
        ("resize", 5),
        *[(name, 3) for name in ("resize", "reuse", "fill", "cramp", "overflow", "enlarge", "move", "unsettle")],
    ],
)
def test_operation_finishes_under_partitions(operation: str, expect: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fleet, "OPERATIONS", (operation,))
    schedule = draw_schedule(1, profile="deployments", duration_ns=30 * SECOND)
    options = attrs.evolve(schedule.options, expect=expect, heal_at_ns=29 * SECOND, grace_ns=SECOND // 2)
    world = World(attrs.evolve(schedule, options=options))

    world.run()

    assert sorted(world.workloads_of(Fleet)[0].finished) == sorted(["deploy", operation])
