"""A smoke test of the task benchmark, without the systems that it compares."""

from __future__ import annotations

import pytest

from benchmarks.tasks import format_tasks, measure_sleepers

pytestmark = [pytest.mark.real_time, pytest.mark.long]


def test_workers_are_measured_with_and_without_sleepers(tmp_path) -> None:
    results = measure_sleepers(tmp_path, rounds=1, runs=4, sleepers=10)

    assert all(figure > 0 for figures in results.values() for figure in figures.values())
    assert format_tasks(results)[-1].startswith("| huton, 10 asleep |")
