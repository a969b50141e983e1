"""The figures that the checks print. Each result keeps those of its log, and the evidence page adds them up."""

from __future__ import annotations

import re
from typing import Final

FIGURES: Final = {
    "seeds": r"^([\d,]+) runs  [\d,.]+ simulated hours",
    "hours": r" runs  ([\d,.]+) simulated hours",
    "events": r" simulated hours  ([\d,]+) events",
    "proof-checks": r"^(\d+) checks, \d+ failed",
    "models": r"^(\d+) models, \d+ failed",
    "model-states": r" ([\d,]+) states +\d+ s CPU",
    "core-states": r"finished, no violation: ([\d,]+) states",
    "trace-steps": r" runs, ([\d,]+) steps of the core",
    # The check of the shrinker prints this line too, and then one about its target.
    "mutants-caught": r"^(\d+) of \d+ caught.*\n(?!.*shrink target)",
    "mutants-tried": r"^\d+ of (\d+) caught.*\n(?!.*shrink target)",
    "mutants-searched": r"^(\d+) of \d+ mutants refuted",
    "mutants-stepped": r"^(\d+) mutants, 0 not refuted",
    "power-cuts": r": (\d+) images are correct",
    "histories": r"^\d+ of (\d+) histories failed",
    "shared-histories": r"^\d+ of (\d+) histories of shared directories failed",
}
"""For each figure, the pattern of the lines that add to it."""

BRANCHES: Final = re.compile(r"^(\S+): (\d+) of (\d+) branches taken", re.MULTILINE)


def read_figures(log: str) -> dict[str, float]:
    """Return the figures in the output of a check. Coverage gives "taken:PACKAGE" and "branches:PACKAGE"."""
    figures: dict[str, float] = {}
    for name, pattern in FIGURES.items():
        if numbers := [text.replace(",", "") for text in re.findall(pattern, log, re.MULTILINE)]:
            figures[name] = round(sum(float(text) if "." in text else int(text) for text in numbers), 1)
    for package, taken, branches in BRANCHES.findall(log):
        figures |= {f"taken:{package}": int(taken), f"branches:{package}": int(branches)}
    return figures
