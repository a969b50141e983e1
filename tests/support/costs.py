"""A pytest plugin that lists the tests that took the most CPU time, including that of their child processes."""

from __future__ import annotations

import os
from collections import Counter
from typing import Any

import pytest

SLOW_S = 0.25
"""A test that takes more CPU time should have the marker ``slow``."""

_STARTED = pytest.StashKey[float]()
_costs: Counter[str] = Counter()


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


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if expensive := [(test, cost) for test, cost in _costs.most_common(config.option.costs) if cost > SLOW_S]:
        terminalreporter.section(f"most expensive tests, of {_costs.total():.0f} CPU seconds in all")
        for test, cost in expensive:
            terminalreporter.line(f"{cost:6.1f} s  {test}")
