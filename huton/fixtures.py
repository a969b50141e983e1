"""huton's pytest plugin, with three fixtures. The rest of huton is imported only when a fixture is used.

Example::

    def test_job_survives_a_crash(huton_cluster):
        huton_cluster.start(work, on="n1")
        huton_cluster.kill("n1", back_after=3)
        huton_cluster.finished()

The marker PYTEST_DONT_REWRITE keeps pytest from warning if this module was imported before pytest started.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, nullcontext
from inspect import iscoroutinefunction
from pathlib import Path
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

import pytest

from huton._util.pytest_session import SUMMARY_PROPERTY, after_test, configs, running_items

if TYPE_CHECKING:
    from _pytest.terminal import TerminalReporter
    from pluggy import Result

    from huton.testing import SyncCluster
    from huton.testing.processes import Processes
    from huton.testing.simulated_tasks import SimulatedTasks

__all__ = ["huton_cluster", "huton_processes", "huton_tasks"]

_task_fixtures: Final[WeakKeyDictionary[object, set[str]]] = WeakKeyDictionary()
"""For each test, the names of ``huton_tasks`` and of the fixtures that depend on it."""


@pytest.fixture
def huton_cluster() -> Iterator[SyncCluster]:
    """A simulated three-node cluster that runs on virtual time; see ``huton.testing.open_cluster``."""
    from huton.testing import open_cluster

    with open_cluster() as cluster:
        yield cluster


@pytest.fixture
def huton_processes(tmp_path: Path) -> Iterator[Processes]:
    """A cluster of three real agent processes on this machine, serving Redis and HTTP clients."""
    from huton.testing.processes import open_processes

    with open_processes(tmp_path / "huton") as processes:
        yield processes


@pytest.fixture
def huton_tasks(request: pytest.FixtureRequest) -> Iterator[SimulatedTasks]:
    """Runs the workers of ``huton.tasks`` on a clock that skips backoffs, sleeps, timeouts and schedules."""
    from huton.testing.simulated_tasks import open_tasks

    if hasattr(request.instance, "setUp") or iscoroutinefunction(request.function):
        pytest.fail("huton_tasks needs a plain pytest function, which may call asyncio.run", pytrace=False)
    with open_tasks() as tasks:
        yield tasks


@pytest.fixture(autouse=True)
def _huton_tasks_first(request: pytest.FixtureRequest) -> None:
    """Set up ``huton_tasks`` before a fixture starts a ``TestClient``, whose application needs the simulated node."""
    if "huton_tasks" in request.fixturenames and "starlette.testclient" in sys.modules:
        request.getfixturevalue("huton_tasks")


def pytest_configure(config: pytest.Config) -> None:
    configs.append(config)


def pytest_unconfigure(config: pytest.Config) -> None:
    if config in configs:
        configs.remove(config)


def pytest_collection_finish() -> None:
    """Finish the imports of ``huton.sync``. During a test, they could bind what the test has mocked, and keep it."""
    if "huton.sync" in sys.modules:
        from huton._api.bridge.late_modules import SYNC_MODULES
        from huton._util.system.imports import import_late

        import_late(*SYNC_MODULES)


# An old-style wrapper, because every version of pytest must be able to load this plugin.
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Result[None]]:
    __tracebackhide__ = True
    running_items.append(item)
    try:
        outcome = yield
        for conclude in list(after_test):
            try:
                conclude(outcome.exception)
            except (Exception, pytest.fail.Exception) as error:
                outcome.force_exception(error)
    finally:
        running_items.pop()


@pytest.hookimpl(hookwrapper=True, trylast=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object]:
    with _use_tasks(getattr(pyfuncitem, "funcargs", {}).get("huton_tasks")):
        yield


@pytest.hookimpl(hookwrapper=True, trylast=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[object], request: pytest.FixtureRequest
) -> Generator[None, object]:
    """Set up and tear down the fixtures that depend on ``huton_tasks`` inside its simulation."""
    names = _task_fixtures.get(request.node, {"huton_tasks"})
    if names.isdisjoint(fixturedef.argnames):
        yield
        return
    _task_fixtures[request.node] = names | {fixturedef.argname}
    tasks, teardown = request.getfixturevalue("huton_tasks"), ExitStack()
    # Finalizers run in reverse order, so these two enclose the fixture's own.
    request.addfinalizer(teardown.close)
    with _use_tasks(tasks):
        yield
    request.addfinalizer(lambda: teardown.enter_context(_use_tasks(tasks)))


def _use_tasks(fixture: object) -> AbstractContextManager[None]:
    """Activate *fixture*, unless it is missing or the project has overridden its name."""
    return getattr(fixture, "_activate", nullcontext)()


def pytest_terminal_summary(terminalreporter: TerminalReporter) -> None:
    """Print how the faults affected each simulated test that passed."""
    lines = [
        f"{report.nodeid}: {summary}"
        for report in terminalreporter.stats.get("passed", ())
        for name, summary in getattr(report, "user_properties", ())
        if name == SUMMARY_PROPERTY
    ]
    if lines:
        terminalreporter.section("huton simulations")
        for line in lines:
            terminalreporter.line(line)
