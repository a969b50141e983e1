"""``Job``: one form of a check. ``RunningJob``: its processes, and the time that they have used."""

from __future__ import annotations

import os
import shlex
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

import psutil

POLL_S: Final = 1.0

OVERRUN: Final = 2
DOWNLOAD_MINUTES: Final = 2
"""A job fails once it has used this multiple of its budget, and this much more for packages that are not cached."""


@dataclass(frozen=True)
class Job:
    """A command that checks something.

    Attributes:
        minutes: the budget, on 2 cores.
        environment: jobs with the same value share a virtual environment, so they run one at a time, in order.
        lane: "background" runs at the lowest priority, beside one "foreground" job. "alone" has nothing beside it.
        outputs: patterns for the files that the job builds. If they change, the job must run again.
        variables: additions to its environment variables.
        setup_minutes: time beyond the budget for a build that it may have to do first.
        follows_fixes: whether a release repeats it after every fix, even if it has passed.
        choices: the names of the mutants or models that the rounds of its search take in turn.
    """

    name: str
    command: Sequence[str]
    minutes: float
    environment: str = ""
    lane: Literal["foreground", "background", "alone"] = "foreground"
    outputs: str = ""
    variables: Mapping[str, str] = field(default_factory=dict)
    setup_minutes: float = 0
    follows_fixes: bool = False
    choices: Sequence[str] = ()


class RunningJob:
    """A job that writes to the file *log*.

    It is charged for its CPU time, and for the time that cores are idle while it runs. On an otherwise idle machine,
    the charges add up to the wall time. On a busy machine they do not grow, so the load cannot fail a job.
    """

    def __init__(self, job: Job, log: Path, variables: Mapping[str, str]) -> None:
        self.job: Final = job
        self.log: Final = log
        self.cpu_s = self.idle_s = 0.0
        self._started_at = time.monotonic()
        command = job.command
        if job.lane == "background":  # It can starve for minutes, so its tests get no timeout.
            command, variables = ["nice", "-n", "19", *command], {**variables, "PYTEST_TIMEOUT": "0"}
        log.parent.mkdir(parents=True, exist_ok=True)
        with log.open("w") as file:
            print("$", shlex.join(job.command), file=file, flush=True)
            environment = {**os.environ, **job.variables, **variables}
            self._process = psutil.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file)

    @property
    def minutes(self) -> float:
        """The charge so far, in minutes of a machine with 2 cores."""
        return (self.cpu_s / 2 + self.idle_s) / 60

    @property
    def wall_minutes(self) -> float:
        return (time.monotonic() - self._started_at) / 60

    def poll(self) -> str | None:
        """Return None while the job runs, and then "passed", "failed" or "over budget"."""
        used = 0.0
        for process in self._processes():
            with suppress(psutil.Error):
                used += sum(process.cpu_times()[:4])  # With the children that it has waited for.
        self.cpu_s = max(self.cpu_s, used)
        if self.minutes > OVERRUN * (self.job.minutes + self.job.setup_minutes) + DOWNLOAD_MINUTES:
            self.kill()
            return "over budget"
        code = self._process.poll()
        return None if code is None else "failed" if code else "passed"

    def kill(self) -> None:
        for process in self._processes():
            with suppress(psutil.Error):
                process.kill()
        self._process.wait()

    def _processes(self) -> list[psutil.Process]:
        with suppress(psutil.Error):
            return [self._process, *self._process.children(recursive=True)]
        return []


def charge_idle_time(running: Sequence[RunningJob]) -> None:
    """Wait for ``POLL_S``, and divide the machine's idle time meanwhile among the *running* jobs."""
    idle_s = POLL_S * (1 - psutil.cpu_percent(POLL_S) / 100)
    for each in running:
        each.idle_s += idle_s / len(running)
