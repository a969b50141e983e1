"""Recognize native timeouts in changed code."""

from __future__ import annotations

import pytest

from huton.tasks._workflows.timeout_snapshots import TOLERANCE_S, WAITS_MAX, TimeoutSnapshot, places_in_branches


@pytest.mark.parametrize(
    ("stored", "later", "waits", "is_reached"),
    [
        ("", None, "", True),
        ("", None, "x", True),
        ("abc", None, "abc", True),
        ("abc", None, "a", True),  # It has lost branches.
        ("abc", None, "cx", True),
        ("abc", None, "abx", False),
        ("abc", None, "", False),
        ("abc", None, "d", False),
        ("abc", "d", "dx", True),
    ],
)
def test_a_replay_reaches_a_snapshot_at_its_waits(stored, later, waits, is_reached):
    assert TimeoutSnapshot({}, {}, list(stored), later).is_reached(list(waits)) == is_reached


@pytest.mark.parametrize(
    ("functions", "names"),
    [
        ("ffg", {0: "A", 1: "B", 2: "C"}),
        ("gff", {1: "A", 2: "B", 0: "C"}),
        ("xyz", {0: "A", 1: "B", 2: "C"}),  # Renamed.
        ("fgg", {0: "A", 1: "B", 2: "C"}),
        ("xffg", {1: "A", 2: "B", 3: "C"}),
        ("fffg", {3: "C"}),  # Any of the three could be the new one.
        ("fg", {1: "C"}),
        ("", {}),
    ],
)
def test_timeouts_are_matched_by_function_or_else_by_position(functions, names):
    snapshot = TimeoutSnapshot({"f": 2, "g": 1}, {"A": (0, "f", 0), "B": (1, "f", 1), "C": (2, "g", 0)}, [])

    assert snapshot.match(functions, [None] * len(functions)) == names


@pytest.mark.parametrize(
    ("branches", "names"),
    [
        ([None, "a", "a", "b"], {0: "main", 1: "a1", 2: "a2", 3: "b"}),
        ([None, "b", "a", "a"], {0: "main", 1: "b", 2: "a1", 3: "a2"}),
        ([None, "x", "x", "y"], {0: "main", 1: "a1", 2: "a2", 3: "b"}),
        (["b", "a", "a", "a", "c"], {0: "b"}),
        (["b", None, "x", "x"], {0: "b", 1: "a1", 2: "a2"}),
    ],
)
def test_a_branch_keeps_its_timeouts_wherever_it_has_moved(branches, names):
    timeouts = {name: (position, "f", position) for position, name in enumerate(["main", "a1", "a2", "b"])}
    # This is stored data.
    places = {"a1": ["a", 1, 2], "a2": ["a", 2, 2], "b": ["b", 1, 1]}

    assert list(places_in_branches([None, "a", "a", "b"]).values()) == list(places.values())
    assert TimeoutSnapshot({"f": 4}, timeouts, [], branches=places).match("f" * len(branches), branches) == names


WAITS = [str(number) for number in range(WAITS_MAX)]


@pytest.mark.parametrize(
    ("waits", "durations", "names"),
    [
        (WAITS, [20, 10, 30], "ABCD"),
        (["older", *WAITS], [20, 10, 30], "ABCD"),
        (WAITS[::-1], [10, 20, 30], "ABCD"),
        (WAITS[::-1], [20, 10, 30], "BACD"),
        (WAITS[::-1], [30, 10, 20, 5], "CABD"),
        (WAITS[::-1], [20 + TOLERANCE_S, 10, 30], "BACD"),
        (WAITS[::-1], [20 + 2 * TOLERANCE_S, 10, 30], "ABCD"),  # The code has changed a duration.
        (WAITS[::-1], [20, 10], "BACD"),
    ],
)
def test_timeouts_without_a_branch_follow_their_durations_if_the_waits_have_moved(waits, durations, names):
    snapshot = TimeoutSnapshot({}, {}, WAITS, durations={"A": 10, "B": 20, "C": 30})

    assert snapshot.reorder(dict(enumerate("ABCD")), waits, dict(enumerate(durations))) == dict(enumerate(names))
