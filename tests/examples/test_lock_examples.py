"""In the lock examples, exactly one of three processes does the work."""

from __future__ import annotations

import importlib.util
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby
from pathlib import Path

import pytest

from tests.support.agents import free_addresses
from tests.support.long_timeouts import long_timeout_variables
from tests.support.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.real_time

ROOT = Path(__file__).parents[2]


@contextmanager
def run_three_processes(
    program: str, directory: Path
) -> Iterator[tuple[Mapping[str, subprocess.Popen[bytes]], Callable[[], str]]]:
    """Run an example's three documented processes on free ports. Yield them and a function that reads their output."""
    text = (ROOT / "examples" / program).read_text()
    commands = re.findall(rf"(?m)^python examples/{program} (\w+) (\S+:\d+)", text)
    places = dict(zip([address for _, address in commands], map(str, free_addresses(3)), strict=True))
    for shown, free in places.items():
        text = text.replace(shown, free)
    (directory / program).write_text(text)
    output = directory / "output"
    running: dict[str, subprocess.Popen[bytes]] = {}
    with output.open("ab") as file, (directory / "errors").open("ab") as errors:
        try:
            for name, address in commands:
                running[name] = subprocess.Popen(
                    [sys.executable, program, name, places[address]],
                    cwd=directory,
                    env={**os.environ, **long_timeout_variables(ROOT, *sys.path[1:])},
                    stdout=file,
                    stderr=errors,
                )
            yield running, output.read_text
        finally:
            for process in running.values():
                process.kill()
            for process in running.values():
                process.wait(DEADLINE_S)


@pytest.mark.slow
def test_a_nightly_job_is_done_once(tmp_path: Path) -> None:
    """The other two processes acquire the lock later, and find that the job is done."""
    with run_three_processes("nightly.py", tmp_path) as (_, output):
        wait_until(lambda: "the report of" in output(), lambda: (tmp_path / "errors").read_text())
        assert output().count("the report of") == 1


@pytest.mark.slow
def test_one_worker_leads_and_another_after_its_death(tmp_path: Path) -> None:
    """The leader is killed with ``kill -9``, so it cannot release its lock."""
    with run_three_processes("leader.py", tmp_path) as (running, output):
        wait_until(lambda: "leads" in output(), lambda: (tmp_path / "errors").read_text())
        first = output()[0]
        running[first].kill()
        others = [f"{name} leads\n" for name in running if name != first]
        wait_until(lambda: any(line in output() for line in others), lambda: (tmp_path / "errors").read_text())


@pytest.mark.slow
@pytest.mark.skipif(importlib.util.find_spec("apscheduler") is None, reason="needs APScheduler")
def test_jobs_of_apscheduler_run_in_one_worker(tmp_path: Path) -> None:
    """All workers schedule the jobs, but one runs them. Another may take over if the machine stalls."""
    with run_three_processes("apscheduler_once.py", tmp_path) as (_, output):
        wait_until(lambda: len(output().splitlines()) >= 3, lambda: (tmp_path / "errors").read_text())
        workers = [line for line, _ in groupby(output().splitlines())]
        assert len(workers) == len(set(workers))
