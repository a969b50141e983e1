"""A pytest plugin: ``--stalls SEED`` suspends the processes of each test at random moments, as a busy machine does.

The seed and the test's id determine when the stalls begin and how long they last, but not what the test is doing at
those moments. Half of the stalls suspend all of the test's processes, and the others a random subset.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support import suspender


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--stalls", metavar="SEED", help="Suspend each test's processes for 0.5 to 3 s at random moments.")


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Any:
    if config.option.stalls is not None and not hasattr(config, "workerinput"):
        if sys.platform != "linux":
            raise pytest.UsageError("--stalls needs Linux")
        # A shell would take a suspended pytest for a stopped job, so the tests always run in workers.
        config.option.numprocesses = config.option.numprocesses or 1
    return (yield)


def pytest_configure(config: pytest.Config) -> None:
    if config.option.stalls is not None and hasattr(config, "workerinput"):
        config.pluginmanager.register(_Stalls(config.option.stalls))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if config.option.stalls is not None:
        counts = [getattr(report, "stalls", 0) for reports in terminalreporter.stats.values() for report in reports]
        terminalreporter.line(
            f"--stalls {config.option.stalls}: {sum(counts)} stalls in {sum(map(bool, counts))} tests"
        )


class _Stalls:
    """The worker's side: tells the suspending process when each test begins and ends."""

    def __init__(self, seed: str) -> None:
        self._seed = seed
        self._directory = tempfile.TemporaryDirectory()
        self._log = Path(self._directory.name, "stalls")
        command = [sys.executable, "-I", suspender.__file__, str(os.getpid()), str(self._log)]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self._process.stdout.readline()
        os.environ[suspender.OWNER_VARIABLE] = str(os.getpid())

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Iterator[None]:
        self._log.write_text("")
        self._process.stdin.write(f"{self._seed} {item.nodeid!a}\n".encode())
        try:
            return (yield)
        finally:
            self._process.stdin.write(b"\n")
            self._process.stdout.readline()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> Any:
        report = yield
        if report.failed:
            report.sections.append(("stalls", self._log.read_text()))
        if call.when == "teardown":
            report.stalls = len(self._log.read_text().splitlines())
        return report

    def pytest_unconfigure(self) -> None:
        with self._process:
            self._process.kill()  # A forked child of a test may still hold its input open.
        self._directory.cleanup()
