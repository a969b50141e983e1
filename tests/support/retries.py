"""A pytest plugin that tells nox whether a failed run may be retried.

If every failure is a timeout in a test with the marker ``real_time``, it writes the tests' ids to the file that the
environment variable ``PYTEST_RETRY_FILE`` names. Otherwise it writes nothing, and the run stays failed.
"""

from __future__ import annotations

import os
import subprocess
import traceback
from pathlib import Path
from typing import Any

import pytest
import trio

from huton.cli.agent_process import AgentFailed
from huton.errors import NoLeader, OutcomeUnknown

# Removed from the environment, so that neither xdist workers nor pytest runs inside of tests write the file.
RETRY_FILE = os.environ.pop("PYTEST_RETRY_FILE", None)

TIMEOUTS = (TimeoutError, subprocess.TimeoutExpired, trio.TooSlowError, NoLeader, OutcomeUnknown)
"""Exact types: subclasses such as ``LockTaken`` and ``SessionExpired`` are results, which may be wrong."""

DEADLINE_ASSERTIONS = ("assert wait_for(", "assert time.monotonic() < ")


def is_timeout(error: BaseException) -> bool:
    """Return whether *error* says only that a deadline has passed."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_timeout, error.exceptions))
    if _hides_wrong_value(error.__context__):
        return False
    if isinstance(error, AssertionError):
        line = traceback.extract_tb(error.__traceback__)[-1].line or ""
        return line.startswith(DEADLINE_ASSERTIONS) or str(error).startswith("timed out")
    if isinstance(error, pytest.fail.Exception):
        return str(error).startswith("Timeout")  # From pytest-timeout.
    if isinstance(error, AgentFailed):
        return " was not ready after " in str(error).partition("\n")[0]
    # redis-py has its own TimeoutError.
    return type(error) in TIMEOUTS or type(error).__name__ == "TimeoutError"


def _hides_wrong_value(context: BaseException | None) -> bool:
    """Return whether an error happened during the cleanup after a failed comparison."""
    if context is None:
        return False
    if isinstance(context, BaseExceptionGroup):
        return context.subgroup(AssertionError) is not None
    if isinstance(context, AssertionError | pytest.fail.Exception):
        return not is_timeout(context)
    return _hides_wrong_value(context.__context__)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Any:
    report = yield
    if report.failed and call.excinfo and item.get_closest_marker("real_time"):
        report.timed_out = is_timeout(call.excinfo.value)
    return report


def pytest_terminal_summary(terminalreporter: Any, exitstatus: int) -> None:
    reports = [*terminalreporter.stats.get("failed", []), *terminalreporter.stats.get("error", [])]
    retriable = all(getattr(report, "timed_out", False) for report in reports)
    if RETRY_FILE and exitstatus == pytest.ExitCode.TESTS_FAILED and reports and retriable:
        Path(RETRY_FILE).write_text("".join(f"{test}\n" for test in sorted({report.nodeid for report in reports})))
