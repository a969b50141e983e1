"""Shrink steps that simplify a run's options towards a small, fault-free cluster, as long as the run still fails."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from huton.core.raft.membership import MEMBERSHIP_CHANGES_SINCE
from huton.sim.fault_kinds import ALL_NODES, Fault, Trigger
from huton.sim.options import MS, SECTIONS, NetworkOptions, Options, WorkloadOptions, member_names
from huton.sim.schedule import Schedule
from huton.sim.scripted_events import client_exists
from huton.sim.shrink.oracle import FAILURE_DELAY_MAX_NS, SMALL_COUNT_MAX, Oracle, ddmin, round_up_to_ms
from huton.sim.workload_table import WORKLOADS

SIMPLEST_OPTIONS: Final = Options(
    network=NetworkOptions(delay_ns=MS, skew=1, ordered=True), workload=WorkloadOptions(clients=1, keys=1)
)
"""The options that the shrinker aims for, because they make a run easiest for a reader to follow."""

GRACE_EXTENSION_FACTOR: Final = 2
"""Extra time that a shrunk run gets to recover after the faults end, as a multiple of the original ``grace_ns``."""

SMALLEST_LIMITS: Final[Mapping[tuple[str, ...], int]] = {
    ("log_entries_kept",): 0,
    ("compact_entries",): 1,
    ("requests_max",): 1,
    ("sessions_max",): 1,
    ("inflight_messages_max",): 1,
    ("disk", "overlay_bytes_max"): 100,
}
"""The smallest value that the shrinker tries for each configurable limit of the cluster."""

PRESERVED_OPTIONS: Final = ("nodes", "tier", "duration_ns", "grace_ns", "heal_at_ns", "survey_every")
"""Options that are not reset to their simplest values. Only dedicated shrink steps may change them.

Resetting them could cause a false failure: with less time to recover, for example, even a correct cluster would fail.
"""

FULL_CHECKS_MAX: Final = 300
"""Maximum number of periodic full checks in one run."""

COARSE_STEP_SEEDS: Final = 5
"""Number of seeds to try after a large change to a schedule.

Such a change usually alters the course of the run, so the failure may not recur with the original seed.
"""

OptionPath = tuple[str, ...]


# ------------------------------------------------------------------ options


def minimize_options(oracle: Oracle) -> None:
    """Reset as many options as possible to their values in ``SIMPLEST_OPTIONS``."""
    non_default = non_default_options(oracle.best.schedule.options)
    ddmin(
        non_default,
        lambda kept: oracle.try_candidate(
            with_simplest_options(oracle.best.schedule, non_default, kept), seeds=oracle.seeds
        ),
    )


def non_default_options(options: Options) -> list[OptionPath]:
    """Return the paths of the *options* that differ from ``SIMPLEST_OPTIONS``.

    The options in ``PRESERVED_OPTIONS`` are left out.
    """
    return [
        path
        for path, value in _flatten(options)
        if value != _get(SIMPLEST_OPTIONS, path) and path[0] not in PRESERVED_OPTIONS
    ]


def with_option(schedule: Schedule, path: OptionPath, value: object) -> Schedule:
    """Return a copy of *schedule* with the option at *path* set to *value*."""
    return attrs.evolve(schedule, options=_set(schedule.options, path, value))


def with_simplest_options(
    schedule: Schedule, non_default: Iterable[OptionPath], kept: Iterable[OptionPath] = ()
) -> Schedule:
    """Return a copy of *schedule* in which the *non_default* options are reset to their simplest values.

    The options listed in *kept* stay unchanged.
    """
    options = schedule.options
    held = list(kept)
    for path in non_default:
        if path not in held:
            options = _set(options, path, _get(SIMPLEST_OPTIONS, path))
    return drop_dangling_references(attrs.evolve(schedule, options=options))


def _flatten(options: Options) -> Iterator[tuple[OptionPath, Any]]:
    for name, value in attrs.asdict(options, recurse=False).items():
        if name in SECTIONS:
            yield from (
                ((name, inner), inner_value) for inner, inner_value in attrs.asdict(value, recurse=False).items()
            )
        else:
            yield (name,), value


def _get(options: Any, path: OptionPath) -> Any:
    for name in path:
        options = getattr(options, name)
    return options


def _set(options: Options, path: OptionPath, value: Any) -> Options:
    *section, name = path
    if options.apart and name == "log_entries_kept" and value < options.log_entries_kept:
        # A third member does not relay snapshots between separated members, so even a correct cluster would not
        # recover.
        return options
    if section:
        changed: Any = attrs.evolve(getattr(options, section[0]), **{name: value})
        return attrs.evolve(options, **{section[0]: changed})
    changes: Mapping[str, Any] = {name: value}
    return attrs.evolve(options, **changes)


def minimize_limits(oracle: Oracle) -> None:
    """Lower each limit that the failure depends on, such as the log length, so that the run hits the limit sooner."""
    if oracle.best.report.failure != "safety":
        return
    for path, smallest in SMALLEST_LIMITS.items():
        schedule = oracle.best.schedule
        if _get(schedule.options, path) not in (_get(SIMPLEST_OPTIONS, path), smallest):
            oracle.try_candidate(with_option(schedule, path, smallest), seeds=COARSE_STEP_SEEDS)


def minimize_change_history(oracle: Oracle) -> None:
    """If a check of watches failed, try to make members keep fewer recent changes for their watchers.

    A few writes are then enough to overflow this history of changes, so the failure needs fewer operations.
    """
    if (oracle.best.report.check or "").startswith("watched"):
        oracle.try_candidate(with_option(oracle.best.schedule, ("recent_bytes_max",), 1), seeds=COARSE_STEP_SEEDS)


OPTIONAL_CLIENTS: Final = tuple(
    tuple(workload.option.split(".")) for workload in WORKLOADS if not workload.count(SIMPLEST_OPTIONS)
)


def drop_optional_clients(oracle: Oracle) -> None:
    """Try to remove entire kinds of clients, such as all watchers. This speeds up all later candidate runs."""
    present = [path for path in OPTIONAL_CLIENTS if _get(oracle.best.schedule.options, path)]
    ddmin(present, lambda kept: oracle.try_candidate(with_simplest_options(oracle.best.schedule, present, kept)))


COUNT_OPTIONS: Final = (("workload", "watchers"), ("workload", "burst"), ("workload", "keys"))


def minimize_counts(oracle: Oracle) -> None:
    """Minimize the number of watchers, the number of keys, and the number of writes that a client sends at once."""
    for path in COUNT_OPTIONS:
        for count in (1, 2, 3):
            schedule = oracle.best.schedule
            if _get(schedule.options, path) <= count:
                break
            oracle.try_candidate(with_option(schedule, path, count), seeds=oracle.seeds, no_larger=True)


def check_more_often(oracle: Oracle) -> None:
    """Run the expensive periodic checks more often, so that the run fails soon after the violation occurs."""
    best = oracle.best
    every = 1 + best.report.events // FULL_CHECKS_MAX
    if best.report.failure == "safety" and every < best.schedule.options.survey_every:
        oracle.try_candidate(with_option(best.schedule, ("survey_every",), every), before=best.report.at - 1)


# ------------------------------------------------------------------ members


def minimize_members(oracle: Oracle) -> None:
    """Reduce the cluster to the fewest members with which the run still fails."""
    for nodes in range(1, oracle.best.schedule.options.nodes):
        if oracle.try_candidate(with_nodes(oracle.best.schedule, nodes), seeds=COARSE_STEP_SEEDS):
            return


def with_nodes(schedule: Schedule, nodes: int) -> Schedule:
    """Return a copy of *schedule* with only the first *nodes* members, and no spare nodes that could join later."""
    return drop_dangling_references(
        attrs.evolve(schedule, options=attrs.evolve(schedule.options, nodes=nodes, spares=0))
    )


def drop_dangling_references(schedule: Schedule) -> Schedule:
    """Return a copy of *schedule* without references to members and clients that no longer exist."""
    options = schedule.options
    names = options.names
    core = tuple(name for name in options.core if name in member_names(options.nodes))
    if 2 * len(core) <= options.nodes:
        core = ()
    # Two separated members need a third one that reaches both.
    apart = options.apart if all(name in names for name in options.apart) and len(names) > 2 else ()
    # Do not request membership changes from versions that do not support them.
    last_orders = options.last_orders and options.build_version >= MEMBERSHIP_CHANGES_SINCE
    removed = [f"n{number}" for number in range(len(names) + 1, len(names) + 21)]
    faults = [fitted for fault in schedule.faults if (fitted := _without_members(fault, removed)) is not None]
    calls = schedule.calls
    if calls is not None:
        calls = tuple(
            attrs.evolve(call, node=call.node if call.node in names else names[-1])
            for call in calls
            if client_exists(call.client, options)
        )
    return attrs.evolve(
        schedule,
        options=attrs.evolve(options, core=core, apart=apart, last_orders=last_orders),
        faults=tuple(faults),
        calls=calls,
        deliveries=tuple(
            delivery for delivery in schedule.deliveries if delivery.source in names and delivery.target in names
        ),
    )


def _without_members(fault: Fault, removed: list[str]) -> Fault | None:
    """Return *fault* without the *removed* members, or None if it no longer applies."""
    if fault.node in removed or any(_waits_for(trigger, removed) for trigger in (fault.when, fault.until)):
        return None
    if not fault.groups:
        return fault
    groups = tuple(tuple(name for name in group if name not in removed) for group in fault.groups)
    return attrs.evolve(fault, groups=groups) if all(groups) else None


def _waits_for(trigger: Trigger | None, removed: list[str]) -> bool:
    return trigger is not None and trigger.node != ALL_NODES and trigger.node in removed


# ------------------------------------------------------------------ time


def shorten_run(oracle: Oracle) -> None:
    """End the run soon after the failure. If the failure occurs only after the faults end, end the faults earlier."""
    options, best = oracle.best.schedule.options, oracle.best
    if not best.healed:
        oracle.try_candidate(
            with_heal_at(best.schedule, min(options.heal_at_ns, round_up_to_ms(best.report.at) + FAILURE_DELAY_MAX_NS))
        )
        return
    later = with_heal_at(best.schedule, round_up_to_ms(best.report.at) + FAILURE_DELAY_MAX_NS)
    if best.report.failure == "safety" and not best.reached_end and oracle.try_candidate(later, seeds=2):
        # Messages can be dropped only before the faults end, so a later end lets the shrinker remove more of them.
        return
    for share in (0, 8, 4, 2):
        if oracle.try_candidate(
            with_heal_at(oracle.best.schedule, options.heal_at_ns // share if share else 0), seeds=2
        ):
            return


def end_at_failure(oracle: Oracle) -> None:
    """Change the schedule so that fault injection, and with it the run, ends at the time of the failure."""
    if not oracle.best.healed:
        oracle.try_candidate(with_heal_at(oracle.best.schedule, round_up_to_ms(oracle.best.report.at)))


def extend_grace(oracle: Oracle) -> None:
    """For a liveness failure, allow more time to recover after the faults end.

    A shrunk run may recover more slowly than the original, and a correct cluster must not fail for that reason.
    """
    if oracle.best.report.failure == "liveness":
        options = oracle.best.schedule.options
        more = GRACE_EXTENSION_FACTOR * options.grace_ns
        extended = attrs.evolve(options, grace_ns=options.grace_ns + more, duration_ns=options.duration_ns + more)
        oracle.try_candidate(attrs.evolve(oracle.best.schedule, options=extended))


def with_heal_at(schedule: Schedule, at: int) -> Schedule:
    """Return a copy of *schedule* whose faults end at time *at*. The fault-free phase that follows keeps its length."""
    options = schedule.options
    after = options.duration_ns - options.heal_at_ns
    return attrs.evolve(schedule, options=attrs.evolve(options, heal_at_ns=at, duration_ns=at + after))


def shift_earlier(oracle: Oracle) -> None:
    """Move all timed faults and operations earlier by the same amount, as far as possible."""
    schedule = oracle.best.schedule
    times = [fault.at for fault in schedule.faults if fault.at is not None]
    first = min([*times, *(call.at for call in schedule.calls or ())], default=0)
    for part in (1, 2, 4, 8):
        if first // part > MS and oracle.try_candidate(_shifted(oracle.best.schedule, first // part), seeds=2):
            shorten_run(oracle)
            return


EARLIER_SEEDS: Final = 12


def find_earlier_seed(oracle: Oracle) -> None:
    """Search for a seed that fails earlier, so that fewer events precede the failure."""
    schedule = oracle.best.schedule
    for seed in range(schedule.seed + 1, schedule.seed + EARLIER_SEEDS):
        best = oracle.best
        if best.healed:
            return
        oracle.try_candidate(attrs.evolve(best.schedule, seed=seed), before=best.report.at * 3 // 4)


LIGHT_WORKLOAD_SEEDS: Final = 6


def reduce_workload(oracle: Oracle) -> None:
    """Try lighter workloads, so that later shrink steps have fewer operations to remove.

    Each workload costs one run. Some workloads are tried together with very low size limits, because some failures
    occur only when a limit is reached.
    """
    for workload, limits in LIGHT_WORKLOADS:
        best = oracle.best
        if len(best.calls) <= SMALL_COUNT_MAX or best.schedule.calls is not None:
            return
        options = best.schedule.options
        options = attrs.evolve(options, workload=attrs.evolve(options.workload, **workload))
        for path in limits:
            options = _set(options, path, SMALLEST_LIMITS[path])
        quiet = drop_dangling_references(attrs.evolve(best.schedule, options=options))
        oracle.try_candidate(quiet, seeds=LIGHT_WORKLOAD_SEEDS, calls_max=len(best.calls) // 2)


SEQUENTIAL_WORKLOAD: Final[dict[str, Any]] = {"burst": 1, "ahead": 1}
MINIMAL_WORKLOAD: Final[dict[str, Any]] = {**SEQUENTIAL_WORKLOAD, "clients": 1, "think_ns": 100 * MS}
OVERLAY_LIMIT: Final = ("disk", "overlay_bytes_max")
LOG_LIMITS: Final = (("log_entries_kept",), ("compact_entries",))

LIGHT_WORKLOADS: Final[tuple[tuple[dict[str, Any], tuple[OptionPath, ...]], ...]] = (
    ({**MINIMAL_WORKLOAD, "think_ns": 500 * MS}, ()),
    (MINIMAL_WORKLOAD, ()),
    (MINIMAL_WORKLOAD, (OVERLAY_LIMIT,)),
    (MINIMAL_WORKLOAD, (OVERLAY_LIMIT, *LOG_LIMITS)),
    ({**SEQUENTIAL_WORKLOAD, "think_ns": 100 * MS}, ()),
    ({**SEQUENTIAL_WORKLOAD, "think_ns": 100 * MS}, (OVERLAY_LIMIT, *LOG_LIMITS)),
    (SEQUENTIAL_WORKLOAD, ()),
)
"""The workloads to try, lightest first, as pairs of (workload options, limits to set to their minimum)."""


def _shifted(schedule: Schedule, by: int) -> Schedule:
    faults = (fault if fault.at is None else attrs.evolve(fault, at=fault.at - by) for fault in schedule.faults)
    calls = schedule.calls and tuple(attrs.evolve(call, at=call.at - by) for call in schedule.calls)
    return attrs.evolve(schedule, faults=tuple(faults), calls=calls)


# ------------------------------------------------------------------ all at once


def try_minimal_runs(oracle: Oracle) -> None:
    """Try the smallest possible runs first.

    Many bugs make every run fail. For such a bug, no further shrinking is needed.
    """
    schedule = oracle.best.schedule
    non_default = [path for path, _ in _flatten(schedule.options) if path[0] not in PRESERVED_OPTIONS]
    simplest = with_simplest_options(schedule, non_default)
    few = with_nodes(simplest, min(3, simplest.options.nodes))
    for candidate in (
        attrs.evolve(few, faults=()),
        few,
        attrs.evolve(simplest, faults=()),
        attrs.evolve(schedule, faults=()),
        simplest,
    ):
        if oracle.try_candidate(candidate, seeds=COARSE_STEP_SEEDS):
            return
