"""Generate a schedule (the options and faults of one simulation run) from a seed and a profile.

A profile is a TOML file that lists possible faults and features (groups of options), and may include other profiles.
The finished schedule can be run without the generator.

Each run uses a random subset of the included profiles and of their features, with random magnitudes. Some runs
therefore have a single kind of fault and others have all kinds (swarm testing). Every random number is derived from its
own key, so no choice affects another.

Random choice alone rarely combines two rare conditions. A profile can therefore set ``aims``, the number of
combinations that each run is forced to have. The seed determines which combinations those are. A combination is a pair
of features, or a fault and its trigger event.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from functools import cache
from itertools import combinations, count, product
from typing import Any, Final

import attrs

from huton.core.raft.types import DATA_VERSION
from huton.core.replica.sessions.table import SESSION_OWNERS_SINCE
from huton.sim.events import TRIGGER_GAP_MAX
from huton.sim.fault_kinds import (
    ALL_NODES,
    CLUSTER_WIDE_FAULTS,
    FOLLOWER,
    GROUPS_REQUIRED,
    LEADER,
    NODE,
    OTHER,
    REST,
    TIER_BY_FAULT,
    Fault,
    Trigger,
)
from huton.sim.faults.permanent import draw_permanent_faults
from huton.sim.options import (
    CHANGE_BYTES,
    MS,
    SECOND,
    Options,
    format_duration,
    member_names,
    options_from_json,
    parse_duration,
)
from huton.sim.pairwise import RARE_EVENTS
from huton.sim.profile import FaultTemplate, Profile, load_profile
from huton.sim.rng import KeyedRandom
from huton.sim.schedule import Schedule

ANY_NODE: Final = "$any"
BASE_PROFILES: Final = ("calm", "brief")


def draw_schedule(
    seed: int,
    *,
    profile: str = "swarm",
    tier: str = "core",
    nodes: int | None = None,
    duration_ns: int = 60 * SECOND,
    beyond_model: bool = False,
    kinds: tuple[str, ...] | None = None,
) -> Schedule:
    """Generate the schedule for *seed* and *profile*.

    Args:
        tier: see ``Options``.
        nodes: the number of members, or None to derive it from the seed.
        duration_ns: the length of the run, in virtual time.
        beyond_model: see ``Options``.
        kinds: use all of the profile's faults of these kinds, and no others. By default, the seed chooses.

    Raises:
        ValueError: the profile does not exist.
    """
    loaded_profile = load_profile(profile) if kinds is None else _with_kinds(load_profile(profile), kinds)
    rng = KeyedRandom(seed)
    fixed_options = {"tier": tier, "duration": format_duration(duration_ns), "beyond_model": beyond_model}
    wanted = {
        feature
        for pair in _rotate_selection(seed, _pairs_of_features(profile), loaded_profile.aims)
        for feature in pair
    }
    options = _draw_options(rng, loaded_profile, nodes, fixed_options, wanted)
    if options.workload.poppers and options.requests_max > options.limits.sequence_gap:
        # No session accepts more pending writes than the gap, and pops retry forever. Production has a far larger gap.
        options = attrs.evolve(options, limits=attrs.evolve(options.limits, sequence_gap=0))
    healthy_quorum = (
        _draw_healthy_quorum(rng, options) if rng.chance(loaded_profile.core, "core") and not options.spares else ()
    )
    options = attrs.evolve(options, core=healthy_quorum, apart=_draw_split_pair(rng, options, healthy_quorum))
    if tier == "wire" and ("redis",) not in loaded_profile.options:
        redis, programs = rng.between(0, REDIS_CLIENTS_MAX, "redis"), rng.between(0, RPC_CLIENTS_MAX, "programs")
        sessions = options.sessions_max + 2 * programs  # Each remote client needs a second session when it fails over.
        options = _limit_load(attrs.evolve(options, redis=redis, programs=programs, sessions_max=sessions))
        options = attrs.evolve(options, redis_guarantees=rng.chance(0.5, "redis guarantees"))
        if programs and options.data_version > 1:
            workload = attrs.evolve(options.workload, traders=rng.between(1, programs, "deals"))
            options = attrs.evolve(options, workload=workload)
            if options.data_version < SESSION_OWNERS_SINCE:  # Remote clients need it to write; upgrades are rare.
                options = attrs.evolve(options, data_version=DATA_VERSION, build_version=DATA_VERSION)
        options = _with_failover(rng, options)
    targeted = [
        _draw_targeted_fault(rng, options, template, event, f"a{number}")
        for number, (template, event) in enumerate(
            _rotate_selection(seed, _fault_event_pairs(profile, tier), loaded_profile.aims), start=1
        )
        if kinds is None or template.do[0] in kinds
    ]
    drawn = draw_faults(rng, loaded_profile, options, times_min=int(kinds is not None))
    faults = (*drawn, *targeted, *draw_permanent_faults(rng, options))
    if any(fault.do == "fill_disk" for fault in faults):
        # A member with a full disk compacts its whole log, so a follower may need a snapshot, which is not relayed.
        options = attrs.evolve(options, apart=())
    return Schedule(seed=seed, options=options, faults=faults, profile=profile)


def kinds_of(profile: str, tier: str) -> tuple[str, ...]:
    """Return the kinds of fault that *profile* can inject in *tier*."""
    return tuple(dict.fromkeys([template.do[0] for template, _ in _fault_event_pairs(profile, tier)]))


def _with_kinds(profile: Profile, kinds: tuple[str, ...]) -> Profile:
    """Return *profile* with only the faults of these *kinds*, which every run uses. No member stays faulty."""
    templates = [
        attrs.evolve(template, do=tuple([do for do in template.do if do in kinds]), profile=profile.name, chance=1.0)
        for template in profile.templates
    ]
    options = dict(profile.options)
    if isinstance(sizes := options.get(("nodes",)), list):  # A single node has no links that could fail.
        options["nodes",] = [size for size in sizes if size > 1] or sizes
    return attrs.evolve(profile, core=0.0, options=options, templates=tuple(templates))


# ------------------------------------------------------------------ forced combinations


def _rotate_selection[T](seed: int, items: Sequence[T], size: int) -> list[T]:
    """Return up to *size* of *items*. The selection rotates with the seed, so every item is eventually selected.

    The rotation uses a prime modulus, so that no item is skipped even if the caller passes only every n-th seed. That
    happens when a series of runs alternates between n profiles (kinds of run).
    """
    if not size:
        return []
    prime = _next_prime(len(items))
    numbers = ((seed + slot * (prime // size)) % prime for slot in range(size))
    return [items[number] for number in numbers if number < len(items)]


@cache
def _next_prime(minimum: int) -> int:
    return next(number for number in count(minimum) if all(number % other for other in range(2, number)))


@cache
def _pairs_of_features(profile: str) -> tuple[tuple[str, str], ...]:
    return tuple(combinations((feature.name for feature in load_profile(profile).features), 2))


@cache
def _fault_event_pairs(profile: str, tier: str) -> tuple[tuple[FaultTemplate, str], ...]:
    """Return every pair of a fault kind in *profile* and a rare event that can trigger it."""
    kinds = {
        do: attrs.evolve(template, do=(do,), node=(NODE, NODE, OTHER, LEADER), until=())
        for template in load_profile(profile).templates
        for do in template.do
        if TIER_BY_FAULT.get(do, tier) == tier and do != "heal"
    }
    return tuple(product(kinds.values(), RARE_EVENTS))


TARGETED_REPEAT_FACTOR: Final = 4


def _draw_targeted_fault(rng: KeyedRandom, options: Options, template: FaultTemplate, event: str, id: str) -> Fault:
    """Return a fault that starts at an early occurrence of *event*, and repeats as the event keeps occurring."""
    gap_max = TRIGGER_GAP_MAX.get(event, 1)
    start = Trigger(event=event, nth=rng.between(1, gap_max, "nth", id), every=TARGETED_REPEAT_FACTOR * gap_max)
    return _draw_fault(rng, options, template, id, start)


# ------------------------------------------------------------------ options


def _draw_options(
    rng: KeyedRandom, profile: Profile, nodes: int | None, fixed_options: dict[str, Any], wanted: Container[str]
) -> Options:
    """Draw the options of a run. The features in *wanted* are always included."""
    data = dict(fixed_options)
    drawn = dict(profile.options)
    for feature in profile.features:
        selected = _uses_profile(rng, profile, feature.profile) and rng.chance(feature.chance, "feature", feature.name)
        if selected or feature.name in wanted:
            drawn |= feature.options
    for path, spec in drawn.items():
        section = data
        for part in path[:-1]:
            section = section.setdefault(part, {})
        section[path[-1]] = _draw_value(rng, spec, "option", *path)
    if nodes is not None:
        data["nodes"] = nodes
    for name, value in data.items():
        if value == "nodes":
            data[name] = data["nodes"]
    return _limit_load(options_from_json(Options, data))


def _limit_load(options: Options) -> Options:
    """Return *options*, with clients limited to one operation at a time if they could overload the cluster."""
    if not options.may_overload:
        return options
    return attrs.evolve(options, workload=attrs.evolve(options.workload, ahead=1, burst=1))


def _with_failover(rng: KeyedRandom, options: Options) -> Options:
    """For half of the eligible runs, return the options with extra clients that fail over between members.

    A run is eligible if it has enough time and request capacity for those clients.
    """
    fits = (
        options.duration_ns >= 20 * SECOND
        and options.data_version >= SESSION_OWNERS_SINCE
        and options.requests_max >= 1000
    )
    if options.failover or (fits and rng.chance(0.5, "failover")):
        return attrs.evolve(options, failover=True, sessions_max=options.sessions_max + 2)
    return options


def _uses_profile(rng: KeyedRandom, profile: Profile, name: str) -> bool:
    """Return whether this run uses the profile called *name*, which *profile* includes.

    A profile is a set of options and faults. Each run uses a random subset of the included profiles, but always uses
    those in ``BASE_PROFILES``.
    """
    return name in (profile.name, *BASE_PROFILES) or rng.chance(profile.chance, "profile", name)


def _draw_value(rng: KeyedRandom, spec: Any, *key: str | int) -> Any:
    """Draw a value from *spec*: an item of a list, a number in a range, or otherwise *spec* itself."""
    if isinstance(spec, list | tuple):
        return rng.choice(spec, *key)
    if not isinstance(spec, dict):
        return spec
    low, high = spec.get("from", 0), spec["to"]
    if isinstance(high, int):
        return rng.between(low, high, *key)
    return round(low + (high - low) * rng.fraction(*key), 4)


def _draw_healthy_quorum(rng: KeyedRandom, options: Options) -> tuple[str, ...]:
    """Choose the members that recover when fault injection ends. The other members stay faulty.

    The result is a random majority that leaves out at least one member, or () if the cluster is too small for that.
    """
    names = rng.shuffled(member_names(options.nodes), "core", "names")
    smallest, largest = options.nodes // 2 + 1, options.nodes - 1
    if smallest > largest:
        return ()
    return tuple(sorted(names[: rng.between(smallest, largest, "core", "size")]))


REDIS_CLIENTS_MAX: Final = 2
"""The maximum number of Redis clients in a generated run."""

RPC_CLIENTS_MAX: Final = 3
"""The maximum number of remote clients in a generated run."""

SPLIT_PAIR_PROBABILITY: Final = 0.3
"""The fraction of eligible runs in which two members cannot reach each other directly."""

RELAY_LOG_ENTRIES_MIN: Final = 1_000
"""The minimum number of log entries kept in runs in which a third member relays messages between two others.

With a shorter log a follower could need a snapshot, and snapshots are not relayed.
"""


def _draw_split_pair(rng: KeyedRandom, options: Options, healthy_quorum: tuple[str, ...]) -> tuple[str, ...]:
    """Choose two members that will be unable to reach each other directly, or return () if the run has no such pair.

    The two are chosen among the members that recover when the faults end. A third such member must exist to relay their
    messages.
    """
    healthy = healthy_quorum or member_names(options.nodes)
    fits = (
        options.tier == "wire"
        and len(healthy) > 2
        and not options.operators
        and min(options.log_entries_kept, options.log_bytes_kept // CHANGE_BYTES) >= RELAY_LOG_ENTRIES_MIN
    )
    return tuple(rng.shuffled(healthy, "apart")[:2]) if fits and rng.chance(SPLIT_PAIR_PROBABILITY, "apart") else ()


# ------------------------------------------------------------------ faults


def draw_faults(rng: KeyedRandom, profile: Profile, options: Options, *, times_min: int = 0) -> list[Fault]:
    """Draw the faults of a run. Each starts before the heal time, at which fault injection ends."""
    templates = (
        attrs.evolve(
            template, do=tuple(do for do in template.do if TIER_BY_FAULT.get(do, options.tier) == options.tier)
        )
        for template in profile.templates
    )
    chosen = [
        template
        for template in templates
        if template.do
        and _uses_profile(rng, profile, template.profile)
        and rng.chance(template.chance, "feature", template.name)
    ]
    rare = [template for template in chosen if template.times is not None]
    usual = [template for template in chosen if template.times is None]
    faults = []
    for template in rare:
        for number in range(max(times_min, _draw_value(rng, template.times, "times", template.name))):
            id = f"{template.name}.{number + 1}"
            faults.append(_draw_fault(rng, options, template, id, _draw_start(rng, options, template, id)))
    if not usual:
        return faults
    # Each run picks a few trigger events and hits them repeatedly. Some runs use only random times.
    events = [event for event in TRIGGER_GAP_MAX if rng.chance(0.2, "feature", "trigger", event)]
    triggered = rng.choice((0.0, 0.5, 0.95), "triggered") if events else 0.0
    event_counts = dict.fromkeys(TRIGGER_GAP_MAX, 0)
    spacing = rng.choice((100, 200, 500, 1500), "spacing") * MS
    for number in range(1, options.heal_at_ns // spacing + 1):
        id = f"f{number}"
        template = rng.choice(usual, "kind", id)
        trigger_events = template.when or events
        start: int | Trigger
        if trigger_events and rng.chance(max(triggered, 0.5 if template.when else 0.0), "triggered", id):
            event = rng.choice(trigger_events, "trigger", id)
            event_counts[event] += rng.between(1, TRIGGER_GAP_MAX[event], "nth", id)
            start = Trigger(event=event, nth=event_counts[event])
        else:
            start = _floor_to_ms(rng.between(0, options.heal_at_ns, "at", id))
        faults.append(_draw_fault(rng, options, template, id, start))
    return faults


def _draw_start(rng: KeyedRandom, options: Options, template: FaultTemplate, id: str) -> int | Trigger:
    """Draw the start time or the trigger of a fault.

    This function is used for faults whose *template* specifies a fixed number of faults per run.
    """
    if template.at is not None:
        return _draw_duration(rng, options, template.at, "at", id)
    if not template.when:
        return _floor_to_ms(rng.between(0, options.heal_at_ns // 2, "at", id))
    event = rng.choice(template.when, "trigger", id)
    nth = _draw_value(rng, template.first or {"from": 1, "to": TRIGGER_GAP_MAX.get(event, 1)}, "nth", id)
    return Trigger(event=event, nth=nth, every=_draw_value(rng, template.each, "each", id))


def _draw_fault(rng: KeyedRandom, options: Options, template: FaultTemplate, id: str, start: int | Trigger) -> Fault:
    do = rng.choice(template.do, "do", id)
    triggered = isinstance(start, Trigger)
    names = options.names
    target = _draw_value(rng, template.node, "node", id)
    node = rng.choice(names, "any", id) if target == ANY_NODE or (target in (NODE, OTHER) and not triggered) else target
    groups: tuple[tuple[str, ...], ...] = ()
    if do in GROUPS_REQUIRED:
        groups = _draw_groups(rng, names, shape=_draw_value(rng, template.shape, "shape", id), do=do, node=node, id=id)
    every = 0 if triggered else parse_duration(_draw_value(rng, template.every, "every", id))
    length = _draw_duration(rng, options, template.for_, "for", id)
    until = None
    if template.until:
        event = rng.choice(template.until, "until", id)
        until = Trigger(event=event, nth=rng.between(1, TRIGGER_GAP_MAX.get(event, 1), "until nth", id))
        length = _parse_length(options, template.for_["to"])
    return Fault(
        id=id,
        do=do,
        at=None if isinstance(start, Trigger) else start,
        when=start if isinstance(start, Trigger) else None,
        after_ns=_draw_duration(rng, options, template.after, "after", id) if triggered else 0,
        every_ns=every,
        node=None if groups or do in CLUSTER_WIDE_FAULTS else node,
        groups=groups,
        for_ns=length,
        until=until,
        amount=float(_draw_value(rng, template.amount, "amount", id)),
    )


def _draw_duration(rng: KeyedRandom, options: Options, spec: Any, *key: str) -> int:
    """Draw a duration from *spec*, which is a single value, a list of choices or a range.

    If the range has no lower bound, half of the drawn durations are at most 3 election timeouts. The other half span
    the whole range, with a bias towards short durations.
    """
    if not isinstance(spec, dict):
        return parse_duration(_draw_value(rng, spec, *key))
    low, high = (_parse_length(options, spec.get(end, "0s")) for end in ("from", "to"))
    if low:
        return _floor_to_ms(rng.between(low, high, *key))
    if rng.chance(0.5, *key, "election"):
        length = int(min(high, 3 * options.election_timeout_ns) * rng.fraction(*key))
    else:
        length = int(high // rng.choice((1, 3, 20), "brevity") * rng.fraction(*key) ** 2)
    return _floor_to_ms(length) + MS


def _parse_length(options: Options, text: str) -> int:
    """Return *text* in nanoseconds. *text* is a duration, or a percentage of the time until the faults end."""
    return options.heal_at_ns * int(text[:-1]) // 100 if text.endswith("%") else parse_duration(text)


def _floor_to_ms(ns: int) -> int:
    return ns // MS * MS


def _draw_groups(
    rng: KeyedRandom, names: tuple[str, ...], *, shape: str, do: str, node: str, id: str
) -> tuple[tuple[str, ...], ...]:
    """Split the members into two groups according to *shape*; see ``FaultTemplate``."""
    order = rng.shuffled(names, "groups", id)
    if do == "ring":
        return (tuple(order),)
    half = max(1, len(order) // 2)
    if shape == "leader":
        groups: tuple[tuple[str, ...], ...] = ((LEADER,), (REST,))
    elif shape == "pair" and node != ALL_NODES:
        groups = ((node,), (FOLLOWER,))
    elif shape == "around" and node != ALL_NODES:
        groups = ((node, *order[: rng.between(0, half - 1, "cut", id)]), (REST,))
    elif shape == "bridge" and len(order) > 2:
        groups = (tuple(order[1 : 1 + half]), tuple(order[1 + half :]))
    else:
        cut = rng.between(1, max(1, len(order) - 1), "cut", id)
        groups = (tuple(order[:cut]), tuple(order[cut:]))
    return (groups[1], groups[0]) if rng.chance(0.5, "reversed", id) else groups
