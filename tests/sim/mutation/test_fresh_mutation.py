"""The fresh score, and the probes that let it skip runs."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from huton.sim.__main__ import main
from huton.sim.campaign import CampaignConfig
from huton.sim.cli.failures import rerun_arguments
from huton.sim.mix import fresh_schedule
from huton.sim.mutation.fresh_mutation import sample_mutants
from huton.sim.mutation.mutant_probes import TRIGGERED, probed_sources
from huton.sim.mutation.mutants import Mutant, MutantEdit, find_mutants, mutated_sources
from huton.sim.schedule import read_schedule

SOURCE = """\
LIMIT = 3

def f(x, seen):
    if x > 8:
        return 0
    if x < 0:
        seen.append(x)
    elif x == 1:
        return seen.pop()
    y = max(x, 5)
    return y + LIMIT
"""


@pytest.mark.parametrize(
    ("old", "new", "triggered_by"),
    [
        ("x > 8", "x > 7", [8]),
        ("    if x > 8:\n        return 0\n", "", [9]),
        ("seen.append(x)", "pass", [-1]),
        ("x == 1", "x in (1, 2)", [2]),
        ("seen.pop()", "seen.pop(0)", [1]),
        ("max(x, 5)", "5", [6, 7, 8]),
        ("max(x, 5)", "max(x, 5 + 0 // x)", [0]),
        ("LIMIT = 3", "LIMIT = 4", None),
    ],
)
def test_a_probe_is_triggered_whenever_the_mutant_differs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: str, new: str, triggered_by: list[int] | None
) -> None:
    """The probed code behaves like the real code, and reports the inputs for which the edit can matter."""
    (tmp_path / "m.py").write_text(SOURCE)
    for module in ("mutants", "mutant_probes"):
        monkeypatch.setattr(f"huton.sim.mutation.{module}.PACKAGE_DIR", tmp_path / "huton")
    mutant = Mutant("X", tmp_path, "", (), (MutantEdit("m", "", old, new),))

    sources, unprobed = probed_sources([mutant])

    assert unprobed == ([] if triggered_by else ["X"])
    for x in range(-1, 10) if triggered_by else ():
        real, probed = call(SOURCE, x), call(sources[Path("m.py")], x)
        assert probed[:2] == real[:2]
        assert probed[2] == (x in triggered_by)
        assert probed[2] or call(mutated_sources(mutant)[Path("m.py")], x) == real


def call(source: str, x: int) -> tuple[int, list[int], bool]:
    scope, seen = {TRIGGERED: {}}, [10, 20]
    exec(source, scope)
    return scope["f"](x, seen), seen, bool(scope[TRIGGERED])


def test_a_sample_depends_only_on_its_seed() -> None:
    """The same seed gives the same sample, and another seed gives another."""
    mutants = find_mutants(["M"])

    assert len(sample_mutants(mutants, 10, 1)) == 10
    assert sample_mutants(mutants, 10, 1) == sample_mutants(mutants[::-1], 10, 1)[::-1]
    assert sample_mutants(mutants, 10, 1) != sample_mutants(mutants, 10, 2)


def test_the_default_mix_has_both_tiers() -> None:
    """A mutant's ``tier`` is a hint, so fresh runs must cover both tiers without it."""
    assert {fresh_schedule(seed).options.tier for seed in range(30)} == {"core", "wire"}


@pytest.mark.slow
def test_a_campaign_of_the_mix_names_a_command_that_repeats_each_run(tmp_path: Path) -> None:
    """The command must spell out the profile, the tier and the time that the seed chose."""
    for seed in (0, 6):
        arguments = [*rerun_arguments(CampaignConfig(mix=True), seed), "--save", str(tmp_path / "run.jsonl")]
        assert CliRunner().invoke(main, arguments).exit_code == 0
        assert read_schedule((tmp_path / "run.jsonl").read_text()) == CampaignConfig(mix=True).schedule(seed)
    refused = CliRunner().invoke(main, ["campaign", "--seeds", "1", "--mix", "--tier", "wire"])
    assert refused.exit_code == 2
    assert "--mix cannot be combined" in refused.output


@pytest.mark.parametrize("options", [["--fresh", "--budget", "5"], ["--events", "5"], ["--seed", "1"]])
def test_options_without_an_effect_are_refused(options: list[str]) -> None:
    """Otherwise a score could be reported for a budget or a sample that was not used."""
    result = CliRunner().invoke(main, ["mutants", *options])

    assert result.exit_code == 2
    assert options[-2] in result.output


@pytest.mark.long
def test_fresh_search_ignores_hints_and_reports_survivors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A bug is caught although its file names the wrong check, tier and saved run. A harmless edit survives."""
    hints = 'about = "A bug."\ncaught_by = ["swept"]\ntier = "wire"\nkept_run = "missing.jsonl"\n'
    (bug,) = find_mutants(["R3-"])
    edits = bug.path.read_text()
    (tmp_path / "X1.toml").write_text(hints + edits[edits.index("[[edit]]") :])
    (tmp_path / "X2.toml").write_text(hints + "edit = []\n")
    monkeypatch.setattr("huton.sim.mutation.mutants.MUTANTS_DIR", tmp_path)
    monkeypatch.setattr("huton.sim.mutation.fresh_mutation.PROBED_MUTANTS_MIN", 1)

    result = CliRunner().invoke(main, ["mutants", "--fresh", "--events", "100", "--jobs", "1"])

    assert result.exit_code == 5, result.output
    assert "ack-durable, seed 0" in result.output
    assert "SURVIVED" in result.output
    assert "1 of 2 caught fresh" in result.output


OUTSIDE_MUTANT = """\
[early-vote]
about = "A vote is cast before it is on disk."
edit = [{ module = "huton.core.raft.election", in = "handle_request_vote", old = "send_when_durable(", new = "send(" }]
"""


def test_mutants_are_read_from_an_outside_file_or_directory(tmp_path: Path) -> None:
    (tmp_path / "new.toml").write_text(OUTSIDE_MUTANT + OUTSIDE_MUTANT.replace("early", "hasty"))
    (tmp_path / "single.toml").write_text(OUTSIDE_MUTANT.removeprefix("[early-vote]"))

    assert [mutant.name for mutant in find_mutants((), tmp_path)] == ["early-vote", "hasty-vote", "single"]
    assert [mutant.name for mutant in find_mutants(("h",), tmp_path / "new.toml")] == ["hasty-vote"]


@pytest.mark.parametrize(
    ("text", "problem"),
    [("", "at least one mutant"), ("x = 1", "in the mutant x"), (OUTSIDE_MUTANT.replace("_when", ""), "found 0")],
)
def test_invalid_outside_mutants_are_refused_before_any_run(tmp_path: Path, text: str, problem: str) -> None:
    (tmp_path / "new.toml").write_text(text)

    result = CliRunner().invoke(main, ["mutants", "--fresh", "--from", str(tmp_path)])

    assert result.exit_code == 2
    assert problem in result.output
