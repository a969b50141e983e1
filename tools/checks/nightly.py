"""Run the open-ended searches in rounds, each time the one that has waited longest."""

from __future__ import annotations

import json
import random
import shlex
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Final, TypedDict

from tools.checks.history import has_same_production_code, head, is_at, last_change, leads_to, package, version
from tools.checks.job import Job, RunningJob, charge_idle_time
from tools.checks.results import RESULTS, Result, Results, result_of
from tools.checks.rounds import ROUNDS, Round, Totals, add_up, names_of, read_rounds, record_round, seeds_of, with_work

STATE: Final = Path("build/nightly/state.json")
LOGS: Final = Path("build/nightly/logs")
FINDINGS: Final = Path("build/nightly/findings")
SCHEDULES: Final = Path("sim/schedules")


class Progress(TypedDict):
    """How far a search has come. *round* is its next round. A clock could jump, so *turn* orders the searches."""

    round: int
    turn: int


def run_searches(
    searches: Mapping[str, Callable[[int], Job]], minutes: float, *, once: bool = False, repeat: bool = False
) -> bool:
    """Run rounds of *searches* for at most *minutes*. Return whether no finding is unresolved.

    A search stops at a round that fails. The next call repeats that round, even in another clone. A search of names
    stops once it has tried all of them on this version.

    Args:
        searches: for each name, a function that returns the job of a round.
        once: run only the searches that have not passed on this version of huton, for one round each.
        repeat: run only the rounds that have passed on the same production code, but with another simulator.
    """
    state = _read_state()
    due = [name for name in searches if not (once and _has_passed(Results(RESULTS).get(f"nightly-{name}")))]
    for name in searches:
        # Begin at a random round, so that two checkouts do not search the same seeds.
        state.setdefault(name, Progress(round=random.randrange(1_000, 100_000), turn=0))
    ends_at = time.monotonic() + 60 * minutes
    while True:
        due.sort(key=lambda name: state[name]["turn"])
        commit, results = last_change(), Results(RESULTS)
        rounds, queue = read_rounds(version(commit)), []
        for name in due:
            last, totals = results.get(f"nightly-{name}"), add_up(rounds, name)
            if not repeat or (last and last.outcome != "passed"):
                state[name]["round"], job = _next_round(searches[name], state[name]["round"], last, totals)
                queue.append((name, job))
            elif numbers := _rounds_to_repeat(rounds, name, package(commit)):
                state[name]["round"] = min(numbers)
                queue.append((name, searches[name](min(numbers))))
        fitting = [(name, job) for name, job in queue if 60 * job.minutes <= ends_at - time.monotonic()]
        if not fitting:
            break
        name, job = fitting[0]
        progress, was_committed = state[name], is_at(commit)
        result, cpu_s = _run_round(job, name, progress["round"], commit, ends_at)
        if result:
            has_passed = result.outcome == "passed"
            if was_committed and is_at(commit):
                if has_passed:
                    blank = Round(version(commit), name, progress["round"], package(commit), round(cpu_s))
                    record_round(with_work(blank, job, result.figures))
                results.record(f"nightly-{name}", result)
            else:
                print("That round is not recorded, because the checkout has changed or has uncommitted files.")
            progress["round"] += has_passed
            has_tried_all = job.choices and add_up(rounds, name).names.union(names_of(job)).issuperset(job.choices)
            if once or not has_passed or has_tried_all:
                due.remove(name)
        # An unfinished round loses its turn too, or it could keep all others from running.
        progress["turn"] = 1 + max(each["turn"] for each in state.values())
        STATE.with_suffix(".new").write_text(json.dumps(state, indent=1))
        STATE.with_suffix(".new").replace(STATE)
    if too_long := [f"{name} ({job.minutes:g})" for name, job in queue if job.minutes >= minutes]:
        print(f"These searches need more than {minutes:g} minutes: {', '.join(too_long)}")
    return report(searches)


def _next_round(search: Callable[[int], Job], first: int, last: Result | None, totals: Totals) -> tuple[int, Job]:
    """Return the *last* round if it has failed, or else the next one from *first* on that adds to the *totals*."""
    if last and last.outcome != "passed" and last.round is not None:
        job = search(last.round)
        return last.round, replace(
            job, command=[job.command[0], *shlex.split(last.arguments)]
        ) if last.arguments else job

    def adds_to_totals(number: int) -> bool:
        job = search(number)
        missing = set(job.choices) - totals.names
        return totals.is_new(number, seeds_of(job)) and not (missing and missing.isdisjoint(names_of(job)))

    number = next(filter(adds_to_totals, count(first)))
    return number, search(number)


def _rounds_to_repeat(rounds: Sequence[Round], search: str, tree: str) -> set[int]:
    """Return the rounds of *search* that have passed on the production code of the package *tree*, but not on it."""
    own = [each for each in rounds if each.search == search]
    trees = {other for other in {each.package for each in own} if has_same_production_code(other, tree)}
    return {each.number for each in own if each.package in trees} - add_up(own, search, tree).numbers


def _has_passed(result: Result | None) -> bool:
    return result is not None and result.outcome == "passed" and leads_to(result.revision, head())


def _run_round(job: Job, search: str, number: int, commit: str, ends_at: float) -> tuple[Result | None, float]:
    """Run *job*, and keep its files if it fails. Return its result, or None if the time is up, and its CPU seconds."""
    name = f"{search}-{number}"
    directory = STATE.parent / "running" / name
    running = RunningJob(job, directory / "log", {"FAILURES_DIRECTORY": str(directory.resolve())})
    outcome = None
    try:
        while not (outcome := running.poll()) and time.monotonic() < ends_at:
            charge_idle_time([running])
    finally:
        running.kill()
        schedules = sorted(directory.glob("*.jsonl"))  # An unfinished round may have found some too.
        if schedules or outcome not in (None, "passed"):
            for schedule in schedules:
                shutil.copy(schedule, SCHEDULES)
            shutil.copytree(directory, FINDINGS / name, dirs_exist_ok=True)
            outcome = outcome or "failed"
        arguments = "" if outcome == "passed" else shlex.join(job.command[1:])
        result = result_of(running, outcome, commit)._replace(round=number, arguments=arguments) if outcome else None
        LOGS.mkdir(exist_ok=True)
        running.log.replace(LOGS / f"{search}.log")
        shutil.rmtree(directory)
    print(f"{name}: {outcome or 'unfinished'} after {running.wall_minutes:.1f} minutes", flush=True)
    return result, running.cpu_s


def report(searches: Mapping[str, Callable[[int], Job]]) -> bool:
    """Print the totals of each search, and the findings and failed rounds. Return whether there are none."""
    rounds, tree = read_rounds(version("HEAD")), package("HEAD")
    columns = f"{'seeds':>9} {'simulated h':>12} {'CPU min':>8} {'names':>8}"
    print(f"{f'The totals in {ROUNDS}':<32}{f'version {version(head())}':>40}{f'package {tree}':>42}")
    print(f"{'search':<32}{columns}  {columns}")
    for name, search in searches.items():
        choices = search(0).choices
        print(f"{name:<32}{_format(add_up(rounds, name), choices)}  {_format(add_up(rounds, name, tree), choices)}")
    findings = sorted(FINDINGS.glob("*"))
    for finding in findings:
        print(
            f"Unresolved finding: {finding}. Its log begins with the command. Fix the cause, then delete the directory."
        )
    results = Results(RESULTS)
    failed = [name for name in searches if (last := results.get(f"nightly-{name}")) and last.outcome != "passed"]
    for name in failed:
        print(f"The latest round of {name} has failed. After a fix, repeat it: .ci/nightly --once --only {name}")
    return not (findings or failed)


def _format(totals: Totals, choices: Sequence[str]) -> str:
    names = f"{len(totals.names.intersection(choices))}/{len(choices)}" if choices else ""
    return f"{totals.seeds:9,} {totals.simulated_s / 3600:12.1f} {totals.cpu_s / 60:8.1f} {names:>8}"


def _read_state() -> dict[str, Progress]:
    return json.loads(STATE.read_text()) if STATE.exists() else {}
