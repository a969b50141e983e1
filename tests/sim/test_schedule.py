"""Reading, writing, validating and editing schedules."""

from __future__ import annotations

import json
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from huton.sim.faults.generator import draw_schedule
from huton.sim.options import SECOND, NetworkOptions, Options, format_duration, parse_duration
from huton.sim.profile import PROFILE_NAMES
from huton.sim.schedule import Fault, Schedule, ScheduleError, Trigger, change_schedule, read_schedule, write_schedule

HEADER = '{"v": 2, "seed": 5, "nodes": 3, "duration": "20s"}\n'


@given(st.integers(0, 10**13))
def test_duration_round_trips(ns: int) -> None:
    """A formatted duration parses back to the same number of nanoseconds."""
    assert parse_duration(format_duration(ns)) == ns


@pytest.mark.parametrize(
    ("text", "ns"), [("40ms", 40_000_000), ("2.15s", 2_150_000_000), ("1m", 60 * SECOND), ("7us", 7000)]
)
def test_duration_is_a_number_and_a_unit(text: str, ns: int) -> None:
    """Durations may have a decimal fraction and any supported unit."""
    assert parse_duration(text) == ns


@pytest.mark.slow
@given(st.integers(0, 10_000), st.sampled_from(PROFILE_NAMES), st.sampled_from([None, 1, 2, 3, 5]))
def test_generated_schedule_round_trips(seed: int, profile: str, nodes: int | None) -> None:
    """Writing a generated schedule and reading it back gives an equal schedule."""
    schedule = draw_schedule(seed, profile=profile, nodes=nodes, duration_ns=20 * SECOND)

    assert read_schedule(write_schedule(schedule)) == schedule


def test_header_contains_all_options() -> None:
    """Defaults are written too, so that changing a default does not change a saved run."""
    head = json.loads(write_schedule(Schedule(seed=5)).splitlines()[0])

    assert {"nodes", "duration", "heal_at", "network", "disk", "clocks", "workload", "session_idle"} <= head.keys()
    assert head["network"]["delay"] == "2ms"


def test_header_may_omit_options() -> None:
    """Omitted options take their defaults."""
    schedule = read_schedule('{"v": 2, "seed": 5, "nodes": 5, "network": {"loss": 0.25}}')

    assert schedule.options == Options(nodes=5, network=NetworkOptions(loss=0.25))


@pytest.mark.parametrize(
    ("head", "message"),
    [
        ("[2]", r"expected a JSON object, got \[2\]"),
        ('{"v": 2}', "missing key 'seed'"),
        ('{"v": 2, "seed": 5, "colour": 1}', "unknown option 'colour'"),
        ('{"v": 2, "seed": 5, "network": {"colour": 1}}', "unknown option 'colour'"),
        ('{"v": 2, "seed": 5, "network": 7}', "expected an object .* got 7"),
        ('{"v": 2, "seed": 5, "nodes": "many"}', "invalid value 'many' for nodes"),
        ('{"v": 2, "seed": 5, "nodes": 0}', "nodes must be at least 1"),
        ('{"v": 2, "seed": 1.7}', "seed must be an integer, got 1.7"),
        ('{"v": 2, "seed": 5, "network": {"loss": 7}}', "loss must be from 0 to 1, got 7"),
        ('{"v": 2, "seed": 5, "network": {"loss": -1}}', "loss must be from 0 to 1, got -1"),
        ('{"v": 2, "seed": 5, "workload": {"burst": 0}}', "burst must be at least 1"),
        ('{"v": 2, "seed": 5, "election_timeout": "0s"}', "election_timeout must be at least 1ms"),
        ('{"v": 2, "seed": 5, "duration": "5s", "heal_at": "12s"}', "heal_at 12s is after the end .* 5s"),
        ('{"v": 2, "seed": 5, "duration": "soon"}', "invalid duration 'soon'"),
        ('{"v": 2, "seed": 5, "duration": "1' + "0" * 400 + 's"}', "duration is too large"),
        ('{"v": 2, "seed": 5, "core": ' + "[" * 100_000 + "]" * 100_000 + "}", r".{60} \.\.\. is nested too deeply"),
        ('{"v": 2, "seed": 5, "core": ["n4", "n1"]}', "'n4' is not one of the 3 members"),
        ('{"v": 2, "seed": 5, "core": ["n1"]}', "the option `core` must name a majority of the 3 members"),
    ],
)
def test_invalid_header_is_rejected(head: str, message: str) -> None:
    """The error names line 1 and the problem."""
    with pytest.raises(ScheduleError, match="line 1: " + message):
        read_schedule(head)


@pytest.mark.parametrize("name", ["nodes", "spares", "operators", "redis", "clients", "burst", "ahead"])
def test_a_billion_of_anything_is_refused(name: str) -> None:
    """Such a count would exhaust memory before the run starts."""
    options: dict[str, object] = {name: 10**9}
    if name in ("clients", "burst", "ahead"):
        options = {"workload": options}

    with pytest.raises(ScheduleError, match=f"line 1: {name} must be at most 1000"):
        read_schedule(json.dumps({"v": 2, "seed": 5, **options}))


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('{"id": "f1", "do": "explode", "at": "1s"}', "unknown fault 'explode'"),
        ('{"id": "f1", "do": "crash", "node": "n1"}', "either `at` or `when`"),
        ('{"id": "f1", "do": "crash", "at": "1s"}', "needs a `node`"),
        ('{"id": "f1", "do": "crash", "at": "1s", "node": "$node"}', "require `when`"),
        ('{"id": "f1", "do": "partition", "at": "1s", "groups": [["n1"]]}', "needs `groups`"),
        ('{"id": "f1", "do": "one_way", "at": "1s", "groups": [["$node"], ["$rest"]]}', "require `when`"),
        ('{"id": "f1", "do": "crash", "at": "soon", "node": "n1"}', "invalid duration 'soon'"),
        ('{"id": "f1", "do": "crash", "when": {"event": "dawn"}, "node": "n1"}', "unknown event 'dawn'"),
        (
            '{"id": "f1", "do": "crash", "when": "committed", "node": "n1"}',
            "expected an object .* got 'committed'",
        ),
        ('{"id": "f1", "do": "crash", "when": {"evnt": "committed"}, "node": "n1"}', "unknown option 'evnt'"),
        ('{"id": "f1", "do": "crash", "when": {"nth": 1}, "node": "n1"}', "missing key 'event'"),
        (
            '{"id": "f1", "do": "crash", "when": {"event": "committed", "nth": "2"}, "node": "n1"}',
            "invalid value '2'",
        ),
        (
            '{"id": "f1", "do": "crash", "when": {"event": "committed", "every": "1s"}, "node": "n1"}',
            "invalid value '1s'",
        ),
        ('{"id": "f1", "do": "flaky", "at": "1s", "colour": 1}', "unknown key 'colour'"),
        ('{"id": "f1", "do": "flaky", "at": "1s", "amount": 0.5}', "flaky needs a duration"),
        ('{"id": "f1", "do": "slow_disk", "at": "1s", "node": "n1", "for": "1s", "amount": -1000}', "not be negative"),
        ('{"id": "f1", "do": "ring", "at": "1s"}', "one for a ring"),
        ('{"id": "f1", "do": "flaky", "at": "1s", "amount": 2}', "from 0 to 1, got 2.0"),
        ('{"id": "f1", "do": "flaky", "at": "1s", "until": {"event": "dawn"}}', "unknown event 'dawn'"),
        ('{"id": "f1", "do": "flaky", "at": "1s", "until": {"event": "committed", "nth": 0}}', "at least 1, got 0"),
        ('{"id": "f1", "do": "pause", "at": "1s", "node": "n1", "until": {"event": "committed"}}', "accept `until`"),
        ('{"do": "flaky", "at": "1s"}', "missing key 'id'"),
        ('{"id": "f1", "do": ["crash"], "at": "1s"}', "invalid value .* for 'do'"),
        ('{"id": "f1", "do": "flaky", "at": "1s", "for": "1s", "amount": "much"}', "'much' for 'amount'"),
        ('{"id": "f1", "do": "ring", "at": "1s", "for": "1s", "groups": ["n1", "n2"]}', "a list of lists of names"),
        ("[]", "expected a JSON object"),
        ("{", "on one line, got {: Expecting"),
        ("[", r"on one line, got \["),
        ('{"id": "f1", "do": "crash", "at": "1s", "node": "n1", "amount": NaN}', "finite number, got NaN"),
    ],
)
def test_invalid_fault_line_is_rejected(line: str, message: str) -> None:
    """The error names the line and the problem."""
    with pytest.raises(ScheduleError, match="line 2: .*" + message.replace("$", r"\$")):
        read_schedule(HEADER + line)


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ('{"id": "f1", "do": "crash", "at": "1s", "node": "n4"}', "n4"),
        ('{"id": "f1", "do": "crash", "at": "1s", "node": "$rest"}', "$rest"),
        (
            '{"id": "f1", "do": "isolate", "at": "1s", "node": "n1", "until": {"event": "committed", "node": "n9"}}',
            "n9",
        ),
        ('{"id": "f1", "do": "partition", "at": "1s", "groups": [["n1"], ["n9", "n2"]], "for": "1s"}', "n9"),
        ('{"id": "f1", "do": "partition", "at": "1s", "groups": [["*"], ["n2"]], "for": "1s"}', "*"),
    ],
)
def test_unknown_member_is_rejected(line: str, name: str) -> None:
    """A fault without a real target would silently test nothing."""
    with pytest.raises(ScheduleError, match=f"line 2: '{re.escape(name)}' is not one of the 3 members"):
        read_schedule(HEADER + line)


def test_parser_accepts_comments_commas_and_whole_floats() -> None:
    """Comment lines, trailing commas and integers written as 7.0 do not change the schedule."""
    line = '{"id": "f1", "do": "flaky", "at": "1s", "amount": 0.1, "until": {"event": "committed", "nth": %s}}'
    written = read_schedule(HEADER + line % "7")

    edited = HEADER.replace("3", "3.0").replace("5", "5.0")
    assert read_schedule(f"# what we saw\n{edited}\n  // and this\n{line % '7.0'},\n") == written


def test_duplicate_fault_id_is_rejected() -> None:
    """Ids must be unique, because they are the keys of a fault's random draws."""
    line = '{"id": "f1", "do": "flaky", "at": "1s", "amount": 0.1, "for": "1s"}\n'
    with pytest.raises(ScheduleError, match="duplicate fault id 'f1'"):
        read_schedule(HEADER + line + line)
    (fault,) = read_schedule(HEADER + line).faults
    assert fault == Fault(id="f1", do="flaky", at=SECOND, amount=0.1, for_ns=SECOND)


def test_another_version_is_refused() -> None:
    """A schedule from a newer simulator may have a different meaning."""
    with pytest.raises(ScheduleError, match="version 2, got 3"):
        read_schedule(HEADER.replace('"v": 2', '"v": 3'))


# ------------------------------------------------------------------ changes


FAULTY = (
    HEADER
    + '{"id": "f1", "do": "flaky", "at": "1s", "for": "1s"}\n{"id": "f.2", "do": "crash", "at": "2s", "node": "n1"}\n'
)


def test_a_schedule_can_be_changed_by_hand() -> None:
    """``change_schedule`` can remove a fault, change a fault's values, and change options."""
    changed = change_schedule(
        read_schedule(FAULTY), without=["f1"], changes=["f.2.for=3ms", "f.2.amount=0.5", "network.loss=0.1", "nodes=5"]
    )

    assert changed.faults == (Fault(id="f.2", do="crash", at=2 * SECOND, node="n1", for_ns=3_000_000, amount=0.5),)
    assert (changed.options.nodes, changed.options.network.loss) == (5, 0.1)


@pytest.mark.parametrize("change", ["f1", "f9.for=3ms", "f1.colour=1", "f1.at=soon"])
def test_invalid_change_is_rejected(change: str) -> None:
    """A malformed change, or an unknown fault, key or value, raises ``ScheduleError``."""
    with pytest.raises(ScheduleError):
        change_schedule(read_schedule(FAULTY), changes=[change])
    with pytest.raises(ScheduleError, match="no fault has the id 'f9'"):
        change_schedule(read_schedule(FAULTY), without=["f9"])


@pytest.mark.parametrize(
    ("trigger", "struck"),
    [
        (Trigger("committed"), [1]),
        (Trigger("committed", nth=3), [3]),
        (Trigger("committed", nth=2, every=3), [2, 5, 8]),
        (Trigger("committed", every=1), [1, 2, 3, 4, 5, 6, 7, 8, 9]),
    ],
)
def test_trigger_fires_at_nth_and_then_periodically(trigger: Trigger, struck: list[int]) -> None:
    """A trigger fires on the ``nth`` event, and again after each ``every`` further events."""
    assert [count for count in range(1, 10) if trigger.fires_at(count)] == struck
