"""The command behind ``.ci/run``, ``.ci/release`` and ``.ci/nightly``."""

from __future__ import annotations

import argparse
import math
import shlex
import signal
import sys
import tomllib
from collections.abc import Callable
from dataclasses import replace
from fnmatch import fnmatch
from functools import partial
from pathlib import Path

from noxfile import COMMIT_MINUTES, COMPILER_MINUTES
from tools.checks.job import Job
from tools.checks.level import run_gate
from tools.checks.nightly import report, run_searches
from tools.checks.release import report_unchecked_files, run_release
from tools.checks.table import ROOT, SESSIONS, Form


def lock() -> dict[str, str]:
    """Return the environment variables that make uv and npm install the locked versions."""
    published_before = tomllib.loads((ROOT / ".ci/lock.toml").read_text())["published_before"]
    return {"UV_EXCLUDE_NEWER": published_before, "npm_config_before": published_before}


def level_jobs(level: str) -> list[Job]:
    """Return the jobs that *level* adds. The compiler starts first, because other checks wait for its wheel."""
    return [
        replace(
            _job(f"{level}-{session}-{label}", session, label, form, f"--{level}", label),
            follows_fixes=level == "gate" or session == "compiled",
        )
        for session, checks in sorted(SESSIONS.items(), key=lambda item: item[0] != "compiled")
        for label, check in checks.items()
        if (form := getattr(check, level))
    ]


def searches(*, with_on_request: bool = False) -> dict[str, Callable[[int], Job]]:
    """Map the name of each nightly search to a function that returns the job of a round."""
    return {
        f"{session}-{label}": partial(_round, session, label, check.nightly)
        for session, checks in SESSIONS.items()
        for label, check in checks.items()
        if check.nightly and (with_on_request or not check.nightly.is_on_request)
    }


def all_checks() -> list[str]:
    """Return the names under which the checks of a release and the nightly searches record their results."""
    jobs = [*level_jobs("gate"), *level_jobs("release")]
    return ["nox", *(job.name for job in jobs), *(f"nightly-{name}" for name in searches(with_on_request=True))]


def _round(session: str, label: str, form: Form, number: int) -> Job:
    job = _job(f"{session}-{label}", session, label, form, label, *shlex.split(form.arguments_for(number)))
    return replace(job, setup_minutes=COMPILER_MINUTES if session == "compiled" else 0, choices=form.choices)


def _job(name: str, session: str, label: str, form: Form, *arguments: str) -> Job:
    check = SESSIONS[session][label]
    command = [str(Path(sys.executable).with_name("nox")), "-s", session, "--", *arguments]
    variables = lock() if check.is_locked else {}
    return Job(name, command, form.minutes, session, check.lane, check.outputs, variables)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tools.checks")
    levels = parser.add_subparsers(dest="level", required=True)
    gate, release, nightly = (
        levels.add_parser(level, prog=f".ci/{script}")
        for level, script in (("gate", "run"), ("release", "release"), ("nightly", "nightly"))
    )
    nightly.add_argument("--minutes", type=float, default=math.inf, help="stop after this time")
    nightly.add_argument("--once", action="store_true", help="run one round of each search that has not passed yet")
    nightly.add_argument(
        "--repeat", action="store_true", help="repeat the rounds that passed before a change of the simulator alone"
    )
    for each in (gate, release):
        each.add_argument("--first", required=True, help=argparse.SUPPRESS)  # The README's test command.
        each.add_argument("--again", action="store_true", help="also run the checks that have passed")
    release.add_argument(
        "--after-fix", action="store_true", help="repeat only the gate, the failed checks and the compiled wheels"
    )
    for each in (gate, release, nightly):
        each.add_argument("--only", default="*", metavar="PATTERN", help="select checks by name, such as '*redis*'")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    if arguments.level == "nightly":
        available = searches(with_on_request=arguments.only in searches(with_on_request=True))
        if not (selected := {name: each for name, each in available.items() if fnmatch(name, arguments.only)}):
            parser.error(f"no search matches {arguments.only!r}")
        return not run_searches(selected, arguments.minutes, once=arguments.once, repeat=arguments.repeat)
    command = ["bash", "-c", arguments.first.strip()]
    first = Job("nox", command, COMMIT_MINUTES, lane="alone", variables=lock(), follows_fixes=True)
    jobs = [first, *level_jobs("gate"), *(level_jobs("release") if arguments.level == "release" else ())]
    if not (chosen := [job for job in jobs if fnmatch(job.name, arguments.only)]):
        parser.error(f"no check matches {arguments.only!r}")
    if arguments.level == "gate":
        return not run_gate(chosen, again=arguments.again)
    has_passed = run_release(chosen, again=arguments.again, after_fix=arguments.after_fix)
    return not all([has_passed, report(searches(with_on_request=True)), report_unchecked_files(jobs)])


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
