"""Create a Redis connection without a socket."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any

from huton._server.common.listener import ConnectionStats
from huton._server.common.reply_budget import ReplyBudget
from huton._server.redis.connection import RedisConnection
from huton._server.redis.server_state import ServerState
from huton._server.redis.session import RedisSession
from tests.runtime.backend.fake_backend import FakeBackend


def connect(password: str | None = None) -> RedisConnection:
    env: Any = SimpleNamespace(clock=SimpleNamespace(now=lambda: 0), random=Random(1))

    def status():
        return SimpleNamespace(leader="n1")

    server = ServerState(FakeBackend(), status, env, ConnectionStats(), ReplyBudget(), version="1", password=password)
    return RedisConnection(RedisSession(server, 1))
