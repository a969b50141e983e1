"""Run the jobs of the gate or of a release, and record their results."""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from tools.checks.job import Job, RunningJob, charge_idle_time
from tools.checks.results import Result, Results, result_of

LOGS: Final = Path("build/checks")

BACKGROUND_JOBS_MAX: Final = os.cpu_count() or 1

FAILURE_LINE: Final = re.compile(r"^(?:E  |FAILED |ERROR ).{0,200}", re.MULTILINE)
RETRY_LINE: Final = re.compile(r"^nox > Retrying (.*)", re.MULTILINE)


def tree_hash() -> str:
    """Return the hash of the tree that ``git add --all`` would stage, without changing the index."""
    with tempfile.TemporaryDirectory() as directory:
        variables = {**os.environ, "GIT_INDEX_FILE": f"{directory}/index"}
        for command in (["git", "read-tree", "HEAD"], ["git", "add", "--all"], ["git", "write-tree"]):
            output = subprocess.check_output(command, env=variables, text=True)
    return output.strip()


def run_gate(jobs: Sequence[Job], *, again: bool = False) -> bool:
    """Run the *jobs* that have not passed on the working tree, or all *again*. Return whether all have passed."""
    tree = tree_hash()[:12]
    return run_level(
        jobs,
        Results(LOGS / tree / "results.toml"),
        lambda: tree if tree_hash().startswith(tree) else "edited",
        LOGS / tree,
        lambda _job, result: not again and result.revision == tree,
    )


def run_level(
    jobs: Sequence[Job],
    results: Results,
    revision: Callable[[], str],
    logs: Path,
    still_counts: Callable[[Job, Result], bool],
) -> bool:
    """Run the *jobs*, except those with a pass that *still_counts*. Return whether all have passed.

    Args:
        revision: returns the git object that the result of a finished job belongs to.
        logs: the directory for the output of each job, and for the durations of its tests.
    """
    pending = [job for job in jobs if not (results.has_passed(job) and still_counts(job, results[job.name]))]
    print(f"Running {len(pending)} of {len(jobs)} checks. The logs are in {logs}.", flush=True)
    running: list[RunningJob] = []
    used: set[str] = set()
    outputs: dict[str, str] = {}
    try:
        while pending or running:
            while job := _next_job(pending, [each.job for each in running]):
                pending.remove(job)
                if job.environment and job.environment in used:
                    job = replace(job, command=[job.command[0], "--reuse-venv=yes", *job.command[1:]])
                used.add(job.environment)
                durations = logs.resolve() / f"{job.name}.durations"
                durations.unlink(missing_ok=True)
                running.append(RunningJob(job, logs / f"{job.name}.log", {"PYTEST_DURATIONS_FILE": str(durations)}))
            charge_idle_time(running)
            for each in list(running):
                if outcome := each.poll():
                    running.remove(each)
                    results.record(each.job.name, result := result_of(each, outcome, revision()))
                    outputs[each.job.name] = each.log.read_text(errors="replace")
                    print(f"{outputs[each.job.name]}{each.job.name}: {result.outcome}\n", flush=True)
    finally:
        for each in running:
            each.kill()
    return _summarize(jobs, results, outputs, logs)


def _next_job(pending: Sequence[Job], running: Sequence[Job]) -> Job | None:
    lanes = [job.lane for job in running]
    if "alone" in lanes:
        return None
    has_room = {
        "alone": not running,
        "foreground": "foreground" not in lanes,
        "background": lanes.count("background") < BACKGROUND_JOBS_MAX,
    }
    busy = {job.environment for job in running}
    for job in pending:
        if has_room[job.lane] and not (job.environment and job.environment in busy):
            return job
        if job.lane != "alone":  # Such a job waits until the end.
            busy.add(job.environment)
    return None


def _summarize(jobs: Sequence[Job], results: Results, outputs: dict[str, str], logs: Path) -> bool:
    print(f"{'check':<40} {'outcome':<12} minutes  budget    wall  revision")
    for job in jobs:
        result = results[job.name]
        minutes = f"{result.minutes:7.2f} {job.minutes:7.2f} {result.wall_minutes:7.2f}"
        print(f"{job.name:<40} {result.outcome:<12} {minutes}  {result.revision}")
    print("Retried timing tests:", ", ".join(RETRY_LINE.findall("".join(outputs.values()))) or "none")
    failed = [job.name for job in jobs if results[job.name].outcome != "passed"]
    for name in failed:
        print(f"{name} failed; see {logs / name}.log", *FAILURE_LINE.findall(outputs[name])[-30:], sep="\n  ")
    print(f"checks: {len(jobs) - len(failed)} passed, {len(failed)} failed", flush=True)
    return not failed
