"""Translation of the Raft cores' steps into actions of the specification."""

from __future__ import annotations

import re

import pytest
from click.testing import CliRunner

from huton.core.raft.types import Configuration
from huton.sim.options import SECOND
from specs.__main__ import main
from specs.recorder import SoleCommit
from specs.steps import SpecTrace, make_trace
from specs.tlc import SPECS_DIR
from specs.traces import record_trace, uncovered_lines
from tests.sim.worlds import calm_schedule, with_faults


def actions_of(trace: SpecTrace) -> list[str]:
    return [step.action for step in trace.steps]


@pytest.mark.slow
def test_a_fault_free_run_is_an_election_then_replication() -> None:
    """One server campaigns, wins the votes, and then replicates entries."""
    trace = record_trace("calm", calm_schedule(duration_ns=2 * SECOND))

    first = list(dict.fromkeys(actions_of(trace)))
    assert [name for name in first if name not in ("nothing", "persisted")] == [
        "campaign",
        "handle_request_vote",
        "handle_vote_reply",
        "handle_propose",
        "handle_append_entries",
        "maybe_commit",
        "handle_commit_learned",
    ]
    assert trace.failure is None
    assert trace.terms == 1


@pytest.mark.slow
def test_a_crash_is_a_new_state() -> None:
    schedule = with_faults(
        calm_schedule(duration_ns=4 * SECOND), '{"id": "f1", "do": "crash", "at": "1s", "node": "n1", "for": "20ms"}'
    )

    assert actions_of(record_trace("crash", schedule)).count("new_state") == 1


def test_a_commit_in_one_step_is_three_ordinary_actions() -> None:
    trace = record_trace(
        "alone",
        calm_schedule(duration_ns=2 * SECOND, nodes=1, sole_commits=1.0, data_version=10, build_version=10),
        100,
    )
    steps = [step for step in trace.steps if isinstance(trace.records[step.record].event, SoleCommit)]

    assert [(step.action, bool(step.core)) for step in steps[:3]] == [
        ("handle_propose", False),
        ("persisted", False),
        ("maybe_commit", True),
    ]


def test_each_record_ends_in_one_step_that_is_compared() -> None:
    """Only the last action of a record carries the core's state."""
    trace = record_trace("calm", calm_schedule(duration_ns=2 * SECOND), 500)

    assert [step.record for step in trace.steps if step.core] == list(range(500))


def test_uncovered_lines_are_reported() -> None:
    """Without any coverage, every handler line is reported, but no comment."""
    lines = uncovered_lines({})

    source = (SPECS_DIR / "Raft.tla").read_text()
    assert len(lines) > 50
    assert all(re.fullmatch(r"Raft\.tla:\d+: .+", line) for line in lines)
    assert any("Becomes(n, Observed(server[n], t))" in line for line in lines)
    assert not any(line.partition(": ")[2].startswith("\\*") for line in lines)
    assert "Retired(s)" in source


def test_a_run_that_fails_before_any_member_starts_has_an_empty_trace() -> None:
    trace = make_trace("empty", [], (), Configuration(()), "state-machine-safety")

    assert (trace.steps, trace.terms) == ((), 1)


def test_a_successful_run_without_steps_fails_the_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("specs.__main__.record_trace", lambda name, *_: make_trace(name, [], (), Configuration(())))

    result = CliRunner().invoke(main, ["traces", "--seeds", "1"])

    assert result.exit_code == 1
    assert "recorded no steps of the core: seed 1" in result.stderr
