"""The fresh score: how many mutants the simulator catches without any help from the mutants' files.

Every mutant gets the same seeds of the default mix, in the same order, until a check fails or a budget of events is
spent. Any check counts, unless the real code fails on that seed too. The result does not depend on the machine.
"""

from __future__ import annotations

import builtins
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Final

import attrs
import msgspec

from huton.sim.campaign import reduce_gc_frequency
from huton.sim.mix import fresh_schedule
from huton.sim.mutation.mutant_probes import TRIGGERED, probed_sources
from huton.sim.mutation.mutants import Mutant, mutated_package, package_copy
from huton.sim.mutation.score import fails_without_mutant, run_in_copy
from huton.sim.rng import KeyedRandom
from huton.sim.runner import simulate

BUDGET_EVENTS: Final = 1_000_000
"""The number of simulator events after which no further run is started for a mutant."""

FIRST_ROUND_FRACTION: Final = 0.005
"""The part of the budget that is spent without probes. It is enough for the mutants that break most runs."""

PROBED_MUTANTS_MIN: Final = 3
"""The number of remaining mutants from which probed runs of the real code cost less than they save."""


@attrs.frozen
class FreshResult:
    """The state of the search for one mutant.

    Attributes:
        seed: the seed of the failing run, or else the next seed to try.
        events: the number of events spent, including those of runs that the mutant cannot change.
        check: the check that failed, or None.
    """

    mutant: Mutant
    seed: int
    events: int = 0
    check: str | None = None

    def format_line(self) -> str:
        """Return the result as one line of the report."""
        outcome = "SURVIVED"
        if self.check is not None:
            schedule = fresh_schedule(self.seed)
            outcome = f"{self.check}, seed {self.seed} ({schedule.options.tier}, {schedule.profile})"
        return f"{self.mutant.name:<50} {self.events:>9,} events  {outcome}"


def summarize(results: Sequence[FreshResult]) -> str:
    """Return the score as one line of text."""
    events = [result.events for result in results if result.check is not None]
    spent = f", after {median(events):,.0f} events (median), {max(events):,} (most)" if events else ""
    return f"{len(events)} of {len(results)} caught fresh{spent}"


def sample_mutants(mutants: Sequence[Mutant], size: int, seed: int) -> list[Mutant]:
    """Return *size* of *mutants*, chosen at random by *seed*, in their original order."""
    rng = KeyedRandom(seed)
    chosen = sorted(mutants, key=lambda mutant: rng.fraction("sample", mutant.name))[:size]
    return [mutant for mutant in mutants if mutant in chosen]


def run_fresh(
    mutants: Sequence[Mutant], *, first_seed: int = 0, budget: int = BUDGET_EVENTS, jobs: int = 1
) -> Iterator[FreshResult]:
    """Search for a failing run for each of *mutants*. Yield the results, those of the quickly caught mutants first.

    Args:
        first_seed: the first seed to try.
        budget: the number of events allowed per mutant.
        jobs: the number of mutants tested in parallel.
    """
    remaining = []
    with ThreadPoolExecutor(jobs) as pool:
        first_budget = round(budget * FIRST_ROUND_FRACTION)
        for result in pool.map(lambda mutant: _search(FreshResult(mutant, first_seed), first_budget, {}), mutants):
            if result.check is None:
                remaining.append(result)
            else:
                yield result
        unchanged = _find_unchanged_runs(remaining, budget) if len(remaining) >= PROBED_MUTANTS_MIN else {}
        yield from pool.map(lambda start: _search(start, budget, unchanged.get(start.mutant.name, {})), remaining)


def _search(result: FreshResult, budget: int, unchanged: dict[int, int]) -> FreshResult:
    """Continue the search from *result*. *unchanged* has the events of the runs that can be skipped, by seed."""
    with mutated_package(result.mutant) as directory:
        while result.events < budget:
            runs = _ask_worker(directory, _Request(result.seed, budget - result.events, unchanged)).runs
            last, events = runs[-1], result.events + sum(run.events for run in runs)
            if last.check is not None and not fails_without_mutant(fresh_schedule(last.seed)):
                return FreshResult(result.mutant, last.seed, events, last.check)
            result = FreshResult(result.mutant, last.seed + 1, events)
    return result


def _find_unchanged_runs(searches: Sequence[FreshResult], budget: int) -> dict[str, dict[int, int]]:
    """Run the real code with probes. Return, for each mutant, the events of the runs that it cannot change, by seed."""
    sources, unprobed = probed_sources([search.mutant for search in searches])
    request = _Request(min(search.seed for search in searches), budget, {}, stop_at_failure=False)
    with package_copy(sources) as directory:
        reply = _ask_worker(directory, request)
    return {
        name: {run.seed: run.events for run in reply.runs if name not in run.triggered}
        for name in (search.mutant.name for search in searches)
        if name not in (*unprobed, *reply.triggered_by_imports)
    }


# ------------------------------------------------------------------ the worker process

WORKER: Final = f"import builtins; builtins.{TRIGGERED} = {{}}; import {__name__} as worker; worker.serve_request()"
"""The worker's program. Probes can be triggered while huton is imported, so their builtin is defined first."""


class _Request(msgspec.Struct):
    first_seed: int
    budget: int
    unchanged: dict[int, int]
    stop_at_failure: bool = True


class _Run(msgspec.Struct):
    seed: int
    events: int
    check: str | None
    triggered: list[str]


class _Reply(msgspec.Struct):
    triggered_by_imports: list[str]
    runs: list[_Run]


def _ask_worker(directory: Path, request: _Request) -> _Reply:
    output = run_in_copy(directory, "-c", WORKER, stdin=msgspec.json.encode(request).decode())
    return msgspec.json.decode(output, type=_Reply)


def serve_request() -> None:
    """Read a request from standard input, run its seeds, and write the reply to standard output."""
    reduce_gc_frequency()
    request = msgspec.json.decode(sys.stdin.read(), type=_Request)
    triggered: dict[str, None] = getattr(builtins, TRIGGERED)
    reply, seed, spent = _Reply(list(triggered), []), request.first_seed, 0
    while spent < request.budget:
        triggered.clear()
        check, events = None, request.unchanged.get(seed)
        if events is None:
            report = simulate(fresh_schedule(seed))
            check, events = None if report.failure == "inconclusive" else report.check, report.events
        reply.runs.append(_Run(seed, events, check, list(triggered)))
        if check is not None and request.stop_at_failure:
            break
        seed, spent = seed + 1, spent + events
    sys.stdout.write(msgspec.json.encode(reply).decode())
