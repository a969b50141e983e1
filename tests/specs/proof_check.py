"""The proof fails when it should. ``nox -s specs`` runs these tests, and checks the proof itself."""

from __future__ import annotations

import attrs
import pytest
from click.testing import CliRunner

from specs.models import find_models
from specs.proof import __main__ as command
from specs.proof import checker, example, invariant, protocol, reads, sessions, theorems
from specs.proof.broken import BrokenRule, broken_rules, lose_term, refute
from specs.proof.evaluate import replay
from specs.proof.facts import Facts
from specs.proof.logic import i, u
from specs.proof.majorities import majority_obligations
from specs.tlc import SPECS_DIR


def test_a_faulty_action_fails_the_proof(capsys: pytest.CaptureFixture[str]) -> None:
    assert not all(command.check_obligations("lose_term preserves", "", checker.step_obligations(lose_term), lose_term))
    assert "FAILED lose_term preserves votes_follow_terms: Z3 found a counterexample" in capsys.readouterr().out


def test_unknown_fails_the_proof(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(command, "ACTIONS", ())
    monkeypatch.setattr(command, "solve", lambda formulas: checker.solve(formulas, limit=1))

    assert not all(command.check_proof())
    assert "Z3 gave up" in capsys.readouterr().out


def test_a_faulty_action_fails_a_clause_about_existing_values() -> None:
    """The checker chooses these values itself, and must not assume what it has to prove."""
    (rule,) = [rule for rule in broken_rules() if "the previous change is committed" in rule.description]
    (obligation,) = [each for each in checker.step_obligations(rule.action) if each.name == "changes_follow_commits"]

    assert checker.solve(obligation.formulas).result == "sat"


def test_the_facts_of_each_theorem_are_consistent() -> None:
    """Contradictory facts would prove anything."""
    assert {checker.solve(each.formulas[:-1]).result for each in checker.theorem_obligations()} == {"sat"}


def test_a_proof_cannot_use_its_own_theorem(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checker, "THEOREMS", {theorems.log_matching: lambda facts: facts.use(theorems.log_matching)})

    with pytest.raises(AssertionError, match="log_matching is not proved yet"):
        list(checker.theorem_obligations())


def test_induction_alone_proves_no_theorem(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checker, "THEOREMS", {theorems.leaders_have_commits: lambda facts: facts.induction(u)})

    assert [checker.solve(each.formulas).result for each in checker.theorem_obligations()] == ["sat"]


def test_a_proof_cannot_use_induction_twice() -> None:
    facts = Facts(invariant.CLAUSES, theorems.leaders_have_commits)
    facts.induction(u)

    with pytest.raises(AssertionError, match="only once"):
        facts.induction(i)


def test_majorities_need_not_intersect_if_two_voters_change() -> None:
    failed = [each.name for each in majority_obligations(changed_max=2) if checker.solve(each.formulas).result == "sat"]

    assert failed == ["a change of one voter"]


def test_a_correct_action_is_not_refuted() -> None:
    assert refute(BrokenRule("nothing is broken", protocol.maybe_commit)) is None


def test_a_run_reports_an_impossible_step() -> None:
    """Without the vote of b, a cannot win."""
    campaign, _vote, win, *_ = example.RUN

    assert replay((campaign, win)).unmet == ((protocol.handle_vote_reply, "a quorum voted for it"),)


def test_the_example_run_loses_no_committed_entry() -> None:
    assert replay(example.RUN).satisfies(theorems.leader_completeness)


def test_an_unknown_broken_rule_is_a_usage_error() -> None:
    result = CliRunner().invoke(command.main, ["--break", "no such rule"])

    assert result.exit_code == 2
    assert "the candidate's log is up to date" in result.output


def test_every_action_is_an_action_of_the_specification() -> None:
    specification = (SPECS_DIR / "Raft.tla").read_text() + (SPECS_DIR / "RaftChanges.tla").read_text()

    assert [action for action in protocol.ACTIONS if f"\n{action.__name__}(" not in specification] == []


def test_tlc_checks_every_step() -> None:
    models = [model for model in find_models(full=True) if model.name.startswith("Proof")]
    correct = [model for model in models if model.expected_violation is None]

    assert correct
    assert [model.name for model in correct if "\nPROPERTY StepsAreProved\n" not in model.path.read_text()] == []


def test_a_layer_with_a_faulty_action_fails() -> None:
    """A session that is opened again would execute a retry a second time."""

    def reopen(s: sessions.Sessions) -> protocol.Step:
        return protocol.Step({}, attrs.evolve(s, ended=sessions.SESSIONS.initial.ended))

    assert not all(command.check_layer(attrs.evolve(sessions.SESSIONS, actions=[reopen])))


def test_the_runs_of_a_layer_must_be_possible_and_complete(capsys: pytest.CaptureFixture[str]) -> None:
    (run,) = example.LAYER_RUNS[sessions.SESSIONS]

    assert not command.check_layer_runs(sessions.SESSIONS, [run[1:]])
    assert "a run is impossible" in capsys.readouterr().out
    assert not command.check_layer_runs(sessions.SESSIONS, [run[:-1]])
    assert "no example run takes release_refused" in capsys.readouterr().out


def test_the_example_runs_of_a_layer_satisfy_what_the_unsafe_runs_violate() -> None:
    for layer, theorem, _ in example.UNSAFE_LAYER_RUNS:
        assert all(replay(run, layer).satisfies(theorem, layer) for run in example.LAYER_RUNS[layer])


def test_the_facts_of_each_lemma_about_reads_are_consistent() -> None:
    assert {checker.solve(each.formulas[:-1]).result for each in reads.READS.lemmas()} == {"sat"}
