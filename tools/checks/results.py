"""``Results``: a TOML file with the latest result of each check."""

from __future__ import annotations

import hashlib
import json
import time
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from tools.checks.figures import read_figures
from tools.checks.job import Job, RunningJob

RESULTS: Final = Path(".ci/results.toml")
"""The tracked file with the results of the release's checks and of the nightly searches."""

HEADER: Final = (
    '# The latest result of each check. Only tools/checks writes this file; see "Release" in tools/README.md.\n'
)


class Result(NamedTuple):
    """How a job ended.

    Attributes:
        revision: the commit that it ran on; for the gate, which takes uncommitted files, the git tree.
        outputs: the ``digest`` of the files that it built.
        round: the number of a nightly search's round.
        arguments: those of a round that has failed. Its number may select other mutants or models after the fix.
        date: when it ended, in UTC. After a merge, this decides between two passes.
        figures: what ``read_figures`` found in its log.
    """

    outcome: str
    revision: str
    minutes: float
    wall_minutes: float
    outputs: str = ""
    round: int | None = None
    arguments: str = ""
    date: str = ""
    figures: Mapping[str, float] = {}


def result_of(running: RunningJob, outcome: str, revision: str) -> Result:
    minutes = round(running.minutes, 2), round(running.wall_minutes, 2)
    figures = read_figures(running.log.read_text(errors="replace"))
    outputs = digest(running.job.outputs)
    if outcome == "passed" and running.job.outputs and not outputs:
        outcome = "no output"
    return Result(
        outcome, revision, *minutes, outputs, date=time.strftime("%Y-%m-%d %H:%M", time.gmtime()), figures=figures
    )


class Results:
    """The results in the file *path*, which need not exist yet."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._results = self._read()

    def _read(self) -> dict[str, Result]:
        """A merge can leave two lines for one check. A failure then wins, so that the check is repeated."""
        lines = self._path.read_text().splitlines() if self._path.exists() else []
        results = [(name, Result(**table)) for line in lines for name, table in tomllib.loads(line).items()]
        return dict(sorted(results, key=lambda item: (item[1].outcome != "passed", item[1].date)))

    def get(self, name: str) -> Result | None:
        return self._results.get(name)

    def __getitem__(self, name: str) -> Result:
        return self._results[name]

    def has_passed(self, job: Job) -> bool:
        """Return whether *job* has passed, and the files that it built are still there."""
        result = self._results.get(job.name)
        return result is not None and (result.outcome, result.outputs) == ("passed", digest(job.outputs))

    def record(self, name: str, result: Result) -> None:
        """Save *result*, and keep those that another run has added. An interruption leaves a complete file."""
        self._results = {**self._read(), name: result}
        new = self._path.with_suffix(".new")
        # Without a line between two results, a merge would keep the old versions of both when each side changes one.
        new.write_text("\n".join([HEADER, *(_line(*item) for item in sorted(self._results.items()))]))
        new.replace(self._path)


def _line(name: str, result: Result) -> str:
    fields = [f"{key} = {json.dumps(value)}" for key, value in result._asdict().items() if value not in ("", None, {})]
    if result.figures:
        fields[-1:] = [f'figures."{key}" = {value}' for key, value in result.figures.items()]
    return f'"{name}" = {{ {", ".join(fields)} }}\n'


def digest(patterns: str) -> str:
    """Return a hash of the files that match the *patterns*, or "" if there are none."""
    files = sorted(file for pattern in patterns.split() for file in Path().glob(pattern))
    return hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:12] if files else ""
