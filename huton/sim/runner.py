"""Run a simulation to the end, and report the result.

``simulate`` takes a schedule (the options and faults of a run), and ``run_world`` takes a ``World`` that is already
built. The same schedule always gives the same report and digest.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from importlib import import_module
from traceback import format_exception
from typing import Final

from huton._util.system import IS_WINDOWS
from huton.errors import SafetyViolation
from huton.sim.checks import CHECKS, Check, Violation
from huton.sim.interrupts import interruptible
from huton.sim.limits import lowered_limits, one_run_at_a_time
from huton.sim.liveness import format_pending_work
from huton.sim.profile import REAL_NODE_PROFILES
from huton.sim.report import FailureKind, RunReport, describe_failure
from huton.sim.schedule import Schedule
from huton.sim.trace import Trace
from huton.sim.world import World

__all__ = ["REAL_NODE_PROFILES", "RunReport", "run_world", "simulate"]

REAL_NODE_MODULE: Final = "huton.testing.real_nodes.run"
"""The module that executes those runs. It is on a higher layer."""

EVENTS_PER_TIME_CHECK: Final = 4
"""How many simulator events are processed between two checks of the run's time budget.

The number is small because each event is slow in runs that compare all members after every step.
"""


class RunStopped(Exception):
    """The run reached its requested stopping point."""


def simulate(
    schedule: Schedule,
    *,
    trace: Trace | None = None,
    checks: Sequence[type[Check]] = CHECKS,
    until: int | None = None,
) -> RunReport:
    """Run *schedule* and return its report. Any exception inside the run is reported as a failure, except Ctrl-C.

    Calls from different threads run one at a time.

    Args:
        trace: receives every event of the run.
        checks: the checks to run.
        until: stop at this virtual time. The report's evidence then describes each member's state.
    """
    if schedule.profile in REAL_NODE_PROFILES:
        if IS_WINDOWS:
            from click import UsageError  # Only the command line selects this profile.

            raise UsageError(f"the profile {schedule.profile} simulates POSIX files: run it on Linux or macOS")
        # The run's cleanup would race with the node's thread that is running at the time of the interrupt.
        with one_run_at_a_time(), interruptible(defer=True):
            report: RunReport = import_module(REAL_NODE_MODULE).simulate(schedule, trace)
        return report
    with one_run_at_a_time():
        return run_world(World(schedule, trace, checks), trace=trace, until=until)


def run_world(
    world: World,
    *,
    trace: Trace | None = None,
    until: int | None = None,
    events_max: int = 1 << 62,
    out_of_time: Callable[[], bool] = lambda: False,
) -> RunReport:
    """Run a *world* that has not started yet, and return its report. See ``simulate`` and ``World.run``.

    Args:
        out_of_time: polled regularly; the run is abandoned when it returns True.
    """
    check: str | None = None
    failure: FailureKind | None = None
    evidence = ""

    def stop() -> None:
        raise RunStopped

    if until is not None:
        world.call_later(until, stop)
    try:
        with interruptible(), lowered_limits(world.options.limits):  # Once here, instead of in each call to ``run``.
            for events in range(EVENTS_PER_TIME_CHECK, events_max + EVENTS_PER_TIME_CHECK, EVENTS_PER_TIME_CHECK):
                if world.run(min(events, events_max)) or out_of_time():
                    break
    except RunStopped:
        evidence = format_pending_work(world)
    except Exception as error:
        # Report any exception from the code under test as a failure, so that the campaign continues.
        failure, check, evidence = describe_failure(error)
        if trace is not None and isinstance(error, Violation):
            trace.on_violation(error)
        elif trace is not None and not isinstance(error, SafetyViolation):
            trace.write_line(world.now, "".join(format_exception(error)))
    operations = [entry.operation for client in world.clients for entry in client.history]
    return RunReport(
        seed=world.schedule.seed,
        failure=failure,
        check=check,
        evidence=evidence,
        at=world.now,
        digest=world.digest(),
        events=world.events + world.side_events,
        simulated_ns=world.now,
        operations=sum(operation.returned is not None for operation in operations),
        unknown=sum(operation.returned is None for operation in operations),
        happened=world.event_counts,
        mixtures=str(world.pairwise),
        exemptions=world.checks.run_state.exemptions,
    )
