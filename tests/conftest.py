"""Shared test configuration: async tests run on trio, and Hypothesis has no deadlines."""

from __future__ import annotations

import gc
import os
import signal

import pytest
from hypothesis import HealthCheck, given, settings, strategies

from huton.cli import agent_process
from huton.core.kv.limits import LIMITS, V9_LIMITS
from tests.support.ports import worker_ports

pytest_plugins = [
    f"tests.support.{name}"
    for name in ("costs", "gate", "seeds", "shares", "skips", "stalls", "steady_clock", "timing")
]

settings.register_profile("default", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("ci", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("ci" if os.environ.get("CI") else "default")

agent_process.PORT_RANGE = worker_ports(agent_process.PORT_RANGE)

# No test may reach a real S3 bucket, or make a client search for credentials.
os.environ.update(AWS_ENDPOINT_URL="http://127.0.0.1:1", AWS_ACCESS_KEY_ID="dummy", AWS_SECRET_ACCESS_KEY="dummy")

# A shell starts background jobs with SIGINT ignored, and the agents that the tests start would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Set the default timeout. In pyproject.toml, it would break the examples for users who lack pytest-timeout."""
    if config.option.timeout is None and "PYTEST_TIMEOUT" not in os.environ:
        config.option.timeout = 600


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Pause the garbage collector while pytest imports the tests, because little of that becomes garbage."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_collection_finish() -> None:
    """Hide the collected tests from the garbage collector, which would otherwise stall nodes while it visits them."""
    # The first run of Hypothesis looks for references to its random generator, and would miss frozen ones.
    settings(derandomize=False)(given(strategies.none())(lambda _: None))()
    gc.freeze()


@pytest.fixture
def low_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the limits on keys, work and replies in this process, so that a test reaches them quickly."""
    for name in ("keys", "result_bytes", "reply_elements", "receipt_bytes", "work"):
        monkeypatch.setattr(LIMITS, name, getattr(V9_LIMITS, name))
    for module in (
        "_api.arguments",
        "_api.collections.arguments",
        "_api.queues.arguments",
        "_runtime.backend.transactions.transaction_buffer",
        "_server.http.bulk",
        "_server.redis.commands.transactions",
    ):
        monkeypatch.setattr(f"huton.{module}.KEYS_MAX", V9_LIMITS.keys)


@pytest.fixture
def anyio_backend() -> str:
    return "trio"
