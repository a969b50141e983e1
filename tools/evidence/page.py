"""The text of the page."""

from __future__ import annotations

import textwrap
import tomllib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import takewhile
from pathlib import Path
from string import Template
from typing import Any, Final

from noxfile import LONG_TESTS
from tools.checks.results import Result

HERE: Final = Path(__file__).parent

FEATURES: Final = tomllib.loads((HERE / "features.toml").read_text(encoding="utf-8"))

TESTS: Final = ("nox", "gate-tests-pytest", *(f"release-tests-long-{name}" for name in ("engine", *LONG_TESTS)))
MODELS: Final = "release-specs-models"
PROOF: Final = "gate-specs-proof"

MEASURES: Final = {
    "Seeds that the simulator ran": ("seeds",),
    "Simulated hours in those runs, with each campaign rounded to 0.1": ("hours",),
    "Events in those runs": ("events",),
    "Checks of the safety proof": ("proof-checks",),
    "Runs of TLA+ models, of {models} models in the repository": ("models",),
    "States in those runs": ("model-states",),
    "States of the Raft core that were searched exhaustively": ("core-states",),
    "Steps of the Raft core that were validated against the specification": ("trace-steps",),
    "Mutants that the simulator caught, in a sample of the {mutants}": ("mutants-caught", "mutants-tried"),
    "Mutants of the Raft core that the exhaustive search refuted": ("mutants-searched",),
    "Mutants of the Raft core that the comparison with the proof refuted": ("mutants-stepped",),
    "Power cuts of real nodes": ("power-cuts",),
    "Histories of deployments with restore on start": ("histories",),
    "Histories of programs on a shared directory": ("shared-histories",),
}
"""The rows of the table of figures. A row with two figures shows "A of B"."""


def render(version: str, results: Mapping[str, Result | None], commits: Sequence[str]) -> str:
    """Return the page.

    Args:
        results: the result of every check, or None if it has not run on this *version*.
        commits: the commits of those results, oldest first.
    """
    passed = {name: result for name, result in results.items() if result and result.outcome == "passed"}
    outcomes = {name: result.outcome for name, result in results.items() if result}
    return Template((HERE / "page.md.in").read_text(encoding="utf-8")).substitute(
        version=version,
        summary=_paragraph(_summary(results, passed, commits)),
        maturity="\n".join(_feature_row(name, feature, outcomes) for name, feature in FEATURES.items()),
        figures="\n".join(_figure_row(label, names, passed) for label, names in MEASURES.items()),
        coverage=_coverage(passed),
        missing=_missing(results),
    )


def level(feature: Mapping[str, Any], outcomes: Mapping[str, str]) -> str:
    """Return the maturity of a *feature* of ``features.toml``, by the rule that the page states."""

    def have_passed(*checks: str) -> bool:
        return bool(checks) and all(outcomes.get(check) == "passed" for check in checks)

    conditions = {
        "tested": have_passed(*TESTS, *outcomes),
        "fault-tested": have_passed(*(feature[kind] for kind in ("simulated", "real") if kind in feature)),
        "model-checked": "models" in feature and have_passed(MODELS),
        "proved": "proved" in feature and have_passed(PROOF),
    }
    return ["unchecked", *takewhile(conditions.get, conditions)][-1]


def _summary(results: Mapping[str, Result | None], passed: Mapping[str, Result], commits: Sequence[str]) -> str:
    if not commits:
        return "No check has run on this version."
    total, count = (Counter(name.startswith("nightly-") for name in names) for names in (results, passed))
    on_newest = sum(result.revision == commits[-1] for result in passed.values())
    earlier = f", and the others on earlier commits of this version, back to `{commits[0]}`" if commits[1:] else ""
    return (
        f"{count[False]} of the {total[False]} checks of a release have passed, and {count[True]} of the {total[True]}"
        f" nightly searches. Of these, {on_newest} ran on commit `{commits[-1]}`{earlier}."
    )


def _feature_row(name: str, feature: Mapping[str, Any], outcomes: Mapping[str, str]) -> str:
    def cell(check: str | None, text: str = "yes") -> str:
        return "no" if check is None else {"passed": text, None: "not run"}.get(outcomes.get(check), "failed")

    models = cell(MODELS, _names(feature["models"])) if "models" in feature else "no"
    faults = [cell(feature.get(kind)) for kind in ("simulated", "real")]
    return _row(name, level(feature, outcomes), feature["since"], *faults, models)


def _figure_row(label: str, names: Sequence[str], passed: Mapping[str, Result]) -> str:
    sources = {check: result.figures for check, result in passed.items() if names[0] in result.figures}
    totals = [f"{round(sum(figures[name] for figures in sources.values()), 1):,}" for name in names]
    patterns = {"models": "specs/*/*.cfg", "mutants": "tests/mutants/*.toml"}
    label = label.format_map({name: len(list(HERE.parents[1].glob(pattern))) for name, pattern in patterns.items()})
    return _row(label, " of ".join(totals) if sources else "not run", _names(sources))


def _coverage(passed: Mapping[str, Result]) -> str:
    figures = {name: value for result in passed.values() for name, value in result.figures.items()}
    rows = []
    for package in (name.removeprefix("taken:") for name in figures if name.startswith("taken:")):
        taken, branches = figures[f"taken:{package}"], figures[f"branches:{package}"]
        rows.append(_row(f"`{package}`", f"{branches:,}", f"{taken / branches:.0%}"))
    return "\n".join(["| package | branches | taken |", "|---|--:|--:|", *rows]) if rows else "It has not run yet."


def _missing(results: Mapping[str, Result | None]) -> str:
    absent = [name for name, result in results.items() if result is None]
    failed = [name for name, result in results.items() if result and result.outcome != "passed"]
    paragraphs = [f"These checks have not run on this version: {_names(absent)}."] if absent else []
    paragraphs += [f"These checks failed in their latest run: {_names(failed)}."] if failed else []
    return "\n\n".join(map(_paragraph, paragraphs)) or "Every check in the repository's levels has run, and has passed."


def _names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def _paragraph(text: str) -> str:
    return textwrap.fill(text, 120, break_on_hyphens=False)
