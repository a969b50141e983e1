"""The page on evidence and maturity says only what the recorded results show."""

import pytest

from noxfile import MUTANTS
from specs.models import find_models
from tests.system.soak.soak import Options
from tools.checks.__main__ import all_checks, searches
from tools.checks.figures import FIGURES, read_figures
from tools.checks.results import Result, Results
from tools.checks.rounds import Round, names_of, seeds_of
from tools.checks.table import SESSIONS
from tools.evidence.page import FEATURES, MEASURES, MODELS, PROOF, TESTS, level, render
from tools.sim_coverage import count_lines

LOG = """\
5040 simulated seconds
360 simulated seconds
writes: 217 images are correct
52 of 52 mutants refuted, by 35 scopes
huton/core/raft: 90 of 120 branches taken
huton/core/raft: 950 of 1000 lines simulated
"""


def passed(revision="abc", **figures):
    return Result("passed", revision, 1.0, 1.0, figures=figures)


def test_figures_are_added_up_and_survive_the_file(tmp_path):
    Results(tmp_path / "results.toml").record("a", passed(**read_figures(LOG)))

    assert Results(tmp_path / "results.toml")["a"].figures == {
        "simulated-seconds": 5400,
        "mutants-searched": 52,
        "power-cuts": 217,
        "taken:huton/core/raft": 90,
        "branches:huton/core/raft": 120,
        "simulated:huton/core/raft": 950,
        "lines:huton/core/raft": 1000,
    }


def test_the_page_counts_only_passes_and_names_the_other_checks():
    results = {
        "gate-a": passed(**read_figures(LOG)),
        "nightly-b": passed("old", **{"power-cuts": 1000}),
        "nightly-c": passed(**{"power-cuts": 50})._replace(outcome="failed"),
        "release-d": None,
    }

    page = " ".join(render("9.9", "new tree", results, {"abc": "new tree", "old": "old tree"}, []).split())

    assert "1 of the 2 checks of a release have passed, and 1 of the 2 nightly searches" in page
    assert "1 of those checks and 0 of those searches last ran on the *released package*" in page
    assert "| 1,217 | `gate-a`, `nightly-b` |" in page
    assert "| Checks of the safety proof | not run |" in page
    assert "No search has run" in page
    assert "| `huton/core/raft` | 1,000 | 95% | 120 | 75% |" in page
    assert "have not run on this version: `release-d`." in page
    assert "failed in their latest run: `nightly-c`." in page


def test_the_page_has_the_totals_of_the_searches_and_their_share_on_the_package():
    old = Round("9.9", "mix", 0, "old", cpu_s=3600, first_seed=0, seeds=1000, simulated_s=7200)
    rounds = [old, old, old._replace(package="new", first_seed=1000), Round("9.9", "soak", 0, "new", cpu_s=1800)]

    page = render("9.9", "new", {}, {}, rounds)

    assert "| `mix` | 2,000 | 4.00 | 2.00 | 1,000 | 2.00 | 1.00 |" in page
    assert "| **Total** | 2,000 | 4.00 | 2.50 | 1,000 | 2.00 | 1.50 |" in page


def test_the_page_counts_the_two_kinds_of_models_apart_and_names_those_that_have_not_run():
    models = find_models(full=True)
    correct = [model.name for model in models if model.expected_violation is None]
    refuted = len(models) - len(correct)
    tried = [model.name for model in models if model.name != correct[0]]
    rounds = [Round("9.9", "specs-models", number, "old", 1, names=tried) for number in range(2)]
    rounds.append(Round("9.9", "sim-mutants", 0, "old", 1, names=[*MUTANTS, "deleted"]))

    page = render("9.9", "new", {}, {}, rounds)

    assert f"correctness | {len(correct)} | {len(correct) - 1} | `{correct[0]}` |" in page
    assert f"rare state | {refuted} | {refuted} | none |" in page
    assert f"must catch | {len(MUTANTS)} | {len(MUTANTS)} | none |" in page
    assert f"on the released package | {len(MUTANTS)} | 0 | {len(MUTANTS)} |" in page


def test_the_totals_see_the_seeds_and_names_of_the_real_searches():
    every = searches()

    for name in ("sim-mutants", "specs-models"):
        assert {each for number in range(40) for each in names_of(every[name](number))} == set(every[name](0).choices)
    for name in ("compiled-mix", "specs-single-steps", "tests-shared-directory", "tests-lifecycle"):
        assert 0 < seeds_of(every[name](2)).stop == seeds_of(every[name](3)).start


def test_the_duration_of_the_soak_test_is_a_figure():
    assert read_figures(f"huton 9.9, compiled, on Python 3.11; {Options(3600.0, seed=1)}") == {"soak-seconds": 3600}


def test_the_lines_that_run_on_import_do_not_count_as_simulated():
    def summary(covered, total):
        return {"summary": {"covered_lines": covered, "num_statements": total}}

    files = {f"huton/core/kv/{name}": {"functions": {"": summary(9, 9), "f": summary(1, 4)}} for name in ("a", "b/c")}

    assert read_figures("\n".join(count_lines(files))) == {"simulated:huton/core/kv": 2, "lines:huton/core/kv": 8}


@pytest.mark.parametrize(
    ("not_run", "expected"),
    [
        ([], "protocol proved"),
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


@pytest.mark.parametrize("kind", ["simulated", "real"])
def test_one_kind_of_fault_is_not_enough_for_the_higher_levels(kind):
    outcomes = dict.fromkeys([*TESTS, "faults", MODELS, PROOF], "passed")

    assert level({kind: "faults", "models": ["Raft"], "proved": True}, outcomes) == "fault-tested"


def test_the_tables_name_existing_checks_models_and_figures():
    named = {feature[kind] for feature in FEATURES.values() for kind in ("simulated", "real") if kind in feature}
    models = {model for feature in FEATURES.values() for model in feature.get("models", ())}

    assert named | {*TESTS, MODELS, PROOF} <= set(all_checks())
    assert models <= set(SESSIONS["specs"]["models"].arguments_at("release"))
    assert {*MEASURES.values(), "simulated-seconds", "histories"} == set(FIGURES)
