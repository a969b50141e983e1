"""Raise huton's default timeouts and leases in ``real_time`` tests, so that no stall reaches them.

A directory opts in by importing both pytest hooks in its ``conftest.py``. Unlike an autouse fixture, the hooks also
cover the fixtures that a module shares. A value that a test passes still applies. Programs in new interpreters need
``long_timeout_variables``.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import pytest

import huton.aio
import huton.sync
from huton.config import Config, DirectoryConfig
from tests.support.waiting import DEADLINE_S

__all__ = ["LEASE_S", "long_timeout_variables", "pytest_runtest_setup", "pytest_runtest_teardown", "raise_waits"]

LEASE_S: Final = 5 * DEADLINE_S
"""Longer than any wait, so that an expiry cannot pass for a release."""

_WAITS: Final = (
    "huton._api.locks.RELEASE_TIMEOUT_S",
    "huton._api.queues.consumer.GRACE_S",
    "huton._api.queues.job.RELEASE_TIMEOUT_S",
    "huton._api.queues.worker.RELEASE_TIMEOUT_S",
    "huton._runtime.backend.blocking.GRACE_S",
    "huton._runtime.backend.leases.lock_tasks.RELEASE_TIMEOUT_S",
    "huton._runtime.backend.remote.leave.RELEASE_TIMEOUT_S",
    "huton._runtime.backend.write_behind.CLOSE_TIMEOUT_S",
    "huton._api.bridge.trio_thread.EXIT_GRACE_S",
    "huton._api.bridge.trio_thread.OPEN_NODE_LOG_S",
)
"""After these waits, a call returns and its work continues in the background."""

_patch: Final = pytest.MonkeyPatch()


def raise_waits(patch: pytest.MonkeyPatch) -> None:
    """Make calls wait for the work that they would otherwise leave to the background."""
    for name in _WAITS:
        patch.setattr(name, DEADLINE_S)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Iterator[None]:
    if item.get_closest_marker("real_time"):
        raise_waits(_patch)
        for function, parameter, seconds in _defaults():
            defaults = inspect.unwrap(function).__kwdefaults__
            assert parameter in defaults, (function, parameter)
            _patch.setitem(defaults, parameter, seconds)
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Iterator[None]:
    try:
        return (yield)
    finally:
        _patch.undo()


def long_timeout_variables(*python_path: str | Path) -> dict[str, str]:
    """Return variables that make ``DEADLINE_S`` the default ``request_timeout`` in a process and its descendants.

    Gunicorn and uvicorn also wait that long before they replace a silent worker.
    """
    return {
        "PYTHONPATH": os.pathsep.join(map(str, (*python_path, Path(__file__).with_name("long_timeouts_site")))),
        "DEFAULT_REQUEST_TIMEOUT_S": str(DEADLINE_S),
        "GUNICORN_CMD_ARGS": f"--timeout {DEADLINE_S}",
        "UVICORN_TIMEOUT_WORKER_HEALTHCHECK": str(DEADLINE_S),
    }


def _defaults() -> Iterator[tuple[Callable[..., Any], str, float]]:
    for config in (Config, DirectoryConfig):
        yield config.__init__, "request_timeout", DEADLINE_S
        yield config.__init__, "view_age_max", LEASE_S
    for api in (huton, huton.aio, huton.sync):
        yield api.connect, "request_timeout", DEADLINE_S
        yield api.Queue.work, "grace", LEASE_S
        for method in (api.Node.lock, api.Node.lead, api.Node.semaphore):
            yield method, "ttl", LEASE_S
        for method in (api.Node.queue, api.Transaction.queue, api.Bucket.memoize):
            yield method, "lease", LEASE_S
        yield api.Bucket.memoize, "takeover_after", LEASE_S
