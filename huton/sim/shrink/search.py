"""A random search for a smaller failing run, for cases where no single operation or fault can be removed.

A timing-dependent failure disappears when any operation is removed, even an irrelevant one, because all later messages
get different random delays. Delta debugging then makes no progress. This search therefore combines removals with other
random changes, such as a new seed. The search keeps each candidate that still fails and is no larger than the best run
so far. Over time, this leads to small runs in which the failure is likely.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs

from huton.sim.fault_kinds import Fault, Trigger
from huton.sim.schedule import Schedule
from huton.sim.shrink import simplify_options
from huton.sim.shrink.minimize_events import scripted_schedule
from huton.sim.shrink.oracle import SMALL_COUNT_MAX, FailingRun, Oracle
from huton.sim.shrink.rng import ShrinkRandom

CANDIDATES_MAX: Final = 400
"""Maximum number of candidates to try before returning to the other shrink steps."""

HIGH_FAULT_RATE: Final = 0.3
"""The probability to which the search raises a network or disk fault, such as message loss."""

FAULT_RATE_OPTIONS: Final = (*[("network", rate) for rate in ("loss", "double", "stale", "straggle")], ("disk", "slow"))


Move = Callable[[Schedule, FailingRun, ShrinkRandom], Schedule]
"""A move of the random search: a function that changes one aspect of a schedule.

Moves are chained, so the schedule that a move receives may already differ from the failing run's schedule.
"""


def random_search(oracle: Oracle) -> None:
    """Try random changes to make the failing run smaller.

    Stop when the run is small enough, when the maximum number of candidates has been tried, or at the deadline.
    """
    rng = ShrinkRandom(oracle.runs)
    for _ in range(CANDIDATES_MAX):
        best = oracle.best
        if best.is_small or oracle.out_of_time():
            return
        candidate = scripted_schedule(best)
        cuts: list[Move] = [_cut_time]
        cuts += [_drop_calls] * 3 if len(best.calls) > SMALL_COUNT_MAX else []
        cuts += [_drop_faults] * (2 if len(candidate.faults) > SMALL_COUNT_MAX else 0)
        # Harsh moves could make even a correct cluster fail a liveness check.
        changes = (*LIVENESS_SAFE_MOVES, *HARSH_MOVES) if best.report.failure == "safety" else LIVENESS_SAFE_MOVES
        moves = [rng.choice(changes) for _ in range(rng.below(3))]
        if not moves or rng.below(3):
            moves.append(rng.choice(cuts))
        for move in moves:
            candidate = move(candidate, best, rng)
        oracle.try_candidate(candidate, no_larger=True)


# ------------------------------------------------------------------ moves that remove


def _drop_calls(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    calls = schedule.calls or ()
    if not calls:
        return schedule
    if rng.below(5):
        # The last operation is often the one that exposes the failure.
        return attrs.evolve(
            schedule, calls=(*rng.drop_some(calls[:-1]), calls[-1]) if rng.below(2) else rng.drop_some(calls)
        )
    client = rng.choice(calls).client
    return attrs.evolve(schedule, calls=tuple([call for call in calls if call.client != client]))


def _drop_faults(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    return attrs.evolve(schedule, faults=rng.drop_some(schedule.faults))


def _cut_time(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    """Remove a random time range, with the operations in that range. Faults in the range move to where it began."""
    heal_at = schedule.options.heal_at_ns
    start, end = sorted([rng.below(min(run.report.at, heal_at)) for _ in range(2)])

    def moved(at: int) -> int:
        return min(at, max(start, at - (end - start)))

    faults = [fault if fault.at is None else attrs.evolve(fault, at=moved(fault.at)) for fault in schedule.faults]
    calls = [attrs.evolve(call, at=moved(call.at)) for call in schedule.calls or () if not start <= call.at < end]
    shorter = attrs.evolve(schedule, faults=tuple(faults), calls=tuple(calls))
    return simplify_options.with_heal_at(shorter, moved(heal_at)) if run.healed else shorter


# ------------------------------------------------------------------ moves that change


def _change_seed(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    return attrs.evolve(schedule, seed=rng.below(100_000))


def _change_call(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    """Change the kind, the target member or the time of one random operation."""
    calls = [*(schedule.calls or ())]
    if calls:
        position = rng.below(len(calls))
        call, other = calls[position], rng.choice(calls)
        calls[position] = rng.choice(
            (
                attrs.evolve(call, number=max([item.number for item in calls]) + 1 + rng.below(20)),
                attrs.evolve(call, node=other.node),
                attrs.evolve(call, at=call.at + rng.below(other.at - call.at)),
            )
        )
    return attrs.evolve(schedule, calls=tuple(sorted(calls, key=lambda call: call.at)))


def _reset_some_options(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    non_default = simplify_options.non_default_options(schedule.options)
    return simplify_options.with_simplest_options(schedule, non_default, rng.drop_some(non_default))


def _drop_members(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    nodes = schedule.options.nodes
    return simplify_options.with_nodes(schedule, 3 if nodes > 3 else 1 + rng.below(nodes))


def _pin_last_faults(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    """Keep only the last few faults. Start each at the time at which it occurred, instead of on a triggering event."""
    injected = [
        fault for fault in run.injected_faults if not run.healed or (fault.at or 0) < schedule.options.heal_at_ns
    ]
    last = injected[-1 - rng.below(max(SMALL_COUNT_MAX, len(schedule.faults))) :]
    faults = [attrs.evolve(fault, id=fault.id.replace("#", "-")) for fault in last]
    unique = {fault.id: fault for fault in faults}
    return simplify_options.drop_dangling_references(attrs.evolve(schedule, faults=tuple(unique.values())))


def _trigger_faults_sooner(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    """For faults that start or end after a number of events, reduce that number."""

    def sooner(trigger: Trigger | None) -> Trigger | None:
        return trigger and attrs.evolve(trigger, nth=1 + int(rng.fraction() ** 2 * trigger.nth))

    def changed(fault: Fault) -> Fault:
        return attrs.evolve(fault, when=sooner(fault.when), until=sooner(fault.until))

    return attrs.evolve(schedule, faults=tuple(map(changed, schedule.faults)))


def _lower_limits(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    non_default = simplify_options.non_default_options(schedule.options)
    for path, smallest in simplify_options.SMALLEST_LIMITS.items():
        if rng.fraction() < (0.7 if path in non_default else 0.1):
            schedule = simplify_options.with_option(schedule, path, smallest)
    return schedule


def _raise_fault_rate(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    """Raise the rate of one random network or disk fault to ``HIGH_FAULT_RATE``."""
    return simplify_options.with_option(schedule, rng.choice(FAULT_RATE_OPTIONS), HIGH_FAULT_RATE)


def _change_burst(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    return simplify_options.with_option(schedule, ("workload", "burst"), rng.choice((1, 3, 10)))


LIVENESS_SAFE_MOVES: Final[tuple[Move, ...]] = (
    *(_change_seed, _change_seed, _change_call, _change_call, _reset_some_options, _drop_members),
    *(_drop_faults, _pin_last_faults, _trigger_faults_sooner),
)
HARSH_MOVES: Final[tuple[Move, ...]] = (_lower_limits, _lower_limits, _raise_fault_rate, _change_burst)
