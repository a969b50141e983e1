"""The figures that the checks print. Each result keeps those of its log, and the evidence page adds them up."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

FIGURES: Final = {
    "simulated-seconds": r"^(\d+) simulated seconds$",
    "histories": r"^\d+ of (\d+) histories.* failed",
    "proof-checks": r"^(\d+) checks, \d+ failed",
    "core-states": r"finished, no violation: ([\d,]+) states",
    "trace-steps": r" runs, ([\d,]+) steps of the core",
    "mutants-searched": r"^(\d+) of \d+ mutants refuted",
    "mutants-stepped": r"^(\d+) mutants, 0 not refuted",
    "power-cuts": r": (\d+) images are correct",
    "soak-seconds": r"; Options\(seconds=(\d+)",
}
"""For each figure, the pattern of the lines that add to it."""

BRANCHES: Final = re.compile(r"^(\S+): (\d+) of (\d+) branches taken", re.MULTILINE)
LINES: Final = re.compile(r"^(\S+): (\d+) of (\d+) lines simulated", re.MULTILINE)


def read_figures(log: str) -> dict[str, int]:
    """Return the figures in the output of a check.

    Coverage gives "taken:PACKAGE" of "branches:PACKAGE", or "simulated:PACKAGE" of "lines:PACKAGE".
    """
    figures = {}
    for name, pattern in FIGURES.items():
        if numbers := re.findall(pattern, log, re.MULTILINE):
            figures[name] = sum(int(text.replace(",", "")) for text in numbers)
    for pattern, part, whole in ((BRANCHES, "taken", "branches"), (LINES, "simulated", "lines")):
        for package, covered, total in pattern.findall(log):
            figures |= {f"{part}:{package}": int(covered), f"{whole}:{package}": int(total)}
    return figures


def package_of(file: str) -> str:
    """Return the row of the coverage table to which *file*, a path such as "huton/core/kv/machine.py", belongs."""
    folders = Path(file).parent.parts
    return "/".join(folders[: 3 if folders[1:2] in (("core",), ("_runtime",), ("_server",)) else 2])
