"""Estimate when a failure became inevitable, by rerunning the schedule and changing the seed at various times."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from huton.sim.explain.format_steps import format_changes
from huton.sim.explain.recording import RecordedStep, Recording
from huton.sim.mutation.score import cpu_seconds
from huton.sim.runner import RunReport, run_world
from huton.sim.schedule import Schedule
from huton.sim.world import World

BUDGET_S: Final = 30
"""CPU time, in seconds, that ``estimate_failure_probability`` may spend on rerunning a schedule."""

BRANCH_POINTS_MAX: Final = 20
"""Maximum number of branch points (times at which a rerun changes the seed), not counting the start of the run."""
SEEDS_PER_BRANCH_POINT: Final = 20
"""Number of seeds to try at each branch point, a time from which a rerun continues with a different seed."""


def estimate_failure_probability(
    schedule: Schedule, recording: Recording, report: RunReport, *, budget_s: float = BUDGET_S
) -> list[tuple[int, int, int]]:
    """Rerun *schedule* many times, changing the seed partway through, and count how many reruns still fail.

    Each rerun repeats the original run up to a chosen time, called a branch point. From then on, it uses another random
    seed and has no faults: active faults end, and scheduled faults are cancelled.

    Returns:
        For each branch point: its time, the number of runs, and the number that failed the same check as *report*.
    """
    branch_times = [step.at + 1 for step in _sample_evenly([step for step in recording.steps if format_changes(step)])]
    branch_times = [0, *dict.fromkeys(branch_times)][: BRANCH_POINTS_MAX + 1]
    runs, failed = dict.fromkeys(branch_times, 0), dict.fromkeys(branch_times, 0)
    started_s = cpu_seconds()
    for number in range(1, SEEDS_PER_BRANCH_POINT + 1):
        for branch_at in branch_times:
            if cpu_seconds() - started_s >= budget_s:
                break
            runs[branch_at] += 1
            failed[branch_at] += _run_branch(schedule, branch_at, number) == report.check
    return [(branch_at, runs[branch_at], failed[branch_at]) for branch_at in branch_times if runs[branch_at]]


def _sample_evenly(steps: Sequence[RecordedStep]) -> list[RecordedStep]:
    """Return evenly spaced samples of *steps*, always including the last step."""
    count = min(BRANCH_POINTS_MAX, len(steps))
    return [steps[(number + 1) * len(steps) // count - 1] for number in range(count)]


def _run_branch(schedule: Schedule, branch_at: int, number: int) -> str | None:
    """Rerun *schedule*, but end all faults and switch to another seed at time *branch_at*.

    Return the name of the check that failed, if any.
    """
    world = World(schedule)

    def change() -> None:
        world.rng.reseed(schedule.seed + number)
        world.heal()

    world.call_at(branch_at, change)
    return run_world(world).check
