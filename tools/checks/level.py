"""Run the jobs of the gate or of a release, and record their results under the hash of the git tree."""

from __future__ import annotations

import hashlib
import json
import os
import re
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

from tools.checks.job import Job, RunningJob, charge_idle_time

RESULTS: Final = Path("build/checks")

BACKGROUND_JOBS_MAX: Final = os.cpu_count() or 1

FAILURE_LINE: Final = re.compile(r"^(?:E  |FAILED |ERROR ).{0,200}", re.MULTILINE)
RETRY_LINE: Final = re.compile(r"^nox > Retrying (.*)", re.MULTILINE)


@dataclass(frozen=True)
class Result:
    """How a job ended. *outputs* maps each file that it built to the file's SHA-256."""

    outcome: str
    minutes: float
    wall_minutes: float
    outputs: dict[str, str]


def tree_hash() -> str:
    """Return the hash of the tree that ``git add --all`` would stage, without changing the index."""
    with tempfile.TemporaryDirectory() as directory:
        variables = {**os.environ, "GIT_INDEX_FILE": f"{directory}/index"}
        for command in (["git", "read-tree", "HEAD"], ["git", "add", "--all"], ["git", "write-tree"]):
            output = subprocess.check_output(command, env=variables, text=True)
    return output.strip()


def run_level(jobs: Sequence[Job], *, again: bool = False) -> bool:
    """Run the *jobs* that have not passed on this tree, or all *again*. Return whether all have passed."""
    directory = RESULTS / tree_hash()
    pending = [job for job in jobs if again or not _has_passed(directory, job)]
    print(f"Running {len(pending)} of {len(jobs)} checks. The logs are in {directory}.", flush=True)
    running: list[RunningJob] = []
    used: set[str] = set()
    try:
        while pending or running:
            while job := _next_job(pending, [each.job for each in running]):
                pending.remove(job)
                _result_file(directory, job).unlink(missing_ok=True)
                if job.environment and job.environment in used:
                    job = replace(job, command=[job.command[0], "--reuse-venv=yes", *job.command[1:]])
                used.add(job.environment)
                running.append(RunningJob(job, _log_file(directory, job), {}))
            charge_idle_time(running)
            for each in list(running):
                if outcome := each.poll():
                    running.remove(each)
                    result = Result(outcome, each.minutes, each.wall_minutes, _digests(each.job.outputs))
                    _result_file(directory, each.job).write_text(json.dumps(asdict(result)))
                    print(f"{each.log.read_text(errors='replace')}{each.job.name}: {outcome}\n", flush=True)
    finally:
        for each in running:
            each.kill()
    return _summarize(directory, jobs)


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


def _summarize(directory: Path, jobs: Sequence[Job]) -> bool:
    results = [(job, result) for job in jobs if (result := _read_result(directory, job))]
    logs = {job.name: _log_file(directory, job).read_text(errors="replace") for job in jobs}
    failed = [job for job, result in results if result.outcome != "passed"]
    print(f"{'check':<40} {'outcome':<12} minutes  budget    wall")
    for job, result in results:
        print(
            f"{job.name:<40} {result.outcome:<12} {result.minutes:7.2f} {job.minutes:7.2f} {result.wall_minutes:7.2f}"
        )
    print("Retried timing tests:", ", ".join(RETRY_LINE.findall("".join(logs.values()))) or "none")
    for job in failed:
        print(
            f"{job.name} failed; see {_log_file(directory, job)}",
            *FAILURE_LINE.findall(logs[job.name])[-30:],
            sep="\n  ",
        )
    print(f"checks: {len(jobs) - len(failed)} passed, {len(failed)} failed", flush=True)
    return not failed


def _has_passed(directory: Path, job: Job) -> bool:
    result = _read_result(directory, job)
    return result is not None and (result.outcome, result.outputs) == ("passed", _digests(job.outputs))


def _read_result(directory: Path, job: Job) -> Result | None:
    try:
        return Result(**json.loads(_result_file(directory, job).read_text()))
    except (FileNotFoundError, ValueError):
        return None


def _digests(patterns: str) -> dict[str, str]:
    files = [file for pattern in patterns.split() for file in Path().glob(pattern)]
    return {str(file): hashlib.sha256(file.read_bytes()).hexdigest() for file in files}


def _result_file(directory: Path, job: Job) -> Path:
    return directory / f"{job.name}.json"


def _log_file(directory: Path, job: Job) -> Path:
    return directory / f"{job.name}.log"
