"""A pytest plugin for the marker ``timing``: such tests are few, run alone, and are the only ones that nox retries.

If a run may be retried, the plugin writes the ids of the failed tests to the file that the environment variable
``PYTEST_RETRY_FILE`` names. It also raises the timeout of the tests marked ``long``.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from huton.errors import NoLeader, OutcomeUnknown

LONG_TIMEOUT_S = 1800
"""A long test can need three minutes of CPU time, and shares its core with other workers and their nodes."""

TIMING_TESTS_MAX = 100

# Removed from the environment, so that pytest runs inside of tests do not write the file.
RETRY_FILE = os.environ.pop("PYTEST_RETRY_FILE", None)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        if item.get_closest_marker("long") and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(LONG_TIMEOUT_S))
    timing = [item for item in items if item.get_closest_marker("timing")]
    if len(timing) > TIMING_TESTS_MAX:
        raise pytest.UsageError(f"expected at most {TIMING_TESTS_MAX} timing tests, got {len(timing)}")
    if hasattr(config, "workerinput"):  # An xdist worker has others beside it, or runs with stalls.
        config.hook.pytest_deselected(items=timing)
        items[:] = [item for item in items if not item.get_closest_marker("timing")]


def is_outage(error: BaseException | None) -> bool:
    """Return whether *error* is, contains or follows an error that could be a lost quorum or a lost write."""
    if error is None:
        return False
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    causes = (*members, error.__cause__ or error.__context__)
    return isinstance(error, NoLeader | OutcomeUnknown) or any(map(is_outage, causes))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Any:
    report = yield
    if report.failed and call.excinfo and item.get_closest_marker("timing"):
        report.is_retriable = not is_outage(call.excinfo.value)
    return report


def pytest_terminal_summary(terminalreporter: Any, exitstatus: int) -> None:
    reports = [*terminalreporter.stats.get("failed", []), *terminalreporter.stats.get("error", [])]
    retriable = all(getattr(report, "is_retriable", False) for report in reports)
    if RETRY_FILE and exitstatus == pytest.ExitCode.TESTS_FAILED and reports and retriable:
        Path(RETRY_FILE).write_text("".join(f"{test}\n" for test in sorted({report.nodeid for report in reports})))
