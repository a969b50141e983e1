"""The page on evidence and maturity says only what the recorded results show."""

import pytest

from tools.checks.__main__ import all_checks
from tools.checks.figures import FIGURES, read_figures
from tools.checks.results import Result, Results
from tools.checks.table import SESSIONS
from tools.evidence.page import FEATURES, MEASURES, MODELS, PROOF, TESTS, level, render

LOG = """\
1,200 runs  1.4 simulated hours  171,235 events  5,185 operations (112 unknown)  0 failed
4 runs  0.1 simulated hours  9,176 events  119 operations (2 unknown)  0 failed
writes: 217 images are correct
29 of 30 caught, first hit after 2s (median), 40s (longest)
52 of 52 mutants refuted, by 35 scopes
3 of 3 caught, first hit after 1.2s (median), 56.4s (longest)
3 of 3 failures met the shrink target
huton/core/raft: 90 of 120 branches taken
"""


def passed(**figures):
    return Result("passed", "abc", 1.0, 1.0, figures=figures)


def test_figures_are_added_up_and_survive_the_file(tmp_path):
    Results(tmp_path / "results.toml").record("a", passed(**read_figures(LOG)))

    assert Results(tmp_path / "results.toml")["a"].figures == {
        "seeds": 1204,
        "hours": 1.5,
        "events": 180_411,
        "mutants-caught": 29,
        "mutants-tried": 30,
        "mutants-searched": 52,
        "power-cuts": 217,
        "taken:huton/core/raft": 90,
        "branches:huton/core/raft": 120,
    }


def test_the_page_counts_only_passes_and_names_the_other_checks():
    results = {
        "gate-a": passed(**read_figures(LOG)),
        "nightly-b": passed(seeds=6),
        "nightly-c": passed(seeds=50)._replace(outcome="failed"),
        "release-d": None,
    }

    page = render("9.9", results, ["abc"])

    assert "1 of the 2 checks of a release have passed, and 1 of the 2 nightly searches" in page
    assert "commit `abc`" in page
    assert "| 1,210 | `gate-a`, `nightly-b` |" in page
    assert "| 29 of 30 | `gate-a` |" in page
    assert "| Checks of the safety proof | not run |" in page
    assert "| `huton/core/raft` | 120 | 75% |" in page
    assert "have not run on this version: `release-d`." in page
    assert "failed in their latest run: `nightly-c`." in page


@pytest.mark.parametrize(
    ("not_run", "expected"),
    [
        ([], "proved"),
        ([PROOF], "model-checked"),
        ([MODELS], "fault-tested"),
        (["simulator"], "tested"),
        (["kills"], "tested"),
        (["nox"], "unchecked"),
        (["release-tests-long-servers"], "unchecked"),
    ],
)
def test_a_level_needs_all_lower_ones(not_run, expected):
    feature = {"simulated": "simulator", "real": "kills", "models": ["Raft"], "proved": True}
    outcomes = {check: "passed" for check in [*TESTS, "simulator", "kills", MODELS, PROOF] if check not in not_run}

    assert level(feature, outcomes) == expected
    assert level(feature, outcomes | {"another check": "failed"}) == "unchecked"


def test_the_tables_name_existing_checks_models_and_figures():
    named = {feature[kind] for feature in FEATURES.values() for kind in ("simulated", "real") if kind in feature}
    models = {model for feature in FEATURES.values() for model in feature.get("models", ())}

    assert named | {*TESTS, MODELS, PROOF} <= set(all_checks())
    assert models <= set(SESSIONS["specs"]["models"].arguments_at("release"))
    assert {name for names in MEASURES.values() for name in names} == set(FIGURES)
