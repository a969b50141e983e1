"""Synthesize short candidate runs from a few faults and operations of a long failing run.

Removing faults and operations one by one is slow, because each attempt runs as long as the original. That approach also
gets stuck if several things must change together. For example, to reproduce a snapshot bug with fewer writes, the log
size limit must be lower too, and the fault must be triggered after fewer writes. A synthesized run is small from the
start, so hundreds can be tried.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Final

import attrs

from huton.sim.fault_kinds import Fault, Trigger
from huton.sim.options import MS, SECOND
from huton.sim.schedule import Schedule
from huton.sim.scripted_events import ScriptedCall
from huton.sim.shrink import simplify_options
from huton.sim.shrink.minimize_events import scripted_schedule
from huton.sim.shrink.oracle import SMALL_COUNT_MAX, FailingRun, Oracle
from huton.sim.shrink.rng import ShrinkRandom

CANDIDATES_MAX: Final = 2000
"""Maximum number of candidates to try before returning to the other shrink steps."""

GAPS_NS: Final = (100 * MS, 400 * MS, SECOND, SECOND, 3 * SECOND, 60 * SECOND)
"""The possible limits on the idle time between consecutive faults or operations in a synthesized run."""

BURSTS: Final = (1, 1, 3, 10)

SIZE_LIMITS: Final = (*simplify_options.LOG_LIMITS, simplify_options.OVERLAY_LIMIT)
"""The size limits that a run reaches only after many writes.

The shrinker may lower these limits freely, because a correct cluster makes progress however small they are.
"""


def synthesize_runs(oracle: Oracle) -> None:
    """Build short runs from parts of the failing run, and try them until a small one fails.

    Stop earlier at the deadline, or when the maximum number of candidates has been tried.
    """
    rng = ShrinkRandom(oracle.runs)
    for _ in range(CANDIDATES_MAX):
        best = oracle.best
        if best.is_small or oracle.out_of_time():
            return
        faults = _sample_faults(best, rng)
        candidate = attrs.evolve(scripted_schedule(best), faults=tuple(faults), calls=tuple(_sample_calls(best, rng)))
        candidate = _compress_time(_vary_options(candidate, best, rng), best, rng)
        oracle.try_candidate(simplify_options.drop_dangling_references(candidate), no_larger=True, allow_late=True)


def _draw_size(current: int, rng: ShrinkRandom) -> int:
    """Choose how many items to keep out of *current* items.

    The result is usually ``SMALL_COUNT_MAX``, the shrinker's target size, and sometimes up to half of *current*.
    """
    return (
        SMALL_COUNT_MAX
        if current <= 2 * SMALL_COUNT_MAX or rng.chance(0.8)
        else int(SMALL_COUNT_MAX * (current / 2 / SMALL_COUNT_MAX) ** rng.fraction())
    )


def _faults_before_failure(run: FailingRun) -> list[Fault]:
    wrong_at = run.report.violation_time
    return [fault for fault in run.injected_faults if (fault.at or 0) <= wrong_at]


def _sample_faults(run: FailingRun, rng: ShrinkRandom) -> list[Fault]:
    """Return a random sample of the faults that started in *run*.

    The sampled faults either keep their triggering events, or are scheduled at the times at which they occurred.
    """
    count = _draw_size(len(run.schedule.faults), rng) - (rng.below(SMALL_COUNT_MAX) if rng.chance(0.3) else 0)
    injected = _faults_before_failure(run)
    if all((fault.at or 0) < run.schedule.options.heal_at_ns for fault in injected) and rng.chance(0.4):
        faults = [attrs.evolve(item, id=item.id.replace("#", "-")) for item in rng.sample(injected, count, late_bias=3)]
        faults = list({fault.id: fault for fault in faults}.values())
    else:
        last = {fault.id.partition("#")[0]: number for number, fault in enumerate(injected)}
        started = sorted([fault for fault in run.schedule.faults if fault.id in last], key=lambda item: last[item.id])
        faults = rng.sample(started, count, late_bias=2)

    def sooner(trigger: Trigger | None) -> Trigger | None:
        if trigger is None or rng.chance(0.3):
            return trigger
        return attrs.evolve(trigger, nth=1 + int(rng.fraction() ** 3 * trigger.nth), every=min(trigger.every, 1))

    return [attrs.evolve(fault, when=sooner(fault.when), until=sooner(fault.until)) for fault in faults]


def _sample_calls(run: FailingRun, rng: ShrinkRandom) -> list[ScriptedCall]:
    """Sample the operations of *run*, preferring late ones and those close to the last faults."""
    calls, blamed = run.suspects, run.blamed
    count = _draw_size(len(calls), rng)
    if len(calls) <= count:
        return calls
    if rng.chance(0.4):
        # Each kind of operation exposes different bugs, and some kinds are rare.
        topics = rng.sample(list(dict.fromkeys([call.topic for call in calls])), 1 + rng.below(2))
        topics = [call.topic for call in blamed] or topics
        calls = [call for call in calls if call.topic in topics]
    times, injected = [call.at for call in calls], _faults_before_failure(run)
    positions = [calls.index(call) for call in blamed[:count]] or ([len(calls) - 1] if rng.chance(0.5) else [])
    for _ in range(count - len(positions)):
        if injected and rng.chance(0.6):
            [fault] = rng.sample(injected, 1, late_bias=3)
            at = (fault.at or 0) + int((1.5 * rng.fraction() ** 2 - 0.1) * min(fault.for_ns or SECOND, SECOND))
            positions.append(min(bisect_left(times, at) + rng.below(3), len(calls) - 1))
        else:
            positions += rng.sample(range(len(calls)), 1, late_bias=rng.choice((1, 4)))
    return [calls[position] for position in sorted(set(positions))]


def _vary_options(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    """Randomly change the seed, the cluster size, the limits and the workload.

    This may let the failure occur although most faults and operations were removed.
    """
    if rng.chance(0.3):
        schedule = attrs.evolve(schedule, seed=rng.below(100_000))
    if schedule.options.nodes > 3 and rng.chance(0.4):
        schedule = attrs.evolve(schedule, options=attrs.evolve(schedule.options, nodes=3))
    non_default = simplify_options.non_default_options(schedule.options)
    limits = [
        path
        for path in simplify_options.SMALLEST_LIMITS
        if path in SIZE_LIMITS or (path in non_default and run.report.failure == "safety")
    ]
    if rng.chance(0.7 if any(path in non_default for path in limits) else 0.2):
        for path in limits:
            if path in SIZE_LIMITS or rng.chance(0.5):
                schedule = simplify_options.with_option(schedule, path, simplify_options.SMALLEST_LIMITS[path])
    if rng.chance(0.5):
        schedule = simplify_options.with_option(schedule, ("workload", "burst"), rng.choice(BURSTS))
    if rng.chance(0.3):
        # Concurrent operations use separate keys, but with so few operations they must share a key to conflict.
        schedule = simplify_options.with_option(
            simplify_options.with_option(schedule, ("workload", "keys"), 1), ("workload", "ahead"), 1
        )
    return schedule


def _compress_time(schedule: Schedule, run: FailingRun, rng: ShrinkRandom) -> Schedule:
    """Return a copy of *schedule* with long idle periods between faults and operations shortened."""
    options, calls = schedule.options, schedule.calls or ()
    is_safety = run.report.failure == "safety"
    end = run.report.violation_time if is_safety else options.heal_at_ns
    timed = [(fault.at, fault.at + fault.for_ns) for fault in schedule.faults if fault.at is not None]
    times = [end, *(call.at for call in calls), *(time for both in timed for time in both)]
    moved = _time_mapping([time for time in times if time <= end], rng.choice(GAPS_NS), 3 * options.election_timeout_ns)
    faults = [
        fault
        if fault.at is None
        else attrs.evolve(fault, at=moved(fault.at), for_ns=moved(fault.at + fault.for_ns) - moved(fault.at))
        for fault in schedule.faults
    ]
    calls = tuple([attrs.evolve(call, at=moved(call.at)) for call in calls])
    squeezed = attrs.evolve(schedule, faults=tuple(faults), calls=calls)
    if not is_safety:
        return simplify_options.with_heal_at(squeezed, moved(end))
    # Clients send no requests after the faults end, so the run ends as soon as the members converge.
    heal_at = moved(end) + rng.choice((50 * MS, 300 * MS, SECOND))
    ending = attrs.evolve(options, heal_at_ns=heal_at, duration_ns=heal_at, grace_ns=0, last_orders=False)
    return attrs.evolve(squeezed, options=ending)


def _time_mapping(times: Sequence[int], gap: int, first_gap: int) -> Callable[[int], int]:
    """Return a function that maps each of *times* to a new time, so that consecutive times are at most *gap* apart.

    Any time beyond the end of *times* is shifted by the same amount as the last of *times*.
    """
    moved = {0: 0}
    before = 0
    for point in sorted(set(times) - {0}):
        moved[point] = moved[before] + min(point - before, gap if before else max(gap, first_gap))
        before = point
    return lambda time: moved.get(time, moved[before] + time - before)
