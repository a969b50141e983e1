"""Start agents of different versions, and replace them one at a time."""

from __future__ import annotations

import redis

from huton.core.raft.types import DATA_VERSION
from tests.support.agents import Agent
from tests.support.waiting import DEADLINE_S


def at_newest_version(command: tuple[str, ...], version: int = DATA_VERSION) -> tuple[str, ...]:
    """Return *command* with the setting that raises the data version as soon as all members can read it."""
    return ("/usr/bin/env", f"HUTON_DATA_VERSION={version}", *command)


def data_version(child: Agent) -> int:
    return int(child.client.status()["data_version"])


def start(children: list[Agent]) -> None:
    for child in children:
        child.start()
    for child in children:
        child.wait_ready()


def check_logs(children: list[Agent]) -> None:
    """Check that no member has dropped a peer because of a message that it did not understand."""
    for child in children:
        log = child.log.read_text()
        assert "is unknown" not in log, log
        assert "broken" not in log, log


def replace(child: Agent, program: tuple[str, ...]) -> None:
    """Stop *child* and restart it with *program*."""
    child.stop()
    child.command = program
    child.start()
    child.wait_ready()


def redis_client(child: Agent, database: int = 0) -> redis.Redis:
    timeouts = {"socket_timeout": DEADLINE_S, "socket_connect_timeout": DEADLINE_S}
    return redis.Redis(child.resp.host, child.resp.port, database, **timeouts)
