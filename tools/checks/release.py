"""Run the jobs of a release in a clone of HEAD, and record their results in a tracked file."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager
from pathlib import Path
from typing import Final

from tools.checks.history import git, has_same_code, last_change, leads_to, uncommitted_changes
from tools.checks.job import Job
from tools.checks.level import LOGS, run_level
from tools.checks.results import RESULTS, Result, Results

SHARED: Final = (".nox/programs", "build/wheels", "dist", "failures")
"""The directories that outlive the clone."""


def run_release(jobs: Sequence[Job], *, again: bool = False, after_fix: bool = False) -> bool:
    """Run the *jobs* that have not passed on the code of HEAD. Return whether all have passed.

    Args:
        again: run all jobs.
        after_fix: a pass on an earlier commit of this version also counts, unless the job ``follows_fixes``.
    """
    if changes := uncommitted_changes():
        sys.exit(f"A release checks HEAD, so commit or revert these changes first:\n{changes}")
    commit = last_change()

    def still_counts(job: Job, result: Result) -> bool:
        if again:
            return False
        if has_same_code(result.revision, commit):
            return True
        return after_fix and not job.follows_fixes and leads_to(result.revision, commit)

    results, logs = Results(RESULTS.resolve()), (LOGS / commit).resolve()
    with _clone(commit) as directory, chdir(directory):
        return run_level(jobs, results, lambda: commit, logs, still_counts)


def report_unchecked_files(jobs: Sequence[Job]) -> bool:
    """Print the files in ``dist/`` that are not the output of a passed job. Return whether there are none."""
    results = Results(RESULTS)
    patterns = [pattern for job in jobs if results.has_passed(job) for pattern in job.outputs.split()]
    unchecked = [file for file in sorted(Path("dist").glob("*")) if not any(map(file.match, patterns))]
    for file in unchecked:
        print(f"{file} is not a file that the checks have built. Delete it, and run .ci/release again.")
    return not unchecked


@contextmanager
def _clone(commit: str) -> Iterator[Path]:
    """Provide a clone of *commit* outside the working tree, so that edits during the run do not reach it."""
    with tempfile.TemporaryDirectory(prefix="huton-release-", ignore_cleanup_errors=True) as name:
        Path(name).chmod(0o755)  # Some checks run programs as other users.
        git("clone", "--quiet", "--no-checkout", ".", name)
        git("-C", name, "checkout", "--quiet", "--detach", commit)
        for path in SHARED:
            Path(path).mkdir(parents=True, exist_ok=True)
            Path(name, path).parent.mkdir(exist_ok=True)
            Path(name, path).symlink_to(Path(path).resolve())
        # The patterns in .gitignore match directories, but not links to them.
        Path(name, ".git/info").mkdir(exist_ok=True)
        Path(name, ".git/info/exclude").write_text("".join(f"/{path}\n" for path in SHARED))
        yield Path(name)
