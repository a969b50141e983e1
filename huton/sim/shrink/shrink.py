"""The shrinker's main loop: the order of the shrink steps, and their time budgets."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs

from huton.sim.mutation.score import cpu_seconds
from huton.sim.runner import RunReport
from huton.sim.schedule import Schedule
from huton.sim.shrink import minimize_events, simplify_options
from huton.sim.shrink.oracle import Oracle
from huton.sim.shrink.search import random_search
from huton.sim.shrink.synthesize import synthesize_runs

BUDGET_S: Final = 30
"""Default time budget in CPU seconds, after which the best schedule so far is returned."""

ROUNDS_MAX: Final = 5
"""Maximum number of passes over the shrink steps. The shrinker stops earlier if a pass makes no progress."""

STEP_BUDGET_FRACTION: Final = 0.025
"""Fraction of the time budget that one call of a shrink step may use.

A slow step is cut short, because a later step may shorten the runs and so make every step faster.
"""
SEARCH_BUDGET_FRACTION: Final = 0.15
"""Fraction of the time budget for one call of a random search step."""

EXTENSION_BUDGET_FRACTION: Final = 0.06
"""Extra time that a shrink step gets whenever it shrinks the run substantially, as a fraction of the time budget."""

SMALL_DEADLINE_FRACTION: Final = 0.7
"""Fraction of the time budget after which the shrinker starts its final phase, if the run is already small.

The final phase removes messages and rounds times.
"""
LARGE_DEADLINE_FRACTION: Final = 0.9
"""Fraction of the time budget after which the shrinker starts its final phase, even if the run is still large.

The final phase removes messages and rounds times.
"""

HARD_DEADLINE_FRACTION: Final = 0.97
"""The hard deadline, as a fraction of the time budget. A simulated run that is then in progress is aborted."""

ShrinkStep = Callable[[Oracle], object]

FIRST_STEPS: Final[tuple[ShrinkStep, ...]] = (
    simplify_options.check_more_often,
    simplify_options.minimize_change_history,
    simplify_options.extend_grace,
    simplify_options.shorten_run,
    simplify_options.drop_optional_clients,
    simplify_options.try_minimal_runs,
    simplify_options.reduce_workload,
    simplify_options.find_earlier_seed,
)
"""The shrink steps that run once, at the start.

They run before the shrinker replaces the clients' random workload with a fixed list of operations.
"""

STEPS: Final[tuple[ShrinkStep, ...]] = (
    # Client operations take most of the run time, so remove them first.
    minimize_events.keep_one_topic,
    minimize_events.script_calls,
    minimize_events.minimize_calls,
    synthesize_runs,
    random_search,
    simplify_options.minimize_options,
    simplify_options.minimize_limits,
    minimize_events.minimize_faults,
    minimize_events.pin_fault_times,
    minimize_events.merge_writes_into_burst,
    synthesize_runs,
    random_search,
    simplify_options.minimize_members,
    simplify_options.minimize_counts,
    simplify_options.check_more_often,
    simplify_options.shorten_run,
    simplify_options.shift_earlier,
    minimize_events.simplify_faults,
)


class NoFailureError(ValueError):
    """The schedule passes, so there is no failure to shrink."""


@attrs.frozen(kw_only=True)
class ShrinkResult:
    """The result of ``shrink``.

    Attributes:
        schedule: the shrunk schedule. Its ``found`` field names the failed check.
        report: the report of running that schedule.
        operations, messages: the counts in the original run, up to its failure.
        runs: the number of simulated runs.
        cpu_s: the time spent, in CPU seconds.
        is_complete: True if nothing more could be removed; False if the time ran out.
    """

    schedule: Schedule
    report: RunReport
    operations: int
    messages: int
    runs: int
    cpu_s: float
    is_complete: bool


def shrink(schedule: Schedule, *, budget_s: float = BUDGET_S, clock: Callable[[], float] = cpu_seconds) -> ShrinkResult:
    """Return the smallest schedule found within the time budget that fails in the same way as *schedule*.

    Args:
        budget_s: the time budget in seconds, measured with *clock*. The first run always completes.

    Raises:
        NoFailureError: *schedule* does not fail.
    """
    started_s = clock()
    oracle = Oracle(schedule, clock, started_s + HARD_DEADLINE_FRACTION * budget_s)
    if not oracle.fails:
        raise NoFailureError("this run passes, so there is nothing to shrink")
    first = oracle.best
    is_complete = _reduce(oracle, clock, started_s, budget_s)
    oracle.deadline = started_s + HARD_DEADLINE_FRACTION * budget_s
    minimize_events.minimize_messages(oracle)
    for _ in range(ROUNDS_MAX):
        before = oracle.best
        # With fixed deliveries, one message no longer depends on the timing of others, so more can be removed.
        minimize_events.pin_fault_times(oracle)
        minimize_events.minimize_calls(oracle)
        minimize_events.minimize_faults(oracle)
        if oracle.best is before:
            break
        minimize_events.minimize_messages(oracle)
    simplify_options.check_more_often(oracle)
    minimize_events.round_times(oracle)
    simplify_options.end_at_failure(oracle)
    best = oracle.best
    return ShrinkResult(
        schedule=attrs.evolve(best.schedule, found=best.report.check or "", profile=""),
        report=best.report,
        operations=len(first.calls),
        messages=first.messages,
        runs=oracle.runs,
        cpu_s=clock() - started_s,
        is_complete=is_complete and not oracle.out_of_time(),
    )


def _reduce(oracle: Oracle, clock: Callable[[], float], started_s: float, budget_s: float) -> bool:
    """Run the shrink steps repeatedly, and return whether they finished within the time budget."""

    def run_step(step: ShrinkStep) -> bool:
        now, end = (
            clock(),
            started_s + budget_s * (SMALL_DEADLINE_FRACTION if oracle.best.is_small else LARGE_DEADLINE_FRACTION),
        )
        share = SEARCH_BUDGET_FRACTION if step in (random_search, synthesize_runs) else STEP_BUDGET_FRACTION
        oracle.deadline, oracle.extension_limit, oracle.extension_s = (
            min(end, now + budget_s * share),
            end,
            budget_s * EXTENSION_BUDGET_FRACTION,
        )
        if now < end:
            step(oracle)
        return now < end

    if not all(map(run_step, FIRST_STEPS)):
        return False
    for number in range(ROUNDS_MAX):
        before = oracle.best
        oracle.seeds = 1 if number else 2
        if not all(map(run_step, STEPS)):
            return False
        if oracle.best is before and before.is_small:
            break
    return True
