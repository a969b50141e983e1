"""The configuration that ``huton agent`` builds from its options."""

from __future__ import annotations

from typing import Any

import pytest
import redis
from click.testing import CliRunner

import huton._server.agent
from huton.cli import main


def test_request_timeout_is_shorter_than_redis_client_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """redis-py resends a request that times out, even a write whose outcome is unknown."""
    told: list[Any] = []
    monkeypatch.setattr(huton._server.agent, "run_agent", lambda config, *_: told.append(config))

    done = CliRunner().invoke(main, ["agent", "--name", "a", "--data-dir", "unused", "--bootstrap"])

    assert done.exit_code == 0, done.output
    assert told[0].request_timeout < (redis.Redis().get_connection_kwargs().get("socket_timeout") or 5)
