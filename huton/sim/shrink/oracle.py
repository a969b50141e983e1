"""Run candidate schedules for the shrinker, and keep the latest candidate that fails like the original schedule."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final

import attrs

from huton.sim.checks import CHECKS
from huton.sim.checks.clients import Linearizability
from huton.sim.fault_kinds import Fault
from huton.sim.options import MS, SECOND, Options
from huton.sim.runner import RunReport, run_world
from huton.sim.schedule import Schedule
from huton.sim.scripted_events import Deliveries, Delivery, ScriptedCall
from huton.sim.world import World

SMALL_COUNT_MAX: Final = 5
"""Maximum number of faults, and also of operations, that a run may have to count as small."""

EVENTS_MIN: Final = 1000
"""Minimum for the limit on the number of events that a candidate run may execute.

The limit normally scales with the smallest failing run so far, but never falls below this value.
"""

EVENTS_FACTOR_MAX: Final = 2
"""Event limit for a candidate run, as a multiple of the events in the smallest failing run so far.

Without a limit, a candidate that does not fail could run for minutes.
"""

FAILURE_DELAY_MAX_NS: Final = SECOND
"""A candidate run may fail at most this much later than the smallest failing run found so far."""

QUICK_CHECKS: Final = tuple(check for check in CHECKS if check is not Linearizability)
"""The checks to use when shrinking a failure that occurs mid-run.

This set omits the slow linearizability search that runs at the end.
"""

GENERIC_CHECKS: Final = ("core-assertion", "unhandled-error")
"""Checks that can fail for many reasons.

Two failures of such a check count as the same failure only if their messages match.
"""


@attrs.frozen(kw_only=True)
class FailingRun:
    """A run that failed.

    Attributes:
        calls: the operations that clients started.
        messages: the number of messages delivered, if the run simulates individual messages rather than TCP.
        injected_faults: the faults that started, each with its actual time.
        healed: whether the faults had ended before the failure.
        reached_end: whether the failure was detected only at the end of the run.
    """

    schedule: Schedule
    report: RunReport
    calls: tuple[ScriptedCall, ...]
    messages: int
    injected_faults: tuple[Fault, ...]
    healed: bool
    reached_end: bool

    @property
    def suspects(self) -> list[ScriptedCall]:
        """The operations that had started by the time of the violation."""
        wrong_at = self.report.violation_time
        return [call for call in self.calls if call.at <= wrong_at]

    @property
    def blamed(self) -> list[ScriptedCall]:
        """The operations that the failed check names as its evidence."""
        named = [(client, at) for client, at, _ in self.report.blamed_operations]
        return [call for call in self.calls if (call.client, call.at) in named]

    @property
    def excess(self) -> int:
        """How far the run exceeds the shrinker's target size.

        The target is at most ``SMALL_COUNT_MAX`` faults and at most as many operations. The result is the number of
        surplus faults plus the number of surplus operations.
        """
        return max(len(self.calls) - SMALL_COUNT_MAX, 0) + max(len(self.schedule.faults) - SMALL_COUNT_MAX, 0)

    @property
    def is_small(self) -> bool:
        return not self.excess


class Oracle:
    """Runs candidate schedules for the shrinker, and keeps the best (smallest) one that still fails.

    Args:
        clock: returns the time spent so far, in seconds.
        deadline: the hard deadline. It aborts a run in progress, except for the run of the original schedule.

    Attributes:
        deadline: the current, adjustable deadline: the time on *clock* after which no new candidate is tried.
        extension_s: the extra time that a shrink step gets after it makes progress.
        extension_limit: the latest time to which ``deadline`` can be extended.
        best: the latest run that failed; None if the original schedule does not fail.
        runs: the number of runs so far.
        seeds: the number of seeds to try after a large change. Another seed often restores the failure's timing.
    """

    def __init__(self, schedule: Schedule, clock: Callable[[], float], deadline: float) -> None:
        self._clock = clock
        self.deadline = deadline
        self.extension_s = self.extension_limit = 0.0
        self._hard_deadline: Final = deadline
        self._tried = {schedule}
        self._original_options: Final = schedule.options
        self.runs = 1
        self.seeds = 1
        world = World(schedule)
        run = _failure_of(world, run_world(world))
        self._signature = () if run is None else failure_signature(run.report)
        self.best: FailingRun = run  # type: ignore[assignment]  # callers check ``fails`` first
        self.fails: Final = run is not None

    def out_of_time(self) -> bool:
        """Return whether the current deadline has passed."""
        return self._clock() >= self.deadline

    def try_candidate(
        self,
        candidate: Schedule,
        *,
        seeds: int = 1,
        before: int | None = None,
        calls_max: int | None = None,
        no_larger: bool = False,
        allow_late: bool = False,
    ) -> bool:
        """Run *candidate*. If it fails in the same way, make it the new best run and return True.

        Args:
            seeds: the number of seeds to try.
            before: the latest time at which the candidate may fail. Defaults to shortly after the best run failed.
            calls_max: the maximum number of operations that may start before the failure; None for no limit.
            no_larger: reject a candidate that is larger than the best run, or equally large but much longer.
            allow_late: accept a small candidate that fails at any time, since some checks run only periodically.
        """
        best = self.best
        if best.report.failure == "liveness" and is_harsher(candidate.options, self._original_options):
            return False
        until = before or (None if best.healed or allow_late else best.report.at + FAILURE_DELAY_MAX_NS)
        for seed in range(candidate.seed, candidate.seed + seeds):
            other = attrs.evolve(candidate, seed=seed)
            if other == best.schedule or self.out_of_time():
                return False
            run = self._run(other, until)
            # The shrinker cannot drop individual messages once the faults have ended. Reject a candidate whose failure
            # has moved into that phase.
            late = run is not None and run.healed and not best.healed and not (allow_late and run.is_small)
            if run is None or late or (calls_max is not None and len(run.calls) > calls_max):
                continue
            if no_larger and (run.excess, run.report.events) > (best.excess, best.report.events * 9 // 8):
                continue
            if failure_signature(run.report) == self._signature and (run.is_small or not best.is_small):
                self.best = run
                if run.excess < best.excess * 7 // 8:
                    self.deadline = max(self.deadline, min(self._clock() + self.extension_s, self.extension_limit))
                return True
        return False

    def delivered_messages(self) -> list[Delivery]:
        """Rerun the smallest failing schedule, and return the messages that are delivered before the faults end."""
        world = World(self.best.schedule)
        deliveries = world.network.deliveries = Deliveries(self.best.schedule.deliveries)
        run_world(world, out_of_time=self.out_of_time)
        return [delivery for delivery in deliveries.recorded if delivery.delays_ns]

    def _run(self, schedule: Schedule, until: int | None) -> FailingRun | None:
        if schedule in self._tried:
            return None
        self._tried.add(schedule)
        self.runs += 1
        world = World(schedule, checks=CHECKS if self.best.reached_end else QUICK_CHECKS)
        events_max = max(EVENTS_MIN, EVENTS_FACTOR_MAX * self.best.report.events)
        report = run_world(
            world, until=until, events_max=events_max, out_of_time=lambda: self._clock() >= self._hard_deadline
        )
        return _failure_of(world, report)


def _failure_of(world: World, report: RunReport) -> FailingRun | None:
    if report.failure is None:
        return None
    return FailingRun(
        schedule=world.schedule,
        report=report,
        calls=tuple(world.script.started_calls),
        messages=world.network.delivered,
        injected_faults=tuple(
            [attrs.evolve(fault, at=at, when=None, after_ns=0, every_ns=0) for at, fault in world.injected_faults]
        ),
        healed=world.healed,
        reached_end=world.now >= world.ends_at,
    )


def failure_signature(report: RunReport) -> tuple[str, ...]:
    """Return a key that is equal for two reports of the same failure."""
    check = report.check or ""
    return (check, re.sub(r"\d+", "0", report.evidence)[:40]) if check in GENERIC_CHECKS else (check,)


def is_harsher(options: Options, baseline: Options) -> bool:
    """Return whether *options* make it much harder for the cluster to make progress than *baseline* does.

    Under such options, even a correct cluster might fail a liveness check. Liveness needs round trips well within the
    election timeout, and enough capacity to finish requests before they time out.
    """

    def round_trip(of: Options) -> int:
        return 2 * of.network.delay_ns + of.disk.sync_ns

    return (
        round_trip(options) * baseline.election_timeout_ns > round_trip(baseline) * options.election_timeout_ns
        and 10 * round_trip(options) > options.election_timeout_ns
    ) or 2 * options.workload.writes_max > max(options.write_capacity, 2 * baseline.workload.writes_max)


def ddmin[T](
    items: Sequence[T], fails: Callable[[list[T]], bool], out_of_time: Callable[[], bool] = lambda: False
) -> list[T]:
    """Return a minimal subsequence of *items* for which *fails* is true.

    Removing any single item from the result makes *fails* false, unless *out_of_time* ended the search early.

    This is delta debugging, which removes larger chunks first (Zeller and Hildebrandt, "Simplifying and isolating
    failure-inducing input", 2002).
    """
    left = list(items)
    if not left or fails([]):
        return []
    size = (len(left) + 1) // 2
    while True:
        position, reduced = 0, False
        while position < len(left):
            if out_of_time():
                return left
            rest = left[:position] + left[position + size :]
            if rest and fails(rest):
                left, reduced = rest, True
            else:
                position += size
        if size == 1 and not reduced:
            return left
        size = size if reduced and size == 1 else max(1, size // 2)


def round_up_to_ms(time: int) -> int:
    """Return the next whole millisecond after *time*."""
    return (time // MS + 1) * MS
