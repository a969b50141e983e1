"""What the names of an archive's objects say."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from huton.core.archive.catalog import BASE, PENDING, SEGMENT, Archived, Catalog, correct_times, parse_archived


def base(last: int, time_ms: int = 0) -> Archived:
    return Archived(last, 0, 0, 0, time_ms, BASE, 1)


def segment(first: int, last: int, time_ms: int = 0, kind: str = SEGMENT) -> Archived:
    return Archived(last, first, 0, 0, time_ms, kind, 1)


def test_a_name_has_all_attributes_but_the_size() -> None:
    archived = Archived(12, 3, 456, 7, 1_769_832_000_123, SEGMENT, 9)

    assert archived.name == "segments/00000000000000000012-3-456-7-20260131T040000.123Z.segment"
    assert parse_archived(archived.name, 9) == archived
    assert parse_archived(archived.name.replace("0131", "0132"), 9) is None
    assert parse_archived(f"{archived.name}.tmp", 9) is None


@settings(max_examples=60)
@given(st.sets(st.integers(0, 12), max_size=3), st.sets(st.tuples(st.integers(1, 12), st.integers(0, 3)), max_size=6))
def test_the_ranges_hold_the_entries_that_a_replay_reaches(bases: set[int], spans: set[tuple[int, int]]) -> None:
    reached = set(bases)
    for index in range(1, 20):
        if index - 1 in reached and any(first <= index <= first + more for first, more in spans):
            reached.add(index)

    catalog = Catalog([*map(base, bases), *[segment(first, first + more) for first, more in spans]])

    assert [index for run in catalog.ranges for index in range(run[0].last, run[-1].last + 1)] == sorted(reached)


@pytest.mark.parametrize(("kind", "last"), [(PENDING, 2), (SEGMENT, 9)])
def test_only_a_pending_segment_may_lack_its_base(kind: str, last: int) -> None:
    assert Catalog([base(1), segment(2, 2), segment(8, 9, kind=kind)]).last.last == last


@pytest.mark.parametrize("errors", [(0, 9, 9, 9, 0), (0, -9, -9, -9, 0), (0, -9, 9, 9, 0)])
def test_times_are_corrected_once_the_clock_returns(errors: tuple[int, ...]) -> None:
    objects = [Archived(n, n, n * 10**9, 0, (100 + n + error) * 1000, SEGMENT, 1) for n, error in enumerate(errors, 1)]

    corrected = correct_times(objects)

    assert [each.time_ms for each in corrected] == [101_000, 102_000, 103_000, 104_000, 105_000]
    assert [each.name for each in corrected] == [each.name for each in objects]
    assert correct_times(objects[:-1]) == objects[:-1]


@pytest.mark.parametrize("wrong_ms", [0, 10**9])
def test_a_clock_that_was_wrong_for_a_moment_affects_no_other_restore(wrong_ms: int) -> None:
    times = [100, 200, 300, 400, wrong_ms, 600, 700, 800]
    catalog = Catalog([base(0, 50), *[segment(index, index, time) for index, time in enumerate(times, 1)]])

    assert [catalog.last_until(time).last for time in (250, 750)] == [2, 7]
    assert catalog.last_until(49) is None
