"""A pytest plugin that lists the tests that took the most CPU time, including that of their child processes.

It also appends the CPU and wall seconds of every test to the file that ``PYTEST_DURATIONS_FILE`` names, if any.
"""

from __future__ import annotations

import os
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

SLOW_S = 0.25
"""A test that takes more CPU time should have the marker ``slow``."""

# Removed from the environment, so that pytest runs inside of tests do not write the file.
DURATIONS_FILE = os.environ.pop("PYTEST_DURATIONS_FILE", None)

_STARTED = pytest.StashKey[float]()
_costs: Counter[str] = Counter()
_durations: Counter[str] = Counter()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--costs", type=int, default=10, metavar="N", help="List the N tests with the most CPU time.")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> None:
    item.stash[_STARTED] = sum(os.times()[:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Any:
    report = yield
    report.cpu_s = sum(os.times()[:4]) - item.stash[_STARTED]
    return report


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    _costs[report.nodeid] = getattr(report, "cpu_s", 0.0)
    _durations[report.nodeid] += report.duration


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if DURATIONS_FILE:
        with Path(DURATIONS_FILE).open("a", encoding="utf-8") as file:
            file.writelines(f"{cost:.2f}\t{_durations[test]:.2f}\t{test}\n" for test, cost in _costs.most_common())
    if expensive := [(test, cost) for test, cost in _costs.most_common(config.option.costs) if cost > SLOW_S]:
        terminalreporter.section(f"most expensive tests, of {_costs.total():.0f} CPU seconds in all")
        for test, cost in expensive:
            terminalreporter.line(f"{cost:6.1f} s  {test}")
