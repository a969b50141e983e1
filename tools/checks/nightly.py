"""Run the open-ended searches in rounds, each time the one that has waited longest."""

from __future__ import annotations

import json
import random
import shlex
import shutil
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final, TypedDict

from tools.checks.history import head, is_at, leads_to
from tools.checks.job import Job, RunningJob, charge_idle_time
from tools.checks.results import RESULTS, Result, Results, result_of

STATE: Final = Path("build/nightly/state.json")
LOGS: Final = Path("build/nightly/logs")
FINDINGS: Final = Path("build/nightly/findings")
SCHEDULES: Final = Path("sim/schedules")


class Progress(TypedDict):
    """How far a search has come. *round* is its next round. A clock could jump, so *turn* orders the searches."""

    round: int
    turn: int
    passed: int
    failed: int
    date: str


def run_searches(searches: Mapping[str, Callable[[int], Job]], minutes: float, *, once: bool = False) -> bool:
    """Run rounds of *searches* for at most *minutes*. Return whether no finding is unresolved.

    A search stops at a round that fails. The next call repeats that round, even in another clone.

    Args:
        searches: for each name, a function that returns the job of a round.
        once: run only the searches that have not passed on this version of huton, for one round each.
    """
    state, results = _read_state(), Results(RESULTS)
    due = [name for name in searches if not (once and _has_passed(results.get(f"nightly-{name}")))]
    for name in searches:
        # Begin at a random round, so that two checkouts do not search the same seeds.
        state.setdefault(name, Progress(round=random.randrange(1_000, 100_000), turn=0, passed=0, failed=0, date=""))
        if (last := results.get(f"nightly-{name}")) and last.outcome != "passed" and last.round is not None:
            state[name]["round"] = last.round
    ends_at = time.monotonic() + 60 * minutes
    while True:
        due.sort(key=lambda name: state[name]["turn"])
        queue = [
            (name, _as_before(searches[name](state[name]["round"]), results.get(f"nightly-{name}"))) for name in due
        ]
        fitting = [(name, job) for name, job in queue if 60 * job.minutes <= ends_at - time.monotonic()]
        if not fitting:
            break
        name, job = fitting[0]
        progress, commit = state[name], head()
        was_committed = is_at(commit)
        if result := _run_round(job, name, progress["round"], commit, ends_at):
            if was_committed and is_at(commit):
                results.record(f"nightly-{name}", result)
            has_passed = result.outcome == "passed"
            progress["passed" if has_passed else "failed"] += 1
            progress["round"] += has_passed
            progress["date"] = time.strftime("%Y-%m-%d")
            if once or not has_passed:
                due.remove(name)
        # An unfinished round loses its turn too, or it could keep all others from running.
        progress["turn"] = 1 + max(each["turn"] for each in state.values())
        STATE.with_suffix(".new").write_text(json.dumps(state, indent=1))
        STATE.with_suffix(".new").replace(STATE)
    if too_long := [f"{name} ({job.minutes:g})" for name, job in queue if job.minutes >= minutes]:
        print(f"These searches need more than {minutes:g} minutes: {', '.join(too_long)}")
    return report(searches)


def _as_before(job: Job, last: Result | None) -> Job:
    """Return *job* with the arguments of its *last* round, if that has failed."""
    return replace(job, command=[job.command[0], *shlex.split(last.arguments)]) if last and last.arguments else job


def _has_passed(result: Result | None) -> bool:
    return result is not None and result.outcome == "passed" and leads_to(result.revision, head())


def _run_round(job: Job, search: str, number: int, commit: str, ends_at: float) -> Result | None:
    """Run *job*, and keep what it has written if it fails. Return its result, or None if the time is up."""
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
    return result


def report(searches: Mapping[str, object]) -> bool:
    """Print the progress of each search, and the findings and failed rounds. Return whether there are none."""
    state = _read_state()
    print(f"{'search':<32} passed  failed  last round")
    for name in searches:
        progress = state.get(name) or Progress(round=0, turn=0, passed=0, failed=0, date="")
        print(f"{name:<32} {progress['passed']:6} {progress['failed']:7}  {progress['date'] or 'never'}")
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


def _read_state() -> dict[str, Progress]:
    return json.loads(STATE.read_text()) if STATE.exists() else {}
