"""The benchmark of the embedded API computes its ratios correctly, and measures real stores."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks.__main__ import main
from benchmarks.embedded import TARGETS, Case, Target
from benchmarks.embedded_stalls import delay_percentiles, measure_stalls


def test_ratios_are_taken_within_each_round() -> None:
    """A round in which the whole machine is 10 times slower gives the same ratio."""
    small, large, peer_small, peer_large = (
        Case(store, "get", large=large) for store in "ab" for large in (False, True)
    )
    times = {small: [2, 20], large: [12, 120], peer_small: [1, 10], peer_large: [3, 30]}

    assert Target("", (large, peer_small), (small, peer_large), 1.5).ratios(times) == pytest.approx([2, 2])


def test_a_long_stall_counts_for_every_timer_that_it_delays() -> None:
    """One stall of 100 ms among 900 punctual ticks covers a tenth of the time, so it must show in the p99."""
    assert delay_percentiles([0.0] * 900 + [0.1]) == {"p50": 0, "p99": 90, "max": 100}


@pytest.mark.long
@pytest.mark.timing
def test_stalls_during_checkpoints_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The benchmark recognizes checkpoints by the node's log messages."""
    monkeypatch.setattr("benchmarks.embedded_stalls.LOADS", [("load", 1, 1000, True)])
    monkeypatch.setattr("benchmarks.embedded_stalls.VALUE", bytes(10_000))  # Each write causes a checkpoint.

    assert list(measure_stalls(tmp_path, 2.0)) == ["load", "load: during checkpoints"]


@pytest.mark.long
@pytest.mark.real_time
def test_the_quick_mode_prints_every_target(tmp_path: Path) -> None:
    pytest.importorskip("diskcache")
    options = ["--quick", "--rounds", "1", "--keys", "100", "--json", str(tmp_path / "result.json")]

    result = CliRunner().invoke(main, ["embedded", *options], catch_exceptions=False)

    assert [line.split(" | ")[0] for line in result.output.splitlines()[2:]] == [f"| {row.name}" for row in TARGETS]
    assert all(row["ratio"] > 0 for row in json.loads((tmp_path / "result.json").read_text())["targets"])
