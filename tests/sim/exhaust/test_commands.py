"""The commands ``exhaust`` and ``exhaust-mutants``: their output, their exit codes, and the record of refutations."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from huton.core.raft.log import RaftLog
from huton.sim.__main__ import main
from huton.sim.exhaust import commands, refutations, search
from huton.sim.exhaust.refutations import Refutation, read_record, write_record
from huton.sim.exhaust.scopes import SCOPES
from huton.sim.mutation.mutants import find_mutants

ROOT = Path(__file__).parents[3]


def run_cli(*arguments: str) -> Result:
    return CliRunner().invoke(main, [*arguments, "--jobs", "1"], catch_exceptions=False)


@pytest.mark.slow
def test_a_result_comes_with_its_bounds() -> None:
    """A reader must see what "no violation" covers."""
    result = run_cli("exhaust", "two-changes")

    assert result.exit_code == 0
    for line in (
        "  terms    up to 1; every pre-vote succeeds at once",
        "           crash at n2: up to 1",
        "  disks    every write is synced at once",
        "a message is lost once its recipient has synced a later term",
    ):
        assert f"{line}\n" in result.output
    assert re.search(r"  result   finished, no violation: [\d,]{5} states, depth \d+", result.output)


def test_an_unfinished_search_shows_progress_and_is_no_success(monkeypatch: pytest.MonkeyPatch) -> None:
    """The exit code is that of a checker that ran out of its budget."""
    monkeypatch.setattr(commands, "PROGRESS_INTERVAL_S", 0)
    monkeypatch.setattr(search, "PROGRESS_STATES", 100)

    result = run_cli("exhaust", "elections", "--states-max", "150")

    assert result.exit_code == 6
    assert re.search(r"\[elections: 100 states, depth \d+, [\d.]+ CPU s, \d+ states waiting\]", result.output)
    assert "NOT FINISHED" in result.output


@pytest.mark.slow
def test_a_counterexample_is_told_step_by_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """Voters that ignore the candidate's log elect a leader without a committed entry."""
    monkeypatch.setattr(RaftLog, "is_up_to_date", lambda *arguments: True)

    result = run_cli("exhaust", "elections", "reads")

    assert result.exit_code == 1
    assert "   1. n1's election timer expires; n1 becomes candidate in term 1, has synced term 1" in result.output
    assert re.search(r"   8\. n\d votes for n\d in term 2; n\d becomes leader in term 2", result.output)
    assert re.search(r"leader-completeness: n\d is leader of term 2, but lacks committed entry 1", result.output)
    assert "reads:" not in result.output


def test_list_shows_every_scope() -> None:
    """No search runs."""
    output = run_cli("exhaust", "--list").output

    assert re.findall(r"^([\w-]+): ", output, re.MULTILINE) == list(SCOPES)
    assert "result" not in output


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("exhaust", "nothing"), "'nothing' is not one of 'elections'"),
        (("exhaust", "reads", "--full"), "expected scope names or --full, got both"),
        (("exhaust", "--mutant", "nothing"), "no mutant's name starts with nothing"),
        (("exhaust", "--mutant", "M30"), "expected one mutant, got M30-former"),
        (("exhaust", "--mutant", "Q1"), "Q1-busy-session-ends does not change huton.core.raft"),
        (("exhaust-mutants", "Q1-"), "has no line for this selection"),
        (("exhaust-mutants", "Q1-", "--record"), "none of these mutants changes huton.core.raft"),
        (("exhaust-mutants", "--record", "--one-per-scope"), "got both"),
    ],
)
def test_bad_arguments_are_usage_errors(arguments: tuple[str, ...], message: str) -> None:
    """The error names the cause."""
    result = run_cli(*arguments)

    assert result.exit_code == 2
    assert message in result.output


def test_the_record_has_25_mutants_of_the_core_and_covers_every_scope() -> None:
    """``exhaust-mutants`` checks that the lines are true."""
    mutants = {mutant.name: mutant for mutant in find_mutants()}
    recorded = {item.mutant for item in read_record()}

    assert len(recorded) >= 25
    assert all(edit.module.startswith("huton.core.raft.") for name in recorded for edit in mutants[name].edits)
    assert {item.scope for item in read_record()} == set(SCOPES)


@pytest.mark.slow
def test_a_mutant_is_refuted_with_one_command() -> None:
    """This is the command that the docs show to new readers."""
    command = [sys.executable, "-m", "huton.sim", "exhaust", "--mutant", "V5"]

    process = subprocess.run(command, capture_output=True, text=True, cwd=ROOT)

    assert process.returncode == 1, process.stderr
    assert process.stdout.startswith("Mutant V5-logs-compared-by-what-is-committed: A voter compares")
    assert "Violation of leader-completeness" in process.stdout


@pytest.mark.long
def test_record_replaces_a_line_that_is_no_longer_true(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A recorded mutant that survives is an error until the record is updated."""
    monkeypatch.setattr(refutations, "RECORD", tmp_path / "exhaust.txt")
    name, other = "V6-vote-outlives-its-term", Refutation("M01-vote-before-durable", "crashes", "term-durable", 2, 2)
    write_record([Refutation(name, "two-changes", "vote-due", 1, 1), other])

    stale = run_cli("exhaust-mutants", "V6-")
    updated = run_cli("exhaust-mutants", "V6-", "--record", "--scope", "two-changes", "--scope", "elections")

    assert (stale.exit_code, updated.exit_code) == (5, 0)
    assert f"{name} SURVIVED the scope two-changes" in stale.output
    assert [item[:3] for item in read_record()] == [other[:3], (name, "elections", "vote-due")]
