"""The proof fails when it should. ``nox -s specs`` runs these tests, and checks the proof itself."""

from __future__ import annotations

import re

import pytest
from click.testing import CliRunner

from specs.models import find_models
from specs.proof import __main__ as command
from specs.proof import checker, example, protocol
from specs.proof.broken import BrokenRule, lose_term, refute
from specs.proof.invariant import CLAUSES
from specs.tlc import SPECS_DIR


def test_a_faulty_action_fails_the_proof(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(command, "ACTIONS", (lose_term,))

    assert not all(command.check_proof())
    assert "FAILED lose_term preserves votes_follow_terms: Z3 found a counterexample" in capsys.readouterr().out


def test_unknown_fails_the_proof(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(command, "ACTIONS", ())
    monkeypatch.setattr(command, "solve", lambda formulas: checker.solve(formulas, limit=1))

    assert not all(command.check_proof())
    assert "Z3 gave up" in capsys.readouterr().out


def test_a_correct_action_is_not_refuted() -> None:
    assert refute(BrokenRule("nothing is broken", protocol.maybe_commit)) is None


def test_the_example_run_stops_at_an_impossible_step() -> None:
    """Without the vote of n2, n1 cannot win."""
    campaign, _vote, win, *_ = example.RUN

    assert list(example.replay([campaign, win])) == [protocol.campaign]


def test_an_unknown_broken_rule_is_a_usage_error() -> None:
    result = CliRunner().invoke(command.main, ["--break", "no such rule"])

    assert result.exit_code == 2
    assert "the candidate's log is up to date" in result.output


def test_every_action_is_an_action_of_the_specification() -> None:
    specification = (SPECS_DIR / "Raft.tla").read_text()

    assert [action for action in protocol.ACTIONS if f"\n{action.__name__}(" not in specification] == []


def test_tlc_checks_every_clause() -> None:
    models = [model for model in find_models(full=True) if model.name.startswith("Proof")]
    correct = [model for model in models if model.expected_violation is None]

    assert correct
    for model in correct:
        checked = " ".join(re.findall(r"^INVARIANTS (.+)$", model.path.read_text(), re.MULTILINE)).split()
        assert checked == [clause.__name__ for clause in CLAUSES], model.name
