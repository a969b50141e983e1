"""Mutation testing: run the simulator on each mutant (a deliberate bug) until one of the expected checks fails.

Each mutant is applied to a copy of the package. In that copy, the simulator alternates between saved runs and runs
generated from fresh seeds. A mutant that is not caught within its CPU budget shows a gap in the simulator.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Container, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from itertools import count, islice
from pathlib import Path
from statistics import median
from typing import Final

import attrs

from huton._util.system.boot_clock import process_time
from huton.sim.campaign import CampaignConfig, create_pool, reduce_gc_frequency
from huton.sim.interrupts import run_python
from huton.sim.mix import fresh_schedule, fresh_settings
from huton.sim.mutation.mutants import PACKAGE_DIR, Mutant, mutated_package, read_mutant
from huton.sim.options import SECOND
from huton.sim.runner import REAL_NODE_PROFILES, simulate
from huton.sim.schedule import Schedule, read_schedule

BUDGET_S: Final = 60
"""The CPU time, in seconds, that the simulator may spend trying to catch one mutant (a deliberate bug)."""

CONFIG_BY_TIER: Final = {
    "core": CampaignConfig(duration_ns=10 * SECOND),
    "wire": CampaignConfig(tier="wire", profiles=("moves", "swarm", "failover"), duration_ns=10 * SECOND),
}
"""The settings of the runs that test mutants, for each simulator tier ("core" and "wire").

The runs are short, because many short runs hit rare race conditions more often than a few long runs do.
"""

MIX_RUNS_PER_ROUND: Final = 8
"""How many runs of the default mix, which are mostly short, precede each pair of a saved and a long run."""

SAVED_SCHEDULES_DIR: Final = PACKAGE_DIR.parent / "sim" / "schedules"


@attrs.frozen
class MutantResult:
    """The result of running the simulator on one mutant (a deliberate bug).

    Attributes:
        check: the check that failed, or None if all passed.
        run: the name of the failing run, or of the last run.
        runs: the number of runs made.
        cpu_s: the total CPU time of those runs, in seconds.
    """

    mutant: Mutant
    check: str | None
    run: str
    runs: int
    cpu_s: float

    @property
    def caught(self) -> bool:
        return self.check in self.mutant.checks

    def format_line(self) -> str:
        """Return the result as one line of the report."""
        if self.check is None:
            outcome = f"SURVIVED {self.runs} runs"
        elif self.caught:
            outcome = f"{self.check}, {self.run}, run {self.runs}"
        else:
            outcome = f"caught by {self.check}, expected {' or '.join(self.mutant.checks)}; {self.run}"
        return f"{self.mutant.name:<50} {self.cpu_s:6.1f}s  {outcome}"


@attrs.define
class MutationResults:
    """The results of all mutants tested so far."""

    results: list[MutantResult] = attrs.Factory(list)

    def add(self, result: MutantResult) -> None:
        self.results.append(result)

    @property
    def survivors(self) -> list[MutantResult]:
        """The mutants (deliberate bugs) that no check caught, or that only an unexpected check caught."""
        return [result for result in self.results if not result.caught]

    def summary(self) -> str:
        """Return the totals as one line of text."""
        times = [result.cpu_s for result in self.results if result.caught]
        spent = f", first hit after {median(times):.1f}s (median), {max(times):.1f}s (longest)" if times else ""
        return f"{len(times)} of {len(self.results)} caught{spent}"


def run_mutants(
    mutants: Sequence[Mutant], *, first_seed: int = 0, budget_s: int = BUDGET_S, jobs: int = 1
) -> Iterator[MutantResult]:
    """Test each of *mutants* in its own copy of the package, and yield the results in order.

    Args:
        first_seed: the first seed to try.
        budget_s: the CPU seconds allowed per mutant.
        jobs: the number of mutants tested in parallel.
    """
    with ThreadPoolExecutor(jobs) as pool:
        yield from pool.map(mutant_runner(first_seed=first_seed, budget_s=budget_s), mutants)


def mutant_runner(*, first_seed: int = 0, budget_s: int = BUDGET_S) -> Callable[[Mutant], MutantResult]:
    """Return a thread-safe function that tests one mutant. See ``run_mutants`` for the arguments."""
    saved: dict[str, list[Path]] = {tier: [] for tier in CONFIG_BY_TIER}
    schedules = {file: read_schedule(file.read_text("utf-8")) for file in sorted(SAVED_SCHEDULES_DIR.glob("*.jsonl"))}
    # Try the cheapest schedules first: the shrunk ones, then the others by duration.
    for file in sorted(
        schedules, key=lambda file: (schedules[file].calls is None, schedules[file].options.duration_ns)
    ):
        saved[schedules[file].options.tier].append(file)
    return lambda mutant: _run_mutant(mutant, saved[mutant.tier], first_seed, budget_s)


def failing_schedule(result: MutantResult) -> Schedule:
    """Return the schedule (the options and faults) of the run that failed."""
    name, _, seed = result.run.partition(" with seed ")
    if name.startswith("mix seed "):
        return fresh_schedule(int(name.removeprefix("mix seed ")))
    if name.startswith("seed "):
        return CONFIG_BY_TIER[result.mutant.tier].schedule(int(name.removeprefix("seed ")))
    schedule = read_schedule((SAVED_SCHEDULES_DIR / name).read_text("utf-8"))
    return attrs.evolve(schedule, seed=int(seed)) if seed else schedule


def _run_mutant(mutant: Mutant, saved: Sequence[Path], first_seed: int, budget_s: int) -> MutantResult:
    saved = sorted(saved, key=lambda file: file.name != mutant.saved_run)
    false_alarms: list[str] = []
    with mutated_package(mutant) as directory:
        while True:
            arguments = (str(mutant.path), str(first_seed), str(budget_s), *map(str, saved))
            output = run_in_copy(
                directory, "-m", "huton.sim.mutation.score", *arguments, stdin=json.dumps(false_alarms)
            )
            result = MutantResult(mutant, **json.loads(output))
            if result.check is None or not fails_without_mutant(failing_schedule(result)):
                return result
            false_alarms.append(result.run)
            if result.run.partition(" ")[0].endswith(".jsonl"):
                saved = [file for file in saved if not result.run.startswith(file.name)]


def run_in_copy(directory: Path, *arguments: str, stdin: str = "") -> str:
    """Run Python with *arguments* on the copy of the package in *directory*, and return its output.

    Raises:
        RuntimeError: the process failed.
    """
    # Disable coverage: it would measure only the copy, and would double the run time.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}
    environment["PYTHONPATH"] = str(directory)
    process = run_python(arguments, directory, environment, stdin=stdin)
    if process.returncode:
        raise RuntimeError(f"cannot run the mutated copy of huton:\n{process.stderr}")
    return process.stdout


@cache
def fails_without_mutant(schedule: Schedule) -> bool:
    """Return whether *schedule* fails on the unmodified code. Such a failure does not count as catching a mutant."""
    # A run may patch the standard library, which would disturb the threads of the other mutants.
    with create_pool(1) as pool:
        return pool.submit(simulate, schedule).result().failure is not None


def cpu_seconds() -> float:
    """Return the CPU time used by this process. This is for measurements only and never affects a run."""
    return process_time()


def _iter_schedules(saved: Sequence[Path], mutant: Mutant, first_seed: int) -> Iterator[tuple[str, Schedule]]:
    """Yield (name, schedule) pairs forever. A schedule holds the options and faults of one run.

    The mutant's own saved run comes first. Generated schedules then alternate with the other *saved* ones.
    """
    replays = _iter_replays(saved, first_seed)
    if mutant.saved_run:
        yield from islice(replays, 1)
    mix_seeds = (seed for seed in count(first_seed) if _suits(mutant, seed))
    for seed in count(first_seed):
        for mix_seed in islice(mix_seeds, MIX_RUNS_PER_ROUND):
            yield f"mix seed {mix_seed}", fresh_schedule(mix_seed)
        yield from islice(replays, 1)
        yield f"seed {seed}", CONFIG_BY_TIER[mutant.tier].schedule(seed)


def _suits(mutant: Mutant, mix_seed: int) -> bool:
    """Return whether the run of *mix_seed* has the mutant's profile, or its tier if the mutant names no profile."""
    profile, tier, _ = fresh_settings(mix_seed)
    return profile == mutant.profile if mutant.profile else tier == mutant.tier and profile not in REAL_NODE_PROFILES


def _iter_replays(saved: Sequence[Path], first_seed: int) -> Iterator[tuple[str, Schedule]]:
    """Yield each *saved* schedule once unchanged, and then repeat all of them with new seeds."""
    for file in saved:
        yield file.name, read_schedule(file.read_text("utf-8"))
    for seed in count(first_seed) if saved else ():
        for file in saved:
            yield f"{file.name} with seed {seed}", attrs.evolve(read_schedule(file.read_text("utf-8")), seed=seed)


def _search_seeds(
    saved: Sequence[Path], mutant: Mutant, first_seed: int, budget_s: float, false_alarms: Container[str]
) -> dict[str, object]:
    """Run simulations until a check that should catch *mutant* fails, or until the CPU budget is spent.

    The runs named in *false_alarms* are skipped.
    """
    start_s = cpu_seconds()
    result: dict[str, object] = {}
    runs = (run for run in _iter_schedules(saved, mutant, first_seed) if run[0] not in false_alarms)
    for number, (name, schedule) in enumerate(runs, start=1):
        check = simulate(schedule).check
        spent = cpu_seconds() - start_s
        if check is not None or result.get("check") is None:
            result = {"check": check, "run": name, "runs": number, "cpu_s": round(spent, 2)}
        if check in mutant.checks or spent >= budget_s:
            break
    return result


if __name__ == "__main__":
    reduce_gc_frequency()
    _, mutant_file, first_seed, seconds, *files = sys.argv
    saved_files, skipped = [Path(name) for name in files], json.load(sys.stdin)
    found = _search_seeds(saved_files, read_mutant(Path(mutant_file)), int(first_seed), float(seconds), skipped)
    sys.stdout.write(json.dumps(found) + "\n")
