"""Handshakes between the clients and nodes in the test process outlast any stall."""

from __future__ import annotations

import pytest

from tests.support.waiting import DEADLINE_S


@pytest.fixture(autouse=True)
def long_handshake_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huton.core.peers.incoming.HANDSHAKE_TIMEOUT_NS", DEADLINE_S * 10**9)
    monkeypatch.setattr("huton._runtime.rpc.client.HANDSHAKE_TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr("huton._runtime.rpc.server.AUTH_TIMEOUT_S", DEADLINE_S)
