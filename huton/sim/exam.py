"""The simulator's own exam: huton with one mistake in it must be caught.

A mutant is a patch in ``tests/mutants`` of a checkout; nothing of them is in the package. Above the patch it says what
is wrong, and which checks are there for it:

    A vote is cast before it is on disk.
    Caught by: vote-durable, term-durable
    Where: nodedb#161, tikv#1610

``Tier: wire`` is there for what only connections have. Each is put into a copy of the package, whose own simulator then
does what it does for everybody: it replays the kept runs, and runs one seed after the other with the general profiles,
until one of those checks fires. ``Kept run:`` names the one to begin with, for there are more than fit into a minute.
A mutant that survives is a finding about the simulator.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from itertools import chain, count
from pathlib import Path
from resource import RUSAGE_SELF, getrusage
from statistics import median
from typing import Final

import attrs

from huton.sim.campaign import Runs, collect_seldom
from huton.sim.options import NS
from huton.sim.report import simulate
from huton.sim.schedule import Schedule, read_schedule
from huton.texts import read_text

__all__ = [
    "BUDGET_S",
    "Exam",
    "Mutant",
    "NoCheckout",
    "Result",
    "cpu_seconds",
    "examiner",
    "find_mutants",
    "mutated",
    "read_mutant",
    "schedule_of",
    "sit",
]

BUDGET_S: Final = 60
"""CPU seconds in which a mutant has to be caught."""

RUNS: Final = {
    "core": Runs(duration_ns=10 * NS),
    "wire": Runs(tier="wire", profiles=("moves", "swarm"), duration_ns=10 * NS),
}
"""By tier; short runs: what is narrow is hit by many beginnings, not by a long middle."""

PACKAGE: Final = Path(__file__).parents[1]
MUTANTS: Final = PACKAGE.parent / "tests" / "mutants"
KEPT: Final = PACKAGE.parent / "sim" / "schedules"


class NoCheckout(Exception):
    """Here are no mutants, or nothing to apply them with; the message says which."""


@attrs.frozen
class Mutant:
    """One mistake.

    Attributes:
        about: what is wrong, as a sentence.
        checks: of which one has to catch it.
        tier: in which tier of the simulator it can do harm.
        kept: the name of a kept run that is known to meet it, or "".
    """

    name: str
    path: Path
    about: str
    checks: tuple[str, ...]
    tier: str = "core"
    kept: str = ""


@attrs.frozen
class Result:
    """How a mutant did.

    Attributes:
        check: what caught it; None if nothing did.
        run: the one that failed, or the last.
        runs: how many runs it took.
        cpu_s: how many seconds of CPU time they took together.
    """

    mutant: Mutant
    check: str | None
    run: str
    runs: int
    cpu_s: float

    @property
    def caught(self) -> bool:
        return self.check in self.mutant.checks

    def line(self) -> str:
        """Return the result as one line of the scoreboard."""
        if self.check is None:
            how = f"SURVIVED {self.runs} runs"
        elif self.caught:
            how = f"{self.check}, {self.run}, run {self.runs}"
        else:
            how = f"caught by {self.check}, and not by {' or '.join(self.mutant.checks)}; {self.run}"
        return f"{self.mutant.name:<50} {self.cpu_s:6.1f}s  {how}"


@attrs.define
class Exam:
    """All results so far."""

    results: list[Result] = attrs.Factory(list)

    def add(self, result: Result) -> None:
        self.results.append(result)

    @property
    def survivors(self) -> list[Result]:
        """Those that nothing caught, or only something that is there for another mistake."""
        return [result for result in self.results if not result.caught]

    def summary(self) -> str:
        """Return the numbers as one line."""
        times = [result.cpu_s for result in self.results if result.caught]
        spent = f", first hit after {median(times):.1f}s (median), {max(times):.1f}s (longest)" if times else ""
        return f"{len(times)} of {len(self.results)} caught{spent}"


def find_mutants(names: Sequence[str] = ()) -> list[Mutant]:
    """Return the mutants of this checkout whose names begin with one of *names*; all, if that is empty.

    Raises:
        NoCheckout: there are none, or git, which applies them, is not installed.
    """
    if not MUTANTS.is_dir():
        raise NoCheckout(f"there is no {MUTANTS}: this works in a checkout of huton only")
    if shutil.which("git") is None:
        raise NoCheckout("git is not installed, and applies the patches")
    found = [path for path in sorted(MUTANTS.glob("*.patch")) if path.stem.startswith(tuple(names) or ("",))]
    if not found:
        raise NoCheckout(f"no mutant's name begins with {' or '.join(names)}")
    return [read_mutant(path) for path in found]


def read_mutant(path: Path) -> Mutant:
    """Return the mutant in the file *path*.

    Raises:
        ValueError: it does not say what is wrong, or who is to catch it, or names a tier that there is not.
    """
    head, _, _ = path.read_text().partition("--- a/")
    checks = re.search(r"^Caught by: (.+)$", head, re.MULTILINE)
    if not head.strip() or checks is None:
        raise ValueError(f"{path}: above the patch stands what is wrong, and 'Caught by:' with the names of checks")
    tier = re.search(r"^Tier: (.+)$", head, re.MULTILINE)
    if tier is not None and tier[1] not in RUNS:
        raise ValueError(f"{path}: the tier is {tier[1]!r}, and not one of {', '.join(RUNS)}")
    kept = re.search(r"^Kept run: (.+)$", head, re.MULTILINE)
    return Mutant(
        path.stem,
        path,
        about=head.split("\n", 1)[0],
        checks=tuple(re.findall(r"[a-z0-9-]+", checks[1])),
        tier="core" if tier is None else tier[1],
        kept="" if kept is None else kept[1],
    )


def sit(mutants: Sequence[Mutant], *, first: int = 0, budget_s: int = BUDGET_S, jobs: int = 1) -> Iterator[Result]:
    """Put *mutants* into copies of the package, and yield how each did, in their order.

    Args:
        first: the first seed that is tried.
        budget_s: CPU seconds for each.
        jobs: how many sit at a time.
    """
    with ThreadPoolExecutor(jobs) as pool:
        yield from pool.map(examiner(first=first, budget_s=budget_s), mutants)


def examiner(*, first: int = 0, budget_s: int = BUDGET_S) -> Callable[[Mutant], Result]:
    """Return what does that with one mutant, in any thread."""
    kept: dict[str, list[Path]] = {tier: [] for tier in RUNS}
    schedules = {file: read_schedule(read_text(file)) for file in sorted(KEPT.glob("*.jsonl"))}
    # First those that were made small for one mistake, and then the short ones: they cost next to nothing.
    for file in sorted(
        schedules, key=lambda file: (schedules[file].calls is None, schedules[file].options.duration_ns)
    ):
        kept[schedules[file].options.tier].append(file)
    return lambda mutant: _sit(mutant, kept[mutant.tier], first, budget_s)


@contextmanager
def mutated(mutant: Mutant) -> Iterator[Path]:
    """Return a directory with a copy of the package that has the mistake."""
    with tempfile.TemporaryDirectory(prefix="huton-mutant-") as name:
        directory = Path(name)
        # With what is compiled, but for the file that the patch changes.
        shutil.copytree(PACKAGE, directory / "huton")
        subprocess.run(["git", "apply", str(mutant.path)], cwd=directory, check=True)  # noqa: S607  # it was looked for
        yield directory


def schedule_of(result: Result) -> Schedule:
    """Return the schedule of the run that failed."""
    name, _, seed = result.run.partition(" with seed ")
    if name.startswith("seed "):
        return RUNS[result.mutant.tier].schedule(int(name.removeprefix("seed ")))
    schedule = read_schedule(read_text(KEPT / name))
    return attrs.evolve(schedule, seed=int(seed)) if seed else schedule


def _sit(mutant: Mutant, kept: Sequence[Path], first: int, budget_s: int) -> Result:
    kept = sorted(kept, key=lambda file: file.name != mutant.kept)
    with mutated(mutant) as directory:
        while True:
            result = _ask(mutant, directory, kept, first, budget_s)
            caught_by = next((file for file in kept if result.run.startswith(file.name)), None)
            # What fails without a mistake says nothing of one.
            if result.check is None or caught_by is None or not _fails_anyway(caught_by):
                return result
            kept = [file for file in kept if file != caught_by]


def _ask(mutant: Mutant, directory: Path, kept: Sequence[Path], first: int, budget_s: int) -> Result:
    """Return how the simulator in *directory* does, whose package has the mistake."""
    # Not measured: what it covers is a copy, and it would take twice as long.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}
    environment["PYTHONPATH"] = str(directory)
    done = subprocess.run(
        [sys.executable, "-m", "huton.sim.exam", str(mutant.path), str(first), str(budget_s), *map(str, kept)],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"{mutant.name} can't be run:\n{done.stderr}")
    return Result(mutant, **json.loads(done.stdout))


@cache
def _fails_anyway(file: Path) -> bool:
    """Return whether the kept run in *file* fails here, where there is no mistake."""
    return simulate(read_schedule(read_text(file))).failure is not None


def cpu_seconds() -> float:
    """Return the CPU time that this process has taken. For measuring only: no run knows it."""
    usage = getrusage(RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


def _runs(kept: Sequence[Path], tier: str, first: int) -> Iterator[tuple[str, Schedule]]:
    """Yield run after run with its name: new ones take turns with those that are *kept*, and these with new seeds."""
    schedules = [(file.name, read_schedule(read_text(file))) for file in kept]
    again = chain(
        schedules,
        (
            (f"{name} with seed {seed}", attrs.evolve(schedule, seed=seed))
            for seed in count(first)
            for name, schedule in schedules
        ),
    )
    for seed in count(first):
        yield f"seed {seed}", RUNS[tier].schedule(seed)
        if schedules:
            yield next(again)


def _hunt(kept: Sequence[Path], mutant: Mutant, first: int, budget_s: float) -> dict[str, object]:
    """Do one run after the other until a check fires that is there for *mutant*, or the time is up."""
    begun = cpu_seconds()
    result: dict[str, object] = {}
    for number, (name, schedule) in enumerate(_runs(kept, mutant.tier, first), start=1):
        check = simulate(schedule).check
        spent = cpu_seconds() - begun
        if check is not None or result.get("check") is None:
            result = {"check": check, "run": name, "runs": number, "cpu_s": round(spent, 2)}
        if check in mutant.checks or spent >= budget_s:
            break
    return result


if __name__ == "__main__":
    collect_seldom()
    _, patch, first_seed, seconds, *files = sys.argv
    found = _hunt([Path(name) for name in files], read_mutant(Path(patch)), int(first_seed), float(seconds))
    sys.stdout.write(json.dumps(found) + "\n")
