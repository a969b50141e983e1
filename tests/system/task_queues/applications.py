"""Run the application of a how-to page: its ``tasks.py``, its worker command and its code that enqueues a job.

The code comes from the page itself, so the tests use exactly the documented settings. Only the ports are replaced.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import Final

import attrs

__all__ = ["LIBRARIES", "Application", "JobCounts", "code_blocks"]

DOCS: Final = Path(__file__).parents[3] / "docs"
PRODUCER: Final = Path(__file__).with_name("producer.py")

LIBRARIES: Final = ("celery", "rq", "dramatiq", "huey", "pydocket")
DOCUMENTED_PORTS: Final = ("7421", "7431", "7441")

RQ_WORKERS: Final = 8
"""An RQ worker runs one job at a time, with about 20 round trips for each, so a single worker would be too slow."""

GREETING: Final = re.compile(rb"Hello, (\d+)!")
"""What the pages' job prints. The producer passes the job's number as the name."""


def code_blocks(heading: str, ports: Sequence[int]) -> list[str]:
    """Return the page's code between *heading* and the next heading, with *ports* as the ports of the Sentinels."""
    (section,) = re.findall(rf"(?ims)^##+ {heading}$(.*?)^##", (DOCS / "guide/redis.md").read_text())
    # Any other port is an error, because it could belong to a server that this run has not started.
    replacements = dict(zip(DOCUMENTED_PORTS, cycle(ports)))
    return [
        re.sub(r"\b\d{4,5}\b", lambda port: str(replacements[port[0]]), block)
        for block in re.findall(r"(?ms)^```\w+\n(.*?)^```$", section)
    ]


@attrs.frozen
class JobCounts:
    """The outcome of a run.

    Attributes:
        acknowledged: the jobs that the producer enqueued without an error.
        finished: the acknowledged jobs that ran at least once.
        duplicated: the jobs that ran more than once.
        worker_exits: how often a worker exited and was started again.
    """

    acknowledged: int
    finished: int
    duplicated: int
    worker_exits: int

    @property
    def lost(self) -> int:
        return self.acknowledged - self.finished


class Application:
    """One producer and the workers of one library. Leaving the ``with`` block kills them.

    Attributes:
        requested: the number of jobs that the producer was asked to enqueue.
    """

    def __init__(self, library: str, directory: Path, sentinel_ports: Sequence[int]) -> None:
        self.library = library
        self.requested = 0
        self._directory = directory
        self._worker_exits = 0
        tasks, command, enqueue = code_blocks(library, sentinel_ports)
        (client,) = code_blocks("A client for RQ, Dramatiq and Huey", sentinel_ports)
        # RQ's default worker forks for each job, which would take most of the CPU time.
        tasks = tasks.replace("import Queue, Worker", "import Queue, SimpleWorker as Worker")
        if library == "pydocket":
            enqueue = 'import docket_client; docket_client.add("Ada")'
        for role in ("producer", "worker"):
            (directory / role).mkdir(parents=True)
            (directory / role / "tasks.py").write_text(tasks)
            (directory / role / "broker.py").write_text(client)
        (directory / "producer/acknowledged").touch()
        program, *arguments = shlex.split(command)
        self._worker_command = [str(Path(sys.executable).with_name(program)), *arguments]
        self._producer_command = [sys.executable, str(PRODUCER), enqueue]

    def __enter__(self) -> Application:
        self._producer = self._start("producer", self._producer_command)
        count = RQ_WORKERS if self.library == "rq" else 1
        self._workers = [self._start("worker", self._worker_command) for _ in range(count)]
        return self

    def __exit__(self, *_: object) -> None:
        for process in (self._producer, *self._workers):
            _kill_group(process)

    def enqueue(self, count: int, *, pause_s: float = 0) -> None:
        """Ask the producer for *count* more jobs, with a pause after each one. Do not wait for them."""
        assert self._producer.stdin is not None
        self._producer.stdin.write(f"{self.requested} {self.requested + count} {pause_s}\n".encode())
        self._producer.stdin.flush()
        self.requested += count

    def counts(self) -> JobCounts:
        """Count the jobs so far. Like a supervisor, also restart each worker that has exited."""
        assert self._producer.poll() is None, (self._directory / "producer/log").read_text()[-2000:]
        for index, worker in enumerate(self._workers):
            if worker.poll() is not None:
                _kill_group(worker)
                self._worker_exits += 1
                self._workers[index] = self._start("worker", self._worker_command)
        acknowledged = (self._directory / "producer/acknowledged").read_bytes().split()
        runs = self._runs()
        return JobCounts(
            acknowledged=len(acknowledged),
            finished=sum(number in runs for number in acknowledged),
            duplicated=sum(count > 1 for count in runs.values()),
            worker_exits=self._worker_exits,
        )

    def is_done(self) -> bool:
        """Return whether all requested jobs have finished."""
        return self.counts().finished == self.requested

    def has_run_any_of_last(self, count: int) -> bool:
        """Return whether one of the last *count* requested jobs has finished."""
        return self.counts().finished > 0 and max(map(int, self._runs())) >= self.requested - count

    def _runs(self) -> Counter[bytes]:
        return Counter(GREETING.findall((self._directory / "worker/log").read_bytes()))

    def _start(self, role: str, command: list[str]) -> subprocess.Popen[bytes]:
        directory = self._directory / role
        # Celery's environment variables would override the page's broker URL.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CELERY_")}
        with (directory / "log").open("ab") as log:
            return subprocess.Popen(
                command,
                cwd=directory,
                env={**inherited, "PYTHONPATH": str(directory), "PYTHONUNBUFFERED": "1"},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )


def _kill_group(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.communicate()
