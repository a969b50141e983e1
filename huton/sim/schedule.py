"""Schedules. A schedule is the complete description of one simulation run; the simulator only executes it.

A schedule is stored as JSON Lines, so that it can be saved, read, edited and replayed. The first line holds the options
(see ``huton/sim/options.py``; omitted ones take their defaults). Each further line is a fault:

    {"v": 2, "seed": 48113, "nodes": 3, "duration": "20s", "network": {"loss": 0.02}, "found": "election-safety"}
    {"id": "f3", "do": "crash", "when": {"event": "vote_granted", "nth": 2}, "node": "$node", "for": "40ms"}
    {"id": "f7", "do": "partition", "at": "2.15s", "groups": [["n1", "n2"], ["n3"]], "for": "100ms", "every": "300ms"}
    {"id": "f9", "do": "one_way", "when": {"event": "became_leader", "every": 1}, "after": "5ms",
     "groups": [["$node"], ["$rest"]], "for": "700ms"}   (on one line)

A fault lasts ``for`` a duration, or ``until`` an event has occurred ``nth`` times since the fault started. With both,
whichever comes first ends it:

    {"id": "f11", "do": "isolate", "at": "2s", "node": "n1", "for": "3s", "until": {"event": "compacted", "nth": 5}}

Lines can also describe individual operations and messages; see ``huton/sim/scripted_events.py``.

Placeholders can replace node names: "$node" is the node where the ``when`` event occurred, and "$leader" is the current
leader. "$follower" is another node, drawn each time the fault starts. As a ``node``, "*" means all nodes. In
``groups``, "$rest" means all nodes that no group names.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable
from typing import Any, Final

import attrs

from huton.sim.fault_kinds import (
    ALL_NODES,
    FOLLOWER,
    LEADER,
    NODE,
    OTHER,
    REST,
    Fault,
    Trigger,
    validate_fault,
)
from huton.sim.options import (
    Options,
    coerce_int,
    format_duration,
    member_names,
    options_from_json,
    options_to_json,
    parse_duration,
)
from huton.sim.scripted_events import Delivery, ScriptedCall, call_from_json, delivery_from_json, event_to_json

SCHEDULE_VERSION: Final = 2


class ScheduleError(ValueError):
    """A line of a schedule is invalid."""


@attrs.frozen(kw_only=True)
class Schedule:
    """The complete input of a run. The same schedule gives the same run on any machine.

    Attributes:
        seed: the seed of all random decisions, such as delays, timeouts and client operations.
        profile: the profile that generated the schedule, or "".
        found: the check that the run once failed, or "".
        calls: the scripted client operations, or None if clients generate their own.
        all_scripted: whether Redis clients and remote clients are scripted too.
        deliveries: the scripted delivery of individual messages.
    """

    seed: int
    options: Options = attrs.Factory(Options)
    faults: tuple[Fault, ...] = ()
    profile: str = ""
    found: str = ""
    calls: tuple[ScriptedCall, ...] | None = None
    all_scripted: bool = False
    deliveries: tuple[Delivery, ...] = ()


def write_schedule(schedule: Schedule) -> str:
    """Return *schedule* as JSON Lines."""
    header: dict[str, Any] = {"v": SCHEDULE_VERSION, "seed": schedule.seed}
    for name in ("profile", "found"):
        if getattr(schedule, name):
            header[name] = getattr(schedule, name)
    if schedule.calls is not None:
        header["scripted"] = "all" if schedule.all_scripted else True
    header |= options_to_json(schedule.options)
    script: tuple[ScriptedCall | Delivery, ...] = (*(schedule.calls or ()), *schedule.deliveries)
    lines = (header, *map(_fault_to_json, schedule.faults), *map(event_to_json, script))
    return "".join(json.dumps(line) + "\n" for line in lines)


def read_schedule(text: str) -> Schedule:
    """Parse a schedule. Blank lines and lines that start with ``#`` or ``//`` are skipped.

    Raises:
        ScheduleError: the schedule is invalid. The message names the line.
    """
    numbered = enumerate(text.split("\n"), start=1)
    lines = [
        (number, record)
        for number, record in numbered
        if record.strip() and not record.lstrip().startswith(("#", "//"))
    ]
    if not lines:
        raise ScheduleError("empty")
    number = lines[0][0]
    try:
        schedule = _header_from_json(_parse_object(lines[0][1]))
        members = schedule.options.names
        faults: dict[str, Fault] = {}
        calls: list[ScriptedCall] = []
        deliveries: list[Delivery] = []
        for number, content in lines[1:]:  # noqa: B007  # the error handlers below use `number`
            record = _parse_object(content)
            if "client" in record:
                if schedule.calls is None:
                    raise ScheduleError("client operations require the option `scripted` in the schedule's first line")
                calls.append(call_from_json(record, schedule.options))
                if calls[-1].is_remote and not schedule.all_scripted:
                    raise ScheduleError('operations of Redis and remote clients require `scripted` to be "all"')
                continue
            if "message" in record:
                deliveries.append(delivery_from_json(record, schedule.options))
                continue
            fault = _fault_from_json(record, members)
            if fault.id in faults:
                raise ScheduleError(f"duplicate fault id {fault.id!r}")
            faults[fault.id] = fault
        scripted_calls = None if schedule.calls is None else tuple(calls)
        return attrs.evolve(schedule, faults=tuple(faults.values()), calls=scripted_calls, deliveries=tuple(deliveries))
    except KeyError as error:
        raise ScheduleError(f"line {number}: missing key {error}") from None
    except (ValueError, TypeError, AttributeError) as error:
        raise ScheduleError(f"line {number}: {error}") from None


def change_schedule(schedule: Schedule, *, without: Iterable[str] = (), changes: Iterable[str] = ()) -> Schedule:
    """Return a copy of *schedule* with some faults removed and some values changed.

    Args:
        without: the ids of the faults to remove.
        changes: ``ID.KEY=VALUE`` for a fault, or ``KEY=VALUE`` or ``SECTION.KEY=VALUE`` for the first line. A value is
            parsed as JSON if possible, and is otherwise a string.

    Raises:
        ScheduleError: a fault does not exist, or a change is invalid.
    """
    lines = [json.loads(line) for line in write_schedule(schedule).splitlines()]
    header, faults = lines[0], {record["id"]: record for record in lines[1:] if "id" in record}
    script = [record for record in lines[1:] if "id" not in record]
    for id in without:
        if faults.pop(id, None) is None:
            raise ScheduleError(f"no fault has the id {id!r}")
    for change in changes:
        name, equals, text = change.partition("=")
        path, _, key = name.rpartition(".")
        target = faults.get(path, header.get(path)) if path else header
        if not equals or not isinstance(target, dict):
            raise ScheduleError(f"expected ID.KEY=VALUE, KEY=VALUE or SECTION.KEY=VALUE, got {change!r}")
        try:
            target[key] = json.loads(text)
        except ValueError:
            target[key] = text
    return read_schedule("".join(json.dumps(line) + "\n" for line in (header, *faults.values(), *script)))


# ------------------------------------------------------------------ lines


HEADER_KEYS: Final = ("v", "seed", "profile", "found", "scripted")
"""The keys in the first line of a schedule file that are not simulator options."""

EXCERPT_CHARS_MAX: Final = 60
"""The maximum number of characters of a line that an error message quotes."""


def _parse_object(line: str) -> dict[str, Any]:
    try:
        found = json.loads(line.strip().removesuffix(","), parse_constant=_reject_constant)
    except json.JSONDecodeError as error:
        raise ScheduleError(
            f"expected a JSON object on one line, got {_excerpt(line)}: {error.msg} at column {error.colno}"
        ) from None
    except RecursionError:
        raise ScheduleError(f"{_excerpt(line)} is nested too deeply") from None
    if not isinstance(found, dict):
        raise ScheduleError(f"expected a JSON object, got {_excerpt(line)}")
    return found


def _excerpt(line: str) -> str:
    return line.strip() if len(line) < EXCERPT_CHARS_MAX else f"{line.strip()[:EXCERPT_CHARS_MAX]} ..."


def _reject_constant(name: str) -> None:
    raise ScheduleError(f"expected a finite number, got {name}")


def _header_from_json(record: dict[str, Any]) -> Schedule:
    if record["v"] != SCHEDULE_VERSION:
        raise ScheduleError(f"expected schedule version {SCHEDULE_VERSION}, got {record['v']!r}")
    rest = {key: value for key, value in record.items() if key not in HEADER_KEYS}
    seed = coerce_int(record["seed"])
    if type(seed) is not int:
        raise ScheduleError(f"seed must be an integer, got {seed!r}")
    options = options_from_json(Options, rest)
    _check_names(options.core, member_names(options.nodes))
    if options.core and 2 * len(set(options.core)) <= options.nodes:
        raise ScheduleError(
            f"the option `core` must name a majority of the {options.nodes} members, got {len(set(options.core))}"
        )
    return Schedule(
        seed=seed,
        options=options,
        profile=str(record.get("profile", "")),
        found=str(record.get("found", "")),
        calls=() if record.get("scripted") else None,
        all_scripted=record.get("scripted") == "all",
    )


DURATION_FIELDS: Final = {"at": "at", "after": "after_ns", "every": "every_ns", "for": "for_ns"}
"""Maps each key that holds a duration in a fault's JSON line to the matching field of ``Fault``."""


FAULT_KEY_TYPES: Final[dict[str, type | tuple[type, ...]]] = {
    "id": str,
    "do": str,
    "node": str,
    "groups": list,
    "amount": (int, float),
}
"""The expected type of each key in a fault's JSON line, apart from the keys that hold durations."""


def _fault_to_json(fault: Fault) -> dict[str, Any]:
    line: dict[str, Any] = {"id": fault.id, "do": fault.do}
    for key in ("when", "until"):
        trigger = getattr(fault, key)
        if trigger is not None:
            fields = attrs.fields_dict(Trigger)
            line[key] = {name: value for name, value in attrs.asdict(trigger).items() if value != fields[name].default}
    for key, name in DURATION_FIELDS.items():
        if getattr(fault, name) or (key == "at" and fault.at is not None):
            line[key] = format_duration(getattr(fault, name))
    for key in ("node", "groups", "amount"):
        if getattr(fault, key):
            line[key] = getattr(fault, key)
    return line


def _fault_from_json(record: dict[str, Any], members: tuple[str, ...]) -> Fault:
    unknown = sorted(record.keys() - {"when", "until", *FAULT_KEY_TYPES, *DURATION_FIELDS})
    if unknown:
        raise ScheduleError(f"unknown key {unknown[0]!r}")
    for key, kind in FAULT_KEY_TYPES.items():
        if key in record and not isinstance(record[key], kind):
            raise ScheduleError(f"invalid value {record[key]!r} for {key!r}")
    if not all(isinstance(group, list) for group in record.get("groups", ())):
        raise ScheduleError("`groups` must be a list of lists of names")
    fault = Fault(
        id=record["id"],
        do=record["do"],
        when=options_from_json(Trigger, record["when"]) if "when" in record else None,
        until=options_from_json(Trigger, record["until"]) if "until" in record else None,
        node=record.get("node"),
        groups=tuple(tuple(group) for group in record.get("groups", ())),
        amount=float(record.get("amount", 0)),
        **{name: parse_duration(record[key]) for key, name in DURATION_FIELDS.items() if key in record},
    )
    if problem := validate_fault(fault):
        raise ScheduleError(problem)
    valid_targets = (*members, NODE, OTHER, LEADER, FOLLOWER)
    _check_names([fault.node] if fault.node not in (None, ALL_NODES) else [], valid_targets)
    _check_names([name for group in fault.groups for name in group], (*valid_targets, REST))
    for trigger in (fault.when, fault.until):
        _check_names([trigger.node] if trigger is not None and trigger.node != ALL_NODES else [], members)
    return fault


def _check_names(names: Iterable[str | None], known: Collection[str | None]) -> None:
    """Reject unknown node names. A fault that targets a nonexistent node would silently test nothing."""
    for name in names:
        if name not in known:
            count = sum(other is not None and not other.startswith("$") for other in known)
            raise ScheduleError(f"{name!r} is not one of the {count} members")
