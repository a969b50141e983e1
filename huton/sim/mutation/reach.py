"""The simulator's reach: which generated mutants a campaign of the default mix can notice, and which it catches.

The campaign runs once, on the real code with a probe for each mutant. A mutant then repeats only the runs in which its
expression differed, the most promising first, until one fails.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import attrs
import msgspec

from huton._util.system.signals import CPU_LIMIT_EXIT_CODE, limit_cpu_time
from huton.sim.campaign import reduce_gc_frequency
from huton.sim.mix import fresh_schedule, fresh_settings
from huton.sim.mutation.expression_probes import DIFFERENCES
from huton.sim.mutation.generated import GeneratedMutant, probed_source
from huton.sim.mutation.mutants import package_copy
from huton.sim.mutation.score import CopyFailed, cpu_seconds, fails_without_mutant, run_in_copy
from huton.sim.runner import REAL_NODE_PROFILES, simulate

SLOWDOWN_MAX: Final = 10
SPARE_CPU_S: Final = 5
"""A mutant hangs if a run takes ``SLOWDOWN_MAX`` times the CPU time of the probed run, plus so many seconds."""


class ProbedRun(msgspec.Struct):
    """One run of the default mix.

    Attributes:
        check: the check that failed, or None.
        differences: how often each mutant would have given another value, in the run or during the imports.
    """

    seed: int
    events: int
    cpu_s: float
    check: str | None
    differences: dict[str, int]


@attrs.frozen
class Verdict:
    """The result for one mutant.

    Attributes:
        runs: the number of runs in which the mutant's expression differs.
        tried: the number of those runs that were repeated with the mutant.
        check, seed: the check that failed and its run, or None.
    """

    mutant: GeneratedMutant
    runs: int
    tried: int
    check: str | None = None
    seed: int | None = None

    def format_line(self) -> str:
        """Return the result as one line of the report."""
        if self.seed is not None:
            outcome = f"{self.check}, seed {self.seed} ({fresh_settings(self.seed)[0]})"
        else:
            outcome = f"SURVIVED {self.tried} of {self.runs} runs" if self.runs else "SURVIVED, never differs"
        return f"{self.mutant.name:<40} {outcome}: {self.mutant.about}"


def probe_campaign(mutants: Sequence[GeneratedMutant], first_seed: int, budget: int, jobs: int) -> list[ProbedRun]:
    """Run the seeds from *first_seed* on with probes for *mutants*, until they have taken *budget* events."""
    names = dict.fromkeys(mutant.name for mutant in mutants)
    sources = {
        Path("huton", file): probed_source(file, names) for file in dict.fromkeys(mutant.file for mutant in mutants)
    }
    known: dict[int, ProbedRun] = {}
    runs: list[ProbedRun] = []
    with package_copy(sources) as directory, ThreadPoolExecutor(jobs) as pool:
        while (missing := budget - sum(run.events for run in runs)) > 0:
            # Each run has at least one event. The jobs take the seeds in turn.
            start = first_seed + len(runs)
            seeds = [seed for seed in range(start, start + missing) if seed not in known]
            requests = [_Request(seeds[job::jobs], missing // jobs + 1) for job in range(jobs)]
            for reply in pool.map(lambda request: _parse_runs(_ask_worker(directory, request)), requests):
                known |= {run.seed: run for run in reply}
            while missing > 0 and (run := known.get(first_seed + len(runs))):
                runs.append(run)
                missing -= run.events
    return runs


def try_mutant(mutant: GeneratedMutant, campaign: Sequence[ProbedRun], effort: int) -> Verdict:
    """Repeat the runs of *campaign* that *mutant* can change, until one fails or they have taken *effort* events."""
    runs = _promising_runs(mutant.name, campaign)
    if not runs:
        return Verdict(mutant, 0, 0)
    limits = {run.seed: SLOWDOWN_MAX * run.cpu_s + SPARE_CPU_S for run in runs}
    with package_copy(mutant.sources()) as directory:
        try:
            tried = _parse_runs(_ask_worker(directory, _Request(list(limits), effort, limits)))
        except CopyFailed as failure:
            finished = len(_parse_runs(failure.output))
            if failure.exit_code == 1:  # An exception during the imports, or while a run was set up.
                return Verdict(mutant, len(runs), finished + 1, "unhandled-error", runs[finished].seed)
            if failure.exit_code != CPU_LIMIT_EXIT_CODE:
                raise
            return Verdict(mutant, len(runs), finished + 1, "progress", runs[finished].seed)
    last = tried[-1]
    # Probes can move the preemptions of real nodes, so the probed run does not prove that the real code passes.
    if (
        last.check
        and fresh_settings(last.seed)[0] in REAL_NODE_PROFILES
        and fails_without_mutant(fresh_schedule(last.seed))
    ):
        return try_mutant(mutant, [run for run in campaign if run.seed != last.seed], effort)
    return Verdict(mutant, len(runs), len(tried), last.check, last.seed if last.check else None)


def _promising_runs(name: str, campaign: Sequence[ProbedRun]) -> list[ProbedRun]:
    """Return the passing runs in which the mutant *name* differs, those with the most differences per event first.

    Each run of a profile lowers the rank of its other runs, because profiles differ in their faults and checks.
    """
    runs = [run for run in campaign if name in run.differences and run.check is None]
    ranks: dict[int, float] = {}
    earlier: Counter[tuple[str, str, int]] = Counter()
    for run in sorted(runs, key=lambda run: -run.differences[name] / run.events):
        earlier[settings := fresh_settings(run.seed)] += 1
        ranks[run.seed] = run.differences[name] / run.events / earlier[settings]
    return sorted(runs, key=lambda run: -ranks[run.seed])


# ------------------------------------------------------------------ the worker process


class _Request(msgspec.Struct):
    """Run *seeds* for *budget* events. A mutant has *cpu_limits* in seconds, and stops at its first failure."""

    seeds: list[int]
    budget: int
    cpu_limits: dict[int, float] = {}


def _ask_worker(directory: Path, request: _Request) -> str:
    return run_in_copy(directory, "-m", "huton.sim.mutation.reach", stdin=msgspec.json.encode(request).decode())


def _parse_runs(output: str) -> list[ProbedRun]:
    return [msgspec.json.decode(line, type=ProbedRun) for line in output.splitlines()]


def _serve(request: _Request) -> None:
    """Write one line to standard output for each run."""
    at_import, spent = DIFFERENCES.copy(), 0
    for seed in request.seeds:
        DIFFERENCES.clear()
        if request.cpu_limits:
            limit_cpu_time(request.cpu_limits[seed])
        start_s = cpu_seconds()
        report = simulate(fresh_schedule(seed))
        check = None if report.failure == "inconclusive" else report.check
        run = ProbedRun(seed, report.events, cpu_seconds() - start_s, check, dict(DIFFERENCES + at_import))
        sys.stdout.write(msgspec.json.encode(run).decode() + "\n")
        sys.stdout.flush()
        spent += report.events
        if spent >= request.budget or (check is not None and request.cpu_limits):
            break


if __name__ == "__main__":
    reduce_gc_frequency()
    _serve(msgspec.json.decode(sys.stdin.read(), type=_Request))
