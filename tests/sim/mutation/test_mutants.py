"""Mutation testing: the expected check must catch each deliberate bug.

``python -m huton.sim mutants`` runs all mutants. These tests check that each one still applies to the code, and run a
few quick ones end to end.
"""

from __future__ import annotations

import builtins
import symtable
from functools import cache
from pathlib import Path

import pytest
from click.testing import CliRunner

import huton
from huton.sim.__main__ import main
from huton.sim.checks import CHECKS
from huton.sim.liveness import LIVENESS_CHECKS
from huton.sim.mutation.mutants import MutantEdit, NoCheckout, find_mutants, mutated_sources, read_mutant
from huton.sim.mutation.score import SAVED_SCHEDULES_DIR, MutantResult, MutationResults
from huton.sim.options import SECOND
from huton.sim.runner import simulate
from huton.sim.schedule import write_schedule
from huton.sim.workload_table import WORKLOADS
from tests.sim.worlds import calm_schedule

MUTANTS = Path(__file__).parents[2] / "mutants"
PACKAGE = Path(huton.__file__).parent

ERRORS = (
    *("core-assertion", "unhandled-error", "sound-disk", "damage-unseen", "stale-read", "node-progress", "rollback"),
    "old-copy",
    *("copy-admitted", "honest-refused", "former-process", "stranger-heard", "bootstrap-once", "direct-reads"),
    *(name for workload in WORKLOADS for name in workload.violations),
)
"""Failure names that have no check class: assertions, exceptions, corruption, peer admission and client errors."""


@pytest.mark.slow
def test_every_mutant_fits_the_code() -> None:
    """A mutant must apply, and must not use a name that has been renamed: it would then fail for the wrong reason."""
    for mutant in find_mutants():
        for file, source in mutated_sources(mutant).items():
            original = (PACKAGE.parent / file).read_text()
            assert source != original, mutant.name
            assert global_names(source) - global_names(original) <= defined_names(source), mutant.name


@cache
def global_names(source: str) -> set[str]:
    """Return the names that the functions and classes in *source* look up in the module or in the builtins."""
    names, tables = set(), [symtable.symtable(source, "mutant", "exec")]
    for table in tables:
        names |= {symbol.get_name() for symbol in table.get_symbols() if symbol.is_global()}
        tables += table.get_children()
    return names


def defined_names(source: str) -> set[str]:
    symbols = symtable.symtable(source, "mutant", "exec").get_symbols()
    return {*dir(builtins), *(symbol.get_name() for symbol in symbols if symbol.is_assigned() or symbol.is_imported())}


def test_an_edit_applies_only_inside_its_definition() -> None:
    """The same text elsewhere in the module is left alone, and an ambiguous edit is refused."""
    source = "class A:\n    def f(self):\n        return 1\n\n    def g(self):\n        return 1\n"

    assert MutantEdit("m", "A.g", "return 1", "return 2").apply(source) == source[:-2] + "2\n"
    with pytest.raises(ValueError, match="found 2"):
        MutantEdit("m", "A", "return 1", "return 2").apply(source)
    with pytest.raises(ValueError, match="does not define"):
        MutantEdit("m", "A.h", "return 1", "return 2").apply(source)


def test_every_mutant_names_checks_that_there_are() -> None:
    """Every name in ``caught_by`` is a known check, and every ``kept_run`` exists."""
    known = {*(check.name for check in CHECKS), *LIVENESS_CHECKS, *ERRORS}

    for mutant in find_mutants():
        assert mutant.about.endswith("."), mutant.name
        assert set() < set(mutant.checks) <= known, mutant.name
        assert (SAVED_SCHEDULES_DIR / mutant.saved_run).exists(), mutant.name


@pytest.mark.long
def test_known_mutants_are_caught() -> None:
    """In each tier, an easy mutant is applied, simulated and reported as caught."""
    result = CliRunner().invoke(main, ["mutants", "R3-", "M01-", "J2-", "--jobs", "1", "--budget", "60"])

    assert result.exit_code == 0, result.output
    assert "3 of 3 caught" in result.output


def test_a_mutant_of_an_unknown_tier_is_refused(tmp_path: Path) -> None:
    """Otherwise the mutant would be tested in a tier where it has no effect."""
    path = tmp_path / "X1.toml"
    path.write_text('about = "Nothing is wrong."\ncaught_by = ["witness"]\ntier = "wires"\nedit = []\n')

    with pytest.raises(ValueError, match=r"'wires'.*tier"):
        read_mutant(path)


def test_a_mutant_of_a_profile_outside_the_mix_is_refused(tmp_path: Path) -> None:
    """Otherwise the search for a seed with that profile would never end."""
    path = tmp_path / "X1.toml"
    path.write_text('about = "Nothing is wrong."\ncaught_by = ["witness"]\nprofile = "calm"\nedit = []\n')

    with pytest.raises(ValueError, match="no profile 'calm'"):
        read_mutant(path)


@pytest.mark.long
def test_a_mutant_that_survives_is_a_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A mutant without edits is reported as surviving, even if a saved run fails both with and without it."""
    hopeless = calm_schedule(
        duration_ns=2 * SECOND, heal_at_ns=SECOND // 10, grace_ns=0, request_timeout_ns=SECOND // 10
    )
    assert simulate(hopeless).failure
    kept = tmp_path / "kept"
    kept.mkdir()
    (kept / "hopeless.jsonl").write_text(write_schedule(hopeless))
    monkeypatch.setattr("huton.sim.mutation.score.SAVED_SCHEDULES_DIR", kept)
    hints = f'caught_by = ["{simulate(hopeless).check}"]\nkept_run = "hopeless.jsonl"\n'
    (tmp_path / "X1-nothing.toml").write_text(f'about = "Nothing is wrong."\n{hints}edit = []\n')
    monkeypatch.setattr("huton.sim.mutation.mutants.MUTANTS_DIR", tmp_path)

    result = CliRunner().invoke(main, ["mutants", "--jobs", "1", "--budget", "1"])

    assert result.exit_code == 5, result.output
    assert "SURVIVED" in result.output
    assert "0 of 1 caught" in result.output


def test_mutants_command_requires_a_checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The installed package does not contain the mutants."""
    monkeypatch.setattr("huton.sim.mutation.mutants.MUTANTS_DIR", tmp_path / "missing")

    with pytest.raises(NoCheckout):
        find_mutants()
    result = CliRunner().invoke(main, ["mutants"])
    assert result.exit_code == 2
    assert "only in a checkout" in result.output


def test_only_the_right_check_catches_a_mutant() -> None:
    """A failure of an unrelated check does not count as catching the mutant."""
    mutant = read_mutant(MUTANTS / "R3-acknowledge-before-durable.toml")
    mutation_results = MutationResults()
    for check in ("ack-durable", "witness", None):
        mutation_results.add(MutantResult(mutant, check, run="seed 4", runs=5, cpu_s=1.5))

    assert [result.check for result in mutation_results.survivors] == ["witness", None]
    assert mutation_results.summary() == "1 of 3 caught, first hit after 1.5s (median), 1.5s (longest)"
