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

from noxfile import LONG_TESTS, MAIN_MODELS, MODEL_NAMES, MUTANTS
from tools.checks.results import Result
from tools.checks.rounds import Round, add_up
from tools.checks.table import ROOT, files

HERE: Final = Path(__file__).parent

FEATURES: Final = tomllib.loads((HERE / "features.toml").read_text(encoding="utf-8"))

TESTS: Final = ("nox", "gate-tests-pytest", *(f"release-tests-long-{name}" for name in ("engine", *LONG_TESTS)))
MODELS: Final = "release-specs-models"
PROOF: Final = "gate-specs-proof"

MUST_REFUTE: Final = "\n\\* TLC must refute: "
"""Begins the line of a model that expects a violation; see ``specs/models.py``."""

MEASURES: Final = {
    "Checks of the safety proof": "proof-checks",
    "States of the Raft core that were searched exhaustively": "core-states",
    "Steps of the Raft core that were validated against the specification": "trace-steps",
    "Mutants of the Raft core that the exhaustive search refuted": "mutants-searched",
    "Mutants of the Raft core that the comparison with the proof refuted": "mutants-stepped",
    "Power cuts of real nodes": "power-cuts",
    "Seconds of load and faults in the soak test of real processes": "soak-seconds",
}
"""The rows of the table of figures."""

NAMES_MAX: Final = 20
"""The page names the mutants or models that have not run, unless there are more than this."""


def render(
    version: str,
    package: str,
    results: Mapping[str, Result | None],
    packages: Mapping[str, str],
    rounds: Sequence[Round],
) -> str:
    """Return the page.

    Args:
        package: the git tree of ``huton/`` that the page describes.
        results: the result of every check, or None if it has not run on this *version*.
        packages: the git tree of ``huton/`` in each commit of those results.
        rounds: those that the searches have passed on this *version*.
    """
    passed = {name: result for name, result in results.items() if result and result.outcome == "passed"}
    outcomes = {name: result.outcome for name, result in results.items() if result}
    on_package = [name for name, result in passed.items() if packages[result.revision] == package]
    return Template((HERE / "page.md.in").read_text(encoding="utf-8")).substitute(
        version=version,
        summary=_paragraph(_summary(results, passed, on_package, package)),
        maturity="\n".join(_feature_row(name, feature, outcomes) for name, feature in FEATURES.items()),
        searches=_searches(rounds, package),
        names=_mutants_and_models(rounds, package, MAIN_MODELS.split() if MODELS in passed else ()),
        figures="\n".join(_figure_row(label, name, passed) for label, name in MEASURES.items()),
        coverage=_coverage(passed),
        missing=_missing(results),
    )


def level(feature: Mapping[str, Any], outcomes: Mapping[str, str]) -> str:
    """Return the maturity of a *feature* of ``features.toml``, by the rule that the page states."""

    def have_passed(*checks: str) -> bool:
        return bool(checks) and all(outcomes.get(check) == "passed" for check in checks)

    faults = [feature[kind] for kind in ("simulated", "real") if kind in feature]
    conditions = {
        "tested": have_passed(*TESTS, *outcomes),
        "fault-tested": have_passed(*faults),
        "model-checked": len(faults) == 2 and "models" in feature and have_passed(MODELS),
        "protocol proved": "proved" in feature and have_passed(PROOF),
    }
    return ["unchecked", *takewhile(conditions.get, conditions)][-1]


def _summary(checks: Iterable[str], passed: Iterable[str], on_package: Iterable[str], package: str) -> str:
    total, count, released = (
        Counter(name.startswith("nightly-") for name in names) for names in (checks, passed, on_package)
    )
    return (
        f"{count[False]} of the {total[False]} checks of a release have passed, and {count[True]} of the {total[True]}"
        f" nightly searches. {released[False]} of those checks and {released[True]} of those searches last ran on the"
        f" *released package*: the directory `huton/` with the git tree `{package}`. Results from earlier commits of"
        " this version count too."
    )


def _searches(rounds: Sequence[Round], package: str) -> str:
    """Return a row for each search that takes ranges of seeds, one for all others, and the total."""

    def row(label: str, searches: Sequence[str]) -> str:
        cells = []
        for tree in (None, package):
            totals = [add_up(rounds, search, tree) for search in searches]
            seeds, simulated_s = sum(each.seeds for each in totals), sum(each.simulated_s for each in totals)
            cpu = _hours(sum(each.cpu_s for each in totals))
            cells += [f"{seeds:,}" if seeds else "", _hours(simulated_s) if simulated_s else "", cpu]
        return _row(label, *cells)

    if not rounds:
        return "No search has run on this version yet."
    searches = sorted({each.search for each in rounds})
    seeded = sorted({each.search for each in rounds if each.seeds})
    others = [search for search in searches if search not in seeded]
    columns = ("seeds", "simulated hours", "CPU hours")
    return "\n".join(
        [
            _row("search", *columns, *(f"{column} on the released package" for column in columns)),
            "|---|--:|--:|--:|--:|--:|--:|",
            *(row(f"`{search}`", [search]) for search in seeded),
            *([row("Searches without ranges of seeds", others)] if others else ()),
            row("**Total**", searches),
        ]
    )


def _mutants_and_models(rounds: Sequence[Round], package: str, of_release: Iterable[str]) -> str:
    """Return the table of distinct names. *of_release* are the models that the checks of a release have passed."""
    refuted = {Path(file).stem for file in files("specs/*/*.cfg") if MUST_REFUTE in (ROOT / file).read_text("utf-8")}
    models = add_up(rounds, "specs-models").names.union(of_release)
    kinds = {
        "TLA+ models that check correctness": (set(MODEL_NAMES) - refuted, models),
        "TLA+ models that TLC must refute, because they plant a bug or ask for a rare state": (refuted, models),
        "Written mutants that the simulator must catch": (set(MUTANTS), add_up(rounds, "sim-mutants").names),
        "The same mutants, on the released package": (set(MUTANTS), add_up(rounds, "sim-mutants", package).names),
    }
    rows = ["| kind | in the repository | passed | not run |", "|---|--:|--:|---|"]
    for label, (names, tried) in kinds.items():
        missing = sorted(names - tried)
        not_run = f"{len(missing):,}" if len(missing) > NAMES_MAX else _names(missing) or "none"
        rows.append(_row(label, f"{len(names):,}", f"{len(names & tried):,}", not_run))
    return "\n".join(rows)


def _feature_row(name: str, feature: Mapping[str, Any], outcomes: Mapping[str, str]) -> str:
    def cell(check: str | None, text: str = "yes") -> str:
        return "no" if check is None else {"passed": text, None: "not run"}.get(outcomes.get(check), "failed")

    models = cell(MODELS, _names(feature["models"])) if "models" in feature else "no"
    faults = [cell(feature.get(kind)) for kind in ("simulated", "real")]
    return _row(name, level(feature, outcomes), feature["since"], *faults, models)


def _figure_row(label: str, name: str, passed: Mapping[str, Result]) -> str:
    sources = {check: result.figures[name] for check, result in passed.items() if name in result.figures}
    return _row(label, f"{sum(sources.values()):,}" if sources else "not run", _names(sources))


def _coverage(passed: Mapping[str, Result]) -> str:
    figures = {name: value for result in passed.values() for name, value in result.figures.items()}

    def cells(part: str, whole: str) -> tuple[str, str]:
        total = figures.get(whole)
        return (f"{total:,}", f"{figures[part] / total:.0%}") if total else ("", "")

    rows = [
        _row(f"`{name}`", *cells(f"simulated:{name}", f"lines:{name}"), *cells(f"taken:{name}", f"branches:{name}"))
        for name in sorted({name.partition(":")[2] for name in figures if ":" in name})
    ]
    header = ["| package | lines | simulated | branches | taken by tests |", "|---|--:|--:|--:|--:|"]
    return "\n".join(header + rows) if rows else "Neither check has run on this version yet."


def _missing(results: Mapping[str, Result | None]) -> str:
    absent = [name for name, result in results.items() if result is None]
    failed = [name for name, result in results.items() if result and result.outcome != "passed"]
    paragraphs = [f"These checks have not run on this version: {_names(absent)}."] if absent else []
    paragraphs += [f"These checks failed in their latest run: {_names(failed)}."] if failed else []
    return "\n\n".join(map(_paragraph, paragraphs)) or "Every check in the repository's levels has run, and has passed."


def _hours(seconds: int) -> str:
    return f"{seconds / 3600:,.2f}"


def _names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def _paragraph(text: str) -> str:
    return textwrap.fill(text, 120, break_on_hyphens=False)
