"""Shrink steps that remove or simplify faults, operations and messages."""

from __future__ import annotations

from typing import Final

import attrs

from huton.sim.fault_kinds import Fault
from huton.sim.options import MS, SECOND
from huton.sim.schedule import Schedule
from huton.sim.scripted_events import Delivery, ScriptedCall
from huton.sim.shrink.oracle import SMALL_COUNT_MAX, FailingRun, Oracle, ddmin

REPEATS_MAX: Final = 3
"""Maximum number of one-time faults into which the shrinker may expand one repeating fault."""


def minimize_faults(oracle: Oracle) -> None:
    """Remove every fault that the failure does not need."""
    schedule = oracle.best.schedule

    def fails(faults: list[Fault]) -> bool:
        return oracle.try_candidate(attrs.evolve(oracle.best.schedule, faults=tuple(faults)), seeds=oracle.seeds)

    ddmin(schedule.faults, fails)


def pin_fault_times(oracle: Oracle) -> None:
    """Replace faults that are triggered by an event with faults at fixed times.

    The shrinker can then remove the triggering events without losing the faults.
    """
    for fault in oracle.best.schedule.faults:
        if fault.when is None:
            continue
        injected = [item for item in oracle.best.injected_faults if item.id.partition("#")[0] == fault.id]
        # Usually only the last occurrence matters.
        for times in dict.fromkeys((1, len(injected))):
            if 0 < times <= REPEATS_MAX:
                faults = [item for item in oracle.best.schedule.faults if item is not fault]
                faults += [attrs.evolve(item, id=item.id.replace("#", "-")) for item in injected[-times:]]
                if oracle.try_candidate(attrs.evolve(oracle.best.schedule, faults=tuple(faults)), seeds=oracle.seeds):
                    break


def simplify_faults(oracle: Oracle) -> None:
    """Simplify each fault where possible.

    Try to remove the fault's repetition and its delay, and to end the fault after a fixed time or after fewer events.
    """
    for position, _ in enumerate(oracle.best.schedule.faults):
        for nth in (1, 2, 4):
            faults = [*oracle.best.schedule.faults]
            until = faults[position].until
            if until is None or until.nth <= nth:
                break
            faults[position] = attrs.evolve(faults[position], until=attrs.evolve(until, nth=nth))
            if oracle.try_candidate(attrs.evolve(oracle.best.schedule, faults=tuple(faults)), seeds=oracle.seeds):
                break
    plain: dict[str, object] = {"every_ns": 0, "until": None, "after_ns": 0, "amount": 0.0}
    for position, _ in enumerate(oracle.best.schedule.faults):
        for name, value in plain.items():
            faults = [*oracle.best.schedule.faults]
            fault = faults[position]
            if getattr(fault, name) == value or (name == "until" and not fault.for_ns):
                continue
            changes: dict[str, object] = {name: value}
            faults[position] = attrs.evolve(fault, **changes)  # type: ignore[arg-type]  # the value has the field's type
            oracle.try_candidate(attrs.evolve(oracle.best.schedule, faults=tuple(faults)))


# ------------------------------------------------------------------ operations


def script_calls(oracle: Oracle) -> None:
    """Replace the clients' random workload with a script of the operations that they performed."""
    oracle.try_candidate(scripted_schedule(oracle.best))


def scripted_schedule(run: FailingRun) -> Schedule:
    """Return the schedule of *run* with only the operations and faults that had started when it failed."""
    schedule = run.schedule
    started = {fault.id.partition("#")[0] for fault in run.injected_faults}
    faults = tuple([fault for fault in schedule.faults if fault.id in started])
    return attrs.evolve(schedule, faults=faults, calls=run.calls, all_scripted=schedule.options.tier == "wire")


def minimize_calls(oracle: Oracle) -> None:
    """Remove every operation that the failure does not need."""
    if oracle.best.schedule.calls is None:
        return

    def fails(calls: list[ScriptedCall]) -> bool:
        return oracle.try_candidate(attrs.evolve(oracle.best.schedule, calls=tuple(calls)))

    calls = [call for call in oracle.best.schedule.calls if call.at <= oracle.best.report.violation_time]
    # Usually the last operations are the ones that matter.
    count = 1
    while count < len(calls) and not fails(calls[-count:]):
        count *= 2
    ddmin(calls[-count:], fails, oracle.out_of_time)


def keep_one_topic(oracle: Oracle) -> None:
    """Try to keep only the operations that concern one topic, such as a single key, and all admin requests."""
    best = oracle.best
    calls = best.suspects
    topics = dict.fromkeys([call.topic for call in (*best.blamed, *reversed(calls))])
    for topic in topics if len(calls) > SMALL_COUNT_MAX and len(topics) > 1 else ():
        kept = tuple([call for call in calls if call.topic in (topic, "operator")])
        if oracle.try_candidate(attrs.evolve(scripted_schedule(best), calls=kept)):
            return


BURST_MAX: Final = 1000
"""Maximum number of writes in one burst, a group of writes that a client sends at once."""


def merge_writes_into_burst(oracle: Oracle) -> None:
    """If the failure needs many writes, try to have a client send them as a single burst."""
    before = oracle.best
    calls = before.schedule.calls or ()
    if not SMALL_COUNT_MAX < len(calls) <= BURST_MAX:
        return
    options = before.schedule.options
    burst = attrs.evolve(options.workload, burst=len(calls))
    if oracle.try_candidate(attrs.evolve(before.schedule, options=attrs.evolve(options, workload=burst))):
        minimize_calls(oracle)
        if len(oracle.best.schedule.calls or ()) >= len(calls):
            oracle.best = before


# ------------------------------------------------------------------ messages


def minimize_messages(oracle: Oracle) -> None:
    """Make the network drop every message that the failure does not need."""
    best = oracle.best
    if best.schedule.options.tier != "core" or oracle.out_of_time():
        return
    arrived = oracle.delivered_messages()
    # If a message is sent repeatedly, its first delivery is often enough.
    first = [delivery for delivery in arrived if delivery.nth == 1]

    def fails(deliveries: list[Delivery]) -> bool:
        return oracle.try_candidate(with_only_deliveries(oracle.best.schedule, deliveries))

    if first and fails(first):
        ddmin(first, fails, oracle.out_of_time)
    elif arrived and fails(arrived):
        ddmin(arrived, fails, oracle.out_of_time)


def with_only_deliveries(schedule: Schedule, deliveries: list[Delivery]) -> Schedule:
    """Return a copy of *schedule* in which only *deliveries* arrive and all other messages are lost."""
    network = attrs.evolve(schedule.options.network, loss=1.0, double=0.0, stale=0.0, straggle=0.0)
    return attrs.evolve(schedule, options=attrs.evolve(schedule.options, network=network), deliveries=tuple(deliveries))


# ------------------------------------------------------------------ times


TIME_UNITS_NS: Final = (SECOND, 100 * MS, 10 * MS, MS)


def round_times(oracle: Oracle) -> None:
    """Round the times of faults and operations for readability, and give all messages the same latency."""
    schedule = oracle.best.schedule
    if any(delivery.delays_ns not in ((), (MS,)) for delivery in schedule.deliveries):
        even = tuple(
            attrs.evolve(delivery, delays_ns=(MS,) if delivery.delays_ns else ()) for delivery in schedule.deliveries
        )
        if not oracle.try_candidate(attrs.evolve(schedule, deliveries=even)):
            for position, delivery in enumerate(even):
                if oracle.out_of_time():
                    return
                deliveries = [*oracle.best.schedule.deliveries]
                deliveries[position] = delivery
                oracle.try_candidate(attrs.evolve(oracle.best.schedule, deliveries=tuple(deliveries)))
    for unit in reversed(TIME_UNITS_NS):
        oracle.try_candidate(_rounded(oracle.best.schedule, unit))
    count = len(schedule.faults) + len(schedule.calls or ())
    for position in range(count):
        if oracle.out_of_time():
            return
        for unit in TIME_UNITS_NS:
            if oracle.try_candidate(_rounded(oracle.best.schedule, unit, position)):
                break


def _rounded(schedule: Schedule, unit: int, only: int | None = None) -> Schedule:
    """Round the times in *schedule* to multiples of *unit*.

    If *only* is given, round only the fault or operation at that index.
    """

    def near(time: int) -> int:
        return (time + unit // 2) // unit * unit

    faults, calls = [*schedule.faults], [*(schedule.calls or ())]
    for position, fault in enumerate(faults):
        if only in (None, position):
            at = None if fault.at is None else near(fault.at)
            length = max(unit, near(fault.for_ns)) if fault.for_ns else 0
            faults[position] = attrs.evolve(fault, at=at, for_ns=length, after_ns=near(fault.after_ns))
    for position, call in enumerate(calls):
        if only in (None, position + len(faults)):
            calls[position] = attrs.evolve(call, at=near(call.at))
    scripted = None if schedule.calls is None else tuple(calls)
    return attrs.evolve(schedule, faults=tuple(faults), calls=scripted)
