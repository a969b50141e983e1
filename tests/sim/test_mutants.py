"""The simulator's own exam: huton with one wrong line must be caught, by the check that is there for it.

``python -m huton.sim mutants`` puts all of them to it. Here each still fits the code, and a few that need little
time are caught: the way there works.
"""

from __future__ import annotations

import shutil
import subprocess
from difflib import unified_diff
from pathlib import Path

import pytest
from click.testing import CliRunner

import huton
from huton.sim.__main__ import main
from huton.sim.checks import CHECKS
from huton.sim.exam import KEPT, Exam, NoCheckout, Result, find_mutants, read_mutant
from huton.sim.liveness import LIVENESS
from huton.sim.options import NS
from huton.sim.report import simulate
from huton.sim.schedule import write_schedule
from tests.sim.worlds import calm_schedule

MUTANTS = Path(__file__).parents[1] / "mutants"
PACKAGE = Path(huton.__file__).parent

ERRORS = (
    *("core-assertion", "unhandled-error", "sound-disk", "damage-unseen"),
    *("copy-admitted", "honest-refused", "former-process", "stranger-heard", "replies", "replies-kept", "client-gone"),
    "program-reads",
)
"""What catches a mutant besides the checks: the code itself, damage that is found where there is none, or not found,
members that take part, or don't, and what clients of redis' protocol and programs notice."""


def test_every_mutant_fits_the_code(tmp_path: Path) -> None:
    """A patch that no longer applies tries nothing: the line that it breaks has moved, and so must the patch."""
    git = shutil.which("git")
    if git is None:
        pytest.skip("git applies the patches")
    shutil.copytree(PACKAGE, tmp_path / "huton", ignore=shutil.ignore_patterns("__pycache__"))
    for path in sorted(MUTANTS.glob("*.patch")):
        done = subprocess.run([git, "apply", "--check", path], cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == 0, f"{path.name}: {done.stderr}"


def test_every_mutant_names_checks_that_there_are() -> None:
    """Who is to catch it is said above the patch."""
    known = {*(check.name for check in CHECKS), *LIVENESS, *ERRORS}

    for mutant in find_mutants():
        assert mutant.about.endswith("."), mutant.name
        assert set(mutant.checks) <= known, mutant.name
        assert (KEPT / mutant.kept).exists(), mutant.name


@pytest.mark.slow
def test_the_canary_dies() -> None:
    """A mutant that must always be caught is, in each tier: copy, patch, simulator and verdict do their work."""
    result = CliRunner().invoke(main, ["mutants", "R3-", "M01-", "J2-", "--jobs", "1", "--budget", "60"])

    assert result.exit_code == 0, result.output
    assert "3 of 3 caught" in result.output


def test_a_mutant_of_an_unknown_tier_is_refused(tmp_path: Path) -> None:
    """Else it would be looked for where it can do no harm."""
    path = tmp_path / "X1.patch"
    path.write_text("Nothing is wrong.\nCaught by: witness\nTier: wires\n\n--- a/huton/errors.py\n")

    with pytest.raises(ValueError, match="the tier is 'wires', and not one of core, wire"):
        read_mutant(path)


@pytest.mark.slow
def test_a_mutant_that_survives_is_a_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One that changes nothing can't be caught, and the exam says so: also if a kept run fails with and without it."""
    hopeless = calm_schedule(duration_ns=2 * NS, heal_at_ns=NS // 10, grace_ns=0, request_timeout_ns=NS // 10)
    assert simulate(hopeless).failure
    kept = tmp_path / "kept"
    kept.mkdir()
    (kept / "hopeless.jsonl").write_text(write_schedule(hopeless))
    monkeypatch.setattr("huton.sim.exam.KEPT", kept)
    lines = (PACKAGE / "errors.py").read_text().splitlines(keepends=True)
    changed = ["# Nothing is wrong.\n", *lines]
    patch = "".join(unified_diff(lines, changed, "a/huton/errors.py", "b/huton/errors.py"))
    (tmp_path / "X1-nothing.patch").write_text(f"Nothing is wrong.\nCaught by: witness\n\n{patch}")
    monkeypatch.setattr("huton.sim.exam.MUTANTS", tmp_path)

    result = CliRunner().invoke(main, ["mutants", "--jobs", "1", "--budget", "1"])

    assert result.exit_code == 5, result.output
    assert "SURVIVED" in result.output
    assert "0 of 1 caught" in result.output


def test_outside_of_a_checkout_it_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The package has no mutants in it."""
    monkeypatch.setattr("huton.sim.exam.MUTANTS", tmp_path / "missing")

    with pytest.raises(NoCheckout):
        find_mutants()
    result = CliRunner().invoke(main, ["mutants"])
    assert result.exit_code == 2
    assert "this works in a checkout of huton only" in result.output


def test_only_the_right_check_catches_a_mutant() -> None:
    """Something that fires for another reason has not seen what was wrong."""
    mutant = read_mutant(MUTANTS / "R3-acknowledge-before-durable.patch")
    exam = Exam()
    for check in ("ack-durable", "witness", None):
        exam.add(Result(mutant, check, run="seed 4", runs=5, cpu_s=1.5))

    assert [result.check for result in exam.survivors] == ["witness", None]
    assert exam.summary() == "1 of 3 caught, first hit after 1.5s (median), 1.5s (longest)"
