"""The table of checks in the noxfile fits its budgets, and the docs agree with it."""

import re
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest

from huton.sim.mix import MIX, ROTATIONS
from noxfile import COMMIT_MINUTES, COMPILER_MINUTES, LARGE_REQUESTS, LONG_TESTS, TOOL_TESTS
from tests.support import gate
from tests.support.files import find_files
from tests.system.cluster.sizes import CASES
from tools.checks.__main__ import level_jobs, searches
from tools.checks.table import SESSIONS, describe

ROOT = Path(__file__).parents[2]

LEVELS = ("commit", "gate", "release", "nightly")


def test_the_budgets_add_up():
    """The nightly searches compile two wheels: one for the default Python, and one for the Python whose turn it is."""
    in_gate, in_release = (sum(job.minutes for job in level_jobs(level)) for level in ("gate", "release"))
    nightly = sum(search(0).minutes for search in searches().values())

    assert COMMIT_MINUTES <= 4
    assert COMMIT_MINUTES + in_gate <= 30
    assert COMMIT_MINUTES + in_gate + in_release <= 130
    assert 2 * COMPILER_MINUTES + nightly <= 170


def test_the_gate_checks_each_feature_that_the_readme_names():
    features = (ROOT / "README.md").read_text().partition("\n## Features\n")[2].partition("\n## ")[0]

    assert set(re.findall(r"\[([^\]]+)\]\(", features)) == set(gate.FEATURES)
    assert all(gate.FEATURES.values())


def test_the_selection_of_the_gate_names_existing_tests():
    for prefix in (*gate.DEFERRED, *gate.IN_GATE):
        path, _, test = prefix.partition("::")
        function, _, page = test.removesuffix("]").partition("[")

        assert (ROOT / "tests" / path).exists(), prefix
        assert not test or f"def {function}" in (ROOT / "tests" / path).read_text(), prefix
        assert not page.endswith(".md") or (ROOT / page).exists(), prefix


def test_no_directory_and_no_safeguard_is_deferred():
    assert [prefix for prefix in gate.DEFERRED if not prefix.partition("::")[0].endswith(".py")] == []
    assert [prefix for prefix in gate.DEFERRED if prefix.startswith(tuple(gate.SAFEGUARDS.values()))] == []


@pytest.mark.parametrize(
    ("test", "markers", "is_deferred"),
    [
        ("tests/cli/test_main.py::test_a", {"slow", "real_time"}, True),
        ("tests/cli/test_main.py::test_a", {"real_time"}, False),
        ("tests/cli/test_main.py::test_a", {"slow", "timing"}, False),
        ("tests/cli/test_new.py::test_a", {"slow"}, False),
        ("tests/cli/demo/test_tour.py::test_tour_completes_and_cleans_up", {"slow"}, False),
        ("tests/api/queues/test_periodic.py::test_each_slot_is_enqueued_once_under_faults", {"slow"}, True),
    ],
)
def test_the_longest_entry_decides_whether_a_slow_test_is_deferred(test, markers, is_deferred):
    assert gate.is_deferred(test, markers) == is_deferred


def test_the_test_of_a_safeguard_cannot_be_marked_long():
    item = SimpleNamespace(nodeid=f"tests/{gate.SAFEGUARDS['quarantine']}", iter_markers=lambda: [pytest.mark.long])

    with pytest.raises(pytest.UsageError, match="SAFEGUARDS"):
        gate.pytest_itemcollected(item)


def test_the_release_runs_each_deferred_test_once():
    """The check ``long-engine`` takes the directories that no other check names."""
    named = Counter(name for names in (*LONG_TESTS.values(), TOOL_TESTS) for name in names.split())

    assert set(named.values()) == {1}
    assert all((ROOT / "tests" / name).is_dir() for name in named)
    assert not [(inner, outer) for inner in named for outer in named if inner.startswith(f"{outer}/")]
    tools = [f"{name}/" for name in TOOL_TESTS.split()]
    assert not [each for each in gate.DEFERRED for tool in tools if each.startswith(tool)]
    assert {f"release-tests-long-{name}" for name in LONG_TESTS} <= {job.name for job in level_jobs("release")}


def test_only_one_check_installs_the_newest_versions():
    jobs = [*level_jobs("gate"), *level_jobs("release"), *(search(0) for search in searches().values())]

    assert [job.name for job in jobs if "UV_EXCLUDE_NEWER" not in job.variables] == ["newest-dependencies"]


def test_a_fix_repeats_the_gate_and_the_compiled_wheels():
    assert all(job.follows_fixes for job in level_jobs("gate"))
    assert all(job.follows_fixes == job.name.startswith("release-compiled-") for job in level_jobs("release"))


def test_the_gate_runs_each_frequent_profile_of_the_mix():
    _, seeds = SESSIONS["sim"]["mix"].arguments_at("gate")

    assert {rotation for rotation, _ in MIX[: int(seeds)]} >= {each for each in ROTATIONS if each.runs >= 3}


def test_a_release_tests_the_compiled_wheel():
    assert {"release-compiled-wheel", "release-compiled-pytest"} <= {job.name for job in level_jobs("release")}


def test_the_rounds_of_a_search_cover_all_mutants_and_new_seeds():
    mutants, mix = searches()["sim-mutants"], searches()["compiled-mix"]

    tested = {name for number in range(1003, 1033) for name in mutants(number).command}

    assert {file.stem for file in find_files(ROOT, "tests/mutants/*.toml")} <= tested
    assert [mix(number).command[-1] for number in (2, 3)] == ["800..1199", "1200..1599"]
    assert LARGE_REQUESTS.split() == [case.__name__ for case in CASES]


def test_the_long_soak_runs_only_on_request():
    assert searches(with_on_request=True).keys() - searches().keys() == {"compiled-long-soak"}


def test_the_list_gives_each_check_its_levels_and_a_sentence():
    checks = [check for session in SESSIONS.values() for check in session.values()]

    assert len(re.findall(r"(?m)^  [a-z-]+ +[a-z, ]+ +[A-Z].+\.$", describe())) == len(checks)
    assert re.search(r"(?m)^  power-loss +gate, nightly +Cuts the power", describe())


def test_only_the_reports_and_two_special_builds_run_at_no_level():
    unused = {
        label
        for checks in SESSIONS.values()
        for label, check in checks.items()
        if all(getattr(check, level) is None for level in LEVELS)
    }

    assert unused == {"bundle", "coverage", "mutants", "unoptimized"}


def test_the_docs_name_existing_sessions_and_checks():
    known = SESSIONS | {"checks": {}, "wheel": {}, "generate": {}, "evidence": {}}
    pages = [
        page
        for pattern in ("*.md", "docs/**/*.md", "sim/*.md", "specs/*.md", "tests/*.md")
        for page in find_files(ROOT, pattern)
    ]

    assert not [
        (page.name, session, label)
        for page in pages
        for session, label in re.findall(r"`nox -s ([\w.-]+)(?: -- ([a-z][a-z-]+)[ `])?", page.read_text())
        if session not in known or (label and label not in known[session])
    ]
