"""A pytest plugin that records which lines each test executes, or runs the tests of a plan in their order."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any

import pytest

from tools.mutation import recorder

_FAILED = pytest.StashKey[bool]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-lines", type=Path, help="A directory for one log of executed lines per worker.")
    parser.addoption("--plan", type=Path, help="A JSON file that maps the ids of tests to their timeouts.")
    parser.addoption("--started", type=Path, help="A file for the id of the latest test that has started.")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):  # This is xdist's controller, or a test has started this process.
        config.option.record_lines = None
    if config.option.record_lines:
        recorder.start(str(config.option.record_lines / f"{os.getpid()}.log"))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.plan:
        by_id = {item.nodeid: item for item in items}
        plan = json.loads(config.option.plan.read_text())
        items[:] = [by_id[test] for test in plan if test in by_id]
        for item in items:
            item.add_marker(pytest.mark.timeout(plan[item.nodeid], method="thread"), append=False)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Any:
    if item.config.option.started:
        item.config.option.started.write_text(item.nodeid)
    if not item.config.option.record_lines:
        return (yield)
    sys.monitoring.restart_events()
    recorder.append("start")
    before = os.times()
    result = yield
    after = os.times()
    test = {
        "id": item.nodeid,
        "cpu_s": sum(after[:4]) - sum(before[:4]),
        "wall_s": after.elapsed - before.elapsed,
        "real_time": item.get_closest_marker("real_time") is not None,
        "passed": not item.stash.get(_FAILED, False),
    }
    recorder.append(json.dumps(test))
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Any:
    report = yield
    if not report.passed:
        item.stash[_FAILED] = True
    return report
