"""The rounds that the nightly searches have passed, and their totals.

The file only grows, by one line for each round, so git can merge the files of two clones. ``add_up`` removes repeats.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from tools.checks.job import Job

ROUNDS: Final = Path(".ci/rounds.jsonl")


class Round(NamedTuple):
    """A round that has passed.

    Attributes:
        package: the git tree of ``huton/`` that it ran on.
        first_seed, seeds: the range of seeds that it tried, if the search takes a range.
        names: the mutants or models that it tried.
    """

    version: str
    search: str
    number: int
    package: str
    cpu_s: int
    first_seed: int = 0
    seeds: int = 0
    simulated_s: int = 0
    names: Sequence[str] = ()

    @property
    def seed_range(self) -> range:
        return range(self.first_seed, self.first_seed + self.seeds)


@dataclass
class Totals:
    """What the rounds of one search add up to."""

    simulated_s: int = 0
    cpu_s: int = 0
    tried_seeds: set[int] = field(default_factory=set)
    names: set[str] = field(default_factory=set)
    numbers: set[int] = field(default_factory=set)

    @property
    def seeds(self) -> int:
        return len(self.tried_seeds)

    def is_new(self, number: int, seeds: range) -> bool:
        """Return whether a round repeats none of the seeds or, if it has no range of them, none of the rounds."""
        return self.tried_seeds.isdisjoint(seeds) if seeds else number not in self.numbers


def add_up(rounds: Iterable[Round], search: str, package: str | None = None) -> Totals:
    """Return the totals of *search*, on one *package* or on all. A round that repeats a seed adds no time."""
    totals = Totals()
    selected = [each for each in rounds if each.search == search and package in (None, each.package)]
    for each in sorted(selected, key=lambda each: (-each.seeds, each)):  # The order of a merge must not matter.
        if totals.is_new(each.number, each.seed_range):
            totals.simulated_s += each.simulated_s
            totals.cpu_s += each.cpu_s
        totals.tried_seeds.update(each.seed_range)
        totals.names.update(each.names)
        totals.numbers.add(each.number)
    return totals


def seeds_of(job: Job) -> range:
    """Return the seeds that the arguments of *job* select, as ``table.seeds`` and ``first_and_seeds`` write them."""
    arguments = " ".join(job.command)
    if match := re.search(r"--seeds (\d+)\.\.(\d+)", arguments):
        return range(int(match[1]), int(match[2]) + 1)
    if match := re.search(r"--first (\d+) --seeds (\d+)", arguments):
        return range(int(match[1]), int(match[1]) + int(match[2]))
    return range(0)


def names_of(job: Job) -> list[str]:
    return [word for word in job.command if word in job.choices]


def with_work(blank: Round, job: Job, figures: Mapping[str, int]) -> Round:
    """Return *blank* with the seeds and names of *job*. A search of histories may have ended early."""
    seeds = seeds_of(job)[: figures.get("histories")]
    simulated_s = figures.get("simulated-seconds", 0)
    return blank._replace(first_seed=seeds.start, seeds=len(seeds), simulated_s=simulated_s, names=names_of(job))


def read_rounds(version: str) -> list[Round]:
    rounds = []
    for number, line in enumerate(_lines(), start=1):
        try:
            rounds.append(Round(**json.loads(line)))
        except (ValueError, TypeError) as error:
            sys.exit(f"{ROUNDS}:{number} is not a round ({error}). Delete that line.")
    return [each._replace(names=tuple(each.names)) for each in rounds if each.version == version]


def record_round(passed: Round) -> None:
    """Add a line to the file. An interruption leaves a complete file."""
    fields = {name: value for name, value in passed._asdict().items() if value or name not in Round._field_defaults}
    new = ROUNDS.with_suffix(".new")
    new.write_text("".join(f"{line}\n" for line in [*_lines(), json.dumps(fields)]))
    new.replace(ROUNDS)


def _lines() -> list[str]:
    return ROUNDS.read_text().splitlines() if ROUNDS.exists() else []
