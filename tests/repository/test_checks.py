"""The table of checks in the noxfile fits its budgets, and the docs agree with it."""

import re
from pathlib import Path

from huton.sim.mix import MIX, ROTATIONS
from noxfile import COMMIT_MINUTES, SESSIONS
from tests.support.files import find_files
from tools.checks.__main__ import level_jobs, searches

ROOT = Path(__file__).parents[2]

LEVELS = ("commit", "gate", "release", "nightly")


def test_the_budgets_add_up():
    gate, release = (sum(job.minutes for job in level_jobs(level)) for level in ("gate", "release"))

    assert COMMIT_MINUTES + gate <= 42
    assert COMMIT_MINUTES + gate + release <= 145


def test_the_gate_runs_each_frequent_profile_of_the_mix():
    _, seeds = SESSIONS["sim"]["mix"].arguments_at("gate")

    assert {rotation for rotation, _ in MIX[: int(seeds)]} >= {each for each in ROTATIONS if each.runs >= 3}


def test_a_release_tests_the_compiled_wheel_on_the_oldest_and_the_newest_python():
    names = {job.name for job in level_jobs("release")}

    assert {
        f"release-compiled-{label}-{python}" for label in ("wheel", "pytest") for python in ("3.11", "3.15")
    } <= names


def test_the_rounds_of_a_search_cover_all_mutants_and_new_seeds():
    mutants, mix = searches()["sim-mutants"], searches()["compiled-mix"]

    tested = {name for number in range(1003, 1011) for name in mutants(number).command}

    assert {file.stem for file in find_files(ROOT, "tests/mutants/*.toml")} <= tested
    assert [mix(number).command[-1] for number in (2, 3)] == ["1000..1499", "1500..1999"]


def test_contributing_lists_each_check_at_each_of_its_levels():
    rows = re.findall(r"^\| `(\w+)` \|(.*)\|$", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)
    cells = {name: dict(zip(LEVELS, row.split("|"), strict=True)) for name, row in rows if name in SESSIONS}

    assert not [
        (session, label, level)
        for session, checks in SESSIONS.items()
        for label, check in checks.items()
        for level in LEVELS
        if (getattr(check, level) is not None) != (f"`{label}`" in cells[session][level])
    ]


def test_only_the_coverage_reports_and_the_unoptimized_wheel_run_at_no_level():
    unused = {
        label
        for checks in SESSIONS.values()
        for label, check in checks.items()
        if all(getattr(check, level) is None for level in LEVELS)
    }

    assert unused == {"coverage", "unoptimized"}


def test_the_docs_name_existing_sessions_and_checks():
    known = SESSIONS | {"wheel": {}, "generate": {}}
    pages = [
        page for pattern in ("*.md", "docs/**/*.md", "sim/*.md", "specs/*.md") for page in find_files(ROOT, pattern)
    ]

    assert not [
        (page.name, session, label)
        for page in pages
        for session, label in re.findall(r"`nox -s ([\w.-]+)(?: -- ([a-z][a-z-]+)[ `])?", page.read_text())
        if session not in known or (label and label not in known[session])
    ]
