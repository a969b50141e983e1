"""The servers' own timeouts do not expire, unless a test lowers one."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.waiting import DEADLINE_S

SERVER_TIMEOUTS = (
    "huton._runtime.rpc.server.AUTH_TIMEOUT_S",
    "huton._server.common.lingering_close.IDLE_TIMEOUT_S",
    "huton._server.common.lingering_close.LINGER_TIMEOUT_S",
    "huton._server.common.listener.AUTH_TIMEOUT_S",
    "huton._server.common.listener.HANDSHAKE_TIMEOUT_S",
    "huton._server.common.listener.SEND_TIMEOUT_S",
    "huton._server.common.reply_budget.SLOW_CLIENT_TIMEOUT_S",
    "huton._server.common.request_budget.IDLE_TIMEOUT_S",
    "huton._server.http.routes.READY_TIMEOUT_S",
    "huton._server.http.server.AUTH_TIMEOUT_S",
    "huton._server.http.server.IDLE_TIMEOUT_S",
    "huton._server.http.server.REQUEST_TIMEOUT_S",
    "huton._server.http.server.SEND_TIMEOUT_S",
    "huton._server.redis.client_io.PARTIAL_COMMAND_TIMEOUT_S",
    "huton._server.redis.client_io.SLOW_CLIENT_TIMEOUT_S",
    "huton._server.redis.server.AUTH_TIMEOUT_S",
)


@pytest.fixture(autouse=True)
def long_server_timeouts(request: pytest.FixtureRequest) -> Iterator[None]:
    """They exceed ``DEADLINE_S``, so that a test of one timeout cannot pass because of another."""
    with pytest.MonkeyPatch.context() as patch:
        if request.node.get_closest_marker("real_time"):
            # Import the servers first, because they copy some of these constants from each other.
            import tests.server.harness  # noqa: F401

            for name in SERVER_TIMEOUTS:
                patch.setattr(name, 10 * DEADLINE_S)
        yield
